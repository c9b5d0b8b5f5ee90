//! Finds overloaded nodes and contended keys by polling the servers briefly.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use ringlock::rebalancer::ViewId;
use ringlock::unstable::node::redis::inspect::Pulse;
use ringlock_proto::membership::view::View;
use ringlock_proto::node::message::FenceCounterId;
use ringlock_ring::fraction;
use serde::Serialize;

use crate::cluster::{ClusterSnapshot, Health};
use crate::followed_keys::{FollowedKey, FollowedKeys};
use crate::output::{or_dash, span};
use crate::overview::figures::age;
use crate::table::table;

/// The polling interval and the maximum number of polls.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
const MAX_POLLS: u32 = 30;

/// The maximum numbers of tracked keys and of reported keys.
const MAX_FOLLOWED_KEYS: usize = 500;
const MAX_REPORTED_KEYS: usize = 10;

/// A node is hot if its attempts exceed its expected share by this factor. The minimum number of
/// attempts rules out noise.
const HOT_RATIO: f64 = 1.5;
const MIN_ATTEMPTS: u64 = 100;

#[derive(Serialize)]
pub(super) struct Hot {
    looked_for_ms: u64,
    looks: u32,
    nodes: Vec<Node>,
    /// Keys with waiters, then keys that changed holders, then keys that were held at every poll.
    keys: Vec<FollowedKey>,
    /// The number of tracked keys. They are a sample: short leases are seen only by chance, and the
    /// sample size is limited.
    sampled_keys: usize,
    /// Why the keys of some nodes could not be read.
    problems: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize)]
pub(crate) struct Node {
    pub(crate) node: String,
    /// The rate of acquire attempts, granted or not; `null` if the node does not serve the view or
    /// moved to another view in between.
    pub(crate) attempts_per_second: Option<f64>,
    /// The node's share of all attempts.
    pub(crate) share: Option<f64>,
    /// The share expected from the ring; `null` during a membership change.
    expected_share: Option<f64>,
    pub(crate) is_hot: bool,
    pub(crate) commands_per_second: Option<f64>,
    /// CPU usage as a fraction of one core.
    pub(crate) cpu: Option<f64>,
    /// The arc of the ring with the most attempts, if attempts are counted per arc.
    hottest_arc: Option<HottestArc>,
}

impl Node {
    /// A node that was not observed yet.
    pub(crate) fn unobserved(name: &str) -> Self {
        Self {
            node: name.into(),
            ..Self::default()
        }
    }
}

#[derive(Clone, Debug, Serialize)]
struct HottestArc {
    arc: u32,
    part: u16,
    replicas: u8,
    /// The arc's share of the node's attempts.
    share: f64,
}

/// A reading of a server's counters, with its timestamp.
pub(crate) type TimedPulse = Option<(Instant, Pulse)>;

/// Observes the servers for `time`.
pub(super) async fn observe(
    snapshot: &mut ClusterSnapshot<'_>,
    health: &Health,
    time: Duration,
) -> Hot {
    let names: Vec<String> = snapshot
        .server_reports
        .iter()
        .map(|s| s.name.clone())
        .collect();
    let view = snapshot.view.clone();
    let id = view.as_ref().map(View::id);
    // Skip the nodes that are unsuitable for locks.
    let _ = snapshot.remove_unsuitable();
    let began = Instant::now();
    let before = read_counters(snapshot, id).await;
    let looks = (time.as_millis() / POLL_INTERVAL.as_millis()) as u32;
    let looks = looks.clamp(2, MAX_POLLS);
    let mut keys = FollowedKeys::new(MAX_FOLLOWED_KEYS);
    for poll in 0..looks {
        keys.poll(snapshot, health).await;
        let next = began + time * (poll + 1) / looks;
        tokio::time::sleep(next.saturating_duration_since(Instant::now())).await;
    }
    let after = read_counters(snapshot, id).await;
    let pulse_pairs: Vec<(TimedPulse, TimedPulse)> = before.into_iter().zip(after).collect();
    Hot {
        looked_for_ms: u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX),
        looks,
        nodes: nodes(&names, view.as_ref(), &pulse_pairs),
        sampled_keys: keys.total,
        keys: hottest(&keys, looks),
        problems: keys.problems,
    }
}

/// Reads each server's cumulative counters.
pub(crate) async fn read_counters(
    snapshot: &mut ClusterSnapshot<'_>,
    view: Option<ViewId>,
) -> Vec<TimedPulse> {
    let pulse_pairs = snapshot.query_all(async |server_report| {
        let seen = server_report.seen.as_mut().ok()?;
        let pulse = seen.inspector.pulse(view?).await.ok()?;
        Some((Instant::now(), pulse))
    });
    pulse_pairs.await
}

/// Returns the keys that have waiters, changed holders or were locked at every poll.
fn hottest(followed: &FollowedKeys, looks: u32) -> Vec<FollowedKey> {
    let mut keys = followed.reports();
    keys.retain(|key| !key.state.waiting.is_empty() || key.changes > 0 || key.seen == looks);
    keys.truncate(MAX_REPORTED_KEYS);
    keys
}

/// The increase of each fence counter on a node.
type Growth = BTreeMap<FenceCounterId, u64>;

fn growth((before, after): &(TimedPulse, TimedPulse)) -> Option<Growth> {
    let before = before.as_ref()?.1.counters.as_ref()?;
    let after = after.as_ref()?.1.counters.as_ref()?;
    let grown = after.iter().map(|(slot, count)| {
        let known = before.get(slot).copied().unwrap_or_default();
        (*slot, count.saturating_sub(known))
    });
    Some(grown.filter(|(_, grown)| *grown > 0).collect())
}

/// Computes each node's load between two readings.
pub(crate) fn nodes(
    names: &[String],
    view: Option<&View>,
    pulse_pairs: &[(TimedPulse, TimedPulse)],
) -> Vec<Node> {
    let grown: Vec<Option<Growth>> = pulse_pairs.iter().map(growth).collect();
    let total: u64 = grown.iter().flatten().flat_map(BTreeMap::values).sum();
    let expected = view.and_then(|view| expected(names, view, &grown));
    let of_all = |count: f64| (total > 0).then(|| count / total as f64);
    let nodes = names.iter().enumerate().map(|(index, name)| {
        let attempts = grown[index]
            .as_ref()
            .map(|grown| grown.values().sum::<u64>());
        let due = expected.as_ref().map(|expected| expected[index]);
        let due = due.filter(|_| attempts.is_some());
        let is_hot = attempts.zip(due).is_some_and(|(attempts, due)| {
            attempts >= MIN_ATTEMPTS && attempts as f64 > HOT_RATIO * due
        });
        let rate = Rate::from_readings(&pulse_pairs[index]);
        Node {
            node: name.clone(),
            attempts_per_second: rate
                .as_ref()
                .zip(attempts)
                .map(|(rate, n)| rate.per_second(n as f64)),
            share: attempts.and_then(|attempts| of_all(attempts as f64)),
            expected_share: due.and_then(of_all),
            is_hot,
            commands_per_second: rate.as_ref().and_then(Rate::commands),
            cpu: rate.as_ref().and_then(Rate::cpu),
            hottest_arc: grown[index].as_ref().and_then(hottest_arc),
        }
    });
    nodes.collect()
}

/// Computes each node's expected attempts from the ring. Attempts on sharded keys are weighted by
/// the node's share as an owner, and attempts on quorum keys by its share as a replica. Nodes with
/// unknown counters are skipped.
fn expected(names: &[String], view: &View, grown: &[Option<Growth>]) -> Option<Vec<f64>> {
    if view.next().is_some() {
        return None;
    }
    let mut totals: BTreeMap<u8, u64> = BTreeMap::new();
    for (slot, count) in grown.iter().flatten().flatten() {
        *totals.entry(slot.replicas).or_default() += count;
    }
    let mut expected = vec![0.0; names.len()];
    for (replicas, total) in totals {
        let loads = view
            .ring()
            .replica_sets(usize::from(replicas))
            .ok()?
            .avoiding(view.out())
            .loads();
        let load = |index: usize| {
            let member = view.index_of(&names[index])?;
            grown[index].as_ref().map(|_| fraction(loads[member.get()]))
        };
        let sum: f64 = (0..names.len()).filter_map(load).sum();
        for (index, expected) in expected.iter_mut().enumerate() {
            *expected += total as f64 * load(index).unwrap_or_default() / sum;
        }
    }
    Some(expected)
}

fn hottest_arc(grown: &Growth) -> Option<HottestArc> {
    let total: u64 = grown.values().sum();
    let counted = grown.iter().filter(|(slot, _)| slot.replicas > 1);
    let (slot, max) = counted.max_by_key(|(_, count)| **count)?;
    Some(HottestArc {
        arc: slot.arc,
        part: slot.part,
        replicas: slot.replicas,
        share: *max as f64 / total as f64,
    })
}

/// The change in a node's counters between two readings.
struct Rate<'a> {
    before: &'a Pulse,
    after: &'a Pulse,
    seconds: f64,
}

impl<'a> Rate<'a> {
    fn from_readings((before, after): &'a (TimedPulse, TimedPulse)) -> Option<Self> {
        let ((begun, before), (ended, after)) = (before.as_ref()?, after.as_ref()?);
        let seconds = ended.duration_since(*begun).as_secs_f64();
        (seconds > 0.0).then_some(Self {
            before,
            after,
            seconds,
        })
    }

    fn per_second(&self, count: f64) -> f64 {
        count / self.seconds
    }

    fn commands(&self) -> Option<f64> {
        let grown = self.after.commands?.checked_sub(self.before.commands?)?;
        Some(self.per_second(grown as f64))
    }

    fn cpu(&self) -> Option<f64> {
        Some(self.per_second(self.after.cpu_seconds? - self.before.cpu_seconds?))
    }
}

pub(super) fn human(hot: &Hot) -> String {
    let percent = |part: f64| format!("{:.1} %", part * 100.0);
    let rate = |rate: f64| format!("{rate:.0}/s");
    let heads = [
        "node",
        "attempts",
        "share",
        "ring share",
        "",
        "commands",
        "cpu",
        "hottest arc",
    ];
    let mut rows = table(heads).optional_columns(&["hottest arc", "cpu", "commands", "ring share"]);
    for node in &hot.nodes {
        let arc = node.hottest_arc.as_ref();
        rows.add_row([
            node.node.clone(),
            or_dash(node.attempts_per_second.map(rate)),
            or_dash(node.share.map(percent)),
            or_dash(node.expected_share.map(percent)),
            if node.is_hot {
                "HOT".into()
            } else {
                String::new()
            },
            or_dash(node.commands_per_second.map(rate)),
            or_dash(node.cpu.map(percent)),
            or_dash(arc.map(|arc| format!("{}.{}: {}", arc.arc, arc.part, percent(arc.share)))),
        ]);
    }
    let time = span(Duration::from_millis(hot.looked_for_ms));
    format!(
        "\n\nobserved for {time}, {} polls\n{rows}{}",
        hot.looks,
        human_keys(hot)
    )
}

fn human_keys(hot: &Hot) -> String {
    let mut text = String::new();
    if hot.keys.is_empty() {
        text += "\nno sampled key changed holders or was held the whole time";
    } else {
        let heads = [
            "key",
            "waiting",
            "held",
            "holder changes",
            "seen held",
            "holders",
            "on",
        ];
        let mut rows = table(heads)
            .optional_columns(&["on", "seen held"])
            .truncated_columns(&["key", "holders"]);
        for key in &hot.keys {
            rows.add_row([
                key.key.to_string(),
                key.state.waiting.len().to_string(),
                age(key.state.held_ms()),
                key.changes.to_string(),
                format!("{} of {}", key.seen, hot.looks),
                key.holders.join(", "),
                key.nodes.join(", "),
            ]);
        }
        text += &format!("\n{rows}");
    }
    let awaited = hot.keys.iter().filter(|it| !it.state.waiting.is_empty());
    for line in awaited.flat_map(|it| it.state.lines()) {
        text += &format!("\n{line}");
    }
    for problem in &hot.problems {
        text += &format!("\nsome keys could not be read: {problem}");
    }
    text + &format!(
        "\nsampled {} locked keys; a router reports its own contended keys with hot_keys()",
        hot.sampled_keys
    )
}
