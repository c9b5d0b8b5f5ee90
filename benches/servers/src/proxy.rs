//! A proxy that delays traffic or injects network faults in front of a server.

mod timer;
mod transport;

use std::collections::VecDeque;
use std::io;
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::sync::{oneshot, watch};

use self::timer::Timer;
use self::transport::{Listener, Route, Stream};
use crate::url_of;

/// Bytes that a connection buffers each way; then it stops reading.
const MAX_BUFFERED: usize = 4 * 1024 * 1024;

/// How much idle time a throttled proxy may make up for by sending faster.
const MAX_BURST: Duration = Duration::from_millis(5);

/// Bytes that a throttled connection buffers. Few, so that the client feels the backpressure.
const MAX_THROTTLED: usize = 1024;

/// The largest chunk, in bytes.
const CHUNK: usize = 16 * 1024;

/// The behavior of a network. In every mode, a side that closes resets the connection: the other
/// side notices at once, and delayed bytes are lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Everything passes.
    Pass,
    /// Everything is delayed.
    Slow(Duration),
    /// Replies are delayed.
    SlowReplies(Duration),
    /// All connections together send at most this many bytes per second to the server.
    Throttled(u32),
    /// All traffic is held back.
    Stall,
    /// Connections stay open, but never forward anything again.
    HalfOpen,
    /// Replies are dropped. No network delivers later ones after that;
    /// therefore such a connection ends when the mode ends.
    Deaf,
    /// Replies are held; requests pass.
    Late,
    /// The proxy has closed all connections and refuses new ones.
    Cut,
    /// The proxy disconnects in the middle of the next reply and refuses new connections.
    Torn,
}

impl Mode {
    fn refuses(self) -> bool {
        matches!(self, Self::Cut | Self::Torn)
    }

    /// Returns when a chunk of `len` bytes that was just read is due. `busy_until` is the time of
    /// the proxy's last throttled chunk.
    fn due(self, is_reply: bool, len: usize, busy_until: &Mutex<Instant>) -> Instant {
        let now = Instant::now();
        match self {
            Self::Slow(delay) => now + delay,
            Self::SlowReplies(delay) if is_reply => now + delay,
            Self::Throttled(rate) if !is_reply => {
                let mut due = busy_until.lock();
                *due = due.max(now - MAX_BURST) + Duration::from_secs(len as u64) / rate;
                *due
            }
            _ => now,
        }
    }

    fn max_buffered(self, is_reply: bool) -> usize {
        match self {
            Self::Throttled(_) if !is_reply => MAX_THROTTLED,
            _ => MAX_BUFFERED,
        }
    }
}

#[derive(Clone, Copy, Debug)]
struct State {
    mode: Mode,
    /// The number of times that the proxy has closed its connections.
    cuts: u64,
}

/// The server's socket; it may change.
#[derive(Clone, Debug)]
pub struct Target<T = PathBuf>(Arc<Mutex<T>>);

impl<T: Clone> Target<T> {
    /// The server on this socket.
    pub fn new(socket: T) -> Self {
        Self(Arc::new(Mutex::new(socket)))
    }

    /// The socket of the server now.
    pub fn get(&self) -> T {
        self.0.lock().clone()
    }

    /// Routes new connections to another server.
    pub fn set(&self, socket: T) {
        *self.0.lock() = socket;
    }
}

/// Listens on a Unix socket or a loopback port, in its own thread. It ends when dropped.
#[derive(Debug)]
pub struct Proxy {
    route: Route,
    state: watch::Sender<State>,
    /// The socket's directory, if the proxy owns it.
    _directory: Option<TempDir>,
}

impl Proxy {
    /// A proxy in front of the server at `target` that delays its replies.
    pub fn start(target: PathBuf, delay: Duration) -> Self {
        Self::in_mode(target, Mode::SlowReplies(delay))
    }

    /// A proxy, on a socket of its own, in front of the server at `target`.
    pub fn in_mode(target: PathBuf, mode: Mode) -> Self {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let socket = directory.path().join("proxy.sock");
        let proxy = Self::on(socket, Target::new(target), mode);
        Self {
            _directory: Some(directory),
            ..proxy
        }
    }

    /// A proxy on `socket` in front of `target`.
    pub fn on(socket: PathBuf, target: Target, mode: Mode) -> Self {
        Self::spawn(Route::Unix(socket, target), mode).expect("a proxy")
    }

    /// Starts a proxy on a free loopback port, in front of `target` (`host:port`).
    ///
    /// # Errors
    /// The process is out of ports or file descriptors.
    pub fn tcp(target: &str, mode: Mode) -> io::Result<Self> {
        Self::virtual_ip(Target::new(target.into()), mode)
    }

    /// Like [`tcp`](Self::tcp), with a target that can change.
    ///
    /// # Errors
    /// As [`tcp`](Self::tcp).
    pub fn virtual_ip(target: Target<String>, mode: Mode) -> io::Result<Self> {
        Self::spawn(Route::Tcp((Ipv4Addr::LOCALHOST, 0).into(), target), mode)
    }

    fn spawn(mut route: Route, mode: Mode) -> io::Result<Self> {
        let (state, reported) = watch::channel(State { mode, cuts: 0 });
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_io()
            .build()?;
        let bound = {
            let _context = runtime.enter();
            route.bind()
        };
        match bound.map(|listener| listen(listener, route.clone(), reported)) {
            Ok(task) => drop(std::thread::spawn(move || runtime.block_on(task))),
            Err(error) => {
                // A plain drop would panic if the caller is asynchronous.
                runtime.shutdown_background();
                return Err(error);
            }
        }
        Ok(Self {
            route,
            state,
            _directory: None,
        })
    }

    /// Returns the listening address: `host:port`, or the socket's path.
    pub fn address(&self) -> String {
        match &self.route {
            Route::Unix(socket, _) => socket.display().to_string(),
            Route::Tcp(address, _) => address.to_string(),
        }
    }

    /// The node URL.
    pub fn url(&self) -> String {
        match &self.route {
            Route::Unix(socket, _) => url_of(socket),
            Route::Tcp(address, _) => format!("redis://{address}"),
        }
    }

    /// Changes the behavior of the network, for open connections too.
    pub fn set(&self, mode: Mode) {
        self.state.send_modify(|state| {
            state.mode = mode;
            state.cuts += u64::from(mode == Mode::Cut);
        });
    }

    /// Ends all connections.
    pub fn hang_up(&self) {
        self.state.send_modify(|state| state.cuts += 1);
    }
}

/// What the connections of one proxy share.
#[derive(Clone)]
struct Link {
    timer: Timer,
    busy_until: Arc<Mutex<Instant>>,
}

async fn listen(mut listener: Listener, mut route: Route, mut state: watch::Receiver<State>) {
    let link = Link {
        timer: Timer::start(),
        busy_until: Arc::new(Mutex::new(Instant::now())),
    };
    let served = state.clone();
    loop {
        loop {
            let client = tokio::select! {
                client = listener.accept() => client,
                _ = state.wait_for(|state| state.mode.refuses()) => break,
            };
            // A client whose connection was closed may connect again before the
            // listener is gone.
            if let Ok(client) = client
                && !state.borrow().mode.refuses()
            {
                tokio::spawn(serve(client, route.clone(), link.clone(), served.clone()));
            }
        }
        drop(listener);
        // The proxy was dropped; waiting would succeed with the last mode.
        if state.has_changed().is_err() {
            return;
        }
        if state.wait_for(|state| !state.mode.refuses()).await.is_err() {
            return;
        }
        listener = route.bind().expect("a socket");
    }
}

async fn serve(client: Box<dyn Stream>, route: Route, link: Link, state: watch::Receiver<State>) {
    let Ok(server) = route.connect_to_server().await else {
        return;
    };
    let (from_client, to_client) = tokio::io::split(client);
    let (from_server, to_server) = tokio::io::split(server);
    tokio::select! {
        () = pump(from_client, to_server, false, &link, state.clone()) => {}
        () = pump(from_server, to_client, true, &link, state) => {}
    }
}

/// Forwards bytes, one way, until one side hangs up or the proxy does.
async fn pump(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    is_reply: bool,
    link: &Link,
    mut state: watch::Receiver<State>,
) {
    let cuts = state.borrow().cuts;
    let mut hung_up = state.clone();
    let mut queue = VecDeque::<(oneshot::Receiver<()>, Vec<u8>)>::new();
    let mut buffered = 0;
    let mut buffer = vec![0; CHUNK];
    let (mut is_dead, mut has_swallowed) = (false, false);
    loop {
        let State { mode, cuts: latest } = *state.borrow_and_update();
        let has_hung_up = latest != cuts || mode == Mode::Cut;
        if has_hung_up || has_swallowed && mode != Mode::Deaf {
            return;
        }
        is_dead |= mode == Mode::HalfOpen;
        if is_dead {
            queue.clear();
            buffered = 0;
        }
        let room = mode
            .max_buffered(is_reply)
            .saturating_sub(buffered)
            .min(CHUNK);
        let is_held = mode == Mode::Stall || is_reply && mode == Mode::Late;
        let is_passing = !queue.is_empty() && !is_held;
        tokio::select! {
            // Check for a new mode before forwarding. Queued chunks keep their original delay.
            biased;
            changed = state.changed() => {
                if changed.is_err() {
                    return;
                }
            }
            _ = async { (&mut queue[0].0).await }, if is_passing => {
                let Some((_, bytes)) = queue.pop_front() else { continue };
                buffered -= bytes.len();
                let passed = match mode {
                    Mode::Deaf if is_reply => {
                        has_swallowed = true;
                        continue;
                    }
                    Mode::Torn if is_reply => &bytes[..bytes.len() / 2],
                    _ => &bytes[..],
                };
                let is_written = tokio::select! {
                    written = to.write_all(passed) => written.is_ok(),
                    _ = hung_up.wait_for(|state| state.cuts != cuts) => false,
                };
                if !is_written || passed.len() < bytes.len() {
                    return;
                }
            }
            read = from.read(&mut buffer[..room]), if room > 0 => {
                let Ok(read @ 1..) = read else { return };
                let due = mode.due(is_reply, read, &link.busy_until);
                buffered += read;
                queue.push_back((link.timer.at(due), buffer[..read].to_vec()));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{ErrorKind, Read, Write};
    use std::os::unix::net::{UnixListener as StdListener, UnixStream};
    use std::sync::atomic::{AtomicUsize, Ordering};

    use super::*;

    /// Longer than an answer takes on a busy machine.
    const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

    /// How long a test waits to confirm that nothing arrives.
    const SILENCE_TIMEOUT: Duration = Duration::from_millis(50);

    const DELAY: Duration = Duration::from_millis(50);

    /// A server that echoes, behind a proxy.
    struct Echo {
        directory: TempDir,
        received: Arc<AtomicUsize>,
        proxy: Proxy,
    }

    impl Echo {
        fn behind(mode: Mode) -> Self {
            let directory = tempfile::tempdir().unwrap();
            let socket = directory.path().join("echo.sock");
            let listener = StdListener::bind(&socket).unwrap();
            let received = Arc::new(AtomicUsize::new(0));
            let counter = Arc::clone(&received);
            std::thread::spawn(move || {
                for mut client in listener.incoming().map_while(Result::ok) {
                    let counter = Arc::clone(&counter);
                    std::thread::spawn(move || {
                        let mut buffer = [0; 1024];
                        while let Ok(read @ 1..) = client.read(&mut buffer) {
                            counter.fetch_add(read, Ordering::SeqCst);
                            if client.write_all(&buffer[..read]).is_err() {
                                return;
                            }
                        }
                    });
                }
            });
            Self {
                proxy: Proxy::on(
                    directory.path().join("proxy.sock"),
                    Target::new(socket),
                    mode,
                ),
                directory,
                received,
            }
        }

        fn try_connect(&self) -> std::io::Result<UnixStream> {
            UnixStream::connect(self.directory.path().join("proxy.sock"))
        }

        /// A connection on which `text` was sent.
        fn send(&self, text: &[u8]) -> UnixStream {
            let mut client = self.try_connect().unwrap();
            client.set_read_timeout(Some(REPLY_TIMEOUT)).unwrap();
            client.set_write_timeout(Some(REPLY_TIMEOUT)).unwrap();
            client.write_all(text).unwrap();
            client
        }

        /// Waits until the listener is gone. The proxy must end every connection until then.
        fn await_refusal(&self) {
            let deadline = Instant::now() + REPLY_TIMEOUT;
            loop {
                match self.try_connect().map_err(|error| error.kind()) {
                    Ok(mut client) => expect_end(&mut client),
                    Err(ErrorKind::NotFound | ErrorKind::ConnectionRefused) => return,
                    Err(other) => panic!("{other}"),
                }
                assert!(Instant::now() < deadline, "it still listens");
            }
        }

        /// Waits until the server has this many bytes.
        fn await_received(&self, bytes: usize) {
            let deadline = Instant::now() + REPLY_TIMEOUT;
            while self.received.load(Ordering::SeqCst) < bytes {
                assert!(Instant::now() < deadline, "{bytes} bytes do not arrive");
                std::thread::yield_now();
            }
        }
    }

    /// Reads all of `text`.
    fn expect(client: &mut UnixStream, text: &[u8]) {
        let mut read = vec![0; text.len()];
        client.read_exact(&mut read).unwrap();
        assert_eq!(read, text);
    }

    fn expect_silence(client: &mut UnixStream) {
        client.set_read_timeout(Some(SILENCE_TIMEOUT)).unwrap();
        let error = client.read(&mut [0]).unwrap_err();
        assert_eq!(error.kind(), ErrorKind::WouldBlock);
        client.set_read_timeout(Some(REPLY_TIMEOUT)).unwrap();
    }

    fn expect_end(client: &mut UnixStream) {
        let read = client.read(&mut [0]).map_err(|error| error.kind());
        let has_ended = matches!(read, Ok(0) | Err(ErrorKind::ConnectionReset));
        assert!(has_ended, "it does not hang up: {read:?}");
    }

    /// The time of one exchange.
    fn round_trip(mode: Mode) -> Duration {
        let echo = Echo::behind(mode);
        let began = Instant::now();
        expect(&mut echo.send(b"hello"), b"hello");
        began.elapsed()
    }

    #[test]
    fn delays_are_kept() {
        assert!(round_trip(Mode::SlowReplies(DELAY)) >= DELAY);
        assert!(round_trip(Mode::Slow(DELAY)) >= 2 * DELAY);
    }

    #[test]
    fn tcp_traffic_arrives_intact_and_never_early() {
        let text: String = (0..10_000).map(|number| format!("{number:05}")).collect();
        for (mode, minimum) in [
            (Mode::Slow(DELAY), 2 * DELAY),
            (Mode::Throttled(1_000_000), DELAY - MAX_BURST),
        ] {
            let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
            let proxy = Proxy::tcp(&server.local_addr().unwrap().to_string(), mode).unwrap();
            let mut client = std::net::TcpStream::connect(proxy.address()).unwrap();
            let (accepted, _) = server.accept().unwrap();
            std::thread::spawn(move || io::copy(&mut &accepted, &mut &accepted));
            let (start, mut echo) = (Instant::now(), vec![0; text.len()]);
            client.write_all(text.as_bytes()).unwrap();
            client.read_exact(&mut echo).unwrap();
            assert!(start.elapsed() >= minimum, "{mode:?}");
            assert_eq!(echo, text.as_bytes());
        }
    }

    #[test]
    fn held_traffic_passes_later() {
        let stalled = Echo::behind(Mode::Stall);
        let mut client = stalled.send(b"hello");
        expect_silence(&mut client);
        assert_eq!(stalled.received.load(Ordering::SeqCst), 0);
        stalled.proxy.set(Mode::Pass);
        expect(&mut client, b"hello");

        let late = Echo::behind(Mode::Late);
        let mut client = late.send(b"hello");
        late.await_received(5);
        expect_silence(&mut client);
        late.proxy.set(Mode::Pass);
        expect(&mut client, b"hello");
    }

    #[test]
    fn dropped_traffic_never_arrives() {
        // This much data gets through a socket only if the proxy has begun to drop it.
        let flood = vec![0; 2 * MAX_BUFFERED];
        let dead = Echo::behind(Mode::HalfOpen);
        let mut client = dead.send(&flood);
        expect_silence(&mut client);
        dead.proxy.set(Mode::Pass);
        expect_silence(&mut client);
        expect(&mut dead.send(b"again"), b"again");
        assert_eq!(dead.received.load(Ordering::SeqCst), 5);

        let deaf = Echo::behind(Mode::Deaf);
        let mut client = deaf.send(&flood);
        deaf.await_received(flood.len());
        expect_silence(&mut client);
        deaf.proxy.set(Mode::Pass);
        expect_end(&mut client);
    }

    #[test]
    fn it_hangs_up() {
        let echo = Echo::behind(Mode::Pass);
        let mut client = echo.send(b"hello");
        expect(&mut client, b"hello");
        echo.proxy.hang_up();
        expect_end(&mut client);
        let mut client = echo.send(b"hello");
        expect(&mut client, b"hello");
        echo.proxy.set(Mode::Cut);
        expect_end(&mut client);
        echo.await_refusal();
        echo.proxy.set(Mode::Pass);
        let deadline = Instant::now() + REPLY_TIMEOUT;
        while echo.try_connect().is_err() {
            assert!(Instant::now() < deadline, "it does not listen again");
        }
        let mut client = echo.send(b"hello");
        expect(&mut client, b"hello");
        echo.proxy.set(Mode::Torn);
        client.write_all(b"0123").unwrap();
        expect(&mut client, b"01");
        expect_end(&mut client);
        echo.await_refusal();
    }

    #[test]
    fn new_connections_follow_the_target() {
        let (first, second) = (Echo::behind(Mode::Pass), Echo::behind(Mode::Pass));
        let target = Target::new(first.directory.path().join("echo.sock"));
        let socket = first.directory.path().join("other.sock");
        let proxy = Proxy::on(socket.clone(), target.clone(), Mode::Pass);
        let send = || {
            let mut client = UnixStream::connect(&socket).unwrap();
            client.write_all(b"hello").unwrap();
            expect(&mut client, b"hello");
        };
        send();
        target.set(second.directory.path().join("echo.sock"));
        send();
        let received = [first, second].map(|echo| echo.received.load(Ordering::SeqCst));
        assert_eq!(received, [5, 5]);
        drop(proxy);
        let deadline = Instant::now() + REPLY_TIMEOUT;
        while socket.exists() {
            assert!(Instant::now() < deadline, "it listens after its end");
            std::thread::yield_now();
        }
    }
}
