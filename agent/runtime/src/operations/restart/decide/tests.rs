use regent_core::state::{HistoryEntry, MemberInfo, Outcome, Phase, Primary, PromotionReason};
use regent_core::{EngineKind, Epoch};

use super::*;

fn promote(state: &mut ClusterState, member: u64) {
    let (member, epoch) = (MemberId(member), Epoch(state.epoch.0 + 1));
    let (former, reason, outcome) = (primary(state), PromotionReason::Switchover, Outcome::Served);
    let (phases_ms, why) = Default::default();
    state.history.push_back(HistoryEntry {
        epoch,
        member,
        former,
        reason,
        at_ms: 0,
        outcome,
        phases_ms,
        lost: 0,
        why,
        in_vain: 0,
    });
    let (phase, origin) = (Phase::Serving, String::new());
    state.primary =
        Some(Primary { member, epoch, phase, origin, alone: false, longest_lease_ms: 0, began_at: None, handed_over: None });
    (state.epoch, state.sync.members) = (epoch, state.members.keys().copied().filter(|id| *id != member).collect());
}

/// Restarts `count` members that begin with `status`, and returns the steps. `restarted` sets the status after a restart.
fn steps(count: u64, status: &Status, restarted: impl Fn(MemberId, &mut Status)) -> String {
    steps_with_failovers(count, status, restarted, 0)
}

/// The first `failovers` restarts in place end with another primary.
fn steps_with_failovers(count: u64, status: &Status, restarted: impl Fn(MemberId, &mut Status), mut failovers: u32) -> String {
    let ids: Vec<MemberId> = (1..=count).map(MemberId).collect();
    let members = ids.iter().map(|id| (*id, MemberInfo { name: id.to_string(), ..MemberInfo::default() })).collect();
    let mut state = ClusterState { members, ..ClusterState::default() };
    promote(&mut state, 1);
    let status = Status { ready: true, position: Some(Position::empty(EngineKind::Mysql)), ..status.clone() };
    let mut statuses: Statuses = ids.iter().map(|id| (*id, status.clone())).collect();
    let restart = &mut state.operations.restart;
    (restart.running, restart.queue, restart.participants) = (true, ids.clone(), ids);
    let (mut progress, mut steps, mut was_leader_lost) = (Progress::default(), Vec::new(), false);
    for second in 0..2000 {
        state.operations.restart = match progress.decide(&state, &statuses, Duration::from_secs(second)) {
            Decision::Wait => continue,
            Decision::Record(next) => next,
            Decision::SwitchOver(next) => {
                promote(&mut state, 2);
                steps.push("switchover".to_owned());
                next
            }
            // The leader is lost before its first rollback is committed.
            Decision::RollBack(_) if !std::mem::replace(&mut was_leader_lost, true) => {
                progress = Progress::default();
                continue;
            }
            Decision::RollBack(changes) => {
                state.operations.configuration = state.operations.configuration.with_changes(changes, "", 0);
                statuses.values_mut().for_each(|status| (status.ready, status.fell_back) = (true, false));
                steps.push("rollback".to_owned());
                continue;
            }
        };
        if let Some(step) = state.operations.restart.current.clone().filter(|_| state.operations.restart.error.is_none()) {
            steps.push(format!("{}{}", step.member, step.in_place.map_or("", |_| "-in-place")));
            let status = statuses.get_mut(&step.member).unwrap();
            (status.run_id, status.regent_outdated) = (status.run_id + 1, false);
            if step.in_place.is_some() {
                status.lowers_standby_limit = failovers > 0;
                promote(&mut state, if failovers > 0 { step.member.0 % count + 1 } else { step.member.0 });
                failovers = failovers.saturating_sub(1);
            }
            restarted(step.member, status);
        }
    }
    assert!(!state.operations.restart.running);
    steps.extend(state.operations.restart.error.map(|_| "failed".to_owned()));
    steps.join(" ")
}

#[test]
fn replicas_restart_first_and_the_primary_after_one_switchover() {
    assert_eq!(steps(3, &Status::default(), |_, _| ()), "m2 m3 switchover m1");
    assert_eq!(steps(1, &Status::default(), |_, _| ()), "m1-in-place");
}

#[test]
fn lower_standby_limit_reaches_the_primary_before_the_replicas() {
    let lowers = Status { lowers_standby_limit: true, ..Status::default() };
    assert_eq!(steps(3, &lowers, |_, _| ()), "m2 m3 m1-in-place m2 m3");
    assert_eq!(steps(3, &Status { regent_outdated: true, ..lowers }, |_, _| ()), "m2 m3 switchover m1 m2-in-place m1 m3");
}

#[test]
fn standby_limit_is_lowered_again_after_a_failover() {
    let lowers = Status { lowers_standby_limit: true, ..Status::default() };
    assert_eq!(steps_with_failovers(3, &lowers, |_, _| (), 1), "m2 m3 m1-in-place m3 m2-in-place m1 m3");
    assert!(steps_with_failovers(3, &lowers, |_, _| (), 100).ends_with(" failed"));
    assert_eq!(steps(3, &lowers, |_, status| status.lowers_standby_limit = true), "m2 m3 m1-in-place m2 m3 failed");
}

#[test]
fn member_whose_first_promotion_failed_counts_as_a_new_primary() {
    for (last, has_moved) in [(2, true), (1, false)] {
        let mut state = ClusterState::default();
        (state.operations.restart.restarted_in_place, state.operations.restart.participants) = (true, vec![MemberId(1)]);
        [1, 2, last].into_iter().for_each(|member| promote(&mut state, member));
        state.history[1].outcome = Outcome::Failed;
        assert_eq!(may_restart_in_place(&state, MemberId(last)), has_moved);
    }
}

#[test]
fn promoted_replica_restarts_in_place_only_if_it_was_selected() {
    let mut state = ClusterState::default();
    promote(&mut state, 2);
    let statuses = Statuses::from([(MemberId(2), Status { lowers_standby_limit: true, ..Status::default() })]);
    let in_place = [2, 3].map(|selected| {
        state.operations.restart.selected = vec![MemberId(selected)];
        matches!(next_step(&state, &statuses), Decision::Record(next) if next.restarted_in_place)
    });
    assert_eq!(in_place, [true, false]);
}

#[test]
fn only_a_failure_of_the_first_member_restores_the_previous_values() {
    let pending = Status { rollback: [("parameters.huge_pages".to_owned(), Some("off".to_owned()))].into(), ..Status::default() };
    assert_eq!(steps(3, &pending, |_, status| status.fell_back = true), "m2 rollback failed");
    assert_eq!(steps(3, &pending, |_, status| status.ready = false), "m2 rollback failed");
    assert_eq!(steps(3, &pending, |id, status| status.fell_back = id.0 == 3), "m2 m3 failed");
}

#[test]
fn member_that_is_removed_during_its_turn_is_not_waited_for() {
    let mut state = ClusterState::default();
    state.operations.restart.running = true;
    state.operations.restart = begin_member(&state, MemberId(2), &Status::default(), false);
    let decision = Progress::default().decide(&state, &Statuses::new(), Duration::ZERO);
    assert!(
        matches!(decision, Decision::Record(RollingRestart { running: true, current: None, error: None, .. })),
        "{decision:?}"
    );
}

#[test]
fn member_that_rejects_clients_is_not_back() {
    assert_eq!(steps(3, &Status::default(), |id, status| status.rejects_clients = id.0 == 1), "m2 m3 switchover m1 failed");
}

#[test]
fn preparation_that_never_ends_becomes_an_obstacle() {
    let mut progress = Progress::default();
    let obstacles = [500, 800, 801].map(|second| {
        progress.prepares(Duration::from_secs(second), Duration::from_secs(300));
        progress.obstacle.clone()
    });
    assert_eq!(obstacles, ["", "", "its preparation did not end within 300 s"]);
}
