//! In a cluster bootstrapped with one member, commits wait for no replica until others have joined.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use regent_core::member::{AttachedReplica, Input, Output, SyncOp};
use regent_core::message::RenewReply;
use regent_core::state::{Applied, Command, SyncMode};
use regent_core::{ClusterState, Epoch, MemberId};

use super::support::{
    A, B, C, Harness, lease_request_id, op, peer, position, promoted_primary, promotion, server_facts, serving_cluster,
};

/// B serves epoch 2. No other member replied when it was promoted.
fn promoted_without_replicas() -> ClusterState {
    let mut state = serving_cluster();
    assert_eq!(state.apply(Command::Appoint(promotion(&state, B, 5, &[]))), Applied::Changed);
    let served = Command::Serving { member: B, epoch: Epoch(2), phases_ms: BTreeMap::new() };
    assert_eq!(state.apply(served), Applied::Changed);
    state
}

/// B serves epoch 2 with an empty sync set, as in a cluster that had no other member.
fn empty_sync_set() -> ClusterState {
    let mut state = promoted_without_replicas();
    state.sync.members.clear();
    state.sync.required_acks = 0;
    state
}

/// One round of reports in which A and C have cloned B and are streaming, without acknowledging.
fn streaming_round(b: &mut Harness) -> Vec<Output> {
    report_round(b, &[A, C], false)
}

fn report_round(b: &mut Harness, attached: &[MemberId], acknowledges: bool) -> Vec<Output> {
    report_round_with(b, attached, |_| acknowledges)
}

fn report_round_with(b: &mut Harness, attached: &[MemberId], acknowledges: impl Fn(MemberId) -> bool) -> Vec<Output> {
    b.now += 300;
    let mut outputs = b.step(Input::Tick);
    let peers = vec![peer(A, acknowledges(A)), peer(C, acknowledges(C))];
    let request = lease_request_id(&outputs).expect("the member requests a lease");
    outputs.extend(b.step(Input::Renewed(RenewReply::Granted {
        request,
        epoch: Epoch(2),
        lease_ms: 1000,
        peers,
        sole_voter: false,
    })));
    outputs.extend(b.step(Input::Status(Box::new(server_facts(9)))));
    let replica = |member: &MemberId| AttachedReplica {
        member: *member,
        acknowledges: acknowledges(*member),
        streaming: true,
        seeks: false,
    };
    outputs.extend(b.step(Input::Attached(attached.iter().map(replica).collect())));
    outputs
}

#[test]
fn joining_replicas_start_acknowledging_before_commits_wait_for_them() {
    let mut b = promoted_primary();
    b.step(Input::State(Arc::new(empty_sync_set())));
    let mut outputs = streaming_round(&mut b);
    for _ in 0..9 {
        let mut next = Vec::new();
        for output in outputs {
            match output {
                Output::SyncOp { id, op: SyncOp::Include(_) } => next.extend(b.step(Input::SyncOpDone { id, outcome: Ok(None) })),
                Output::SyncOp { op, .. } => panic!("{op:?} ran before any replica could acknowledge"),
                Output::Propose { proposal, .. } => {
                    let Command::SetSync(change) = *proposal else { continue };
                    assert_eq!((change.mode, change.required_acks), (SyncMode::Degraded, 1));
                    assert_eq!(change.members, BTreeSet::from([A, C]));
                    return;
                }
                _ => {}
            }
        }
        next.extend(streaming_round(&mut b));
        outputs = next;
    }
    panic!("no replica joined the sync set");
}

/// Executes B's outputs as its server and Raft would. Returns whether B degraded to asynchronous replication.
fn execute(b: &mut Harness, state: &mut ClusterState, mut outputs: Vec<Output>) -> bool {
    let mut degraded = false;
    while let Some(output) = outputs.pop() {
        match output {
            Output::SyncOp { id, op } => {
                let floor = (op == SyncOp::Confirm).then(|| position(9));
                outputs.extend(b.step(Input::SyncOpDone { id, outcome: Ok(floor) }));
            }
            Output::Propose { id, proposal } if matches!(*proposal, Command::SetSync(_)) => {
                let was_sync = state.sync.mode == SyncMode::Sync;
                let applied = state.apply(*proposal);
                degraded |= was_sync && state.sync.mode == SyncMode::Degraded;
                outputs.extend(b.step(Input::State(Arc::new(state.clone()))));
                outputs.extend(b.step(Input::Proposed { id, applied: Some(applied) }));
            }
            _ => {}
        }
    }
    degraded
}

/// Changing the synchronous replication settings disconnects PostgreSQL's replicas. Without a grace period to reconnect, the
/// primary would react to that disconnect by changing the settings again, in an endless loop.
#[test]
fn first_primary_waits_for_replicas_to_reconnect_once_they_have_connected_before() {
    let mut state = promoted_without_replicas();
    let mut b = promoted_primary();
    b.step(Input::State(Arc::new(state.clone())));
    let outputs = b.step(Input::Attached(Vec::new()));
    assert!(execute(&mut b, &mut state, outputs), "the primary degrades if no replica has ever connected");
    for _ in 0..40 {
        let outputs = report_round(&mut b, &[A, C], true);
        execute(&mut b, &mut state, outputs);
        if state.sync.mode == SyncMode::Sync {
            break;
        }
    }
    assert_eq!((state.sync.mode, state.sync.required_acks), (SyncMode::Sync, 1));
    let outputs = b.step(Input::Attached(Vec::new()));
    assert!(!execute(&mut b, &mut state, outputs), "the primary waits while replicas reconnect");
    let degraded = (0..40).any(|_| {
        let outputs = report_round(&mut b, &[], true);
        execute(&mut b, &mut state, outputs)
    });
    assert!(degraded, "the primary degrades if replicas do not reconnect");
}

#[test]
fn commits_wait_for_a_second_replica_only_after_it_has_joined_the_sync_set() {
    let (mut b, mut state) = (promoted_primary(), promoted_without_replicas());
    (state.sync.mode, state.sync.members, state.sync.required_acks) = (SyncMode::Sync, [A].into(), 1);
    // A fourth member, which is down.
    state.members.insert(MemberId(4), state.members[&A].clone());
    b.step(Input::State(Arc::new(state.clone())));
    for _ in 0..20 {
        let set = state.sync.members.clone();
        let outputs = report_round_with(&mut b, &[A, C], |member| set.contains(&member));
        assert!(!execute(&mut b, &mut state, outputs));
        assert!(state.sync.required_acks as usize <= set.len(), "only {set:?} could acknowledge");
    }
    assert_eq!((state.sync.members, state.sync.required_acks), ([A, C].into(), 2));
}

#[test]
fn raising_the_lease_and_stop_budget_does_not_fence_the_primary() {
    let (mut b, mut state) = (promoted_primary(), empty_sync_set());
    (state.settings.lease_ms, state.settings.stop_budget_ms) = (9000, 2250);
    let mut outputs = b.step(Input::State(Arc::new(state)));
    b.now += 300;
    outputs.extend(b.step(Input::Tick));
    assert!(outputs.iter().any(|output| matches!(output, Output::Renew(renew) if renew.lease_for.is_some())), "{outputs:?}");
    assert_eq!(op(&outputs), None);
}
