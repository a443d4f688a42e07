//! Status reporting: replica positions, failover timings and data loss.

use std::sync::Arc;
use std::time::Duration;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::member::{self, AttachedReplica, ProbeKind, Record};
use regent_core::message::{Answer, FrozenAnswer, Notice, NoticeKind, Order, RenewReply};
use regent_core::state::{Applied, Command, PromotionDecision, PromotionReason, SyncMode};
use regent_core::{ClusterState, Epoch, MemberId, Settings};

use super::support::{
    A, B, C, Harness, ballot, clock_at, diverged, follow, op, position, promoted_primary, promotion, renew, server_facts,
    serving_cluster,
};

#[test]
fn replica_trusts_the_reported_primary_position_for_one_lease() {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    coordinator.step(clock_at(10), Input::Renew { token: 1, renew: renew(A, false) });
    let outputs = coordinator.step(clock_at(20), Input::Renew { token: 2, renew: renew(B, false) });
    let reply = outputs.into_iter().find_map(|output| match output {
        Output::Reply { token: 2, reply } => Some(reply),
        _ => None,
    });
    let reply = reply.expect("a reply to the replica");
    assert!(matches!(&reply, RenewReply::Noted { primary_holds: Some(known), .. } if *known == position(9)), "{reply:?}");
    let mut b = Harness::start(Record::default(), &serving_cluster());
    assert_eq!(b.member.primary_position(clock_at(b.now)), None);
    b.step(member::Input::Renewed(reply));
    assert_eq!(b.member.primary_position(clock_at(b.now)), Some(&position(9)));
    assert_eq!(
        b.member.primary_position(clock_at(b.now + Settings::fast().lease_ms)),
        None,
        "the reported position is stale after one lease"
    );
}

#[test]
fn former_primary_position_is_not_reported_for_a_new_epoch() {
    let noted = |request| {
        let primary_holds = Some(position(9));
        let (quorum_age_ms, writable_ago_ms) = (None, None);
        let reply = RenewReply::Noted {
            request,
            quorum_age_ms,
            primary_holds,
            service_pending: false,
            successor_soon: false,
            writable_ago_ms,
        };
        member::Input::Renewed(reply)
    };
    let mut state = serving_cluster();
    let mut b = Harness::start(Record::default(), &state);
    b.step(noted(1));
    assert_eq!(b.member.report(clock_at(b.now)).primary_held, Some(position(9)));
    b.order(crate::support::follow(crate::support::ballot(5, 1), Epoch(2), C));
    assert_eq!(b.member.report(clock_at(b.now)).primary_held, None, "an order has announced the epoch");
    state.apply(regent_core::state::Command::Appoint(crate::support::promotion(&state, C, 9, &[B])));
    b.step(member::Input::State(Arc::new(state)));
    b.step(noted(1));
    assert_eq!(b.member.report(clock_at(b.now)).primary_held, None, "the reply is from before the epoch");
}

#[test]
fn server_made_writable_without_a_lease_is_reported() {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    assert!(!b.member.reports_writable());
    b.step(member::Input::Status(Box::new(server_facts(9))));
    assert!(b.member.reports_writable() && !b.member.may_write(clock_at(b.now)));
}

#[test]
fn primary_reports_connected_replicas_without_the_raft_leader() {
    let mut b = promoted_primary();
    assert_eq!(b.member.sync_attached(), None, "the server has not been polled yet");
    let replica = AttachedReplica { member: C, acknowledges: true, streaming: true, seeks: false };
    b.step(member::Input::Attached(vec![replica]));
    assert_eq!(b.member.sync_attached(), Some(1));
}

#[test]
fn failover_phases_add_up_to_its_duration() {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    let notice = |what| Input::Notice(Notice { from: A, epoch: Epoch(1), what });
    let reason = "killed".to_owned();
    let freezes = coordinator.step(clock_at(100), notice(NoticeKind::Exited { reason: reason.clone() }));
    coordinator.step(clock_at(107), notice(NoticeKind::Vacated { reason, position: None }));
    let decision = answer_freezes(&mut coordinator, &freezes, 120);
    let phases: Vec<(&str, f64)> = decision.phases_ms.iter().map(|(name, ms)| (name.as_str(), ms.round())).collect();
    assert_eq!(phases, [("choose", 0.0), ("detect", 0.0), ("fence", 7.0), ("freeze", 13.0)]);
    let (mut state, member) = (serving_cluster(), decision.member);
    state.apply(Command::Appoint(decision));
    let outputs = coordinator.step(clock_at(124), Input::State(Arc::new(state)));
    let promote = order_to(&outputs, member);
    assert!(matches!(promote, Some(Order::Promote { commit_ms, .. }) if commit_ms.round() == 4.0), "{promote:?}");
}

#[test]
fn hung_server_is_reported_as_unhealthy_and_the_hang_counts_as_outage() {
    let mut b = promoted_primary();
    let budget_ms = Settings::fast().health_budget_ms;
    let took = Duration::from_millis(budget_ms + 1);
    let killed = b.step(member::Input::Probed { kind: ProbeKind::Kept, took, error: Some("timeout".to_owned()) });
    assert!(killed.iter().any(|output| matches!(output, member::Output::Kill { .. })), "{killed:?}");
    let outputs = b.step(member::Input::Exited { reason: "signal 9".to_owned() });
    let notice = outputs.iter().find_map(|output| match output {
        member::Output::Notice(notice) => Some(notice.what.clone()),
        _ => None,
    });
    let reason = "unhealthy: kept probe fails: timeout [ServerUnhealthy] (signal 9)".to_owned();
    let what = NoticeKind::Exited { reason };
    assert_eq!(notice.as_ref(), Some(&what));
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    let freezes = coordinator.step(clock_at(100), Input::Notice(Notice { from: A, epoch: Epoch(1), what }));
    let decision = answer_freezes(&mut coordinator, &freezes, 110);
    assert_eq!(decision.reason, PromotionReason::Unhealthy);
    assert_eq!(decision.phases_ms.get("detect").map(|ms| ms.round() as u64), Some(budget_ms));
}

/// Regression test. With a fixed health timeout, a primary without replicas was killed every 19 s under twentyfold overload, and
/// no replica could connect to it.
#[test]
fn health_timeout_backs_off_when_no_failover_is_possible() {
    let mut b = promoted_primary();
    let mut state = ClusterState::clone(b.member.state());
    let budget = Duration::from_millis(state.settings.health_budget_ms);
    assert_eq!(state.health_timeout(Duration::MAX), budget);
    state.sync.mode = SyncMode::Degraded;
    assert_eq!(state.health_timeout(Duration::MAX), budget * 4);
    b.step(member::Input::State(Arc::new(state.clone())));
    let mut killed = |took| {
        let late = member::Input::Probed { kind: ProbeKind::Kept, took, error: Some("timeout".to_owned()) };
        b.step(late).iter().any(|output| matches!(output, member::Output::Kill { .. }))
    };
    assert!(!killed(budget * 2));
    b.step(member::Input::Probed { kind: ProbeKind::Kept, took: budget, error: None });
    for factor in [8, 16, 16] {
        let mut entry = state.history.back().cloned().expect("a promotion");
        entry.why = "unhealthy: kept probe fails".to_owned();
        state.history.push_back(entry);
        assert_eq!(state.health_timeout(Duration::MAX), budget * factor);
    }
}

/// If a primary fails soon after its promotion, the cause may be an overloaded machine, which slows every server. Each failover
/// makes the overload worse, so the next primary gets more time.
#[test]
fn new_primary_gets_a_longer_health_timeout_if_its_predecessor_failed_early() {
    let mut state = serving_cluster();
    let mut coordinator = Coordinator::new(C, 5, Arc::new(state.clone()), clock_at(0));
    let budget = Duration::from_millis(state.settings.health_budget_ms);
    let mut fail_primary = |state: &mut ClusterState, ms: u64| {
        let (from, epoch) = (state.primary.as_ref().expect("a primary").member, state.epoch);
        let what = NoticeKind::Exited { reason: "unhealthy: kept probe fails".to_owned() };
        let freezes = coordinator.step(clock_at(ms), Input::Notice(Notice { from, epoch, what }));
        let others: Vec<MemberId> = [A, B, C].into_iter().filter(|member| *member != from).collect();
        let next = answer_freezes_by(&others, &mut coordinator, &freezes, ms + 10);
        assert_eq!(state.apply(Command::Appoint(next)), Applied::Changed);
        coordinator.step(clock_at(ms + 20), Input::State(Arc::new(state.clone())));
        state.health_timeout(Duration::ZERO)
    };
    assert_eq!(fail_primary(&mut state, 100_000), budget, "the predecessor did not fail early");
    assert_eq!(fail_primary(&mut state, 101_000), budget * 4);
    assert_eq!(fail_primary(&mut state, 104_000), budget * 8);
    assert_eq!(state.health_timeout(Duration::from_secs(60)), budget, "the longer timeout applies only to a new primary");
    assert_eq!(fail_primary(&mut state, 200_000), budget);
}

/// Answers the freeze orders (stop receiving, report the position) for B and C, and returns the proposed promotion.
pub(crate) fn answer_freezes(coordinator: &mut Coordinator, orders: &[Output], ms: u64) -> PromotionDecision {
    answer_freezes_by(&[B, C], coordinator, orders, ms)
}

fn answer_freezes_by(members: &[MemberId], coordinator: &mut Coordinator, orders: &[Output], ms: u64) -> PromotionDecision {
    let mut outputs = Vec::new();
    for from in members.iter().copied() {
        let Some(Order::Freeze { ballot, epoch, .. }) = order_to(orders, from) else { panic!("{from}: {orders:?}") };
        let origin = String::new();
        let answer = FrozenAnswer {
            ballot,
            epoch,
            position: position(9),
            origin,
            unfit: None,
            memory: regent_core::message::AckedWrites::Whole,
            received: None,
            life: None,
            lives: None,
            lease_request: None,
        };
        let answer = Some(Answer::Frozen(Box::new(answer)));
        outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from, ballot, answer }));
    }
    let as_promotion = |output: Output| match output {
        Output::Propose { proposal, .. } => match *proposal {
            Command::Appoint(decision) => Some(decision),
            _ => None,
        },
        _ => None,
    };
    outputs.into_iter().find_map(as_promotion).expect("a member is promoted")
}

fn order_to(outputs: &[Output], member: MemberId) -> Option<Order> {
    outputs.iter().find_map(|output| match output {
        Output::Send { to, order } if *to == member => Some(order.clone()),
        _ => None,
    })
}

#[test]
fn coordinator_reports_the_remaining_lease() {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    assert_eq!(coordinator.lease_left(clock_at(1)), None);
    let outputs = coordinator.step(clock_at(100), Input::Renew { token: 1, renew: renew(A, false) });
    let read = outputs.iter().find_map(|output| if let Output::Read { id } = output { Some(*id) } else { None });
    coordinator.step(clock_at(100), Input::ReadDone { id: read.expect("a read-index round"), ok: true });
    let left = |ms| coordinator.lease_left(clock_at(ms)).expect("granted").as_millis();
    assert_eq!((left(100), left(610), left(9000)), (1010, 500, 0));
}

/// At the failover, the loss is estimated from the former primary's last report, which lacks its final writes. When that member
/// returns, it reports how many transactions its reclone discards.
#[test]
fn recorded_data_loss_is_corrected_when_the_former_primary_returns() {
    for (mode, expected) in [(SyncMode::Async, 3), (SyncMode::Sync, 0)] {
        let mut state = serving_cluster();
        state.sync.mode = mode;
        assert_eq!(state.apply(Command::Appoint(promotion(&state, C, 9, &[]))), Applied::Changed);
        let record = Record { has_data: true, ..Record::default() };
        let mut b = Harness::start(record, &state);
        b.step(member::Input::Status(Box::new(member::ServerFacts { writable: false, ..server_facts(12) })));
        let (id, _) = op(&b.order(follow(ballot(2, 1), Epoch(2), C))).expect("replication starts");
        b.step(member::Input::OpDone { id, outcome: diverged() });
        let mut request = renew(A, false);
        request.report = b.member.report(clock_at(b.now));
        request.lease_for = None;
        assert_eq!(request.report.discards, Some(3));
        let mut coordinator = Coordinator::new(C, 5, Arc::new(state.clone()), clock_at(0));
        for output in coordinator.step(clock_at(10), Input::Renew { token: 1, renew: request }) {
            if let Output::Propose { proposal, .. } = output {
                state.apply(*proposal);
            }
        }
        assert_eq!(state.last_promotion().map(|entry| entry.lost), Some(expected), "{mode:?}");
    }
}
