//! With all safeguards enabled, every invariant holds within the bounds, and the cluster can recover from every state.

use regent_model::{Bounds, Limits, Outcome, Part, Safeguard, Safeguards, check};

const LIMITS: Limits = Limits { max_states: 3_000_000, check_liveness: true, log_every: None };

fn assert_invariants_hold(part: Part, bounds: Bounds) -> Outcome {
    let outcome = check(part, bounds, Safeguards::ALL, LIMITS);
    let trace = outcome.violation.as_ref().map(|violation| violation.trace.clone()).unwrap_or_default();
    assert!(outcome.violation.is_none(), "{:?}:\n{trace:#?}", outcome.violation.map(|violation| violation.predicate));
    assert!(outcome.complete, "the search was aborted after {} states", outcome.states);
    outcome
}

#[test]
fn data_of_three_members_survive_a_crash_and_a_failover() {
    let bounds = Bounds { sync_versions: 2, ..Bounds::small() };
    assert!(assert_invariants_hold(Part::Data, bounds).states > 50_000);
}

#[test]
fn data_survive_a_crash_and_two_failovers() {
    let bounds = Bounds { sync_versions: 1, epochs: 3, ballots: 4, ..Bounds::small() };
    assert!(assert_invariants_hold(Part::Data, bounds).states > 50_000);
}

#[test]
fn data_of_two_members_and_a_witness_survive_a_crash_and_a_failover() {
    let bounds = Bounds { members: 2, writes: 2, ..Bounds::small() };
    assert!(assert_invariants_hold(Part::Data, bounds).states > 10_000);
}

#[test]
fn data_that_were_acknowledged_from_memory_survive_a_power_cut_and_a_failover() {
    let bounds = Bounds { sync_versions: 2, memory_acks: true, ..Bounds::small() };
    assert!(assert_invariants_hold(Part::Data, bounds).states > 50_000);
}

#[test]
fn two_healthy_members_of_three_can_commit_in_strict_mode() {
    for (epochs, crashes) in [(2, 1), (1, 3)] {
        assert!(assert_invariants_hold(Part::Data, Bounds { strict: true, epochs, crashes, ..Bounds::small() }).states > 10_000);
    }
}

#[test]
fn a_change_of_leader_leaves_one_writer() {
    let bounds = Bounds { crashes: 0, elections: 1, ..Bounds::small() };
    assert!(assert_invariants_hold(Part::Lease, bounds).states > 10_000);
}

#[test]
fn crash_with_two_lease_requests_in_flight_keeps_one_writer() {
    let bounds = Bounds { requests: 2, crashes: 1, ..Bounds::small() };
    assert!(assert_invariants_hold(Part::Lease, bounds).states > 10_000);
}

#[test]
fn a_cluster_that_grows_from_a_sole_voter_has_one_writer() {
    let bounds = Bounds { sole_voter: true, ..Bounds::small() };
    assert!(assert_invariants_hold(Part::Lease, bounds).states > 1000);
}

#[test]
fn at_most_one_of_two_members_with_power_fencing_continues() {
    assert!(assert_invariants_hold(Part::Fencing, Bounds { ballots: 2, sync_versions: 3, ..Bounds::small() }).states > 10_000);
}

#[test]
fn exploration_is_deterministic() {
    let run = || {
        let safeguard = Safeguard::ShrinkOnServerFirst;
        let outcome = check(Part::Data, safeguard.bounds(), Safeguards::ALL.without(safeguard), LIMITS);
        (outcome.states, outcome.steps, outcome.violation.map(|violation| violation.trace))
    };
    assert_eq!(run(), run());
}
