//! One lease as the commands show it.

use std::time::Duration;

use ringlock::Key;
use serde::Serialize;

use crate::cluster::ClusterSnapshot;
use crate::key_text::KeyText;
use crate::locks_view::{EntryCount, LockView, LocksView};
use crate::output::{millis, or_dash, printable, span};
use crate::overview::figures::age;
use crate::table::table;

/// One lease of one key.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Lock {
    #[serde(flatten)]
    pub(crate) key: KeyText,
    /// The holder's label, if it has one.
    pub(crate) holder: Option<String>,
    /// The holder's note.
    pub(crate) note: Option<String>,
    /// Whether another program holds the lock.
    pub(crate) is_foreign: bool,
    /// Whether the holding process may be retaining the lock without using it: see `router.retain`.
    pub(crate) may_be_idle: bool,
    /// Whether the holder shares the key with other readers.
    pub(crate) is_shared: bool,
    /// How long the holder has had the key, in whole seconds by its clock and this machine's; `null` if unknown.
    pub(crate) held_ms: Option<u64>,
    /// The remaining TTL; `null` if the lock has no expiry.
    pub(crate) remaining_ms: Option<u64>,
    /// The nodes that store the lock.
    pub(crate) on: Vec<String>,
    /// The key's replicas according to the view.
    pub(crate) replicas: Option<Vec<String>>,
    /// The number of replicas that store the lock.
    pub(crate) on_replicas: Option<usize>,
    /// The count per replica set. During a membership change there are two sets, and each needs a
    /// quorum.
    pub(crate) votes: Option<Vec<EntryCount>>,
    /// Whether the lock is stored on a quorum.
    pub(crate) is_quorum: Option<bool>,
    /// An upper bound on the fencing tokens granted for the key so far. It is a string, because many JSON
    /// parsers round such large numbers.
    pub(crate) fence_at_most_text: Option<String>,
}

/// Converts the scanned locks to their output form.
pub(crate) async fn describe(snapshot: &mut ClusterSnapshot<'_>, found: &LocksView) -> Vec<Lock> {
    let held: Vec<Key> = found.all.iter().map(|h| h.key.clone()).collect();
    let fences = snapshot.fences_at_most(&held).await;
    let locks = found.all.iter().zip(fences);
    let locks = locks.map(|(holding, fence)| lock(snapshot, holding, fence));
    locks.collect()
}

fn lock(snapshot: &ClusterSnapshot<'_>, holding: &LockView, fence: Option<u64>) -> Lock {
    let holder = holding.entry.holder();
    let place = snapshot.place(&holding.key);
    let voters = place
        .as_ref()
        .map(|place| place.voters(|index| holding.on.contains(&index)));
    let remaining = holding.entry.remaining();
    // Other programs' locks have no fencing tokens.
    let fence = fence.filter(|_| !holder.is_foreign());
    Lock {
        key: KeyText::new(holding.key.as_bytes()),
        holder: holder.label().map(Into::into),
        note: holder.note().map(Into::into),
        is_foreign: holder.is_foreign(),
        may_be_idle: holder.may_be_idle(),
        is_shared: holding.entry.is_shared(),
        held_ms: holder.since().map(ringlock::unstable::age).map(millis),
        remaining_ms: remaining.map(millis),
        on: holding
            .on
            .iter()
            .map(|&index| snapshot.server_reports[index].name.clone())
            .collect(),
        replicas: place.as_ref().map(|place| place.names()),
        on_replicas: voters.map(|voters| voters.len()),
        votes: voters
            .zip(place.as_ref())
            .map(|(voters, place)| place.votes(voters)),
        is_quorum: voters
            .zip(place.as_ref())
            .map(|(voters, place)| place.placement.has_quorum(voters)),
        fence_at_most_text: fence.map(|fence| fence.to_string()),
    }
}

impl Lock {
    /// Formats the holder.
    pub(crate) fn holder_text(&self) -> String {
        let who = match (&self.holder, self.is_foreign) {
            (Some(label), _) => printable(label.as_bytes()),
            (None, true) => "(another program)".into(),
            (None, false) => "(no label)".into(),
        };
        let note = self.note.as_ref();
        let note = note.map_or(String::new(), |note| {
            format!(" ({})", printable(note.as_bytes()))
        });
        match (self.may_be_idle, self.is_shared) {
            (true, _) => format!("{who}{note}, may be idle"),
            (_, true) => format!("{who}{note}, shared"),
            _ => who + &note,
        }
    }

    /// Formats the remaining time.
    pub(crate) fn remaining_text(&self) -> String {
        self.remaining_ms.map_or_else(
            || "forever (no expiry)".into(),
            |ms| span(Duration::from_millis(ms)),
        )
    }

    fn votes(&self) -> String {
        let one = |votes: &EntryCount| {
            let verdict = match (votes.of, votes.is_quorum) {
                (1, _) => "",
                (_, true) => ": quorum",
                (_, false) => ": NO quorum",
            };
            format!("{} of {}{verdict}", votes.on, votes.of)
        };
        match self.votes.as_deref() {
            Some([votes]) => one(votes),
            Some([old, new]) => format!("old {}, new {}", one(old), one(new)),
            _ => "-".into(),
        }
    }
}

/// Formats the leases as a table.
pub(crate) fn rows(locks: &[Lock]) -> String {
    let heads = [
        "key",
        "holder",
        "held",
        "remaining",
        "on",
        "replicas",
        "max fence",
    ];
    let mut table = table(heads)
        .optional_columns(&["on", "max fence", "replicas"])
        .truncated_columns(&["key", "holder"]);
    for lock in locks {
        table.add_row([
            lock.key.to_string(),
            lock.holder_text(),
            age(lock.held_ms),
            lock.remaining_text(),
            lock.on.join(", "),
            lock.votes(),
            or_dash(lock.fence_at_most_text.as_ref()),
        ]);
    }
    table.to_string()
}
