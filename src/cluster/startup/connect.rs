//! Executes the recovery [decision](crate::proto::membership::decision) for a router that connects.
//!
//! Any number of routers may do this at the same time, and any of them may exit at any point.

use std::sync::Arc;
use std::time::Duration;

use crate::clock;
use crate::cluster::control::driver;
use crate::cluster::control::snapshot::ClusterSnapshot;
use crate::cluster::recovery::bootstrap::{self, BootstrapCaller, Outcome, RETRY_DELAY};
use crate::cluster::recovery::surveyor::Surveyor;
use crate::cluster::registry::NodeRegistry;
use crate::cluster::startup::config_check;
use crate::cluster::startup::progress::Listener;
use crate::cluster::startup::tolerance::{REPORT_INTERVAL, Tolerance};
use crate::error::Error;
use crate::proto::membership::decision::{
    Blocker, Caller, Decision, Group, Knowledge, Refusal, Update,
};
use crate::proto::membership::view::View;

/// How a connect waits.
#[derive(Debug)]
pub(crate) struct ConnectOptions {
    /// How long to wait for nodes that do not answer.
    pub(crate) timeout: Duration,
    pub(crate) listener: Listener,
    /// Whether the connect includes the steps of a readmission that are due.
    pub(crate) readmits: bool,
}

/// The view that a connect has found or created.
pub(crate) struct Established {
    pub(crate) view: Arc<View>,
    /// The last poll of the seeds.
    pub(crate) seeds: ClusterSnapshot,
    /// The poll of the view's members, unless the connect has bootstrapped them since.
    pub(crate) members: Option<ClusterSnapshot>,
}

/// Finds the view that the cluster serves, or gives the cluster one. `known` and `registry` take on the
/// cluster's node names and key prefix.
///
/// Cancel safe: any process may continue at any point.
pub(crate) async fn establish(
    known: &mut Knowledge,
    options: &ConnectOptions,
    registry: &NodeRegistry,
) -> Result<Established, Error> {
    let mut tolerance = Tolerance::new(options.timeout);
    loop {
        let mut surveyor = Surveyor::new(registry, None);
        let attempt = Box::pin(attempt(&mut surveyor, known, &options.listener, registry));
        match tolerance.left.spend(attempt).await {
            Ok(Some(established)) => {
                *known = known.with_view(None);
                if let Err(refusal) = known.check_settings(&established.view) {
                    return Err(explain(refusal, registry).await);
                }
                return Ok(established);
            }
            Ok(None) => tolerance = Tolerance::new(options.timeout),
            Err(error) => tolerance.tolerate(error, &options.listener)?,
        }
        tolerance
            .left
            .spend(clock::sleep_until(clock::now() + RETRY_DELAY))
            .await;
    }
}

/// Decides once, and acts on the decision. Returns `None` if the cluster is changing.
async fn attempt(
    surveyor: &mut Surveyor<'_>,
    known: &mut Knowledge,
    listener: &Listener,
    registry: &NodeRegistry,
) -> Result<Option<Established>, Error> {
    let start = loop {
        match surveyor.decide(known, &Caller::Connecting).await? {
            Decision::Learn(update) => {
                match &update {
                    Update::Names(names) => {
                        registry.rename(names, surveyor.snapshot(Group::Seeds))?
                    }
                    Update::KeyPrefix(prefix) => registry.set_key_prefix(prefix)?,
                    _ => {}
                }
                known.learn(&update, &mut surveyor.survey);
            }
            Decision::Join(view) => {
                let members = surveyor.snapshot(Group::Members);
                driver::catch_up(&view, &registry.members_to_ask(&view)?, members);
                return Ok(Some(Established {
                    view,
                    seeds: surveyor.snapshot(Group::Seeds).clone(),
                    members: Some(members.clone()),
                }));
            }
            Decision::Bootstrap(start) => break *start,
            Decision::Wait(Blocker::Changed) => return Ok(None),
            Decision::Wait(Blocker::Restamp(remaining)) => {
                listener.report_remaining(remaining);
                clock::sleep_until(clock::now() + REPORT_INTERVAL).await;
                return Ok(None);
            }
            Decision::Refuse(refusal) => return Err(explain(refusal, registry).await),
            obstacle => return Err(obstacle.into()),
        }
    };
    let (servers, overridden) = (
        surveyor.handles(&start),
        known.latest.as_ref().filter(|_| start.overrides_view),
    );
    let caller = BootstrapCaller {
        listener,
        is_waiting: true,
    };
    match bootstrap::run(start, &servers, registry, caller, drop).await? {
        Outcome::Started(view) => {
            if let Some(stored) = overridden {
                config_check::report_override(stored, &view);
            }
            Ok(Some(Established {
                view: view.into(),
                seeds: surveyor.snapshot(Group::Seeds).clone(),
                members: None,
            }))
        }
        Outcome::Refused(cause) => Err(Error::InitRefused(cause)),
        Outcome::Interrupted | Outcome::Unanswered(_) => Ok(None),
    }
}

/// Returns the error for `refusal`. The remedy for a shortfall depends on which nodes are reachable.
async fn explain(refusal: Refusal, registry: &NodeRegistry) -> Error {
    let Refusal::LessSafe(view, shortfall) = refusal else {
        return refusal.into();
    };
    let seeds = ClusterSnapshot::poll_all(&registry.seeds()).await;
    Refusal::LessSafe(
        view,
        shortfall
            .with_unreachable(|name| seeds.status(name).is_none())
            .into(),
    )
    .into()
}
