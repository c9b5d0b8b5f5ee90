//! Lists the holders of a shared lock on one server.

use std::time::Duration;

use crate::node::crowd::MAX_LISTED;
use crate::node::redis::codec::readers::{live, time};
use crate::node::redis::inspect::{Entry, Found, Inspector, MAX_BATCH_KEYS, unexpected_reply};
use crate::node::redis::resp::encoder::command;
use crate::node::redis::resp::parser::Replies;
use crate::proto::lease::Key;
use crate::proto::node::message::NodeError;

impl Inspector<'_> {
    /// Rereads the keys that hold no exclusive lock as sorted sets, and updates `all` with their
    /// readers.
    pub(super) async fn find_readers(
        &mut self,
        keys: &[Key],
        all: &mut [Found],
    ) -> Result<(), NodeError> {
        let others = all.iter().enumerate();
        let others = others.filter(|(_, found)| matches!(found, Found::NoLock));
        let others: Vec<usize> = others.map(|(index, _)| index).collect();
        // Fetch one extra member, which may be a writer's intent.
        let first = format!("-{}", MAX_LISTED + 1);
        for others in others.chunks(MAX_BATCH_KEYS) {
            let write = |out: &mut Vec<u8>| {
                command(out, &[b"TIME"]);
                for &index in others {
                    let name = self.server.name(&keys[index]);
                    // The latest expiries, so that expired members cannot crowd out live ones.
                    command(
                        out,
                        &[b"ZRANGE", &name, first.as_bytes(), b"-1", b"WITHSCORES"],
                    );
                }
            };
            let answers = self.ask(write, 1 + others.len()).await?;
            let mut values = Replies::new(&answers);
            let now = time(&mut values).ok_or_else(|| unexpected_reply(&answers, "TIME"))?;
            for &index in others {
                let found = found(&mut values, now);
                all[index] = found.ok_or_else(|| unexpected_reply(&answers, "ZRANGE"))?;
            }
        }
        Ok(())
    }
}

/// Parses a `ZRANGE … WITHSCORES` reply into the readers that are live at `now`.
pub(super) fn found(values: &mut Replies<'_>, now: u64) -> Option<Found> {
    let entry = |(value, remaining): (&[u8], Duration)| Entry {
        value: value.to_vec(),
        remaining: Some(remaining),
        is_shared: true,
    };
    let readers = live(values, now)?;
    Some(readers.map_or(Found::NoLock, |it| {
        Found::Shared(it.into_iter().map(entry).collect())
    }))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::redis::codec::ask::INTENT;

    fn read(replies: &str) -> Option<Found> {
        found(&mut Replies::new(replies.as_bytes()), 1_000)
    }

    #[test]
    fn readers_are_told_from_other_members() {
        let token = "0123456789abcdef0123456789abcdef";
        let intent = std::str::from_utf8(INTENT).unwrap();
        let of = |members: &[(&str, &str)]| {
            let mut text = format!("*{}\r\n", 2 * members.len());
            for part in members.iter().flat_map(|(member, end)| [member, end]) {
                text += &format!("${}\r\n{part}\r\n", part.len());
            }
            read(&text)
        };
        let labelled = format!("{token} web-1:42");
        let Some(Found::Shared(readers)) =
            of(&[(token, "900"), (&labelled, "1550"), (intent, "2000")])
        else {
            panic!("these are readers");
        };
        assert_eq!(readers.len(), 1, "one is over, one is an intent");
        assert_eq!(readers[0].holder().label(), Some("web-1:42"));
        assert_eq!(readers[0].remaining(), Some(Duration::from_millis(500)));
        assert!(readers[0].is_shared());
        let others = of(&[(token, "1500"), ("score of a game", "7")]);
        assert!(matches!(others, Some(Found::NoLock)));
        assert!(matches!(of(&[]), Some(Found::Shared(none)) if none.is_empty()));
        let wrong = read("-WRONGTYPE Operation against a key\r\n");
        assert!(matches!(wrong, Some(Found::NoLock)));
        assert!(of(&[(token, "soon")]).is_none());
        assert!(read("*2\r\n$1\r\nx\r\n").is_none());
    }
}
