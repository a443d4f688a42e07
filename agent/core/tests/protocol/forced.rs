//! A forced failover completes whatever else is in progress, and loses as little as possible.

use std::collections::BTreeMap;
use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::message::{Answer, FrozenAnswer, Order};
use regent_core::position::{Lsn, WalPosition};
use regent_core::state::{Applied, Command, PromotionDecision, PromotionReason, SyncChange, SyncMode, Tags};
use regent_core::{ClusterState, Epoch, MemberId, Position};

use super::support::{
    A, B, C, clock_at, created_cluster, frozen_answer, member_info, position, promotion, renew, serving_cluster,
};

/// A cluster whose primary A has degraded to asynchronous replication. The tests treat A as permanently lost.
fn degraded_state() -> ClusterState {
    let mut state = serving_cluster();
    let (members, version) = (state.sync.members.clone(), state.sync.version);
    let change = SyncChange {
        member: A,
        epoch: Epoch(1),
        version,
        mode: SyncMode::Degraded,
        members,
        required_acks: 1,
        floor: None,
        recalled: BTreeMap::new(),
    };
    assert_eq!(state.apply(Command::SetSync(change)), Applied::Changed);
    state
}

fn forced_request(to: Option<MemberId>) -> Command {
    Command::RequestSwitchover { epoch: Epoch(1), to, allow_data_loss: true, reason: "asked".to_owned() }
}

/// Runs a coordinator for a minute, and returns each proposal with its time in seconds. B and C send reports, the members in
/// `replies` answer a failover with the given positions, and each request arrives at its given second.
fn collect_proposals(
    mut state: ClusterState,
    replies: &[(MemberId, Position)],
    requests: &[(u64, Command)],
) -> Vec<(u64, Command)> {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(state.clone()), clock_at(0));
    let mut proposed = Vec::new();
    for ms in (0..60_000).step_by(100) {
        let mut outputs = coordinator.step(clock_at(ms), Input::Tick { wall_ms: ms });
        for (_, request) in requests.iter().filter(|(second, _)| second * 1000 == ms) {
            assert_eq!(state.apply(request.clone()), Applied::Changed);
            outputs.extend(coordinator.step(clock_at(ms), Input::State(Arc::new(state.clone()))));
        }
        for member in [B, C] {
            outputs.extend(coordinator.step(clock_at(ms), Input::Renew { token: ms, renew: renew(member, false) }));
        }
        let mut done = 0;
        while done < outputs.len() {
            match outputs[done].clone() {
                Output::Send { to, order: Order::Freeze { ballot, .. } } => {
                    if let Some((_, reached)) = replies.iter().find(|(id, _)| *id == to) {
                        let answer = FrozenAnswer { position: reached.clone(), ..frozen_answer(ballot) };
                        let answer = Some(Answer::Frozen(Box::new(answer)));
                        outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from: to, ballot, answer }));
                    }
                }
                Output::Propose { proposal, .. } => {
                    let is_promotion = matches!(*proposal, Command::Appoint(_));
                    proposed.push((ms / 1000, (*proposal).clone()));
                    if is_promotion {
                        return proposed;
                    }
                    state.apply(*proposal);
                    outputs.extend(coordinator.step(clock_at(ms), Input::State(Arc::new(state.clone()))));
                }
                _ => {}
            }
            done += 1;
        }
    }
    proposed
}

/// The time in seconds, member and reason of the last proposal, if it is a promotion.
fn final_promotion(proposed: &[(u64, Command)]) -> Option<(u64, MemberId, PromotionReason)> {
    match proposed.last()? {
        (second, Command::Appoint(decision)) => Some((*second, decision.member, decision.reason)),
        _ => None,
    }
}

/// Regression: a failover without a candidate ran forever, and the forced request was never handled.
#[test]
fn forced_request_overrides_a_failover_without_a_candidate() {
    let replies = [(B, position(7)), (C, position(9))];
    assert_eq!(collect_proposals(degraded_state(), &replies, &[]), []);
    let forced = collect_proposals(degraded_state(), &replies, &[(20, forced_request(None))]);
    assert_eq!(final_promotion(&forced), Some((20, C, PromotionReason::Forced)));
    let named = collect_proposals(degraded_state(), &replies, &[(20, forced_request(Some(B)))]);
    assert_eq!(final_promotion(&named), Some((20, B, PromotionReason::Forced)));
}

#[test]
fn forced_failover_with_a_named_target_promotes_no_other_member() {
    let replies = [(C, position(9))];
    let waits = collect_proposals(degraded_state(), &replies, &[(10, forced_request(Some(B)))]);
    let [(40, Command::EndSwitchover { why, .. })] = &waits[..] else { panic!("{waits:?}") };
    assert_eq!(why, "m2 has not answered");
    let other = collect_proposals(degraded_state(), &replies, &[(10, forced_request(Some(B))), (15, forced_request(Some(C)))]);
    assert_eq!(final_promotion(&other), Some((15, C, PromotionReason::Forced)), "a new request replaces the pending one");
    let again = collect_proposals(degraded_state(), &replies, &[(10, forced_request(Some(B))), (50, forced_request(Some(C)))]);
    assert_eq!(
        final_promotion(&again),
        Some((50, C, PromotionReason::Forced)),
        "a new request succeeds after the first was aborted"
    );
}

#[test]
fn forced_failover_promotes_a_nofailover_member_only_if_named() {
    let mut state = degraded_state();
    state.members.insert(C, member_info(Tags { nofailover: true, ..Tags::default() }));
    let replies = [(B, position(7)), (C, position(9))];
    assert_eq!(
        final_promotion(&collect_proposals(state.clone(), &replies, &[(20, forced_request(None))])),
        Some((20, B, PromotionReason::Forced))
    );
    assert_eq!(
        final_promotion(&collect_proposals(state, &replies, &[(20, forced_request(Some(C)))])),
        Some((20, C, PromotionReason::Forced))
    );
}

/// B was primary before A, and has many unacknowledged writes. C has everything that A acknowledged.
#[test]
fn forced_failover_prefers_the_newest_timeline_over_the_highest_lsn() {
    let wal = |timeline, lsn, ancestors: &[(u32, Lsn)]| {
        Position::Postgres(WalPosition { timeline, lsn: Lsn(lsn), ancestors: ancestors.to_vec() })
    };
    let mut state = created_cluster();
    let first = PromotionDecision { floor: wal(1, 10, &[]), ..promotion(&state, A, 0, &[]) };
    assert_eq!(state.apply(Command::Appoint(first)), Applied::Changed);
    let replies = [(B, wal(1, 90, &[])), (C, wal(2, 50, &[(1, Lsn(10))]))];
    assert_eq!(
        final_promotion(&collect_proposals(state, &replies, &[(0, forced_request(None))])).map(|(_, member, _)| member),
        Some(C)
    );
}
