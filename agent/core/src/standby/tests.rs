use std::collections::BTreeMap;

use super::split_brain::{just_restarted, promoted_later};
use super::*;
use crate::message::{Role, ServerStatus};
use crate::state::{HistoryEntry, Outcome, PromotionReason, SyncMode};
use crate::verify::{Difference, VerifyView};
use crate::view::SyncView;

/// A cluster whose members have these positions. The first is the primary.
fn cluster_view(position: [u64; 3]) -> ClusterView {
    let member = |(id, position): (u64, u64)| MemberView {
        id: MemberId(id),
        role: if id == 1 { Role::Primary } else { Role::Replica },
        server: ServerStatus::Running,
        in_sync_set: id > 1,
        lag: Some(0),
        position_amount: Some(position),
        database_address: format!("a{id}:3306"),
        ..MemberView::default()
    };
    let members = (1..).zip(position).map(member).collect();
    ClusterView { primary: Some(MemberId(1)), phase: Some(Phase::Serving), members, ..ClusterView::default() }
}

/// The upstream if every server's certificate can be verified.
fn chosen_upstream(view: &ClusterView, current: Option<&str>, own_position: u64) -> Option<String> {
    choose_upstream(view, current, own_position, |_| true)
}

fn history_entry(former: MemberId, member: u64, at_ms: u64) -> HistoryEntry {
    HistoryEntry {
        epoch: Epoch(2),
        member: MemberId(member),
        former: Some(former),
        reason: PromotionReason::Forced,
        at_ms,
        outcome: Outcome::Served,
        phases_ms: BTreeMap::new(),
        lost: 0,
        why: String::new(),
        in_vain: 0,
    }
}

#[test]
fn standby_prefers_a_replica_and_keeps_its_current_upstream() {
    assert_eq!(chosen_upstream(&cluster_view([9, 8, 9]), None, 0).as_deref(), Some("a3:3306"));
    assert_eq!(chosen_upstream(&cluster_view([9, 8, 9]), Some("a2:3306"), 8).as_deref(), Some("a2:3306"));
    assert_eq!(
        chosen_upstream(&cluster_view([9, 7, 7]), Some("a1:3306"), 8).as_deref(),
        Some("a1:3306"),
        "the primary stays upstream if commits need no acknowledgement"
    );
    let sync = SyncView { required_acks: 1, ..SyncView::default() };
    assert_eq!(
        chosen_upstream(&ClusterView { sync, ..cluster_view([9, 7, 7]) }, Some("a1:3306"), 8),
        None,
        "the standby waits for a sync replica to catch up"
    );
    let mut async_view = cluster_view([9, 9, 8]);
    async_view.sync.mode = SyncMode::Async;
    for member in &mut async_view.members {
        member.in_sync_set = false;
    }
    assert_eq!(
        chosen_upstream(&async_view, None, 0).as_deref(),
        Some("a2:3306"),
        "in async mode, replicas outside the sync set are eligible"
    );
}

#[test]
fn replica_with_incorrect_rows_is_not_chosen_as_upstream() {
    let wrong = Difference { wrong: true, ..Difference::default() };
    let wrong = Some(Box::new(VerifyView { differences: vec![wrong], ..VerifyView::default() }));
    let mut remote = ClusterView { sync: SyncView { required_acks: 1, ..SyncView::default() }, ..cluster_view([9, 8, 9]) };
    remote.members[2].verify.clone_from(&wrong);
    assert_eq!(chosen_upstream(&remote, Some("a3:3306"), 0).as_deref(), Some("a2:3306"));
    remote.members[1].verify = wrong;
    assert_eq!(chosen_upstream(&remote, Some("a3:3306"), 0).as_deref(), Some("a1:3306"), "only the primary has correct rows");
}

#[test]
fn member_with_more_writes_than_the_other_site_gets_an_upstream() {
    let remote = ClusterView { sync: SyncView { required_acks: 1, ..SyncView::default() }, ..cluster_view([9, 7, 8]) };
    assert_eq!(chosen_upstream(&remote, None, 9), None, "a replica is about to catch up");
    assert_eq!(chosen_upstream(&remote, None, 10).as_deref(), Some("a3:3306"));
}

#[test]
fn lost_replica_is_given_up_as_upstream() {
    let mut remote = ClusterView { sync: SyncView { required_acks: 1, ..SyncView::default() }, ..cluster_view([9, 8, 9]) };
    for (lost, next) in [(2, "a2:3306"), (1, "a1:3306")] {
        remote.members[lost].why_not = crate::Reason::MemberUnreachable.tag("silent");
        assert_eq!(chosen_upstream(&remote, Some("a3:3306"), 0).as_deref(), Some(next));
    }
}

#[test]
fn server_with_unverifiable_certificate_is_not_chosen_as_upstream() {
    let remote = ClusterView { sync: SyncView { required_acks: 1, ..SyncView::default() }, ..cluster_view([9, 8, 9]) };
    let source = |unverified: &[&str]| choose_upstream(&remote, Some("a3:3306"), 0, |address| !unverified.contains(&address));
    assert_eq!(source(&["a3:3306"]).as_deref(), Some("a2:3306"));
    assert_eq!(source(&["a2:3306", "a3:3306"]).as_deref(), Some("a1:3306"));
    assert_eq!(source(&["a1:3306", "a2:3306", "a3:3306"]), None);
}

#[test]
fn other_site_counts_as_promoted_later_only_after_a_more_recent_cutover() {
    let remote = |history| ClusterView { history, ..cluster_view([9, 9, 9]) };
    let local = history_entry(MemberId::SOURCE, 4, 50);
    assert!(!promoted_later(&remote(Vec::new()), Some(&local)), "the other site had no new promotion");
    assert!(
        !promoted_later(&remote(vec![history_entry(MemberId(2), 1, 90)]), Some(&local)),
        "a failover within the other site is not a cutover"
    );
    assert!(!promoted_later(&remote(vec![history_entry(MemberId::SOURCE, 1, 40)]), Some(&local)));
    assert!(promoted_later(&remote(vec![history_entry(MemberId::SOURCE, 1, 60)]), Some(&local)));
}

#[test]
fn restarted_site_steps_down_if_the_other_site_served_while_it_was_down() {
    let state = |promotions: &[(u64, u64, u64)]| {
        let history =
            promotions.iter().map(|(former, member, at_ms)| history_entry(MemberId(*former), *member, *at_ms)).collect();
        ClusterState { history, ..ClusterState::default() }
    };
    let remote = |at_ms| ClusterView { history: vec![history_entry(MemberId(2), 1, at_ms)], ..cluster_view([9, 9, 9]) };
    let local = state(&[(0, 4, 50), (4, 4, 90_000)]);
    assert!(just_restarted(&remote(70), &local, 89_000, 91_000));
    assert!(!just_restarted(&remote(70), &local, 60, 91_000), "the agent never restarted: only the network was down");
    assert!(!just_restarted(&remote(70), &local, 89_000, 191_000), "the site has served clients too long to step down");
    assert!(
        !just_restarted(&remote(90_500), &local, 89_000, 91_000),
        "the other site was promoted later, so it is the one fenced"
    );
    let mut late = state(&[(0, 4, 50), (4, 5, 900_000)]);
    assert!(!just_restarted(&remote(70), &late, 89_000, 901_000), "a failover long after the agent started is not a restart");
    late.history[1].phases_ms = std::collections::BTreeMap::from([("freeze".to_owned(), 800_000.0)]);
    assert!(just_restarted(&remote(70), &late, 89_000, 901_000), "a long crash recovery still counts as a restart");
    let mut planned = state(&[(0, 4, 50), (4, 5, 90_000)]);
    planned.history[1].reason = PromotionReason::Switchover;
    assert!(!just_restarted(&remote(70), &planned, 89_000, 91_000), "a switchover means that the site was never down");
}

#[test]
fn handover_by_the_other_site_is_recognised_only_if_it_names_this_cluster() {
    let position: crate::Position = crate::Position::Mysql("".parse().expect("parse an empty GTID set"));
    let to = Some(HandedOver { heir: "b".to_owned(), held: position });
    let stopped = ClusterView { primary: Some(MemberId::SOURCE), epoch: Epoch(4), handed_over: to, ..cluster_view([9, 9, 9]) };
    assert_eq!(hand_over_epoch(&stopped, "b"), Some(Epoch(4)));
    assert_eq!(hand_over_epoch(&stopped, "c"), None);
    assert_eq!(hand_over_epoch(&ClusterView { handed_over: None, ..stopped }, "b"), None);
}
