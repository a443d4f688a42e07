//! Which blocked replicas prevent a switchover.

use std::collections::BTreeMap;

use regent_core::preflight::{ARCHIVE_BEHIND, blocker, future_targets, replicas};
use regent_core::state::SyncMode;

use super::support::{A, B, C, serving_cluster, set_sync_members};

#[test]
fn sync_set_member_with_blocked_replay_prevents_a_switchover_to_another_member() {
    let blocked = BTreeMap::from([(C, "replay is blocked".to_owned())]);
    assert_eq!(blocker(&serving_cluster(), Some(B), &blocked).as_deref(), Some("m3: replay is blocked"));
    assert_eq!(blocker(&serving_cluster(), Some(B), &BTreeMap::new()), None);
}

#[test]
fn one_ready_candidate_is_enough_without_synchronous_replication() {
    let (mut state, blocked) = (serving_cluster(), BTreeMap::from([(C, "behind".to_owned())]));
    state.sync.mode = SyncMode::Async;
    assert_eq!(blocker(&state, None, &blocked), None);
    assert!(blocker(&state, Some(C), &blocked).is_some());
}

#[test]
fn preflight_ignores_members_that_cannot_be_promoted() {
    let mut state = serving_cluster();
    set_sync_members(&mut state, &[B]);
    assert_eq!(replicas(&state, None), [B].into());
    assert!(replicas(&state, Some(C)).is_empty() && replicas(&state, Some(A)).is_empty());
}

#[test]
fn only_a_replica_that_will_join_the_sync_set_is_worth_waiting_for() {
    let mut state = serving_cluster();
    state.sync.members.remove(&C);
    assert_eq!(future_targets(&state, None).collect::<Vec<_>>(), [C]);
    assert_eq!(future_targets(&state, Some(B)).count(), 0);
    state.members.get_mut(&C).unwrap().tags.nosync = true;
    assert_eq!(future_targets(&state, None).count(), 0);
}

#[test]
fn switchover_without_a_target_waits_for_every_candidate_whose_promotion_would_leave_a_gap() {
    let blocked = BTreeMap::from([(C, ARCHIVE_BEHIND.to_owned())]);
    let mut state = serving_cluster();
    state.sync.mode = SyncMode::Async;
    assert_eq!(blocker(&state, None, &blocked), Some(format!("m3: {ARCHIVE_BEHIND}")));
    assert_eq!(blocker(&state, Some(B), &blocked), None);
}
