//! Collects the live cluster data for `top` and `serve-status`.

mod change;
pub(crate) mod figures;

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use ringlock::Config;
use ringlock::unstable::parse_duration;
use ringlock_proto::membership::view::View;
use ringlock_ring::fraction;
use serde::Serialize;

pub(crate) use self::change::Change;
use self::change::ChangeObserver;
use self::figures::count;
use crate::cluster::monitor::Monitor;
use crate::cluster::{Cluster, ClusterSnapshot, State, ViewState};
use crate::commands::status::hot::{self, TimedPulse};
use crate::followed_keys::{FollowedKey, FollowedKeys};
use crate::output::Failure;

/// The delay before the second poll. It is short because rates need two readings.
const SECOND_POLL_DELAY: Duration = Duration::from_millis(500);

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The maximum number of tracked keys.
const MAX_FOLLOWED_KEYS: usize = 128;

/// The polling options.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct PollOptions {
    /// The polling interval, from 500ms to 1m. Each poll costs a server about 20 commands, up to 20 short
    /// scans, and two cheap reads for each of up to 128 tracked keys.
    #[arg(long, default_value = "2s", value_name = "DURATION", value_parser = parse_interval)]
    every: Duration,
}

fn parse_interval(text: &str) -> Result<Duration, String> {
    let pause = parse_duration(text)?;
    if (MIN_POLL_INTERVAL..=MAX_POLL_INTERVAL).contains(&pause) {
        Ok(pause)
    } else {
        Err("must be between 500ms and 1m".into())
    }
}

/// A cluster at one moment.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Overview {
    /// A summary of lock availability.
    pub(crate) summary: String,
    /// The risks that the summary does not show.
    pub(crate) warnings: Vec<String>,
    /// The newest view that is served; `null` if there is none.
    pub(crate) view: Option<String>,
    /// Whether the view is known, and if not, why.
    pub(crate) knowledge: ViewState,
    /// Sorted by name.
    pub(crate) nodes: Vec<Node>,
    /// The membership change in progress; `null` if the view is stable.
    pub(crate) change: Option<Change>,
    /// A sample of the locked keys, with the most holder changes first.
    pub(crate) keys: Vec<FollowedKey>,
    #[serde(skip)]
    pub(crate) served: Option<Arc<View>>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Node {
    pub(crate) address: String,
    pub(crate) state: State,
    pub(crate) reason: Option<String>,
    pub(crate) round_trip_ms: Option<f64>,
    /// The number of keys with an expiry, which is the number of locks in a dedicated database.
    pub(crate) locks: Option<u64>,
    /// The number of keys that routers are waiting for.
    pub(crate) watched_keys: Option<u64>,
    /// The fraction of the ring that the node owns.
    pub(crate) ring_share: Option<f64>,
    #[serde(flatten)]
    pub(crate) load: hot::Node,
}

impl Overview {
    /// Whether all nodes serve the view, or have yet to join it.
    pub(crate) fn is_healthy(&self) -> bool {
        self.view.is_some()
            && self
                .nodes
                .iter()
                .all(|node| node.state.serves() || node.state == State::Pending)
    }

    /// Describes the view and how many nodes serve it.
    pub(crate) fn view_summary(&self) -> String {
        let serving = self.nodes.iter().filter(|node| node.state.serves());
        let (serving, all) = (serving.count(), self.nodes.len());
        self.view.as_ref().map_or_else(
            || "no view is available".into(),
            |view| format!("{serving} of {all} nodes serve view {view}"),
        )
    }

    /// Returns labeled totals over the nodes that replied. A key counts on each of its replicas.
    pub(crate) fn totals(&self) -> [(&'static str, String); 4] {
        let sum = |of: fn(&Node) -> Option<f64>| {
            let known = self.nodes.iter().filter_map(of);
            count(known.reduce(|sum, value| sum + value))
        };
        [
            ("attempts/s", sum(|node| node.load.attempts_per_second)),
            ("commands/s", sum(|node| node.load.commands_per_second)),
            ("expiring keys", sum(|node| node.locks.map(|n| n as f64))),
            ("awaited", sum(|node| node.watched_keys.map(|n| n as f64))),
        ]
    }
}

/// Polls the servers and passes each overview to `publish`. Returns only if the configuration
/// yields no servers to inspect.
pub(crate) async fn observe(
    config: Config,
    pace: PollOptions,
    mut publish: impl FnMut(Overview),
) -> Result<!, Failure> {
    let mut keys = FollowedKeys::new(MAX_FOLLOWED_KEYS);
    loop {
        // Each iteration observes the servers of one view.
        let cluster = Cluster::new(&config)?;
        let mut next = Instant::now() + SECOND_POLL_DELAY;
        let mut observer = Observer::new(Monitor::begin(&cluster).await?);
        loop {
            publish(observer.poll(&config, &mut keys).await);
            if !observer.monitor.refresh(next).await {
                break;
            }
            next = Instant::now() + pace.every;
        }
    }
}

/// Observes the servers of one view.
struct Observer<'a> {
    monitor: Monitor<'a>,
    view: Option<Arc<View>>,
    change: Option<ChangeObserver>,
    /// Each server's counters at the last poll.
    pulses: Vec<TimedPulse>,
}

impl<'a> Observer<'a> {
    fn new(monitor: Monitor<'a>) -> Self {
        let snapshot = &monitor.snapshot;
        let view = snapshot.view.clone().map(Arc::new);
        Self {
            change: view.as_ref().and_then(ChangeObserver::new),
            pulses: snapshot.server_reports.iter().map(|_| None).collect(),
            view,
            monitor,
        }
    }

    async fn poll(&mut self, config: &Config, keys: &mut FollowedKeys) -> Overview {
        let snapshot = &mut self.monitor.snapshot;
        let change = self.change.as_mut().map(|change| change.observe(snapshot));
        // Collect these before the unsuitable servers are removed from the snapshot.
        let (mut nodes, knowledge) = (nodes(snapshot), snapshot.view_state());
        let health = snapshot.health(config);
        keys.poll(snapshot).await;
        let mut locked = keys.reports();
        locked.retain(|key| key.is_locked);
        let id = self.view.as_ref().map(|view| view.id());
        let pulses = hot::read_counters(snapshot, id).await;
        let before = std::mem::take(&mut self.pulses).into_iter();
        let pulses: Vec<(TimedPulse, TimedPulse)> = before.zip(pulses).collect();
        let names: Vec<String> = nodes.iter().map(|node| node.load.node.clone()).collect();
        let loads = hot::nodes(&names, self.view.as_deref(), &pulses);
        for ((node, load), (_, pulse)) in nodes.iter_mut().zip(loads).zip(&pulses) {
            let pulse = pulse.as_ref().map(|(_, pulse)| pulse);
            node.load = load;
            node.locks = pulse.and_then(|pulse| pulse.expiring);
            node.watched_keys = pulse.and_then(|pulse| pulse.watched);
        }
        self.pulses = pulses.into_iter().map(|(_, pulse)| pulse).collect();
        Overview {
            summary: health.availability.summary,
            warnings: health.warnings,
            view: id.map(|id| id.to_string()),
            knowledge,
            nodes,
            change,
            keys: locked,
            served: self.view.clone(),
        }
    }
}

/// Returns the nodes, without the fields that need further queries.
fn nodes(snapshot: &ClusterSnapshot<'_>) -> Vec<Node> {
    let view = snapshot.view.as_ref();
    let shares = view.map(|view| view.shares());
    let share = |name: &str| {
        // A joining node owns no keys yet.
        let share = shares.as_ref()?.get(view?.index_of(name)?.get())?;
        Some(fraction(*share))
    };
    let reports = snapshot.server_reports.iter().zip(snapshot.states());
    let nodes = reports.map(|(report, (state, reason))| Node {
        address: report.node.server.address(),
        state,
        reason,
        round_trip_ms: report
            .seen
            .as_ref()
            .ok()
            .map(|seen| seen.facts.round_trip().as_secs_f64() * 1e3),
        locks: None,
        watched_keys: None,
        ring_share: share(&report.name),
        load: hot::Node::unobserved(&report.name),
    });
    nodes.collect()
}
