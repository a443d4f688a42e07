//! Cluster membership, and how the Raft membership follows it.

use std::collections::BTreeSet;

use regent_core::membership::{InactiveVoters, Next, Roster, Step, next, removal_obstacle};
use regent_core::state::{Applied, Command, MemberInfo, Rejection, Tags};
use regent_core::{ClusterState, MemberId};

use crate::support::{A, B, C, clock_at, member_info, serving_cluster, set_sync_members};

const D: MemberId = MemberId(4);

fn named_member(name: &str) -> MemberInfo {
    MemberInfo { name: name.to_owned(), peer_address: format!("{name}:7001"), ..member_info(Tags::default()) }
}

fn add(id: MemberId, name: &str, directory: Option<u64>) -> Command {
    Command::AddMember { id, info: named_member(name), directory }
}

/// A is primary, and B and C are in the sync set. Each member has a name and is bound to its Raft directory.
fn cluster() -> ClusterState {
    let mut state = serving_cluster();
    for id in [A, B, C] {
        assert_eq!(state.apply(add(id, &format!("db-{}", id.0), Some(id.0 * 100))), Applied::Changed);
    }
    state
}

fn ids(ids: &[MemberId]) -> BTreeSet<MemberId> {
    ids.iter().copied().collect()
}

/// A is the Raft leader. All members are connected and caught up.
fn roster(voters: &[MemberId], learners: &[MemberId]) -> Roster {
    let all: BTreeSet<MemberId> = voters.iter().chain(learners).copied().collect();
    Roster { me: A, voters: ids(voters), learners: ids(learners), connected: all.clone(), caught_up: all, joint: false }
}

#[test]
fn member_id_is_never_reused() {
    let mut state = cluster();
    assert_eq!(state.apply(add(D, "db-4", Some(400))), Applied::Changed);
    assert_eq!(state.apply(Command::RemoveMember { id: D }), Applied::Changed);
    let reused = Rejection::SpentId { id: D, highest: D };
    assert_eq!(state.apply(add(D, "db-4", Some(401))), Applied::Rejected(reused));
    assert!(state.is_removed(D) && !state.is_removed(MemberId(5)) && !state.is_removed(C));
    assert_eq!(state.apply(add(MemberId(5), "db-4", Some(401))), Applied::Changed);
}

#[test]
fn member_id_is_permanently_bound_to_one_raft_directory() {
    let mut state = cluster();
    assert_eq!(state.apply(add(C, "db-3", Some(999))), Applied::Rejected(Rejection::OtherDirectory(C)));
    assert_eq!(state.apply(add(C, "db-3", Some(300))), Applied::Unchanged);
    // A changed address does not make C a new member.
    assert_eq!(state.apply(add(C, "db-3-moved", None)), Applied::Changed);
    assert_eq!((state.directories.get(&C), state.retiring.len()), (Some(&300), 0));
}

#[test]
fn joining_member_replaces_the_member_with_its_name_or_address() {
    let mut state = cluster();
    state.apply(add(D, "db-3", Some(400)));
    assert_eq!(state.retiring, ids(&[C]));
    let at_the_address_of_b = MemberInfo { name: "other".to_owned(), ..named_member("db-2") };
    state.apply(Command::AddMember { id: MemberId(5), info: at_the_address_of_b, directory: Some(500) });
    assert_eq!(state.retiring, ids(&[B, C]));
}

#[test]
fn primary_cannot_retire_and_retiring_members_do_not_count_for_acks() {
    let mut state = cluster();
    assert_eq!(state.apply(Command::RetireMember { id: A }), Applied::Rejected(Rejection::InUse(A)));
    state.apply(add(D, "db-4", Some(400)));
    assert_eq!(state.wanted_acks(), 2);
    state.apply(Command::RetireMember { id: B });
    assert_eq!(state.wanted_acks(), 1);
}

#[test]
fn removal_of_a_lost_primary_asks_for_a_failover() {
    let mut state = cluster();
    state.retiring.insert(A);
    state.directories.remove(&A);
    let obstacle = removal_obstacle(&state, &roster(&[B], &[]), A, true).expect("a refusal");
    assert!(obstacle.contains("regentctl failover"), "{obstacle}");
}

#[test]
fn member_that_a_switchover_may_promote_is_not_removed() {
    for (to, refused) in [(Some(B), ids(&[B])), (None, ids(&[B, C]))] {
        let mut state = cluster();
        state.apply(Command::RequestSwitchover { epoch: state.epoch, to, allow_data_loss: false, reason: String::new() });
        let is_refused = |id: &MemberId| removal_obstacle(&state, &roster(&[A, B, C], &[]), *id, true).is_some();
        assert_eq!(ids(&[B, C].into_iter().filter(is_refused).collect::<Vec<_>>()), refused);
    }
}

#[test]
fn joining_member_becomes_a_learner_then_a_voter() {
    let mut state = cluster();
    assert_eq!(next(&state, &roster(&[A, B, C], &[])), Next::Settled);
    state.apply(add(D, "db-4", None));
    assert_eq!(next(&state, &roster(&[A, B, C], &[])), Next::Settled, "the member is not bound to its agent directory yet");
    state.apply(add(D, "db-4", Some(400)));
    assert_eq!(next(&state, &roster(&[A, B, C], &[])), Next::Do(Step::AddLearner(D)));
    let mut behind = roster(&[A, B, C], &[D]);
    behind.caught_up.remove(&D);
    assert!(matches!(next(&state, &behind), Next::Blocked(reason) if reason.contains("m4")));
    assert_eq!(next(&state, &roster(&[A, B, C], &[D])), Next::Do(Step::Promote(D)));
}

/// With exactly two voters, a replica restart would cost the quorum and stop the primary.
#[test]
fn second_member_becomes_a_voter_together_with_the_third() {
    let state = cluster();
    let mut two = state.clone();
    two.members.remove(&C);
    assert!(matches!(next(&two, &roster(&[A], &[B])), Next::Blocked(reason) if reason.contains("m2 becomes a voter together")));
    let mut lagging = roster(&[A], &[B, C]);
    lagging.caught_up.remove(&C);
    assert!(matches!(next(&state, &lagging), Next::Blocked(_)));
    assert_eq!(next(&state, &roster(&[A], &[B, C])), Next::Do(Step::Promote(B)));
    assert_eq!(next(&state, &roster(&[A, B], &[C])), Next::Do(Step::Promote(C)));
    // Exception: the only voter is being removed, so the second member becomes a voter without a third.
    two.primary.as_mut().expect("a primary").member = B;
    assert_eq!(removal_obstacle(&two, &roster(&[A], &[B]), A, true), None);
    two.apply(Command::RetireMember { id: A });
    assert_eq!(next(&two, &roster(&[A], &[B])), Next::Do(Step::Promote(B)));
}

#[test]
fn lost_voter_is_replaced_in_one_change_and_removed_after_leaving_the_sync_set() {
    let mut state = cluster();
    state.apply(add(D, "db-3", Some(400)));
    let mut lost = roster(&[A, B, C], &[D]);
    lost.connected.remove(&C);
    assert_eq!(next(&state, &lost), Next::Do(Step::Replace { old: C, new: D }));
    let alive = next(&state, &roster(&[A, B, C], &[D]));
    assert!(matches!(&alive, Next::Blocked(reason) if reason.contains("stop one")), "{alive:?}");
    let replaced = roster(&[A, B, D], &[]);
    assert!(matches!(next(&state, &replaced), Next::Blocked(reason) if reason.contains("sync set")));
    set_sync_members(&mut state, &[B]);
    assert_eq!(next(&state, &replaced), Next::Do(Step::Forget(C)));
    assert_eq!(state.apply(Command::RemoveMember { id: C }), Applied::Changed);
    assert_eq!(next(&state, &replaced), Next::Settled);
}

#[test]
fn membership_change_is_blocked_without_a_reachable_majority() {
    let mut state = cluster();
    set_sync_members(&mut state, &[B]);
    state.apply(Command::RetireMember { id: C });
    assert_eq!(next(&state, &roster(&[A, B, C], &[])), Next::Do(Step::Remove(C)));
    let mut b_down = roster(&[A, B, C], &[]);
    b_down.connected.remove(&B);
    assert!(matches!(next(&state, &b_down), Next::Blocked(reason) if reason.contains("no majority")));
    assert!(removal_obstacle(&state, &b_down, C, true).is_some_and(|reason| reason.contains("no majority")));
    // With a fourth voter, only two of four would be reachable.
    let mut state = cluster();
    state.apply(add(D, "db-4", Some(400)));
    let mut one_of_three = roster(&[A, B, C], &[D]);
    one_of_three.connected.remove(&B);
    one_of_three.connected.remove(&C);
    assert!(matches!(next(&state, &one_of_three), Next::Blocked(reason) if reason.contains("no majority")));
}

#[test]
fn removal_that_reduces_safety_needs_force() {
    let state = cluster();
    let three = roster(&[A, B, C], &[]);
    assert!(removal_obstacle(&state, &three, A, true).is_some_and(|reason| reason.contains("primary")));
    assert!(removal_obstacle(&state, &three, C, false).is_some_and(|reason| reason.contains("force")));
    assert_eq!(removal_obstacle(&state, &three, C, true), None);
    assert!(removal_obstacle(&state, &three, D, true).is_some_and(|reason| reason.contains("no member")));
}

#[test]
fn leadership_transfer_and_unfinished_joint_change_precede_a_removal() {
    let mut state = cluster();
    let three = roster(&[A, B, C], &[]);
    set_sync_members(&mut state, &[B]);
    state.apply(Command::RetireMember { id: C });
    let led_by_c = Roster { me: C, ..three.clone() };
    assert_eq!(next(&state, &led_by_c), Next::Do(Step::HandOver(A)));
    assert_eq!(next(&state, &Roster { joint: true, ..three }), Next::Do(Step::Settle));
}

#[test]
fn voter_missing_from_the_state_is_removed_from_raft() {
    let mut state = cluster();
    set_sync_members(&mut state, &[B]);
    state.apply(Command::RemoveMember { id: C });
    assert_eq!(next(&state, &roster(&[A, B, C], &[])), Next::Do(Step::Remove(C)));
}

/// A volume that was restored, or moved to another pod, leaves a voter that never votes.
#[test]
fn long_absent_voter_is_reported_but_not_removed() {
    let (state, healthy) = (cluster(), roster(&[A, B, C], &[]));
    let (mut down, mut behind) = (healthy.clone(), healthy.clone());
    down.connected.remove(&C);
    behind.caught_up.remove(&C);
    let mut missing = InactiveVoters::default();
    assert_eq!(missing.check(clock_at(0), &state, &down), None);
    assert_eq!(missing.check(clock_at(599_999), &state, &behind), None);
    let warning = missing.check(clock_at(600_000), &state, &down).expect("a warning after ten minutes");
    assert!(
        warning.contains("2 of 3 voters are active, and a quorum needs 2") && warning.ends_with("member remove m3"),
        "{warning}"
    );
    assert_eq!(next(&state, &down), Next::Settled);
    assert_eq!(missing.check(clock_at(600_001), &state, &healthy), None);
    assert_eq!(missing.check(clock_at(600_002), &state, &down), None, "the voter's return resets the timer");
}
