//! Tests the safety guarantees that must survive an agent restart: a freeze (replication stopped for a failover), a step-down
//! from an epoch, and the supervisor's dead-man's switch, which fences the server when its lease expires.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use regent_core::member::{Input, Op, OpOutcome, Output, ProbeKind, Record};
use regent_core::message::{Answer, Order, RenewReply};
use regent_core::state::{Applied, Command};
use regent_core::{EngineKind, Epoch, Nonce};

use super::support::{
    A, B, C, Harness, NONCE, answer, armed_deadline, ballot, clock_at, follow, lease_request_id, op, promote, promoted_primary,
    promotion, refused, serving_cluster, set_sync_members, start_promotion,
};

#[test]
fn stale_follow_command_does_not_resume_replication_stopped_for_failover() {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    assert!(matches!(b.freeze(ballot(2, 1), Epoch(1), 5), Some(Answer::Frozen(_))));
    let outputs = b.order(follow(ballot(1, 9), Epoch(1), A));
    assert!(refused(&outputs) && op(&outputs).is_none());
    assert_eq!(b.member.record().frozen, Some((ballot(2, 1), Epoch(1))));
}

#[test]
fn replica_reports_its_failover_position_only_once_the_replication_stop_is_durable() {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    let outputs = b.step(Input::Order {
        token: 1,
        order: Order::Freeze { ballot: ballot(2, 1), epoch: Epoch(1), reach: None, forced: false },
    });
    let (id, _) = op(&outputs).expect("the receiver stops at once");
    let frozen =
        OpOutcome::Held { position: super::support::position(5), origin: String::new(), system_id: String::new(), unfit: None };
    assert_eq!(answer(&b.step(Input::OpDone { id, outcome: frozen })), None, "nothing is durable yet");
    assert!(matches!(answer(&b.persist(&outputs)), Some(Answer::Frozen(_))));
}

#[test]
fn replication_stopped_for_failover_stays_stopped_after_an_agent_restart() {
    let state = serving_cluster();
    let mut b = Harness::start(Record::default(), &state);
    b.freeze(ballot(2, 1), Epoch(1), 5);
    let mut restarted = Harness::start(b.persisted.clone(), &state);
    let outputs = restarted.order(follow(ballot(1, 9), Epoch(1), A));
    assert!(refused(&outputs) && op(&outputs).is_none());
    for _ in 0..50 {
        let outputs = restarted.step(Input::Tick);
        assert!(!matches!(op(&outputs), Some((_, Op::Follow { .. } | Op::Promote { .. } | Op::Reclone { .. }))));
    }
}

#[test]
fn newer_follow_command_resumes_replication_stopped_for_failover() {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    b.freeze(ballot(2, 1), Epoch(1), 5);
    let outputs = b.order(follow(ballot(2, 2), Epoch(1), A));
    assert!(matches!(op(&outputs), Some((_, Op::Follow { .. }))));
}

#[test]
fn replication_setup_is_interrupted_only_by_a_new_valid_command() {
    let supersedes = |outputs: &[Output]| outputs.iter().any(|output| matches!(output, Output::Supersede));
    let mut b = Harness::start(Record::default(), &serving_cluster());
    assert!(op(&b.order(follow(ballot(2, 2), Epoch(1), A))).is_some(), "replication setup starts although A may be dead");
    assert!(!supersedes(&b.order(follow(ballot(2, 3), Epoch(1), A))), "a repeated order does not interrupt setup");
    let freeze = |attempt| Order::Freeze { ballot: attempt, epoch: Epoch(1), reach: None, forced: false };
    assert!(!supersedes(&b.order(freeze(ballot(2, 1)))), "a refused order does not interrupt setup");
    assert!(supersedes(&b.order(freeze(ballot(3, 1)))));
    let mut b = Harness::start(Record::default(), &serving_cluster());
    b.order(follow(ballot(2, 2), Epoch(1), A));
    assert!(supersedes(&b.order(follow(ballot(3, 1), Epoch(2), C))), "an order to follow another primary interrupts setup");
}

#[test]
fn follow_command_for_an_older_epoch_is_refused() {
    let mut b = Harness::start(Record { newest: Epoch(4), ..Record::default() }, &serving_cluster());
    assert!(refused(&b.order(follow(ballot(9, 1), Epoch(3), C))));
}

#[test]
fn promotion_is_refused_in_an_epoch_whose_failover_has_begun() {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    b.freeze(ballot(2, 1), Epoch(2), 5);
    assert!(refused(&b.order(promote(3, Epoch(2)))));
    assert!(!refused(&b.order(promote(3, Epoch(3)))));
}

#[test]
fn promotion_is_refused_in_an_epoch_that_the_member_stepped_down_from() {
    let mut b = Harness::start(Record { vacated: Epoch(3), newest: Epoch(3), ..Record::default() }, &serving_cluster());
    assert!(refused(&b.order(promote(9, Epoch(3)))));
}

#[test]
fn promotion_waits_until_the_dead_mans_switch_is_armed() {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    let mut outputs = b.order(promote(3, Epoch(2)));
    outputs.extend(b.step(Input::Tick));
    assert!(op(&outputs).is_none(), "there is no lease");
    let request = lease_request_id(&outputs).expect("the member requests a lease");
    let granted = RenewReply::Granted { request, epoch: Epoch(2), lease_ms: 1000, peers: Vec::new(), sole_voter: false };
    let outputs = b.step(Input::Renewed(granted));
    assert!(op(&outputs).is_none(), "the dead-man's switch is not armed yet");
    let (epoch, deadline) = armed_deadline(&outputs).expect("the dead-man's switch is armed");
    let outputs = b.step(Input::Armed { epoch, deadline, ok: true });
    assert!(matches!(op(&outputs), Some((_, Op::Promote { .. }))));
}

#[test]
fn lease_grant_for_an_older_request_is_ignored() {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    b.order(promote(3, Epoch(2)));
    let granted = RenewReply::Granted { request: 1, epoch: Epoch(2), lease_ms: 1000, peers: Vec::new(), sole_voter: false };
    assert!(armed_deadline(&b.step(Input::Renewed(granted))).is_none());
}

#[test]
fn primary_is_killed_if_its_supervisor_changed_since_the_promotion() {
    let record = Record { newest: Epoch(2), appointed: Some((Epoch(2), Nonce(1))), ..Record::default() };
    let mut b = Harness::start(record, &serving_cluster());
    let deadline = clock_at(900_000).deadline(std::time::Duration::from_secs(1));
    let armed = Some((Epoch(2), deadline));
    let outputs = b.step(Input::SupervisorUp { nonce: NONCE, running: true, armed, empty: false });
    assert!(outputs.iter().any(|output| matches!(output, Output::Kill { .. })));
}

#[test]
fn restarted_agent_requests_the_lease_once_the_supervisor_connects() {
    let record = Record { newest: Epoch(2), appointed: Some((Epoch(2), NONCE)), promoted: Some(Epoch(2)), ..Record::default() };
    let mut b = Harness::unconnected(EngineKind::Mysql, record, &serving_cluster());
    let armed = Some((Epoch(2), clock_at(0).deadline(Duration::from_secs(1))));
    assert!(lease_request_id(&b.step(Input::SupervisorUp { nonce: NONCE, running: true, armed, empty: false })).is_some());
}

#[test]
fn killed_primary_steps_down_only_after_its_server_exits() {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    let (id, _) = start_promotion(&mut b).expect("the promotion starts");
    let failed = OpOutcome::Failed { reason: "disk".to_owned(), refused: false, diverged: false, unknown: false };
    let killed = b.step(Input::OpDone { id, outcome: failed });
    assert!(killed.iter().any(|output| matches!(output, Output::Kill { .. })));
    b.now += 20_000;
    b.step(Input::Tick);
    assert_eq!(b.member.record().vacated, Epoch(0), "the server may be writable until its exit is reported");
    b.step(Input::Exited { reason: "killed".to_owned() });
    assert_eq!(b.member.record().vacated, Epoch(2));
}

#[test]
fn dying_primary_is_reported_at_once_but_steps_down_only_after_it_exits() {
    let mut b = promoted_primary();
    assert!(b.member.may_write(clock_at(b.now)));
    let sent = b.step(Input::Dying);
    assert!(sent.iter().any(|output| matches!(output, Output::Announce(announce) if !announce.writable)), "{sent:?}");
    assert!(sent.iter().any(|output| matches!(output, Output::Notice(notice) if notice.epoch == Epoch(2))), "{sent:?}");
    assert!(!b.member.may_write(clock_at(b.now)), "health checks fail before the lease expires");
    assert!(b.step(Input::Dying).is_empty(), "a repeated Dying event is ignored");
    b.now += 500;
    let renews = b.step(Input::Tick);
    assert!(renews.iter().any(|output| matches!(output, Output::Renew(renew) if renew.lease_for.is_none())), "{renews:?}");
    assert_eq!(b.member.record().vacated, Epoch(0), "the server may be writable until its exit is reported");
    let started = b.step(Input::Exited { reason: "killed".to_owned() });
    assert_eq!(b.member.record().vacated, Epoch(2));
    assert!(matches!(op(&started), Some((_, Op::Start))), "a crash while serving is not a failed start: {started:?}");
}

#[test]
fn crashed_primary_delays_its_restart_unless_the_successor_needs_its_acks() {
    for (others, waits) in [(&[A, C][..], true), (&[C][..], false)] {
        let mut b = promoted_primary();
        let mut state = serving_cluster();
        state.sync.members = others.iter().copied().collect();
        b.step(Input::State(Arc::new(state)));
        let on_exit = b.step(Input::Exited { reason: "killed".to_owned() });
        assert_eq!(op(&on_exit).is_none(), waits, "{others:?}: {on_exit:?}");
        b.now += 300;
        let later = b.step(Input::Tick);
        assert_eq!(matches!(op(&later), Some((_, Op::Start))), waits, "{others:?}: {later:?}");
    }
}

#[test]
fn primary_killed_by_its_agent_delays_its_restart() {
    let mut b = promoted_primary();
    let mut state = serving_cluster();
    state.sync.members = [A, C].into();
    b.step(Input::State(Arc::new(state)));
    let hangs = Input::Probed { kind: ProbeKind::Kept, took: Duration::from_secs(60), error: Some("timeout".to_owned()) };
    let killed = b.step(hangs);
    assert!(killed.iter().any(|output| matches!(output, Output::Kill { .. })), "{killed:?}");
    let on_exit = b.step(Input::Exited { reason: "killed".to_owned() });
    assert!(op(&on_exit).is_none(), "{on_exit:?}");
}

#[test]
fn primary_that_exits_after_its_successor_was_selected_delays_its_restart() {
    let mut b = promoted_primary();
    let mut state = serving_cluster();
    for (member, others) in [(B, [A, C]), (C, [A, B])] {
        let decision = promotion(&state, member, 9, &[A, C]);
        assert_eq!(state.apply(Command::Appoint(decision)), Applied::Changed);
        state.sync.members = others.into();
    }
    b.step(Input::State(Arc::new(state)));
    let on_exit = b.step(Input::Exited { reason: "killed".to_owned() });
    assert!(op(&on_exit).is_none(), "{on_exit:?}");
}

#[test]
fn rebooted_former_primary_starts_once_its_successor_serves_or_on_timeout() {
    let mut state = serving_cluster();
    let decision = promotion(&state, B, 9, &[C]);
    assert_eq!(state.apply(Command::Appoint(decision)), Applied::Changed);
    set_sync_members(&mut state, &[A, C]);
    let record = Record {
        appointed: Some((Epoch(2), NONCE)),
        promoted: Some(Epoch(2)),
        newest: Epoch(2),
        has_data: true,
        wrote_last: true,
        ..Record::default()
    };
    let starts = |outputs: &[Output]| matches!(op(outputs), Some((_, Op::Start)));
    let reboot = || {
        let mut b = Harness::unconnected(EngineKind::Mysql, record.clone(), &state);
        let found = b.step(Input::SupervisorUp { nonce: Nonce(NONCE.0 + 1), running: false, armed: None, empty: false });
        assert!(!starts(&found), "{found:?}");
        b
    };
    let mut replaced = state.clone();
    let successor = promotion(&state, C, 9, &[A]);
    assert_eq!(replaced.apply(Command::Appoint(successor)), Applied::Changed);
    assert!(
        !starts(&reboot().step(Input::State(Arc::new(replaced.clone())))),
        "the successor's position is unknown until it serves"
    );
    assert_eq!(replaced.apply(Command::Serving { member: C, epoch: Epoch(3), phases_ms: BTreeMap::new() }), Applied::Changed);
    assert!(starts(&reboot().step(Input::State(Arc::new(replaced)))));
    let mut unreplaced = reboot();
    unreplaced.now += 3500;
    assert!(starts(&unreplaced.step(Input::Tick)));
}

#[test]
fn supervisor_exit_is_reported_at_once_because_the_server_dies_with_it() {
    let mut b = promoted_primary();
    let sent = b.step(Input::SupervisorDown);
    assert!(sent.iter().any(|output| matches!(output, Output::Notice(notice) if notice.epoch == Epoch(2))), "{sent:?}");
    assert_eq!(b.member.record().vacated, Epoch(0), "the server's exit is not confirmed yet");
    let next = b.step(Input::SupervisorUp { nonce: Nonce(NONCE.0 + 1), running: false, armed: None, empty: false });
    assert_eq!(b.member.record().vacated, Epoch(2), "the next supervisor confirms the exit: {next:?}");
}

#[test]
fn primary_keeps_serving_when_its_supervisor_reconnects() {
    let mut b = promoted_primary();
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
fn promoted_member_steps_down_if_it_gets_no_lease() {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    b.order(promote(3, Epoch(2)));
    b.now += 4000;
    b.step(Input::Tick);
    assert_eq!(b.member.record().vacated, Epoch(0));
    b.now += 2000;
    let outputs = b.step(Input::Tick);
    assert_eq!(b.member.record().vacated, Epoch(2));
    let sent = b.persist(&outputs);
    assert!(sent.iter().any(|output| matches!(output, Output::Notice(notice) if notice.epoch == Epoch(2))), "{sent:?}");
}
