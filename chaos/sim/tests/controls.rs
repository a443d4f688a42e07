//! Each safeguard that is switched off around the core is found within some seeds; one that is not means a blind instrument.

use regent_sim::{Control, Options, run};

/// Seeds that are tried; the rarest are found in one of a thousand.
const SEEDS: u64 = 20_000;

fn is_found(control: Control, invariants: &[&str]) {
    // Broken assertions of the core are expected here.
    std::panic::set_hook(Box::new(|_| {}));
    let found = (1..=SEEDS).find_map(|seed| {
        let options = Options { patience: 0, ..Options::of(seed).without(control) };
        run(options).violation.filter(|violation| invariants.contains(&violation.invariant))
    });
    assert!(found.is_some(), "{control:?} was not found in {SEEDS} seeds");
}

macro_rules! controls {
    ($($name:ident: $control:ident => $($invariant:literal)|+;)+) => {
        $(#[test] fn $name() { is_found(Control::$control, &[$($invariant),+]); })+

        #[test]
        fn no_control_is_left_out() {
            let tested = [$(Control::$control),+];
            assert!(Control::FOUND.iter().all(|control| tested.contains(control)));
        }
    };
}

controls! {
    a_replica_outside_the_set_that_acknowledges_loses_a_write: AcknowledgesOutsideTheSet => "no_acked_loss";
    a_record_that_a_crash_forgets_is_found: RecordForgotten => "vacated_is_final" | "promise_kept" | "no_acked_loss";
    a_replica_that_reconnects_by_itself_breaks_its_promise: ReconnectsByItself => "promise_kept" | "no_acked_loss";
    a_position_from_before_the_stop_is_found: PositionBeforeStop => "promise_kept" | "no_acked_loss";
    received_transactions_that_are_lost_lose_a_write: ReceivedIsLost => "no_acked_loss";
    orders_without_a_ballot_are_found: BallotIgnored => "promise_kept" | "no_acked_loss";
    an_answer_to_an_older_freeze_loses_a_write: AnswerOfAnOlderFreeze => "no_acked_loss";
    clocks_that_drift_beyond_the_margin_make_two_writers: ClocksDrift => "fenced_before_promote" | "one_writer";
    a_new_leader_that_does_not_wait_makes_two_writers: NewLeaderDoesNotWait => "fenced_before_promote" | "one_writer";
    a_late_grant_for_another_request_makes_two_writers: GrantMatchesAnyRequest => "fenced_before_promote" | "one_writer";
    a_grant_without_a_majority_makes_two_writers: QuorumSkipped => "fenced_before_promote" | "one_writer";
    a_switch_that_does_not_fire_is_found: SwitchDoesNotFire => "one_writer";
    a_kill_that_releases_commits_loses_writes: KillReleases => "no_acked_loss" | "one_writer";
    a_dropped_floor_loses_a_write: FloorDropped => "no_acked_loss";
    a_release_before_the_commit_loses_a_write: ReleaseBeforeCommit => "no_acked_loss";
    writes_that_open_before_the_wait_are_lost: OpensBeforeTheWait => "no_acked_loss";
    a_rule_that_is_not_proved_loses_a_write: ProofSkipped => "no_acked_loss";
    a_memory_that_is_lost_and_not_missed_loses_a_write: MemoryNotMissed => "no_acked_loss";
    an_end_that_is_told_early_makes_two_writers: EndToldEarly => "one_writer" | "vacated_is_final";
    a_swap_that_is_not_recorded_first_is_found: SwapNotRecorded => "right_data" | "no_acked_loss";
    a_forgotten_ticket_restores_twice: TicketForgotten => "one_swap_per_request";
    an_upgrade_of_a_stale_copy_loses_writes: UpgradeOfAStaleCopy => "no_acked_loss";
    continuing_alone_beside_a_live_member_is_found: ReachableMembersIgnored => "one_writer" | "fenced_before_promote" | "no_acked_loss";
    continuing_alone_in_the_next_epoch_reuses_one: EpochsNotSkipped => "epochs_grow";
    a_suspension_that_is_not_verified_is_found: SuspensionNotVerified => "one_writer";
    a_server_that_resumes_without_a_lease_is_found: ResumedWithoutLease => "one_writer";
    an_exemption_beside_other_voters_is_found: ExemptBesideOtherVoters => "one_writer";
}
