//! Each safeguard that is switched off is missed: a shortest counter-example, of the named predicate. One that is not found
//! means that the model is blind. The numbers are those of the counter-examples in docs/development/simulation.md.

use regent_model::{Limits, Safeguard, Safeguards, check};

/// No counter-example of these needs more states than this.
const STATES: usize = 1_000_000;

const LOST: &str = "no_acknowledged_write_is_lost";
const TWO_WRITERS: &str = "one_writer";
const UNFENCED: &str = "the_old_epoch_is_fenced";
const STUCK: &str = "can_become_well_again";
const STRANGER: &str = "only_the_set_can_acknowledge";

fn is_missed(safeguard: Safeguard, predicate: &str) {
    let limits = Limits { states: STATES, progress: predicate == STUCK, every: None };
    let outcome = check(safeguard.part(), safeguard.bounds(), Safeguards::ALL.without(safeguard), limits);
    let violation = outcome.violation.unwrap_or_else(|| panic!("{safeguard:?}: nothing found in {} states", outcome.states));
    let trace: Vec<String> = violation.trace.iter().map(|(act, state)| format!("{act}\n    {state}")).collect();
    assert_eq!(violation.predicate, predicate, "{safeguard:?}:\n{}", trace.join("\n"));
    assert!(trace.len() > 1, "{safeguard:?}: no act is needed");
}

macro_rules! controls {
    ($($name:ident: $safeguard:ident => $predicate:ident;)+) => {
        $(#[test] fn $name() { is_missed(Safeguard::$safeguard, $predicate); })+

        #[test]
        fn no_safeguard_is_left_out() {
            let tested = [$(Safeguard::$safeguard),+];
            let left: Vec<&Safeguard> = Safeguard::ALL.iter().filter(|safeguard| !tested.contains(safeguard)).collect();
            assert!(left.is_empty(), "no test: {left:?}");
        }
    };
}

controls! {
    // 1: a freeze that is only a state, not a promise.
    a_freeze_that_a_restart_of_the_agent_forgets_loses_a_write: FreezeIsDurable => LOST;
    a_server_that_attaches_by_itself_breaks_a_freeze_and_loses_a_write: ServersStartDetached => LOST;
    a_late_order_of_an_older_ballot_loses_a_write: OrdersCarryBallots => LOST;
    a_new_coordinator_that_thaws_before_its_own_entry_is_applied_loses_a_write: OwnTermEntryFirst => LOST;
    a_replacement_called_off_while_its_appointment_is_undecided_loses_a_write: UndecidedAppointIsWaitedFor => LOST;
    a_member_that_forgets_the_newest_epoch_obeys_an_older_one: NewestEpochIsDurable => STRANGER;
    a_position_told_before_the_receiver_stops_loses_a_write: StopThenReport => LOST;
    data_discarded_under_a_promise_lose_a_write: PromiseKeepsData => LOST;
    // Found by this model: the only candidate keeps a promise for an older epoch, and is waited for, for ever.
    a_promise_for_an_older_epoch_must_not_bar_the_member_that_is_named: OldFreezeIsVoid => STUCK;
    // 2: who can acknowledge is not who is counted.
    an_acknowledgement_from_outside_the_set_loses_a_write: OnlyTheSetAcknowledges => LOST;
    a_set_narrowed_before_the_server_is_loses_a_write: TightenServerFirst => LOST;
    a_majority_of_the_set_is_not_enough: AnswersExceedSetMinusAcks => TWO_WRITERS;
    a_wish_counted_as_the_rule_loses_a_write: CommittedAcksCount => LOST;
    a_primary_that_returns_has_receivers_that_never_left_it: ReturningPrimaryCountsAll => STRANGER;
    // 3: overlapping sets do not carry data.
    an_appointment_without_a_floor_loses_a_write_at_the_next: FloorAtAppoint => LOST;
    a_candidate_below_the_floor_loses_a_write: FloorIsRequired => LOST;
    a_change_of_the_set_without_a_floor_loses_a_write: FloorAtSetSync => LOST;
    a_floor_from_before_the_rule_loses_a_write: FloorAfterRule => LOST;
    a_rule_that_is_not_in_force_loses_a_write: RuleIsProved => LOST;
    // 4: compare-and-swap on the epoch only.
    an_appointment_that_ignores_the_sync_version_makes_two_writers: AppointChecksSyncVersion => TWO_WRITERS;
    a_release_because_the_state_already_says_degraded_loses_a_write: OwnDegradedCommit => LOST;
    a_release_before_its_commit_loses_a_write: CommitThenRelease => LOST;
    a_rule_that_changes_while_a_proposal_is_unanswered_loses_a_write: OneActAtATime => LOST;
    a_failover_while_degraded_makes_two_writers: DegradedRefusesFailover => TWO_WRITERS;
    writes_that_open_before_the_wait_make_two_writers: RuleBeforeOpen => TWO_WRITERS;
    // 5: still in its epoch.
    an_epoch_that_is_vacated_and_taken_up_again_makes_two_writers: VacatedIsFinal => UNFENCED;
    a_vacated_epoch_that_a_restart_forgets_makes_two_writers: VacatedIsDurable => UNFENCED;
    // 6: answers of members that may not be promoted.
    the_most_advanced_of_the_eligible_may_lack_a_write: UnionOfAllAnswers => LOST;
    // 7: members of the set that lose data.
    a_member_of_the_set_that_discards_its_data_loses_a_write: SetMemberKeepsData => LOST;
    a_member_that_forgets_that_it_is_in_the_set_loses_a_write: ViewNeverGoesBack => LOST;
    a_removal_that_shrinks_the_set_loses_a_write: RemovalKeepsTheSet => LOST;
    a_server_that_loses_what_it_acknowledged_loses_a_write: ReceivedIsDurable => LOST;
    a_member_that_lost_its_memory_and_is_counted_loses_a_write: ForgetfulAreSilent => LOST;
    a_member_that_lost_its_memory_and_counts_before_it_has_caught_up_loses_a_write: CaughtUpFirst => LOST;
    a_floor_from_before_the_loss_makes_nothing_good: LossBeforeFloor => LOST;
    a_candidate_that_has_lost_its_memory_since_it_answered_loses_a_write: ForgetfulHoldTheFloor => LOST;
    // 8: the leader's memory.
    a_new_leader_that_does_not_wait_meets_an_old_grant: NewLeaderWaits => UNFENCED;
    a_wait_that_begins_with_the_candidacy_is_too_short: WaitFromVotes => UNFENCED;
    a_leader_that_trusts_its_memory_of_an_earlier_term_meets_a_grant_of_the_other: LeaderForgets => UNFENCED;
    a_new_leader_that_waits_the_shortened_lease_meets_a_long_one: LongestLeaseCounts => UNFENCED;
    a_grant_while_a_replacement_is_under_way_outlives_the_epoch: NoGrantWhileReplacing => UNFENCED;
    a_grant_on_the_leaders_own_belief_outlives_the_epoch: MajorityConfirms => UNFENCED;
    a_round_from_before_the_request_proves_nothing: RoundAfterRequest => UNFENCED;
    a_deadline_counted_from_the_answer_is_too_late: DeadlineFromSending => UNFENCED;
    a_late_answer_matched_with_a_newer_request_is_too_long: GrantMatchesRequest => UNFENCED;
    // 9: check, then act.
    a_switch_that_is_armed_after_the_check_does_not_fire: ArmedFirst => UNFENCED;
    // Found by this model: the switch is armed for a long lease, the next epoch has a shortened one.
    a_deadline_of_an_older_epoch_is_too_late_for_a_newer_one: ArmedForOneEpoch => UNFENCED;
    // 10: clocks.
    clocks_that_drift_beyond_the_margin_leave_an_epoch_unfenced: ClocksWithinMargin => UNFENCED;
    // 11: fencing without a kill.
    a_server_that_resumes_without_a_lease_outlives_its_epoch: ResumeNeedsLease => UNFENCED;
    the_lease_of_a_later_epoch_must_not_resume_a_server: ResumeInSameEpoch => UNFENCED;
    a_server_that_resumes_after_a_proposed_promotion_outlives_its_epoch: NoResumeAfterProposal => UNFENCED;
    a_former_sole_voter_that_is_never_fenced_outlives_its_epoch: FenceBeforeSecondVoter => UNFENCED;
}
