//! Standby clusters: no member may ever write before the source server has stopped writes.

use std::collections::BTreeMap;
use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::message::{AckedWrites, Answer, FrozenAnswer, Ineligible, Order, Receiver, Renew, Report, Role, ServerStatus};
use regent_core::settings::Settings;
use regent_core::state::{
    Applied, ClusterIdentity, ClusterState, Command, HandedOver, HistoryEntry, MemberInfo, Phase, PromotionDecision,
    PromotionReason, Rejection, SyncMode, Tags,
};
use regent_core::{EngineKind, Epoch, MemberId, Position};

use crate::support::{A, B, C, clock_at, member_info, position, promotion};

const SOURCE: MemberId = MemberId::SOURCE;

pub(crate) fn standby() -> ClusterState {
    let members: BTreeMap<MemberId, MemberInfo> = [A, B, C].into_iter().map(|id| (id, member_info(Tags::default()))).collect();
    let created = ClusterIdentity { name: "t".to_owned(), cluster_id: "t".to_owned(), generation: 1, engine: EngineKind::Mysql };
    let mut state = ClusterState::default();
    assert_eq!(state.apply(Command::CreateStandby { created, settings: Settings::fast(), members }), Applied::Changed);
    state
}

fn source_fenced(count: u64) -> ClusterState {
    let mut state = standby();
    let vacate =
        Command::Vacate { member: SOURCE, epoch: Epoch(1), reason: "take-over".to_owned(), position: Some(position(count)) };
    assert_eq!(state.apply(vacate), Applied::Changed);
    state
}

/// A report from `from`, which has `count` transactions, or no data if `empty`. It requests no lease, because the primary here is
/// the source server, which holds none.
fn report_input(from: MemberId, count: u64, empty: bool) -> Input {
    renew_input(from, report(from, count, empty))
}

pub(crate) fn renew_input(from: MemberId, report: Report) -> Input {
    Input::Renew { token: 1, renew: Box::new(Renew { from, incarnation: 1, request: 1, nonce: None, lease_for: None, report }) }
}

pub(crate) fn report(from: MemberId, count: u64, empty: bool) -> Report {
    Report {
        server: if empty { ServerStatus::Stopped } else { ServerStatus::Running },
        role: if from == SOURCE {
            Role::Primary
        } else if empty {
            Role::Detached
        } else {
            Role::Replica
        },
        epoch: Epoch(1),
        position: (!empty).then(|| position(count)),
        receiver: (from != SOURCE && !empty).then_some(Receiver { connected: true, silent_ms: 0, receives: false }),
        empty,
        ..Report::default()
    }
}

/// Requests a forced cutover, and returns the coordinator, the state and the outputs. `heard_ms` is how long ago the members
/// heard from the source, or `None` if they are disconnected.
fn force_cutover(
    mut state: ClusterState,
    source: Option<ServerStatus>,
    heard_ms: Option<u64>,
) -> (Coordinator, ClusterState, Vec<Output>) {
    let mut coordinator = Coordinator::new(A, 1, Arc::new(state.clone()), clock_at(0));
    for id in [A, B, C] {
        let silent_ms = heard_ms.unwrap_or_default();
        let receiver = Some(Receiver { connected: heard_ms.is_some(), silent_ms, receives: false });
        coordinator.step(clock_at(1), renew_input(id, Report { receiver, ..report(id, 8, false) }));
    }
    if let Some(server) = source {
        coordinator.step(clock_at(1), renew_input(SOURCE, Report { server, ..report(SOURCE, 9, false) }));
    }
    let request = Command::RequestSwitchover { epoch: state.epoch, to: None, allow_data_loss: true, reason: "lost".to_owned() };
    assert_eq!(state.apply(request), Applied::Changed);
    let outputs = coordinator.step(clock_at(2), Input::State(Arc::new(state.clone())));
    (coordinator, state, outputs)
}

pub(crate) fn position_answer(ballot: regent_core::Ballot, epoch: Epoch, count: u64) -> Option<Answer> {
    Some(Answer::Frozen(Box::new(FrozenAnswer {
        ballot,
        epoch,
        position: position(count),
        origin: String::new(),
        unfit: None,
        memory: AckedWrites::Whole,
        received: None,
        life: None,
        lives: None,
        lease_request: None,
    })))
}

pub(crate) fn orders(outputs: &[Output]) -> Vec<(MemberId, Order)> {
    let order = |output: &Output| match output {
        Output::Send { to, order } => Some((*to, order.clone())),
        _ => None,
    };
    outputs.iter().filter_map(order).collect()
}

pub(crate) fn first_proposal(outputs: &[Output]) -> Option<(u64, Command)> {
    outputs.iter().find_map(|output| match output {
        Output::Propose { id, proposal } => Some((*id, (**proposal).clone())),
        _ => None,
    })
}

#[test]
fn no_member_is_promoted_while_the_source_may_write() {
    let mut state = standby();
    let refused = state.apply(Command::Appoint(promotion(&state, A, 9, &[B])));
    assert!(matches!(refused, Applied::Rejected(Rejection::UnsafeSync(_))), "{refused}");
    assert!(state.is_standby() && state.sync.mode == SyncMode::Outside);
}

#[test]
fn cutover_candidate_must_have_the_final_position_of_the_source() {
    let mut state = source_fenced(9);
    let refused = state.apply(Command::Appoint(promotion(&state, A, 8, &[B])));
    assert!(matches!(refused, Applied::Rejected(Rejection::BelowFloor(_))), "{refused}");
    assert_eq!(state.apply(Command::Appoint(promotion(&state, A, 9, &[B, C]))), Applied::Changed);
    assert_eq!((state.sync.mode, state.sync.required_acks, state.epoch), (SyncMode::Sync, 1, Epoch(2)));
}

#[test]
fn promotion_decided_for_an_abandoned_cutover_is_rejected() {
    let mut state = source_fenced(9);
    let late = promotion(&state, A, 9, &[B]);
    let rollback = PromotionDecision { member: SOURCE, ..promotion(&state, A, 9, &[]) };
    assert_eq!(state.apply(Command::Appoint(rollback)), Applied::Changed);
    assert!(matches!(state.apply(Command::Appoint(late)), Applied::Rejected(Rejection::StaleEpoch { .. })));
    let again = state.apply(Command::Appoint(promotion(&state, A, 9, &[B])));
    assert!(matches!(again, Applied::Rejected(Rejection::UnsafeSync(_))), "{again}");
}

#[test]
fn cluster_with_its_own_primary_never_promotes_an_external_server() {
    let mut state = crate::support::serving_cluster();
    let rollback = PromotionDecision { member: SOURCE, ..promotion(&state, A, 9, &[]) };
    assert!(matches!(state.apply(Command::Appoint(rollback)), Applied::Rejected(Rejection::NoSuchMember(_))));
}

#[test]
fn unreachable_source_never_triggers_a_failover() {
    let mut coordinator = Coordinator::new(A, 1, Arc::new(standby()), clock_at(0));
    for now in (0..60_000).step_by(100) {
        for id in [A, B, C] {
            let outputs = coordinator.step(clock_at(now), report_input(id, 9, false));
            assert!(first_proposal(&outputs).is_none(), "{outputs:?}");
            let forbidden = |order: &(MemberId, Order)| {
                matches!(order.1, Order::Promote { .. } | Order::Freeze { .. } | Order::Initialise { .. })
            };
            assert!(!orders(&outputs).iter().any(|order| forbidden(order) && order.0 != SOURCE), "{outputs:?}");
        }
    }
}

#[test]
fn first_member_clones_the_source_and_the_others_clone_the_first() {
    let mut coordinator = Coordinator::new(A, 1, Arc::new(standby()), clock_at(0));
    let donors = |outputs: &[Output]| -> Vec<(MemberId, Option<MemberId>)> {
        let follow = |(to, order): (MemberId, Order)| match order {
            Order::Follow { donor, .. } => Some((to, donor)),
            _ => None,
        };
        orders(outputs).into_iter().filter_map(follow).collect()
    };
    let mut all = Vec::new();
    for id in [A, B, C, SOURCE] {
        all.extend(donors(&coordinator.step(clock_at(1), report_input(id, 9, id != SOURCE))));
    }
    assert_eq!(all, [(A, None)], "only one member clones the source");
    let mut all = donors(&coordinator.step(clock_at(2), report_input(A, 9, false)));
    all.extend(donors(&coordinator.step(clock_at(3), report_input(B, 9, true))));
    assert_eq!(all, [(B, Some(A)), (C, Some(A))]);
}

#[test]
fn cutover_promotes_a_caught_up_member_or_rolls_back_on_timeout() {
    for count in [9, 8] {
        let mut state = standby();
        let mut coordinator = Coordinator::new(A, 1, Arc::new(state.clone()), clock_at(0));
        for id in [A, B, C, SOURCE] {
            coordinator.step(clock_at(1), report_input(id, 9, false));
        }
        let request =
            Command::RequestSwitchover { epoch: Epoch(1), to: None, allow_data_loss: false, reason: "asked".to_owned() };
        assert_eq!(state.apply(request), Applied::Changed);
        let initial = orders(&coordinator.step(clock_at(2), Input::State(Arc::new(state.clone()))));
        let [(SOURCE, Order::Demote { ballot, epoch })] = initial.as_slice() else { panic!("{initial:?}") };
        let position = position(9);
        let vacate =
            Command::Vacate { member: SOURCE, epoch: *epoch, reason: "take-over".to_owned(), position: Some(position.clone()) };
        assert_eq!(state.apply(vacate), Applied::Changed);
        assert!(orders(&coordinator.step(clock_at(3), Input::State(Arc::new(state.clone())))).is_empty());
        let answer = Some(Answer::Vacated { epoch: *epoch, position: Some(position.clone()) });
        let sent = orders(&coordinator.step(clock_at(4), Input::Answered { from: SOURCE, ballot: *ballot, answer }));
        let reaches = |order: &Order| matches!(order, Order::Freeze { reach: Some(reach), .. } if *reach == position);
        assert!(sent.len() == 3 && sent.iter().all(|(_, order)| reaches(order)), "{sent:?}");
        let mut last = Vec::new();
        for from in [A, B, C] {
            last = coordinator
                .step(clock_at(5), Input::Answered { from, ballot: *ballot, answer: position_answer(*ballot, *epoch, count) });
        }
        if count < 9 {
            assert!(first_proposal(&last).is_none());
            last = coordinator.step(clock_at(7000), Input::Tick { wall_ms: 0 });
        }
        let Some((_, Command::Appoint(decision))) = first_proposal(&last) else { panic!("{last:?}") };
        let expected = if count == 9 { A } else { SOURCE };
        assert_eq!(decision.member, expected);
        assert_eq!(state.apply(Command::Appoint(decision)), Applied::Changed);
        assert_eq!(state.primary.as_ref().map(|primary| primary.phase.clone()), Some(Phase::Appointed));
    }
}

#[test]
fn cutover_is_blocked_until_the_operator_has_fenced_the_source() {
    let obstacle = |problem: &str| {
        let mut coordinator = Coordinator::new(A, 1, Arc::new(standby()), clock_at(0));
        for id in [A, B, C] {
            coordinator.step(clock_at(1), report_input(id, 9, false));
        }
        coordinator.step(clock_at(1), renew_input(SOURCE, Report { trouble: problem.to_owned(), ..report(SOURCE, 9, false) }));
        coordinator.switchover_obstacle(clock_at(2), None)
    };
    assert_eq!(obstacle("close it").as_deref(), Some("close it"));
    assert_eq!(obstacle(""), None);
}

#[test]
fn forced_cutover_requires_that_the_source_shows_no_sign_of_life() {
    use ServerStatus::{Running, Stopped, Unhealthy, Unknown};
    let freezes = |source, heard_ms| {
        let (_, _, outputs) = force_cutover(standby(), source, heard_ms);
        orders(&outputs).iter().any(|(_, order)| matches!(order, Order::Freeze { .. }))
    };
    assert!(freezes(Some(Stopped), None));
    assert!(freezes(Some(Stopped), Some(6000)), "a stale connection to a failed host does not block cutover");
    for (source, heard_ms) in
        [(None, None), (Some(Unknown), None), (Some(Unhealthy), None), (Some(Running), None), (Some(Stopped), Some(1000))]
    {
        assert!(!freezes(source, heard_ms), "{source:?}, last contact: {heard_ms:?}");
    }
}

#[test]
fn source_that_died_during_a_cutover_can_be_declared_lost() {
    let mut state = source_fenced(9);
    let rollback = PromotionDecision { member: SOURCE, ..promotion(&state, A, 9, &[]) };
    assert_eq!(state.apply(Command::Appoint(rollback)), Applied::Changed);
    // The source dies after the cutover was rolled back (first case), or while it is fenced (second case). In both cases, no
    // member has reached the source's final position.
    for state in [state, source_fenced(9)] {
        let (mut coordinator, mut state, outputs) = force_cutover(state, Some(ServerStatus::Stopped), None);
        let sent = orders(&outputs);
        let Some((_, Order::Freeze { ballot, epoch, reach: None, .. })) = sent.first() else { panic!("{sent:?}") };
        let mut last = Vec::new();
        for from in [A, B, C] {
            last = coordinator
                .step(clock_at(5), Input::Answered { from, ballot: *ballot, answer: position_answer(*ballot, *epoch, 8) });
        }
        let Some((_, Command::Appoint(decision))) = first_proposal(&last) else { panic!("{last:?}") };
        assert!(decision.forced && !decision.member.is_source());
        assert_eq!(state.apply(Command::Appoint(decision)), Applied::Changed);
        assert!(state.is_source_lost(), "the source is marked lost, to be fenced when it returns");
    }
}

#[test]
fn forced_cutover_waits_for_the_most_advanced_member_to_apply() {
    let (mut coordinator, _, outputs) = force_cutover(standby(), Some(ServerStatus::Stopped), None);
    let Some((_, Order::Freeze { ballot, epoch, .. })) = orders(&outputs).pop() else { panic!("{outputs:?}") };
    let applies = || Some(Ineligible::Applies);
    let replies = [(5, A, 8, None), (5, B, 9, applies()), (5, C, 8, None), (600, B, 9, applies()), (700, B, 9, None)];
    let selected = replies.map(|(ms, from, count, unfit)| {
        let frozen = FrozenAnswer { epoch, position: position(count), unfit, ..crate::support::frozen_answer(ballot) };
        match first_proposal(
            &coordinator.step(clock_at(ms), Input::Answered { from, ballot, answer: Some(Answer::Frozen(Box::new(frozen))) }),
        ) {
            Some((_, Command::Appoint(decision))) => Some(decision.member),
            _ => None,
        }
    });
    assert_eq!(selected, [None, None, None, None, Some(B)]);
}

/// The primary site hands over to the other site once its own replicas have all writes. A rollback resumes at the same position.
#[test]
fn write_authority_is_handed_over_only_after_local_writes_have_stopped() {
    let mut state = crate::support::serving_cluster();
    let successor = || "b".to_owned();
    let transfer = |number| HandedOver { heir: successor(), held: position(number) };
    let hand_over_at = |state: &ClusterState, number| Command::HandOver {
        epoch: state.epoch,
        to: transfer(number),
        at_ms: 0,
        phases_ms: BTreeMap::new(),
    };
    let early = hand_over_at(&state, 9);
    assert!(matches!(state.apply(early), Applied::Rejected(Rejection::UnsafeSync(_))), "the primary still accepts writes");
    assert_eq!(state.apply(Command::RequestHandOver { epoch: state.epoch, heir: successor() }), Applied::Changed);

    let mut coordinator = Coordinator::new(B, 1, Arc::new(state.clone()), clock_at(0));
    let report_of = |id: MemberId, state: &ClusterState| {
        let role = if id == A { Role::Primary } else { Role::Replica };
        renew_input(id, Report { role, epoch: state.epoch, ..report(id, 9, false) })
    };
    let mut initial = Vec::new();
    for id in [A, B, C] {
        initial.extend(orders(&coordinator.step(clock_at(1), report_of(id, &state))));
    }
    let Some((A, Order::Demote { ballot, epoch })) =
        initial.iter().find(|(_, order)| matches!(order, Order::Demote { .. })).cloned()
    else {
        panic!("{initial:?}")
    };
    let answer = Some(Answer::Vacated { epoch, position: Some(position(9)) });
    let mut last = coordinator.step(clock_at(2), Input::Answered { from: A, ballot, answer });
    for from in [B, C] {
        last.extend(coordinator.step(clock_at(3), Input::Answered { from, ballot, answer: position_answer(ballot, epoch, 9) }));
    }
    let Some((_, vacate @ Command::Vacate { member: A, .. })) = first_proposal(&last) else { panic!("{last:?}") };
    assert_eq!(state.apply(vacate), Applied::Changed);
    let last = coordinator.step(clock_at(4), Input::State(Arc::new(state.clone())));
    let Some((_, command @ Command::HandOver { .. })) = first_proposal(&last) else { panic!("{last:?}") };
    assert_eq!(state.apply(command), Applied::Changed);
    assert!(state.is_standby() && state.sync.mode == SyncMode::Outside);
    assert!(matches!(state.apply(Command::Appoint(promotion(&state, A, 9, &[B]))), Applied::Rejected(_)));

    // A repeated hand-over starts another epoch, so requests for the previous epoch are rejected.
    let before = state.epoch;
    let again = hand_over_at(&state, 9);
    assert_eq!(state.apply(again), Applied::Changed);
    let rollback = |epoch| Command::Vacate { member: SOURCE, epoch, reason: String::new(), position: Some(position(9)) };
    assert!(matches!(state.apply(rollback(before)), Applied::Rejected(Rejection::StaleEpoch { .. })));
    assert_eq!(state.apply(rollback(state.epoch)), Applied::Changed);
    let too_late = hand_over_at(&state, 9);
    assert!(matches!(state.apply(too_late), Applied::Rejected(_)), "a local member is about to be promoted");
    assert_eq!(state.apply(Command::Appoint(promotion(&state, B, 9, &[A, C]))), Applied::Changed);
}

pub(crate) fn declare_lost(state: &mut ClusterState) {
    let forced = PromotionDecision { forced: true, reason: PromotionReason::Forced, ..promotion(state, A, 9, &[B]) };
    assert_eq!(state.apply(Command::Appoint(forced)), Applied::Changed);
    assert!(state.is_source_lost());
}

fn hand_over(state: &mut ClusterState) {
    let (epoch, held) = (state.epoch, position(9));
    let member = state.primary.as_ref().expect("a primary").member;
    let vacate = Command::Vacate { member, epoch, reason: String::new(), position: Some(held.clone()) };
    assert_eq!(state.apply(vacate), Applied::Changed);
    let to = HandedOver { heir: "b".to_owned(), held };
    assert_eq!(state.apply(Command::HandOver { epoch, to, at_ms: 0, phases_ms: BTreeMap::new() }), Applied::Changed);
}

fn is_handed_over(state: &ClusterState) -> bool {
    state.primary.as_ref().is_some_and(|primary| primary.handed_over.is_some())
}

/// If automatic fencing continued, this cluster would fence the other site even after a later cutover back to that site. Newer
/// writes would then be lost.
#[test]
fn confirming_a_forced_cutover_ends_automatic_fencing_of_the_lost_site() {
    let mut state = standby();
    declare_lost(&mut state);
    let late = Command::Settle { epoch: Epoch(state.epoch.0 - 1) };
    assert!(matches!(state.apply(late), Applied::Rejected(Rejection::StaleEpoch { .. })));
    assert_eq!(state.apply(Command::Settle { epoch: state.epoch }), Applied::Changed);
    assert!(!state.is_source_lost());
    assert_eq!(state.apply(Command::Appoint(promotion(&state, B, 9, &[A, C]))), Applied::Changed);
    assert!(!state.is_source_lost(), "a failover does not mark the source as lost");
    hand_over(&mut state);
    declare_lost(&mut state);
}

#[test]
fn site_handover_state_survives_a_rolled_back_cutover_until_the_settle_command() {
    let mut state = crate::support::serving_cluster();
    hand_over(&mut state);
    let (epoch, reason) = (state.epoch, String::new());
    assert_eq!(state.apply(Command::Vacate { member: SOURCE, epoch, reason, position: Some(position(9)) }), Applied::Changed);
    let rollback = PromotionDecision { member: SOURCE, ..promotion(&state, A, 9, &[]) };
    assert_eq!(state.apply(Command::Appoint(rollback)), Applied::Changed);
    assert!(state.is_standby() && is_handed_over(&state), "the handover can still be rolled back");
    assert_eq!(state.apply(Command::Settle { epoch: state.epoch }), Applied::Changed);
    assert!(state.is_standby() && !is_handed_over(&state));
    assert_eq!(state.apply(Command::Settle { epoch: state.epoch }), Applied::Unchanged);
}

/// Under any sequence of commands, a member is promoted only after the source has stopped writes, and only if it has the source's
/// final position.
#[test]
fn no_command_sequence_promotes_a_member_while_the_source_may_write() {
    let mut random = 7_u64;
    let mut draw = |below: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };
    let (mut cutovers, mut rollbacks) = (0, 0);
    for _ in 0..2000 {
        let mut state = standby();
        for _ in 0..30 {
            let last = match state.primary.as_ref().map(|primary| &primary.phase) {
                Some(Phase::Vacated { position, .. }) => position.clone(),
                _ => None,
            };
            let epoch = Epoch(state.epoch.0.saturating_sub(draw(2)));
            let member = MemberId(draw(4));
            let count = draw(12);
            let command = match draw(7) {
                0 | 1 => Command::Appoint(PromotionDecision { epoch, ..promotion(&state, member, count, &[B]) }),
                2 => Command::Vacate { member, epoch, reason: String::new(), position: (count > 3).then(|| position(count)) },
                3 => Command::Serving { member, epoch, phases_ms: BTreeMap::new() },
                4 => Command::RemoveMember { id: member },
                5 => Command::RequestSwitchover { epoch, to: None, allow_data_loss: false, reason: String::new() },
                _ if draw(9) == 0 => Command::GoOnAlone { member: A },
                _ => Command::Pause { paused: count > 5 },
            };
            let changed = state.apply(command.clone()) == Applied::Changed;
            if let Command::Appoint(new) = command
                && changed
            {
                rollbacks += u32::from(new.member.is_source());
                if !new.member.is_source() {
                    assert!(
                        last.is_some_and(|last| new.floor.contains(&last)),
                        "{} was promoted while the source may write",
                        new.member
                    );
                    cutovers += 1;
                    break;
                }
            }
            assert!(state.is_standby());
        }
    }
    assert!(cutovers > 100 && rollbacks > 100, "only {cutovers} cutovers and {rollbacks} rollbacks");
}

/// This is how the surviving site fences one that returns.
#[test]
fn site_without_a_replica_hands_over() {
    for mode in [SyncMode::Sync, SyncMode::Async, SyncMode::Degraded] {
        let mut state = crate::support::serving_cluster();
        (state.sync.mode, state.sync.required_acks) = (mode, 0);
        state.sync.members.clear();
        let mut coordinator = Coordinator::new(A, 1, Arc::new(state.clone()), clock_at(0));
        coordinator.step(clock_at(1), Input::Renew { token: 1, renew: crate::support::renew(A, false) });
        assert_eq!(state.apply(Command::RequestHandOver { epoch: Epoch(1), heir: "other".to_owned() }), Applied::Changed);
        let sent = orders(&coordinator.step(clock_at(2), Input::State(Arc::new(state.clone()))));
        let [(A, Order::Demote { ballot, epoch })] = sent[..] else { panic!("{mode:?}: {sent:?}") };
        let answer = Some(Answer::Vacated { epoch, position: Some(position(9)) });
        let (_, vacate) = first_proposal(&coordinator.step(clock_at(3), Input::Answered { from: A, ballot, answer })).unwrap();
        assert_eq!(state.apply(vacate), Applied::Changed);
        let mut outputs = coordinator.step(clock_at(4), Input::State(Arc::new(state.clone())));
        outputs.extend(coordinator.step(clock_at(3000), Input::Tick { wall_ms: 0 }));
        state.apply(first_proposal(&outputs).unwrap_or_else(|| panic!("{mode:?}: {outputs:?}")).1);
        assert!(is_handed_over(&state), "{mode:?}");
    }
}

#[test]
fn late_report_on_the_source_is_dropped_after_the_cutover() {
    let mut coordinator = Coordinator::new(A, 1, Arc::new(crate::support::serving_cluster()), clock_at(0));
    for id in [B, SOURCE] {
        coordinator.step(clock_at(1), report_input(id, 9, false));
    }
    assert_eq!(coordinator.reports(clock_at(2)).map(|(id, ..)| id).collect::<Vec<_>>(), [B]);
}

#[test]
fn forced_cutover_counts_what_another_member_has_beyond_the_promoted_one() {
    let (mut coordinator, _, outputs) = force_cutover(standby(), Some(ServerStatus::Stopped), None);
    let Some((_, Order::Freeze { ballot, epoch, .. })) = orders(&outputs).pop() else { panic!("{outputs:?}") };
    coordinator.step(clock_at(3), report_input(C, 50, false));
    let mut outputs = Vec::new();
    for (from, answer) in [
        (C, Some(Answer::Refused { reason: "busy".to_owned() })),
        (A, position_answer(ballot, epoch, 8)),
        (B, position_answer(ballot, epoch, 8)),
    ] {
        outputs.extend(coordinator.step(clock_at(4), Input::Answered { from, ballot, answer }));
    }
    outputs.extend(coordinator.step(clock_at(9000), Input::Tick { wall_ms: 0 }));
    let Some((_, Command::Appoint(decision))) = first_proposal(&outputs) else { panic!("{outputs:?}") };
    assert_eq!(decision.lost, 42);
}

#[test]
fn status_offers_a_cutover_only_while_a_member_can_be_promoted() {
    let mut coordinator = Coordinator::new(A, 1, Arc::new(standby()), clock_at(0));
    coordinator.step(clock_at(1), report_input(SOURCE, 9, false));
    for id in [A, B, C] {
        coordinator.step(clock_at(1), renew_input(id, Report { wants_reclone: true, ..report(id, 8, false) }));
    }
    coordinator.step(clock_at(2), Input::Tick { wall_ms: 0 });
    assert_eq!(coordinator.status(), "standby of the source server: no member is ready for a cutover");

    coordinator.step(clock_at(3), report_input(B, 9, false));
    coordinator.step(clock_at(4), Input::Tick { wall_ms: 0 });
    assert_eq!(coordinator.status(), "standby of the source server: regentctl cutover promotes this cluster");
}

/// Forces a promotion `wait_ms` after the primary's last report. The members lack 2 of its transactions.
fn forced_promotion_after(mut state: ClusterState, wait_ms: u64) -> HistoryEntry {
    let primary = state.primary.as_ref().expect("a primary").member;
    state.paused = true;
    let mut coordinator = Coordinator::new(B, 1, Arc::new(state.clone()), clock_at(0));
    coordinator.step(clock_at(0), report_input(primary, 4, false));
    coordinator.step(clock_at(1000), report_input(primary, 9, false));
    let now = clock_at(1000 + wait_ms);
    coordinator.step(now, report_input(SOURCE, 0, true));
    let request = Command::RequestSwitchover { epoch: state.epoch, to: Some(B), allow_data_loss: true, reason: String::new() };
    assert_eq!(state.apply(request), Applied::Changed);
    let mut outputs = coordinator.step(now, Input::State(Arc::new(state.clone())));
    for (from, order) in orders(&outputs) {
        let Order::Freeze { ballot, epoch, .. } = order else { continue };
        outputs.extend(coordinator.step(now, Input::Answered { from, ballot, answer: position_answer(ballot, epoch, 7) }));
    }
    assert_eq!(state.apply(first_proposal(&outputs).unwrap_or_else(|| panic!("{outputs:?}")).1), Applied::Changed);
    state.last_promotion().expect("a promotion").clone()
}

#[test]
fn estimated_loss_does_not_grow_while_the_operator_decides() {
    let lost_after = |wait_ms| forced_promotion_after(crate::support::serving_cluster(), wait_ms).lost;
    assert!(lost_after(60_000) > 2);
    assert_eq!(lost_after(600_000), lost_after(60_000));
}

#[test]
fn loss_of_a_forced_cutover_is_a_minimum() {
    let promotion = forced_promotion_after(standby(), 60_000);
    assert_eq!((promotion.lost, promotion.has_uncounted_loss()), (2, true));
}

#[test]
fn forced_cutover_prefers_a_member_that_replicated_to_a_diverged_one() {
    let (mut coordinator, _, outputs) = force_cutover(standby(), Some(ServerStatus::Stopped), None);
    let Some((_, Order::Freeze { ballot, epoch, .. })) = orders(&outputs).pop() else { panic!("{outputs:?}") };
    let Position::Mysql(mut diverged) = position(2) else { unreachable!() };
    diverged.insert("00000002-0000-4000-8000-000000000000", 1, 100);
    let mut outputs = Vec::new();
    for (from, position) in [(A, Position::Mysql(diverged)), (B, position(7)), (C, position(8))] {
        let frozen = FrozenAnswer { epoch, position, ..crate::support::frozen_answer(ballot) };
        let answer = Some(Answer::Frozen(Box::new(frozen)));
        outputs.extend(coordinator.step(clock_at(5), Input::Answered { from, ballot, answer }));
    }
    let Some((_, Command::Appoint(decision))) = first_proposal(&outputs) else { panic!("{outputs:?}") };
    assert_eq!(decision.member, C);
}

#[test]
fn forced_cutover_without_the_source_position_passes_over_a_member_that_never_followed() {
    let mut state = standby();
    let mut coordinator = Coordinator::new(A, 1, Arc::new(state.clone()), clock_at(0));
    let stranded = Report { warnings: vec![regent_core::Reason::NeverFollowedSite.tag("stranded")], ..report(A, 100, false) };
    let down = Report { server: ServerStatus::Stopped, position: None, ..report(SOURCE, 0, false) };
    for (id, report) in [(A, stranded), (B, report(B, 7, false)), (C, report(C, 8, false)), (SOURCE, down)] {
        coordinator.step(clock_at(1), renew_input(id, Report { receiver: None, ..report }));
    }
    state.apply(Command::RequestSwitchover { epoch: state.epoch, to: None, allow_data_loss: true, reason: "lost".to_owned() });
    let mut outputs = coordinator.step(clock_at(2), Input::State(Arc::new(state)));
    let Some((_, Order::Freeze { ballot, epoch, .. })) = orders(&outputs).pop() else { panic!("{outputs:?}") };
    for (from, count) in [(A, 100), (B, 7), (C, 8)] {
        let answer = position_answer(ballot, epoch, count);
        outputs.extend(coordinator.step(clock_at(5), Input::Answered { from, ballot, answer }));
    }
    let Some((_, Command::Appoint(decision))) = first_proposal(&outputs) else { panic!("{outputs:?}") };
    assert_eq!(decision.member, C);
}

#[test]
fn site_of_one_server_accepts_a_planned_handover() {
    let mut state = crate::support::serving_cluster();
    state.members.retain(|id, _| *id == A);
    state.sync.members.clear();
    let mut coordinator = Coordinator::new(A, 1, Arc::new(state), clock_at(0));
    coordinator.step(clock_at(1), Input::Renew { token: 1, renew: crate::support::renew(A, false) });
    assert_eq!(coordinator.switchover_obstacle(clock_at(2), Some(SOURCE)), None);
}
