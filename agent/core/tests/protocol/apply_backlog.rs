//! Failover from a busy primary: replica B is still applying what it received, and replica C has finished. A "freeze" orders a
//! replica to stop replicating and report its position.

use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::message::{Answer, FrozenAnswer, Ineligible, Notice, NoticeKind, RenewReply};
use regent_core::state::{Applied, Command, PromotionReason};
use regent_core::{Ballot, ClusterState, Epoch, MemberId};

use super::failover::{freeze_orders, promotions};
use super::support::{A, B, C, clock_at, frozen_answer, position, renew, serving_cluster};

/// When the primary crashes. Late enough for every lease to have expired.
const CRASH_MS: u64 = 60_000;

struct Failover {
    coordinator: Coordinator,
    ballot: Ballot,
}

impl Failover {
    /// A failover in which C has replied to the freeze with 9 transactions.
    fn new(state: ClusterState) -> Self {
        let mut coordinator = Coordinator::new(C, 5, Arc::new(state), clock_at(0));
        let what = NoticeKind::Exited { reason: "killed".to_owned() };
        let ballot =
            freeze_orders(&coordinator.step(clock_at(CRASH_MS), Input::Notice(Notice { from: A, epoch: Epoch(1), what })))[&B];
        let mut failover = Self { coordinator, ballot };
        assert_eq!(promotions(&failover.reply(1, C, 9, None)), []);
        failover
    }

    fn reply(&mut self, ms: u64, from: MemberId, count: u64, unfit: Option<Ineligible>) -> Vec<Output> {
        let answer =
            Some(Answer::Frozen(Box::new(FrozenAnswer { position: position(count), unfit, ..frozen_answer(self.ballot) })));
        self.coordinator.step(clock_at(CRASH_MS + ms), Input::Answered { from, ballot: self.ballot, answer })
    }
}

#[test]
fn replica_with_an_apply_backlog_is_not_polled_again_once_another_is_selected_as_primary() {
    let outputs = Failover::new(serving_cluster()).reply(15, B, 9, Some(Ineligible::Applies));
    assert_eq!(promotions(&outputs), [(C, PromotionReason::Crash)]);
    assert!(freeze_orders(&outputs).is_empty(), "another freeze of B would block C's commits");
}

#[test]
fn most_advanced_replica_is_polled_at_once_while_it_applies() {
    let mut failover = Failover::new(serving_cluster());
    for ms in [15, 30, 5000] {
        let outputs = failover.reply(ms, B, 12, Some(Ineligible::Applies));
        let orders = outputs.iter().filter(|output| matches!(output, Output::Send { to: B, .. })).count();
        assert!(promotions(&outputs).is_empty() && orders == 1, "{ms}: {outputs:?}");
    }
}

#[test]
fn forced_failover_waits_a_bounded_time_for_the_most_advanced_replica() {
    let late = 2 * serving_cluster().settings.failover.restart_timeout_ms;
    for (ms, unfit, expected) in [(2000, None, B), (late, Some(Ineligible::Applies), C)] {
        let mut state = serving_cluster();
        let force = Command::RequestSwitchover { epoch: Epoch(1), to: None, allow_data_loss: true, reason: "asked".to_owned() };
        assert_eq!(state.apply(force), Applied::Changed);
        let mut failover = Failover::new(state);
        assert_eq!(promotions(&failover.reply(1000, B, 12, Some(Ineligible::Applies))), []);
        assert_eq!(promotions(&failover.reply(ms, B, 12, unfit)), [(expected, PromotionReason::Forced)]);
    }
}

#[test]
fn former_primary_delays_its_restart_only_if_a_replica_will_be_promoted_soon() {
    for (ms, apply_ms, expected) in [(5000, 4000, true), (5000, 6000, false), (11_000, 0, false)] {
        let mut failover = Failover::new(serving_cluster());
        failover.reply(ms, B, 12, Some(Ineligible::Applies));
        let mut renew = renew(B, false);
        renew.report.apply_ms = Some(apply_ms);
        let outputs = failover.coordinator.step(clock_at(CRASH_MS + ms), Input::Renew { token: 1, renew });
        let waits =
            |output: &Output| matches!(output, Output::Reply { reply: RenewReply::Noted { successor_soon: true, .. }, .. });
        assert_eq!(outputs.iter().any(waits), expected, "{apply_ms} ms to apply, after {ms} ms");
    }
}

#[test]
fn status_suggests_allow_data_loss_only_when_the_former_primary_is_gone() {
    let mut coordinator = Failover::new(serving_cluster()).coordinator;
    coordinator.step(clock_at(CRASH_MS + 2), Input::Tick { wall_ms: 0 });
    assert!(coordinator.status().contains("Starting m1 loses nothing"), "{}", coordinator.status());
    coordinator.step(clock_at(CRASH_MS + 3), Input::Renew { token: 1, renew: renew(A, false) });
    assert!(!coordinator.status().contains("allow-data-loss"), "{}", coordinator.status());
}
