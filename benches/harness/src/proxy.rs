//! A TCP proxy that delays traffic or limits its rate.
//!
//! The tests' proxy injects faults on Unix sockets and rounds delays up to tokio's millisecond
//! timer. Benchmarks need TCP and finer delays, so this proxy keeps time on a thread of its own.

use std::io;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, oneshot};

use crate::Fault;

/// Chunks that a connection buffers in one direction before it stops reading.
const MAX_CHUNKS: usize = 4096;

/// How much idle time a throttled connection may make up for by sending faster.
const MAX_BURST: Duration = Duration::from_millis(5);

/// Listens on a loopback port in front of one server. Dropping it closes all connections.
#[derive(Debug)]
pub struct Proxy {
    address: SocketAddr,
    _stop: oneshot::Sender<()>,
}

/// The treatment of traffic in one direction.
#[derive(Clone, Debug)]
enum Shaping {
    None,
    Delay(Timer),
    BytesPerSecond(u32),
}

impl Proxy {
    /// Starts a proxy in front of `target` (`host:port`) that adds `delay` in each direction.
    pub fn delaying(target: &str, delay: Duration) -> Result<Self, Fault> {
        let shaping = Shaping::Delay(Timer::new(delay));
        Self::start(target, shaping.clone(), shaping)
    }

    /// Starts a proxy that adds `delay` to replies only.
    pub fn delaying_replies(target: &str, delay: Duration) -> Result<Self, Fault> {
        Self::start(target, Shaping::None, Shaping::Delay(Timer::new(delay)))
    }

    /// Starts a proxy that limits the rate at which each connection sends to the server.
    pub fn throttled(target: &str, bytes_per_second: u32) -> Result<Self, Fault> {
        Self::start(
            target,
            Shaping::BytesPerSecond(bytes_per_second),
            Shaping::None,
        )
    }

    fn start(target: &str, requests: Shaping, replies: Shaping) -> Result<Self, Fault> {
        let listener = std::net::TcpListener::bind("127.0.0.1:0")?;
        listener.set_nonblocking(true)?;
        let address = listener.local_addr()?;
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let target = target.to_owned();
        runtime.spawn(async move {
            let listener = TcpListener::from_std(listener)?;
            while let Ok((client, _)) = listener.accept().await {
                // On any error, the client sees its connection closed.
                tokio::spawn(serve(
                    client,
                    target.clone(),
                    requests.clone(),
                    replies.clone(),
                ));
            }
            io::Result::Ok(())
        });
        let (stop, stopped) = oneshot::channel();
        std::thread::spawn(move || runtime.block_on(stopped));
        Ok(Self {
            address,
            _stop: stop,
        })
    }

    /// Returns the listening address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Returns the node URL.
    pub fn url(&self) -> String {
        format!("redis://{}", self.address)
    }
}

async fn serve(
    client: TcpStream,
    target: String,
    requests: Shaping,
    replies: Shaping,
) -> io::Result<()> {
    let server = TcpStream::connect(target).await?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    tokio::spawn(requests.copy(from_client, to_server));
    replies.copy(from_server, to_client).await
}

impl Shaping {
    async fn copy(self, mut from: OwnedReadHalf, mut to: OwnedWriteHalf) -> io::Result<()> {
        match self {
            Self::None => tokio::io::copy(&mut from, &mut to).await.map(drop),
            Self::Delay(timer) => copy_delayed(from, to, timer).await,
            Self::BytesPerSecond(rate) => copy_throttled(from, to, rate).await,
        }
    }
}

/// A precise timer for one fixed delay. Deadlines arrive in order, so a queue is enough.
#[derive(Clone, Debug)]
struct Timer {
    delay: Duration,
    /// One entry per buffered chunk, which [`MAX_CHUNKS`] bounds.
    deadlines: std::sync::mpsc::Sender<(Instant, oneshot::Sender<()>)>,
}

impl Timer {
    fn new(delay: Duration) -> Self {
        let (deadlines, queue) = std::sync::mpsc::channel();
        let timer = Self { delay, deadlines };
        std::thread::spawn(move || {
            for (deadline, waiter) in queue {
                std::thread::sleep(deadline.saturating_duration_since(Instant::now()));
                // The connection may have closed in the meantime.
                let _ = waiter.send(());
            }
        });
        timer
    }

    /// Returns a future that completes one delay from now.
    fn start(&self) -> oneshot::Receiver<()> {
        let (waiter, elapsed) = oneshot::channel();
        // The thread runs for as long as a sender exists.
        let _ = self.deadlines.send((Instant::now() + self.delay, waiter));
        elapsed
    }
}

/// Delays each chunk from the moment it was read, so the delay does not limit throughput.
async fn copy_delayed(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    timer: Timer,
) -> io::Result<()> {
    let (sender, mut chunks) = mpsc::channel(MAX_CHUNKS);
    tokio::spawn(async move {
        let mut buffer = vec![0; 16 * 1024];
        while let Ok(read @ 1..) = from.read(&mut buffer).await {
            let chunk = (timer.start(), buffer[..read].to_vec());
            if sender.send(chunk).await.is_err() {
                return;
            }
        }
    });
    while let Some((elapsed, bytes)) = chunks.recv().await {
        elapsed.await.map_err(io::Error::other)?;
        to.write_all(&bytes).await?;
    }
    Ok(())
}

async fn copy_throttled(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    bytes_per_second: u32,
) -> io::Result<()> {
    let mut buffer = [0; 1024];
    let mut due = Instant::now();
    while let read @ 1.. = from.read(&mut buffer).await? {
        if due > Instant::now() {
            tokio::time::sleep_until(due.into()).await;
        }
        let duration = Duration::from_secs(1) * read as u32 / bytes_per_second;
        due = due.max(Instant::now() - MAX_BURST) + duration;
        to.write_all(&buffer[..read]).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::Probe;
    use crate::servers::Server;

    #[test]
    fn traffic_arrives_intact_and_never_early() {
        let servers = Server::start_all(1).unwrap();
        let (target, delay) = (servers[0].address(), Duration::from_millis(20));
        let text: String = (0..10_000).map(|number| format!("{number:05}")).collect();
        for (proxy, minimum) in [
            (Proxy::delaying(&target, delay), 2 * delay),
            (Proxy::delaying_replies(&target, delay), delay),
            // 50 ms for the text, less the burst and the last chunk.
            (Proxy::throttled(&target, 1_000_000), 2 * delay),
        ] {
            let proxy = proxy.unwrap();
            let probe = Probe::connect(&proxy.url()).unwrap();
            let start = Instant::now();
            let echo: String = probe.query(redis::cmd("ECHO").arg(&text)).unwrap();
            assert!(start.elapsed() >= minimum);
            assert_eq!(echo, text);
        }
    }
}
