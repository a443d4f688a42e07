//! Commands are compare-and-swap: nothing that was decided for another epoch or sync set is applied.

use std::collections::{BTreeMap, BTreeSet};

use regent_core::position::WalPosition;
use regent_core::settings::Settings;
use regent_core::state::{Applied, Command, PromotionDecision, Rejection, SyncChange, SyncMode};
use regent_core::{Epoch, Position};

use super::support::{A, B, C, position, promotion, serving_cluster};

fn sync_change(state: &regent_core::ClusterState, mode: SyncMode) -> SyncChange {
    SyncChange {
        member: A,
        epoch: state.epoch,
        version: state.sync.version,
        mode,
        members: BTreeSet::from([B, C]),
        required_acks: 1,
        floor: (mode == SyncMode::Sync).then(|| position(5)),
        recalled: BTreeMap::new(),
    }
}

/// Raft logs and snapshots outlive the agent that wrote them.
#[test]
fn raft_entries_of_older_agents_deserialize_without_the_why_field() {
    let end: Command = serde_json::from_str(r#"{"end_switchover":{"id":7}}"#).expect("a command");
    assert_eq!(end, Command::EndSwitchover { id: 7, why: String::new(), at_ms: 0 });
    let without = |mut value: serde_json::Value, at: &str| {
        value.pointer_mut(at).and_then(serde_json::Value::as_object_mut).expect("an object").remove("why").expect("a reason");
        value
    };
    let promote = serde_json::to_value(Command::Appoint(promotion(&serving_cluster(), B, 5, &[B, C]))).expect("JSON");
    serde_json::from_value::<Command>(without(promote, "/appoint")).expect("a command");
    let state = serde_json::to_value(serving_cluster()).expect("JSON");
    serde_json::from_value::<regent_core::ClusterState>(without(state, "/history/0")).expect("a state");
}

#[test]
fn promotion_decided_before_the_primary_degraded_to_async_is_rejected() {
    let mut state = serving_cluster();
    let decided = promotion(&state, B, 5, &[B, C]);
    assert_eq!(state.apply(Command::SetSync(sync_change(&state, SyncMode::Degraded))), Applied::Changed);
    assert!(matches!(state.apply(Command::Appoint(decided)), Applied::Rejected(Rejection::StaleSync { .. })));
}

#[test]
fn sync_set_change_proposed_before_the_primary_degraded_to_async_is_rejected() {
    let mut state = serving_cluster();
    let late = sync_change(&state, SyncMode::Sync);
    assert_eq!(state.apply(Command::SetSync(sync_change(&state, SyncMode::Degraded))), Applied::Changed);
    assert!(matches!(state.apply(Command::SetSync(late)), Applied::Rejected(Rejection::StaleSync { .. })));
    assert_eq!(state.sync.mode, SyncMode::Degraded);
}

#[test]
fn only_the_current_primary_can_be_promoted_while_degraded() {
    let mut state = serving_cluster();
    state.apply(Command::SetSync(sync_change(&state, SyncMode::Degraded)));
    let other = promotion(&state, B, 9, &[B, C]);
    assert!(matches!(state.apply(Command::Appoint(other)), Applied::Rejected(Rejection::UnsafeSync(_))));
    let same = promotion(&state, A, 9, &[B]);
    assert_eq!(state.apply(Command::Appoint(same)), Applied::Changed);
    assert_eq!(state.sync.mode, SyncMode::Degraded, "a promotion never strengthens the sync mode");
}

#[test]
fn candidate_below_the_minimum_position_is_rejected() {
    let mut state = serving_cluster();
    assert_eq!(state.apply(Command::SetSync(sync_change(&state, SyncMode::Sync))), Applied::Changed);
    let below = promotion(&state, C, 4, &[B, C]);
    assert!(matches!(state.apply(Command::Appoint(below)), Applied::Rejected(Rejection::BelowFloor(_))));
}

#[test]
fn only_one_promotion_per_epoch_is_applied() {
    let mut state = serving_cluster();
    let (one, other) = (promotion(&state, B, 5, &[B, C]), promotion(&state, C, 5, &[B, C]));
    assert_eq!(state.apply(Command::Appoint(one)), Applied::Changed);
    assert!(matches!(state.apply(Command::Appoint(other)), Applied::Rejected(Rejection::StaleEpoch { .. })));
    assert_eq!(state.epoch, Epoch(2));
}

#[test]
fn primary_that_stepped_down_can_neither_serve_nor_change_the_sync_set() {
    let mut state = serving_cluster();
    let vacate = Command::Vacate { member: A, epoch: Epoch(1), reason: "crash".to_owned(), position: None };
    assert_eq!(state.apply(vacate.clone()), Applied::Changed);
    assert_eq!(state.apply(vacate), Applied::Unchanged);
    let serve = Command::Serving { member: A, epoch: Epoch(1), phases_ms: std::collections::BTreeMap::new() };
    assert!(matches!(state.apply(serve), Applied::Rejected(Rejection::Vacated(_))));
    let degrade = Command::SetSync(sync_change(&state, SyncMode::Degraded));
    assert!(matches!(state.apply(degrade), Applied::Rejected(Rejection::Vacated(_))));
}

#[test]
fn a_member_of_the_sync_set_is_not_removed() {
    let mut state = serving_cluster();
    assert_eq!(state.apply(Command::RemoveMember { id: B }), Applied::Rejected(Rejection::InUse(B)));
}

#[test]
fn changing_settings_leaves_the_sync_set_unchanged() {
    let mut state = serving_cluster();
    let settings = Settings { required_acks: 2, ..Settings::fast() };
    assert_eq!(state.apply(Command::SetSettings { settings }), Applied::Changed);
    assert_eq!((state.sync.required_acks, state.sync.version), (1, serving_cluster().sync.version));
}

#[test]
fn shortening_the_lease_keeps_the_failover_wait_at_the_old_length() {
    let mut state = serving_cluster();
    state.apply(Command::SetSettings { settings: Settings::with_lease(3000) });
    state.apply(Command::SetSettings { settings: Settings::fast() });
    assert_eq!(state.primary.expect("A").longest_lease_ms, 3000);
}

#[test]
fn restart_in_place_keeps_unreachable_replicas_in_the_sync_set() {
    let mut state = serving_cluster();
    // C did not reply. Its receiver may still be running, and would reconnect to the same address.
    let again = promotion(&state, A, 5, &[B]);
    assert_eq!(state.apply(Command::Appoint(again)), Applied::Changed);
    assert_eq!(state.sync.members, BTreeSet::from([B, C]));
}

/// Without a timeline ID per epoch, two servers promoted independently would create the same timeline ID, and a replica could
/// switch between them.
#[test]
fn each_epoch_gets_its_own_timeline_id() {
    let mut state = serving_cluster();
    let wal_on = |timeline| Position::Postgres(WalPosition { timeline, ..WalPosition::default() });
    let mut promote = |member, current| {
        let next = PromotionDecision { floor: wal_on(current), forced: true, ..promotion(&state, member, 0, &[A, B, C]) };
        assert_eq!(state.apply(Command::Appoint(next)), Applied::Changed);
        state.timeline_ahead()
    };
    assert_eq!(promote(A, 1), None, "epoch 2 creates timeline 2");
    assert_eq!(promote(B, 1), Some(3), "epoch 3 skips timeline 2, which may exist");
    assert_eq!(promote(B, 1), Some(4));
    assert_eq!(promote(C, 4), None);
    assert_eq!(promote(A, 9), None, "timeline IDs below the current one are never reused");
    assert_eq!(promote(B, 9), Some(11));
}
