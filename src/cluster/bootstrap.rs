//! Finding the view that a cluster serves, and giving a new cluster its first view.
//!
//! The nodes themselves decide: every step is a compare-and-set at one of them. Any
//! number of routers may do this at the same time, and any of them may die at any
//! point.

use std::sync::Arc;
use std::time::Duration;

use crate::clock::{self, Allowance};
use crate::cluster::driver;
use crate::cluster::first_start::{LOOK, LOOK_AGAIN, NewCluster, OtherStarter, Tried};
use crate::cluster::left_alone::LeftAlone;
use crate::cluster::nodes::NodeHandle;
use crate::cluster::progress::{ConnectProgress, Listener};
use crate::cluster::registry::NodeRegistry;
use crate::cluster::snapshot::{ClusterSnapshot, STEP_TIMEOUT};
use crate::config::{ConfigError, Init, OnMismatch};
use crate::error::{Cause, Error, NodeCause};
use crate::node;
use crate::proto::membership::new_start::{START_LEAP, VoteOutlook, vote_outlook};
use crate::proto::membership::shortfall::Shortfall;
use crate::proto::membership::topology::Topology;
use crate::proto::membership::topology_diff::differences;
use crate::proto::membership::view::View;
use crate::proto::node::message::{Ballot, NodeErrorKind, NodeState, NodeStatus, Reply, Request};
use crate::proto::time::Instant;
use crate::telemetry::events;

/// How often the nodes that do not answer are reported.
const REPORT: Duration = Duration::from_millis(500);

/// How long a connect waits for nodes without a word.
const SILENCE: Duration = Duration::from_secs(2);

/// How often a node may refuse to be initialised, or outbid, before this step gives
/// up on it.
const MAX_REFUSALS: u32 = 5;

/// The settings of the cluster.
#[derive(Clone, Debug)]
pub(crate) struct BootstrapOptions {
    pub(crate) topology: Topology,
    pub(crate) init: Init,
    /// `None`: whatever the cluster serves is right.
    pub(crate) on_mismatch: Option<OnMismatch>,
    /// How long to wait for nodes that do not answer.
    pub(crate) tolerance: Duration,
    /// Receives what the start waits for.
    pub(crate) listener: Listener,
    /// Whether a caller waits for the start. Otherwise nothing is asked before something is
    /// due, nor again where a node refuses.
    pub(crate) is_awaited: bool,
}

impl BootstrapOptions {
    /// When to check again, where another process needs as long as `left` for the start.
    fn pause(&self, left: Duration) -> Duration {
        if self.is_awaited {
            left.min(LOOK)
        } else {
            left
        }
    }

    /// The same with other names of nodes: pairs of the configured and the served name.
    fn renamed(&self, names: &[(Arc<str>, String)]) -> Self {
        let mut options = self.clone();
        for node in &mut options.topology.nodes {
            if let Some((_, served)) = names.iter().find(|(own, _)| **own == *node.name) {
                node.name.clone_from(served);
            }
        }
        options.topology = options.topology.canonical();
        options
    }

    /// The start to make where no node serves a view. For nodes that have served
    /// one, it is not known which others were in it.
    fn first_start(&self) -> NewCluster<'_> {
        NewCluster {
            topology: &self.topology,
            least_epoch: 1,
            longest_ttl: self.topology.max_ttl(),
            view_lease: self.topology.view_lease(),
            is_sure: self.init == Init::Now,
            listener: &self.listener,
        }
    }
}

/// Finds the view that the cluster serves, by asking `seeds`, or gives the cluster
/// one. Returns the view and its members.
///
/// Cancel safe: any process may resume it at any point.
pub(crate) async fn establish(
    options: &BootstrapOptions,
    registry: &NodeRegistry,
    seeds: &[NodeHandle],
) -> Result<(View, Vec<NodeHandle>), Error> {
    let mut tolerance = Tolerance::of(options);
    let mut rival = OtherStarter::default();
    let mut alone = LeftAlone::default();
    loop {
        let mut pause = LOOK_AGAIN;
        let snapshot = tolerance.left.spend(ClusterSnapshot::of_seeds(seeds)).await;
        if snapshot.newest().is_some() {
            if let Some(found) = snapshot.newest_view().await? {
                let names = snapshot.names_in(&found);
                if !names.is_empty() {
                    let options = options.renamed(&names);
                    registry.rename(&names)?;
                    return Box::pin(establish(&options, registry, &registry.seeds())).await;
                }
                compare(options, &found, seeds).await?;
                let (view, handles, outlook) = latest(found, &snapshot, registry).await?;
                if options.init != Init::Never
                    && outlook == VoteOutlook::StartsAnew
                    && is_to_start_again(&view, &handles).await
                {
                    match start_again(options, &view, &handles).await? {
                        FirstStart::Made(view, handles) => return Ok((view, handles)),
                        FirstStart::Needless => {
                            tolerance = Tolerance::of(options);
                            clock::sleep_until(clock::now() + LOOK_AGAIN).await;
                            continue;
                        }
                        // An acquire returns the reason.
                        FirstStart::Doubtful => return Ok((view, handles)),
                    }
                }
                // Nodes that are behind receive the view here. Nodes that lost
                // their data are found soon.
                driver::spread(&view, &handles, &[]);
                return Ok((view, handles));
            }
        } else if let Some(statuses) = snapshot.check()?.complete() {
            if options.init == Init::Never {
                return Err(uninitialised(
                    "no node has any state and init = \"never\": connect once with init = \"wait\" (or \"now\" if nothing was locked)",
                ));
            }
            let mut cluster = options.first_start();
            if options.on_mismatch.is_none() && alone.waits(&mut cluster, seeds, &statuses).await? {
                tolerance = Tolerance::of(options);
                continue;
            }
            if let Some(left) = rival.precedence(&cluster, seeds, &statuses).await {
                tolerance = Tolerance::of(options);
                pause = options.pause(left);
            } else {
                options.topology.check_new().map_err(ConfigError::from)?;
                let tried = Box::pin(cluster.attempt(seeds, &statuses, &mut rival));
                match tolerance.left.spend(tried).await? {
                    Tried::Started(view) => return Ok((view, seeds.to_vec())),
                    Tried::Disturbed => tolerance = Tolerance::of(options),
                    Tried::Refused(cause) => tolerance.refused(cause)?,
                }
            }
        } else {
            tolerance.silent(&snapshot, options);
        }
        if tolerance.left.is_spent() {
            return Err(tolerance.verdict(snapshot));
        }
        let pause = clock::sleep_until(clock::now() + pause);
        tolerance.left.spend(pause).await;
    }
}

/// How long to tolerate nodes that do not behave as required.
struct Tolerance {
    left: Allowance,
    /// When the nodes that do not answer were last reported.
    reported: Option<Instant>,
    /// When the program says that it waits for them.
    told_at: Option<Instant>,
    refused: Option<NodeCause>,
}

impl Tolerance {
    fn of(options: &BootstrapOptions) -> Self {
        Self {
            left: Allowance::of(options.tolerance),
            reported: None,
            told_at: None,
            refused: None,
        }
    }

    /// A node cannot be initialised. A node that never can be ends the wait.
    fn refused(&mut self, cause: NodeCause) -> Result<(), Error> {
        let is_final = matches!(&cause.cause, Cause::Failed(error)
            if matches!(error.kind(), NodeErrorKind::Denied | NodeErrorKind::Unsuitable));
        if is_final {
            return Err(Error::InitRefused(cause));
        }
        self.refused = Some(cause);
        Ok(())
    }

    fn silent(&mut self, snapshot: &ClusterSnapshot<'_>, options: &BootstrapOptions) {
        let now = clock::now();
        let told_at = *self.told_at.get_or_insert(now + SILENCE);
        let is_told = now >= told_at && !self.left.is_spent();
        let is_reported = self
            .reported
            .is_some_and(|reported| now < reported + REPORT);
        if is_reported && !is_told {
            return;
        }
        let causes = snapshot.silent().to_vec();
        if is_told {
            self.told_at = Some(Instant::MAX);
            options.listener.awaits(&causes);
        }
        self.reported = Some(now);
        options
            .listener
            .report(&ConnectProgress::Unreachable { causes });
    }

    fn verdict(self, snapshot: ClusterSnapshot<'_>) -> Error {
        let answered = snapshot.answers().count();
        match (snapshot.silent(), self.refused) {
            ([], Some(cause)) => Error::InitRefused(cause),
            ([], None) => uninitialised("another router is initialising it and has not finished"),
            (causes, _) => Error::Unreachable {
                answered,
                causes: causes.to_vec(),
            },
        }
    }
}

/// Looks again: where another router hands out the first view, few members have it yet.
async fn is_to_start_again(view: &View, handles: &[NodeHandle]) -> bool {
    let snapshot = ClusterSnapshot::of_most(handles).await;
    vote_outlook(view, |name| snapshot.status(name)) == VoteOutlook::StartsAnew
}

/// The result of starting a cluster again.
#[expect(
    clippy::large_enum_variant,
    reason = "there is one, for as long as a start takes"
)]
pub(crate) enum FirstStart {
    /// The cluster is started.
    Made(View, Vec<NodeHandle>),
    /// Another process was quicker, a vote helps, or members no longer answer.
    Needless,
    /// The cluster may still run elsewhere.
    Doubtful,
}

/// Starts a cluster again after most members lost their data, if nothing else
/// helps.
///
/// Cancel safe: any process may resume it at any point.
pub(crate) async fn start_again(
    options: &BootstrapOptions,
    view: &View,
    handles: &[NodeHandle],
) -> Result<FirstStart, Error> {
    let mut topology = view.topology().clone();
    // If the cluster does still run elsewhere, the empty name prevents clients from
    // taking this cluster for it.
    topology.cluster = String::new();
    // Of a joint view, only the members of the old topology.
    let members = &handles[..view.deciders().len()];
    let cluster = NewCluster {
        topology: &topology,
        least_epoch: view.id().epoch.saturating_add(START_LEAP),
        longest_ttl: view.longest_ttl().max(options.topology.max_ttl()),
        view_lease: Duration::ZERO,
        is_sure: false,
        listener: &options.listener,
    };
    let mut rival = OtherStarter::default();
    let mut refusals = 0;
    loop {
        let snapshot = ClusterSnapshot::of(handles).await;
        let newest = snapshot.newest();
        let is_over = newest.is_some_and(|newest| newest.epoch > view.id().epoch)
            || snapshot.started_apart(view).await.is_some();
        if is_over || vote_outlook(view, |name| snapshot.status(name)) != VoteOutlook::StartsAnew {
            return Ok(FirstStart::Needless);
        }
        let Some(mut statuses) = snapshot.check()?.complete() else {
            return Ok(FirstStart::Needless);
        };
        statuses.truncate(members.len());
        let mut pause = LOOK_AGAIN;
        if let Some(left) = rival.precedence(&cluster, members, &statuses).await {
            pause = options.pause(left);
        } else {
            if has_accepted_change(view, members, &statuses).await {
                return Ok(FirstStart::Doubtful);
            }
            match cluster.attempt(members, &statuses, &mut rival).await? {
                Tried::Started(view) => return Ok(FirstStart::Made(view, members.to_vec())),
                Tried::Disturbed => {}
                Tried::Refused(cause) => {
                    refusals += 1;
                    if refusals == MAX_REFUSALS || !options.is_awaited {
                        return Err(Error::InitRefused(cause));
                    }
                }
            }
        }
        clock::sleep_until(clock::now() + pause).await;
    }
}

/// Whether a member that kept its data has accepted a change of membership. Members
/// that have lost their data since may have decided that change.
async fn has_accepted_change(view: &View, handles: &[NodeHandle], statuses: &[NodeStatus]) -> bool {
    for (handle, status) in handles.iter().zip(statuses) {
        if status.standing() != NodeState::Serving(view.id()) {
            continue;
        }
        let mut round = 1;
        // Nobody else can have a majority, so few ballots compete.
        for _ in 0..MAX_REFUSALS {
            let ballot = Ballot {
                round,
                proposer: rand::random(),
            };
            let request = Request::Prepare {
                view: view.id(),
                ballot,
            };
            let deadline = clock::now() + STEP_TIMEOUT;
            match node::call(&*handle.node, request, deadline).await {
                Ok(Reply::Promised(Some(accepted))) => {
                    let read = View::read(accepted.view, &accepted.document);
                    if read.is_ok_and(|next| next.next().is_some()) {
                        return true;
                    }
                    break;
                }
                Ok(Reply::Preempted(higher)) => round = higher.round.saturating_add(1),
                _ => break,
            }
        }
    }
    false
}

/// Follows `view`, which `seeds` have shown, to the newest one that its members know: the
/// seeds may have been retired since.
async fn latest(
    mut view: View,
    seeds: &ClusterSnapshot<'_>,
    registry: &NodeRegistry,
) -> Result<(View, Vec<NodeHandle>, VoteOutlook), Error> {
    let mut seeds = Some(seeds);
    loop {
        let handles = registry.members(&view)?;
        let members;
        let snapshot = match seeds.take().filter(|seeds| seeds.is_of(&handles)) {
            Some(seeds) => seeds,
            None => {
                members = ClusterSnapshot::since(&handles, &view).await;
                &members
            }
        };
        match snapshot.check()?.successor(&view).await {
            Some(newer) => view = newer,
            None => {
                snapshot.check_form(Some(view.id()))?;
                snapshot.recognise(&view)?;
                let outlook = vote_outlook(&view, |name| snapshot.status(name));
                return Ok((view, handles, outlook));
            }
        }
    }
}

/// What to do if the served topology differs from the configured one.
async fn compare(
    options: &BootstrapOptions,
    view: &View,
    seeds: &[NodeHandle],
) -> Result<(), Error> {
    let Some(on_mismatch) = options.on_mismatch else {
        return Ok(());
    };
    let served = view.next().unwrap_or(view.topology());
    let configured = &options.topology;
    let found = differences(served, configured);
    let agrees = |topology: &Topology| topology.agrees_with(configured);
    if found.is_empty() && agrees(served)
        || agrees(view.topology()) && differences(view.topology(), configured).is_empty()
    {
        return Ok(());
    }
    let differences = found.join("; ");
    if on_mismatch == OnMismatch::Refuse {
        return Err(Error::TopologyMismatch {
            serving: view.id(),
            differences,
        });
    }
    // A program that asks for a quorum relies on it.
    if let Some(shortfall) = Shortfall::of(served, configured) {
        let asked = ClusterSnapshot::of(seeds).await;
        let shortfall = shortfall.without(|name| asked.status(name).is_none());
        return Err(Error::LessSafe {
            serving: view.id(),
            differences: shortfall.to_string(),
            remedy: shortfall.remedy(),
        });
    }
    events::mismatch(view.id(), &differences);
    if let (Some(served), Some(own)) = (served.key_prefix(), configured.key_prefix())
        && served != own
    {
        events::other_key_prefix(view.id(), served, own);
    }
    Ok(())
}

fn uninitialised(detail: &str) -> Error {
    Error::Uninitialised {
        detail: detail.into(),
    }
}
