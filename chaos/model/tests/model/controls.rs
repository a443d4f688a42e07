//! Negative controls: disabling any safeguard must give a counterexample for the expected predicate. Otherwise the model cannot
//! detect that failure.
//!
//! These less obvious rules prove necessary:
//!
//! * A deadline that was armed for an older epoch does not cover a newer one.
//! * A freeze for an older epoch must not prevent the member that the state names from being promoted again
//!   (`agent/core/tests/protocol/failover.rs`).
//! * A member's view of the sync set must not go back when its agent restarts (`view-never-goes-back`). Raft's state can
//!   briefly go back, because it is applied before it is flushed. The member record therefore keeps the newest version that the
//!   member has acted on (`agent/core/tests/protocol/recloning.rs`). The simulation restarts agents on such older states.
//!
//! Three more rules concern acknowledgements from memory (`--memory`):
//!
//! * A rebooted member checks its own position at its promotion, because it may have been selected before.
//! * It counts again only with a position that was read after the reboot.
//! * If a candidate reboots after its reply, a minimum position that is committed meanwhile must not erase that fact.

use regent_model::{Limits, Safeguard, Safeguards, check};

/// Enough for every counterexample here.
const MAX_STATES: usize = 1_000_000;

const LOST_WRITE: &str = "no_acknowledged_write_is_lost";
const TWO_WRITERS: &str = "one_writer";
const UNFENCED: &str = "the_old_epoch_is_fenced";
const STUCK: &str = "can_become_well_again";
const BOTH_CONTINUE: &str = "at_most_one_side_continues";
const STALE_FENCER: &str = "a_stale_member_never_fences";
const ACK_OUTSIDE_SET: &str = "only_the_set_can_acknowledge";

fn assert_violates(safeguard: Safeguard, predicate: &str) {
    let limits = Limits { max_states: MAX_STATES, check_liveness: predicate == STUCK, log_every: None };
    let outcome = check(safeguard.part(), safeguard.bounds(), Safeguards::ALL.without(safeguard), limits);
    let violation = outcome.violation.unwrap_or_else(|| panic!("{safeguard:?}: nothing found in {} states", outcome.states));
    let trace: Vec<String> = violation.trace.iter().map(|(action, state)| format!("{action}\n    {state}")).collect();
    assert_eq!(violation.predicate, predicate, "{safeguard:?}:\n{}", trace.join("\n"));
    assert!(trace.len() > 1, "{safeguard:?}: the initial state already violates the invariant");
}

macro_rules! controls {
    ($($name:ident: $safeguard:ident => $predicate:ident;)+) => {
        $(#[test] fn $name() { assert_violates(Safeguard::$safeguard, $predicate); })+

        #[test]
        fn every_safeguard_has_a_test_that_disables_it() {
            let tested = [$(Safeguard::$safeguard),+];
            let left: Vec<&Safeguard> = Safeguard::ALL.iter().filter(|safeguard| !tested.contains(safeguard)).collect();
            assert!(left.is_empty(), "no test: {left:?}");
        }
    };
}

controls! {
    // 1: a member breaks its freeze, the promise to stop receiving during a failover.
    freeze_lost_in_agent_restart_loses_a_write: FreezeIsDurable => LOST_WRITE;
    automatic_reconnect_while_frozen_loses_a_write: ServersStartDetached => LOST_WRITE;
    order_from_an_earlier_failover_attempt_loses_a_write: OrdersCarryBallots => LOST_WRITE;
    new_leader_unfreezing_before_its_first_commit_loses_a_write: OwnTermEntryFirst => LOST_WRITE;
    cancelling_failover_with_pending_promotion_loses_a_write: AwaitPendingPromotion => LOST_WRITE;
    forgotten_newest_epoch_allows_ack_outside_sync_set: NewestEpochIsDurable => ACK_OUTSIDE_SET;
    position_reported_before_receiver_stops_loses_a_write: StopThenReport => LOST_WRITE;
    reclone_while_frozen_loses_a_write: FrozenKeepsData => LOST_WRITE;
    // Found by this model: the only candidate stays frozen for an older epoch, and the failover waits forever.
    freeze_for_older_epoch_blocks_repromotion_of_the_primary: OldEpochFreezeIgnored => STUCK;
    // 2: the replicas that can acknowledge differ from those that a failover counts.
    ack_from_outside_the_sync_set_loses_a_write: OnlySyncSetAcknowledges => LOST_WRITE;
    shrinking_sync_set_in_raft_before_server_loses_a_write: ShrinkOnServerFirst => LOST_WRITE;
    freezing_only_a_sync_set_majority_allows_two_writers: RepliesOverlapAckQuorum => TWO_WRITERS;
    using_uncommitted_required_acks_loses_a_write: CommittedAcksCount => LOST_WRITE;
    repromotion_with_partial_sync_set_allows_ack_outside_it: RepromotionUsesFullSyncSet => ACK_OUTSIDE_SET;
    // 3: successive sync sets that share a member can still lose writes, unless a candidate must reach a recorded minimum
    // position.
    promotion_without_min_position_loses_a_write_in_next_failover: MinPositionAtPromotion => LOST_WRITE;
    candidate_below_min_position_loses_a_write: MinPositionRequired => LOST_WRITE;
    sync_set_change_without_min_position_loses_a_write: MinPositionAtSetSync => LOST_WRITE;
    min_position_read_before_sync_replication_is_on_loses_a_write: MinPositionAfterSyncWait => LOST_WRITE;
    unverified_sync_replication_loses_a_write: SyncWaitVerified => LOST_WRITE;
    // 4: sync set changes race with promotions or with the server's wait for replicas.
    promotion_that_ignores_sync_version_allows_two_writers: PromotionChecksVersion => TWO_WRITERS;
    releasing_commits_on_inherited_degraded_state_loses_a_write: OwnDegradedCommit => LOST_WRITE;
    acking_clients_before_raft_records_degraded_mode_loses_a_write: CommitThenRelease => LOST_WRITE;
    changing_sync_replication_with_pending_proposal_loses_a_write: OneChangeAtATime => LOST_WRITE;
    a_failover_while_degraded_makes_two_writers: DegradedRefusesFailover => TWO_WRITERS;
    accepting_writes_before_sync_replication_is_on_allows_two_writers: SyncWaitBeforeWrites => TWO_WRITERS;
    // 5: a primary resumes an epoch that it has vacated (given up).
    resuming_vacated_epoch_breaks_fencing: VacatedIsFinal => UNFENCED;
    vacated_epoch_lost_in_restart_breaks_fencing: VacatedIsDurable => UNFENCED;
    // 6: replies of members that must not be promoted.
    ignoring_nofailover_replies_loses_a_write: NofailoverRepliesCount => LOST_WRITE;
    // 7: members of the sync set lose data.
    recloning_a_sync_replica_loses_a_write: SyncReplicaKeepsData => LOST_WRITE;
    member_that_forgets_it_is_a_sync_replica_loses_a_write: SyncViewIsMonotonic => LOST_WRITE;
    member_removal_that_shrinks_the_sync_set_loses_a_write: RemovalKeepsSyncSet => LOST_WRITE;
    a_server_that_loses_what_it_acknowledged_loses_a_write: ReceivedIsDurable => LOST_WRITE;
    counting_rebooted_replica_loses_a_write: RebootedNotCounted => LOST_WRITE;
    counting_rebooted_replica_before_catch_up_loses_a_write: CatchUpAfterReboot => LOST_WRITE;
    min_position_read_before_reboot_loses_a_write: PositionAfterReboot => LOST_WRITE;
    candidate_rebooted_after_reply_loses_a_write: RecheckAfterReboot => LOST_WRITE;
    // 8: the leader's record of granted leases.
    new_leader_that_skips_lease_wait_breaks_fencing: NewLeaderWaits => UNFENCED;
    lease_wait_counted_from_candidacy_breaks_fencing: LeaseWaitFromElection => UNFENCED;
    reelected_leader_using_stale_grant_state_breaks_fencing: ReelectionResets => UNFENCED;
    new_leader_waiting_only_for_shortened_lease_breaks_fencing: LongestLeaseCounts => UNFENCED;
    grant_during_failover_breaks_fencing: NoGrantInFailover => UNFENCED;
    grant_without_quorum_round_breaks_fencing: MajorityConfirms => UNFENCED;
    quorum_round_before_request_breaks_fencing: RoundAfterRequest => UNFENCED;
    deadline_counted_from_reply_breaks_fencing: DeadlineFromSending => UNFENCED;
    late_grant_matched_to_newer_request_breaks_fencing: GrantMatchesRequest => UNFENCED;
    // 9: the lease expires between the agent's check and the server becoming writable.
    allowing_writes_before_supervisor_has_lease_deadline_breaks_fencing: DeadlineBeforeWrites => UNFENCED;
    // Found by this model: the supervisor keeps the deadline of a long lease, but the next epoch's lease is shorter.
    reusing_deadline_of_older_epoch_breaks_fencing: DeadlinePerEpoch => UNFENCED;
    // 10: clocks.
    clocks_that_drift_beyond_the_margin_leave_an_epoch_unfenced: ClocksWithinMargin => UNFENCED;
    // 11: fencing by suspending the server, and a sole voter's exemption from fencing.
    a_server_that_resumes_without_a_lease_outlives_its_epoch: ResumeNeedsLease => UNFENCED;
    the_lease_of_a_later_epoch_must_not_resume_a_server: ResumeInSameEpoch => UNFENCED;
    a_server_that_resumes_after_a_proposed_promotion_outlives_its_epoch: NoResumeAfterProposal => UNFENCED;
    a_former_sole_voter_that_is_never_fenced_outlives_its_epoch: FenceBeforeSecondVoter => UNFENCED;
    // 12: two members with power fencing.
    takeover_without_confirmation_splits_the_cluster: OffIsConfirmed => BOTH_CONTINUE;
    fencing_after_a_boot_splits_the_cluster: BootDisarms => BOTH_CONTINUE;
    arming_with_an_old_raft_log_splits_the_cluster: ArmingNeedsCurrentLog => BOTH_CONTINUE;
    arming_during_the_peers_takeover_splits_the_cluster: FencerArmsNobody => BOTH_CONTINUE;
    arming_that_outlives_unflushed_entries_splits_the_cluster: RestartDisarms => BOTH_CONTINUE;
    fencing_after_a_suspension_splits_the_cluster: PauseDisarms => BOTH_CONTINUE;
    takeover_after_giving_up_the_vote_splits_the_cluster: TakeoverRechecksVoters => BOTH_CONTINUE;
    ignoring_unapplied_entries_lets_a_stale_replica_fence: UnappliedEntriesCount => STALE_FENCER;
    // 13: `strict` mode, in which commits cannot stop waiting.
    joining_only_with_an_ack_blocks_two_healthy_members: JoinsWithoutAck => STUCK;
    readmission_by_a_restarted_agent_allows_ack_outside_sync_set: BarrierBeforeReadmission => ACK_OUTSIDE_SET;
    recloning_only_outside_the_sync_set_blocks_commits: ReclonesInsideSet => STUCK;
    unreported_reclone_inside_the_sync_set_loses_a_write: RecloneReportsLoss => LOST_WRITE;
}
