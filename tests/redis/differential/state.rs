//! The whole state of a node, as a server stores it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use ringlock_proto::lease::{Key, Token};
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{Accepted, Ballot, Incarnation, NodeStatus, Reply, Request};
use ringlock_proto::time::without_slew_margin;
use ringlock_test_support::node::now;

use super::generator::{MANY_KEYS, numbered};
use super::pair::TTL_MARGIN;

pub(super) fn incarnation(client: &mut redis::Connection) -> Incarnation {
    let info: redis::InfoDict = redis::cmd("INFO").query(client).expect("INFO");
    let fact = |name: &str| info.get::<String>(name).expect("a fact");
    format!("{}/{}", fact("run_id"), fact("master_replid")).into()
}

pub(super) fn stored_key(key: &Key) -> Vec<u8> {
    let prefix = match key.as_permit() {
        None => "ringlock:",
        Some(_) => "ringlock!p:",
    };
    [prefix.as_bytes(), key.as_bytes()].concat()
}

/// The state of a node, in the form in which a server stores it.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Image {
    pub(super) id: Option<String>,
    pub(super) member: BTreeMap<String, String>,
    pub(super) counters: BTreeMap<String, u64>,
    /// The holders of each key, and their remaining time; `None`: no expiry.
    pub(super) entries: BTreeMap<(Vec<u8>, String), Option<Duration>>,
}

/// What precedes the tokens of readers.
pub(super) const READER: &str = "reader ";

/// The member of a set that keeps readers out.
pub(super) const INTENT: &str = "reader 00000000000000000000000000000000 intent";

impl Image {
    pub(super) fn from_table(table: &mut LockTable) -> Self {
        let Reply::Status(status) = table.apply(now(), &Request::Status) else {
            unreachable!("STATUS is answered by a status");
        };
        let Reply::Document(document) = table.apply(now(), &Request::Document) else {
            unreachable!("DOCUMENT is answered by a document");
        };
        let mut member = BTreeMap::new();
        let mut note = |name: &str, value: Option<&str>| {
            member.extend(value.map(|value| (name.to_owned(), value.to_owned())));
        };
        note("nonce", status.nonce.as_deref());
        note("inc", status.stamped.as_deref());
        note("doc", document.as_deref());
        let view = document.as_deref().and_then(|text| text.lines().nth(1));
        let view = view.filter(|_| status.serving.is_some());
        note("epoch", view.and_then(|view| view.split(':').next()));
        let (highest, since) = past(table, &status);
        note("highest", highest.as_deref());
        note("since", since);
        let (promised, accepted) = votes(table, &status);
        note(
            "promised",
            promised.map(|ballot| ballot.to_string()).as_deref(),
        );
        if let Some(accepted) = accepted {
            note("ballot", Some(&accepted.ballot.to_string()));
            note("next", Some(&accepted.view.to_string()));
            note("next_doc", Some(&accepted.document));
        }
        let entry = |(key, token, expires): (&Key, &Token, Option<ringlock::Instant>)| {
            let left = expires.map(|expires| expires.saturating_since(now()));
            let reader = if token.mode().is_shared() { READER } else { "" };
            ((stored_key(key), format!("{reader}{token}")), left)
        };
        let reserved = (0..MANY_KEYS)
            .map(numbered)
            .filter(|key| table.is_reserved(key, now()));
        // How long it lasts shows in the answers.
        let reserved = reserved.map(|key| ((stored_key(&key), INTENT.into()), None));
        Self {
            id: status.serving.map(|view| view.to_string()),
            member,
            counters: table
                .counters()
                .map(|(slot, count)| (slot.to_string(), count))
                .collect(),
            entries: table.live(now()).map(entry).chain(reserved).collect(),
        }
    }

    pub(super) fn from_server(client: &mut redis::Connection) -> Self {
        fn get<T: redis::FromRedisValue>(
            client: &mut redis::Connection,
            command: &str,
            key: &[u8],
        ) -> T {
            let value = redis::cmd(command).arg(key).query(client);
            value.expect("a fitting reply")
        }
        let mut names: Vec<Vec<u8>> = get(client, "KEYS", b"*");
        let is_state =
            |name: &[u8]| name.starts_with(b"ringlock!") && !name.starts_with(b"ringlock!p:");
        names.retain(|name| !is_state(name));
        let mut entries = BTreeMap::new();
        for name in names {
            if get::<String>(client, "TYPE", &name) == "string" {
                let left: i64 = get(client, "PTTL", &name);
                let left = u64::try_from(left).ok().map(Duration::from_millis);
                let left = left.map(without_slew_margin);
                let holder = get(client, "GET", &name);
                entries.insert((name, holder), left);
            } else {
                entries.extend(readers(client, &name));
            }
        }
        let mut member: BTreeMap<String, String> = get(client, "HGETALL", b"ringlock!m");
        // A reading of the server's clock.
        member.entry("since".into()).and_modify(String::clear);
        // The comparison of the documents shows whether `doc_epoch` was right.
        member.remove("doc_epoch");
        let past = member
            .remove("past")
            .map(|it| it.parse::<u32>().expect("a number"));
        // For operators: no request reads it.
        let is_admitted = member.remove("admitted").is_some();
        assert_eq!(is_admitted, member.contains_key("epoch"));
        let epoch = member.get("epoch").map(|it| it.parse().expect("a number"));
        let highest = past.max(epoch).filter(|&highest| highest > 0);
        member.extend(highest.map(|highest| ("highest".into(), highest.to_string())));
        Self {
            id: get(client, "GET", b"ringlock!id"),
            member,
            counters: get(client, "HGETALL", b"ringlock!c"),
            entries,
        }
    }

    /// Without the remaining times of the entries, which are compared by the
    /// clock.
    pub(super) fn bare(mut self) -> Self {
        for left in self.entries.values_mut() {
            *left = left.map(|_| Duration::ZERO);
        }
        self
    }
}

/// The readers of a key and its intent, in the form of [`Image::entries`].
pub(super) fn readers(
    client: &mut redis::Connection,
    name: &[u8],
) -> impl Iterator<Item = ((Vec<u8>, String), Option<Duration>)> {
    let members: Vec<(String, u64)> = redis::cmd("ZRANGE")
        .arg(name)
        .arg(&[0, -1])
        .arg("WITHSCORES")
        .query(client)
        .expect("ZRANGE");
    let (secs, micros): (u64, u64) = redis::cmd("TIME").query(client).expect("TIME");
    let now = secs * 1000 + micros / 1000;
    // The scripts rely on it, also those of released versions.
    let left: i64 = redis::cmd("PTTL").arg(name).query(client).expect("PTTL");
    // Negative: the test has removed the expiry.
    if let Ok(left) = u64::try_from(left) {
        let (_, last) = members.last().expect("a member");
        let gap = Duration::from_millis(last.abs_diff(now + left));
        assert!(
            gap < TTL_MARGIN,
            "a set expires {gap:?} off its last member"
        );
    }
    members.into_iter().map(move |(member, end)| {
        let member = format!("{READER}{member}");
        let left = without_slew_margin(Duration::from_millis(end.saturating_sub(now)));
        let left = (member != INTENT).then_some(left);
        ((name.to_vec(), member), left)
    })
}

/// The highest epoch that the table remembers, if any, and whether it remembers
/// the start of its quarantine, whatever incarnation stamped it.
pub(super) fn past(
    table: &LockTable,
    status: &NodeStatus,
) -> (Option<String>, Option<&'static str>) {
    let mut table = table.clone();
    if let Some(stamped) = &status.stamped {
        table.restart(Arc::clone(stamped));
    }
    let Reply::PriorState(past) = table.apply(now(), &Request::PriorState) else {
        unreachable!("PAST is answered by a past");
    };
    let highest = (past.epoch > 0).then(|| past.epoch.to_string());
    (highest, past.quarantined_for.map(|_| ""))
}

/// The table's promise and accepted value, as it reports them to other
/// proposers: it outbids the lowest ballot with its promise, and reports the
/// accepted value to the highest.
pub(super) fn votes(table: &LockTable, status: &NodeStatus) -> (Option<Ballot>, Option<Accepted>) {
    let (Some(view), Some(stamped)) = (status.serving, &status.stamped) else {
        return (None, None);
    };
    let ask = |round, proposer| {
        let mut table = table.clone();
        table.restart(Arc::clone(stamped));
        let ballot = Ballot { round, proposer };
        table.apply(now(), &Request::Prepare { view, ballot })
    };
    let promised = match ask(0, 0) {
        Reply::Preempted(promised) => Some(promised),
        _ => None,
    };
    match ask(u32::MAX, u64::MAX) {
        Reply::Promised(accepted) => (promised, accepted.map(|accepted| *accepted)),
        other => panic!("{other:?}"),
    }
}
