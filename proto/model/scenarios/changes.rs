//! Membership change scenarios, in which every claim must hold.

use ringlock_proto::membership::data_loss::OnDataLoss;

use crate::engine::check::each_holds;
use crate::engine::cluster::Plan;
use crate::engine::properties::{Claim, Seen};
use crate::engine::scenario::{Aim, Loss, Scenario};
use crate::scenarios::locking::BASE;

/// Nodes `from..to`, one replica; TTL and view lease of a tick.
const fn plan(from: usize, to: usize) -> Plan {
    Plan {
        nodes: (from, to),
        replicas: 1,
        max_ttl: 1,
        view_lease: 1,
        on_data_loss: OnDataLoss::Wait,
    }
}

const fn longer(plan: Plan) -> Plan {
    Plan { max_ttl: 2, ..plan }
}

const fn quorum(plan: Plan) -> Plan {
    Plan {
        replicas: 3,
        ..plan
    }
}

const A: Plan = plan(0, 1);
pub(crate) const B: Plan = plan(1, 2);
const C: Plan = plan(2, 3);
const ABC: Plan = plan(0, 3);

/// The coverage required of a transition that two clients follow.
const PASSED: &[Seen] = &[
    Seen::Granted,
    Seen::Again,
    Seen::Contended,
    Seen::Stale,
    Seen::GrantedJoint,
    Seen::GrantedLast,
];

/// The key moves to a new owner that is already prepared.
pub(crate) const HANDOVER: Scenario = Scenario {
    name: "owner change",
    spares: 1,
    max_ttl: 1,
    ttl: 1,
    attempts: [1, 2],
    horizon: 2,
    coordinators: &[&[Aim::Reach(A, B)]],
    ballots: &[2],
    is_prepared: true,
    is_eager: false,
    claims: Claim::CHANGE,
    coverage: PASSED,
    ..BASE
};

/// The complete change, starting with the quarantine of the new owner.
pub(crate) const WHOLE: Scenario = Scenario {
    name: "owner change, new node quarantined",
    attempts: [1, 1],
    horizon: 3,
    is_prepared: false,
    ..HANDOVER
};

/// The owner changes, and requests arrive late.
pub(crate) const HANDOVER_LATE: Scenario = Scenario {
    name: "owner change, late requests",
    attempts: [1, 1],
    late: 1,
    slow: 1,
    ..HANDOVER
};

/// `max_ttl` shrinks, so leases granted before the change outlive those granted after it.
pub(crate) const SHRINK: Scenario = Scenario {
    name: "owner change to a shorter ttl",
    max_ttl: 2,
    ttl: 2,
    attempts: [1, 1],
    coordinators: &[&[Aim::Reach(longer(A), B)]],
    ..HANDOVER
};

/// `max_ttl` has shrunk, and the next change waits only for the shorter value.
pub(crate) const SHRUNK: Scenario = Scenario {
    name: "owner change after a shorter ttl",
    spares: 2,
    joint: Some(B),
    coordinators: &[&[Aim::Reach(longer(A), B), Aim::Reach(B, C)]],
    ballots: &[3],
    is_eager: true,
    horizon: 3,
    ..SHRINK
};

/// A lease is extended while its owner changes.
pub(crate) const CARRY: Scenario = Scenario {
    name: "extends over an owner change",
    max_ttl: 2,
    ttl: 2,
    attempts: [1, 1],
    extends: [2, 0],
    coordinators: &[&[Aim::Reach(longer(A), longer(B))]],
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Contended,
        Seen::Extended,
        Seen::Carried,
        Seen::Lapsed,
        Seen::GrantedJoint,
        Seen::GrantedLast,
    ],
    ..HANDOVER
};

/// Like `CARRY`, but entries vanish. A lease that is carried over must have had no gap.
pub(crate) const CARRY_VANISH: Scenario = Scenario {
    name: "extends while entries vanish",
    horizon: 0,
    loss: Some(Loss::Vanish),
    claims: &[Claim::Continuity, Claim::OneDocument],
    coverage: &[Seen::Granted, Seen::Extended, Seen::Carried, Seen::Lost],
    ..CARRY
};

/// The owner is lost, and readmitted.
pub(crate) const OWNER_WIPED: Scenario = Scenario {
    name: "owner wiped",
    nodes: 3,
    max_ttl: 1,
    ttl: 1,
    attempts: [1, 1],
    horizon: 2,
    loss: Some(Loss::Wipe),
    losses: 1,
    losable: &[0],
    coordinators: &[&[Aim::Keep]],
    ballots: &[2],
    prompt: &[1, 2],
    claims: Claim::CHANGE,
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Contended,
        Seen::Stale,
        Seen::Readmitted,
        Seen::Moved,
    ],
    ..BASE
};

/// The owner's incarnation changes while connections stay open, and the owner is readmitted.
pub(crate) const OWNER_RESYNCED: Scenario = Scenario {
    name: "owner becomes another",
    loss: Some(Loss::Resync),
    ..OWNER_WIPED
};

/// The owner is lost, with longer leases that expose a wait that is too short.
pub(crate) const OWNER_WIPED_LONGER: Scenario = Scenario {
    name: "owner wiped, ttl of two ticks",
    max_ttl: 2,
    ttl: 2,
    horizon: 3,
    ..OWNER_WIPED
};

/// The owner is lost a second time, before or after its readmission.
pub(crate) const WIPED_TWICE: Scenario = Scenario {
    name: "owner wiped twice",
    max_ttl: 1,
    ttl: 1,
    horizon: 2,
    losses: 2,
    ballots: &[3],
    ..OWNER_WIPED
};

/// One of three is lost, and readmitted.
pub(crate) const REPLICA_WIPED: Scenario = Scenario {
    name: "replica wiped",
    replicas: 3,
    max_ttl: 1,
    ttl: 1,
    horizon: 2,
    prompt: &[1, 2],
    ..OWNER_WIPED
};

/// One of three is replaced.
pub(crate) const REPLACE: Scenario = Scenario {
    name: "replica replaced",
    nodes: 3,
    replicas: 3,
    attempts: [1, 1],
    horizon: 1,
    coordinators: &[&[Aim::Reach(quorum(ABC), quorum(plan(1, 4)))]],
    prompt: &[1, 2, 3],
    is_eager: true,
    ..HANDOVER
};

/// Like `REPLACE`, with a lease that is carried over.
pub(crate) const REPLACE_CARRY: Scenario = Scenario {
    name: "extends over a replacement",
    extends: [1, 0],
    horizon: 0,
    coverage: &[
        Seen::Granted,
        Seen::Extended,
        Seen::Carried,
        Seen::GrantedJoint,
    ],
    ..REPLACE
};

/// Like `REPLACE_CARRY`, but a node in both groups is lost before the joining node vouches.
pub(crate) const REPLACE_CARRY_WIPED: Scenario = Scenario {
    name: "extends over a replacement, replica wiped",
    extends: [2, 0],
    joint: Some(quorum(plan(1, 4))),
    loss: Some(Loss::Wipe),
    losses: 1,
    losable: &[1],
    coverage: &[Seen::Granted, Seen::Extended, Seen::GrantedJoint],
    ..REPLACE_CARRY
};

/// The groups of a joint view overlap and their counters differ: a node may fail between its
/// grant and its write-back, before all nodes were asked.
pub(crate) const OVERLAP: Scenario = Scenario {
    name: "a write-back where groups overlap",
    attempts: [1, 0],
    max_ttl: 2,
    ttl: 2,
    counts: [1, 0, 1],
    joint: Some(longer(quorum(plan(1, 4)))),
    coordinators: &[],
    slow: 1,
    coverage: &[Seen::GrantedJoint, Seen::WroteBack],
    ..REPLACE
};

/// From one replica to three.
pub(crate) const GROW: Scenario = Scenario {
    name: "from one replica to three",
    spares: 2,
    attempts: [1, 1],
    horizon: 1,
    coordinators: &[&[Aim::Reach(A, quorum(ABC))]],
    is_eager: true,
    ..HANDOVER
};

/// Two coordinators have different owners as their goals.
pub(crate) const RIVALS: Scenario = Scenario {
    name: "coordinators with different goals",
    spares: 2,
    attempts: [1, 1],
    horizon: 1,
    coordinators: &[&[Aim::Reach(A, B)], &[Aim::Reach(A, C)]],
    ballots: &[2, 2],
    is_eager: true,
    ..HANDOVER
};

/// Two coordinators have the same goal, and each prepares the new owner.
pub(crate) const ALLIES: Scenario = Scenario {
    name: "coordinators with one goal",
    attempts: [1, 0],
    horizon: 2,
    coordinators: &[&[Aim::Reach(A, B)], &[Aim::Reach(A, B)]],
    ballots: &[1, 1],
    is_prepared: false,
    coverage: &[Seen::Granted, Seen::GrantedJoint, Seen::GrantedLast],
    is_eager: true,
    ..HANDOVER
};

/// The transition is rolled back, and its coordinator does not restart it.
pub(crate) const ABORT: Scenario = Scenario {
    name: "joint phase rolled back",
    attempts: [1, 1],
    coordinators: &[&[Aim::Reach(A, B)], &[Aim::Abort]],
    ballots: &[3, 1],
    claims: Claim::ABORT,
    coverage: &[
        Seen::Stopped,
        Seen::Granted,
        Seen::Again,
        Seen::Contended,
        Seen::GrantedJoint,
        Seen::GrantedLast,
        Seen::Aborted,
    ],
    is_eager: true,
    ..HANDOVER
};

/// The new owner is lost before it is the only owner.
pub(crate) const NEW_OWNER_WIPED: Scenario = Scenario {
    name: "new owner wiped in the joint phase",
    attempts: [1, 1],
    ballots: &[4],
    loss: Some(Loss::Wipe),
    losses: 1,
    losable: &[1],
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::GrantedJoint,
        Seen::GrantedLast,
        Seen::Readmitted,
    ],
    is_eager: true,
    ..HANDOVER
};

/// The joint phase is rolled back and begins again, after the new owner has forgotten the first one.
pub(crate) const FORGOTTEN_JOINT_PHASE: Scenario = Scenario {
    name: "new owner wiped between two joint phases",
    joint: Some(B),
    coordinators: &[&[Aim::Abort, Aim::Reach(A, B)]],
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::GrantedJoint,
        Seen::GrantedLast,
        Seen::Aborted,
    ],
    ..NEW_OWNER_WIPED
};

/// The old owner comes back at once after it was retired.
pub(crate) const BACK: Scenario = Scenario {
    name: "owner change and back",
    attempts: [1, 1],
    horizon: 3,
    coordinators: &[&[Aim::Reach(A, B), Aim::Reach(B, A)]],
    ballots: &[4],
    is_eager: true,
    ..HANDOVER
};

/// The coordinator cannot reach the old owner, but clients can.
pub(crate) const OUT_OF_REACH: Scenario = Scenario {
    name: "owner change out of reach",
    nodes: 3,
    spares: 0,
    view_lease: 2,
    attempts: [2, 1],
    horizon: 3,
    coordinators: &[&[Aim::Reach(confirmed(ABC), confirmed(plan(1, 3)))]],
    prompt: &[1, 2],
    hidden: &[0],
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Unconfirmed,
        Seen::GrantedLast,
    ],
    is_eager: true,
    ..HANDOVER
};

/// The first ticks of `OUT_OF_REACH`, in which a mutant is caught sooner.
pub(crate) const OUT_OF_REACH_BRIEFLY: Scenario = Scenario {
    horizon: 2,
    ..OUT_OF_REACH
};

/// Like `OUT_OF_REACH`, with four members, two of which confirm a view.
pub(crate) const OUT_OF_REACH_OF_FOUR: Scenario = Scenario {
    name: "owner change out of reach, four members",
    nodes: 4,
    attempts: [1, 1],
    coverage: &[Seen::Granted, Seen::Unconfirmed, Seen::GrantedLast],
    coordinators: &[&[Aim::Reach(confirmed(plan(0, 4)), confirmed(plan(1, 4)))]],
    prompt: &[1, 2, 3],
    ..OUT_OF_REACH
};

/// One of two members leaves, and is the last to know. Each member alone confirms a view.
pub(crate) const TWO_MEMBERS: Scenario = Scenario {
    name: "owner change, two members",
    nodes: 2,
    coordinators: &[&[Aim::Reach(confirmed(plan(0, 2)), confirmed(plan(1, 2)))]],
    prompt: &[1],
    hidden: &[],
    coverage: &[Seen::Granted, Seen::Again, Seen::GrantedLast],
    ..OUT_OF_REACH
};

const fn confirmed(plan: Plan) -> Plan {
    Plan {
        view_lease: 2,
        ..plan
    }
}

/// Three nodes vote on two proposals.
pub(crate) const PAXOS: Scenario = Scenario {
    name: "two proposers",
    nodes: 3,
    spares: 0,
    attempts: [0, 0],
    horizon: 0,
    coordinators: &[
        &[Aim::Reach(ABC, plan(0, 2))],
        &[Aim::Reach(ABC, plan(1, 3))],
    ],
    ballots: &[1, 1],
    is_vote_brief: false,
    claims: Claim::VOTES,
    coverage: &[Seen::Preempted, Seen::Forced],
    is_eager: true,
    is_spread: false,
    ..HANDOVER
};

/// Three nodes vote and one of them is lost; its return is among the proposals.
pub(crate) const PAXOS_WIPE: Scenario = Scenario {
    name: "two proposers, a voter wiped",
    horizon: 1,
    coordinators: &[&[Aim::Reach(ABC, plan(0, 2))], &[Aim::Keep]],
    loss: Some(Loss::Wipe),
    losses: 1,
    losable: &[0],
    coverage: &[Seen::Preempted, Seen::Forced],
    ..PAXOS
};

/// An acceptor's incarnation changes while connections stay open, and it forgets the vote.
pub(crate) const PAXOS_RESYNC: Scenario = Scenario {
    name: "two proposers, a voter becomes another",
    horizon: 0,
    loss: Some(Loss::Resync),
    losses: 1,
    losable: &[0],
    coverage: &[Seen::Preempted, Seen::Forced],
    ..PAXOS
};

/// The transition is rolled back during a vote.
pub(crate) const ABORT_VOTE: Scenario = Scenario {
    name: "votes to continue and to abort",
    nodes: 1,
    spares: 1,
    horizon: 1,
    coordinators: &[&[Aim::Reach(A, B)], &[Aim::Abort]],
    ballots: &[2, 2],
    claims: Claim::ABORT_VOTES,
    coverage: &[
        Seen::Preempted,
        Seen::Forced,
        Seen::Overtaken,
        Seen::Aborted,
        Seen::Stopped,
    ],
    is_spread: true,
    ..PAXOS
};

/// A rollback without a joining node. Such a node would still serve the joint view, which by itself
/// would keep the transition from starting again.
pub(crate) const ABORT_AGAIN: Scenario = Scenario {
    name: "joint phase of the same nodes rolled back",
    spares: 0,
    coordinators: &[&[Aim::Reach(A, longer(A))], &[Aim::Abort]],
    coverage: &[
        Seen::Granted,
        Seen::GrantedJoint,
        Seen::Aborted,
        Seen::Stopped,
    ],
    ..ABORT
};

/// Two coordinators pursue one goal and a third rolls it back. One of the two may not have seen the
/// transition start.
pub(crate) const ABORT_UNSEEN: Scenario = Scenario {
    name: "joint phase rolled back unseen",
    spares: 0,
    attempts: [0, 0],
    horizon: 1,
    coordinators: &[
        &[Aim::Reach(A, longer(A))],
        &[Aim::Reach(A, longer(A))],
        &[Aim::Abort],
    ],
    ballots: &[2, 2, 1],
    claims: Claim::ABORT_VOTES,
    coverage: &[Seen::Aborted, Seen::Stopped],
    ..ABORT
};

/// Two coordinators roll back a transition that a third is running.
pub(crate) const ABORT_TWICE: Scenario = Scenario {
    name: "joint phase rolled back by two",
    attempts: [0, 0],
    horizon: 1,
    coordinators: &[&[Aim::Reach(A, longer(A))], &[Aim::Abort], &[Aim::Abort]],
    ballots: &[3, 2, 2],
    ..ABORT_UNSEEN
};

/// The plan is outdated while its new node is still quarantined, or the transition is rolled back.
pub(crate) const OUTDATE: Scenario = Scenario {
    name: "plan outdated before it begins",
    attempts: [1, 0],
    horizon: 2,
    coordinators: &[&[Aim::Reach(A, B)], &[Aim::Outdate]],
    ballots: &[2, 2],
    is_prepared: false,
    coverage: &[
        Seen::Granted,
        Seen::GrantedJoint,
        Seen::Aborted,
        Seen::Outdated,
        Seen::Stopped,
    ],
    ..ABORT
};

/// An epoch's fence counters are nearly exhausted, so the same topology is decided again while one
/// client extends its lease and the other waits for the key.
pub(crate) const RENEWED: Scenario = Scenario {
    name: "epoch renewed",
    spares: 0,
    max_ttl: 2,
    ttl: 2,
    attempts: [2, 1],
    extends: [1, 0],
    horizon: 2,
    coordinators: &[&[Aim::Outdate]],
    ballots: &[2],
    coverage: &[
        Seen::Granted,
        Seen::Again,
        Seen::Contended,
        Seen::Stale,
        Seen::Extended,
        Seen::Carried,
        Seen::Outdated,
    ],
    ..HANDOVER
};

/// A process with no knowledge of the cluster has bootstrapped it. Another process raises the epoch
/// above the one that it remembers.
pub(crate) const RAISED: Scenario = Scenario {
    name: "epoch raised",
    raises: true,
    ..RENEWED
};

/// Like `RENEWED`, with three replicas.
pub(crate) const RENEWED_OF_THREE: Scenario = Scenario {
    name: "epoch renewed, three replicas",
    nodes: 3,
    replicas: 3,
    max_ttl: 1,
    ttl: 1,
    attempts: [1, 1],
    horizon: 1,
    prompt: &[2],
    coverage: &[
        Seen::Granted,
        Seen::Contended,
        Seen::Extended,
        Seen::Carried,
    ],
    ..RENEWED
};

each_holds! {
    an_attempt_ends_where_groups_overlap: OVERLAP,
    an_epoch_renewed_breaks_no_claim: RENEWED,
    an_epoch_raised_breaks_no_claim: RAISED,
    #[ignore = "minutes: scripts/model.sh"]
    an_epoch_of_three_renewed_breaks_no_claim: RENEWED_OF_THREE,
    votes_to_continue_and_to_abort_break_no_claim: ABORT_VOTE,
    an_owner_change_breaks_no_claim: HANDOVER,
    #[ignore = "long: scripts/model.sh"]
    a_new_node_breaks_no_claim: WHOLE,
    late_requests_of_a_change_break_no_claim: HANDOVER_LATE,
    a_shorter_ttl_breaks_no_claim: SHRINK,
    a_change_after_a_shorter_ttl_breaks_no_claim: SHRUNK,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    an_owner_unreachable_breaks_no_claim: OUT_OF_REACH,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    one_of_four_unreachable_breaks_no_claim: OUT_OF_REACH_OF_FOUR,
    #[ignore = "long: scripts/model.sh"]
    an_owner_that_leaves_another_breaks_no_claim: TWO_MEMBERS,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    a_readmitted_replica_breaks_no_claim: REPLICA_WIPED,
    a_readmitted_owner_breaks_no_claim: OWNER_WIPED,
    an_owner_that_becomes_another_breaks_no_claim: OWNER_RESYNCED,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    an_owner_lost_twice_breaks_no_claim: WIPED_TWICE,
    a_replica_replaced_breaks_no_claim: REPLACE,
    more_replicas_break_no_claim: GROW,
    coordinators_with_different_goals_break_no_claim: RIVALS,
    #[ignore = "long: scripts/model.sh"]
    coordinators_with_one_goal_break_no_claim: ALLIES,
    #[ignore = "long: scripts/model.sh"]
    a_joint_phase_rolled_back_breaks_no_claim: ABORT,
    a_joint_phase_of_the_same_nodes_rolled_back_breaks_no_claim: ABORT_AGAIN,
    a_joint_phase_rolled_back_unseen_breaks_no_claim: ABORT_UNSEEN,
    a_joint_phase_rolled_back_by_two_breaks_no_claim: ABORT_TWICE,
    a_plan_outdated_breaks_no_claim: OUTDATE,
    a_new_owner_lost_breaks_no_claim: NEW_OWNER_WIPED,
    #[ignore = "long: scripts/model.sh"]
    a_new_owner_that_forgot_a_joint_phase_breaks_no_claim: FORGOTTEN_JOINT_PHASE,
    #[ignore = "long: scripts/model.sh"]
    an_owner_that_comes_back_breaks_no_claim: BACK,
    extends_over_a_change_break_no_claim: CARRY,
    extends_over_a_replacement_break_no_claim: REPLACE_CARRY,
    #[ignore = "minutes: scripts/model.sh"]
    extends_over_a_replacement_and_a_loss_break_no_claim: REPLACE_CARRY_WIPED,
    vanishing_entries_break_no_continuity: CARRY_VANISH,
    proposers_decide_one_document: PAXOS,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    a_voter_lost_breaks_no_claim: PAXOS_WIPE,
    #[ignore = "long: scripts/model.sh; the mutants of this scenario are not ignored"]
    a_voter_that_becomes_another_breaks_no_claim: PAXOS_RESYNC,
}
