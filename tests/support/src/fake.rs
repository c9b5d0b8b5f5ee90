//! A fake server that sends scripted replies, or relays and optionally alters those of a real
//! server.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UnixStream};
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use crate::server::RedisServer;

/// Returns the bytes to send instead of a reply of the real server.
type RewriteReply = Box<dyn FnMut(Vec<u8>) -> Vec<u8> + Send>;

/// What a fake server answers.
#[derive(Clone, Debug)]
pub enum Answers {
    /// Nothing, ever.
    Nothing,
    /// These bytes, to each chunk of bytes that it receives.
    Bytes(Vec<u8>),
    /// These bytes, after which the connection is closed.
    Last(Vec<u8>),
    /// The answers of a real server.
    Truth,
}

/// What a fake server does.
enum Script {
    /// The fake replies to each chunk itself, except with [`Answers::Truth`].
    Own(Answers),
    /// A real server gets the requests, and each of its replies is replaced.
    Rewritten {
        rewrite: RewriteReply,
        is_last: bool,
    },
}

impl Script {
    /// Returns the scripted reply to a chunk, and whether to close the connection afterward.
    /// Returns `None` if a real server replies.
    fn own_answer(&self) -> Option<(Vec<u8>, bool)> {
        match self {
            Self::Own(Answers::Nothing) => Some((Vec::new(), false)),
            Self::Own(Answers::Bytes(bytes)) => Some((bytes.clone(), false)),
            Self::Own(Answers::Last(bytes)) => Some((bytes.clone(), true)),
            Self::Own(Answers::Truth) | Self::Rewritten { .. } => None,
        }
    }

    /// Takes the real server's complete replies from `pending`. Returns their replacement, and
    /// whether to close the connection afterward.
    fn replace(&mut self, pending: &mut Vec<u8>) -> (Vec<u8>, bool) {
        let mut said = Vec::new();
        while let Some(len) = reply_len(pending) {
            let reply: Vec<u8> = pending.drain(..len).collect();
            match self {
                Self::Own(_) => said.extend(reply),
                Self::Rewritten { rewrite, .. } => said.extend(rewrite(reply)),
            }
        }
        (said, matches!(self, Self::Rewritten { is_last: true, .. }))
    }
}

struct Shared {
    /// The socket of the real server.
    real: watch::Sender<Option<PathBuf>>,
    script: Mutex<Script>,
    is_sudden: AtomicBool,
}

/// A listener on a loopback port; it ends when dropped.
pub struct FakeServer {
    address: SocketAddr,
    shared: Arc<Shared>,
    task: JoinHandle<()>,
}

impl fmt::Debug for FakeServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FakeServer").field(&self.address).finish()
    }
}

impl FakeServer {
    /// Starts a server that sends `answers`.
    pub async fn answering(answers: Answers) -> Self {
        Self::start(answers, None).await
    }

    /// Starts a server that relays the replies of `server` until [`Self::answer`], [`Self::lie`] or
    /// [`Self::say`] is called.
    pub async fn before(server: &RedisServer) -> Self {
        Self::start(Answers::Truth, Some(server.socket())).await
    }

    async fn start(answers: Answers, real: Option<PathBuf>) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("its address");
        let shared = Arc::new(Shared {
            real: watch::Sender::new(real),
            script: Mutex::new(Script::Own(answers)),
            is_sudden: AtomicBool::new(false),
        });
        let of_task = Arc::clone(&shared);
        let task = tokio::spawn(async move {
            let mut clients = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                clients.spawn(serve(client, Arc::clone(&of_task)));
            }
        });
        Self {
            address,
            shared,
            task,
        }
    }

    /// The node URL.
    pub fn url(&self) -> String {
        format!("redis://{}", self.address)
    }

    /// Sends `answers` from now on.
    pub fn answer(&self, answers: Answers) {
        *self.shared.script.lock() = Script::Own(answers);
    }

    /// Relays the real server's replies unchanged from now on.
    pub fn tell_the_truth(&self) {
        self.answer(Answers::Truth);
    }

    /// Passes each of the real server's replies through `rewrite` from now on.
    pub fn lie(&self, rewrite: impl FnMut(Vec<u8>) -> Vec<u8> + Send + 'static) {
        let (rewrite, is_last) = (Box::new(rewrite), false);
        *self.shared.script.lock() = Script::Rewritten { rewrite, is_last };
    }

    /// Replaces each of the real server's replies with `said` from now on, and then closes the
    /// connection if `is_last`.
    pub fn say(&self, said: &[u8], is_last: bool) {
        let said = said.to_vec();
        let rewrite = Box::new(move |_| said.clone());
        *self.shared.script.lock() = Script::Rewritten { rewrite, is_last };
    }

    /// Switches to another real server. Open connections are redirected if `is_sudden`, and closed
    /// otherwise.
    pub fn lead_to(&self, server: &RedisServer, is_sudden: bool) {
        self.shared.is_sudden.store(is_sudden, Ordering::SeqCst);
        self.shared.real.send_replace(Some(server.socket()));
    }
}

impl Drop for FakeServer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

async fn connect(socket: Option<PathBuf>) -> Option<UnixStream> {
    let stream = UnixStream::connect(socket?).await;
    Some(stream.expect("the server"))
}

/// Serves a connection until either side closes it. The other side needs no notification.
async fn serve(mut client: TcpStream, shared: Arc<Shared>) {
    let mut target = shared.real.subscribe();
    let socket = target.borrow_and_update().clone();
    let mut real = connect(socket).await;
    let (mut asked, mut reported, mut pending) = ([0; 16 * 1024], [0; 16 * 1024], Vec::new());
    loop {
        let from_real = async {
            match &mut real {
                Some(real) => real.read(&mut reported).await.unwrap_or(0),
                None => std::future::pending().await,
            }
        };
        let (said, is_last) = tokio::select! {
            read = client.read(&mut asked) => {
                let Ok(read @ 1..) = read else { return };
                let own = shared.script.lock().own_answer();
                match own {
                    Some(answer) => answer,
                    None => {
                        let real = real.as_mut().expect("a real server");
                        if real.write_all(&asked[..read]).await.is_err() { return }
                        continue;
                    }
                }
            }
            read = from_real => {
                if read == 0 { return }
                pending.extend_from_slice(&reported[..read]);
                shared.script.lock().replace(&mut pending)
            }
            changed = target.changed() => {
                if changed.is_err() || !shared.is_sudden.load(Ordering::SeqCst) { return }
                let socket = target.borrow_and_update().clone();
                real = connect(socket).await;
                pending.clear();
                continue;
            }
        };
        if client.write_all(&said).await.is_err() || is_last {
            return;
        }
    }
}

/// The length of the first reply, once it is complete. This parser is
/// independent of the one under test.
fn reply_len(bytes: &[u8]) -> Option<usize> {
    let end = bytes.windows(2).position(|pair| pair == b"\r\n")?;
    let number = || -> i64 {
        let text = std::str::from_utf8(&bytes[1..end]).expect("a length");
        text.parse().expect("a length")
    };
    let after = end + 2;
    match bytes[0] {
        b'$' | b'=' if number() >= 0 => {
            let len = after + number() as usize + 2;
            (bytes.len() >= len).then_some(len)
        }
        b'*' | b'>' | b'%' if number() > 0 => {
            let items = number() * if bytes[0] == b'%' { 2 } else { 1 };
            (0..items).try_fold(after, |at, _| Some(at + reply_len(&bytes[at..])?))
        }
        _ => Some(after),
    }
}
