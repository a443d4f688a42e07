//! Replacements end: whoever is waited for can be appointed.

use std::collections::BTreeMap;
use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::message::{Answer, FrozenAnswer, Notice, NoticeKind, Order, Receiver, Renew, Report, Role, ServerStatus, Unfit};
use regent_core::state::{Applied, AppointReason, Command, Outcome, SyncChange, SyncMode};
use regent_core::{Ballot, ClusterState, Epoch, MemberId, Settings};

use super::support::{A, B, C, NONCE, appointment, at, created, frozen, position, reads, serving};

/// A was appointed again while degraded, and its agent never got the order to promote.
#[test]
fn a_member_that_never_took_its_appointment_is_appointed_again() {
    let mut state = serving();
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
    let again = appointment(&state, A, 9, &[]);
    assert_eq!(state.apply(Command::Appoint(again)), Applied::Changed);
    let mut coordinator = Coordinator::new(B, 5, Arc::new(state), at(0));
    let mut appointed = None;
    for ms in (0..12_000).step_by(100) {
        let mut outputs = coordinator.step(at(ms), Input::Tick { wall_ms: 0 });
        for (member, vacated) in [(A, Epoch(1)), (B, Epoch(0)), (C, Epoch(0))] {
            let renew = Box::new(renew(member, vacated));
            outputs.extend(coordinator.step(at(ms), Input::Renew { token: ms, renew }));
        }
        appointed = appointed.or_else(|| {
            outputs.into_iter().find_map(|output| match output {
                Output::Propose { proposal, .. } => match *proposal {
                    Command::Appoint(appointment) => Some((appointment.member, appointment.epoch)),
                    _ => None,
                },
                _ => None,
            })
        });
    }
    assert_eq!(appointed, Some((A, Epoch(2))), "{}", coordinator.status());
}

/// A served alone, and its volume is put back to a day when it had five transactions: C still holds nine of them.
#[test]
fn a_primary_whose_data_went_back_in_time_is_not_restarted_over_a_replica_that_holds_more() {
    for (held, wanted) in [(5, None), (9, Some(&(A, AppointReason::Restart)))] {
        let mut state = serving();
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
        let mut coordinator = Coordinator::new(B, 5, Arc::new(state), at(0));
        let mut appointed = Vec::new();
        for ms in (0..12_000).step_by(100) {
            let mut outputs = coordinator.step(at(ms), Input::Tick { wall_ms: 0 });
            let mut renew = Box::new(renew(A, Epoch(1)));
            renew.report.position = Some(position(held));
            outputs.extend(coordinator.step(at(ms), Input::Renew { token: ms, renew }));
            let follower = Box::new(healthy(C, Epoch(0)));
            outputs.extend(coordinator.step(at(ms), Input::Renew { token: ms + 1, renew: follower }));
            for (to, ballot) in freezes(&outputs) {
                let answer = Some(Answer::Frozen(Box::new(frozen(ballot))));
                outputs.extend(coordinator.step(at(ms), Input::Answered { from: to, ballot, answer }));
            }
            appointed.extend(appointments(&outputs));
        }
        assert_eq!(appointed.first(), wanted, "holding {held}: {}", coordinator.status());
        assert_eq!(coordinator.status().contains("holds transactions that it lacks"), wanted.is_none());
    }
}

/// B answered the freeze of epoch 1, was appointed, and never got the order to promote: it still keeps its promise for epoch 1.
/// C lacks the floor. Nobody but B can be appointed, and its promise says nothing about a newer epoch.
#[test]
fn a_member_that_is_still_frozen_for_an_older_epoch_is_appointed_again() {
    let mut state = serving();
    let first = appointment(&state, B, 9, &[B, C]);
    assert_eq!(state.apply(Command::Appoint(first)), Applied::Changed);
    let mut coordinator = Coordinator::new(C, 5, Arc::new(state), at(0));
    let mut appointed = Vec::new();
    for ms in (0..12_000).step_by(100) {
        let mut outputs = coordinator.step(at(ms), Input::Tick { wall_ms: 0 });
        for (member, held, freeze) in [(B, 9, Some((Ballot { term: 4, attempt: 1 }, Epoch(1)))), (C, 5, None)] {
            let mut renew = Box::new(renew(member, Epoch(0)));
            (renew.report.position, renew.report.frozen) = (Some(position(held)), freeze);
            outputs.extend(coordinator.step(at(ms), Input::Renew { token: ms, renew }));
        }
        if let Some(ballot) = freezes(&outputs).get(&C) {
            let answer = FrozenAnswer { epoch: Epoch(2), position: position(5), ..frozen(*ballot) };
            let answer = Some(Answer::Frozen(Box::new(answer)));
            outputs.extend(coordinator.step(at(ms), Input::Answered { from: C, ballot: *ballot, answer }));
        }
        appointed.extend(appointments(&outputs));
    }
    assert_eq!(appointed.first(), Some(&(B, AppointReason::Restart)), "{}", coordinator.status());
}

fn renew(from: MemberId, vacated: Epoch) -> Renew {
    let report =
        Report { server: ServerStatus::Running, epoch: Epoch(1), vacated, position: Some(position(9)), ..Report::default() };
    Renew { from, incarnation: 1, request: 1, nonce: Some(NONCE), lease_for: None, report }
}

/// The final position of a switchover's old primary comes after the patience for it: in `async` the replicas have frozen short
/// of it by then. None of them may be appointed over it.
#[test]
fn a_final_position_that_comes_late_still_binds_the_switchover() {
    let mut state = serving_async();
    let mut coordinator = Coordinator::new(B, 5, Arc::new(state.clone()), at(0));
    let (mut appointed, mut why) = (Vec::new(), None);
    let mut late = true;
    for ms in (0..12_000).step_by(100) {
        let mut outputs = Vec::new();
        if ms == 1000 {
            assert_eq!(state.apply(switchover()), Applied::Changed);
            outputs.extend(coordinator.step(at(ms), Input::State(Arc::new(state.clone()))));
        }
        for member in [A, B, C] {
            let vacated = if member == A && !late { Epoch(1) } else { Epoch(0) };
            let renew = Box::new(healthy(member, vacated));
            outputs.extend(coordinator.step(at(ms), Input::Renew { token: ms, renew }));
        }
        for read in reads(&outputs) {
            outputs.extend(coordinator.step(at(ms), Input::ReadDone { id: read, ok: true }));
        }
        outputs.extend(coordinator.step(at(ms), Input::Tick { wall_ms: 0 }));
        for (to, ballot) in freezes(&outputs) {
            // The old primary is heard after the first of them has frozen, short of what it wrote.
            let answer = Some(Answer::Frozen(Box::new(frozen(ballot))));
            outputs.extend(coordinator.step(at(ms), Input::Answered { from: to, ballot, answer }));
            if std::mem::take(&mut late) {
                let vacated = Some(Answer::Vacated { epoch: Epoch(1), position: Some(position(12)) });
                outputs.extend(coordinator.step(at(ms), Input::Answered { from: A, ballot, answer: vacated }));
            }
        }
        appointed.extend(appointments(&outputs));
        why = why.or_else(|| {
            proposals(&outputs).find_map(|proposal| match proposal {
                Command::Appoint(appointment) => Some(appointment.why.clone()),
                _ => None,
            })
        });
    }
    assert!(!late, "nobody was asked to freeze: {}", coordinator.status());
    assert_eq!(appointed.first(), Some(&(A, AppointReason::Restart)), "{}", coordinator.status());
    let why = why.expect("an appointment");
    assert!(why.starts_with("asked; ") && why.contains("m2: did not reach the old primary's last write"), "{why}");
}

/// Nobody can follow why a switchover ended from the log of whoever led at the time.
#[test]
fn the_reason_of_a_switchover_that_was_given_up_is_agreed_on() {
    let mut state = serving();
    assert_eq!(state.apply(switchover()), Applied::Changed);
    let mut coordinator = Coordinator::new(B, 5, Arc::new(state.clone()), at(0));
    let early = coordinator.step(at(100), Input::Tick { wall_ms: 1200 });
    assert_eq!(proposals(&early).next(), None, "a replica that has just come back is known by its next report");
    let mut outputs = Vec::new();
    for ms in (200..2_300).step_by(100) {
        let renew = Box::new(healthy(A, Epoch(0)));
        outputs.extend(coordinator.step(at(ms), Input::Renew { token: ms, renew }));
        for read in reads(&outputs) {
            outputs.extend(coordinator.step(at(ms), Input::ReadDone { id: read, ok: true }));
        }
        outputs.extend(coordinator.step(at(ms), Input::Tick { wall_ms: 1234 }));
    }
    let end = proposals(&outputs).next().cloned().expect("no replica has reported: it is given up");
    assert_eq!(state.apply(end.clone()), Applied::Changed);
    assert_eq!(state.apply(end), Applied::Unchanged, "once");
    assert_eq!((state.switchover.is_none(), state.epoch, state.history.len()), (true, Epoch(1), 2));
    let entry = state.history.back().expect("an entry").clone();
    assert_eq!((entry.member, entry.outcome, entry.at_ms), (A, Outcome::GivenUp, 1234));
    assert!(entry.why.contains("no healthy replica"), "{}", entry.why);
    let published = BTreeMap::from([("publish".to_owned(), 4.0)]);
    assert_eq!(state.apply(Command::Serving { member: A, epoch: Epoch(1), phases_ms: published }), Applied::Changed);
    assert!(state.history[0].phases_ms.contains_key("publish"), "phases belong to the appointment: {:?}", state.history);
}

/// A machine or container that is gone is replaced, however young its epoch is; a crash is not, where that is the rule.
#[test]
fn a_lost_supervisor_is_replaced_without_the_wait_that_a_crash_may_have() {
    let mut state = serving();
    let rules = regent_core::settings::Failover { min_interval_ms: 60_000, ..Settings::fast().failover };
    let settings = Settings { failover: rules, ..Settings::fast() };
    assert_eq!(state.apply(Command::SetSettings { settings }), Applied::Changed);
    let reason = "gone".to_owned();
    for (what, wanted) in
        [(NoticeKind::Lost { reason: reason.clone() }, Some(&(B, AppointReason::Silent))), (NoticeKind::Exited { reason }, None)]
    {
        let mut coordinator = Coordinator::new(C, 5, Arc::new(created()), at(7_900));
        coordinator.step(at(8_000), Input::State(Arc::new(state.clone())));
        let mut appointed = Vec::new();
        let mut told = coordinator.step(at(8_100), Input::Notice(Notice { from: A, epoch: Epoch(1), what: what.clone() }));
        for ms in (8_100..8_300).step_by(20) {
            told.extend(coordinator.step(at(ms), Input::Tick { wall_ms: 0 }));
            for (to, ballot) in freezes(&std::mem::take(&mut told)) {
                let answer = Some(Answer::Frozen(Box::new(frozen(ballot))));
                appointed.extend(appointments(&coordinator.step(at(ms), Input::Answered { from: to, ballot, answer })));
            }
        }
        assert_eq!(appointed.first(), wanted, "{what:?}: {}", coordinator.status());
    }
}

fn serving_async() -> ClusterState {
    let mut state = serving();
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
fn who_did_not_reach_the_last_write_of_a_primary_that_is_gone_still_counts() {
    let mut state = serving();
    let mut coordinator = Coordinator::new(B, 5, Arc::new(state.clone()), at(0));
    assert_eq!(state.apply(switchover()), Applied::Changed);
    let (mut appointed, mut gone) = (Vec::new(), false);
    for ms in (0..9_000).step_by(100) {
        let mut outputs = Vec::new();
        if ms == 1000 {
            outputs.extend(coordinator.step(at(ms), Input::State(Arc::new(state.clone()))));
        }
        for member in [A, B, C].into_iter().filter(|member| *member != A || !gone) {
            outputs.extend(coordinator.step(at(ms), Input::Renew { token: ms, renew: Box::new(healthy(member, Epoch(0))) }));
        }
        for read in reads(&outputs) {
            outputs.extend(coordinator.step(at(ms), Input::ReadDone { id: read, ok: true }));
        }
        outputs.extend(coordinator.step(at(ms), Input::Tick { wall_ms: 0 }));
        let demoted = outputs.iter().find_map(|output| match output {
            Output::Send { to: A, order: Order::Demote { ballot, .. } } => Some(*ballot),
            _ => None,
        });
        if let Some(ballot) = demoted {
            gone = true;
            let answer = Some(Answer::Vacated { epoch: Epoch(1), position: Some(position(12)) });
            outputs.extend(coordinator.step(at(ms), Input::Answered { from: A, ballot, answer }));
        }
        for (to, ballot) in freezes(&outputs) {
            let held = FrozenAnswer { position: position(if to == C { 12 } else { 9 }), ..frozen(ballot) };
            let answer = Some(Answer::Frozen(Box::new(held)));
            outputs.extend(coordinator.step(at(ms), Input::Answered { from: to, ballot, answer }));
        }
        appointed.extend(appointments(&outputs));
    }
    assert!(gone, "the old primary was not asked to stop");
    assert_eq!(appointed.first(), Some(&(C, AppointReason::Switchover)), "{}", coordinator.status());
}

/// A server that has ended tells no position; a leader elected after that has never heard one.
#[test]
fn in_async_who_lacks_more_than_allowed_is_refused_whatever_the_dead_primary_tells() {
    let mut state = serving_async();
    let rules = regent_core::settings::Failover { max_lag: 5, ..state.settings.failover.clone() };
    let settings = Settings { failover: rules, ..state.settings.clone() };
    assert_eq!(state.apply(Command::SetSettings { settings }), Applied::Changed);
    for (known, heard, told, wanted) in [
        ("heard by this leader", true, None, "lags by 91, more than max_lag 5"),
        ("told by another", false, Some(position(100)), "lags by 91, more than max_lag 5"),
        ("not at all", false, None, "the last position of the former primary is unknown"),
        ("close enough", false, Some(position(12)), ""),
    ] {
        let mut coordinator = Coordinator::new(C, 5, Arc::new(state.clone()), at(0));
        let mut appointed = Vec::new();
        for ms in (0..12_000).step_by(100) {
            let mut outputs = coordinator.step(at(ms), Input::Tick { wall_ms: 0 });
            for member in [A, B, C] {
                let mut renew = Box::new(healthy(member, Epoch(0)));
                renew.report.primary_held = told.clone().filter(|_| member != A);
                if member == A {
                    let lives = heard && ms < 1000;
                    // When it starts again it tells less until all is replayed.
                    renew.report.position = if lives { Some(position(100)) } else { (heard && ms > 2000).then(|| position(11)) };
                    renew.report.vacated = if lives { Epoch(0) } else { Epoch(1) };
                    (renew.lease_for, renew.report.server) = (None, ServerStatus::Starting);
                }
                outputs.extend(coordinator.step(at(ms), Input::Renew { token: ms, renew }));
            }
            for (to, ballot) in freezes(&outputs) {
                let answer = Some(Answer::Frozen(Box::new(frozen(ballot))));
                outputs.extend(coordinator.step(at(ms), Input::Answered { from: to, ballot, answer }));
            }
            appointed.extend(appointments(&outputs));
        }
        assert_eq!(appointed.is_empty(), !wanted.is_empty(), "{known}: {appointed:?}");
        assert!(coordinator.status().contains(wanted), "{known}: {}", coordinator.status());
    }
}

/// A long change of a table ends just before the primary dies: both replicas have it, and apply it still.
#[test]
fn replicas_that_still_apply_are_asked_again_and_appointed_when_they_are_done() {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving()), at(0));
    let mut appointed = Vec::new();
    for ms in (0..9_000).step_by(100) {
        let mut outputs = coordinator.step(at(ms), Input::Tick { wall_ms: 0 });
        for member in [B, C] {
            outputs.extend(coordinator.step(at(ms), Input::Renew { token: ms, renew: Box::new(healthy(member, Epoch(0))) }));
        }
        let unfit = (ms < 7_000).then_some(Unfit::Applies);
        for (to, ballot) in freezes(&outputs) {
            let answer = Some(Answer::Frozen(Box::new(FrozenAnswer { unfit: unfit.clone(), ..frozen(ballot) })));
            outputs.extend(coordinator.step(at(ms), Input::Answered { from: to, ballot, answer }));
        }
        assert!(unfit.is_none() || appointments(&outputs).is_empty(), "it would be killed before it serves");
        appointed.extend(appointments(&outputs));
    }
    assert!(!appointed.is_empty(), "{}", coordinator.status());
}

/// MariaDB: a primary of long ago is primary again, and somebody who was away ever since holds what it wrote then and nobody kept.
#[test]
fn what_a_member_holds_of_an_older_reign_of_the_primary_is_waited_for_by_nobody() {
    let appoints = |received: Option<Epoch>| {
        let mut coordinator = Coordinator::new(C, 5, Arc::new(serving()), at(0));
        let mut appointed = Vec::new();
        for ms in (0..12_000).step_by(100) {
            let mut outputs = coordinator.step(at(ms), Input::Tick { wall_ms: 0 });
            for member in [B, C] {
                let renew = Box::new(healthy(member, Epoch(0)));
                outputs.extend(coordinator.step(at(ms), Input::Renew { token: ms, renew }));
            }
            for (to, ballot) in freezes(&outputs) {
                let away = FrozenAnswer {
                    position: position(12),
                    unfit: Some(Unfit::For("must be recloned".to_owned())),
                    received,
                    ..frozen(ballot)
                };
                let answer = Some(Answer::Frozen(Box::new(if to == C { away } else { frozen(ballot) })));
                outputs.extend(coordinator.step(at(ms), Input::Answered { from: to, ballot, answer }));
            }
            appointed.extend(appointments(&outputs).into_iter().map(|(member, _)| member));
        }
        appointed.first().copied()
    };
    assert_eq!(appoints(Some(Epoch(0))), Some(B));
    assert_eq!(appoints(Some(Epoch(1))), None, "it may have been acknowledged");
    assert_eq!(appoints(None), None, "an older agent does not say");
}

/// MariaDB after an upgrade that was taken back on one member.
#[test]
fn a_server_that_is_older_than_its_system_tables_is_appointed_only_where_nobody_else_can_be() {
    let appoints = |held: u64| {
        let mut coordinator = Coordinator::new(C, 5, Arc::new(serving()), at(0));
        let mut appointed = Vec::new();
        for ms in (0..20_000).step_by(100) {
            let mut outputs = coordinator.step(at(ms), Input::Tick { wall_ms: 0 });
            for member in [B, C] {
                let renew = Box::new(healthy(member, Epoch(0)));
                outputs.extend(coordinator.step(at(ms), Input::Renew { token: ms, renew }));
            }
            for (to, ballot) in freezes(&outputs) {
                let older = FrozenAnswer { position: position(held), unfit: Some(Unfit::Older), ..frozen(ballot) };
                let answer = Some(Answer::Frozen(Box::new(if to == B { older } else { frozen(ballot) })));
                outputs.extend(coordinator.step(at(ms), Input::Answered { from: to, ballot, answer }));
            }
            appointed.extend(appointments(&outputs).into_iter().map(|(member, _)| (member, ms >= 10_000)));
        }
        appointed.first().copied()
    };
    assert_eq!(appoints(9), Some((C, false)));
    assert_eq!(appoints(12), Some((B, true)), "it alone has what was acknowledged last");
}

/// Acknowledged once is held for good: whoever says later that it holds less has lost it (a person had the server throw its relay logs away).
#[test]
fn who_holds_less_than_it_said_before_is_not_appointed_and_what_it_held_counts_on() {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving()), at(0));
    let mut b_was_asked = false;
    for ms in (0..12_000).step_by(100) {
        let mut outputs = coordinator.step(at(ms), Input::Tick { wall_ms: 0 });
        for member in [B, C] {
            outputs.extend(coordinator.step(at(ms), Input::Renew { token: ms, renew: Box::new(healthy(member, Epoch(0))) }));
        }
        for (to, ballot) in freezes(&outputs) {
            let first = to == B && !b_was_asked;
            b_was_asked |= to == B;
            let (held, unfit) = if first { (12, Some(Unfit::Applies)) } else { (9, None) };
            let answer = FrozenAnswer { position: position(held), unfit, ..frozen(ballot) };
            let answer = Some(Answer::Frozen(Box::new(answer)));
            outputs.extend(coordinator.step(at(ms), Input::Answered { from: to, ballot, answer }));
        }
        assert_eq!(appointments(&outputs), [], "both lack what B acknowledged");
    }
    assert!(coordinator.status().contains("no member can be promoted"), "{}", coordinator.status());
}

/// Writes would stop for as long as the switchover has, and go on where they were.
#[test]
fn nobody_switches_over_to_a_replica_that_is_far_behind_in_applying() {
    let mut coordinator = Coordinator::new(C, 5, Arc::new(serving()), at(0));
    let mut obstacle = |ms: u64, lag_ms: u64| {
        coordinator.step(at(ms), Input::Tick { wall_ms: 0 });
        for member in [A, B, C] {
            let mut renew = Box::new(healthy(member, Epoch(0)));
            renew.report.lag_ms = Some(lag_ms);
            coordinator.step(at(ms), Input::Renew { token: ms, renew });
        }
        coordinator.switchover_obstacle(at(ms), Some(B))
    };
    assert_eq!(obstacle(100, 0), None);
    assert_eq!(obstacle(200, 3_600_000), None, "the first write after a long pause");
    assert!(obstacle(300, 40_000).is_some_and(|why| why.contains("40 s behind")));
    assert_eq!(obstacle(400, 10), None);
}

/// Found by the simulation: leader and primary were one member, whose server had just ended; order and refusal followed each other
/// without any time between them, and its agent heard nobody else.
#[test]
fn a_primary_that_refuses_to_hand_over_is_not_asked_again_at_once() {
    let mut coordinator = Coordinator::new(A, 5, Arc::new(serving()), at(0));
    let demoted = |outputs: Vec<Output>| {
        outputs.into_iter().find_map(|output| match output {
            Output::Send { order: Order::Demote { ballot, .. }, .. } => Some(ballot),
            _ => None,
        })
    };
    let mut leaves = |ms: u64| {
        let renewals = [B, C, A].map(|member| {
            let mut renew = Box::new(healthy(member, Epoch(0)));
            renew.report.leaving = member == A;
            coordinator.step(at(ms), Input::Renew { token: ms, renew })
        });
        let ballot = demoted(renewals.into_iter().flatten().collect())?;
        let answer = Some(Answer::Refused { reason: "does not serve".to_owned() });
        Some(demoted(coordinator.step(at(ms), Input::Answered { from: A, ballot, answer })).is_some())
    };
    assert_eq!(leaves(100), Some(false), "asked, and not again upon the refusal");
    assert_eq!(leaves(150), None);
    assert_eq!(leaves(400), Some(false), "asked again a little later");
}

fn switchover() -> Command {
    Command::RequestSwitchover { epoch: Epoch(1), to: None, allow_data_loss: false, reason: "asked".to_owned() }
}

fn healthy(from: MemberId, vacated: Epoch) -> Renew {
    let replica = from != A;
    let receiver = replica.then_some(Receiver { connected: true, silent_ms: 0, receives: false });
    let role = if replica { Role::Replica } else { Role::Primary };
    let position = Some(position(if replica { 9 } else { 12 }));
    let report =
        Report { server: ServerStatus::Running, role, receiver, epoch: Epoch(1), vacated, position, ..Report::default() };
    let lease_for = (from == A && vacated == Epoch(0)).then_some(Epoch(1));
    Renew { from, incarnation: 1, request: 1, nonce: Some(NONCE), lease_for, report }
}

pub(super) fn freezes(outputs: &[Output]) -> BTreeMap<MemberId, Ballot> {
    let freeze = |output: &Output| match output {
        Output::Send { to, order: Order::Freeze { ballot, .. } } => Some((*to, *ballot)),
        _ => None,
    };
    outputs.iter().filter_map(freeze).collect()
}

fn proposals(outputs: &[Output]) -> impl Iterator<Item = &Command> {
    outputs.iter().filter_map(|output| if let Output::Propose { proposal, .. } = output { Some(&**proposal) } else { None })
}

pub(super) fn appointments(outputs: &[Output]) -> Vec<(MemberId, AppointReason)> {
    let appoint = |output: &Output| match output {
        Output::Propose { proposal, .. } => match &**proposal {
            Command::Appoint(appointment) => Some((appointment.member, appointment.reason)),
            _ => None,
        },
        _ => None,
    };
    outputs.iter().filter_map(appoint).collect()
}
