//! A former primary closes client sessions until traffic has moved to its successor (the drain period).

use regent_core::member::{Input, Op, OpOutcome, Record, ServerFacts};
use regent_core::message::{Receiver, RenewReply};
use regent_core::{EngineKind, Epoch, Reason};

use super::support::{
    A, DRAIN_TIMEOUT, Harness, ballot, clock_at, follow, op, promoted_primary, server_facts, serving_cluster, start_promotion,
};

/// B's server has crashed as primary. A new agent finds it restarted, and has it follow A. Returns the next operation.
fn former_primary(engine: EngineKind) -> (Harness, Option<Op>) {
    let mut before = promoted_primary();
    before.step(Input::Exited { reason: "killed".to_owned() });
    let mut b = Harness::with_engine(engine, before.member.record().clone(), &serving_cluster());
    let closed = ServerFacts { writable: false, open: false, ..server_facts(0) };
    b.step(Input::Status(Box::new(closed.clone())));
    let (id, _) = op(&b.order(follow(ballot(4, 1), Epoch(3), A))).expect("replication starts");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    let receiver = Some(Receiver { connected: true, silent_ms: 0, receives: false });
    let next = op(&b.step(Input::Status(Box::new(ServerFacts { receiver, ..closed })))).map(|(_, op)| op);
    (b, next)
}

fn op_after_ms(b: &mut Harness, ms: u64, input: Input) -> Option<Op> {
    b.now += ms;
    op(&b.step(input)).map(|(_, op)| op)
}

const DRAIN_MS: u64 = DRAIN_TIMEOUT.as_millis() as u64;

#[test]
fn former_mysql_primary_admits_readers_only_after_the_drain_period() {
    let (mut b, next) = former_primary(EngineKind::Mysql);
    assert_eq!((next, b.member.is_draining()), (None, true));
    assert_eq!(op_after_ms(&mut b, DRAIN_MS, Input::Tick), Some(Op::Admit));
    assert!(!b.member.is_draining() && !b.member.record().must_drain);
}

#[test]
fn drain_period_restarts_while_the_service_still_points_at_the_former_primary() {
    let (mut b, _) = former_primary(EngineKind::Mysql);
    let pending = RenewReply::Noted {
        request: 1,
        quorum_age_ms: None,
        primary_holds: None,
        service_pending: true,
        successor_soon: false,
        writable_ago_ms: None,
    };
    assert_eq!(op_after_ms(&mut b, DRAIN_MS - 100, Input::Renewed(pending)), None);
    assert_eq!(op_after_ms(&mut b, DRAIN_MS - 100, Input::Tick), None);
    assert_eq!(op_after_ms(&mut b, 100, Input::Tick), Some(Op::Admit));
}

#[test]
fn postgres_accepts_logins_during_the_drain_period() {
    let (b, next) = former_primary(EngineKind::Postgres);
    assert_eq!((next, b.member.is_draining()), (Some(Op::Admit), true));
}

#[test]
fn a_replica_keeps_its_readers_when_the_primary_changes() {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    b.order(follow(ballot(4, 1), Epoch(3), A));
    assert!(!b.member.is_draining());
}

#[test]
fn restarted_replica_reports_that_it_refuses_clients_until_it_admits_them() {
    let refuses = |b: &Harness| b.member.report(clock_at(b.now)).problems().has(Reason::NotAdmitted);
    let mut b = Harness::start(Record::default(), &serving_cluster());
    let closed = ServerFacts { writable: false, open: false, ..server_facts(0) };
    b.step(Input::Status(Box::new(closed.clone())));
    let (id, _) = op(&b.order(follow(ballot(2, 2), Epoch(1), A))).expect("replication starts");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    assert!(refuses(&b));
    let receiver = Some(Receiver { connected: true, silent_ms: 0, receives: false });
    let (id, admit) = op(&b.step(Input::Status(Box::new(ServerFacts { receiver, ..closed })))).expect("it opens");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    assert_eq!((admit, refuses(&b)), (Op::Admit, false));
}

#[test]
fn postgres_primary_admits_clients_again_after_an_interrupted_demotion() {
    let mut b = Harness::with_engine(EngineKind::Postgres, Record::default(), &serving_cluster());
    let (id, _) = start_promotion(&mut b).expect("the promotion starts");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    assert_eq!(op_after_ms(&mut b, 0, Input::Status(Box::new(ServerFacts { open: false, ..server_facts(9) }))), Some(Op::Admit));
}
