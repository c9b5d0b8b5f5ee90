//! Sequential requests on a private connection, for handshakes and inspection.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::config::node_url::{Endpoint, Login};
use crate::node::redis::codec::capabilities::Dialect;
use crate::node::redis::codec::scripts::unpacked;
use crate::node::redis::connection::address::{Address, ConnectTarget};
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::error::{
    bad_credentials, broken, failed, no_reply, unreachable,
};
use crate::node::redis::connection::stream::Stream;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::{ErrorReply, unexpected};
use crate::node::redis::resp::parser::{
    MAX_REPLY, Malformed, Replies, Value, reply_len, take_push,
};
use crate::proto::node::message::{NodeError, NodeErrorKind, Request};

/// A connection with one round trip in flight at a time.
pub(crate) struct Exchange<'a> {
    pub(crate) stream: Stream,
    pub(super) address: &'a Address,
    /// The connected server, or `None` for a Unix socket.
    pub(crate) server: Option<Endpoint>,
    has_answered: bool,
    /// A push has reported that the server's data was flushed or replaced.
    pub(crate) is_unverified: bool,
}

impl<'a> Exchange<'a> {
    /// Opens a stream to `target`, where the server of `address` is, and logs in.
    pub(crate) async fn open_at(
        address: &'a Address,
        target: &ConnectTarget,
        attempt: &Attempt,
    ) -> Result<Self, NodeError> {
        let stream = Stream::open(target, address, attempt).await;
        let stream = stream.map_err(|error| {
            if address.is_located() {
                failed(
                    format!("cannot reach {address} at {target}: {error}"),
                    &error,
                )
            } else {
                unreachable(address, &error)
            }
        })?;
        let mut exchange = Self {
            stream,
            address,
            server: target.endpoint(),
            has_answered: false,
            is_unverified: false,
        };
        exchange.log_in(attempt).await?;
        Ok(exchange)
    }

    /// Continues on the `stream` of a finished handshake.
    pub(crate) fn resume(stream: Stream, address: &'a Address) -> Self {
        Self {
            stream,
            address,
            server: None,
            has_answered: true,
            is_unverified: false,
        }
    }

    /// Returns true if the server was found through Sentinel or Redis Cluster.
    pub(crate) fn is_located(&self) -> bool {
        self.address.is_located()
    }

    /// Sends the commands that `write` appends, and reads exactly `replies` replies.
    pub(crate) async fn ask(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>),
        replies: usize,
    ) -> Result<Vec<u8>, NodeError> {
        let mut out = Vec::new();
        write(&mut out);
        let sent = async {
            self.stream.write_all(&out).await?;
            self.stream.flush().await
        };
        let mut answers = Vec::new();
        if let Err(error) = sent.await {
            // A server that closed the connection may have sent the reason.
            let _ = self.stream.read_buf(&mut answers).await;
            return Err(self.hung_up(&answers, &error));
        }
        let (mut whole, mut scanned) = (0, 0);
        while whole < replies {
            if take_push(&mut answers, scanned).map_err(|_| no_reply(self.address))? {
                self.is_unverified = true;
                continue;
            }
            match reply_len(&answers[scanned..]) {
                Ok(Some(len)) => {
                    whole += 1;
                    scanned += len;
                }
                Ok(None) if answers.len() <= MAX_REPLY => {
                    match self.stream.read_buf(&mut answers).await {
                        Ok(1..) => self.has_answered = true,
                        Ok(0) => {
                            let error = io::ErrorKind::UnexpectedEof.into();
                            return Err(self.hung_up(&answers, &error));
                        }
                        Err(error) => return Err(self.hung_up(&answers, &error)),
                    }
                }
                Ok(None) | Err(Malformed) => return Err(no_reply(self.address)),
            }
        }
        while take_push(&mut answers, scanned).map_err(|_| no_reply(self.address))? {
            self.is_unverified = true;
        }
        match answers.get(scanned) {
            None => Ok(answers),
            // The rest of the push has not arrived.
            Some(b'>') => Err(NodeError::new(
                NodeErrorKind::Unreachable,
                "the server's data was flushed during the identity check: checking again",
            )),
            Some(_) => Err(no_reply(self.address)),
        }
    }

    /// The connection ended. If the server sent a reason, that is the error;
    /// the reason may have arrived before anything was asked.
    fn hung_up(&self, answers: &[u8], error: &io::Error) -> NodeError {
        let reason = ErrorReply::first(answers).and_then(|reason| reason.explain_unquoted());
        reason.unwrap_or_else(|| self.broken(error))
    }

    fn broken(&self, error: &io::Error) -> NodeError {
        let error = broken(self.address, error);
        match self.address.target {
            ConnectTarget::Tcp { .. } if !self.has_answered => {
                let hint = "before it answered: check that a server runs behind this address, and whether it needs rediss://";
                NodeError::new(error.kind(), format!("{error}, {hint}"))
            }
            _ => error,
        }
    }

    async fn log_in(&mut self, attempt: &Attempt) -> Result<(), NodeError> {
        let denied = |problem| NodeError::new(NodeErrorKind::Denied, problem);
        let mut refusal = None;
        // Read again for every connection, because they may have changed.
        attempt.set_step("the configuration file is still being read");
        for current in self.address.credentials().await.map_err(denied)? {
            let user = current.username.as_deref();
            let silence = match &current.password {
                Some(password) if password.is_callback() => "the password provider does not return",
                _ => "the password_file is still being read",
            };
            attempt.set_step(silence);
            let password = match (&current.password, user) {
                (Some(password), _) => Some(self.address.read_password(password).await),
                // A user without a password is still that user, and never the default user.
                (None, Some(_)) => Some(Ok(String::new())),
                (None, None) => None,
            };
            attempt.set_step("the server does not answer the login");
            let user = user.map(Into::into);
            let login = match password {
                None => return self.greet(None).await.map(drop),
                Some(Ok(password)) => Login { user, password },
                Some(Err(problem)) => {
                    refusal.get_or_insert(denied(problem));
                    continue;
                }
            };
            let is_old = (current.password.as_ref()).is_some_and(|it| self.address.is_silent(it));
            match self.greet(Some((&login, &current.source))).await? {
                Some(_) if is_old => {
                    let problem = format!("{silence}, and the server rejects the last password");
                    refusal.get_or_insert(denied(problem));
                }
                Some(error) => refusal = refusal.or(Some(error)),
                None => return Ok(()),
            }
        }
        refusal.map_or(Ok(()), Err)
    }

    /// Logs in, and selects the database. Returns the error of a server that refuses the
    /// login, with what to check.
    async fn greet(
        &mut self,
        login: Option<(&Login, &str)>,
    ) -> Result<Option<NodeError>, NodeError> {
        let database = self.address.database.to_string();
        let mut greetings: Vec<Vec<&[u8]>> = Vec::new();
        if let Some((Login { user, password }, _)) = login {
            let words = [Some("AUTH"), user.as_deref(), Some(password)];
            greetings.push(words.into_iter().flatten().map(str::as_bytes).collect());
        }
        if database != "0" {
            greetings.push(vec![b"SELECT", database.as_bytes()]);
        }
        let write =
            |out: &mut Vec<u8>| greetings.iter().for_each(|greeting| command(out, greeting));
        let answers = self.ask(write, greetings.len()).await?;
        let mut values = Replies::new(&answers);
        for index in 0..greetings.len() {
            match (values.next(), login) {
                (Some(Value::Status(_)), _) => {}
                (Some(Value::Error(line)), Some((_, whence))) if index == 0 => {
                    let refusal = ErrorReply::parse(line);
                    return match refusal.explain_unquoted() {
                        Some(other) => Err(other),
                        None => Ok(Some(bad_credentials(whence, &refusal))),
                    };
                }
                (other, _) => return Err(unexpected(other, "AUTH or SELECT")),
            }
        }
        Ok(None)
    }

    /// Sends a request that a script carries out. After NOSCRIPT, resends it once with the script's
    /// source (E4).
    pub(crate) async fn call(
        &mut self,
        dialect: &Dialect,
        request: &Request,
        reply_mark: u32,
    ) -> Result<Vec<u8>, NodeError> {
        let answer = self
            .ask(|out| dialect.control(request, reply_mark, out), 1)
            .await?;
        if !ErrorReply::first(&answer).is_some_and(|error| error.is_unloaded()) {
            return Ok(answer);
        }
        let mut out = Vec::new();
        let Some(replies) = dialect.control_with_text(request, reply_mark, &mut out) else {
            return Ok(answer);
        };
        let answer = self.ask(|sent| sent.append(&mut out), replies).await?;
        Ok(unpacked(&answer).map_or_else(|| answer.clone(), <[u8]>::to_vec))
    }
}
