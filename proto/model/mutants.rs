//! The same worlds with one safeguard removed: each must break a claim, or the
//! scenario proves nothing about that safeguard.
//!
//! Some rules make no difference in any world, as long as clocks are within their
//! bounds. One is that KEPT does not vouch under another nonce: the end of the old
//! lease guards the same, and the rule is tested with the machines. Others are the
//! final status check of a new start, and that it quarantines members that kept
//! their data: a view with nonces that no member has is void, and kept entries still
//! block the key. Reusing a lease during its extend (I3) would only lose a healed entry.

use std::time::Instant;

use stateright::{Checker, HasDiscoveries, Model};

use crate::engine::scenario::{Mutant, Scenario};
use crate::engine::world::Explored;
use crate::scenarios::addresses::{
    MOVED_AND_BUSY, MOVED_AND_SLOW, OUTDATED_ALIAS, OUTDATED_PASSWORD,
};
use crate::scenarios::changes::{
    ABORT_AGAIN, ABORT_TWICE, ABORT_UNSEEN, ABORT_VOTE, CARRY, CARRY_VANISH, FORGOTTEN_JOINT_PHASE,
    GROW, HANDOVER, NEW_OWNER_WIPED, OUT_OF_REACH, OUT_OF_REACH_BRIEFLY, OUT_OF_REACH_OF_FOUR,
    OUTDATE, OVERLAP, OWNER_RESYNCED, OWNER_WIPED, OWNER_WIPED_LONGER, PAXOS, PAXOS_RESYNC,
    PAXOS_WIPE, RAISED, RENEWED, REPLACE, REPLACE_CARRY, REPLICA_WIPED, RIVALS, SHRINK, SHRUNK,
    WIPED_TWICE,
};
use crate::scenarios::dead_shards::{
    NEW_EPOCH_WHILE_OUT, OUT_AND_BACK, SHORT_LIVES_TAKE_OUT, TAKEN_OUT_BRIEFLY,
};
use crate::scenarios::deployments::{
    DURABLE, EMPTY_MEMBER_OF_TWO, FAILBACK, FAILOVER, FAILOVER_AND_LOSS, FAILOVER_CONFIRMED,
    FAILOVER_OF_ONE, FORCED_START, LARGER_FILE, OLD_SNAPSHOT, ONE_URL, ONE_URL_ALONE,
    REPLACED_AND_FORGOTTEN, RETIRED_URL, SHORT_LIVES, SLOW_CLOCK, SLOW_CLOCKS, STALE_FILE,
    STALE_FILE_ALONE, STALLED_LEADER,
};
use crate::scenarios::forgotten::{APART, CONFIGURED, FLUSHED, PROMOTED, RIVAL_NEWCOMERS};
use crate::scenarios::grace::{GRACE, GRACE_OF_THREE};
use crate::scenarios::interrupted_forces::{
    FORCE_IN_CHANGE, FORCE_WITH_LEAVING_FILE, FORCE_WITH_NEWER_FILE, FORCE_WITH_PARTIAL_FILES,
    OUTDATED_FORCE,
};
use crate::scenarios::locking::{
    CUT_OFF, EXTENDS, FORCED, FORCED_LATE_GRANT, FORCED_SLOW, LATE, LENGTHS, OVERTAKING, QUORUM,
    REINITIALIZE, REINITIALIZE_THREE, RESTART, RESYNC, RESYNC_THREE, SINGLE, VANISH, VIEWS, WIPE,
};
use crate::scenarios::losses::{
    FORCE_OR_RESTART, LOST_AFTER_CHANGE, LOST_IN_CHANGE, NEVER_STUCK, OWNER_LAST, OWNER_LEFT,
    OWNER_LOST, REPLICAS_LOST, RIVAL_STARTS, RIVAL_VIEWS,
};
use crate::scenarios::lowered_epochs::{
    EARLIER_SNAPSHOT, OLD_VIEW_RETURNS, RESTARTED_AFTER_RAISE, RESUMED_WITH_FEWER_NODES,
    RESUMED_WITH_OTHER_PREFIX, RESUMED_WITH_SHORTER_TTL, RESUMED_WITHOUT_WAIT,
};
use crate::scenarios::mid_extend::MID_EXTEND;
use crate::scenarios::missed_changes::{
    FORCED_AFTER_MISSED_CHANGE, FORCED_WITHOUT_VIEW, LOST_DURING_CONNECT, MISSED_CHANGE,
    OUTDATED_COORDINATOR, OUTDATED_QUARANTINE, OUTDATED_RIVAL, OUTDATED_SINGLE_NODE,
    REFERRED_DURING_CONNECT, REJOINING, SNAPSHOT_DURING_CONNECT,
};
use crate::scenarios::pipelined::{PARTS, PARTS_VIEWS};
use crate::scenarios::restarts::RESTARTS;
use crate::scenarios::retained::{
    RETAINED, RETAINED_ASLEEP, RETAINED_OF_THREE, RETAINED_READ, RETAINED_VIEWS,
};
use crate::scenarios::sealed::{SEALED, SEALED_RIVALS, STEPPED};
use crate::scenarios::shared::{
    DOWNGRADE, READ_EXTENDS_OF_THREE, READ_WRITE, READ_WRITE_OF_THREE, READERS,
};
use crate::scenarios::shared_servers::{
    CONTINUED, CONTINUED_BY_VOTE, CONTINUED_FROM_SNAPSHOT, CONTINUING_FILE, EVICTED,
};
use crate::scenarios::spares::{
    OUTDATED_SPARE, QUARANTINED_SPARE, REFUSING_SPARE, SPARE_WITH_ROUTER,
};
use crate::scenarios::transferred::{
    ADOPTED_AGAIN, ADOPTED_IN_OVERLAP, HANDED, HANDED_OF_THREE, RESTORED_VIEWS,
};

fn is_caught(mutant: Mutant, scenario: Scenario) {
    let begun = Instant::now();
    let name = scenario.name;
    let mutated = Scenario {
        mutant: Some(mutant),
        ..scenario
    };
    let checker = Explored::new(mutated)
        .checker()
        .finish_when(HasDiscoveries::AnyFailures)
        // Meets a violation among fewer states than a search by breadth.
        .spawn_dfs()
        .join();
    let claims = checker.model().properties().into_iter();
    let broken = claims
        .filter(|claim| claim.expectation.discovery_is_failure())
        .find_map(|claim| Some((claim.name, checker.discovery(claim.name)?)));
    let Some((claim, path)) = broken else {
        panic!("{mutant:?} survives in \"{name}\"");
    };
    println!(
        "{:20} {name:40} breaks {claim:20} in {:>2} steps, {:>8} states {:>5.1} s",
        format!("{mutant:?}"),
        path.into_actions().len(),
        checker.unique_state_count(),
        begun.elapsed().as_secs_f64(),
    );
}

macro_rules! each_is_caught {
    ($kind:ident; $($(#[$attribute:meta])* $test:ident: $mutant:ident in $scenario:expr,)*) => {
        $(#[test]
        $(#[$attribute])*
        fn $test() {
            is_caught($kind::$mutant, $scenario);
            println!("caught: {}", stringify!($test));
        })*
    };
}

each_is_caught! { Mutant;
    without_view_check: NoViewCheck in VIEWS,
    with_views_mixed: MixedViews in VIEWS,
    without_confirmation: NoConfirmation in CUT_OFF,
    without_write_back: NoWriteBack in QUORUM,
    with_write_back_under_any_token: WriteBackAnyToken in VANISH,
    without_epoch_in_the_fence: NoEpochInFence in REINITIALIZE,
    with_an_extend_after_the_lapse: ExtendAfterLapse in SINGLE,
    with_an_extend_after_the_lapse_of_a_quorum: ExtendAfterLapse in EXTENDS,
    with_an_extend_that_shortens: ExtendShortens in LENGTHS,
    with_one_token_per_client: TokenPerClient in OVERTAKING,
    with_tokens_that_two_clients_draw: ForkedTokens in SINGLE,
    with_tokens_that_two_clients_of_three_draw: ForkedTokens in QUORUM,
    with_ballots_that_two_proposers_draw: ForkedBallots in PAXOS,
    with_a_release_that_overtakes: ReleaseOvertakes in LATE,
    with_silent_nodes_that_are_not_released: SilentForgotten in LATE,
    with_an_entry_that_is_made_behind_its_release: LateEntryStays in MID_EXTEND,
    with_a_renewed_entry_that_is_released_twice: KeptEntryReleased in MID_EXTEND,
    with_a_lapsed_lease_that_is_not_released: LapseUnreleased in MID_EXTEND,
    with_an_attempt_that_asks_nobody_else: RestUnasked in OVERLAP,
    with_a_recreated_cluster_one_tick_early: ShortWait in REINITIALIZE,
    #[ignore = "long: scripts/model.sh; the same safeguard is removed from a smaller world"]
    with_a_cut_off_owner_one_tick_early: ShortWait in CUT_OFF,
    with_a_stamp_that_survives_a_restart: StampSurvives in RESTART,
    with_a_stamp_that_survives_a_wipe: StampSurvives in WIPE,
    with_the_eviction_check_ahead_of_the_grant: EvictionCheckedAhead in EVICTED,
    with_the_setting_of_a_file_over_the_clusters: OwnSettingApplies in CONTINUING_FILE,
    continuing_without_the_bootstrap: StampSurvives in CONTINUED,
    continuing_without_the_readmission: NoQuarantine in CONTINUED_BY_VOTE,
    continuing_without_the_epoch_in_the_fence: NoEpochInFence in CONTINUED_FROM_SNAPSHOT,
    without_a_recheck_at_an_owner: IdentityOnce in RESYNC,
    #[ignore = "long: scripts/model.sh; the same safeguard is removed from a smaller world"]
    without_a_recheck_at_a_replica: IdentityOnce in RESYNC_THREE,
    without_a_recheck_in_a_change: IdentityOnce in OWNER_RESYNCED,
    #[ignore = "long: scripts/model.sh; the same safeguard is removed from a smaller world"]
    without_a_recheck_at_a_voter: IdentityOnce in PAXOS_RESYNC,
    #[ignore = "long: scripts/model.sh; the same safeguard is removed from a smaller world"]
    with_a_resynced_owner_back_at_once: NoQuarantineWait in OWNER_RESYNCED,
    with_a_grant_that_counts_twice: DoubleVote in QUORUM,
    without_view_check_in_a_change: NoViewCheck in HANDOVER,
    without_view_check_in_a_renewed_epoch: NoViewCheck in RENEWED,
    without_view_check_in_a_raised_epoch: NoViewCheck in RAISED,
    without_view_check_in_a_recreated_cluster: NoViewCheck in REINITIALIZE_THREE,
    without_a_joint_phase: NoJointPhase in HANDOVER,
    without_a_joint_phase_of_three: NoJointPhase in REPLACE,
    without_a_joint_phase_under_extends: NoJointPhase in REPLACE_CARRY,
    with_groups_counted_together: GroupsCountedTogether in GROW,
    without_a_wait_in_the_joint_phase: NoJointPhaseWait in HANDOVER,
    #[ignore = "long: scripts/model.sh; the same safeguard is removed from a smaller world"]
    without_a_wait_for_what_a_new_owner_forgot: NoJointPhaseWait in FORGOTTEN_JOINT_PHASE,
    with_a_joint_phase_one_tick_early: ShortJointPhaseWait in SHRINK,
    without_the_view_lease_in_the_wait: NoViewLeaseWait in OUT_OF_REACH_BRIEFLY,
    #[ignore = "long: scripts/model.sh; the same safeguard is removed from a smaller world"]
    without_the_view_lease_for_dead_shards: NoViewLeaseWait in TAKEN_OUT_BRIEFLY,
    without_a_wait_for_dead_shards: NoJointPhaseWait in OUT_AND_BACK,
    with_dead_shards_forgotten: OutForgotten in NEW_EPOCH_WHILE_OUT,
    without_confirmation_in_a_change: NoConfirmation in OUT_OF_REACH,
    with_a_third_that_confirms: FewConfirm in OUT_OF_REACH,
    with_a_quarter_that_confirms: FewConfirm in OUT_OF_REACH_OF_FOUR,
    with_the_shorter_ttl_waited: ShorterTtlWaited in SHRINK,
    with_the_longer_ttl_granted: LongerTtlGranted in SHRUNK,
    without_a_wait_before_a_return: NoQuarantineWait in OWNER_WIPED,
    #[ignore = "long: scripts/model.sh; the same safeguard is removed from a smaller world"]
    without_a_wait_before_a_return_of_three: NoQuarantineWait in REPLICA_WIPED,
    #[ignore = "long: scripts/model.sh; the same safeguard is removed from a smaller world"]
    with_a_return_one_tick_early: ShortQuarantineWait in OWNER_WIPED_LONGER,
    without_quarantine: NoQuarantine in OWNER_WIPED,
    without_quarantine_after_a_second_loss: NoQuarantine in WIPED_TWICE,
    without_quarantine_of_a_replica: NoQuarantine in REPLICA_WIPED,
    without_quarantine_of_a_new_owner: NoQuarantine in NEW_OWNER_WIPED,
    #[ignore = "long: scripts/model.sh; the same safeguard is removed from a smaller world"]
    without_a_nonce_in_adopt: NonceUnchecked in WIPED_TWICE,
    with_compare_and_set: CompareAndSet in RIVALS,
    with_compare_and_set_of_three: CompareAndSet in PAXOS,
    with_compare_and_set_among_resynced_voters: CompareAndSet in PAXOS_RESYNC,
    without_prepare: NoPrepare in PAXOS,
    with_a_promise_ignored: PromiseIgnored in PAXOS,
    with_an_accepted_view_ignored: AcceptedIgnored in PAXOS,
    with_an_accepted_view_ignored_after_a_loss: AcceptedIgnored in PAXOS_WIPE,
    with_an_accepted_view_ignored_on_the_way_back: AcceptedIgnored in ABORT_VOTE,
    with_an_abort_ignored: AbortIgnored in ABORT_AGAIN,
    with_an_abort_of_two_ignored: AbortIgnored in ABORT_TWICE,
    with_an_abort_ignored_that_was_not_seen: UnseenAbortIgnored in ABORT_UNSEEN,
    with_an_outdated_plan_begun: AbortIgnored in OUTDATE,
    with_made_for_kept: MadeVouches in CARRY_VANISH,
    with_made_for_kept_after_a_forced_release: MadeVouches in FORCED_SLOW,
    with_an_entry_healed_at_once: HealsAtOnce in FORCED_SLOW,
    with_an_entry_that_vouches_once_seen: SeenVouches in FORCED,
    with_a_late_grant_that_vouches_whatever_its_count: LateGrantVouches in FORCED_LATE_GRANT,
    with_the_new_group_first: NewGroupFirst in CARRY,
    with_a_bootstrap_one_tick_early: ShortBootstrapWait in OWNER_LOST,
    #[ignore = "long: scripts/model.sh; the same safeguard is removed from a smaller world"]
    with_a_bootstrap_of_replicas_one_tick_early: ShortBootstrapWait in REPLICAS_LOST,
    #[ignore = "minutes: scripts/model.sh"]
    with_the_longest_time_in_quarantine: LongestQuarantineCounts in OWNER_LAST,
    with_the_highest_data_age_of_all: LongestMemoryCounts in APART,
    with_the_data_age_of_nodes_that_have_served: MemoryOfServed in CONFIGURED,
    with_the_data_age_of_a_node_that_was_flushed: FlushIgnored in FLUSHED,
    with_the_data_age_of_a_node_that_was_a_replica: ReplicaIgnored in PROMOTED,
    with_the_data_age_of_a_time_before_the_quarantine: ShownBefore in RIVAL_NEWCOMERS,
    with_a_bootstrap_that_forgets_the_epochs: BootstrapBelow in OWNER_LOST,
    with_a_bootstrap_below_the_owner_s_epoch: BootstrapBelow in OWNER_LEFT,
    with_two_bootstraps_below_the_epochs: BootstrapBelow in RIVAL_STARTS,
    with_bootstraps_without_a_nonce_in_adopt: NonceUnchecked in RIVAL_VIEWS,
    without_a_bootstrap: NoBootstrap in NEVER_STUCK,
    with_parts_whose_view_was_not_read_ahead: NoReadAhead in PARTS_VIEWS,
    with_parts_whose_view_is_not_read_behind: NoReadBehind in PARTS_VIEWS,
    with_a_count_before_the_entry: CountBeforeSet in PARTS,
    with_a_lease_handed_over_after_its_end: HandOverLate in RETAINED_ASLEEP,
    with_one_fence_for_two_holders: FenceTwice in RETAINED,
    with_a_block_that_its_owner_alone_counts: BlockOfOwner in RETAINED_OF_THREE,
    with_a_lease_retained_too_long: RetainedTooLong in RETAINED,
    with_a_lease_retained_over_a_change_of_view: RetainedOverView in RETAINED_VIEWS,
    with_a_recall_that_releases_a_lease_in_use: RecalledInUse in RETAINED,
    with_a_reader_s_lease_kept_for_a_writer: SharedRetained in RETAINED_READ,
    with_a_reader_in_the_place_of_a_writer: ReaderDisplaces in READ_WRITE,
    with_a_writer_in_the_place_of_readers: WriterDisplaces in READ_WRITE,
    with_a_heal_over_a_writer: HealDisplaces in READ_EXTENDS_OF_THREE,
    with_readers_past_a_writer_that_waits: IntentIgnored in READ_WRITE,
    with_an_intent_that_stops_extends: IntentStopsExtend in READ_WRITE,
    with_a_release_of_all_readers: ReleaseOfAll in READERS,
    with_readers_that_take_no_count: ReaderTakesNoCount in READ_WRITE,
    without_write_back_for_readers: NoWriteBackOfReaders in READ_WRITE_OF_THREE,
    with_a_writer_that_learns_late_that_it_reads: DowngradedLate in DOWNGRADE,
    with_a_lease_held_on_after_it_was_handed_over: HoldsOn in HANDED,
    with_a_lease_adopted_after_its_end: AdoptsFree in HANDED,
    with_a_lease_of_three_adopted_after_its_end: AdoptsFree in HANDED_OF_THREE,
    with_a_lease_given_back_after_its_end: GivesBackFree in HANDED,
    with_an_adoption_that_extends_nothing: NoWriteBack in HANDED,
    with_a_restore_that_needs_its_view: RestoreNeedsView in RESTORED_VIEWS,
    with_a_restore_that_the_new_group_prevents: NewGroupPreventsRestore in ADOPTED_AGAIN,
    with_an_adoption_that_skips_a_new_replica: NewReplicaNotSwapped in ADOPTED_IN_OVERLAP,
    with_two_adopters_of_one_lease: SwapsAnyToken in HANDED,
    with_the_fence_of_the_holder_before: FenceKept in HANDED,
    with_a_lease_that_counts_on_its_grace: GraceCounts in GRACE,
    with_a_lease_released_in_its_grace: ReleasedInGrace in GRACE,
    with_a_lease_of_three_released_in_its_grace: ReleasedInGrace in GRACE_OF_THREE,
    with_the_next_restart_too_early: SettledEarly in RESTARTS,
    with_a_sealed_node_that_serves: SealedServes in SEALED,
    with_a_seal_that_counts_for_any_nonce: AnySealCounts in SEALED,
    #[ignore = "minutes: scripts/model.sh"]
    with_a_seal_that_counts_for_any_nonce_of_two: AnySealCounts in SEALED_RIVALS,
    with_a_seal_without_a_nonce: SealWithoutNonce in SEALED,
    with_a_sealed_node_back_under_its_nonce: SameNonceAgain in SEALED,
    with_a_clock_that_is_stepped_during_a_restart: StepIgnored in STEPPED,
    with_a_step_that_was_seen_before_the_restart: SeenStepIgnored in STEPPED,
    without_an_exclusion: NoExclusion in FAILOVER,
    with_an_exclusion_that_few_serve: ExclusionUnserved in FAILOVER,
    with_credit_for_the_time_before_the_exclusion: TimerStartedEarly in SHORT_LIVES,
    with_credit_for_the_time_before_the_joint_phase: TimerStartedEarly in SHORT_LIVES_TAKE_OUT,
    with_a_quarantine_that_one_clock_ends: OneClockCredited in SHORT_LIVES,
    with_a_joint_phase_that_one_clock_ends: OneClockCredited in SHORT_LIVES_TAKE_OUT,
    without_the_view_lease_after_an_exclusion: NoViewLeaseAfterExclusion in FAILOVER_CONFIRMED,
    without_the_view_lease_in_a_restart: NoViewLeaseInRestart in FAILOVER_AND_LOSS,
    without_the_view_lease_in_a_first_start: NoViewLeaseInFirstStart in REPLACED_AND_FORGOTTEN,
    with_a_replaced_server_left_running: ReplacedIgnored in FAILOVER_OF_ONE,
    without_a_new_wait_after_a_failback: FailbackIgnored in FAILBACK,
    without_a_new_wait_for_a_spare: SpareQuarantineCounts in QUARANTINED_SPARE,
    with_a_record_that_hides_a_spare: SpareRecordCounts in SPARE_WITH_ROUTER,
    with_a_spares_view_kept: SpareViewKept in OUTDATED_SPARE,
    with_a_join_under_an_earlier_nonce: EarlierNonceJoins in REFUSING_SPARE,
    with_a_stored_wait_ignored: RecordIgnored in STALE_FILE,
    with_a_stored_member_count_ignored: RecordIgnored in ONE_URL,
    with_a_rival_record_followed: RivalRecordFollowed in STALLED_LEADER,
    with_an_empty_member_ignored: EmptyMemberIgnored in EMPTY_MEMBER_OF_TWO,
    with_a_stored_max_ttl_ignored: StoredViewIgnored in STALE_FILE_ALONE,
    with_stored_members_ignored: StoredViewIgnored in ONE_URL_ALONE,
    with_the_view_of_a_retired_server_ignored: StoredViewIgnored in RETIRED_URL,
    with_added_nodes_that_adopt_first: AddedNodesAdoptFirst in LARGER_FILE,
    with_nodes_missing_from_a_snapshot_that_adopt_first: AddedNodesAdoptFirst in OLD_SNAPSHOT,
    without_the_view_lease_in_a_forced_start: NoViewLeaseInRestart in FORCED_START,
    with_the_epoch_of_one_slow_clock: SlowestClock in SLOW_CLOCK,
    with_the_epoch_of_slow_clocks: SlowestClock in SLOW_CLOCKS,
    with_joining_nodes_left_running: JoiningNodesIgnored in LOST_IN_CHANGE,
    with_an_accepted_change_ignored: JoiningNodesIgnored in LOST_AFTER_CHANGE,
    with_a_stricter_view_overwritten: StricterViewOverwritten in RESUMED_WITHOUT_WAIT,
    with_an_accepted_epoch_forgotten: AcceptedEpochForgotten in RESTARTED_AFTER_RAISE,
    with_a_referral_during_a_connect_preferred: ViewForgotten in REFERRED_DURING_CONNECT,
    with_a_snapshot_during_a_connect_preferred: ViewForgotten in SNAPSHOT_DURING_CONNECT,
    with_a_foreign_ttl_ignored: ForeignViewIgnored in RESUMED_WITH_SHORTER_TTL,
    with_foreign_members_ignored: ForeignViewIgnored in RESUMED_WITH_FEWER_NODES,
    with_a_foreign_prefix_ignored: ForeignViewIgnored in RESUMED_WITH_OTHER_PREFIX,
    with_an_old_view_restarted_early: ShortBootstrapWait in OLD_VIEW_RETURNS,
    with_the_higher_epoch_preferred: HigherEpochPreferred in EARLIER_SNAPSHOT,
    with_a_joining_node_without_the_view: StoredViewIgnored in REJOINING,
    with_a_force_finished_in_parts: RecordIgnored in FORCE_WITH_PARTIAL_FILES,
    with_a_force_finished_on_a_leaving_node: RemainingNodesUncounted in FORCE_WITH_LEAVING_FILE,
    with_a_force_finished_beside_a_leaving_node: LeavingNodesIgnored in FORCE_IN_CHANGE,
    with_an_outdated_force_that_ignores_records: RecordIgnored in OUTDATED_FORCE,
    with_an_outdated_force_left_alone: ForcedRecordKept in OUTDATED_FORCE,
    with_a_force_that_ignores_its_file: ConfiguredTimesIgnored in FORCE_WITH_NEWER_FILE,
    with_a_view_forgotten_during_a_connect: ViewForgotten in LOST_DURING_CONNECT,
    with_an_outdated_coordinators_view_stored: LaterViewOverwritten in OUTDATED_COORDINATOR,
    with_a_wait_on_an_outdated_views_members: OnlyMembersAwaited in OUTDATED_QUARANTINE,
    with_an_outdated_rival_adopted_in_any_order: ConfiguredNodesIgnored in OUTDATED_RIVAL,
    with_an_outdated_single_nodes_wait: ConfiguredNodesIgnored in OUTDATED_SINGLE_NODE,
    with_an_outdated_alias_trusted: AliasTrusted in OUTDATED_ALIAS,
    with_a_refusal_taken_for_silence: RefusalTakenForSilence in OUTDATED_PASSWORD,
    with_a_slow_moved_node_skipped: NonMembersSkipped in MOVED_AND_SLOW,
    with_a_busy_moved_node_skipped: NonMembersSkipped in MOVED_AND_BUSY,
    with_the_record_of_a_force_ignored: RecordIgnored in FORCED_WITHOUT_VIEW,
    with_an_unreachable_node_ignored: UnreachableNodesIgnored in MISSED_CHANGE,
    with_a_force_that_ignores_a_stored_view: StoredViewIgnored in FORCED_AFTER_MISSED_CHANGE,
    with_a_force_and_a_restart_in_any_order: AddedNodesAdoptFirst in FORCE_OR_RESTART,
    with_a_restamp_after_lost_writes: RestampAfterLoss in DURABLE,
}

/// Mutants of the world of semaphores.
mod permits {
    use crate::components::permits::{
        PERMITS, PERMITS_FEWER, PERMITS_OF_THREE, PermitMutant, is_caught,
    };

    each_is_caught! { PermitMutant;
        with_permits_that_each_node_chooses: ChosenApart in PERMITS_OF_THREE,
        with_the_number_of_permits_of_another_view: LimitOfBefore in PERMITS_FEWER,
        with_permits_that_are_granted_in_part: GrantedInPart in PERMITS,
        with_a_release_of_another_permit: ReleaseOfFirst in PERMITS,
        with_a_release_that_reads_too_few_permits: ReleaseOfFewer in PERMITS,
        with_a_request_for_permits_that_is_sent_twice: SentTwice in PERMITS,
    }
}

/// Mutants of a router's own permit limits.
mod own_limits {
    use crate::components::own_limits::{Mutant, SAME_PREFIX, SHORTER_PREFIX, is_caught};

    each_is_caught! { Mutant;
        with_the_limit_of_a_shorter_prefix: InheritedLimitCounts in SHORTER_PREFIX,
        with_calls_before_the_addition: PendingIgnored in SHORTER_PREFIX,
        with_the_higher_limit_of_the_first_process: LossIgnored in SAME_PREFIX,
    }
}

/// Mutants of the changes that take no joint phase.
mod additions {
    use crate::components::additions::{
        HIDDEN_LIMIT, LOWER_LIMIT, Mutant, READERS_FORBIDDEN, is_caught,
    };

    each_is_caught! { Mutant;
        with_a_lower_limit_at_once: AnyChangeAdds in LOWER_LIMIT,
        with_readers_forbidden_at_once: AnyChangeAdds in READERS_FORBIDDEN,
        with_a_longer_prefix_that_hides_a_higher_limit: EntriesCompared in HIDDEN_LIMIT,
    }
}

/// Mutants of the check for an evicted fence counter.
mod evicted_counters {
    use crate::components::evicted_counters::{EVICTED_COUNTER, Mutant, is_caught};

    each_is_caught! { Mutant;
        with_any_count_accepted: GrantUnchecked in EVICTED_COUNTER,
        with_only_earlier_grants_compared: OwnGrantsCompared in EVICTED_COUNTER,
    }
}

/// Mutants of the world of parallel seals.
mod sealers {
    use crate::components::sealers::{PARALLEL_SEALS, SealMutant, is_caught};

    each_is_caught! { SealMutant;
        with_a_promise_of_the_sealed_node_only: OwnPromiseOnly in PARALLEL_SEALS,
        with_a_seal_under_a_preempted_ballot: SealIgnoresPromise in PARALLEL_SEALS,
    }
}

/// Mutants of the wait queue.
mod wait_queue {
    use crate::components::wait_queue::{Mutant, WAIT_QUEUE, is_caught};

    each_is_caught! { Mutant;
        without_waking_the_next_waiter: NoPromotion in WAIT_QUEUE,
        without_evicting_a_stalled_head: NoEviction in WAIT_QUEUE,
        with_every_waiter_competing: PositionIgnored in WAIT_QUEUE,
    with_a_place_that_ends_with_its_call: PlaceLost in WAIT_QUEUE,
    }
}

/// Mutants of probes that operations share.
mod shared_probes {
    use crate::components::shared_probes::{Mutant, SHARED_PROBES, is_caught};

    each_is_caught! { Mutant;
        with_a_probe_dated_by_its_last_operation: JoinerTimeCounts in SHARED_PROBES,
        with_a_probe_of_any_age: OldProbeJoined in SHARED_PROBES,
        with_a_probe_that_outlasts_its_operation: LongerProbeJoined in SHARED_PROBES,
    }
}

/// Mutants of the minimum hold time.
mod minimum_holds {
    use crate::components::minimum_holds::{LONG_HOLD, Mutant, SHORT_HOLD, is_caught};

    each_is_caught! { Mutant;
        with_the_expiry_of_the_last_renewal: KeepsExpiry in SHORT_HOLD,
        with_a_long_hold_ended_at_its_release: EndsAtRelease in LONG_HOLD,
        with_the_expiry_set_for_a_revoked_lease: ExpiresWhenRevoked in SHORT_HOLD,
    }
}

/// Mutants of renewals on a slow server.
mod slow_replies {
    use crate::components::slow_replies::{Mutant, SLOW_SERVER, STALLED_SERVER, is_caught};

    each_is_caught! { Mutant;
        with_a_slow_reply_discarded: DiscardsLateSuccess in SLOW_SERVER,
        with_a_renewal_timed_from_the_reply: RenewsFromReply in SLOW_SERVER,
        with_validity_counted_from_the_reply: ValidFromReply in STALLED_SERVER,
    }
}

/// Mutants of calls for many keys.
mod many_keys {
    use crate::components::many_keys::{Mutant, RACING_SEARCHES, WAITING_SETS, is_caught};

    each_is_caught! { Mutant;
        with_a_search_that_locks_more_than_it_needs: LocksSurplus in RACING_SEARCHES,
        with_later_keys_kept_during_a_wait: KeepsLaterKeys in WAITING_SETS,
    }
}

/// Mutants of a fenced write whose fence key is gone.
mod missing_fences {
    use crate::components::missing_fences::{MISSING_FENCES, Mutant, is_caught};

    each_is_caught! { Mutant;
        with_a_missing_fence_key_that_accepts_every_write: MissingFenceAccepts in MISSING_FENCES,
        with_the_loss_read_when_a_write_is_prepared: LossReadEarly in MISSING_FENCES,
    }
}

/// Mutants of simultaneous try-locks.
mod split_votes {
    use crate::components::split_votes::{Mutant, SPLIT_VOTES, is_caught};

    each_is_caught! { Mutant;
        with_any_refusal_taken_for_a_holder: SplitReportedAsHeld in SPLIT_VOTES,
        with_holders_told_apart_by_label: LabelsCompared in SPLIT_VOTES,
    }
}

/// Mutants of the confirmation of a contended grant.
mod bare_majority {
    use crate::components::bare_majority::{BARE_MAJORITY, Mutant, is_caught};

    each_is_caught! { Mutant;
        with_one_try_at_a_blocked_node: BlockedNodeForgotten in BARE_MAJORITY,
        with_a_healed_entry_left_unconfirmed: HealUnconfirmed in BARE_MAJORITY,
    }
}

/// Mutants of a call for several permits among smaller ones.
mod large_calls {
    use crate::components::large_calls::{
        IGNORED_CLAIMS, LARGE_CALL, LONG_JOBS, Mutant, NESTED_CALLS, is_caught,
    };

    each_is_caught! { Mutant;
        with_a_large_call_that_is_never_passed: NeverPassed in LARGE_CALL,
        with_a_large_call_that_makes_no_claim: NeverClaims in LARGE_CALL,
        with_a_claim_that_never_grows: ClaimNeverGrows in LONG_JOBS,
        with_a_claim_that_never_ends: EndlessClaim in NESTED_CALLS,
        with_new_jobs_that_pass_as_early_as_nested_calls: NewJobsPassEarly in NESTED_CALLS,
        with_an_ignored_claim_that_is_never_withdrawn: NeverWithdrawn in IGNORED_CLAIMS,
    }
}

/// Mutants of waiters near their deadlines.
mod late_waiters {
    use crate::components::late_waiters::{LATE_WAITERS, Mutant, is_caught};

    each_is_caught! { Mutant;
        with_a_race_for_every_release: AlwaysRaces in LATE_WAITERS,
    }
}

/// Mutants of the views' ranges of fences.
mod fence_ranges {
    use crate::components::fence_ranges::*;

    each_is_caught! { Mutant;
        without_a_clock: NoClock in SKEWED,
        with_a_clock_from_zero: NoOffset in UPGRADE,
        with_a_fixed_size: FixedSize in RAPID_CHANGES,
        with_the_whole_age: WholeAge in FAST_TIMER,
        with_the_age_of_the_process: AgeOfProcess in RAPID_CHANGES,
        without_a_wait_before_a_vote: NoPacing in RAPID_CHANGES,
        without_a_wait_before_a_bootstrap: NoBootstrapPacing in RAPID_FLUSHES,
        with_the_floor_of_a_vote_from_the_clock: FloorFromClock in NO_CLOCKS,
        without_a_bound_on_counters: NoBound in NO_CLOCKS,
        with_the_known_range_ignored: KnownEndIgnored in REMEMBERED,
        with_a_bootstrap_in_the_old_format: OldFormatKept in UPGRADE,
        with_an_old_format_above_the_clock: NoCrossing in FLAPPING_OLD,
        with_only_epochs_compared: OnlyEpochsCompared in REMEMBERED_BY_ROUTER,
        with_a_raise_that_earns_too: RaiseEarns in RAISED_TO_CLOCK,
    }
}

/// Mutants of addresses that move to a new primary.
mod address_checks {
    use crate::components::address_checks::{DEFAULTS, Mutant, is_caught};

    each_is_caught! { Mutant;
        with_use_ignored: UseIgnored in DEFAULTS,
        without_confirmation: NoConfirmation in DEFAULTS,
        with_a_failed_check_leaving: FailureLeaves in DEFAULTS,
        with_a_former_primary_left_serving: FailbackUnchecked in DEFAULTS,
        with_another_member_stopped: AnyEarlierViewStopped in DEFAULTS,
    }
}

/// Mutants of the proof that a server is still the primary.
mod proofs {
    use crate::components::proofs::*;

    each_is_caught! { Mutant;
        without_a_proof: NoProof in SENTINEL_PARTITION,
        without_a_limit_on_the_lease: NoLeaseLimit in SENTINEL_PARTITION,
        with_the_lag_as_a_proof: LagProves in FROZEN_PRIMARY,
        without_a_stored_number_of_replicas: ReplicasNotStored in SECOND_REPLICA,
        without_a_stored_silence: SilenceNotStored in ADDRESS_PARTITION,
        with_a_silence_ignored: SilenceIgnored in ADDRESS_PARTITION,
        with_a_replica_that_has_reattached: SyncsIgnored in SENTINEL_FAILBACK,
        with_fewer_replicas_at_once: FewerAtOnce in ADDRESS_MOVES,
        with_an_unseen_replica_ignored: FewerAtOnce in UNSEEN_REPLICA,
        without_a_stored_number_of_sentinels: SentinelsNotStored in RESET_SENTINEL,
        with_an_older_replica_as_the_replacement: OlderReplaces in ADDRESS_WITH_TWO_REPLICAS,
        without_a_stored_silence_under_sentinel: SilenceOnlyByAddress in HIDDEN_SENTINELS,
        with_one_sentinel: OneSentinel in SENTINEL_PARTITION,
        with_sentinels_of_two_epochs: MixedEpochs in SENTINEL_FAILBACK,
        with_a_quarantine_by_half: HalfQuarantines in EVEN_SENTINELS,
        with_a_higher_epoch_ignored: EpochIgnored in SENTINEL_FAILBACK,
        with_a_return_without_a_wait: ReturnsWithoutWait in ADDRESS_FAILBACK,
        with_a_close_that_ends_a_silence: CloseEndsSilence in SHORT_PARTITION_HEALS,
        with_the_default_timeout_assumed: TimeoutAssumed in SHORT_TIMEOUT,
        with_a_long_proof_after_the_address_has_moved: NoLapse in ADDRESS_MOVES,
    }
}

/// Mutants of identity checks that clients share.
mod shared_checks {
    use crate::components::shared_checks::{Mutant, SHARED_CHECK, is_caught};

    each_is_caught! { Mutant;
        with_the_age_of_a_shared_check_ignored: AgeIgnored in SHARED_CHECK,
        with_a_shared_check_after_a_push: DoubtRemoved in SHARED_CHECK,
    }
}

/// Mutants of the rules for automatic failover.
mod failure_detectors {
    use crate::components::failure_detectors::{DETECTORS, Mutant, is_caught};

    each_is_caught! { Mutant;
        without_a_veto: NoVeto in DETECTORS,
        without_vouching: NoVouching in DETECTORS,
        without_a_rate_limit: NoRateLimit in DETECTORS,
        with_an_early_return: ReturnsEarly in DETECTORS,
        with_only_the_proposer_finishing: OnlyProposerFinishes in DETECTORS,
    }
}

/// Mutants of work whose lease is lost.
mod stopping_work {
    use crate::components::stopping_work::*;

    each_is_caught! { Mutant;
        with_a_release_at_the_loss: ReleasedAtLoss in STOPPING,
        with_a_release_at_max_hold: ReleasedAtLoss in STOPPING_AT_MAX_HOLD,
        with_a_release_after_a_late_reply: ReleasedByLateReply in STOPPING,
        with_a_stop_that_counts_from_the_notice: StopCountsFromNotice in STOPPING,
        with_too_much_time_to_stop: StopsTooLate in STOPPING,
        with_a_key_that_outlasts_its_work: StopUnnoticed in STOPPING,
        without_a_limit_after_a_short_extend: NoStopLimit in STOPPING_AFTER_SHORT_EXTEND,
        without_a_limit_at_max_ttl: NoStopLimit in STOPPING_AT_MAX_TTL,
        whatever_the_age_of_the_proof: StopIgnoresProof in STOPPING_WITH_OLD_PROOF,
        at_the_cost_of_the_lease: StopTimeShortensLease in STOPPING_WITH_OLD_PROOF,
    }
}
