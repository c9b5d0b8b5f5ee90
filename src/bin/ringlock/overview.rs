//! Collects the live cluster data for `top` and `serve-status`.

mod change;
pub(crate) mod figures;

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use clap::Args;
use ringlock::unstable::parse_duration;
use ringlock::{Config, Key, OnDataLoss};
use ringlock_proto::membership::view::View;
use ringlock_ring::fraction;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

pub(crate) use self::change::Change;
use self::change::ChangeObserver;
use self::figures::count;
use crate::cluster::monitor::Monitor;
use crate::cluster::{Cluster, ClusterSnapshot, DATA_LOSS_WARNING, State, ViewState};
use crate::commands::locks::{NO_LOCK, lost_entry_warnings, other_cluster_warning};
use crate::commands::status::configuration_notes;
use crate::commands::status::hot::{self, TimedPulse};
use crate::config_source::ConfigSource;
use crate::followed_keys::{FollowedKey, FollowedKeys};
use crate::key_state::KeyState;
use crate::output::{Failure, millis};

/// The delay before the second poll. It is short because rates need two readings.
const SECOND_POLL_DELAY: Duration = Duration::from_millis(500);

const MIN_POLL_INTERVAL: Duration = Duration::from_millis(500);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(60);

/// The maximum number of tracked keys.
const MAX_FOLLOWED_KEYS: usize = 128;

/// The polling options.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct PollOptions {
    /// The polling interval, from 500ms to 1m. Each poll costs a server about 20 commands, up to 60 short
    /// scans, and a few cheap reads for each of up to 160 tracked keys.
    #[arg(long, default_value = "2s", value_name = "DURATION", value_parser = parse_interval)]
    pub(crate) every: Duration,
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
    /// When the servers were read, in RFC 3339.
    pub(crate) time: String,
    /// Whether `status` would fail.
    pub(crate) is_degraded: bool,
    /// A summary of lock availability.
    pub(crate) summary: String,
    /// About how long it takes until all keys can be locked again; `null` if they can, or that is not known.
    pub(crate) ready_in_ms: Option<u64>,
    /// Whether some key cannot be locked, or the configuration cannot be used.
    #[serde(skip)]
    pub(crate) is_blocked: bool,
    /// The risks that the summary does not show.
    pub(crate) warnings: Vec<String>,
    /// The other lines of `status`: the affected prefixes, the causes and the next steps.
    pub(crate) advice: Vec<String>,
    /// The newest view that is served; `null` if there is none.
    pub(crate) view: Option<String>,
    /// Whether the view is known, and if not, why.
    pub(crate) knowledge: ViewState,
    /// Sorted by name.
    pub(crate) nodes: Vec<Node>,
    /// The membership change in progress; `null` if the view is stable.
    pub(crate) change: Option<Change>,
    /// A sample of the locked keys, with the most waiters first.
    pub(crate) keys: Vec<FollowedKey>,
    /// Why the keys of some nodes could not be read.
    pub(crate) key_problems: Vec<String>,
    #[serde(skip)]
    pub(crate) served: Option<Arc<View>>,
}

#[derive(Clone, Debug, Serialize)]
pub(crate) struct Node {
    pub(crate) address: String,
    pub(crate) state: State,
    pub(crate) reason: Option<String>,
    pub(crate) round_trip_ms: Option<f64>,
    /// The number of keys with an expiry, those of other applications included.
    pub(crate) expiring_keys: Option<u64>,
    /// The number of keys that routers are waiting for.
    pub(crate) watched_keys: Option<u64>,
    /// The fraction of the ring that the node owns.
    pub(crate) ring_share: Option<f64>,
    #[serde(flatten)]
    pub(crate) load: hot::Node,
}

impl Overview {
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
            (
                "expiring keys",
                sum(|node| node.expiring_keys.map(|n| n as f64)),
            ),
            ("awaited", sum(|node| node.watched_keys.map(|n| n as f64))),
        ]
    }
}

/// A request to look up, between two polls, the keys that a visitor may mean.
pub(crate) type Lookup = (Vec<Key>, oneshot::Sender<LookedUp>);

/// The answer to a [`Lookup`].
#[derive(Debug, Default)]
pub(crate) struct LookedUp {
    pub(crate) states: Vec<KeyState>,
    /// Why a holder may be missing.
    pub(crate) problems: Vec<String>,
}

/// Polls the servers, passes each overview to `publish`, and answers `lookups`. Returns only if the
/// configuration yields no servers to inspect.
pub(crate) async fn observe(
    mut config: Config,
    source: &ConfigSource,
    pace: PollOptions,
    mut lookups: mpsc::Receiver<Lookup>,
    mut publish: impl FnMut(Overview),
) -> Result<!, Failure> {
    let mut keys = FollowedKeys::new(MAX_FOLLOWED_KEYS);
    let (mut modified, mut refusal) = (source.modified(), None::<String>);
    let can_reread = modified.is_some() || !source.is_file();
    loop {
        // Each iteration observes the servers of one view and one configuration.
        let cluster = Cluster::new(&config)?;
        let mut next = Instant::now() + SECOND_POLL_DELAY;
        let mut observer = Observer::new(Monitor::begin(&cluster).await?);
        loop {
            let mut overview = observer.poll(&config, source, &mut keys).await;
            if let Some(refusal) = &refusal {
                let earlier = std::mem::replace(&mut overview.summary, refusal.clone());
                overview.warnings.push(format!(
                    "with the earlier configuration, which is shown: {earlier}"
                ));
                (overview.is_degraded, overview.is_blocked) = (true, true);
            }
            publish(overview);
            observer.answer(&mut lookups, &config, source, next).await;
            if source.modified() != modified || !observer.monitor.refresh(next).await {
                break;
            }
            next = Instant::now() + pace.every;
        }
        modified = source.modified();
        if can_reread {
            refusal = match reread(source).await {
                Ok(fresh) => {
                    config = fresh;
                    None
                }
                Err(failure) => Some(format!(
                    "the configuration cannot be used: {}",
                    failure.message
                )),
            };
        }
    }
}

/// Returns the configuration that `status` would use now, if it can be observed.
async fn reread(source: &ConfigSource) -> Result<Config, Failure> {
    let config = source.complete(source.checked()?).await?;
    Cluster::new(&config)?.snapshot().await?;
    Ok(config)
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

    /// Answers `lookups` until the `next` poll.
    async fn answer(
        &mut self,
        lookups: &mut mpsc::Receiver<Lookup>,
        config: &Config,
        source: &ConfigSource,
        next: Instant,
    ) {
        loop {
            let (keys, answer) = tokio::select! {
                biased;
                () = self.monitor.reconnect(next) => return,
                Some(lookup) = lookups.recv() => lookup,
            };
            let snapshot = &mut self.monitor.snapshot;
            // A server may have failed or come back since the last poll.
            let health = snapshot.health(config, &source.given(config));
            let mut problems = Vec::from_iter(other_cluster_warning(snapshot));
            let mut states = Vec::new();
            for key in &keys {
                problems.extend(lost_entry_warnings(snapshot, Some(key)));
                let (own, found) = snapshot.look_up(key, &health).await;
                let skipped = found.skipped.iter();
                let skipped =
                    skipped.map(|it| format!("node {} was skipped: {}", it.node, it.reason));
                problems.extend(skipped.chain(found.no_locks.first().map(|_| NO_LOCK.into())));
                states.extend(own);
            }
            if states.iter().any(|it| !it.is_unused()) {
                states.retain(|it| !it.is_unused());
            } else {
                states.truncate(1);
            }
            problems.dedup();
            for text in problems
                .iter_mut()
                .chain(states.iter_mut().flat_map(|it| &mut it.obstacle))
            {
                *text = source.qualify(text);
            }
            // The client may have left.
            _ = answer.send(LookedUp { states, problems });
        }
    }

    async fn poll(
        &mut self,
        config: &Config,
        source: &ConfigSource,
        keys: &mut FollowedKeys,
    ) -> Overview {
        let snapshot = &mut self.monitor.snapshot;
        let mut change = self.change.as_mut().map(|change| change.observe(snapshot));
        // Collect these before the unsuitable servers are removed from the snapshot.
        let (mut nodes, knowledge) = (nodes(snapshot), snapshot.view_state());
        let (time, health, advice) = (
            SystemTime::now(),
            snapshot.health(config, &source.given(config)),
            snapshot.advice(config),
        );
        let outages = health.availability.human();
        let outages = outages.lines().skip(1).map(Into::into).collect();
        let notes = configuration_notes(config, snapshot, &advice);
        let mut advice = [outages, notes, advice.views.clone(), advice.lines()].concat();
        let mut warnings = health.warnings.clone();
        warnings.extend(snapshot.range_warning().await);
        if self
            .view
            .as_ref()
            .is_some_and(|it| it.on_data_loss() == OnDataLoss::Continue)
        {
            warnings.push(DATA_LOSS_WARNING.into());
        }
        keys.poll(snapshot, &health).await;
        let mut locked = keys.reports();
        locked.retain(|key| !key.state.is_unused());
        let id = self.view.as_ref().map(|view| view.id());
        let pulses = hot::read_counters(snapshot, id).await;
        let before = std::mem::take(&mut self.pulses).into_iter();
        let pulses: Vec<(TimedPulse, TimedPulse)> = before.zip(pulses).collect();
        let names: Vec<String> = nodes.iter().map(|node| node.load.node.clone()).collect();
        let loads = hot::nodes(&names, self.view.as_deref(), &pulses);
        for ((node, load), (_, pulse)) in nodes.iter_mut().zip(loads).zip(&pulses) {
            let pulse = pulse.as_ref().map(|(_, pulse)| pulse);
            node.load = load;
            node.expiring_keys = pulse.and_then(|pulse| pulse.expiring);
            node.watched_keys = pulse.and_then(|pulse| pulse.watched);
        }
        self.pulses = pulses.into_iter().map(|(_, pulse)| pulse).collect();
        let reasons = nodes.iter_mut().flat_map(|it| &mut it.reason);
        let stage = change.iter_mut().map(|it| &mut it.stage);
        for text in reasons.chain(stage).chain(&mut advice).chain(&mut warnings) {
            *text = source.qualify(text);
        }
        Overview {
            summary: source.qualify(&health.availability.summary),
            ready_in_ms: health.ready_in().map(millis),
            is_blocked: health.is_blocked(),
            time: humantime::format_rfc3339_seconds(time).to_string(),
            is_degraded: health.is_degraded,
            warnings,
            advice,
            key_problems: keys.problems.clone(),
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
        expiring_keys: None,
        watched_keys: None,
        ring_share: share(&report.name),
        load: hot::Node::unobserved(&report.name),
    });
    nodes.collect()
}
