//! Freezes, vacated epochs, the switch: what a member promises outlives the process that promised.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use regent_core::member::{Input, Op, OpOutcome, Output, ProbeKind, Record};
use regent_core::message::{Answer, Order, RenewReply};
use regent_core::state::{Applied, Command};
use regent_core::{EngineKind, Epoch, Nonce};

use super::support::{
    A, B, C, Machine, NONCE, answer, appointment, armed, at, ballot, follow, leased, op, promote, promoted, refused, renewal,
    serving, set_members,
};

#[test]
fn a_late_order_to_follow_does_not_undo_a_freeze() {
    let mut b = Machine::start(Record::default(), &serving());
    assert!(matches!(b.freeze(ballot(2, 1), Epoch(1), 5), Some(Answer::Frozen(_))));
    let outputs = b.order(follow(ballot(1, 9), Epoch(1), A));
    assert!(refused(&outputs) && op(&outputs).is_none());
    assert_eq!(b.member.record().frozen, Some((ballot(2, 1), Epoch(1))));
}

#[test]
fn a_freeze_is_answered_only_once_it_is_durable() {
    let mut b = Machine::start(Record::default(), &serving());
    let asked = b.step(Input::Order {
        token: 1,
        order: Order::Freeze { ballot: ballot(2, 1), epoch: Epoch(1), reach: None, forced: false },
    });
    let (id, _) = op(&asked).expect("the receiver stops at once");
    let held =
        OpOutcome::Held { position: super::support::position(5), origin: String::new(), system_id: String::new(), unfit: None };
    assert_eq!(answer(&b.step(Input::OpDone { id, outcome: held })), None, "nothing is durable yet");
    assert!(matches!(answer(&b.sync(&asked)), Some(Answer::Frozen(_))));
}

#[test]
fn a_frozen_replica_receives_nothing_after_a_restart() {
    let state = serving();
    let mut b = Machine::start(Record::default(), &state);
    b.freeze(ballot(2, 1), Epoch(1), 5);
    let mut again = Machine::start(b.durable.clone(), &state);
    let outputs = again.order(follow(ballot(1, 9), Epoch(1), A));
    assert!(refused(&outputs) && op(&outputs).is_none());
    for _ in 0..50 {
        let outputs = again.step(Input::Tick);
        assert!(!matches!(op(&outputs), Some((_, Op::Follow { .. } | Op::Promote { .. } | Op::Reclone { .. }))));
    }
}

#[test]
fn a_newer_ballot_thaws() {
    let mut b = Machine::start(Record::default(), &serving());
    b.freeze(ballot(2, 1), Epoch(1), 5);
    let outputs = b.order(follow(ballot(2, 2), Epoch(1), A));
    assert!(matches!(op(&outputs), Some((_, Op::Follow { .. }))));
}

#[test]
fn an_order_that_is_taken_lets_an_order_to_follow_wait_for_nobody_and_a_refused_one_does_not() {
    let supersedes = |outputs: &[Output]| outputs.iter().any(|output| matches!(output, Output::Supersede));
    let mut b = Machine::start(Record::default(), &serving());
    assert!(op(&b.order(follow(ballot(2, 2), Epoch(1), A))).is_some(), "it asks A, and A may be dead");
    assert!(!supersedes(&b.order(follow(ballot(2, 3), Epoch(1), A))), "the same again");
    let freeze = |by| Order::Freeze { ballot: by, epoch: Epoch(1), reach: None, forced: false };
    assert!(!supersedes(&b.order(freeze(ballot(2, 1)))), "refused");
    assert!(supersedes(&b.order(freeze(ballot(3, 1)))));
    let mut b = Machine::start(Record::default(), &serving());
    b.order(follow(ballot(2, 2), Epoch(1), A));
    assert!(supersedes(&b.order(follow(ballot(3, 1), Epoch(2), C))), "another primary");
}

#[test]
fn an_older_epoch_is_not_followed() {
    let mut b = Machine::start(Record { newest: Epoch(4), ..Record::default() }, &serving());
    assert!(refused(&b.order(follow(ballot(9, 1), Epoch(3), C))));
}

#[test]
fn a_frozen_epoch_is_not_served() {
    let mut b = Machine::start(Record::default(), &serving());
    b.freeze(ballot(2, 1), Epoch(2), 5);
    assert!(refused(&b.order(promote(3, Epoch(2)))));
    assert!(!refused(&b.order(promote(3, Epoch(3)))));
}

#[test]
fn a_vacated_epoch_is_never_served_again() {
    let mut b = Machine::start(Record { vacated: Epoch(3), newest: Epoch(3), ..Record::default() }, &serving());
    assert!(refused(&b.order(promote(9, Epoch(3)))));
}

#[test]
fn nothing_is_promoted_before_the_switch_is_armed() {
    let mut b = Machine::start(Record::default(), &serving());
    let mut outputs = b.order(promote(3, Epoch(2)));
    outputs.extend(b.step(Input::Tick));
    assert!(op(&outputs).is_none(), "there is no lease");
    let request = renewal(&outputs).expect("it asks for a lease");
    let granted = RenewReply::Granted { request, epoch: Epoch(2), lease_ms: 1000, peers: Vec::new(), sole_voter: false };
    let outputs = b.step(Input::Renewed(granted));
    assert!(op(&outputs).is_none(), "the switch has not taken the deadline");
    let (epoch, deadline) = armed(&outputs).expect("it arms");
    let outputs = b.step(Input::Armed { epoch, deadline, ok: true });
    assert!(matches!(op(&outputs), Some((_, Op::Promote { .. }))));
}

#[test]
fn a_grant_to_an_older_request_is_void() {
    let mut b = Machine::start(Record::default(), &serving());
    b.order(promote(3, Epoch(2)));
    let granted = RenewReply::Granted { request: 1, epoch: Epoch(2), lease_ms: 1000, peers: Vec::new(), sole_voter: false };
    assert!(armed(&b.step(Input::Renewed(granted))).is_none());
}

#[test]
fn a_server_under_another_supervisor_than_the_appointed_is_killed() {
    let record = Record { newest: Epoch(2), appointed: Some((Epoch(2), Nonce(1))), ..Record::default() };
    let mut b = Machine::start(record, &serving());
    let deadline = at(900_000).deadline(std::time::Duration::from_secs(1));
    let armed = Some((Epoch(2), deadline));
    let outputs = b.step(Input::SupervisorUp { nonce: NONCE, running: true, armed, empty: false });
    assert!(outputs.iter().any(|output| matches!(output, Output::Kill { .. })));
}

#[test]
fn a_restarted_agent_asks_for_the_lease_as_soon_as_it_has_its_supervisor() {
    let record = Record { newest: Epoch(2), appointed: Some((Epoch(2), NONCE)), promoted: Some(Epoch(2)), ..Record::default() };
    let mut b = Machine::alone(EngineKind::Mysql, record, &serving());
    let armed = Some((Epoch(2), at(0).deadline(Duration::from_secs(1))));
    assert!(renewal(&b.step(Input::SupervisorUp { nonce: NONCE, running: true, armed, empty: false })).is_some());
}

#[test]
fn a_doomed_server_has_vacated_nothing_before_its_end() {
    let mut b = Machine::start(Record::default(), &serving());
    let (id, _) = leased(&mut b).expect("it promotes");
    let failed = OpOutcome::Failed { reason: "disk".to_owned(), refused: false, diverged: false, unknown: false };
    let killed = b.step(Input::OpDone { id, outcome: failed });
    assert!(killed.iter().any(|output| matches!(output, Output::Kill { .. })));
    b.now += 20_000;
    b.step(Input::Tick);
    assert_eq!(b.member.record().vacated, Epoch(0), "it may be writable until its end is told");
    b.step(Input::Exited { reason: "killed".to_owned() });
    assert_eq!(b.member.record().vacated, Epoch(2));
}

#[test]
fn a_dying_server_is_told_of_at_once_and_has_vacated_nothing_before_its_end() {
    let mut b = promoted();
    assert!(b.member.may_write(at(b.now)));
    let told = b.step(Input::Dying);
    assert!(told.iter().any(|output| matches!(output, Output::Announce(announce) if !announce.writable)), "{told:?}");
    assert!(told.iter().any(|output| matches!(output, Output::Notice(notice) if notice.epoch == Epoch(2))), "{told:?}");
    assert!(!b.member.may_write(at(b.now)), "health checks say so before the lease ends");
    assert!(b.step(Input::Dying).is_empty(), "once is enough");
    b.now += 500;
    let renews = b.step(Input::Tick);
    assert!(renews.iter().any(|output| matches!(output, Output::Renew(renew) if renew.lease_for.is_none())), "{renews:?}");
    assert_eq!(b.member.record().vacated, Epoch(0), "it may be writable until its end is told");
    let started = b.step(Input::Exited { reason: "killed".to_owned() });
    assert_eq!(b.member.record().vacated, Epoch(2));
    assert!(matches!(op(&started), Some((_, Op::Start))), "a death in service is no failed start: {started:?}");
}

#[test]
fn a_primary_that_has_ended_starts_after_its_successor_unless_that_one_needs_it() {
    for (others, waits) in [(&[A, C][..], true), (&[C][..], false)] {
        let mut b = promoted();
        let mut state = serving();
        state.sync.members = others.iter().copied().collect();
        b.step(Input::State(Arc::new(state)));
        let ended = b.step(Input::Exited { reason: "killed".to_owned() });
        assert_eq!(op(&ended).is_none(), waits, "{others:?}: {ended:?}");
        b.now += 300;
        let later = b.step(Input::Tick);
        assert_eq!(matches!(op(&later), Some((_, Op::Start))), waits, "{others:?}: {later:?}");
    }
}

#[test]
fn a_primary_that_its_own_agent_has_killed_starts_after_its_successor_too() {
    let mut b = promoted();
    let mut state = serving();
    state.sync.members = [A, C].into();
    b.step(Input::State(Arc::new(state)));
    let hangs = Input::Probed { kind: ProbeKind::Kept, took: Duration::from_secs(60), error: Some("timeout".to_owned()) };
    let killed = b.step(hangs);
    assert!(killed.iter().any(|output| matches!(output, Output::Kill { .. })), "{killed:?}");
    let ended = b.step(Input::Exited { reason: "killed".to_owned() });
    assert!(op(&ended).is_none(), "{ended:?}");
}

#[test]
fn a_primary_that_ends_only_after_its_successor_was_appointed_waits_for_it_all_the_same() {
    let mut b = promoted();
    let mut state = serving();
    for (member, others) in [(B, [A, C]), (C, [A, B])] {
        let appointed = appointment(&state, member, 9, &[A, C]);
        assert_eq!(state.apply(Command::Appoint(appointed)), Applied::Changed);
        state.sync.members = others.into();
    }
    b.step(Input::State(Arc::new(state)));
    let ended = b.step(Input::Exited { reason: "killed".to_owned() });
    assert!(op(&ended).is_none(), "{ended:?}");
}

#[test]
fn a_former_primary_whose_agent_died_too_starts_after_its_successor_serves_or_soon_without_one() {
    let mut state = serving();
    let appointed = appointment(&state, B, 9, &[C]);
    assert_eq!(state.apply(Command::Appoint(appointed)), Applied::Changed);
    set_members(&mut state, &[A, C]);
    let record = Record {
        appointed: Some((Epoch(2), NONCE)),
        promoted: Some(Epoch(2)),
        newest: Epoch(2),
        has_data: true,
        wrote_last: true,
        ..Record::default()
    };
    let starts = |outputs: &[Output]| matches!(op(outputs), Some((_, Op::Start)));
    let back = || {
        let mut b = Machine::alone(EngineKind::Mysql, record.clone(), &state);
        let found = b.step(Input::SupervisorUp { nonce: Nonce(NONCE.0 + 1), running: false, armed: None, empty: false });
        assert!(!starts(&found), "{found:?}");
        b
    };
    let mut replaced = state.clone();
    let successor = appointment(&state, C, 9, &[A]);
    assert_eq!(replaced.apply(Command::Appoint(successor)), Applied::Changed);
    assert!(!starts(&back().step(Input::State(Arc::new(replaced.clone())))), "what that one holds is not known before it serves");
    assert_eq!(replaced.apply(Command::Serving { member: C, epoch: Epoch(3), phases_ms: BTreeMap::new() }), Applied::Changed);
    assert!(starts(&back().step(Input::State(Arc::new(replaced)))));
    let mut alone = back();
    alone.now += 3500;
    assert!(starts(&alone.step(Input::Tick)));
}

#[test]
fn the_end_of_a_supervisor_is_told_of_at_once_because_the_server_ends_with_it() {
    let mut b = promoted();
    let told = b.step(Input::SupervisorDown);
    assert!(told.iter().any(|output| matches!(output, Output::Notice(notice) if notice.epoch == Epoch(2))), "{told:?}");
    assert_eq!(b.member.record().vacated, Epoch(0), "nobody has seen the server's end");
    let next = b.step(Input::SupervisorUp { nonce: Nonce(NONCE.0 + 1), running: false, armed: None, empty: false });
    assert_eq!(b.member.record().vacated, Epoch(2), "the next supervisor has: {next:?}");
}

#[test]
fn a_supervisor_that_comes_back_with_its_server_running_goes_on() {
    let mut b = promoted();
    b.step(Input::SupervisorDown);
    b.step(Input::SupervisorUp { nonce: NONCE, running: true, armed: None, empty: false });
    b.now += 500;
    let renews = b.step(Input::Tick);
    assert!(
        renews.iter().any(|output| matches!(output, Output::Renew(renew) if renew.lease_for == Some(Epoch(2)))),
        "{renews:?}"
    );
}

#[test]
fn an_appointment_that_gets_no_lease_is_given_back() {
    let mut b = Machine::start(Record::default(), &serving());
    b.order(promote(3, Epoch(2)));
    b.now += 4000;
    b.step(Input::Tick);
    assert_eq!(b.member.record().vacated, Epoch(0));
    b.now += 2000;
    let outputs = b.step(Input::Tick);
    assert_eq!(b.member.record().vacated, Epoch(2));
    let told = b.sync(&outputs);
    assert!(told.iter().any(|output| matches!(output, Output::Notice(notice) if notice.epoch == Epoch(2))), "{told:?}");
}
