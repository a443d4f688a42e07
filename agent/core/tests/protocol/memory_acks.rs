//! With `acknowledge: memory`, a reboot can lose a replica's acknowledged writes. A failover then does not rely on that replica's
//! position until the replica reaches a position that the primary recorded after the reboot (the minimum promotion position).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use regent_core::coordinator::{Candidate, Verdict, choose};
use regent_core::member::{AttachedReplica, Input, Op, OpOutcome, Output, Record, ServerFacts, SyncOp};
use regent_core::message::{AckedWrites, Answer, PeerSummary, RenewReply};
use regent_core::settings::Acknowledge;
use regent_core::state::{Applied, Command, SyncChange, SyncMode};
use regent_core::{ClusterState, EngineKind, Epoch, MemberId};

use super::support::{
    A, B, C, Harness, NONCE, ballot, clock_at, follow, lease_request_id, op, peer, position, promote, promoted_primary,
    promotion, ready_at, refused, server_facts, serving_cluster,
};

fn with_memory_acks(mut state: ClusterState) -> ClusterState {
    state.settings.acknowledge = Acknowledge::Memory;
    state
}

/// B with a running server, on a machine with boot id `boot`.
fn running_member(boot: u64, record: Record, state: &ClusterState) -> Harness {
    let mut b = Harness::booted(boot, EngineKind::Mysql, record, state);
    b.step(Input::SupervisorUp { nonce: NONCE, running: true, armed: None, empty: false });
    b
}

fn acked_writes(reply: Option<Answer>) -> Option<AckedWrites> {
    if let Some(Answer::Frozen(frozen)) = reply { Some(frozen.memory) } else { None }
}

#[test]
fn boot_id_is_persisted_before_receiving_without_fsync() {
    let mut b = running_member(4, Record::default(), &with_memory_acks(serving_cluster()));
    let mut outputs = b.order(follow(ballot(2, 1), Epoch(1), A));
    while !outputs.is_empty() {
        if let Some((_, operation)) = op(&outputs) {
            assert!(matches!(operation, Op::Follow { acknowledges: true, unsynced: true, .. }), "{operation:?}");
            assert_eq!(b.persisted.unsynced, Some(4));
            return;
        }
        outputs = b.persist(&outputs);
    }
    panic!("replication never started");
}

#[test]
fn rebooted_replica_reports_lost_writes_until_it_reaches_a_new_minimum_promotion_position() {
    let record = Record { unsynced: Some(4), newest: Epoch(1), ..Record::default() };
    let mut state = with_memory_acks(serving_cluster());
    assert_eq!(
        acked_writes(running_member(4, record.clone(), &state).freeze(ballot(2, 1), Epoch(1), 9)),
        Some(AckedWrites::Whole)
    );
    let mut b = running_member(5, record, &state);
    let Some(AckedWrites::Lost(loss)) = acked_writes(b.freeze(ballot(2, 1), Epoch(1), 9)) else {
        panic!("B reported no lost writes")
    };
    assert_eq!(b.persisted.lost, Some(loss), "the loss is persisted across agent restarts");

    let change = SyncChange {
        member: A,
        epoch: Epoch(1),
        version: state.sync.version,
        mode: SyncMode::Sync,
        members: state.sync.members.clone(),
        required_acks: 1,
        floor: Some(position(9)),
        recalled: BTreeMap::from([(B, loss + 1)]),
    };
    let newer = SyncChange { version: change.version + 1, recalled: BTreeMap::from([(B, loss)]), ..change.clone() };
    let mut counts = |b: &mut Harness, change: Option<SyncChange>, count: u64| {
        if let Some(change) = change {
            assert_eq!(state.apply(Command::SetSync(change)), Applied::Changed);
        }
        b.step(Input::State(Arc::new(state.clone())));
        b.step(Input::Status(Box::new(ServerFacts { writable: false, ..server_facts(count) })));
        b.member.report(clock_at(b.now)).memory.is_intact()
    };
    assert!(!counts(&mut b, Some(change), 7), "the sync change covers a different loss");
    assert!(!counts(&mut b, Some(newer), 7), "B could still be promoted on its pre-reboot position");
    assert!(counts(&mut b, None, 9));
}

#[test]
fn failover_does_not_count_the_position_of_a_rebooted_replica() {
    let state = serving_cluster();
    let candidate =
        |forgot| Candidate { position: position(9), unfit: None, lag_s: 0, outruns: false, copies: 0, forgot, wrong: false };
    let chosen = |state: &ClusterState, replies: &[(MemberId, Candidate)]| match choose(
        state,
        &replies.iter().cloned().collect(),
        None,
        None,
    ) {
        Verdict::Appoint { member, counted } => Ok((member, counted)),
        Verdict::Refuse(reason) => Err(reason),
    };
    let reason = chosen(&state, &[(B, candidate(false)), (C, candidate(true))]).expect_err("C may have acknowledged more");
    assert!(reason.contains("m3 (its host rebooted"), "{reason}");
    let mut narrow = state;
    narrow.sync.members = [B].into();
    let (_, counted) = chosen(&narrow, &[(B, candidate(false)), (C, candidate(true))]).expect("B alone could acknowledge");
    assert_eq!(counted, [B].into());
}

#[test]
fn selected_member_refuses_promotion_if_a_reboot_lost_its_writes() {
    let mut state = with_memory_acks(serving_cluster());
    assert_eq!(state.apply(Command::Appoint(promotion(&state, B, 9, &[B, C]))), Applied::Changed);
    let record = Record { unsynced: Some(4), newest: Epoch(1), ..Record::default() };
    for (boot, count, accepts) in [(4, 7, true), (5, 7, false), (5, 9, true)] {
        let mut b = running_member(boot, record.clone(), &state);
        b.step(Input::Status(Box::new(ServerFacts { writable: false, ..server_facts(count) })));
        assert_eq!(!refused(&b.order(promote(3, Epoch(2)))), accepts, "boot {boot}, {count} transactions");
    }
}

#[test]
fn clean_stop_records_that_all_received_transactions_are_on_disk() {
    for (outcome, marker) in [(ready_at(9), None), (OpOutcome::Done, Some(4))] {
        let record = Record { unsynced: Some(4), ..Record::default() };
        let mut b = running_member(4, record, &with_memory_acks(serving_cluster()));
        let Some((id, Op::Stop)) = op(&b.step(Input::Leave { patience: Duration::ZERO })) else { panic!("no stop began") };
        b.step(Input::Exited { reason: "stopped".to_owned() });
        let outputs = b.step(Input::OpDone { id, outcome });
        let exits = |outputs: &[Output]| outputs.iter().any(|output| matches!(output, Output::Done));
        assert_eq!(exits(&outputs), marker.is_some(), "the record is persisted before the agent exits");
        let outputs = b.persist(&outputs);
        assert_eq!((b.persisted.unsynced, exits(&outputs)), (marker, marker.is_none()));
        assert_eq!(b.member.record().unsynced, marker);
    }
}

/// B serves epoch 2, and C has reported a reboot.
#[test]
fn primary_proposes_a_new_min_position_for_a_rebooted_replica() {
    let mut state = with_memory_acks(serving_cluster());
    assert_eq!(state.apply(Command::Appoint(promotion(&state, B, 5, &[B, C]))), Applied::Changed);
    let served = Command::Serving { member: B, epoch: Epoch(2), phases_ms: BTreeMap::new() };
    assert_eq!(state.apply(served), Applied::Changed);
    let mut b = promoted_primary();
    b.step(Input::State(Arc::new(state.clone())));
    let peers = vec![peer(A, true), PeerSummary { memory: AckedWrites::Lost(77), ..peer(C, true) }];
    for _ in 0..40 {
        b.now += 300;
        let mut outputs = b.step(Input::Tick);
        if let Some(request) = lease_request_id(&outputs) {
            let peers = peers.clone();
            outputs.extend(b.step(Input::Renewed(RenewReply::Granted {
                request,
                epoch: Epoch(2),
                lease_ms: 60_000,
                peers,
                sole_voter: false,
            })));
        }
        outputs.extend(b.step(Input::Status(Box::new(server_facts(9)))));
        let attached = |member| AttachedReplica { member, acknowledges: true, streaming: true, seeks: false };
        outputs.extend(b.step(Input::Attached([A, C].map(attached).to_vec())));
        while let Some(output) = outputs.pop() {
            match output {
                Output::SyncOp { id, op } => {
                    let floor = (op == SyncOp::Confirm).then(|| position(9));
                    outputs.extend(b.step(Input::SyncOpDone { id, outcome: Ok(floor) }));
                }
                Output::Propose { id, proposal } => {
                    let Command::SetSync(change) = *proposal else { continue };
                    let covered = change.recalled.clone();
                    let applied = state.apply(Command::SetSync(change));
                    outputs.extend(b.step(Input::State(Arc::new(state.clone()))));
                    outputs.extend(b.step(Input::Proposed { id, applied: Some(applied) }));
                    if covered == BTreeMap::from([(C, 77)]) && state.sync.members.contains(&C) {
                        return;
                    }
                }
                _ => {}
            }
        }
    }
    panic!("no sync set change covered C's loss: {:?}", state.sync);
}
