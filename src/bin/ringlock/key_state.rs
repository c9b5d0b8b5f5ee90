//! The one description of a key that `locks`, `status --hot`, `top` and the status page show.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use ringlock::unstable::node::redis::inspect::Inspector;
use ringlock::{Key, KeyWaiter};
use ringlock_proto::lease::Permit;
use ringlock_proto::quorum::{KeyVerdict, VoterSet};
use serde::Serialize;

use crate::cluster::{ClusterSnapshot, Health};
use crate::key_text::KeyText;
use crate::lease_row::{self, Lock};
use crate::locks_view::LocksView;
use crate::output::{countdown, millis};
use crate::overview::figures::age;

/// How many waiters of a key get a line of text.
const MAX_SHOWN_WAITERS: usize = 10;

/// A lock or a semaphore at one moment.
#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct KeyState {
    #[serde(flatten)]
    pub(crate) key: KeyText,
    /// The key's replicas according to the view.
    pub(crate) nodes: Vec<String>,
    /// Whether a new process with this configuration would get the lock, or a permit, at once. False if
    /// the key could not be read.
    pub(crate) is_lockable: bool,
    /// Why it would not get even a free key; `null` if it would.
    pub(crate) obstacle: Option<String>,
    /// About how long that lasts; `null` if it takes a repair, or is not known.
    pub(crate) ready_in_ms: Option<u64>,
    /// The holder, the readers, or the holders of the permits.
    pub(crate) holders: Vec<Lock>,
    /// The limit of a semaphore; `null` for a lock.
    pub(crate) permits: Option<u16>,
    /// The processes in the wait queue, in their order.
    pub(crate) waiting: Vec<Waiter>,
    /// Why `waiting` may be incomplete.
    pub(crate) queue_error: Option<String>,
}

/// See [`KeyWaiter`].
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Waiter {
    pub(crate) label: Option<String>,
    pub(crate) waited_ms: Option<u64>,
    pub(crate) is_reader: bool,
    pub(crate) permits: Option<u16>,
}

/// Returns the key that has the wait queue of `key`: itself, or for a permit its semaphore.
pub(crate) fn subject(key: &Key) -> Key {
    match key.as_permit() {
        Some(_) => key.permit(Permit::Any),
        None => key.clone(),
    }
}

/// Returns the keys under which a subject is stored: its own, or those of its `permits`.
fn parts(subject: &Key, permits: Option<u16>) -> Vec<Key> {
    let numbered = |limit| {
        (0..limit)
            .map(|it| subject.permit(Permit::Number(it)))
            .collect()
    };
    permits.map_or_else(|| vec![subject.clone()], numbered)
}

impl ClusterSnapshot<'_> {
    /// Describes the lock `name`, the semaphore of that name, or both if both are in use.
    pub(crate) async fn look_up(
        &mut self,
        name: &Key,
        health: &Health,
    ) -> (Vec<KeyState>, LocksView) {
        let mut subjects = vec![name.clone()];
        // Lists show a permit as its semaphore's name, `#` and its number.
        let permit = Key::from_permit_name(name.as_bytes());
        let semaphore = permit
            .iter()
            .chain([name])
            .find(|it| self.permit_limit(it).is_some());
        subjects.extend(semaphore.map(|it| it.permit(Permit::Any)));
        let (mut states, found) = self.key_states(&subjects, |_| true, health).await;
        if states.len() > 1 && states[0].is_unused() {
            states.remove(0);
        } else if states.len() > 1 && states[1].is_unused() {
            states.pop();
        }
        (states, found)
    }

    /// Describes each [`subject`], in the same order. Also returns their entries. Only the queues of the
    /// subjects that `may_have_queue` are read.
    pub(crate) async fn key_states(
        &mut self,
        subjects: &[Key],
        may_have_queue: impl Fn(&Key) -> bool,
        health: &Health,
    ) -> (Vec<KeyState>, LocksView) {
        let limits: Vec<_> = subjects
            .iter()
            .map(|it| it.as_permit().map(|_| self.permit_limit(it).unwrap_or(0)))
            .collect();
        let keys = subjects
            .iter()
            .zip(&limits)
            .flat_map(|(key, &limit)| parts(key, limit));
        let found = self.find(&keys.collect::<Vec<_>>()).await;
        let leases = lease_row::describe(self, &found).await;
        let mut leases = found.all.iter().zip(leases).peekable();
        let awaited: Vec<Key> = subjects
            .iter()
            .filter(|it| may_have_queue(it))
            .cloned()
            .collect();
        let (queues, queue_error) = self.queues(&awaited).await;
        let mut queues: HashMap<_, _> = awaited.iter().zip(queues).collect();
        let mut taken = HashMap::<&Key, Vec<usize>>::new();
        let entries = found
            .all
            .iter()
            .flat_map(|it| it.on.iter().map(move |node| (&it.key, node)));
        for (key, &node) in entries.chain(found.no_locks.iter().map(|it| (&it.0, &it.1))) {
            taken.entry(key).or_default().push(node);
        }
        let is_free = |key: &Key, able: VoterSet| {
            self.place(key).is_some_and(|place| {
                let held = place.voters(|node| taken.get(key).is_some_and(|it| it.contains(&node)));
                let unread = place.voters(|node| self.server_reports[node].seen.is_err());
                place.placement.judge(held, able.minus(held).minus(unread)) == KeyVerdict::Free
            })
        };
        let states = subjects.iter().zip(limits).map(|(key, permits)| {
            let queue = queues.remove(key).unwrap_or_default();
            let own = std::iter::from_fn(|| leases.next_if(|it| subject(&it.0.key) == *key));
            let (mut obstacle, able) = self.obstacle(key, health);
            // No lease outlasts the wait of a bootstrap.
            let is_bootstrapped = obstacle.take_if(|it| it.is_due()).is_some();
            KeyState {
                key: KeyText::new(key.route()),
                nodes: self.place(key).map(|it| it.names()).unwrap_or_default(),
                is_lockable: is_bootstrapped
                    || parts(key, permits).iter().any(|it| is_free(it, able)),
                ready_in_ms: obstacle.as_ref().and_then(|it| it.ends_in).map(millis),
                obstacle: obstacle.map(|it| it.reason),
                holders: own.map(|it| it.1).collect(),
                permits,
                waiting: queue.into_iter().map(Waiter::from).collect(),
                queue_error: queue_error.clone(),
            }
        });
        (states.collect(), found)
    }

    /// Returns the wait queue of each [`subject`], and the first error of a node that had answered so far.
    pub(crate) async fn queues(
        &mut self,
        subjects: &[Key],
    ) -> (Vec<Vec<KeyWaiter>>, Option<String>) {
        let nodes = self.can_have(subjects);
        let read = async |node: &mut Inspector<'_>, keys: &[Key]| node.waiters(keys).await;
        let (answers, failures) = self.ask_about(subjects, &nodes, read).await;
        // A waiter that has moved to another node may have left its old place behind.
        let longest = |all: Vec<(_, Vec<_>)>| all.into_iter().map(|it| it.1).max_by_key(Vec::len);
        let failure = failures.iter().find_map(|(node, error)| {
            let report = &self.server_reports[*node];
            (report.seen.is_ok()).then(|| format!("node {}: {error:#}", report.name))
        });
        (
            answers
                .into_iter()
                .map(|it| longest(it).unwrap_or_default())
                .collect(),
            failure,
        )
    }

    pub(crate) fn permit_limit(&self, key: &Key) -> Option<u16> {
        self.view.as_ref()?.permits(key)
    }
}

impl From<KeyWaiter> for Waiter {
    fn from(waiter: KeyWaiter) -> Self {
        Self {
            label: waiter.label,
            waited_ms: waiter.waited.map(millis),
            is_reader: waiter.is_reader,
            permits: waiter.permits,
        }
    }
}

impl KeyState {
    pub(crate) fn is_unused(&self) -> bool {
        self.holders.is_empty() && self.waiting.is_empty()
    }

    /// Returns the longest time for which a holder has had the key.
    pub(crate) fn held_ms(&self) -> Option<u64> {
        self.holders.iter().filter_map(|it| it.held_ms).max()
    }

    /// Names the holder, or else says how many there are and names the oldest.
    pub(crate) fn holder_text(&self) -> String {
        let Some(oldest) = self.holders.iter().max_by_key(|it| it.held_ms) else {
            return "-".into();
        };
        match self.holders.len() {
            1 => oldest.holder_text(),
            count => format!("{} and {} more", oldest.holder_text(), count - 1),
        }
    }

    /// Describes each waiter.
    pub(crate) fn waiter_texts(&self) -> impl Iterator<Item = String> {
        let has_readers = self.holders.iter().any(|it| it.is_shared);
        self.waiting.iter().map(move |waiter| {
            let wants = match waiter.permits {
                Some(1) => "for a permit".into(),
                Some(permits) => format!("for {permits} permits"),
                None if waiter.is_reader => "to read".into(),
                None if has_readers => "to write".into(),
                None => "for the lock".into(),
            };
            let label = waiter
                .label
                .as_deref()
                .unwrap_or("a process without a label");
            match waiter.waited_ms {
                Some(_) => format!("{label} has waited {} {wants}", age(waiter.waited_ms)),
                None => format!("a process that has probably died is queued {wants}"),
            }
        })
    }

    /// Says why the key cannot be locked even when it is free.
    pub(crate) fn obstacle_text(&self) -> Option<String> {
        let time = self
            .ready_in_ms
            .map(|it| format!(" for about {}", countdown(Duration::from_millis(it))));
        Some(format!(
            "cannot be locked{}: {}",
            time.unwrap_or_default(),
            self.obstacle.as_ref()?
        ))
    }

    /// Returns the nodes that have an entry of the key.
    pub(crate) fn holding_nodes(&self) -> Vec<&str> {
        let all = self.holders.iter().flat_map(|it| &it.on);
        BTreeSet::from_iter(all.map(String::as_str))
            .into_iter()
            .collect()
    }

    /// Says what a list of the holders does not: the permits in use, and who waits.
    pub(crate) fn lines(&self) -> Vec<String> {
        let (key, mut lines) = (&self.key, Vec::new());
        let held = || self.holders.iter().filter(|it| it.is_quorum != Some(false));
        if let Some(permits) = self.permits {
            lines.push(format!(
                "permits of {key}: {} of {permits} in use",
                held().count()
            ));
        }
        match self.waiting.len() {
            0 => {}
            1 => lines.push(format!("1 process waits for {key}:")),
            count => lines.push(format!("{count} processes wait for {key}:")),
        }
        lines.extend(
            self.waiter_texts()
                .take(MAX_SHOWN_WAITERS)
                .map(|it| format!("  {it}")),
        );
        if let Some(rest @ 1..) = self.waiting.len().checked_sub(MAX_SHOWN_WAITERS) {
            lines.push(format!("  and {rest} more"));
        }
        let has_writer = self.waiting.iter().any(|it| !it.is_reader);
        if has_writer && held().any(|it| it.is_shared) {
            lines.push(
                "unless the writer has died, new readers wait until it has had the key".into(),
            );
        }
        lines.extend(
            self.queue_error
                .iter()
                .map(|it| format!("the wait queue could not be read: {it}")),
        );
        lines
    }
}
