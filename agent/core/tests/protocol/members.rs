//! Who belongs to the cluster, and how Raft's membership follows.

use std::collections::BTreeSet;

use regent_core::membership::{Missing, Next, Roster, Step, next, removal_obstacle};
use regent_core::state::{Applied, Command, MemberInfo, Rejection, Tags};
use regent_core::{ClusterState, MemberId};

use crate::support::{A, B, C, at, info, serving, set_members};

const D: MemberId = MemberId(4);

fn named(name: &str) -> MemberInfo {
    MemberInfo { name: name.to_owned(), peer_address: format!("{name}:7001"), ..info(Tags::default()) }
}

fn add(id: MemberId, name: &str, directory: Option<u64>) -> Command {
    Command::AddMember { id, info: named(name), directory }
}

/// A serves, B and C are in the sync set; all are named and bound to their directories.
fn cluster() -> ClusterState {
    let mut state = serving();
    for id in [A, B, C] {
        assert_eq!(state.apply(add(id, &format!("db-{}", id.0), Some(id.0 * 100))), Applied::Changed);
    }
    state
}

fn ids(ids: &[MemberId]) -> BTreeSet<MemberId> {
    ids.iter().copied().collect()
}

/// A leads; everybody answers and has caught up.
fn roster(voters: &[MemberId], learners: &[MemberId]) -> Roster {
    let all: BTreeSet<MemberId> = voters.iter().chain(learners).copied().collect();
    Roster { me: A, voters: ids(voters), learners: ids(learners), connected: all.clone(), caught_up: all, joint: false }
}

#[test]
fn an_id_is_never_given_twice() {
    let mut state = cluster();
    assert_eq!(state.apply(add(D, "db-4", Some(400))), Applied::Changed);
    assert_eq!(state.apply(Command::RemoveMember { id: D }), Applied::Changed);
    let spent = Rejection::SpentId { id: D, highest: D };
    assert_eq!(state.apply(add(D, "db-4", Some(401))), Applied::Rejected(spent));
    assert!(state.is_spent(D) && !state.is_spent(MemberId(5)) && !state.is_spent(C));
    assert_eq!(state.apply(add(MemberId(5), "db-4", Some(401))), Applied::Changed);
}

#[test]
fn an_id_belongs_to_one_directory_for_good() {
    let mut state = cluster();
    assert_eq!(state.apply(add(C, "db-3", Some(999))), Applied::Rejected(Rejection::OtherDirectory(C)));
    assert_eq!(state.apply(add(C, "db-3", Some(300))), Applied::Unchanged);
    // A new address is no new member.
    assert_eq!(state.apply(add(C, "db-3-moved", None)), Applied::Changed);
    assert_eq!((state.directories.get(&C), state.retiring.len()), (Some(&300), 0));
}

#[test]
fn a_newcomer_stands_for_the_member_of_its_name_or_address() {
    let mut state = cluster();
    state.apply(add(D, "db-3", Some(400)));
    assert_eq!(state.retiring, ids(&[C]));
    let at_the_address_of_b = MemberInfo { name: "other".to_owned(), ..named("db-2") };
    state.apply(Command::AddMember { id: MemberId(5), info: at_the_address_of_b, directory: Some(500) });
    assert_eq!(state.retiring, ids(&[B, C]));
}

#[test]
fn the_primary_does_not_retire_and_a_retiring_member_counts_no_more() {
    let mut state = cluster();
    assert_eq!(state.apply(Command::RetireMember { id: A }), Applied::Rejected(Rejection::InUse(A)));
    state.apply(add(D, "db-4", Some(400)));
    assert_eq!(state.wanted_acks(), 2);
    state.apply(Command::RetireMember { id: B });
    assert_eq!(state.wanted_acks(), 1);
}

#[test]
fn a_newcomer_becomes_a_learner_then_a_voter() {
    let mut state = cluster();
    assert_eq!(next(&state, &roster(&[A, B, C], &[])), Next::Settled);
    state.apply(add(D, "db-4", None));
    assert_eq!(next(&state, &roster(&[A, B, C], &[])), Next::Settled, "not bound to its directory yet");
    state.apply(add(D, "db-4", Some(400)));
    assert_eq!(next(&state, &roster(&[A, B, C], &[])), Next::Do(Step::AddLearner(D)));
    let mut behind = roster(&[A, B, C], &[D]);
    behind.caught_up.remove(&D);
    assert!(matches!(next(&state, &behind), Next::Blocked(why) if why.contains("m4")));
    assert_eq!(next(&state, &roster(&[A, B, C], &[D])), Next::Do(Step::Promote(D)));
}

/// A replica that restarts must not stop the primary of a cluster that has just begun to grow.
#[test]
fn the_second_member_gets_its_vote_together_with_the_third() {
    let state = cluster();
    let mut two = state.clone();
    two.members.remove(&C);
    assert!(matches!(next(&two, &roster(&[A], &[B])), Next::Blocked(why) if why.contains("m2 becomes a voter together")));
    let mut copying = roster(&[A], &[B, C]);
    copying.caught_up.remove(&C);
    assert!(matches!(next(&state, &copying), Next::Blocked(_)));
    assert_eq!(next(&state, &roster(&[A], &[B, C])), Next::Do(Step::Promote(B)));
    assert_eq!(next(&state, &roster(&[A, B], &[C])), Next::Do(Step::Promote(C)));
    // The only voter goes: it needs an heir.
    two.primary.as_mut().expect("a primary").member = B;
    assert_eq!(removal_obstacle(&two, &roster(&[A], &[B]), A, true), None);
    two.apply(Command::RetireMember { id: A });
    assert_eq!(next(&two, &roster(&[A], &[B])), Next::Do(Step::Promote(B)));
}

#[test]
fn a_lost_voter_gives_its_vote_in_one_change_and_goes_once_nothing_depends_on_it() {
    let mut state = cluster();
    state.apply(add(D, "db-3", Some(400)));
    let mut lost = roster(&[A, B, C], &[D]);
    lost.connected.remove(&C);
    assert_eq!(next(&state, &lost), Next::Do(Step::Replace { old: C, new: D }));
    let alive = next(&state, &roster(&[A, B, C], &[D]));
    assert!(matches!(&alive, Next::Blocked(why) if why.contains("stop one")), "{alive:?}");
    let replaced = roster(&[A, B, D], &[]);
    assert!(matches!(next(&state, &replaced), Next::Blocked(why) if why.contains("sync set")));
    set_members(&mut state, &[B]);
    assert_eq!(next(&state, &replaced), Next::Do(Step::Forget(C)));
    assert_eq!(state.apply(Command::RemoveMember { id: C }), Applied::Changed);
    assert_eq!(next(&state, &replaced), Next::Settled);
}

#[test]
fn no_change_leaves_the_cluster_without_a_majority_that_answers() {
    let mut state = cluster();
    set_members(&mut state, &[B]);
    state.apply(Command::RetireMember { id: C });
    assert_eq!(next(&state, &roster(&[A, B, C], &[])), Next::Do(Step::Remove(C)));
    let mut b_silent = roster(&[A, B, C], &[]);
    b_silent.connected.remove(&B);
    assert!(matches!(next(&state, &b_silent), Next::Blocked(why) if why.contains("no majority")));
    assert!(removal_obstacle(&state, &b_silent, C, true).is_some_and(|why| why.contains("no majority")));
    // A fourth voter would make two of four.
    let mut state = cluster();
    state.apply(add(D, "db-4", Some(400)));
    let mut one_of_three = roster(&[A, B, C], &[D]);
    one_of_three.connected.remove(&B);
    one_of_three.connected.remove(&C);
    assert!(matches!(next(&state, &one_of_three), Next::Blocked(why) if why.contains("no majority")));
}

#[test]
fn a_removal_that_costs_safety_needs_force() {
    let state = cluster();
    let three = roster(&[A, B, C], &[]);
    assert!(removal_obstacle(&state, &three, A, true).is_some_and(|why| why.contains("primary")));
    assert!(removal_obstacle(&state, &three, C, false).is_some_and(|why| why.contains("force")));
    assert_eq!(removal_obstacle(&state, &three, C, true), None);
    assert!(removal_obstacle(&state, &three, D, true).is_some_and(|why| why.contains("no member")));
}

#[test]
fn a_leader_that_retires_hands_over_first_and_a_half_done_change_is_finished_first() {
    let mut state = cluster();
    let three = roster(&[A, B, C], &[]);
    set_members(&mut state, &[B]);
    state.apply(Command::RetireMember { id: C });
    let led_by_c = Roster { me: C, ..three.clone() };
    assert_eq!(next(&state, &led_by_c), Next::Do(Step::HandOver(A)));
    assert_eq!(next(&state, &Roster { joint: true, ..three }), Next::Do(Step::Settle));
}

#[test]
fn a_voter_that_the_state_does_not_know_any_more_leaves_raft() {
    let mut state = cluster();
    set_members(&mut state, &[B]);
    state.apply(Command::RemoveMember { id: C });
    assert_eq!(next(&state, &roster(&[A, B, C], &[])), Next::Do(Step::Remove(C)));
}

/// A volume that was restored, or moved to another pod, leaves a vote that nobody casts.
#[test]
fn a_voter_that_is_missing_for_long_is_told_of_and_stays() {
    let (state, whole) = (cluster(), roster(&[A, B, C], &[]));
    let (mut silent, mut behind) = (whole.clone(), whole.clone());
    silent.connected.remove(&C);
    behind.caught_up.remove(&C);
    let mut missing = Missing::default();
    assert_eq!(missing.look(at(0), &state, &silent), None);
    assert_eq!(missing.look(at(599_999), &state, &behind), None);
    let told = missing.look(at(600_000), &state, &silent).expect("ten minutes are over");
    assert!(told.contains("2 of 3 voters are active, and a quorum needs 2") && told.ends_with("member remove m3"), "{told}");
    assert_eq!(next(&state, &silent), Next::Settled);
    assert_eq!(missing.look(at(600_001), &state, &whole), None);
    assert_eq!(missing.look(at(600_002), &state, &silent), None, "it was back meanwhile");
}
