//! The bounds of a scenario, and the safeguard that a mutant removes.

use std::time::Duration;

use ringlock_proto::lease::Ttl;
use ringlock_proto::membership::data_loss::OnDataLoss;
use ringlock_proto::time::Instant;

use crate::engine::cluster::Plan;
use crate::engine::properties::{Claim, Seen};

/// Reading of every clock after this many ticks. A lease's drift allowance makes it
/// end just before a tick, at which the entries expire: there is no margin.
pub(crate) fn at(tick: u8) -> Instant {
    Instant::from_nanos(1_000_000_000_000) + span(tick)
}

pub(crate) fn span(ticks: u8) -> Duration {
    Duration::from_secs(ticks.into())
}

/// The TTL of this many ticks, limited to `max`.
pub(crate) fn ttl(ticks: u8, max: Duration) -> Ttl {
    Ttl::new(span(ticks).min(max), max).unwrap()
}

/// How nodes lose entries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Loss {
    /// Everything is gone: the node is absent.
    Wipe,
    /// Another incarnation, with or without its entries.
    Restart,
    /// The server loads a snapshot of an earlier cluster, which had a higher epoch.
    EarlierCluster,
    /// A new incarnation with an older copy of the state. Connections stay open, and the server
    /// executes requests as if nothing had happened.
    Resync,
    /// The entry is evicted, which changes the incarnation while connections stay open.
    Evict,
    /// A failover, and then one back to the old primary, which has kept running.
    Failback,
    /// The server stops, and its address moves to a spare that a failed change has quarantined at
    /// the start.
    QuarantinedSpare,
    /// Likewise, but the spare has an earlier view, in which the lost server is the only node.
    OutdatedSpare,
    /// All data is lost, but the server keeps running.
    Flush,
    /// A replica that had received nothing takes the server's place.
    Promote,
    /// A replica without the entries takes the owner's place. The owner's server keeps running, and
    /// client 0 stays connected to it.
    Failover,
    /// Like `Failover`, but an empty server replaces the owner.
    Replacement,
    /// Another incarnation with every write, which a process may re-stamp.
    Durable,
    /// The node is sealed, and restarts with its data or an earlier copy of them.
    Planned,
    /// Like `Planned`, but the node's clock jumps forward, so its entries expire early.
    Stepped,
    /// An entry may vanish at any time: node clocks are arbitrary.
    Vanish,
    /// An operator releases client 0's lease by force. Each node is reached once,
    /// at an independent time.
    Forced,
}

/// How epoch 2 is created.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// There is no epoch 2.
    Never,
    /// Every node is lost; all are quarantined, and adopt epoch 2 after a wait.
    Reinitialise {
        /// Ticks of the wait.
        wait: u8,
    },
    /// Node 0, the owner of the key, is cut off from the operator. The others
    /// are quarantined and adopt, after a wait, a view in which node 1 owns it.
    Force {
        /// Ticks of the wait.
        wait: u8,
    },
    /// A decided document of the same members; each adopts it at an independent time.
    Adopt,
}

/// The goal of a coordinator.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Aim {
    /// Readmit nodes that lost their data.
    Keep,
    /// Like `Keep`, but from a view whose only member has been retired since.
    KeepRetired,
    /// Change from one topology to another.
    Reach(Plan, Plan),
    /// Roll back a transition.
    Abort,
    /// Roll back a transition, or invalidate its plan before it starts.
    Outdate,
    /// Have exactly these nodes out, by automatic changes.
    Out(&'static [usize]),
}

/// Where a starter's knowledge of the cluster comes from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Source {
    /// A router that remembers the newest view.
    Memory,
    /// Like `Memory`, but it takes its steps only while another starter waits.
    Follower,
    /// Like `Memory`, but it exits once it has quarantined the first server.
    DyingLeader,
    /// A router that was paused while the cluster was recreated at a lower epoch.
    EarlierCluster,
    /// Like `EarlierCluster`, but that cluster had `on_data_loss = "continue"`.
    EarlierClusterWithoutWait,
    /// Like `EarlierCluster`, but that cluster had the same two nodes and times.
    EarlierSameCluster,
    /// A configuration file.
    File(Plan),
    /// Like `File`, but the process read the first view before the servers lost it.
    FileAfterReading(Plan),
    /// Like `FileAfterReading`, but the file also lists a retired node, which serves a view with this
    /// plan and an earlier cluster name.
    ReferredAfterReading(Plan),
    /// A list of URLs.
    Urls(Plan),
    /// The same list meets only empty servers, and a router polls them during the wait.
    UrlsOfEmptyServers(Plan),
    /// A list of the current URLs, through which the process has found an earlier view with this plan.
    OutdatedView(Plan),
    /// A process that knows the first view, and two addresses of the key's owner.
    TwoAddresses(SecondAddress),
    /// An operator who continues with these nodes.
    Force(Plan),
    /// Like `Force`, but by a new process, which reads the view from these nodes.
    ForceByCommand(Plan),
    /// Like `ForceByCommand`, but these nodes are empty.
    ForceWithoutView(Plan),
    /// Like `Force`, but during a membership change in which the nodes before these are leaving.
    ForceInChange(Plan),
    /// Like `Force`, but from an earlier view that had none of the other current members.
    OutdatedForce(Plan),
    /// Like `Force`, but from a view with a shorter `view_lease` than the operator's file has.
    ForceWithNewerFile(Plan),
}

/// A bounded scenario. By default, clients and nodes are symmetric, so interleavings that differ
/// only in names are explored once.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub(crate) name: &'static str,
    /// Members of the cluster.
    pub(crate) nodes: usize,
    /// Replicas of the key.
    pub(crate) replicas: usize,
    /// Nodes in addition to the members.
    pub(crate) spares: usize,
    /// `max_ttl`, in ticks.
    pub(crate) max_ttl: u8,
    /// Attempts that each client may start.
    pub(crate) attempts: [u8; 2],
    /// Extends that each client may start.
    pub(crate) extends: [u8; 2],
    /// The TTL that an attempt requests, in ticks.
    pub(crate) ttl: u8,
    /// Extra ticks that an attempt requests, so that the lease can be retained for later callers.
    pub(crate) retain: u8,
    /// The grace period in ticks: how long entries keep the key locked after a lapse.
    pub(crate) grace: u8,
    /// Fences that an attempt requests.
    pub(crate) fences: u16,
    /// Which clients ask for shared leases.
    pub(crate) reads: [bool; 2],
    /// How many ticks a writer reserves a key that readers hold, from its second attempt on.
    pub(crate) intent: u8,
    /// Whether a writer may downgrade to a reader. A downgrade uses one extend.
    pub(crate) downgrades: bool,
    /// Whether client 0 may hand its lease over, once.
    pub(crate) hands: bool,
    /// Whether client 0 may die.
    pub(crate) dies: bool,
    /// Whether a process may sleep past the end of an idle lease.
    pub(crate) sleeps: bool,
    /// The TTLs that an extend may request, in ticks.
    pub(crate) extend_ttls: &'static [u8],
    /// `view_lease`, in ticks.
    pub(crate) view_lease: u8,
    pub(crate) on_data_loss: OnDataLoss,
    /// The key prefix that the first view records.
    pub(crate) key_prefix: Option<&'static str>,
    /// The last tick.
    pub(crate) horizon: u8,
    /// Requests that arrive a second time.
    pub(crate) repeats: u8,
    /// Whether messages of one token to one node keep their order, as on a
    /// connection; one that is overtaken is lost with its connection.
    pub(crate) is_ordered: bool,
    /// Whether nodes execute an ACQUIRE in parts, as separate commands.
    pub(crate) is_pipelined: bool,
    /// Total number of requests that are lost.
    pub(crate) drops: u8,
    /// Requests in flight at a time whose token their client no longer uses.
    /// The others arrive or are lost as soon as the client is done.
    pub(crate) late: usize,
    /// Answers in flight at a time; the others arrive at once.
    pub(crate) slow: usize,
    /// Whether a client waits for the answers to its RELEASE.
    pub(crate) awaits_release: bool,
    /// Whether a holder may end its lease while an extend is still running.
    pub(crate) ends_mid_extend: bool,
    /// Whether attempts may be abandoned.
    pub(crate) abandons: bool,
    pub(crate) loss: Option<Loss>,
    /// Number of losses; [`Loss::Vanish`] has no bound.
    pub(crate) losses: u8,
    /// The only tick at which nodes are wiped, if there is only one.
    pub(crate) loss_tick: Option<u8>,
    /// The initial fence counters, as raised by other keys that share them.
    pub(crate) counts: [u64; 3],
    pub(crate) change: Change,
    /// The transition to this topology is in progress from the beginning.
    pub(crate) joint: Option<Plan>,
    /// The aims of each coordinator, one after the other.
    pub(crate) coordinators: &'static [&'static [Aim]],
    /// The number of votes that each coordinator may start.
    pub(crate) ballots: &'static [u8],
    /// The number of attempts for each starter: a process that bootstraps the cluster after most
    /// members have lost their data.
    pub(crate) starters: &'static [u8],
    /// Each starter's source; [`Source::Memory`] by default.
    pub(crate) sources: &'static [Source],
    /// Whether servers report their data age to starters.
    pub(crate) has_data_ages: bool,
    /// Whether the spares were retired by the first view, and still have its document.
    pub(crate) has_retired: bool,
    /// Whether client 0 has confirmed the first view at tick 0, as an earlier attempt would.
    pub(crate) is_confirmed: bool,
    /// Whether starters come from a replaced server, which they stop.
    pub(crate) finds_replaced: bool,
    /// Nodes whose wall clocks are years behind.
    pub(crate) slow_clocks: &'static [usize],
    /// Whether the coordinators remember an epoch far above that of the cluster.
    pub(crate) raises: bool,
    /// Whether the spares were quarantined long ago, as all coordinators know.
    pub(crate) is_prepared: bool,
    /// Whether the spares wait for another cluster's first start, and reject the coordinators' writes.
    pub(crate) has_refusing_spares: bool,
    /// Whether each observation of a coordinator is made by a new process (M13).
    pub(crate) has_short_lives: bool,
    /// A node whose clock is stepped ahead as soon as it has started a timer.
    pub(crate) stepped_timers: Option<usize>,
    /// Whether votes happen at once, with all reachable nodes; if the coordinators
    /// are eager, quarantine takes no time either.
    pub(crate) is_vote_brief: bool,
    /// Whether coordinators act at once on what they see.
    pub(crate) is_eager: bool,
    /// Whether decided views are adopted, at any time.
    pub(crate) is_spread: bool,
    /// Nodes that adopt every decided view at once.
    pub(crate) prompt: &'static [usize],
    /// Nodes that the coordinators cannot reach but clients can; clients give them
    /// no views either.
    pub(crate) hidden: &'static [usize],
    /// Nodes outside the first view that starters cannot reach.
    pub(crate) hidden_from_starters: &'static [usize],
    /// Nodes that may be lost.
    pub(crate) losable: &'static [usize],
    /// Whether the operator loses a further node only once the last one is back and client
    /// 0 has extended its lease twice since.
    pub(crate) is_patient: bool,
    pub(crate) claims: &'static [Claim],
    pub(crate) coverage: &'static [Seen],
    pub(crate) mutant: Option<Mutant>,
}

impl Scenario {
    /// The topology of epoch 1.
    pub(crate) const fn plan(&self) -> Plan {
        Plan {
            nodes: (0, self.nodes),
            replicas: self.replicas,
            max_ttl: self.max_ttl,
            view_lease: self.view_lease,
            on_data_loss: self.on_data_loss,
        }
    }

    pub(crate) fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Ticks that the operator waits between quarantine and epoch 2. The model's
    /// clocks run at the same rate, so that drift needs no allowance.
    pub(crate) fn wait(&self) -> u8 {
        match self.change {
            Change::Reinitialise { wait } | Change::Force { wait } => {
                wait - u8::from(self.is(Mutant::ShortWait))
            }
            Change::Never | Change::Adopt => 0,
        }
    }

    /// Whether the model must track how long a view has been served, because it matters and the
    /// votes alone do not show it.
    pub(crate) fn is_standing_tracked(&self) -> bool {
        self.extends != [0, 0] && self.nodes != self.replicas
    }

    /// Whether nodes differ only by name.
    pub(crate) fn is_symmetric(&self) -> bool {
        self.counts == [0; 3]
            && self.nodes == self.replicas
            && self.coordinators.is_empty()
            && self.starters.is_empty()
    }
}

/// A removed safeguard. The model alters the messages between the state machines and the lock
/// table, so the production code needs no hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mutant {
    /// Nodes serve requests of any view.
    NoViewCheck,
    /// Answers of a newer view count in the same tally as those of the old.
    MixedViews,
    /// A view counts as confirmed forever.
    NoConfirmation,
    /// A view counts as confirmed by one member fewer than half.
    FewConfirm,
    /// The write-back is answered but never delivered.
    NoWriteBack,
    /// The write-back raises the counter regardless of the entry's holder.
    WriteBackAnyToken,
    /// Fences compare by their counters.
    NoEpochInFence,
    /// An extend assumes a later end than the lease's.
    ExtendAfterLapse,
    /// An extend overwrites the entry's TTL, even with a shorter one.
    ExtendShortens,
    /// One token for all attempts of a client.
    TokenPerClient,
    /// Two clients draw the same tokens, as two children of one fork do if their
    /// generator was copied.
    ForkedTokens,
    /// Two proposers draw the same ballots.
    ForkedBallots,
    /// A failed attempt sends no release to nodes that did not reply.
    SilentForgotten,
    /// Entries that an extend renews or creates after its lease has ended are not released.
    LateEntryStays,
    /// An entry that an extend has only renewed is released a second time.
    KeptEntryReleased,
    /// A lapsed lease is not released; its entries are left to expire.
    LapseUnreleased,
    /// After a write-back that fails, the rest of a joint placement is not asked.
    RestUnasked,
    /// A RELEASE may overtake the ACQUIRE that it undoes.
    ReleaseOvertakes,
    /// Quarantine ends one tick early.
    ShortWait,
    /// A node that lost its entries continues to serve.
    StampSurvives,
    /// A node's identity is verified when a connection is made, and never again.
    IdentityOnce,
    /// A server that can evict is checked before a request instead of after it.
    EvictionCheckedAhead,
    /// A process that is configured to continue skips the wait of a cluster that waits.
    OwnSettingApplies,
    /// A GRANTED that arrives twice counts as the answers of two nodes.
    DoubleVote,
    /// The new topology takes effect immediately, without a joint phase.
    NoJointPhase,
    /// A grant in a joint view needs a majority of all its nodes.
    GroupsCountedTogether,
    /// A joint view ends without a wait.
    NoJointPhaseWait,
    /// The joint phase ends one tick early.
    ShortJointPhaseWait,
    /// The joint phase does not wait for clients that rely on the previous view.
    NoViewLeaseWait,
    /// A new epoch returns the nodes that are out, without a joint phase.
    OutForgotten,
    /// The joint phase waits only for the shorter `max_ttl` of the two topologies.
    ShorterTtlWaited,
    /// A joint view grants the longer `max_ttl` of the two topologies.
    LongerTtlGranted,
    /// A node that lost its data is readmitted without a wait.
    NoQuarantineWait,
    /// A node that lost its data is readmitted one tick early.
    ShortQuarantineWait,
    /// A node that lost its data is initialized as before.
    NoQuarantine,
    /// A node adopts a view whatever nonce the view lists for it.
    NonceUnchecked,
    /// Each proposer considers its own proposal decided.
    CompareAndSet,
    /// A vote begins with its second phase.
    NoPrepare,
    /// A node accepts under a lower ballot than it has promised.
    PromiseIgnored,
    /// A promise does not report what was accepted.
    AcceptedIgnored,
    /// In a joint view, a re-created entry vouches for the lease.
    MadeVouches,
    /// A coordinator continues although its transition was rolled back.
    AbortIgnored,
    /// A coordinator continues if it never saw the transition that was rolled back.
    UnseenAbortIgnored,
    /// An attempt in a joint view asks the new group first.
    NewGroupFirst,
    /// A bootstrap completes one tick before `max_ttl` has passed.
    ShortBootstrapWait,
    /// The longest time in quarantine counts for all members.
    LongestQuarantineCounts,
    /// The highest data age of any member is applied to all members.
    LongestMemoryCounts,
    /// The data age also shortens the wait of members that have served a view.
    MemoryOfServed,
    /// A flushed server reports that it has lost no data.
    FlushIgnored,
    /// A former replica reports that it has lost no data.
    ReplicaIgnored,
    /// A bootstrap uses data ages that were read before the members were quarantined.
    ShownBefore,
    /// A bootstrap ignores earlier epochs.
    BootstrapBelow,
    /// Where most members lost their data, nothing is done.
    NoBootstrap,
    /// An extend creates the entry wherever it is absent, whatever other nodes hold.
    HealsAtOnce,
    /// An entry vouches as soon as it is seen.
    SeenVouches,
    /// A grant that arrives during an extend vouches, whatever its count.
    LateGrantVouches,
    /// A pipelined ACQUIRE is sent before the node was seen to serve its view.
    NoReadAhead,
    /// A pipelined ACQUIRE is granted regardless of the view that the node serves afterward.
    NoReadBehind,
    /// A pipelined ACQUIRE increments the fence counter before it creates the entry.
    CountBeforeSet,
    /// A retained lease is reused regardless of its remaining time.
    HandOverLate,
    /// Two holders of one lease get the same fence.
    FenceTwice,
    /// Only the key's owner reserves the whole block of fences.
    BlockOfOwner,
    /// An idle lease is retained until it expires.
    RetainedTooLong,
    /// An idle lease is reused in the next view.
    RetainedOverView,
    /// A recall releases the lease, whether it is idle or not.
    RecalledInUse,
    /// A downgraded lease is retained for the next writer in its process.
    SharedRetained,
    /// A reader's entry overwrites a writer's.
    ReaderDisplaces,
    /// A writer's entry overwrites those of readers.
    WriterDisplaces,
    /// Re-creating a reader's entry overwrites a writer's entry.
    HealDisplaces,
    /// Readers are admitted even if a writer is waiting.
    IntentIgnored,
    /// A writer that waits keeps readers from being extended.
    IntentStopsExtend,
    /// A reader's release removes all readers.
    ReleaseOfAll,
    /// The write-back of a reader is answered but never delivered.
    NoWriteBackOfReaders,
    /// A reader gets the fence counter's value without incrementing it.
    ReaderTakesNoCount,
    /// A downgrading writer considers itself a reader only after the nodes have confirmed.
    DowngradedLate,
    /// A holder that has handed its lease over keeps holding it.
    HoldsOn,
    /// A lease that was handed over is adopted although its entry is gone.
    AdoptsFree,
    /// An adoption that failed gives the lease back although its entry is gone.
    GivesBackFree,
    /// A node restores the previous token only in the view of the failed adoption.
    RestoreNeedsView,
    /// A failed adoption deletes the old group's entries if another token blocks the new group.
    NewGroupPreventsRestore,
    /// An adoption skips the joining nodes if the old group's replies are a quorum of both groups.
    NewReplicaNotSwapped,
    /// An adopter takes the place of any holder.
    SwapsAnyToken,
    /// An adopter keeps the previous holder's fence.
    FenceKept,
    /// A lease is valid for the whole TTL of its entries, including the grace period.
    GraceCounts,
    /// A lease is released when it lapses, ignoring its grace period.
    ReleasedInGrace,
    /// A readmitted node counts as settled after one extend instead of two.
    SettledEarly,
    /// A node that is sealed keeps serving.
    SealedServes,
    /// A sealed copy is assumed to have all entries, whichever nonce the view lists.
    AnySealCounts,
    /// A seal does not say which nonce the node had.
    SealWithoutNonce,
    /// A sealed node is readmitted under its previous nonce.
    SameNonceAgain,
    /// A sealed node is assumed to have all entries, even after a clock step.
    StepIgnored,
    /// A process that saw a step readmits the node at once, because the node served afterward.
    SeenStepIgnored,
    /// A new server is admitted after the whole wait, without a view that excludes the old one.
    NoExclusion,
    /// The wait begins before a majority serves the view that excludes the old server.
    ExclusionUnserved,
    /// A timer runs from before the event that its wait counts from.
    TimerStartedEarly,
    /// A new process credits the time of the first node that reports one.
    OneClockCredited,
    /// The wait after an exclusion leaves out `view_lease`.
    NoViewLeaseAfterExclusion,
    /// The wait of a cluster that restarts leaves out `view_lease`.
    NoViewLeaseInRestart,
    /// The wait of a first bootstrap leaves out `view_lease`.
    NoViewLeaseInFirstStart,
    /// A router does not stop a replaced server that it leaves.
    ReplacedIgnored,
    /// A bootstrap counts the quarantine of a former primary that is the node again.
    FailbackIgnored,
    /// A bootstrap counts the time that a spare spent in quarantine before it became the node.
    SpareQuarantineCounts,
    /// A bootstrap counts that time once a router has quarantined the spare as the member.
    SpareRecordCounts,
    /// A router does not replace the view that a spare has stored.
    SpareViewKept,
    /// A router leaves an empty member to a bootstrap that never reaches it.
    EmptyMemberIgnored,
    /// A follower takes the record of a rival first start for its leader's.
    RivalRecordFollowed,
    /// A server that refuses a new quarantine joins with its earlier nonce.
    EarlierNonceJoins,
    /// A bootstrap ignores the requirements and the view that other processes have stored.
    RecordIgnored,
    /// A bootstrap ignores the view that a server has kept.
    StoredViewIgnored,
    /// Added or empty nodes may adopt a bootstrap's view before a remembered member has.
    AddedNodesAdoptFirst,
    /// The slowest clock sets the first epoch.
    SlowestClock,
    /// A server is re-stamped although it lost writes.
    RestampAfterLoss,
    /// A bootstrap neither stops nor queries joining nodes.
    JoiningNodesIgnored,
    /// A process restarts a view without a reply from the configured nodes outside it.
    UnreachableNodesIgnored,
    /// A bootstrap ignores views with another cluster name and a lower epoch.
    ForeignViewIgnored,
    /// A quarantine replaces a foreign view that has stricter settings.
    StricterViewOverwritten,
    /// PAST reports only the epoch of the first view, not one that the server has accepted.
    AcceptedEpochForgotten,
    /// A process continues from the stored view with the highest epoch, whatever its cluster.
    HigherEpochPreferred,
    /// A process finishes a force on any servers that have its record.
    RemainingNodesUncounted,
    /// A force can be finished before it has stopped the nodes that were leaving.
    LeavingNodesIgnored,
    /// A router leaves the record of a force in place, even if it knows a later view.
    ForcedRecordKept,
    /// A force waits only as long as its view requires.
    ConfiguredTimesIgnored,
    /// A connecting process forgets a view when the servers lose it.
    ViewForgotten,
    /// A quarantine always carries the coordinator's view.
    LaterViewOverwritten,
    /// A bootstrap does not wait for the empty configured nodes outside its view.
    OnlyMembersAwaited,
    /// The configured nodes affect neither the wait of a bootstrap nor the order of adoption.
    ConfiguredNodesIgnored,
    /// A process uses a configured address without asking the view's.
    AliasTrusted,
    /// A process takes a refused login at the view's address to mean that nothing runs there.
    RefusalTakenForSilence,
    /// A bootstrap does not wait for the reply of a configured node outside its view.
    NonMembersSkipped,
}

/// The reading of a starter's clock. It runs ahead of the nodes' by the margin of a wait, even
/// where the nodes measured a part of the wait.
pub(crate) fn starter_clock(tick: u8) -> Instant {
    at(tick) + Duration::from_millis(90) * u32::from(tick)
}

/// How a process knows the address of the real owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SecondAddress {
    /// It is the view's address, and the configured one is outdated.
    InView,
    /// It is the view's address, which has another password. A tunnel leads to another node.
    OtherPassword,
    /// It is configured under another name, and replies later than the members.
    Slow,
    /// It is configured under another name, and accepts no more clients.
    Busy,
}
