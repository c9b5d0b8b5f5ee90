//! What mutants do to clients and coordinators.

use std::sync::Arc;
use std::time::Duration;

use ringlock_proto::confirmation::Confirmations;
use ringlock_proto::driver::Action;
use ringlock_proto::lease::{Fence, Ttl};
use ringlock_proto::lease_record::state::LeaseState;
use ringlock_proto::membership::recovery::BOOTSTRAP_EPOCH_GAP;
use ringlock_proto::membership::view::View;
use ringlock_proto::node::lock_table::LockTable;
use ringlock_proto::node::message::{Reply, Request};
use ringlock_proto::operation::known::Known;
use ringlock_proto::operation::machine::{Event, Step};
use ringlock_proto::quorum::{Placement, VoterSet, blocking_set_size};
use ringlock_proto::time::{Instant, valid_until, with_drift_margin};
use ringlock_ring::NodeIndex;

use crate::engine::client::Op;
use crate::engine::cluster::{key, member};
use crate::engine::lease::Lease;
use crate::engine::network::Kind;
use crate::engine::planned_restarts;
use crate::engine::scenario::{Mutant, Scenario, at, span, ttl};

/// Adds a mutant's assumptions about entries to the lease state.
pub(crate) fn believe(scenario: &Scenario, lease_state: &mut LeaseState<Arc<View>>, now: Instant) {
    if scenario.is(Mutant::SeenVouches) {
        vouch_for_seen(lease_state, now);
    }
}

/// Treats every observed entry as vouching for the lease.
pub(crate) fn vouch_for_seen(lease_state: &mut LeaseState<Arc<View>>, now: Instant) {
    let newest = lease_state.record().newest().clone();
    let assumed = (Known::vouched(newest.known.seen), VoterSet::NONE);
    lease_state.acknowledge(&newest.at, &newest.placement, assumed, now);
}

/// Whether the mutant omits a request that `op` sends after a reply to step `after`.
pub(crate) fn is_unsent(
    scenario: &Scenario,
    op: &Op,
    (to, kind): (usize, Kind),
    after: Option<Step>,
) -> bool {
    match (scenario.mutant, kind) {
        (Some(Mutant::SilentForgotten), Kind::ReleaseOutcome) => {
            op.waits.iter().any(|&(node, _)| node == to)
        }
        (Some(Mutant::LateEntryStays), Kind::LateRelease) => true,
        (Some(Mutant::RestUnasked), Kind::Main) => after == Some(Step::WriteBack),
        _ => false,
    }
}

/// Returns the RELEASE that a mutant adds in response to `event`.
pub(crate) fn extra_release(
    scenario: &Scenario,
    lease_state: &LeaseState<Arc<View>>,
    event: &Event,
) -> Option<Action> {
    let Event::Answered {
        from,
        answer: Ok(Reply::Kept { .. }),
        ..
    } = event
    else {
        return None;
    };
    let is_sent = scenario.is(Mutant::KeptEntryReleased) && lease_state.ended().is_some();
    is_sent.then_some(Action::Release(*from, None))
}

/// The longest TTL that a client requests.
pub(crate) fn max_ttl(scenario: &Scenario, view: &View) -> Duration {
    if scenario.is(Mutant::LongerTtlGranted) {
        view.longest_ttl()
    } else {
        view.max_ttl()
    }
}

/// The nodes that an attempt asks, the first group first.
pub(crate) fn placement(scenario: &Scenario, view: &View) -> Placement {
    let placement = view.place(&key());
    let mut groups = placement.groups().map(|group| {
        let nodes = group.iter().map(|voter| placement.node(voter));
        nodes.collect::<Vec<NodeIndex>>()
    });
    match (groups.next(), groups.next()) {
        (Some(old), Some(new)) if scenario.is(Mutant::NewGroupFirst) => {
            Placement::joint(placement.slot(), &new, &old)
        }
        (Some(old), Some(new)) if scenario.is(Mutant::GroupsCountedTogether) => {
            let mut both = old;
            both.extend(new);
            both.sort_unstable();
            both.dedup();
            Placement::stable(placement.slot(), &both)
        }
        _ => placement,
    }
}

/// When one member fewer than half last confirmed a stable view.
pub(crate) fn confirmed_by_few(view: &View, confirmations: &Confirmations) -> Instant {
    let mut seen: Vec<Instant> = view
        .acceptors()
        .map(|it| confirmations.seen_at(it))
        .collect();
    seen.sort_unstable();
    seen[seen.len() - (blocking_set_size(seen.len()) - 1).max(1)]
}

/// The request that is sent in place of `request`.
pub(crate) fn asked(scenario: &Scenario, mut request: Request) -> Request {
    if let Request::Acquire { ttl: life, .. } = &mut request
        && scenario.is(Mutant::GraceCounts)
    {
        *life = ttl(scenario.ttl, life.get());
    }
    request
}

/// Passes an idle lease to the next caller and returns that caller's fence. The caller uses
/// keep-alive, which gives it the longest validity.
pub(crate) fn pass_on(
    scenario: &Scenario,
    lease: &mut Lease,
    in_force: &View,
    (ttl, now): (Ttl, Instant),
) -> Option<Fence> {
    let lease_state = &mut lease.lease_state.0;
    let before = lease_state.fence();
    let lasts_until = if scenario.is(Mutant::HandOverLate) {
        valid_until(now, ttl.get())
    } else {
        lease.lasts_until
    };
    let fence = lease_state.reuse(lasts_until, (ttl, true), None, now, 0.0)?;
    match scenario.mutant {
        Some(Mutant::FenceTwice) => before,
        Some(Mutant::RetainedOverView) => {
            let count = lease_state.base().at.fences().count_of(fence)?;
            Fence::try_from(in_force.fences().floor + count).ok()
        }
        _ => Some(fence),
    }
}

/// The reading of a coordinator's clock. It runs ahead of the nodes' by the margin
/// of a wait, so that a wait of n ticks takes exactly n ticks.
pub(crate) fn coordinator_clock(tick: u8) -> Instant {
    at(tick) + Duration::from_millis(24) * u32::from(tick)
}

/// The reading that is used when the next step is chosen in `view`.
pub(crate) fn clock(scenario: &Scenario, view: &View, tick: u8) -> Instant {
    let now = coordinator_clock(tick);
    let tick = Duration::from_millis(1024);
    let is_joint = view.next().is_some();
    let ahead = match scenario.mutant {
        Some(Mutant::NoJointPhaseWait) if is_joint => span(100),
        Some(Mutant::ShortJointPhaseWait) if is_joint => tick,
        Some(Mutant::NoViewLeaseWait) if is_joint => view.longest_view_lease() + tick / 10,
        Some(Mutant::ShorterTtlWaited) if is_joint => {
            with_drift_margin(view.longest_ttl()) - with_drift_margin(view.max_ttl())
        }
        Some(Mutant::NoViewLeaseAfterExclusion) => view.longest_view_lease() + tick / 10,
        Some(Mutant::NoQuarantineWait) => span(100),
        Some(Mutant::ShortQuarantineWait) => view.longest_view_lease() + tick + tick / 10,
        _ => Duration::ZERO,
    };
    now + ahead
}

/// The view that is put to the vote in place of `view`.
pub(crate) fn proposal(scenario: &Scenario, view: View) -> View {
    match view.next() {
        Some(next) if scenario.is(Mutant::NoJointPhase) => {
            let mut nonces = view.nonces();
            nonces.retain(|name, _| next.nodes.iter().any(|node| node.name == *name));
            View::numbered(view.numbering(), next.clone(), &nonces).unwrap()
        }
        None if scenario.is(Mutant::OutForgotten) && view.plans_since() == view.id().epoch => {
            View::numbered(view.numbering(), view.topology().clone(), &view.nonces()).unwrap()
        }
        None if scenario.raises => view
            .raised(view.id().epoch + BOOTSTRAP_EPOCH_GAP, 0)
            .unwrap(),
        _ => view,
    }
}

/// The request that quarantines `to` in place of `request`.
pub(crate) fn quarantine(
    scenario: &Scenario,
    view: &View,
    to: usize,
    mut request: Request,
) -> Request {
    if let Request::Quarantine { nonce, .. } | Request::QuarantineWithView { nonce, .. } =
        &mut request
        && scenario.is(Mutant::NoQuarantine)
        && let Some(node) = member(view, to)
    {
        *nonce = Arc::clone(view.nonce(node));
    }
    if let Request::Quarantine {
        expected_nonce,
        nonce,
        ..
    }
    | Request::QuarantineWithView {
        expected_nonce,
        nonce,
        ..
    } = &mut request
    {
        let own = expected_nonce.as_ref();
        *nonce = planned_restarts::nonce(scenario, (view, to), own, Arc::clone(nonce));
    }
    match request {
        Request::Quarantine {
            expected_nonce,
            expected_view,
            nonce,
        } if scenario.is(Mutant::LaterViewOverwritten) => Request::QuarantineWithView {
            expected_nonce,
            expected_view,
            nonce,
            epoch: view.id().epoch,
            document: Arc::clone(view.document()),
        },
        request => request,
    }
}

/// Delivers a vote or quarantine request to a node.
pub(crate) fn obey(
    scenario: &Scenario,
    table: &mut LockTable,
    now: Instant,
    request: &Request,
) -> Reply {
    let reply = table.apply(now, request);
    match (&reply, request) {
        (Reply::Promised(_), _) if scenario.is(Mutant::AcceptedIgnored) => Reply::Promised(None),
        (Reply::Preempted(promised), Request::Accept { .. })
            if scenario.is(Mutant::PromiseIgnored) =>
        {
            let mut request = request.clone();
            if let Request::Accept { ballot, .. } = &mut request {
                *ballot = *promised;
            }
            table.apply(at(0), &request)
        }
        _ => reply,
    }
}

/// Whether a coordinator continues although its transition was rolled back.
pub(crate) fn ignores_abort(scenario: &Scenario, was_joint: bool) -> bool {
    scenario.is(Mutant::AbortIgnored) || scenario.is(Mutant::UnseenAbortIgnored) && !was_joint
}
