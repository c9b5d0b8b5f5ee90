//! Invariants that must hold in every state, and situations that some state must reach.

use std::sync::atomic::Ordering;

use ringlock_proto::membership::loss_waits::waits_after_loss;
use ringlock_proto::membership::view::View;
use stateright::Property;

use crate::engine::cluster::home;
use crate::engine::faults::served;
use crate::engine::scenario::at;
use crate::engine::spare_servers::shares_no_server;
use crate::engine::transfer::is_transferred;
use crate::engine::world::{Explored, World};

/// A claim of the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Claim {
    /// No two leases of one key are valid at the same time, unless both are shared.
    Exclusion,
    /// While a lease is extended, no other client could have had a quorum.
    Continuity,
    /// Fences increase in the order of the grants.
    FenceOrder,
    /// Fences are distinct, and a fence requested after a grant is higher.
    Fence,
    /// Every entry that an attempt leaves on a node has a release pending.
    NoOrphan,
    /// The cleanup after an extend never makes a release look too late, even if it arrives first.
    ReleaseInTime,
    /// An operation finishes once all of its requests are answered.
    Ends,
    /// Two views of one epoch are never decided.
    OneDocument,
    /// A bootstrap never leaves the earlier cluster able to grant locks on other nodes.
    OneCluster,
    /// A bootstrap keeps the recorded key prefix. Processes with different prefixes do not exclude
    /// each other.
    OneKeyPrefix,
    /// No view lists a server that another cluster's first start can still admit.
    NoSharedServer,
    /// No bootstrap switches the cluster to `on_data_loss = "continue"`.
    KeepsWaiting,
    /// A lease whose entries are all live is not lost to a contender, and no
    /// contender blocks its extends.
    NoPreemption,
    /// A rolled-back transition is never restarted by a coordinator that worked on it, and its
    /// completion is never decided.
    AbortWins,
    /// Once another client was granted the key, no extend that begins later
    /// succeeds.
    NoExtendAfterGrant,
    /// A lease that an operator released on every node has no quorum again.
    Freed,
    /// Whatever has happened, a coordinator that reaches all nodes brings the
    /// cluster back to a stable view.
    NeverStuck,
    /// An idle lease does not block its key for longer than `retain`.
    NotKept,
    /// A request never removes another client's entry.
    NotTaken,
    /// A reader never overtakes a writer that was already waiting.
    NotPassed,
    /// Nobody holds the key during the grace period of a lapsed lease.
    Grace,
    /// A lease that was extended twice since the last node came back outlives the loss of
    /// the next one.
    Outlasts,
    /// A failed adoption does not free the key, and a successful one replaces every entry.
    Transferred,
}

impl Claim {
    pub(crate) const ALL: &'static [Self] = &[
        Self::Exclusion,
        Self::Continuity,
        Self::FenceOrder,
        Self::Fence,
        Self::NoOrphan,
        Self::ReleaseInTime,
        Self::Ends,
    ];

    /// For retained leases.
    pub(crate) const RETAINED: &'static [Self] = &[
        Self::Exclusion,
        Self::Continuity,
        Self::FenceOrder,
        Self::Fence,
        Self::NoOrphan,
        Self::Ends,
        Self::NotKept,
    ];

    /// For readers and writers.
    pub(crate) const SHARED: &'static [Self] = &[
        Self::Exclusion,
        Self::Continuity,
        Self::FenceOrder,
        Self::Fence,
        Self::NoOrphan,
        Self::Ends,
        Self::NoPreemption,
        Self::NotTaken,
        Self::NotPassed,
    ];

    /// For leases with a grace period.
    pub(crate) const GRACE: &'static [Self] = &[
        Self::Exclusion,
        Self::Continuity,
        Self::FenceOrder,
        Self::Fence,
        Self::NoOrphan,
        Self::Ends,
        Self::Grace,
    ];

    /// For adoptions in a joint view, while no time passes.
    pub(crate) const ADOPTION: &'static [Self] = &[
        Self::Exclusion,
        Self::Continuity,
        Self::FenceOrder,
        Self::Ends,
        Self::Transferred,
    ];

    /// For rolling restarts.
    pub(crate) const RESTARTS: &'static [Self] = &[
        Self::Exclusion,
        Self::Continuity,
        Self::FenceOrder,
        Self::NoOrphan,
        Self::Ends,
        Self::OneDocument,
        Self::Outlasts,
    ];

    /// Where messages overtake each other, orphans are expected.
    pub(crate) const UNORDERED: &'static [Self] = &[
        Self::Exclusion,
        Self::Continuity,
        Self::FenceOrder,
        Self::Fence,
    ];

    /// For changes of membership.
    pub(crate) const CHANGE: &'static [Self] = &[
        Self::Exclusion,
        Self::Continuity,
        Self::FenceOrder,
        Self::NoOrphan,
        Self::Ends,
        Self::OneDocument,
        Self::NoPreemption,
    ];

    /// Where a client may be connected to a server that the others no longer use.
    pub(crate) const DEPLOYMENT: &'static [Self] = &[
        Self::Exclusion,
        Self::FenceOrder,
        Self::Ends,
        Self::OneDocument,
    ];

    /// What a cluster that continues after a data loss still guarantees.
    pub(crate) const CONTINUING: &'static [Self] = &[Self::Fence, Self::Ends, Self::OneDocument];

    /// For transitions that are rolled back.
    pub(crate) const ABORT: &'static [Self] = &[
        Self::Exclusion,
        Self::Continuity,
        Self::FenceOrder,
        Self::NoOrphan,
        Self::Ends,
        Self::OneDocument,
        Self::NoPreemption,
        Self::AbortWins,
    ];

    /// For rollbacks without clients.
    pub(crate) const ABORT_VOTES: &'static [Self] =
        &[Self::OneDocument, Self::NeverStuck, Self::AbortWins];

    /// Under an operator's forced release, which ends a lease that its holder still
    /// considers valid.
    pub(crate) const FORCED: &'static [Self] = &[
        Self::FenceOrder,
        Self::Fence,
        Self::NoOrphan,
        Self::NoExtendAfterGrant,
    ];

    /// For a forced release in which the holder extends once while the operator goes from node to
    /// node. (The CLI checks again, to catch holders that extend more often.)
    pub(crate) const FREED: &'static [Self] = &[
        Self::FenceOrder,
        Self::Fence,
        Self::NoOrphan,
        Self::Ends,
        Self::NoExtendAfterGrant,
        Self::Freed,
    ];

    /// For coordinators only.
    pub(crate) const VOTES: &'static [Self] = &[Self::OneDocument, Self::NeverStuck];

    fn property(self) -> Property<Explored> {
        // A property is a function without captures: one is written for each claim.
        macro_rules! unbroken {
            ($claim:ident, $name:literal) => {
                Property::always($name, |_, world: &World| world.broken != Some(Self::$claim))
            };
        }
        match self {
            Self::Exclusion => {
                Property::always("S1 mutual exclusion", |_, world: &World| are_apart(world))
            }
            Self::Continuity => unbroken!(Continuity, "S1c continuity"),
            Self::FenceOrder => unbroken!(FenceOrder, "S2a fences in order"),
            Self::Fence => unbroken!(Fence, "S2b fences apart"),
            Self::NoOrphan => unbroken!(NoOrphan, "L1 no orphans"),
            Self::ReleaseInTime => unbroken!(ReleaseInTime, "R2 released in time"),
            Self::OneDocument => unbroken!(OneDocument, "one view per epoch"),
            Self::OneCluster => Property::always("one cluster", |_, world: &World| {
                let serves =
                    |view: &View, node| served(&world.nodes[home(view, node)]) == Some(view.id());
                let views = world.decided.iter();
                let mut live = views.filter(|view| view.is_confirmed_by(|node| serves(view, node)));
                let first = live.next();
                live.all(|view| Some(view.cluster()) == first.map(|first| first.cluster()))
            }),
            Self::OneKeyPrefix => Property::always("one key prefix", |_, world: &World| {
                let first = world.decided[0].topology().key_prefix();
                world
                    .decided
                    .iter()
                    .all(|view| view.topology().key_prefix() == first)
            }),
            Self::NoSharedServer => Property::always("no shared server", shares_no_server),
            Self::KeepsWaiting => Property::always("keeps waiting", |_, world: &World| {
                world.decided.iter().all(|view| waits_after_loss(view))
            }),
            Self::NoPreemption => unbroken!(NoPreemption, "L2 not robbed"),
            Self::AbortWins => unbroken!(AbortWins, "an abort wins"),
            Self::NoExtendAfterGrant => unbroken!(NoExtendAfterGrant, "S1f forced out stays out"),
            Self::Freed => unbroken!(Freed, "S1f forced out is free"),
            Self::NeverStuck => unbroken!(NeverStuck, "never stuck"),
            Self::NotTaken => unbroken!(NotTaken, "L5 not taken"),
            Self::NotPassed => unbroken!(NotPassed, "L6 not passed"),
            Self::Outlasts => unbroken!(Outlasts, "L7 outlasts"),
            Self::Transferred => Property::always("H2, H5 transferred", is_transferred),
            Self::Ends => unbroken!(Ends, "every operation ends"),
            Self::NotKept => Property::always("L4 not kept", |model: &Explored, world: &World| {
                let is_in_time = |since: u8| world.tick < since + model.scenario.retain;
                let mut leases = world
                    .clients
                    .iter()
                    .filter_map(|client| client.lease.as_ref());
                leases.all(|lease| lease.idle_since.is_none_or(is_in_time))
            }),
            Self::Grace => {
                Property::always("S5 nobody in grace", |model: &Explored, world: &World| {
                    let (now, grace) = (at(world.tick), model.scenario.grace);
                    let leases = || {
                        let clients = world.clients.iter();
                        clients.filter_map(|client| client.lease.as_ref())
                    };
                    !leases().any(|lease| lease.is_in_grace(grace, now))
                        || leases().all(|lease| now >= lease.record().valid_until())
                })
            }
        }
    }
}

/// Whether at most one lease is valid, or all are shared.
pub(crate) fn are_apart(world: &World) -> bool {
    let now = at(world.tick);
    let leases = world
        .clients
        .iter()
        .filter_map(|client| client.lease.as_ref())
        .filter(|lease| now < lease.record().valid_until());
    let (valid, shared) = leases.fold((0, 0), |(valid, shared), lease| {
        (valid + 1, shared + usize::from(lease.is_shared))
    });
    valid < 2 || shared == valid
}

macro_rules! coverage {
    ($($(#[$doc:meta])* $name:ident: $text:literal,)*) => {
        /// Situations that a scenario must reach; otherwise its bounds are too small.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub(crate) enum Seen { $($(#[$doc])* $name,)* }

        impl Seen {
            fn property(self) -> Property<Explored> {
                match self {
                    $(Self::$name => Property::sometimes($text, |model: &Explored, _| {
                        model.has_seen(Self::$name)
                    }),)*
                }
            }
        }
    };
}

coverage! {
    Granted: "granted",
    Again: "granted again",
    Contended: "contended",
    WroteBack: "fence written back",
    NoFence: "counters not brought together",
    Expired: "granted too late",
    Unconfirmed: "view not confirmed",
    Stale: "another view met",
    Extended: "extended",
    Unchanged: "extend without effect",
    Lost: "lost",
    Lapsed: "lapsed",
    Healed: "a replica healed",
    LateAcknowledged: "acknowledged after the verdict",
    SavedByLateGrant: "extended thanks to a grant that arrived during the extend",
    Released: "released",
    ReleasedAgain: "an entry released that was found after the end",
    ReleasedTooLate: "released too late",
    Moved: "granted in epoch 2",
    GrantedJoint: "granted in a joint view",
    GrantedLast: "granted in the last view",
    Carried: "carried over to another view",
    Readmitted: "readmitted",
    Aborted: "joint phase rolled back",
    Stopped: "coordinator stopped by an abort",
    Outdated: "plans outdated",
    Overtaken: "coordinator overtaken",
    Preempted: "coordinator outbid",
    Forced: "another's proposal taken up",
    Disturbed: "a new start disturbed",
    TakenOver: "a wait taken over",
    Remembered: "a wait shortened by what nodes remember",
    Refused: "a bootstrap refused",
    GrantedByReplaced: "granted by a replaced server",
    Restamped: "a durable server re-stamped",
    Reused: "an idle lease handed over",
    Recalled: "an idle lease recalled",
    RecalledInUse: "a lease in use recalled",
    Died: "a process died",
    ReadTogether: "two readers at once",
    Awaited: "a reader refused for a writer that waits",
    Downgraded: "a writer become a reader",
    HandedOver: "a lease handed over",
    Adopted: "it was adopted",
    TwoHolders: "two holders, as the setting allows",
    RestartedNext: "the next node restarted under a lease",
}

impl Explored {
    pub(crate) fn see(&self, observation: Seen) {
        self.seen
            .fetch_or(1 << observation as u64, Ordering::Relaxed);
    }

    fn has_seen(&self, observation: Seen) -> bool {
        self.seen.load(Ordering::Relaxed) & 1 << observation as u64 != 0
    }

    pub(crate) fn all_properties(&self) -> Vec<Property<Self>> {
        let claims = self.scenario.claims.iter().map(|claim| claim.property());
        let coverage = self
            .scenario
            .coverage
            .iter()
            .map(|observation| observation.property());
        claims.chain(coverage).collect()
    }
}
