//! A change of primary waits for members that are slow, but still report.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::message::{Answer, FrozenAnswer, Order, Receiver, Role};
use regent_core::settings::Durability;
use regent_core::state::{Applied, Command, PromotionDecision, PromotionReason, SyncMode};
use regent_core::{ClusterState, Epoch, MemberId, Position, Settings};

use super::support::{A, B, C, clock_at, frozen_answer, position, renew, serving_cluster};

/// B has 7 transactions and answers at once. C has all 9.
struct Case {
    state: ClusterState,
    c_answers_after_ms: u64,
    /// When A completes its demotion, and its final position. Without it, A's host is lost.
    demotion: Option<(u64, Option<Position>)>,
    inherited_silence: Duration,
}

impl Case {
    fn new(durability: Durability) -> Self {
        let mut state = serving_cluster();
        state.settings = Settings { durability, ..Settings::default() }.with_stall_tolerance(5000);
        state.sync.mode = if durability == Durability::Async { SyncMode::Async } else { SyncMode::Sync };
        Self { state, c_answers_after_ms: 0, demotion: None, inherited_silence: Duration::ZERO }
    }

    fn with_request(mut self, allow_data_loss: bool) -> Self {
        let request = Command::RequestSwitchover { epoch: Epoch(1), to: None, allow_data_loss, reason: "asked".to_owned() };
        assert_eq!(self.state.apply(request), Applied::Changed);
        self
    }

    fn reports(&self, ms: u64, is_vacated: bool) -> Vec<Input> {
        let report = |member| {
            let mut renew = renew(member, false);
            renew.report.position = Some(position(if member == B || ms == 0 { 7 } else { 9 }));
            if member != A {
                renew.report.receiver = Some(Receiver { connected: self.demotion.is_some(), silent_ms: 0, receives: false });
            } else if is_vacated {
                (renew.lease_for, renew.report.role, renew.report.vacated) = (None, Role::Detached, Epoch(1));
            }
            Input::Renew { token: 0, renew }
        };
        [B, C]
            .into_iter()
            .chain((self.demotion.is_some() || (ms == 0 && self.state.sync.mode == SyncMode::Async)).then_some(A))
            .map(report)
            .collect()
    }

    /// The delay and the content of the answer to an order.
    fn answer(&self, to: MemberId, order: &Order) -> Option<(u64, Answer)> {
        let frozen =
            |count| Answer::Frozen(Box::new(FrozenAnswer { position: position(count), ..frozen_answer(order.ballot()) }));
        match order {
            Order::Freeze { .. } if to == B => Some((0, frozen(7))),
            Order::Freeze { .. } => Some((self.c_answers_after_ms, frozen(9))),
            Order::Demote { epoch, .. } => {
                self.demotion.clone().map(|(ms, position)| (ms, Answer::Vacated { epoch: *epoch, position }))
            }
            _ => None,
        }
    }

    /// The promotion, and its time.
    fn promotion(&self) -> (u64, PromotionDecision) {
        let mut state = self.state.clone();
        let mut coordinator = Coordinator::new(B, 5, Arc::new(state.clone()), clock_at(0));
        coordinator.inherit_silence(self.inherited_silence);
        let (mut due, mut is_vacated) = (BTreeMap::<u64, Vec<Input>>::new(), false);
        for ms in (0..60_000).step_by(100) {
            let answers = due.remove(&ms).unwrap_or_default();
            is_vacated |= answers.iter().any(|input| matches!(input, Input::Answered { from: A, .. }));
            let inputs = answers.into_iter().chain(self.reports(ms, is_vacated)).chain([Input::Tick { wall_ms: ms }]);
            for output in inputs.flat_map(|input| coordinator.step(clock_at(ms), input)).collect::<Vec<_>>() {
                let (delay, input) = match output {
                    Output::Read { id } => (0, Input::ReadDone { id, ok: true }),
                    Output::Send { to, order } if let Some((delay, answer)) = self.answer(to, &order) => {
                        (delay, Input::Answered { from: to, ballot: order.ballot(), answer: Some(answer) })
                    }
                    Output::Propose { proposal, .. } => {
                        if let Command::Appoint(decision) = *proposal {
                            return (ms, decision);
                        }
                        state.apply(*proposal);
                        (0, Input::State(Arc::new(state.clone())))
                    }
                    _ => continue,
                };
                due.entry(ms + delay + 100).or_default().push(input);
            }
        }
        panic!("no promotion: {}", coordinator.status());
    }
}

#[test]
fn failover_that_may_lose_writes_waits_for_the_replica_that_is_ahead() {
    for case in [Case::new(Durability::Async), Case::new(Durability::Async).with_request(true)] {
        assert_eq!(Case { c_answers_after_ms: 12_000, ..case }.promotion().1.member, C);
    }
}

#[test]
fn replica_that_reports_but_never_answers_does_not_block_an_async_failover() {
    assert_eq!(Case { c_answers_after_ms: 100_000, ..Case::new(Durability::Async) }.promotion().1.member, B);
}

#[test]
fn slow_demotion_stays_a_switchover() {
    let case = Case { demotion: Some((12_000, Some(position(9)))), ..Case::new(Durability::Sync).with_request(false) };
    let (ms, decision) = case.promotion();
    assert_eq!((ms > 12_000, decision.member, decision.reason), (true, C, PromotionReason::Switchover));
}

#[test]
fn async_switchover_reports_no_loss() {
    let case = Case { demotion: Some((100, Some(position(9)))), ..Case::new(Durability::Async).with_request(false) };
    assert_eq!(case.promotion().1.lost, 0);
}

#[test]
fn async_switchover_without_a_final_position_keeps_the_old_primary() {
    assert_eq!(Case { demotion: Some((100, None)), ..Case::new(Durability::Async).with_request(false) }.promotion().1.member, A);
}

#[test]
fn new_leader_continues_the_wait_for_a_lost_host_but_gives_it_half_the_tolerance() {
    let after = |seconds| Case { inherited_silence: Duration::from_secs(seconds), ..Case::new(Durability::Sync) }.promotion().0;
    assert_eq!([after(0), after(2), after(60)], [6400, 4400, 2700]);
}
