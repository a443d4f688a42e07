//! Acknowledgements that only a machine's memory has: whoever loses it is silent until the primary has made that good.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use regent_core::coordinator::{Candidate, Verdict, choose};
use regent_core::member::{AttachedReplica, Input, Op, OpOutcome, Output, Record, ServerFacts, SyncOp};
use regent_core::message::{Answer, Memory, PeerSummary, RenewReply};
use regent_core::settings::Acknowledge;
use regent_core::state::{Applied, Command, SyncChange, SyncMode};
use regent_core::{ClusterState, EngineKind, Epoch, MemberId};

use super::support::{
    A, B, C, Machine, NONCE, appointment, at, ballot, facts, follow, held, op, peer, position, promote, promoted, refused,
    renewal, serving,
};

fn from_memory(mut state: ClusterState) -> ClusterState {
    state.settings.acknowledge = Acknowledge::Memory;
    state
}

/// B after the machine's start number `boot`, its server running.
fn started(boot: u64, record: Record, state: &ClusterState) -> Machine {
    let mut b = Machine::booted(boot, EngineKind::Mysql, record, state);
    b.step(Input::SupervisorUp { nonce: NONCE, running: true, armed: None, empty: false });
    b
}

fn memory(answer: Option<Answer>) -> Option<Memory> {
    if let Some(Answer::Frozen(frozen)) = answer { Some(frozen.memory) } else { None }
}

#[test]
fn the_disk_knows_in_whose_memory_it_is_before_anything_is_received_so() {
    let mut b = started(4, Record::default(), &from_memory(serving()));
    let mut outputs = b.order(follow(ballot(2, 1), Epoch(1), A));
    while !outputs.is_empty() {
        if let Some((_, begun)) = op(&outputs) {
            assert!(matches!(begun, Op::Follow { acknowledges: true, unsynced: true, .. }), "{begun:?}");
            assert_eq!(b.durable.unsynced, Some(4));
            return;
        }
        outputs = b.sync(&outputs);
    }
    panic!("it does not follow");
}

#[test]
fn whoever_has_lost_its_memory_says_so_until_a_floor_has_made_that_good() {
    let record = Record { unsynced: Some(4), newest: Epoch(1), ..Record::default() };
    let mut state = from_memory(serving());
    assert_eq!(memory(started(4, record.clone(), &state).freeze(ballot(2, 1), Epoch(1), 9)), Some(Memory::Whole));
    let mut b = started(5, record, &state);
    let Some(Memory::Lost(loss)) = memory(b.freeze(ballot(2, 1), Epoch(1), 9)) else { panic!("it has lost its memory") };
    assert_eq!(b.durable.lost, Some(loss), "its next agent knows it");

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
    let mut counts = |b: &mut Machine, change: Option<SyncChange>, count: u64| {
        if let Some(change) = change {
            assert_eq!(state.apply(Command::SetSync(change)), Applied::Changed);
        }
        b.step(Input::State(Arc::new(state.clone())));
        b.step(Input::Status(Box::new(ServerFacts { writable: false, ..facts(count) })));
        b.member.report(at(b.now)).memory.is_whole()
    };
    assert!(!counts(&mut b, Some(change), 7), "another loss was made good");
    assert!(!counts(&mut b, Some(newer), 7), "it may be appointed still for what it held once");
    assert!(counts(&mut b, None, 9));
}

#[test]
fn who_may_have_forgotten_is_as_good_as_silent() {
    let state = serving();
    let held =
        |forgot| Candidate { position: position(9), unfit: None, lag_s: 0, outruns: false, copies: 0, forgot, wrong: false };
    let chosen = |state: &ClusterState, answers: &[(MemberId, Candidate)]| match choose(
        state,
        &answers.iter().cloned().collect(),
        None,
        None,
    ) {
        Verdict::Appoint { member, counted } => Ok((member, counted)),
        Verdict::Refuse(why) => Err(why),
    };
    let why = chosen(&state, &[(B, held(false)), (C, held(true))]).expect_err("C may have acknowledged more");
    assert!(why.contains("m3 (its host rebooted"), "{why}");
    let mut narrow = state;
    narrow.sync.members = [B].into();
    let (_, counted) = chosen(&narrow, &[(B, held(false)), (C, held(true))]).expect("B alone could acknowledge");
    assert_eq!(counted, [B].into());
}

#[test]
fn who_was_chosen_for_what_it_has_forgotten_since_does_not_serve() {
    let mut state = from_memory(serving());
    assert_eq!(state.apply(Command::Appoint(appointment(&state, B, 9, &[B, C]))), Applied::Changed);
    let record = Record { unsynced: Some(4), newest: Epoch(1), ..Record::default() };
    for (boot, count, obeys) in [(4, 7, true), (5, 7, false), (5, 9, true)] {
        let mut b = started(boot, record.clone(), &state);
        b.step(Input::Status(Box::new(ServerFacts { writable: false, ..facts(count) })));
        assert_eq!(!refused(&b.order(promote(3, Epoch(2)))), obeys, "boot {boot}, holds {count}");
    }
}

#[test]
fn a_server_that_was_stopped_in_order_needs_no_memory() {
    for (outcome, left) in [(held(9), None), (OpOutcome::Done, Some(4))] {
        let record = Record { unsynced: Some(4), ..Record::default() };
        let mut b = started(4, record, &from_memory(serving()));
        let Some((id, Op::Stop)) = op(&b.step(Input::Leave { patience: Duration::ZERO })) else { panic!("it stops") };
        b.step(Input::Exited { reason: "stopped".to_owned() });
        let outputs = b.step(Input::OpDone { id, outcome });
        let ended = |outputs: &[Output]| outputs.iter().any(|output| matches!(output, Output::Done));
        assert_eq!(ended(&outputs), left.is_some(), "the disk knows it before the agent ends");
        let outputs = b.sync(&outputs);
        assert_eq!((b.durable.unsynced, ended(&outputs)), (left, left.is_none()));
        assert_eq!(b.member.record().unsynced, left);
    }
}

/// B serves epoch 2, C has told of a loss: what B proposes.
#[test]
fn the_primary_reads_a_new_floor_for_a_replica_that_has_lost_its_memory() {
    let mut state = from_memory(serving());
    assert_eq!(state.apply(Command::Appoint(appointment(&state, B, 5, &[B, C]))), Applied::Changed);
    let served = Command::Serving { member: B, epoch: Epoch(2), phases_ms: BTreeMap::new() };
    assert_eq!(state.apply(served), Applied::Changed);
    let mut b = promoted();
    b.step(Input::State(Arc::new(state.clone())));
    let peers = vec![peer(A, true), PeerSummary { memory: Memory::Lost(77), ..peer(C, true) }];
    for _ in 0..40 {
        b.now += 300;
        let mut outputs = b.step(Input::Tick);
        if let Some(request) = renewal(&outputs) {
            let peers = peers.clone();
            outputs.extend(b.step(Input::Renewed(RenewReply::Granted {
                request,
                epoch: Epoch(2),
                lease_ms: 60_000,
                peers,
                sole_voter: false,
            })));
        }
        outputs.extend(b.step(Input::Status(Box::new(facts(9)))));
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
                    let recalled = change.recalled.clone();
                    let applied = state.apply(Command::SetSync(change));
                    outputs.extend(b.step(Input::State(Arc::new(state.clone()))));
                    outputs.extend(b.step(Input::Proposed { id, applied: Some(applied) }));
                    if recalled == BTreeMap::from([(C, 77)]) && state.sync.members.contains(&C) {
                        return;
                    }
                }
                _ => {}
            }
        }
    }
    panic!("C never counts again: {:?}", state.sync);
}
