//! A blocking connection to a node's server. It is ringlock's own, so that every URL, password
//! file and certificate that a router accepts works here too.

use std::sync::mpsc::{Receiver, Sender, channel};

use redis::{Cmd, Parser, Value};
use ringlock::unstable::node::redis::inspect::Server;

use crate::Fault;

/// Encoded commands, their number, and where their replies go.
type Request = (Vec<u8>, usize, Sender<Result<Vec<u8>, Fault>>);

/// A handle to the thread that owns the connection. The thread ends with it.
pub(super) struct Connection {
    requests: Sender<Request>,
    /// The server's URL for other clients. It includes the password.
    pub(super) direct_url: Option<String>,
}

impl Connection {
    pub(super) fn open(server: Server) -> Result<Self, Fault> {
        let (requests, received) = channel();
        let (opened, outcome) = channel();
        std::thread::spawn(move || {
            if let Err(fault) = serve(&server, &received, &opened) {
                let _ = opened.send(Err(fault));
            }
        });
        Ok(Self {
            requests,
            direct_url: outcome.recv()??,
        })
    }

    /// Sends `commands` as a pipeline. They must be harmless to repeat.
    pub(super) fn send(&self, commands: &[Cmd]) -> Result<Vec<Value>, Fault> {
        let encoded = commands.iter().flat_map(Cmd::get_packed_command).collect();
        let (reply_to, replies) = channel();
        self.requests.send((encoded, commands.len(), reply_to))?;
        let replies = replies.recv()??;
        let mut unread = &replies[..];
        let mut parser = Parser::new();
        commands
            .iter()
            .map(|_| Ok(parser.parse_value(&mut unread)?.extract_error()?))
            .collect()
    }
}

fn serve(
    server: &Server,
    requests: &Receiver<Request>,
    opened: &Sender<Result<Option<String>, Fault>>,
) -> Result<(), Fault> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let mut inspector = runtime.block_on(server.open())?;
    opened.send(Ok(inspector.direct_url()))?;
    for (commands, count, reply_to) in requests {
        let replies = runtime.block_on(async {
            if let Ok(replies) = inspector.send_encoded(&commands, count).await {
                return Ok(replies);
            }
            // Many servers close idle connections.
            inspector = server.open().await?;
            Ok(inspector.send_encoded(&commands, count).await?)
        });
        reply_to.send(replies)?;
    }
    Ok(())
}
