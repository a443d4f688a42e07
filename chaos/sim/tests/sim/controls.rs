//! Negative controls: disabling a safeguard must violate an invariant for some seed. So the simulation would detect its loss.

use regent_sim::{Control, Options, run};

/// The rarest violations occur in one seed of a thousand.
const MAX_SEEDS: u64 = 20_000;

/// Where the search starts. A known seed saves most of the search for a rare violation, until the simulation changes.
fn first_seed(control: Control) -> u64 {
    match control {
        Control::FloorDropped => 188,
        Control::ProofSkipped => 1454,
        Control::AcknowledgesOutsideTheSet => 272,
        Control::QuorumSkipped => 754,
        _ => 1,
    }
}

fn assert_detected(control: Control, invariants: &[&str]) {
    let found = (first_seed(control)..=MAX_SEEDS).find_map(|seed| {
        let options = Options { recovery_timeout: 0, ..Options::from_seed(seed).with_control(control) };
        run(options).violation.filter(|violation| invariants.contains(&violation.invariant))
    });
    assert!(found.is_some(), "{control:?} was not found in {MAX_SEEDS} seeds");
}

macro_rules! controls {
    ($($name:ident: $control:ident => $($invariant:literal)|+;)+) => {
        $(#[test] fn $name() { assert_detected(Control::$control, &[$($invariant),+]); })+

        #[test]
        fn every_detectable_negative_control_has_a_test() {
            let tested = [$(Control::$control),+];
            assert!(Control::DETECTED_BY_TESTS.iter().all(|control| tested.contains(control)));
        }
    };
}

controls! {
    ack_from_outside_the_sync_set_loses_a_write: AcknowledgesOutsideTheSet => "no_acked_loss";
    member_state_lost_in_agent_crash_is_detected: RecordForgotten => "vacated_is_final" | "promise_kept" | "no_acked_loss";
    replica_reconnecting_to_old_primary_during_failover_is_detected: ReconnectsByItself => "promise_kept" | "no_acked_loss";
    position_reported_before_receiver_stops_is_detected: PositionBeforeStop => "promise_kept" | "no_acked_loss";
    replica_dropping_received_transactions_loses_a_write: ReceivedIsLost => "no_acked_loss";
    accepting_a_stale_leader_command_is_detected: BallotIgnored => "promise_kept" | "no_acked_loss";
    position_reported_for_an_earlier_failover_loses_a_write: AnswerOfAnOlderFreeze => "no_acked_loss";
    clocks_that_drift_beyond_the_margin_make_two_writers: ClocksDrift => "fenced_before_promote" | "one_writer";
    skipping_wait_for_old_leases_allows_two_writers: NewLeaderDoesNotWait => "fenced_before_promote" | "one_writer";
    a_late_grant_for_another_request_makes_two_writers: GrantMatchesAnyRequest => "fenced_before_promote" | "one_writer";
    a_grant_without_a_majority_makes_two_writers: QuorumSkipped => "fenced_before_promote" | "one_writer";
    disabled_dead_mans_switch_is_detected: SwitchDoesNotFire => "one_writer";
    a_kill_that_releases_commits_loses_writes: KillReleases => "no_acked_loss" | "one_writer";
    missing_minimum_promotion_position_loses_a_write: FloorDropped => "no_acked_loss";
    acking_clients_before_raft_records_degraded_mode_loses_a_write: ReleaseBeforeCommit => "no_acked_loss";
    accepting_writes_before_sync_replication_is_on_loses_a_write: OpensBeforeTheWait => "no_acked_loss";
    not_verifying_sync_replication_loses_a_write: ProofSkipped => "no_acked_loss";
    unnoticed_reboot_loses_a_write: MemoryNotMissed => "no_acked_loss";
    exit_reported_early_allows_two_writers: EndToldEarly => "one_writer" | "vacated_is_final";
    replacing_data_dir_before_persisting_member_state_is_detected: SwapNotRecorded => "right_data" | "no_acked_loss";
    restore_id_lost_in_agent_restart_restores_twice: TicketForgotten => "one_swap_per_request";
    an_upgrade_of_a_stale_copy_loses_writes: UpgradeOfAStaleCopy => "no_acked_loss";
    quorum_loss_recovery_with_reachable_member_is_detected: ReachableMembersIgnored => "one_writer" | "fenced_before_promote" | "no_acked_loss";
    quorum_loss_recovery_without_epoch_skip_reuses_an_epoch: EpochsNotSkipped => "epochs_grow";
    unverified_suspension_is_detected: SuspensionNotVerified => "one_writer";
    resume_without_lease_is_detected: ResumedWithoutLease => "one_writer";
    not_fencing_a_primary_that_is_not_the_only_voter_allows_two_writers: ExemptBesideOtherVoters => "one_writer";
    unverified_power_off_lets_both_members_continue: PowerOffNotVerified => "one_side_continues";
    fencing_after_a_boot_is_detected: ArmingSurvivesBoot => "one_side_continues" | "stale_member_never_fences";
    fencing_by_a_degraded_replica_is_detected: DegradedReplicaFences => "stale_member_never_fences";
    fencing_after_a_suspension_is_detected: PauseNotNoticed => "one_side_continues" | "stale_member_never_fences";
    dropping_late_replies_stops_a_slow_cluster: LateRepliesDropped => "slow_is_not_dead";
    replacing_every_slow_raft_leader_stops_a_slow_cluster: ElectionsIgnoreDelays => "slow_is_not_dead";
}
