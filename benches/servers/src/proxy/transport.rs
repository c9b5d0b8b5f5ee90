//! Unix and TCP sockets behind one interface.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream, UnixListener, UnixStream};

use super::Target;

pub(super) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Stream for T {}

/// The address of a proxy, and that of its server.
#[derive(Clone, Debug)]
pub(super) enum Route {
    Unix(PathBuf, Target),
    Tcp(SocketAddr, Target<String>),
}

impl Route {
    /// Starts listening, and replaces port 0 with the port that was assigned.
    pub(super) fn bind(&mut self) -> io::Result<Listener> {
        match self {
            Self::Unix(path, _) => Ok(Listener::Unix(UnixListener::bind(&path)?, path.clone())),
            Self::Tcp(address, _) => {
                let listener = std::net::TcpListener::bind(*address)?;
                listener.set_nonblocking(true)?;
                *address = listener.local_addr()?;
                TcpListener::from_std(listener).map(Listener::Tcp)
            }
        }
    }

    pub(super) async fn connect_to_server(&self) -> io::Result<Box<dyn Stream>> {
        match self {
            Self::Unix(_, target) => Ok(Box::new(UnixStream::connect(target.get()).await?)),
            Self::Tcp(_, target) => with_nodelay(TcpStream::connect(target.get()).await?),
        }
    }
}

/// A listening socket. Dropping it removes a Unix socket's file.
pub(super) enum Listener {
    Unix(UnixListener, PathBuf),
    Tcp(TcpListener),
}

impl Listener {
    pub(super) async fn accept(&self) -> io::Result<Box<dyn Stream>> {
        match self {
            Self::Unix(listener, _) => Ok(Box::new(listener.accept().await?.0)),
            Self::Tcp(listener) => with_nodelay(listener.accept().await?.0),
        }
    }
}

impl Drop for Listener {
    fn drop(&mut self) {
        if let Self::Unix(_, path) = self {
            // The directory may have been removed already.
            let _ = std::fs::remove_file(path);
        }
    }
}

fn with_nodelay(stream: TcpStream) -> io::Result<Box<dyn Stream>> {
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}
