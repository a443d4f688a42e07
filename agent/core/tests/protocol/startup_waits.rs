//! PostgreSQL: a starting server that needs more WAL than it has before it accepts connections. The "last writer" is a former
//! primary that has replicated from no other server since its promotion.

use regent_core::member::{Input, Op, OpOutcome, Output, Record, StartupAction};
use regent_core::{EngineKind, Epoch};

use super::support::{A, B, C, Harness, NONCE, ballot, follow, op, promotion, ready_at, serving_cluster, set_sync_members};

/// B after its agent and server were killed, and the id of its start operation.
fn restarted(record: Record, state: &regent_core::ClusterState) -> (Harness, u64) {
    let mut b = Harness::unconnected(EngineKind::Postgres, record, state);
    let outputs = b.step(Input::SupervisorUp { nonce: NONCE, running: false, armed: None, empty: false });
    let Some((id, Op::Start)) = op(&outputs) else { panic!("{outputs:?}") };
    (b, id)
}

/// B served epoch 2, and no member was promoted since.
fn last_primary() -> (Record, regent_core::ClusterState) {
    let mut state = serving_cluster();
    let decision = promotion(&state, B, 0, &[B]);
    state.apply(regent_core::state::Command::Appoint(decision));
    assert_eq!((state.epoch, state.primary.as_ref().map(|primary| primary.member)), (Epoch(2), Some(B)));
    let record = Record { newest: Epoch(2), promoted: Some(Epoch(2)), wrote_last: true, has_data: true, ..Record::default() };
    (record, state)
}

/// Returns the last primary during its start, and the input that reports that its recovery waits for WAL.
pub(crate) fn stuck_in_recovery() -> (Harness, Input) {
    let (record, state) = last_primary();
    let (b, id) = restarted(record, &state);
    (b, Input::OpDone { id, outcome: OpOutcome::Waits })
}

#[test]
fn starting_replica_streams_only_from_the_primary_it_was_told_to_follow() {
    let (mut b, id) = restarted(Record { has_data: true, ..Record::default() }, &serving_cluster());
    assert_eq!(b.member.startup_action(), StartupAction::None);
    b.order(follow(ballot(2, 2), Epoch(1), A));
    assert_eq!(b.member.startup_action(), StartupAction::Receive(A));
    b.step(Input::OpDone { id, outcome: ready_at(9) });
    assert_eq!(b.member.startup_action(), StartupAction::None, "no startup action once the server is ready");
}

#[test]
fn former_primary_ends_recovery_and_restarts_only_if_it_has_not_replicated_since() {
    let (record, state) = last_primary();
    let (mut b, id) = restarted(record.clone(), &state);
    assert_eq!(b.member.startup_action(), StartupAction::EndRecovery);
    let waits = b.step(Input::OpDone { id, outcome: OpOutcome::Waits });
    let Some((id, Op::EndRecovery)) = op(&waits) else { panic!("{waits:?}") };
    b.step(Input::Exited { reason: "stopped".to_owned() });
    b.step(Input::Exited { reason: "done".to_owned() });
    let again = b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    assert!(matches!(op(&again), Some((_, Op::Start))), "{again:?}");

    let received = Record { wrote_last: false, ..record };
    assert_eq!(restarted(received, &state).0.member.startup_action(), StartupAction::None);
}

#[test]
fn kill_that_found_no_server_does_not_abort_the_next_start() {
    let (mut b, id) = restarted(Record { has_data: true, ..Record::default() }, &serving_cluster());
    b.order(follow(ballot(2, 2), Epoch(1), A));
    b.step(Input::NotRunning { reason: "killed: the lease is over".to_owned() });
    assert_eq!(b.member.startup_action(), StartupAction::Receive(A), "the start is not aborted");
    let up = b.step(Input::OpDone { id, outcome: ready_at(9) });
    assert!(!up.iter().any(|output| matches!(output, Output::Kill { .. })), "{up:?}");
}

/// B was the last writer and is starting. A was selected as its successor.
fn successor_selected() -> (Harness, regent_core::ClusterState) {
    let (record, mut state) = last_primary();
    let decision = promotion(&state, A, 0, &[A]);
    state.apply(regent_core::state::Command::Appoint(decision));
    let (mut b, _) = restarted(record, &state);
    b.order(follow(ballot(3, 1), Epoch(3), A));
    (b, state)
}

/// B was the last writer and is starting. Its successor A is writable, and the returned input tells B so.
pub(crate) fn successor_serving() -> (Harness, Input) {
    let (mut b, mut state) = successor_selected();
    state.apply(regent_core::state::Command::Serving { member: A, epoch: Epoch(3), phases_ms: [].into() });
    b.step(Input::State(state.into()));
    (b, Input::Serves(A))
}

#[test]
fn former_primary_ends_recovery_by_itself_if_its_successor_never_served() {
    assert_eq!(successor_selected().0.member.startup_action(), StartupAction::EndRecovery, "A may be gone for good");
}

#[test]
fn former_primary_streams_from_its_successor_only_while_the_successor_serves() {
    let (mut b, serves) = successor_serving();
    assert_eq!(b.member.startup_action(), StartupAction::Find(A));
    b.freeze(ballot(3, 2), Epoch(3), 9);
    assert_eq!(
        b.member.startup_action(),
        StartupAction::EndRecovery,
        "A is about to be replaced, and this server has all its own writes"
    );

    b.order(follow(ballot(3, 3), Epoch(3), A));
    let found = b.step(serves);
    assert_eq!(b.member.startup_action(), StartupAction::None, "the record is not durable yet");
    b.persist(&found);
    assert!(!b.persisted.wrote_last);
    assert_eq!(b.member.startup_action(), StartupAction::Receive(A));
}

#[test]
fn last_writer_flag_is_durably_cleared_before_receiving() {
    let (record, state) = last_primary();
    let (mut b, id) = restarted(record, &state);
    b.order(follow(ballot(3, 1), Epoch(3), A));
    assert!(b.member.record().wrote_last, "the flag stays set until receiving starts");
    let opened = b.step(Input::OpDone { id, outcome: ready_at(9) });
    assert_eq!(op(&opened), None, "the record is not durable yet");
    let written = b.persist(&opened);
    assert!(!b.persisted.wrote_last && matches!(op(&written), Some((_, Op::Follow { .. }))), "{written:?}");
}

#[test]
fn restarted_agent_keeps_the_last_writer_flag_until_the_server_responds() {
    let (record, state) = last_primary();
    let record = Record { vacated: Epoch(2), ..record };
    let mut b = Harness::with_engine(EngineKind::Postgres, record, &state);
    let outputs = b.order(follow(ballot(3, 1), Epoch(3), A));
    assert!(b.persisted.wrote_last && op(&outputs).is_none(), "{outputs:?}");
}

#[test]
fn former_primary_that_rejects_agent_connections_can_be_recloned() {
    let (record, mut state) = last_primary();
    let decision = promotion(&state, A, 0, &[A]);
    state.apply(regent_core::state::Command::Appoint(decision));
    state.apply(regent_core::state::Command::Serving { member: A, epoch: Epoch(3), phases_ms: [].into() });
    set_sync_members(&mut state, &[C]);
    let mut b = Harness::with_engine(EngineKind::Postgres, Record { vacated: Epoch(2), ..record }, &state);
    b.order(follow(ballot(3, 1), Epoch(3), A));
    let outputs = b.step(Input::Reinit);
    assert_eq!(op(&outputs), None, "the record is not durable yet");
    let written = b.persist(&outputs);
    assert!(!b.persisted.wrote_last && matches!(op(&written), Some((_, Op::Reclone { .. }))), "{written:?}");
}
