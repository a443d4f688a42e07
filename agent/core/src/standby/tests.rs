use std::collections::BTreeMap;

use super::split_brain::{has_come_back, is_later};
use super::*;
use crate::message::{Role, ServerStatus};
use crate::state::{AppointReason, HistoryEntry, Outcome, SyncMode};
use crate::verify::{Difference, VerifyView};
use crate::view::SyncView;

/// Its first member serves, the others are replicas; each holds so much.
fn view(held: [u64; 3]) -> ClusterView {
    let member = |(id, held): (u64, u64)| MemberView {
        id: MemberId(id),
        role: if id == 1 { Role::Primary } else { Role::Replica },
        server: ServerStatus::Running,
        in_sync_set: id > 1,
        lag: Some(0),
        position_amount: Some(held),
        database_address: format!("a{id}:3306"),
        ..MemberView::default()
    };
    let members = (1..).zip(held).map(member).collect();
    ClusterView { primary: Some(MemberId(1)), phase: Some(Phase::Serving), members, ..ClusterView::default() }
}

/// All can be verified.
fn chosen(view: &ClusterView, current: Option<&str>, mine: u64) -> Option<String> {
    choose_upstream(view, current, mine, |_| true)
}

fn entry(former: MemberId, member: u64, at_ms: u64) -> HistoryEntry {
    HistoryEntry {
        epoch: Epoch(2),
        member: MemberId(member),
        former: Some(former),
        reason: AppointReason::Forced,
        at_ms,
        outcome: Outcome::Served,
        phases_ms: BTreeMap::new(),
        lost: 0,
        why: String::new(),
        in_vain: 0,
    }
}

#[test]
fn members_receive_from_a_replica_and_stay_with_it() {
    assert_eq!(chosen(&view([9, 8, 9]), None, 0).as_deref(), Some("a3:3306"));
    assert_eq!(chosen(&view([9, 8, 9]), Some("a2:3306"), 8).as_deref(), Some("a2:3306"));
    assert_eq!(chosen(&view([9, 7, 7]), Some("a1:3306"), 8).as_deref(), Some("a1:3306"), "commits wait for nobody else");
    let sync = SyncView { required_acks: 1, ..SyncView::default() };
    assert_eq!(
        chosen(&ClusterView { sync, ..view([9, 7, 7]) }, Some("a1:3306"), 8),
        None,
        "who holds as much will be there soon"
    );
    let mut loose = view([9, 9, 8]);
    loose.sync.mode = SyncMode::Async;
    for member in &mut loose.members {
        member.in_sync_set = false;
    }
    assert_eq!(chosen(&loose, None, 0).as_deref(), Some("a2:3306"), "in async mode members leave the set for good");
}

#[test]
fn nobody_receives_from_a_replica_whose_rows_are_known_to_be_wrong() {
    let wrong = Difference { wrong: true, ..Difference::default() };
    let wrong = Some(Box::new(VerifyView { differences: vec![wrong], ..VerifyView::default() }));
    let mut there = ClusterView { sync: SyncView { required_acks: 1, ..SyncView::default() }, ..view([9, 8, 9]) };
    there.members[2].verify.clone_from(&wrong);
    assert_eq!(chosen(&there, Some("a3:3306"), 0).as_deref(), Some("a2:3306"));
    there.members[1].verify = wrong;
    assert_eq!(chosen(&there, Some("a3:3306"), 0).as_deref(), Some("a1:3306"), "only the primary's are right");
}

#[test]
fn who_cannot_be_verified_is_passed_over() {
    let there = ClusterView { sync: SyncView { required_acks: 1, ..SyncView::default() }, ..view([9, 8, 9]) };
    let source = |unknown: &[&str]| choose_upstream(&there, Some("a3:3306"), 0, |address| !unknown.contains(&address));
    assert_eq!(source(&["a3:3306"]).as_deref(), Some("a2:3306"));
    assert_eq!(source(&["a2:3306", "a3:3306"]).as_deref(), Some("a1:3306"));
    assert_eq!(source(&["a1:3306", "a2:3306", "a3:3306"]), None);
}

#[test]
fn who_took_over_last_is_not_closed_by_the_other_one() {
    let there = |history| ClusterView { history, ..view([9, 9, 9]) };
    let ours = entry(MemberId::OUTSIDE, 4, 50);
    assert!(!is_later(&there(Vec::new()), Some(&ours)), "it only served on");
    assert!(!is_later(&there(vec![entry(MemberId(2), 1, 90)]), Some(&ours)), "a failover of its own");
    assert!(!is_later(&there(vec![entry(MemberId::OUTSIDE, 1, 40)]), Some(&ours)));
    assert!(is_later(&there(vec![entry(MemberId::OUTSIDE, 1, 60)]), Some(&ours)));
}

#[test]
fn whoever_comes_back_and_finds_the_other_one_serving_steps_aside() {
    let state = |reigns: &[(u64, u64, u64)]| {
        let history = reigns.iter().map(|(former, member, at_ms)| entry(MemberId(*former), *member, *at_ms)).collect();
        ClusterState { history, ..ClusterState::default() }
    };
    let there = |at_ms| ClusterView { history: vec![entry(MemberId(2), 1, at_ms)], ..view([9, 9, 9]) };
    let ours = state(&[(0, 4, 50), (4, 4, 90_000)]);
    assert!(has_come_back(&there(70), &ours, 89_000, 91_000));
    assert!(!has_come_back(&there(70), &ours, 60, 91_000), "its agent was there all the time: only a line was down");
    assert!(!has_come_back(&there(70), &ours, 89_000, 191_000), "people rely on it by now");
    assert!(!has_come_back(&there(90_500), &ours, 89_000, 91_000), "the other one came later, and is closed");
    let mut late = state(&[(0, 4, 50), (4, 5, 900_000)]);
    assert!(!has_come_back(&there(70), &late, 89_000, 901_000), "a failover, and its agent was there long before");
    late.history[1].phases_ms = std::collections::BTreeMap::from([("freeze".to_owned(), 800_000.0)]);
    assert!(has_come_back(&there(70), &late, 89_000, 901_000), "its server had much to recover");
    let mut planned = state(&[(0, 4, 50), (4, 5, 90_000)]);
    planned.history[1].reason = AppointReason::Switchover;
    assert!(!has_come_back(&there(70), &planned, 89_000, 91_000), "it was served all the time");
}

#[test]
fn only_what_has_stopped_for_this_cluster_is_led_back() {
    let held: crate::Position = crate::Position::Mysql("".parse().expect("an empty set"));
    let to = Some(HandedOver { heir: "b".to_owned(), held });
    let stopped = ClusterView { primary: Some(MemberId::OUTSIDE), epoch: Epoch(4), handed_over: to, ..view([9, 9, 9]) };
    assert_eq!(stopped_for(&stopped, "b"), Some(Epoch(4)));
    assert_eq!(stopped_for(&stopped, "c"), None);
    assert_eq!(stopped_for(&ClusterView { handed_over: None, ..stopped }, "b"), None);
}
