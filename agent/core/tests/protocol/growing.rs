//! A cluster that began with one member waits for nobody, until others have come.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use regent_core::member::{AttachedReplica, Input, Output, SyncOp};
use regent_core::message::RenewReply;
use regent_core::state::{Applied, Command, SyncMode};
use regent_core::{ClusterState, Epoch, MemberId};

use super::support::{A, B, C, Machine, appointment, facts, op, peer, position, promoted, renewal, serving};

/// B serves epoch 2, and was alone when it was appointed.
fn alone() -> ClusterState {
    let mut state = serving();
    assert_eq!(state.apply(Command::Appoint(appointment(&state, B, 5, &[]))), Applied::Changed);
    let served = Command::Serving { member: B, epoch: Epoch(2), phases_ms: BTreeMap::new() };
    assert_eq!(state.apply(served), Applied::Changed);
    state
}

/// The same where the cluster has had no other member.
fn grown() -> ClusterState {
    let mut state = alone();
    state.sync.members.clear();
    state.sync.required_acks = 0;
    state
}

/// All that B hears of A and C, which have copied its data and stream.
fn news(b: &mut Machine) -> Vec<Output> {
    hears(b, &[A, C], false)
}

fn hears(b: &mut Machine, attached: &[MemberId], acknowledges: bool) -> Vec<Output> {
    hears_some(b, attached, |_| acknowledges)
}

fn hears_some(b: &mut Machine, attached: &[MemberId], acknowledges: impl Fn(MemberId) -> bool) -> Vec<Output> {
    b.now += 300;
    let mut outputs = b.step(Input::Tick);
    let peers = vec![peer(A, acknowledges(A)), peer(C, acknowledges(C))];
    let request = renewal(&outputs).expect("it renews");
    outputs.extend(b.step(Input::Renewed(RenewReply::Granted {
        request,
        epoch: Epoch(2),
        lease_ms: 1000,
        peers,
        sole_voter: false,
    })));
    outputs.extend(b.step(Input::Status(Box::new(facts(9)))));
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
fn receivers_of_newcomers_are_turned_on_before_a_commit_waits_for_them() {
    let mut b = promoted();
    b.step(Input::State(Arc::new(grown())));
    let mut outputs = news(&mut b);
    for _ in 0..9 {
        let mut next = Vec::new();
        for output in outputs {
            match output {
                Output::SyncOp { id, op: SyncOp::Include(_) } => next.extend(b.step(Input::SyncOpDone { id, outcome: Ok(None) })),
                Output::SyncOp { op, .. } => panic!("{op:?}, and nobody could acknowledge"),
                Output::Propose { proposal, .. } => {
                    let Command::SetSync(change) = *proposal else { continue };
                    assert_eq!((change.mode, change.required_acks), (SyncMode::Degraded, 1));
                    assert_eq!(change.members, BTreeSet::from([A, C]));
                    return;
                }
                _ => {}
            }
        }
        next.extend(news(&mut b));
        outputs = next;
    }
    panic!("nobody is taken into the sync set");
}

/// Carries out what B wants, as its server and the cluster do. Returns whether it gave up waiting for replicas.
fn carries_out(b: &mut Machine, state: &mut ClusterState, mut outputs: Vec<Output>) -> bool {
    let mut gives_up = false;
    while let Some(output) = outputs.pop() {
        match output {
            Output::SyncOp { id, op } => {
                let floor = (op == SyncOp::Confirm).then(|| position(9));
                outputs.extend(b.step(Input::SyncOpDone { id, outcome: Ok(floor) }));
            }
            Output::Propose { id, proposal } if matches!(*proposal, Command::SetSync(_)) => {
                let waited = state.sync.mode == SyncMode::Sync;
                let applied = state.apply(*proposal);
                gives_up |= waited && state.sync.mode == SyncMode::Degraded;
                outputs.extend(b.step(Input::State(Arc::new(state.clone()))));
                outputs.extend(b.step(Input::Proposed { id, applied: Some(applied) }));
            }
            _ => {}
        }
    }
    gives_up
}

/// PostgreSQL's streams are ended when the rule changes: each new rule would have been the reason for the next one.
#[test]
fn a_first_primary_gives_its_replicas_the_usual_time_to_come_back_once_they_were_there() {
    let mut state = alone();
    let mut b = promoted();
    b.step(Input::State(Arc::new(state.clone())));
    let outputs = b.step(Input::Attached(Vec::new()));
    assert!(carries_out(&mut b, &mut state, outputs), "nobody was there yet");
    for _ in 0..40 {
        let outputs = hears(&mut b, &[A, C], true);
        carries_out(&mut b, &mut state, outputs);
        if state.sync.mode == SyncMode::Sync {
            break;
        }
    }
    assert_eq!((state.sync.mode, state.sync.required_acks), (SyncMode::Sync, 1));
    let outputs = b.step(Input::Attached(Vec::new()));
    assert!(!carries_out(&mut b, &mut state, outputs), "their streams are being renewed");
    let gives_up = (0..40).any(|_| {
        let outputs = hears(&mut b, &[], true);
        carries_out(&mut b, &mut state, outputs)
    });
    assert!(gives_up, "they do not come back");
}

#[test]
fn commits_wait_for_a_second_replica_only_after_it_has_joined_the_sync_set() {
    let (mut b, mut state) = (promoted(), alone());
    (state.sync.mode, state.sync.members, state.sync.required_acks) = (SyncMode::Sync, [A].into(), 1);
    // A fourth member, which is down.
    state.members.insert(MemberId(4), state.members[&A].clone());
    b.step(Input::State(Arc::new(state.clone())));
    for _ in 0..20 {
        let set = state.sync.members.clone();
        let outputs = hears_some(&mut b, &[A, C], |member| set.contains(&member));
        assert!(!carries_out(&mut b, &mut state, outputs));
        assert!(state.sync.required_acks as usize <= set.len(), "only {set:?} could acknowledge");
    }
    assert_eq!((state.sync.members, state.sync.required_acks), ([A, C].into(), 2));
}

#[test]
fn raising_the_lease_and_its_budgets_does_not_fence_the_primary() {
    let (mut b, mut state) = (promoted(), grown());
    (state.settings.lease_ms, state.settings.stop_budget_ms) = (9000, 2250);
    let mut outputs = b.step(Input::State(Arc::new(state)));
    b.now += 300;
    outputs.extend(b.step(Input::Tick));
    assert!(outputs.iter().any(|output| matches!(output, Output::Renew(renew) if renew.lease_for.is_some())), "{outputs:?}");
    assert_eq!(op(&outputs), None);
}
