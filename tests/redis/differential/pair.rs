//! A Redis node and its server, paired with the reference lock table.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use ringlock::unstable::node::redis::{Encoding, RedisNode, RedisOptions};
use ringlock_proto::lease::{Holder, Key, Mode, Token};
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{
    Answer, FenceCounterId, Incarnation, NodeState, NodeStatus, Reply, Request, ViewId,
};
use ringlock_proto::time::without_slew_margin;
use ringlock_test_support::edition::Edition;
use ringlock_test_support::node::{ask, now};
use ringlock_test_support::{RedisServer, until_ok};

use super::generator::{Step, ttl};
use super::state::{Image, incarnation, stored_key};

/// No request may time out: that would be a difference.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

/// The most by which the remaining ttls of the two clocks may differ.
pub(super) const TTL_MARGIN: Duration = Duration::from_secs(100);

/// A server behind a node, and the table that it must match.
pub(super) struct Pair {
    pub(super) server: RedisServer,
    pub(super) client: redis::Connection,
    pub(super) node: RedisNode,
    pub(super) table: LockTable,
    pub(super) encoding: Encoding,
    pub(super) requests: usize,
    /// How many of them were not for an exclusive lock alone.
    pub(super) of_readers: usize,
    /// How often each kind of reply was the right one.
    pub(super) replies: BTreeMap<String, usize>,
    /// Requests and their right replies since the states were last compared.
    pub(super) history: Vec<(Request, Reply)>,
    pub(super) is_batched: bool,
}

impl Pair {
    pub(super) fn new(edition: Edition, encoding: Encoding, server: RedisServer) -> Self {
        let mut options = RedisOptions::default();
        options.encoding = Some(encoding);
        options.literal = true;
        let node = RedisNode::new(&server.url(), options).expect("a node");
        let mut client = server.client();
        let table = LockTable::new(incarnation(&mut client));
        Self {
            server,
            client,
            node,
            table,
            // This edition supports no other.
            encoding: match edition {
                Edition::Redis62 => Encoding::Script,
                Edition::System | Edition::Valkey | Edition::Redis8 => encoding,
            },
            requests: 0,
            of_readers: 0,
            replies: BTreeMap::new(),
            history: Vec::new(),
            is_batched: false,
        }
    }

    pub(super) fn status(&mut self) -> NodeStatus {
        match self.table.apply(now(), &Request::Status) {
            Reply::Status(status) => *status,
            other => panic!("{other:?}"),
        }
    }

    /// Applies a request to the table; returns its number for
    /// [`Self::compare`].
    pub(super) fn expect(&mut self, request: Request) -> usize {
        self.requests += 1;
        if let Request::Acquire { token, .. }
        | Request::Extend { token, .. }
        | Request::Release { token, .. } = &request
        {
            self.of_readers += usize::from(token.mode() != Mode::Exclusive);
        }
        // The table's times are those of leases. Only EXPIRE sets one on a server without the slew margin.
        let mut applied = request.clone();
        if let Request::Expire { after, .. } = &mut applied {
            *after = without_slew_margin(*after);
        }
        let reply = self.table.apply(now(), &applied);
        let text = format!("{reply:?}");
        let kind = match &reply {
            Reply::Promised(Some(_)) => "Promised(Some",
            Reply::Permits { .. } => "Permits",
            Reply::Granted { .. } if matches!(request, Request::Swap(_)) => "Swapped",
            _ => text.split(['(', ' ']).next().unwrap_or_default(),
        };
        *self.replies.entry(kind.to_owned()).or_default() += 1;
        self.history.push((request, reply));
        self.history.len() - 1
    }

    /// Whether it is an acquire under a view that the node does not serve.
    pub(super) fn is_stale(&mut self, request: &Request) -> bool {
        let standing = self.status().standing();
        matches!(request, Request::Acquire { view, .. } if standing != NodeState::Serving(*view))
    }

    /// The token that holds `key`.
    pub(super) fn holder(&self, key: &Key) -> Option<&Token> {
        let mut live = self.table.live(now());
        live.find_map(|(locked, token, _)| (locked == key).then_some(token))
    }

    /// The key and the token of an acquire that finds its own entry.
    pub(super) fn repeats(&self, request: &Request) -> Option<(Key, u128)> {
        let Request::Acquire { key, token, .. } = request else {
            return None;
        };
        let is_own = |holder: &Token| holder.is_of_holder(token);
        self.holder(key)
            .is_some_and(is_own)
            .then(|| (key.clone(), token.random()))
    }

    /// Whether it creates an entry again that a repeated acquire may still
    /// raise, or makes it a reader's.
    pub(super) fn revives(&self, request: &Request, repeated: &HashSet<(Key, u128)>) -> bool {
        match request {
            Request::Acquire { key, token, .. } | Request::Extend { key, token, .. } => {
                (self.holder(key).is_none() || token.mode().is_shared())
                    && repeated.contains(&(key.clone(), token.random()))
            }
            Request::Swap(swap) => {
                let (key, token) = (&swap.key, &swap.token);
                let is_own = |holder: &Token| holder.is_of_holder(token);
                !self.holder(key).is_some_and(is_own)
                    && repeated.contains(&(key.clone(), token.random()))
            }
            _ => false,
        }
    }

    /// Takes a count from the table, and all below `floor`.
    pub(super) fn take_count(&mut self, serving: ViewId, slot: FenceCounterId, floor: u64) {
        let scratch = Key::new("scratch").unwrap();
        let burn = Request::Acquire {
            view: serving,
            key: scratch.clone(),
            token: Token::new(7, None),
            ttl: ttl(1),
            slot,
            floor,
            count: 1,
        };
        let _ = self.table.apply(now(), &burn);
        self.table.delete(&scratch);
    }

    /// Takes from the table the counts that were wasted: on keys that could not be
    /// set together, and on views that are no longer served. Only a slot in which
    /// the batch asked for a count may be ahead, also of a table that has none.
    pub(super) fn take_gaps(&mut self, found: &BTreeMap<String, u64>) {
        let NodeState::Serving(serving) = self.status().standing() else {
            return;
        };
        let counts: BTreeMap<_, _> = self.table.counters().collect();
        let asked = self
            .history
            .iter()
            .filter_map(|(request, _)| match request {
                Request::Acquire { slot, .. } => Some(*slot),
                _ => None,
            });
        let ahead: BTreeMap<_, _> = asked
            .filter_map(|slot| {
                let count = counts.get(&slot).copied().unwrap_or(0);
                let found = *found.get(&slot.to_string())?;
                (found > count).then_some((slot, (count, found)))
            })
            .collect();
        for (slot, (count, found)) in ahead {
            assert!(self.is_batched && self.sends_commands());
            assert!(found - count < 1000, "{slot}: {count}, {found}");
            self.take_count(serving, slot, found);
        }
    }

    /// The releases of all held keys.
    pub(super) fn releases(&self) -> Vec<Request> {
        let release = |(key, token, _): (&Key, &Token, _)| Request::Release {
            key: key.clone(),
            token: token.clone(),
        };
        self.table.live(now()).map(release).collect()
    }

    pub(super) fn sends_commands(&self) -> bool {
        self.encoding >= Encoding::Pipeline
    }

    #[track_caller]
    pub(super) fn compare(&self, number: usize, got: &Answer) {
        let expected = Ok(self.history[number].1.clone());
        let (expected_left, mut expected) = without_remaining(expected);
        let (left, mut got) = without_remaining(got.clone());
        if self.is_batched && self.sends_commands() {
            without_gaps(&mut expected, &mut got);
        }
        if self.is_batched && self.encoding == Encoding::Command {
            without_later_reads(&expected, &mut got);
        }
        let are_near = match (expected_left, left) {
            // The remaining time is read afterwards, when the next request may
            // already have changed it.
            _ if self.is_batched && (self.sends_commands() || are_readers(&expected)) => true,
            (Some(expected), Some(left)) => expected.abs_diff(left) < TTL_MARGIN,
            (expected, left) => expected == left,
        };
        assert!(
            got == expected && are_near,
            "the node answers {got:?} ({left:?} left), the table {expected:?} ({expected_left:?} left)\n{}",
            self.story(number)
        );
    }

    /// Request `number` and the requests that led to it.
    pub(super) fn story(&self, number: usize) -> String {
        let (last, _) = &self.history[number];
        let matters = |(request, _): &&(Request, Reply)| {
            request.key().is_none() || last.key().is_none() || request.key() == last.key()
        };
        let reported = self.history[..=number].iter().filter(matters);
        let lines: Vec<_> = reported
            .map(|(asked, reply)| format!("{asked:?}: {reply:?}"))
            .collect();
        lines[lines.len().saturating_sub(20)..].join("\n")
    }

    /// Sends one request to both, and compares the answers.
    pub(super) async fn check(&mut self, request: Request) {
        let number = self.expect(request.clone());
        let got = ask(&self.node, request, REQUEST_TIMEOUT).await;
        self.compare(number, &got);
    }

    pub(super) async fn take(&mut self, step: Step) {
        match step {
            Step::Ask(request) => self.check(request).await,
            Step::Lapse(key) => {
                // Once this answer is there, everything that the node undoes is
                // undone.
                self.check(Request::Status).await;
                self.table.delete(&key);
                let _: u64 = redis::cmd("DEL")
                    .arg(stored_key(&key))
                    .query(&mut self.client)
                    .expect("DEL");
            }
            Step::Persist(key, token) => {
                self.check(Request::Status).await;
                self.table.persist(now(), &key, &token);
                let name = stored_key(&key);
                let is_there: bool = redis::cmd("EXISTS")
                    .arg(&name)
                    .query(&mut self.client)
                    .expect("EXISTS");
                let mut command = redis::cmd(if is_there { "PERSIST" } else { "SET" });
                command.arg(&name);
                if !is_there {
                    command.arg(&*token.stored());
                }
                command.exec(&mut self.client).expect("PERSIST or SET");
            }
            Step::Forge(stamp) => {
                self.forge(&stamp);
                // A connection reads the stamp when it is opened, and on a
                // STATUS.
                self.check(Request::Status).await;
            }
        }
    }

    /// Stamps the state with another incarnation, if there is a state.
    pub(super) fn forge(&mut self, stamp: &Incarnation) {
        let NodeStatus {
            stamped: Some(expected),
            incarnation,
            ..
        } = self.status()
        else {
            return;
        };
        self.table.restart(Arc::clone(stamp));
        let done = self.table.apply(now(), &Request::Restamp { expected });
        assert_eq!(done, Reply::Done);
        self.table.restart(incarnation);
        let _: u64 = redis::cmd("HSET")
            .arg(&["ringlock!m", "inc", stamp])
            .query(&mut self.client)
            .expect("HSET");
    }

    /// Restamps the state where it has another incarnation's stamp.
    pub(super) async fn settle(&mut self) {
        if let Some(expected) = self.status().stamped {
            self.check(Request::Restamp { expected }).await;
        }
    }

    /// Reads the whole state back from the server.
    pub(super) async fn compare_states(&mut self) {
        self.check(Request::Status).await;
        let mut found = Image::from_server(&mut self.client);
        self.take_gaps(&found.counters);
        let expected = Image::from_table(&mut self.table);
        let is_serving = matches!(self.status().standing(), NodeState::Serving(_));
        if self.sends_commands() && !is_serving {
            found.counters.clone_from(&expected.counters);
        }
        let lives = expected.entries.iter().zip(&found.entries);
        for ((key, expected), (_, found)) in lives {
            let are_near = match (expected, found) {
                (Some(expected), Some(found)) => expected.abs_diff(*found) < TTL_MARGIN,
                (expected, found) => expected == found,
            };
            assert!(are_near, "ttl of {key:?}: {expected:?}, {found:?}");
        }
        let story = self.story(self.history.len() - 1);
        assert_eq!(found.bare(), expected.bare(), "after\n{story}");
        self.history.clear();
    }

    /// Restarts the server with its data; the node finds out by itself.
    pub(super) async fn restart(&mut self) {
        self.server.restart();
        self.client = self.server.client();
        self.table.restart(incarnation(&mut self.client));
        until_ok(REQUEST_TIMEOUT, || {
            ask(&self.node, Request::Status, REQUEST_TIMEOUT)
        })
        .await;
    }
}

/// An answer and, separately, its remaining ttl.
pub(super) fn without_remaining(mut answer: Answer) -> (Option<Duration>, Answer) {
    let remaining = match &mut answer {
        Ok(Reply::Busy(rival) | Reply::Lost(Some(rival)) | Reply::Holder(Some(rival))) => {
            rival.remaining.take()
        }
        Ok(Reply::Full(in_use)) => in_use.rival.remaining.take(),
        Ok(Reply::PriorState(past)) => past.quarantined_for.take(),
        _ => None,
    };
    (remaining, answer)
}

/// Whether readers refuse a request.
pub(super) fn are_readers(answer: &Answer) -> bool {
    let Ok(Reply::Busy(rival) | Reply::Lost(Some(rival)) | Reply::Holder(Some(rival))) = answer
    else {
        return false;
    };
    rival.holder.as_ref().is_some_and(Holder::is_shared)
}

/// Equalizes the intended differences of commands within batches.
pub(super) fn without_gaps(expected: &mut Answer, got: &mut Answer) {
    use Reply::{Granted, Kept, Made};
    if let (Ok(Granted { counter: least }), Ok(Granted { counter }))
    | (Ok(Made { counter: least }), Ok(Made { counter }))
    | (Ok(Kept { counter: least }), Ok(Kept { counter })) = (expected, got)
    {
        *least = *counter.max(least);
    }
}

pub(super) fn without_later_reads(expected: &Answer, got: &mut Answer) {
    use Reply::{Foreign, Missing};
    if let (Ok(expected @ (Missing | Foreign)), Ok(got @ (Missing | Foreign))) = (expected, got) {
        *got = expected.clone();
    }
}
