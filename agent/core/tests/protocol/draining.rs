//! A former primary keeps no client session until traffic has moved to its successor.

use regent_core::member::{Input, Op, OpOutcome, Record, ServerFacts};
use regent_core::message::{Receiver, RenewReply};
use regent_core::{EngineKind, Epoch};

use super::support::{A, DRAIN, Machine, ballot, facts, follow, leased, op, promoted, serving};

/// B's server has crashed as primary. A new agent finds it restarted, and has it follow A. Returns the next operation.
fn former_primary(engine: EngineKind) -> (Machine, Option<Op>) {
    let mut before = promoted();
    before.step(Input::Exited { reason: "killed".to_owned() });
    let mut b = Machine::of(engine, before.member.record().clone(), &serving());
    let closed = ServerFacts { writable: false, open: false, ..facts(0) };
    b.step(Input::Status(Box::new(closed.clone())));
    let (id, _) = op(&b.order(follow(ballot(4, 1), Epoch(3), A))).expect("it follows");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    let receiver = Some(Receiver { connected: true, silent_ms: 0, receives: false });
    let next = op(&b.step(Input::Status(Box::new(ServerFacts { receiver, ..closed })))).map(|(_, op)| op);
    (b, next)
}

fn after_ms(b: &mut Machine, ms: u64, input: Input) -> Option<Op> {
    b.now += ms;
    op(&b.step(input)).map(|(_, op)| op)
}

const PERIOD_MS: u64 = DRAIN.as_millis() as u64;

#[test]
fn mysql_admits_readers_only_after_the_period() {
    let (mut b, next) = former_primary(EngineKind::Mysql);
    assert_eq!((next, b.member.is_draining()), (None, true));
    assert_eq!(after_ms(&mut b, PERIOD_MS, Input::Tick), Some(Op::Admit));
    assert!(!b.member.is_draining() && !b.member.record().must_drain);
}

#[test]
fn the_period_starts_again_while_the_service_has_not_moved() {
    let (mut b, _) = former_primary(EngineKind::Mysql);
    let pending = RenewReply::Noted {
        request: 1,
        quorum_age_ms: None,
        primary_holds: None,
        service_pending: true,
        successor_soon: false,
        writable_ago_ms: None,
    };
    assert_eq!(after_ms(&mut b, PERIOD_MS - 100, Input::Renewed(pending)), None);
    assert_eq!(after_ms(&mut b, PERIOD_MS - 100, Input::Tick), None);
    assert_eq!(after_ms(&mut b, 100, Input::Tick), Some(Op::Admit));
}

#[test]
fn postgres_accepts_logins_during_the_period() {
    let (b, next) = former_primary(EngineKind::Postgres);
    assert_eq!((next, b.member.is_draining()), (Some(Op::Admit), true));
}

#[test]
fn a_replica_keeps_its_readers_when_the_primary_changes() {
    let mut b = Machine::start(Record::default(), &serving());
    b.order(follow(ballot(4, 1), Epoch(3), A));
    assert!(!b.member.is_draining());
}

#[test]
fn a_postgres_primary_that_an_interrupted_demotion_left_closed_is_opened() {
    let mut b = Machine::of(EngineKind::Postgres, Record::default(), &serving());
    let (id, _) = leased(&mut b).expect("it promotes");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    assert_eq!(after_ms(&mut b, 0, Input::Status(Box::new(ServerFacts { open: false, ..facts(9) }))), Some(Op::Admit));
}
