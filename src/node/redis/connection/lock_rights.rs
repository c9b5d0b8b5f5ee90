//! Whether a server would carry out the commands of a lock, for this user and at this moment.

use crate::node::redis::codec::scripts::Script;
use crate::node::redis::connection::exchange::Exchange;
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::error_reply::ErrorReply;
use crate::proto::node::message::NodeError;
use crate::runtime::random;

impl Exchange<'_> {
    /// Returns why the server accepts no writes. `key` must never exist: the server refuses the
    /// command before it looks for the key.
    pub(crate) async fn write_refusal(
        &mut self,
        key: &[u8],
    ) -> Result<Option<NodeError>, NodeError> {
        let write: [&[u8]; 6] = [b"SET", key, b"", b"XX", b"PX", b"1"];
        let answer = self.ask(|out| command(out, &write), 1).await?;
        let refusal = ErrorReply::first(&answer).filter(|error| !error.is_denial());
        Ok(refusal.map(|error| error.explain()))
    }

    /// Runs the commands that a node needs on three scratch keys, deletes them, and returns the first
    /// error reply.
    pub(crate) async fn trial_failure(
        &mut self,
        [id, member, counters]: &[Vec<u8>; 3],
    ) -> Result<Option<NodeError>, NodeError> {
        let scripts = self.load().await?;
        let call = |script| [b"EVALSHA", scripts.sha(script), b"3", id, member, counters];
        let quarantine: [&[u8]; 5] = [b"", b"", b"try", b"try", b"0"];
        let adopt: [&[u8]; 6] = [b"1", b"try", b"try", b"try", b"try", b"0"];
        let commands: &[&[&[u8]]] = &[
            &[b"DEL", id, member, counters],
            &[&call(Script::Quarantine)[..], &quarantine].concat(),
            &[&call(Script::Adopt)[..], &adopt].concat(),
            &[b"HINCRBY", counters, b"try", b"1"],
            &[b"HGET", counters, b"try"],
            &[b"MGET", id],
            &[b"PTTL", id],
            &[b"PEXPIRE", id, b"1"],
            &[b"DEL", id, member, counters],
            &[b"MULTI"],
            &[b"EXEC"],
        ];
        let write = |out: &mut Vec<u8>| commands.iter().for_each(|parts| command(out, parts));
        let answers = self.ask(write, commands.len()).await?;
        Ok(ErrorReply::first(&answers).map(|error| error.explain()))
    }

    /// Returns the first denial of a lock's commands. They name a key that does not exist, and
    /// change nothing.
    pub(crate) async fn lock_denial(
        &mut self,
        key_prefix: &[u8],
    ) -> Result<Option<NodeError>, NodeError> {
        let key = [key_prefix, b"probe-", random::fresh_nonce().as_bytes()].concat();
        let commands: [&[&[u8]]; 5] = [
            &[b"SET", &key, b"", b"XX", b"PX", b"1"],
            &[b"GET", &key],
            &[b"PTTL", &key],
            &[b"PEXPIRE", &key, b"1"],
            &[b"DEL", &key],
        ];
        let write = |out: &mut Vec<u8>| commands.iter().for_each(|parts| command(out, parts));
        let answers = self.ask(write, commands.len()).await?;
        let denial = ErrorReply::all(&answers).find(|error| error.is_denial());
        Ok(denial.map(|error| error.explain()))
    }
}
