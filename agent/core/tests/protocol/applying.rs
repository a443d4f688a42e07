//! A busy primary has died: B still applies what it has received, and C is done.

use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::message::{Answer, FrozenAnswer, Notice, NoticeKind, RenewReply, Unfit};
use regent_core::state::{Applied, AppointReason, Command};
use regent_core::{Ballot, ClusterState, Epoch, MemberId};

use super::replacing::{appointments, freezes};
use super::support::{A, B, C, at, frozen, position, renew, serving};

/// No lease is left by then.
const DIES: u64 = 60_000;

struct Failover {
    coordinator: Coordinator,
    ballot: Ballot,
}

impl Failover {
    /// C has answered, with 9 transactions.
    fn of(state: ClusterState) -> Self {
        let mut coordinator = Coordinator::new(C, 5, Arc::new(state), at(0));
        let what = NoticeKind::Exited { reason: "killed".to_owned() };
        let ballot = freezes(&coordinator.step(at(DIES), Input::Notice(Notice { from: A, epoch: Epoch(1), what })))[&B];
        let mut failover = Self { coordinator, ballot };
        assert_eq!(appointments(&failover.answer(1, C, 9, None)), []);
        failover
    }

    fn answer(&mut self, ms: u64, from: MemberId, holds: u64, unfit: Option<Unfit>) -> Vec<Output> {
        let answer = Some(Answer::Frozen(Box::new(FrozenAnswer { position: position(holds), unfit, ..frozen(self.ballot) })));
        self.coordinator.step(at(DIES + ms), Input::Answered { from, ballot: self.ballot, answer })
    }
}

#[test]
fn the_answer_by_which_another_is_appointed_brings_no_further_freeze() {
    let outputs = Failover::of(serving()).answer(15, B, 9, Some(Unfit::Applies));
    assert_eq!(appointments(&outputs), [(C, AppointReason::Crash)]);
    assert!(freezes(&outputs).is_empty(), "C's commits would wait for its end");
}

#[test]
fn whoever_holds_more_is_asked_again_at_once_for_as_long_as_it_applies() {
    let mut failover = Failover::of(serving());
    for ms in [15, 30, 5000] {
        let outputs = failover.answer(ms, B, 12, Some(Unfit::Applies));
        let orders = outputs.iter().filter(|output| matches!(output, Output::Send { to: B, .. })).count();
        assert!(appointments(&outputs).is_empty() && orders == 1, "{ms}: {outputs:?}");
    }
}

#[test]
fn a_forced_failover_waits_for_who_holds_more_and_not_for_ever() {
    let late = 2 * serving().settings.failover.restart_timeout_ms;
    for (ms, unfit, wanted) in [(2000, None, B), (late, Some(Unfit::Applies), C)] {
        let mut state = serving();
        let force = Command::RequestSwitchover { epoch: Epoch(1), to: None, allow_data_loss: true, reason: "asked".to_owned() };
        assert_eq!(state.apply(force), Applied::Changed);
        let mut failover = Failover::of(state);
        assert_eq!(appointments(&failover.answer(1000, B, 12, Some(Unfit::Applies))), []);
        assert_eq!(appointments(&failover.answer(ms, B, 12, unfit)), [(wanted, AppointReason::Forced)]);
    }
}

#[test]
fn the_former_primary_is_told_to_wait_unless_its_restart_would_be_quicker() {
    for (ms, apply_ms, wanted) in [(5000, 4000, true), (5000, 6000, false), (11_000, 0, false)] {
        let mut failover = Failover::of(serving());
        failover.answer(ms, B, 12, Some(Unfit::Applies));
        let mut renew = renew(B, false);
        renew.report.apply_ms = Some(apply_ms);
        let outputs = failover.coordinator.step(at(DIES + ms), Input::Renew { token: 1, renew });
        let waits =
            |output: &Output| matches!(output, Output::Reply { reply: RenewReply::Noted { successor_soon: true, .. }, .. });
        assert_eq!(outputs.iter().any(waits), wanted, "{apply_ms} ms to apply, after {ms} ms");
    }
}

#[test]
fn data_loss_is_suggested_only_when_the_former_primary_is_gone() {
    let mut coordinator = Failover::of(serving()).coordinator;
    coordinator.step(at(DIES + 2), Input::Tick { wall_ms: 0 });
    assert!(coordinator.status().contains("Starting m1 loses nothing"), "{}", coordinator.status());
    coordinator.step(at(DIES + 3), Input::Renew { token: 1, renew: renew(A, false) });
    assert!(!coordinator.status().contains("allow-data-loss"), "{}", coordinator.status());
}
