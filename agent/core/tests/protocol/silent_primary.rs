//! A MySQL or MariaDB receiver (I/O thread) is paused while the primary's host is unreachable, so that a failover does not wait
//! for a reconnect attempt when it stops the receiver.

use regent_core::member::{Input, Op, OpOutcome, Output, Record, Responder, ServerFacts};
use regent_core::message::{Receiver, RenewReply};
use regent_core::{ClusterState, EngineKind, Epoch, Reason, Settings};

use super::support::{A, Harness, ballot, clock_at, follow, op, position, server_facts, serving_cluster};

const SILENT_RECEIVER: Receiver = Receiver { connected: true, silent_ms: 1500, receives: false };

pub(crate) fn replica(engine: EngineKind, tolerance_ms: u64) -> Harness {
    let state = ClusterState { settings: Settings::default().with_stall_tolerance(tolerance_ms), ..serving_cluster() };
    let mut b = Harness::with_engine(engine, Record::default(), &state);
    b.step(status(None));
    let (id, _) = op(&b.order(follow(ballot(2, 2), Epoch(1), A))).expect("replication starts");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    b
}

fn status(receiver: Option<Receiver>) -> Input {
    Input::Status(Box::new(ServerFacts { writable: false, receiver, ..server_facts(0) }))
}

pub(crate) fn silent_status() -> Input {
    status(Some(SILENT_RECEIVER))
}

pub(crate) fn primary_probe_result(responder: Responder) -> Input {
    Input::PrimaryProbed { primary: A, responder }
}

fn probes_primary(outputs: &[Output]) -> bool {
    outputs.iter().any(|output| matches!(output, Output::ProbePrimary(A)))
}

fn paused_replica() -> Harness {
    let mut b = replica(EngineKind::Mysql, 5000);
    b.step(silent_status());
    let (id, pause) = op(&b.step(primary_probe_result(Responder::Neither))).expect("the receiver pauses");
    assert_eq!(pause, Op::PauseReceiver);
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    b.step(status(None));
    b
}

#[test]
fn the_receiver_stays_paused_until_the_primarys_server_answers() {
    let mut b = paused_replica();
    b.now += 60_000;
    let outputs = b.step(primary_probe_result(Responder::Neither));
    assert!(probes_primary(&outputs) && op(&outputs).is_none());
    assert!(matches!(op(&b.step(primary_probe_result(Responder::Server))), Some((_, Op::Follow { primary: A, .. }))));
}

#[test]
fn silent_replica_stays_disconnected_when_its_server_gives_up_the_connection() {
    let mut b = replica(EngineKind::Mysql, 5000);
    b.now += 60_000;
    let mut is_disconnected = |connected, silent_ms| {
        b.step(status(Some(Receiver { connected, silent_ms, receives: false })));
        b.member.report(clock_at(b.now)).problems().has(Reason::ReplicaDisconnected)
    };
    assert_eq!([is_disconnected(true, 2000), is_disconnected(true, 8000), is_disconnected(false, 0)], [false, true, true]);
}

#[test]
fn disconnected_replica_lags_if_it_lacks_writes() {
    let lag_s = |primary_has| {
        let mut b = replica(EngineKind::Mysql, 5000);
        b.step(status(Some(Receiver { connected: true, silent_ms: 0, receives: false })));
        b.now += 60_000;
        b.step(Input::Renewed(RenewReply::Noted {
            request: 1,
            quorum_age_ms: None,
            primary_holds: Some(position(primary_has)),
            service_pending: false,
            successor_soon: false,
            writable_ago_ms: None,
        }));
        b.step(status(None));
        b.member.report(clock_at(b.now)).lag_ms.map(|ms| ms / 1000)
    };
    assert_eq!([lag_s(0), lag_s(9)], [Some(0), Some(60)]);
}

#[test]
fn late_probe_reply_does_not_restart_a_receiver_stopped_for_failover() {
    let mut b = paused_replica();
    b.freeze(ballot(3, 1), Epoch(1), 0).expect("an answer");
    let outputs = b.step(primary_probe_result(Responder::Server));
    assert!(!probes_primary(&outputs) && op(&outputs).is_none());
}

#[test]
fn receiver_is_not_paused_if_the_primary_answers_or_streams_again() {
    for responder in [Responder::Agent, Responder::Server] {
        let mut b = replica(EngineKind::Mysql, 5000);
        b.step(silent_status());
        assert_eq!(op(&b.step(primary_probe_result(responder))), None);
    }
    let mut b = replica(EngineKind::Mysql, 5000);
    b.step(silent_status());
    b.step(status(Some(Receiver { silent_ms: 0, ..SILENT_RECEIVER })));
    assert_eq!(op(&b.step(primary_probe_result(Responder::Neither))), None);
}

#[test]
fn stalled_receiver_is_restarted_once_after_the_replica_host_resumes_from_a_pause() {
    let mut b = replica(EngineKind::Mysql, 5000);
    b.step(Input::AgentResumed);
    b.step(silent_status());
    let (id, pause) = op(&b.step(primary_probe_result(Responder::Server))).expect("the receiver pauses");
    let (id, resume) = op(&b.step(Input::OpDone { id, outcome: OpOutcome::Done })).expect("the receiver resumes");
    assert!(matches!((pause, resume), (Op::PauseReceiver, Op::Follow { .. })));
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    b.step(silent_status());
    assert_eq!(op(&b.step(primary_probe_result(Responder::Server))), None);
}

#[test]
fn primary_is_probed_only_if_the_stream_is_silent_and_stall_tolerance_is_set() {
    let is_probed = |engine, tolerance_ms, receiver| probes_primary(&replica(engine, tolerance_ms).step(status(Some(receiver))));
    assert!(is_probed(EngineKind::Mariadb, 5000, SILENT_RECEIVER));
    assert!(!is_probed(EngineKind::Postgres, 5000, SILENT_RECEIVER));
    assert!(!is_probed(EngineKind::Mysql, 0, SILENT_RECEIVER));
    assert!(!is_probed(EngineKind::Mysql, 5000, Receiver { receives: true, ..SILENT_RECEIVER }));
    assert!(!is_probed(EngineKind::Mysql, 5000, Receiver { connected: false, ..SILENT_RECEIVER }));
}
