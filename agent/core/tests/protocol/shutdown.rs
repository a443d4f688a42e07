//! Planned shutdowns: `regentctl stop`, and all hosts powering off.

use std::sync::Arc;
use std::time::Duration;

use regent_core::coordinator::{self, Coordinator};
use regent_core::member::{Input, Op, OpOutcome, Output, Record};
use regent_core::message::{Order, Role, ServerStatus};
use regent_core::shutdown::{can_switch_over, stop_refusal, waits_for_primary};
use regent_core::state::{Applied, Command, Rejection};
use regent_core::view::MemberView;
use regent_core::{ClusterState, EngineKind, Epoch, MemberId, Reason};

use super::support::{
    A, B, C, Harness, NONCE, ballot, clock_at, op, position, promoted_primary, promotion, refused, sent_freeze_ballot,
    serving_cluster,
};

fn stopped(mut state: ClusterState) -> ClusterState {
    assert_eq!(state.apply(Command::SetStopped { stopped: true }), Applied::Changed);
    state
}

/// B is the primary of a stopped cluster, and is demoting. Also returns the operation's id.
fn stopping_primary() -> (Harness, u64) {
    let (mut b, mut state) = (promoted_primary(), serving_cluster());
    state.apply(Command::Appoint(promotion(&state, B, 5, &[C])));
    let outputs = b.step(Input::State(Arc::new(stopped(state))));
    let Some((id, Op::Demote)) = op(&outputs) else { panic!("{outputs:?}") };
    assert!(!disarms_fencing(&outputs), "the server may still be writable");
    (b, id)
}

fn disarms_fencing(outputs: &[Output]) -> bool {
    outputs.iter().any(|output| matches!(output, Output::Disarm { .. }))
}

fn steps_down(outputs: &[Output]) -> bool {
    outputs
        .iter()
        .any(|output| matches!(output, Output::Propose { proposal, .. } if matches!(**proposal, Command::Vacate { .. })))
}

fn peer(id: MemberId, leaving: bool) -> MemberView {
    let role = if id == A { Role::Primary } else { Role::Replica };
    MemberView { id, role, leaving, server: ServerStatus::Running, epoch: Epoch(1), ..MemberView::default() }
}

#[test]
fn stopping_primary_shuts_down_after_demotion_and_persists_its_state_before_stepping_down() {
    let (mut b, id) = stopping_primary();
    let outputs = b.step(Input::OpDone { id, outcome: OpOutcome::Final { position: Some(position(9)), stopped: false } });
    assert!(disarms_fencing(&outputs) && matches!(op(&outputs), Some((_, Op::Stop))));
    assert!(!steps_down(&outputs), "no step-down before the record is durable");
    assert!(steps_down(&b.persist(&outputs)));
}

#[test]
fn stopping_primary_is_killed_if_commits_may_still_await_acks() {
    let (mut b, id) = stopping_primary();
    let outcome = OpOutcome::Failed { reason: "commits wait".to_owned(), refused: true, diverged: false, unknown: false };
    let outputs = b.step(Input::OpDone { id, outcome });
    assert!(outputs.iter().any(|output| matches!(output, Output::Kill { .. })));
    assert!(op(&outputs).is_none() && !disarms_fencing(&outputs));
}

#[test]
fn rolling_restart_never_stops_a_writable_server() {
    let mut b = promoted_primary();
    b.member.set_restart_requested(true);
    let outputs = b.step(Input::Tick);
    assert!(op(&outputs).is_none() && !disarms_fencing(&outputs), "{outputs:?}");
}

#[test]
fn a_server_stays_down_until_the_cluster_is_started() {
    let mut b = Harness::unconnected(EngineKind::Mysql, Record::default(), &stopped(serving_cluster()));
    assert_eq!(op(&b.step(Input::SupervisorUp { nonce: NONCE, running: false, armed: None, empty: false })), None);
    assert!(matches!(op(&b.step(Input::State(Arc::new(serving_cluster())))), Some((_, Op::Start))));
}

#[test]
fn stop_from_an_earlier_epoch_does_not_demote_the_primary() {
    assert_eq!(op(&promoted_primary().step(Input::State(Arc::new(stopped(serving_cluster()))))), None);
}

#[test]
fn a_stopped_cluster_has_no_failover() {
    for (state, fails_over) in [(serving_cluster(), true), (stopped(serving_cluster()), false)] {
        let mut leader = Coordinator::new(B, 2, Arc::new(state), clock_at(0));
        let mut outputs = (1..600).flat_map(|tick| leader.step(clock_at(tick * 100), coordinator::Input::Tick { wall_ms: 0 }));
        assert_eq!(outputs.any(|output| sent_freeze_ballot(&output).is_some()), fails_over);
    }
}

#[test]
fn cluster_stop_and_switchover_are_mutually_exclusive() {
    let request = Command::RequestSwitchover { epoch: Epoch(1), to: None, allow_data_loss: false, reason: String::new() };
    assert_eq!(stopped(serving_cluster()).apply(request.clone()), Applied::Rejected(Rejection::Stopped));
    let mut state = serving_cluster();
    state.apply(request);
    assert_eq!(state.apply(Command::SetStopped { stopped: true }), Applied::Rejected(Rejection::SwitchoverPending));
}

#[test]
fn cluster_stop_is_blocked_by_an_older_agent_but_not_by_an_unreachable_one() {
    assert_eq!(stop_refusal(&serving_cluster(), &[peer(C, false)]), None);
    assert!(stop_refusal(&serving_cluster(), &[MemberView { age_ms: Some(0), ..peer(C, false) }]).is_some());
}

#[test]
fn a_replica_that_is_shutting_down_is_not_promoted() {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    b.member.expect_shutdown();
    assert!(refused(&b.order(Order::Freeze { ballot: ballot(2, 1), epoch: Epoch(1), reach: None, forced: false })));
}

#[test]
fn primary_stops_first_when_all_hosts_power_off() {
    let state = serving_cluster();
    assert!(can_switch_over(&state, A, &[peer(B, false)]));
    assert!(!can_switch_over(&state, A, &[peer(B, true)]) && !can_switch_over(&state, A, &[]));
    let waits = |peers: &[MemberView], seconds| waits_for_primary(&state, Role::Replica, peers, Duration::from_secs(seconds));
    assert!(!waits(&[peer(A, false), peer(C, false)], 0), "an ordinary restart does not wait");
    assert!(waits(&[peer(A, false), peer(C, true)], 1) && !waits(&[peer(A, false)], 6));
    let broken = MemberView { why_not: Reason::ReplicaDisconnected.tag("not connected"), ..peer(C, false) };
    assert!(waits(&[peer(A, false), broken], 1), "a disconnected replica cannot take the primary's last commits");
    assert!(waits(&[peer(A, true)], 6) && !waits(&[peer(C, true)], 0));
}
