//! Tests that failovers finish: the coordinator waits only for members that it can promote. A "freeze" orders a replica to stop
//! replicating and report its position.

use std::collections::BTreeMap;
use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::message::{
    Answer, FrozenAnswer, Ineligible, Notice, NoticeKind, Order, Receiver, Renew, Report, Role, ServerStatus,
};
use regent_core::state::{Applied, Command, Outcome, PromotionReason, SyncChange, SyncMode};
use regent_core::{Ballot, ClusterState, Epoch, MemberId, Settings};

use super::support::{
    A, B, C, NONCE, clock_at, created_cluster, frozen_answer, position, promotion, read_index_ids, serving_cluster,
};

/// Primary A was selected as primary again while replication was degraded to asynchronous. Its agent never got the order to
/// promote.
#[test]
fn member_that_missed_its_promote_command_is_selected_again() {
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
    let again = promotion(&state, A, 9, &[]);
    assert_eq!(state.apply(Command::Appoint(again)), Applied::Changed);
    let mut coordinator = Coordinator::new(B, 5, Arc::new(state), clock_at(0));
    let mut selected = None;
    for ms in (0..12_000).step_by(100) {
        let mut outputs = coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 });
        for (member, vacated) in [(A, Epoch(1)), (B, Epoch(0)), (C, Epoch(0))] {
            let renew = Box::new(renewal_from(member, vacated));
            outputs.extend(coordinator.step(clock_at(ms), Input::Renew { token: ms, renew }));
        }
        selected = selected.or_else(|| {
            outputs.into_iter().find_map(|output| match output {
                Output::Propose { proposal, .. } => match *proposal {
                    Command::Appoint(decision) => Some((decision.member, decision.epoch)),
                    _ => None,
                },
                _ => None,
            })
        });
    }
    assert_eq!(selected, Some((A, Epoch(2))), "{}", coordinator.status());
}

/// A was primary, with replication degraded to asynchronous. Its volume is reverted to a snapshot with five transactions, while C
/// still has nine.
#[test]
fn primary_with_reverted_data_is_not_restarted_if_a_replica_is_ahead() {
    for (count, expected) in [(5, None), (9, Some(&(A, PromotionReason::Restart)))] {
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
        let mut coordinator = Coordinator::new(B, 5, Arc::new(state), clock_at(0));
        let mut selected = Vec::new();
        for ms in (0..12_000).step_by(100) {
            let mut outputs = coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 });
            let mut renew = Box::new(renewal_from(A, Epoch(1)));
            renew.report.position = Some(position(count));
            outputs.extend(coordinator.step(clock_at(ms), Input::Renew { token: ms, renew }));
            let follower = Box::new(healthy_renewal(C, Epoch(0)));
            outputs.extend(coordinator.step(clock_at(ms), Input::Renew { token: ms + 1, renew: follower }));
            for (to, ballot) in freeze_orders(&outputs) {
                let answer = Some(Answer::Frozen(Box::new(frozen_answer(ballot))));
                outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from: to, ballot, answer }));
            }
            selected.extend(promotions(&outputs));
        }
        assert_eq!(selected.first(), expected, "with {count} transactions: {}", coordinator.status());
        assert_eq!(coordinator.status().contains("holds transactions that it lacks"), expected.is_none());
    }
}

/// B replied to the freeze of epoch 1 and was selected, but never got the order to promote. C lacks transactions that B had when
/// it was selected. So only B can be promoted. B still reports the freeze of epoch 1, which must not prevent its promotion in a
/// newer epoch.
#[test]
fn member_whose_replication_was_stopped_by_an_earlier_failover_is_selected_again() {
    let mut state = serving_cluster();
    let first = promotion(&state, B, 9, &[B, C]);
    assert_eq!(state.apply(Command::Appoint(first)), Applied::Changed);
    let mut coordinator = Coordinator::new(C, 5, Arc::new(state), clock_at(0));
    let mut selected = Vec::new();
    for ms in (0..12_000).step_by(100) {
        let mut outputs = coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 });
        for (member, count, freeze) in [(B, 9, Some((Ballot { term: 4, attempt: 1 }, Epoch(1)))), (C, 5, None)] {
            let mut renew = Box::new(renewal_from(member, Epoch(0)));
            (renew.report.position, renew.report.frozen) = (Some(position(count)), freeze);
            outputs.extend(coordinator.step(clock_at(ms), Input::Renew { token: ms, renew }));
        }
        if let Some(ballot) = freeze_orders(&outputs).get(&C) {
            let answer = FrozenAnswer { epoch: Epoch(2), position: position(5), ..frozen_answer(*ballot) };
            let answer = Some(Answer::Frozen(Box::new(answer)));
            outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from: C, ballot: *ballot, answer }));
        }
        selected.extend(promotions(&outputs));
    }
    assert_eq!(selected.first(), Some(&(B, PromotionReason::Restart)), "{}", coordinator.status());
}

fn renewal_from(from: MemberId, vacated: Epoch) -> Renew {
    let report =
        Report { server: ServerStatus::Running, epoch: Epoch(1), vacated, position: Some(position(9)), ..Report::default() };
    Renew { from, incarnation: 1, request: 1, nonce: Some(NONCE), lease_for: None, report }
}

/// The old primary's final position arrives after the timeout, when the `async` replicas have already stopped before that
/// position. No replica may be promoted.
#[test]
fn switchover_requires_the_old_primarys_final_position_even_if_it_arrives_late() {
    let mut state = serving_async();
    let mut coordinator = Coordinator::new(B, 5, Arc::new(state.clone()), clock_at(0));
    let (mut selected, mut reason) = (Vec::new(), None);
    let mut late = true;
    for ms in (0..72_000).step_by(100) {
        let mut outputs = Vec::new();
        if ms == 1000 {
            assert_eq!(state.apply(switchover_request()), Applied::Changed);
            outputs.extend(coordinator.step(clock_at(ms), Input::State(Arc::new(state.clone()))));
        }
        for member in [A, B, C] {
            let vacated = if member == A && !late { Epoch(1) } else { Epoch(0) };
            let renew = Box::new(healthy_renewal(member, vacated));
            outputs.extend(coordinator.step(clock_at(ms), Input::Renew { token: ms, renew }));
        }
        for read in read_index_ids(&outputs) {
            outputs.extend(coordinator.step(clock_at(ms), Input::ReadDone { id: read, ok: true }));
        }
        outputs.extend(coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 }));
        for (to, ballot) in freeze_orders(&outputs) {
            // The old primary replies after the first replica has frozen short of its final position.
            let answer = Some(Answer::Frozen(Box::new(frozen_answer(ballot))));
            outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from: to, ballot, answer }));
            if std::mem::take(&mut late) {
                let vacated = Some(Answer::Vacated { epoch: Epoch(1), position: Some(position(12)) });
                outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from: A, ballot, answer: vacated }));
            }
        }
        selected.extend(promotions(&outputs));
        reason = reason.or_else(|| {
            proposals(&outputs).find_map(|proposal| match proposal {
                Command::Appoint(decision) => Some(decision.why.clone()),
                _ => None,
            })
        });
    }
    assert!(!late, "no freeze order was sent: {}", coordinator.status());
    assert_eq!(selected.first(), Some(&(A, PromotionReason::Restart)), "{}", coordinator.status());
    let reason = reason.expect("a promotion");
    assert!(reason.starts_with("asked; ") && reason.contains("m2: did not reach the old primary's last write"), "{reason}");
}

#[test]
fn new_raft_leader_asks_a_demoted_primary_for_its_final_position() {
    let mut state = serving_async();
    assert_eq!(state.apply(switchover_request()), Applied::Changed);
    let mut coordinator = Coordinator::new(B, 5, Arc::new(state), clock_at(0));
    let mut renew = Box::new(healthy_renewal(A, Epoch(1)));
    renew.report.vacated_reason = "switchover".to_owned();
    let mut outputs = coordinator.step(clock_at(100), Input::Renew { token: 1, renew });
    outputs.extend(coordinator.step(clock_at(100), Input::Tick { wall_ms: 0 }));
    assert!(outputs.iter().any(|output| matches!(output, Output::Send { to: A, order: Order::Demote { .. } })), "{outputs:?}");
}

/// Without a history entry, the reason would only be in the log of the agent that was Raft leader at the time.
#[test]
fn reason_for_an_abandoned_switchover_is_recorded_in_the_history() {
    let mut state = serving_cluster();
    assert_eq!(state.apply(switchover_request()), Applied::Changed);
    let mut coordinator = Coordinator::new(B, 5, Arc::new(state.clone()), clock_at(0));
    let early = coordinator.step(clock_at(100), Input::Tick { wall_ms: 1200 });
    assert_eq!(proposals(&early).next(), None, "the switchover waits for a reconnected replica's next report");
    let mut outputs = Vec::new();
    for ms in (200..2_300).step_by(100) {
        let renew = Box::new(healthy_renewal(A, Epoch(0)));
        outputs.extend(coordinator.step(clock_at(ms), Input::Renew { token: ms, renew }));
        for read in read_index_ids(&outputs) {
            outputs.extend(coordinator.step(clock_at(ms), Input::ReadDone { id: read, ok: true }));
        }
        outputs.extend(coordinator.step(clock_at(ms), Input::Tick { wall_ms: 1234 }));
    }
    let end = proposals(&outputs).next().cloned().expect("the switchover is aborted if no replica reports");
    assert_eq!(state.apply(end.clone()), Applied::Changed);
    assert_eq!(state.apply(end), Applied::Unchanged, "repeating the command changes nothing");
    assert_eq!((state.switchover.is_none(), state.epoch, state.history.len()), (true, Epoch(1), 2));
    let entry = state.history.back().expect("an entry").clone();
    assert_eq!((entry.member, entry.outcome, entry.at_ms), (A, Outcome::GivenUp, 1234));
    assert!(entry.why.contains("no healthy replica"), "{}", entry.why);
    let published = BTreeMap::from([("publish".to_owned(), 4.0)]);
    assert_eq!(state.apply(Command::Serving { member: A, epoch: Epoch(1), phases_ms: published }), Applied::Changed);
    assert!(
        state.history[0].phases_ms.contains_key("publish"),
        "phase timings belong to the promotion entry: {:?}",
        state.history
    );
}

/// `min_interval_ms` delays the failover after a server crash, but not after the loss of a machine or container.
#[test]
fn loss_of_the_supervisor_causes_a_failover_despite_the_minimum_interval() {
    let mut state = serving_cluster();
    let rules = regent_core::settings::Failover { min_interval_ms: 60_000, ..Settings::fast().failover };
    let settings = Settings { failover: rules, ..Settings::fast() };
    assert_eq!(state.apply(Command::SetSettings { settings }), Applied::Changed);
    let reason = "gone".to_owned();
    for (what, expected) in [
        (NoticeKind::Lost { reason: reason.clone() }, Some(&(B, PromotionReason::Silent))),
        (NoticeKind::Exited { reason }, None),
    ] {
        let mut coordinator = Coordinator::new(C, 5, Arc::new(created_cluster()), clock_at(7_900));
        coordinator.step(clock_at(8_000), Input::State(Arc::new(state.clone())));
        let mut selected = Vec::new();
        let mut outputs =
            coordinator.step(clock_at(8_100), Input::Notice(Notice { from: A, epoch: Epoch(1), what: what.clone() }));
        for ms in (8_100..8_300).step_by(20) {
            outputs.extend(coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 }));
            for (to, ballot) in freeze_orders(&std::mem::take(&mut outputs)) {
                let answer = Some(Answer::Frozen(Box::new(frozen_answer(ballot))));
                selected.extend(promotions(&coordinator.step(clock_at(ms), Input::Answered { from: to, ballot, answer })));
            }
        }
        assert_eq!(selected.first(), expected, "{what:?}: {}", coordinator.status());
    }
}

fn serving_async() -> ClusterState {
    let mut state = serving_cluster();
    let settings = Settings { durability: regent_core::settings::Durability::Async, ..Settings::fast() };
    assert_eq!(state.apply(Command::SetSettings { settings }), Applied::Changed);
    let (members, version) = (state.sync.members.clone(), state.sync.version);
    let change = SyncChange {
        member: A,
        epoch: Epoch(1),
        version,
        mode: SyncMode::Async,
        members,
        required_acks: 0,
        floor: None,
        recalled: BTreeMap::new(),
    };
    assert_eq!(state.apply(Command::SetSync(change)), Applied::Changed);
    state
}

#[test]
fn switchover_completes_with_one_lagging_replica_if_the_demoted_primary_dies() {
    let mut state = serving_cluster();
    let mut coordinator = Coordinator::new(B, 5, Arc::new(state.clone()), clock_at(0));
    assert_eq!(state.apply(switchover_request()), Applied::Changed);
    let (mut selected, mut gone) = (Vec::new(), false);
    for ms in (0..9_000).step_by(100) {
        let mut outputs = Vec::new();
        if ms == 1000 {
            outputs.extend(coordinator.step(clock_at(ms), Input::State(Arc::new(state.clone()))));
        }
        for member in [A, B, C].into_iter().filter(|member| *member != A || !gone) {
            outputs.extend(
                coordinator.step(clock_at(ms), Input::Renew { token: ms, renew: Box::new(healthy_renewal(member, Epoch(0))) }),
            );
        }
        for read in read_index_ids(&outputs) {
            outputs.extend(coordinator.step(clock_at(ms), Input::ReadDone { id: read, ok: true }));
        }
        outputs.extend(coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 }));
        let demoted = outputs.iter().find_map(|output| match output {
            Output::Send { to: A, order: Order::Demote { ballot, .. } } => Some(*ballot),
            _ => None,
        });
        if let Some(ballot) = demoted {
            gone = true;
            let answer = Some(Answer::Vacated { epoch: Epoch(1), position: Some(position(12)) });
            outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from: A, ballot, answer }));
        }
        for (to, ballot) in freeze_orders(&outputs) {
            let reply = FrozenAnswer { position: position(if to == C { 12 } else { 9 }), ..frozen_answer(ballot) };
            let answer = Some(Answer::Frozen(Box::new(reply)));
            outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from: to, ballot, answer }));
        }
        selected.extend(promotions(&outputs));
    }
    assert!(gone, "the old primary was not asked to stop");
    assert_eq!(selected.first(), Some(&(C, PromotionReason::Switchover)), "{}", coordinator.status());
}

/// An exited server reports no position, so a Raft leader elected afterwards must rely on the replicas. They report the primary's
/// position as they last learned it from an earlier leader.
#[test]
fn async_failover_enforces_max_lag_whatever_the_dead_primary_reports() {
    let mut state = serving_async();
    let rules = regent_core::settings::Failover { max_lag: 5, ..state.settings.failover.clone() };
    let settings = Settings { failover: rules, ..state.settings.clone() };
    assert_eq!(state.apply(Command::SetSettings { settings }), Applied::Changed);
    for (case, heard, relayed, expected) in [
        ("reported to this leader", true, None, "lags by 91, more than max_lag 5"),
        ("relayed by replicas", false, Some(position(100)), "lags by 91, more than max_lag 5"),
        ("never reported", false, None, "the last position of the former primary is unknown"),
        ("within max_lag", false, Some(position(12)), ""),
    ] {
        let mut coordinator = Coordinator::new(C, 5, Arc::new(state.clone()), clock_at(0));
        let mut selected = Vec::new();
        for ms in (0..12_000).step_by(100) {
            let mut outputs = coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 });
            for member in [A, B, C] {
                let mut renew = Box::new(healthy_renewal(member, Epoch(0)));
                renew.report.primary_held = relayed.clone().filter(|_| member != A);
                if member == A {
                    let alive = heard && ms < 1000;
                    // After a restart, A reports a lower position until recovery has finished.
                    renew.report.position = if alive { Some(position(100)) } else { (heard && ms > 2000).then(|| position(11)) };
                    renew.report.vacated = if alive { Epoch(0) } else { Epoch(1) };
                    (renew.lease_for, renew.report.server) = (None, ServerStatus::Starting);
                }
                outputs.extend(coordinator.step(clock_at(ms), Input::Renew { token: ms, renew }));
            }
            for (to, ballot) in freeze_orders(&outputs) {
                let answer = Some(Answer::Frozen(Box::new(frozen_answer(ballot))));
                outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from: to, ballot, answer }));
            }
            selected.extend(promotions(&outputs));
        }
        assert_eq!(selected.is_empty(), !expected.is_empty(), "{case}: {selected:?}");
        assert!(coordinator.status().contains(expected), "{case}: {}", coordinator.status());
    }
}

/// A long table change commits just before the primary dies. Both replicas have received it, and are still applying it.
#[test]
fn applying_replicas_are_polled_and_promoted_once_done() {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    let mut selected = Vec::new();
    for ms in (0..9_000).step_by(100) {
        let mut outputs = coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 });
        for member in [B, C] {
            outputs.extend(
                coordinator.step(clock_at(ms), Input::Renew { token: ms, renew: Box::new(healthy_renewal(member, Epoch(0))) }),
            );
        }
        let unfit = (ms < 7_000).then_some(Ineligible::Applies);
        for (to, ballot) in freeze_orders(&outputs) {
            let answer = Some(Answer::Frozen(Box::new(FrozenAnswer { unfit: unfit.clone(), ..frozen_answer(ballot) })));
            outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from: to, ballot, answer }));
        }
        assert!(unfit.is_none() || promotions(&outputs).is_empty(), "a replica is not promoted while it is still applying");
        selected.extend(promotions(&outputs));
    }
    assert!(!selected.is_empty(), "{}", coordinator.status());
}

/// MariaDB: an earlier primary is primary again. A member that has been down since that primary's first epoch still has
/// transactions that were discarded then.
#[test]
fn failover_ignores_discarded_writes_from_an_earlier_epoch_of_the_same_primary() {
    let winner = |received: Option<Epoch>| {
        let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
        let mut selected = Vec::new();
        for ms in (0..12_000).step_by(100) {
            let mut outputs = coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 });
            for member in [B, C] {
                let renew = Box::new(healthy_renewal(member, Epoch(0)));
                outputs.extend(coordinator.step(clock_at(ms), Input::Renew { token: ms, renew }));
            }
            for (to, ballot) in freeze_orders(&outputs) {
                let stale = FrozenAnswer {
                    position: position(12),
                    unfit: Some(Ineligible::For("must be recloned".to_owned())),
                    received,
                    ..frozen_answer(ballot)
                };
                let answer = Some(Answer::Frozen(Box::new(if to == C { stale } else { frozen_answer(ballot) })));
                outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from: to, ballot, answer }));
            }
            selected.extend(promotions(&outputs).into_iter().map(|(member, _)| member));
        }
        selected.first().copied()
    };
    assert_eq!(winner(Some(Epoch(0))), Some(B));
    assert_eq!(winner(Some(Epoch(1))), None, "the write may have been acknowledged");
    assert_eq!(winner(None), None, "an older agent does not report the epoch");
}

/// A MariaDB server is older than its system tables after an upgrade was rolled back on its member.
#[test]
fn server_older_than_its_system_tables_is_promoted_only_as_a_last_resort() {
    let winner = |count: u64| {
        let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
        let mut selected = Vec::new();
        for ms in (0..20_000).step_by(100) {
            let mut outputs = coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 });
            for member in [B, C] {
                let renew = Box::new(healthy_renewal(member, Epoch(0)));
                outputs.extend(coordinator.step(clock_at(ms), Input::Renew { token: ms, renew }));
            }
            for (to, ballot) in freeze_orders(&outputs) {
                let older = FrozenAnswer { position: position(count), unfit: Some(Ineligible::Older), ..frozen_answer(ballot) };
                let answer = Some(Answer::Frozen(Box::new(if to == B { older } else { frozen_answer(ballot) })));
                outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from: to, ballot, answer }));
            }
            selected.extend(promotions(&outputs).into_iter().map(|(member, _)| (member, ms >= 10_000)));
        }
        selected.first().copied()
    };
    assert_eq!(winner(9), Some((C, false)));
    assert_eq!(winner(12), Some((B, true)), "only B has the last acknowledged write");
}

/// A replica whose position goes back has lost acknowledged writes, for example because an operator purged its relay logs.
#[test]
fn no_member_is_promoted_without_writes_that_a_replica_reported_and_then_lost() {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    let mut b_replied = false;
    for ms in (0..12_000).step_by(100) {
        let mut outputs = coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 });
        for member in [B, C] {
            outputs.extend(
                coordinator.step(clock_at(ms), Input::Renew { token: ms, renew: Box::new(healthy_renewal(member, Epoch(0))) }),
            );
        }
        for (to, ballot) in freeze_orders(&outputs) {
            let first = to == B && !b_replied;
            b_replied |= to == B;
            let (count, unfit) = if first { (12, Some(Ineligible::Applies)) } else { (9, None) };
            let answer = FrozenAnswer { position: position(count), unfit, ..frozen_answer(ballot) };
            let answer = Some(Answer::Frozen(Box::new(answer)));
            outputs.extend(coordinator.step(clock_at(ms), Input::Answered { from: to, ballot, answer }));
        }
        assert_eq!(promotions(&outputs), [], "both lack what B acknowledged");
    }
    assert!(coordinator.status().contains("no member can be promoted"), "{}", coordinator.status());
}

/// If the switchover were attempted, writes would stop for the whole switchover timeout, and then resume on the old primary.
#[test]
fn switchover_to_a_replica_with_a_long_apply_lag_is_refused() {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving_cluster()), clock_at(0));
    let mut obstacle = |ms: u64, lag_ms: u64| {
        coordinator.step(clock_at(ms), Input::Tick { wall_ms: 0 });
        for member in [A, B, C] {
            let mut renew = Box::new(healthy_renewal(member, Epoch(0)));
            renew.report.lag_ms = Some(lag_ms);
            coordinator.step(clock_at(ms), Input::Renew { token: ms, renew });
        }
        coordinator.switchover_obstacle(clock_at(ms), Some(B))
    };
    assert_eq!(obstacle(100, 0), None);
    assert_eq!(obstacle(200, 3_600_000), None, "the first write after a long idle period is not lag");
    assert!(obstacle(300, 40_000).is_some_and(|reason| reason.contains("40 s behind")));
    assert_eq!(obstacle(400, 10), None);
}

/// Found by simulation: the Raft leader was also the primary, and its server had just exited. The demotion order and its refusal
/// looped without delay, and starved all other messages.
#[test]
fn refused_demotion_is_retried_only_after_a_delay() {
    let mut coordinator = Coordinator::new(A, 5, Arc::new(serving_cluster()), clock_at(0));
    let demoted = |outputs: Vec<Output>| {
        outputs.into_iter().find_map(|output| match output {
            Output::Send { order: Order::Demote { ballot, .. }, .. } => Some(ballot),
            _ => None,
        })
    };
    let mut try_leave = |ms: u64| {
        let renewals = [B, C, A].map(|member| {
            let mut renew = Box::new(healthy_renewal(member, Epoch(0)));
            renew.report.leaving = member == A;
            coordinator.step(clock_at(ms), Input::Renew { token: ms, renew })
        });
        let ballot = demoted(renewals.into_iter().flatten().collect())?;
        let answer = Some(Answer::Refused { reason: "does not serve".to_owned() });
        Some(demoted(coordinator.step(clock_at(ms), Input::Answered { from: A, ballot, answer })).is_some())
    };
    assert_eq!(try_leave(100), Some(false), "a refused demotion is not retried at once");
    assert_eq!(try_leave(150), None);
    assert_eq!(try_leave(400), Some(false), "the demotion is retried after a delay");
}

fn switchover_request() -> Command {
    Command::RequestSwitchover { epoch: Epoch(1), to: None, allow_data_loss: false, reason: "asked".to_owned() }
}

fn healthy_renewal(from: MemberId, vacated: Epoch) -> Renew {
    let replica = from != A;
    let receiver = replica.then_some(Receiver { connected: true, silent_ms: 0, receives: false });
    let role = if replica { Role::Replica } else { Role::Primary };
    let position = Some(position(if replica { 9 } else { 12 }));
    let report =
        Report { server: ServerStatus::Running, role, receiver, epoch: Epoch(1), vacated, position, ..Report::default() };
    let lease_for = (from == A && vacated == Epoch(0)).then_some(Epoch(1));
    Renew { from, incarnation: 1, request: 1, nonce: Some(NONCE), lease_for, report }
}

pub(super) fn freeze_orders(outputs: &[Output]) -> BTreeMap<MemberId, Ballot> {
    let freeze = |output: &Output| match output {
        Output::Send { to, order: Order::Freeze { ballot, .. } } => Some((*to, *ballot)),
        _ => None,
    };
    outputs.iter().filter_map(freeze).collect()
}

fn proposals(outputs: &[Output]) -> impl Iterator<Item = &Command> {
    outputs.iter().filter_map(|output| if let Output::Propose { proposal, .. } = output { Some(&**proposal) } else { None })
}

pub(super) fn promotions(outputs: &[Output]) -> Vec<(MemberId, PromotionReason)> {
    let as_promotion = |output: &Output| match output {
        Output::Propose { proposal, .. } => match &**proposal {
            Command::Appoint(decision) => Some((decision.member, decision.reason)),
            _ => None,
        },
        _ => None,
    };
    outputs.iter().filter_map(as_promotion).collect()
}
