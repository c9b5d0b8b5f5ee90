//! Finds the primary of a service by asking its sentinels.
//!
//! The server that they name is checked as every server is. A server that was
//! promoted is another incarnation: it must be let in again before it grants
//! anything.

use crate::config::node_url::Endpoint;
use crate::node::redis::connection::address::{Address, ConnectTarget, Service};
use crate::node::redis::connection::attempt::Attempt;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::{ErrorReply, malformed_reply};
use crate::node::redis::resp::parser::{Replies, Value};
use crate::proto::node::message::{NodeError, NodeErrorKind};

impl Service {
    /// Where the primary is now.
    ///
    /// The sentinels have half of the attempt's time: the rest is for the
    /// server.
    pub(crate) async fn primary(&self, attempt: &Attempt) -> Result<ConnectTarget, NodeError> {
        attempt.set_step("its sentinels do not answer");
        let limit = attempt.first_half();
        let asked = self
            .sentinels
            .first(&[], &limit, |one| self.ask(one, &limit));
        asked.await.map_err(|error| {
            let name = &self.name;
            let message = format!("no sentinel reports the primary of {name}: {error}");
            NodeError::new(error.kind(), message)
        })
    }

    async fn ask(&self, sentinel: &Address, attempt: &Attempt) -> Result<ConnectTarget, NodeError> {
        let mut exchange = Exchange::open_at(sentinel, &sentinel.target, attempt).await?;
        let question = [
            b"SENTINEL",
            &b"GET-MASTER-ADDR-BY-NAME"[..],
            self.name.as_bytes(),
        ];
        let answer = exchange.ask(|out| command(out, &question), 1).await?;
        let unfit = |problem: &str| {
            let message = format!("{sentinel} {problem}");
            Err(NodeError::new(NodeErrorKind::Unsuitable, message))
        };
        let mut values = Replies::new(&answer);
        match values.next() {
            Some(Value::List(2)) => {
                let mut text = || Some(String::from_utf8_lossy(values.bulk()?).into_owned());
                let (host, port) = (text(), text().and_then(|port| port.parse().ok()));
                match (host, port) {
                    (Some(host), Some(port)) => {
                        Ok(ConnectTarget::at(Endpoint { host, port }, self.is_tls))
                    }
                    _ => Err(malformed_reply("SENTINEL")),
                }
            }
            Some(Value::Nil) => unfit(&format!(
                "does not know the service {:?}: correct the url",
                self.name
            )),
            Some(Value::Error(line)) => match ErrorReply::parse(line) {
                error if matches!(error.code, "NOAUTH" | "NOPERM") => {
                    let remedy = "correct sentinel_user and sentinel_password in the url";
                    let message =
                        format!("{sentinel} refuses to answer: {remedy} ({})", error.code);
                    Err(NodeError::new(NodeErrorKind::Denied, message))
                }
                error => match error.explain_unquoted() {
                    Some(error) if error.kind().is_transient() => Err(error),
                    _ => unfit("is not a sentinel: list sentinel addresses, or write redis://"),
                },
            },
            _ => Err(malformed_reply("SENTINEL")),
        }
    }
}
