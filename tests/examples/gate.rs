//! A relay in front of a server that stops its client at an exact request.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::os::unix::net::UnixStream;
use std::sync::mpsc::{self, Receiver, Sender};
use std::thread;
use std::time::Duration;

use ringlock_test_support::RedisServer;

/// Relays one connection.
pub(crate) struct Gate {
    pub(crate) url: String,
    traps: Sender<Trap>,
}

/// A command, and where to report the next request that contains it.
type Trap = (&'static str, Sender<HeldRequest>);

/// A request that has not reached the server. Dropping it ends the connection.
pub(crate) struct HeldRequest {
    /// The part of the request that has arrived with the command.
    pub(crate) text: String,
    deliver: Sender<()>,
}

impl HeldRequest {
    pub(crate) fn deliver(self) {
        self.deliver.send(()).unwrap();
    }
}

impl Gate {
    pub(crate) fn before(server: &RedisServer) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let url = format!("redis://{}", listener.local_addr().unwrap());
        let server = UnixStream::connect(server.socket()).unwrap();
        let (traps, armed) = mpsc::channel();
        thread::spawn(move || {
            let (client, _) = listener.accept().unwrap();
            client.set_nodelay(true).unwrap();
            thread::scope(|scope| {
                scope.spawn(|| io::copy(&mut &server, &mut &client));
                // Tests kill their clients, so an error only ends the connection.
                let _ = relay_requests(&client, &server, &armed);
                let _ = server.shutdown(Shutdown::Both);
            });
        });
        Self { url, traps }
    }

    /// Runs `cause`, and holds back the first request with `command` from then on.
    pub(crate) fn hold(
        &self,
        command: &'static str,
        limit: Duration,
        cause: impl FnOnce(),
    ) -> HeldRequest {
        let (report, held) = mpsc::channel();
        self.traps.send((command, report)).unwrap();
        cause();
        let held = held.recv_timeout(limit);
        held.unwrap_or_else(|error| panic!("no request with {command}: {error}"))
    }
}

fn relay_requests(
    mut client: &TcpStream,
    mut server: &UnixStream,
    traps: &Receiver<Trap>,
) -> io::Result<()> {
    let (mut buffer, mut trap) = (vec![0; 64 * 1024], None);
    while let length @ 1.. = client.read(&mut buffer)? {
        let bytes = &buffer[..length];
        trap = trap.or_else(|| traps.try_recv().ok());
        let text = || String::from_utf8_lossy(bytes).into_owned();
        if let Some((_, report)) = trap.take_if(|(command, _)| text().contains(*command)) {
            let (deliver, delivered) = mpsc::channel();
            let text = text();
            report.send(HeldRequest { text, deliver }).unwrap();
            if delivered.recv().is_err() {
                break;
            }
        }
        server.write_all(bytes)?;
    }
    Ok(())
}
