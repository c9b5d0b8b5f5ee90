//! A byte stream to a server, over any transport.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, ReadBuf};
use tokio::net::{TcpStream, tcp};
#[cfg(unix)]
use tokio::net::{UnixStream, unix};

use crate::clock;
use crate::node::redis::connection::address::{Address, ConnectTarget};
use crate::node::redis::connection::attempt::{Attempt, staggered};
use crate::node::redis::connection::lookup;
use crate::proto::node::message::NodeErrorKind;

/// How long a host's addresses are tried before they are looked up again, so
/// that a server that comes back at another address is found.
const DNS_RETRY_DELAY: Duration = Duration::from_secs(3);

/// The most addresses of a host that are tried.
const MAX_ADDRESSES: usize = 16;

/// An open stream.
#[derive(Debug)]
pub(crate) enum Stream {
    Tcp(TcpStream),
    #[cfg(unix)]
    Unix(UnixStream),
    #[cfg(feature = "tls-no-provider")]
    Tls(Box<tokio_rustls::client::TlsStream<TcpStream>>),
}

impl Stream {
    /// Opens a stream to `target`, where the server of `address` is.
    pub(crate) async fn open(
        target: &ConnectTarget,
        address: &Address,
        attempt: &Attempt,
    ) -> io::Result<Self> {
        #[cfg(not(feature = "tls-no-provider"))]
        let _ = address;
        match target {
            ConnectTarget::Tcp { host, port } => {
                Ok(Self::Tcp(open_tcp(host, *port, attempt).await?))
            }
            #[cfg(unix)]
            ConnectTarget::Unix(path) => {
                attempt.set_step("the server does not accept connections");
                Ok(Self::Unix(UnixStream::connect(path).await?))
            }
            #[cfg(windows)]
            ConnectTarget::Unix(_) => Err(io::ErrorKind::Unsupported.into()),
            #[cfg(feature = "tls-no-provider")]
            ConnectTarget::Tls { host, port } => open_tls(host, *port, address, attempt).await,
            #[cfg(not(feature = "tls-no-provider"))]
            ConnectTarget::Tls { .. } => Err(io::Error::other("needs the feature `tls`")),
            ConnectTarget::Service(_) | ConnectTarget::Slot(_) => {
                Err(io::Error::other("its primary is not known"))
            }
        }
    }

    /// Returns the address of the other end of a TCP connection.
    pub(crate) fn peer(&self) -> Option<SocketAddr> {
        match self {
            Self::Tcp(stream) => stream.peer_addr().ok(),
            #[cfg(unix)]
            Self::Unix(_) => None,
            #[cfg(feature = "tls-no-provider")]
            Self::Tls(stream) => stream.get_ref().0.peer_addr().ok(),
        }
    }

    /// Splits the stream into a reading end and a writing end.
    pub(crate) fn into_ends(self) -> (Receiver, Sender) {
        let (receiver, socket) = match self {
            Self::Tcp(stream) => {
                let (reader, writer) = stream.into_split();
                (Receiver::Tcp(reader), Socket::Tcp(writer))
            }
            #[cfg(unix)]
            Self::Unix(stream) => {
                let (reader, writer) = stream.into_split();
                (Receiver::Unix(reader), Socket::Unix(writer))
            }
            #[cfg(feature = "tls-no-provider")]
            stream @ Self::Tls(_) => {
                let (reader, writer) = tokio::io::split(stream);
                return (Receiver::Tls(reader), Sender::Tls(writer));
            }
        };
        (receiver, Sender::Socket(Arc::new(socket)))
    }
}

/// Returns the kind of `error` and advice to append to its message, if known.
pub(crate) fn remedy(error: &io::Error) -> Option<(NodeErrorKind, &'static str)> {
    #[cfg(feature = "tls-no-provider")]
    return crate::node::redis::connection::tls::remedy(error);
    #[cfg(not(feature = "tls-no-provider"))]
    {
        let _ = error;
        None
    }
}

#[cfg(feature = "tls-no-provider")]
async fn open_tls(
    host: &str,
    port: u16,
    address: &Address,
    attempt: &Attempt,
) -> io::Result<Stream> {
    use crate::node::redis::connection::reread::Fallback;
    use crate::node::redis::connection::{system_roots, tls};

    let open = || async {
        attempt.set_step("the TLS certificates are still being read");
        let (config, names) = (address.tls.clone(), address.names.clone());
        #[expect(clippy::disallowed_methods, reason = "runs on a helper")]
        let read = move || tls::connector(&config, &names);
        let connector = address.sources.tls.get(Fallback::LastAnswer, read).await?;
        let name = tls::server_name(host)?;
        let stream = open_tcp(host, port, attempt).await?;
        attempt.set_step(
            "the server does not answer the TLS handshake; if it does not use TLS on that port, write redis:// without an ssl or tls parameter",
        );
        let stream = connector.connect(name, stream).await?;
        Ok(Stream::Tls(Box::new(stream)))
    };
    match open().await {
        // The CA may have been installed since the cache was filled. The retry happens here,
        // because a router's connect treats a rejected certificate as permanent.
        Err(error) if address.tls.ca.is_none() && tls::is_untrusted(&error) => {
            system_roots::invalidate();
            open().await
        }
        opened => opened,
    }
}

/// Tries the addresses of a host, as long as the attempt lasts.
async fn open_tcp(host: &str, port: u16, attempt: &Attempt) -> io::Result<TcpStream> {
    loop {
        attempt.set_step("the DNS lookup timed out");
        let found = lookup::resolve(host, port, attempt.lookup_fallback).await?;
        attempt.set_step("the server does not accept connections");
        let opened = open_any(interleave_families(found.into_iter()));
        let opened = clock::within(Some(clock::now() + DNS_RETRY_DELAY), opened);
        if let Some(opened) = opened.await {
            let stream = opened?;
            // A lock is one small packet each way: never wait for more.
            stream.set_nodelay(true)?;
            return Ok(stream);
        }
    }
}

/// Connects to one of these addresses.
async fn open_any(addresses: Vec<SocketAddr>) -> io::Result<TcpStream> {
    let ways = addresses.into_iter().map(async |address| {
        let opened = TcpStream::connect(address).await;
        opened.map_err(|error| (address, error))
    });
    let mut failures = match staggered(ways.collect()).await {
        Ok(stream) => return Ok(stream),
        Err(failures) => failures,
    };
    match failures.len() {
        0 => Err(io::Error::new(
            io::ErrorKind::NotFound,
            "the host has no address",
        )),
        1 => Err(failures.remove(0).1),
        _ => {
            let reported: Vec<String> = failures
                .iter()
                .map(|(address, error)| format!("{address}: {error}"))
                .collect();
            Err(io::Error::new(failures[0].1.kind(), reported.join("; ")))
        }
    }
}

/// Interleaves IPv4 and IPv6 addresses, starting with the resolver's first (RFC 8305, section 4).
fn interleave_families(addresses: impl Iterator<Item = SocketAddr>) -> Vec<SocketAddr> {
    let addresses: Vec<_> = addresses.take(MAX_ADDRESSES).collect();
    let first = addresses.first().is_some_and(SocketAddr::is_ipv6);
    let (own, others): (Vec<_>, Vec<_>) = addresses
        .into_iter()
        .partition(|address| address.is_ipv6() == first);
    let (mut own, mut others) = (own.into_iter(), others.into_iter());
    let mut turns = Vec::new();
    loop {
        let before = turns.len();
        turns.extend(own.next());
        turns.extend(others.next());
        if turns.len() == before {
            return turns;
        }
    }
}

macro_rules! each {
    ($stream:expr, $inner:ident => $call:expr) => {
        match $stream.get_mut() {
            Stream::Tcp($inner) => $call,
            #[cfg(unix)]
            Stream::Unix($inner) => $call,
            #[cfg(feature = "tls-no-provider")]
            Stream::Tls($inner) => $call,
        }
    };
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        each!(self, inner => Pin::new(inner).poll_read(context, buffer))
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        each!(self, inner => Pin::new(inner).poll_write(context, bytes))
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, inner => Pin::new(inner).poll_flush(context))
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        each!(self, inner => Pin::new(inner).poll_shutdown(context))
    }
}

/// A write half that callers share for nonblocking writes.
#[derive(Debug)]
pub(crate) enum Socket {
    Tcp(tcp::OwnedWriteHalf),
    #[cfg(unix)]
    Unix(unix::OwnedWriteHalf),
}

impl Socket {
    /// Writes as much as the socket accepts without blocking.
    pub(crate) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Tcp(writer) => writer.try_write(bytes),
            #[cfg(unix)]
            Self::Unix(writer) => writer.try_write(bytes),
        }
    }

    async fn writable(&self) -> io::Result<()> {
        match self {
            Self::Tcp(writer) => writer.writable().await,
            #[cfg(unix)]
            Self::Unix(writer) => writer.writable().await,
        }
    }
}

/// The reading end, owned by one task.
#[derive(Debug)]
pub(crate) enum Receiver {
    Tcp(tcp::OwnedReadHalf),
    #[cfg(unix)]
    Unix(unix::OwnedReadHalf),
    #[cfg(feature = "tls-no-provider")]
    Tls(tokio::io::ReadHalf<Stream>),
}

impl Receiver {
    /// Reads into the spare capacity of `into`. Returns 0 at the end of the stream. Cancel safe.
    pub(crate) async fn read(&mut self, into: &mut Vec<u8>) -> io::Result<usize> {
        match self {
            Self::Tcp(reader) => reader.read_buf(into).await,
            #[cfg(unix)]
            Self::Unix(reader) => reader.read_buf(into).await,
            #[cfg(feature = "tls-no-provider")]
            Self::Tls(reader) => reader.read_buf(into).await,
        }
    }
}

/// The writing end for writes that may wait, owned by one task.
#[derive(Debug)]
pub(crate) enum Sender {
    Socket(Arc<Socket>),
    #[cfg(feature = "tls-no-provider")]
    Tls(tokio::io::WriteHalf<Stream>),
}

impl Sender {
    /// The socket that callers may write to; only its task writes to a TLS
    /// stream.
    pub(crate) fn socket(&self) -> Option<Arc<Socket>> {
        match self {
            Self::Socket(socket) => Some(Arc::clone(socket)),
            #[cfg(feature = "tls-no-provider")]
            Self::Tls(_) => None,
        }
    }

    /// Writes some of `bytes`. Cancel safe.
    pub(crate) async fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Socket(socket) => loop {
                socket.writable().await?;
                match socket.try_write(bytes) {
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    written => return written,
                }
            },
            #[cfg(feature = "tls-no-provider")]
            Self::Tls(writer) => tokio::io::AsyncWriteExt::write(writer, bytes).await,
        }
    }

    /// Sends what the stream itself has buffered. Cancel safe.
    pub(crate) async fn flush(&mut self) -> io::Result<()> {
        match self {
            Self::Socket(_) => Ok(()),
            #[cfg(feature = "tls-no-provider")]
            Self::Tls(writer) => tokio::io::AsyncWriteExt::flush(writer).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An address whose connections are never accepted: its backlog is full.
    async fn silent() -> (tokio::net::TcpListener, Vec<TcpStream>, SocketAddr) {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind("127.0.0.2:0".parse().unwrap()).unwrap();
        let listener = socket.listen(1).unwrap();
        let address = listener.local_addr().unwrap();
        let mut held = Vec::new();
        loop {
            let connecting = TcpStream::connect(address);
            match tokio::time::timeout(Duration::from_millis(300), connecting).await {
                Ok(stream) => held.push(stream.unwrap()),
                Err(_) => return (listener, held, address),
            }
        }
    }

    #[tokio::test]
    async fn a_silent_address_does_not_hide_the_next() {
        let (_listener, _held, silent) = silent().await;
        let server = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (live, gone) = (server.local_addr().unwrap(), "127.0.0.3:1".parse().unwrap());
        for addresses in [
            vec![silent, live],
            vec![silent, gone, live],
            vec![live, silent],
        ] {
            let opened = tokio::time::timeout(DNS_RETRY_DELAY, open_any(addresses.clone())).await;
            let stream = opened.unwrap_or_else(|_| panic!("{addresses:?}: nothing"));
            assert_eq!(stream.unwrap().peer_addr().unwrap(), live);
        }
        let refused = open_any(vec![gone, "127.0.0.4:1".parse().unwrap()]).await;
        let reported = refused.unwrap_err();
        assert_eq!(reported.kind(), io::ErrorKind::ConnectionRefused);
        let reported = reported.to_string();
        assert!(
            reported.contains("127.0.0.3:1") && reported.contains("127.0.0.4:1"),
            "{reported}"
        );
    }

    #[test]
    fn address_families_alternate() {
        let addresses = |all: &[&str]| -> Vec<SocketAddr> {
            all.iter().map(|text| text.parse().unwrap()).collect()
        };
        let found = addresses(&["[::1]:1", "[::2]:1", "[::3]:1", "1.1.1.1:1"]);
        let turns = addresses(&["[::1]:1", "1.1.1.1:1", "[::2]:1", "[::3]:1"]);
        assert_eq!(interleave_families(found.into_iter()), turns);
        assert_eq!(interleave_families(std::iter::empty()), []);
    }
}
