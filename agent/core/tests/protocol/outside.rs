//! A cluster that stands by for a server outside: no member may write before that one has stopped, whatever happens.

use std::collections::BTreeMap;
use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input, Output};
use regent_core::message::{Answer, FrozenAnswer, Memory, Order, Receiver, Renew, Report, Role, ServerStatus, Unfit};
use regent_core::settings::Settings;
use regent_core::state::{
    Applied, AppointReason, Appointment, ClusterState, Command, Created, HandedOver, MemberInfo, Phase, Rejection, SyncMode, Tags,
};
use regent_core::{EngineKind, Epoch, MemberId};

use crate::support::{A, B, C, appointment, at, info, position};

const OUTSIDE: MemberId = MemberId::OUTSIDE;

fn standing_by() -> ClusterState {
    let members: BTreeMap<MemberId, MemberInfo> = [A, B, C].into_iter().map(|id| (id, info(Tags::default()))).collect();
    let created = Created { name: "t".to_owned(), cluster_id: "t".to_owned(), generation: 1, engine: EngineKind::Mysql };
    let mut state = ClusterState::default();
    assert_eq!(state.apply(Command::CreateStandby { created, settings: Settings::fast(), members }), Applied::Changed);
    state
}

fn closed(held: u64) -> ClusterState {
    let mut state = standing_by();
    let vacate =
        Command::Vacate { member: OUTSIDE, epoch: Epoch(1), reason: "take-over".to_owned(), position: Some(position(held)) };
    assert_eq!(state.apply(vacate), Applied::Changed);
    state
}

/// What `from` tells; the server outside has no lease, and asks for none.
fn told(from: MemberId, held: u64, empty: bool) -> Input {
    renewed(from, report(from, held, empty))
}

fn renewed(from: MemberId, report: Report) -> Input {
    Input::Renew { token: 1, renew: Box::new(Renew { from, incarnation: 1, request: 1, nonce: None, lease_for: None, report }) }
}

fn report(from: MemberId, held: u64, empty: bool) -> Report {
    Report {
        server: if empty { ServerStatus::Stopped } else { ServerStatus::Running },
        role: if from == OUTSIDE {
            Role::Primary
        } else if empty {
            Role::Detached
        } else {
            Role::Replica
        },
        epoch: Epoch(1),
        position: (!empty).then(|| position(held)),
        receiver: (from != OUTSIDE && !empty).then_some(Receiver { connected: true, silent_ms: 0, receives: false }),
        empty,
        ..Report::default()
    }
}

/// Somebody says that the server outside is gone for good; what the leader orders, and the cluster.
/// `heard`: how long ago members did, who are connected.
fn given_up(
    mut state: ClusterState,
    outside: Option<ServerStatus>,
    heard: Option<u64>,
) -> (Coordinator, ClusterState, Vec<Output>) {
    let mut coordinator = Coordinator::new(A, 1, Arc::new(state.clone()), at(0));
    for id in [A, B, C] {
        let silent_ms = heard.unwrap_or_default();
        let receiver = Some(Receiver { connected: heard.is_some(), silent_ms, receives: false });
        coordinator.step(at(1), renewed(id, Report { receiver, ..report(id, 8, false) }));
    }
    if let Some(server) = outside {
        coordinator.step(at(1), renewed(OUTSIDE, Report { server, ..report(OUTSIDE, 9, false) }));
    }
    let ask = Command::RequestSwitchover { epoch: state.epoch, to: None, allow_data_loss: true, reason: "lost".to_owned() };
    assert_eq!(state.apply(ask), Applied::Changed);
    let outputs = coordinator.step(at(2), Input::State(Arc::new(state.clone())));
    (coordinator, state, outputs)
}

fn frozen(ballot: regent_core::Ballot, epoch: Epoch, held: u64) -> Option<Answer> {
    Some(Answer::Frozen(Box::new(FrozenAnswer {
        ballot,
        epoch,
        position: position(held),
        origin: String::new(),
        unfit: None,
        memory: Memory::Whole,
        received: None,
        life: None,
        lives: None,
        lease_request: None,
    })))
}

fn orders(outputs: &[Output]) -> Vec<(MemberId, Order)> {
    let order = |output: &Output| match output {
        Output::Send { to, order } => Some((*to, order.clone())),
        _ => None,
    };
    outputs.iter().filter_map(order).collect()
}

fn proposed(outputs: &[Output]) -> Option<(u64, Command)> {
    outputs.iter().find_map(|output| match output {
        Output::Propose { id, proposal } => Some((*id, (**proposal).clone())),
        _ => None,
    })
}

#[test]
fn nobody_is_appointed_while_the_server_outside_may_write() {
    let mut state = standing_by();
    let refused = state.apply(Command::Appoint(appointment(&state, A, 9, &[B])));
    assert!(matches!(refused, Applied::Rejected(Rejection::UnsafeSync(_))), "{refused}");
    assert!(state.stands_by() && state.sync.mode == SyncMode::Outside);
}

#[test]
fn whoever_takes_over_holds_all_that_the_server_outside_wrote() {
    let mut state = closed(9);
    let refused = state.apply(Command::Appoint(appointment(&state, A, 8, &[B])));
    assert!(matches!(refused, Applied::Rejected(Rejection::BelowFloor(_))), "{refused}");
    assert_eq!(state.apply(Command::Appoint(appointment(&state, A, 9, &[B, C]))), Applied::Changed);
    assert_eq!((state.sync.mode, state.sync.required_acks, state.epoch), (SyncMode::Sync, 1, Epoch(2)));
}

#[test]
fn what_was_decided_for_a_take_over_that_was_given_up_counts_no_more() {
    let mut state = closed(9);
    let late = appointment(&state, A, 9, &[B]);
    let back = Appointment { member: OUTSIDE, ..appointment(&state, A, 9, &[]) };
    assert_eq!(state.apply(Command::Appoint(back)), Applied::Changed);
    assert!(matches!(state.apply(Command::Appoint(late)), Applied::Rejected(Rejection::StaleEpoch { .. })));
    let again = state.apply(Command::Appoint(appointment(&state, A, 9, &[B])));
    assert!(matches!(again, Applied::Rejected(Rejection::UnsafeSync(_))), "{again}");
}

#[test]
fn a_cluster_with_a_primary_of_its_own_never_gives_it_to_a_server_outside() {
    let mut state = crate::support::serving();
    let back = Appointment { member: OUTSIDE, ..appointment(&state, A, 9, &[]) };
    assert!(matches!(state.apply(Command::Appoint(back)), Applied::Rejected(Rejection::NoSuchMember(_))));
}

#[test]
fn however_long_the_server_outside_is_silent_nobody_replaces_it() {
    let mut coordinator = Coordinator::new(A, 1, Arc::new(standing_by()), at(0));
    for now in (0..60_000).step_by(100) {
        for id in [A, B, C] {
            let outputs = coordinator.step(at(now), told(id, 9, false));
            assert!(proposed(&outputs).is_none(), "{outputs:?}");
            let wrong = |order: &(MemberId, Order)| {
                matches!(order.1, Order::Promote { .. } | Order::Freeze { .. } | Order::Initialise { .. })
            };
            assert!(!orders(&outputs).iter().any(|order| wrong(order) && order.0 != OUTSIDE), "{outputs:?}");
        }
    }
}

#[test]
fn the_first_member_copies_from_outside_and_the_others_from_it() {
    let mut coordinator = Coordinator::new(A, 1, Arc::new(standing_by()), at(0));
    let copies = |outputs: &[Output]| -> Vec<(MemberId, Option<MemberId>)> {
        let follow = |(to, order): (MemberId, Order)| match order {
            Order::Follow { donor, .. } => Some((to, donor)),
            _ => None,
        };
        orders(outputs).into_iter().filter_map(follow).collect()
    };
    let mut all = Vec::new();
    for id in [A, B, C, OUTSIDE] {
        all.extend(copies(&coordinator.step(at(1), told(id, 9, id != OUTSIDE))));
    }
    assert_eq!(all, [(A, None)], "one at a time");
    let mut all = copies(&coordinator.step(at(2), told(A, 9, false)));
    all.extend(copies(&coordinator.step(at(3), told(B, 9, true))));
    assert_eq!(all, [(B, Some(A)), (C, Some(A))]);
}

/// The whole of it: closed, reached, appointed; or given back in time.
#[test]
fn a_take_over_appoints_who_reached_the_end_or_gives_back() {
    for held in [9, 8] {
        let mut state = standing_by();
        let mut coordinator = Coordinator::new(A, 1, Arc::new(state.clone()), at(0));
        for id in [A, B, C, OUTSIDE] {
            coordinator.step(at(1), told(id, 9, false));
        }
        let ask = Command::RequestSwitchover { epoch: Epoch(1), to: None, allow_data_loss: false, reason: "asked".to_owned() };
        assert_eq!(state.apply(ask), Applied::Changed);
        let begun = orders(&coordinator.step(at(2), Input::State(Arc::new(state.clone()))));
        let [(OUTSIDE, Order::Demote { ballot, epoch })] = begun.as_slice() else { panic!("{begun:?}") };
        let position = position(9);
        let vacate =
            Command::Vacate { member: OUTSIDE, epoch: *epoch, reason: "take-over".to_owned(), position: Some(position.clone()) };
        assert_eq!(state.apply(vacate), Applied::Changed);
        assert!(orders(&coordinator.step(at(3), Input::State(Arc::new(state.clone())))).is_empty());
        let answer = Some(Answer::Vacated { epoch: *epoch, position: Some(position.clone()) });
        let asked = orders(&coordinator.step(at(4), Input::Answered { from: OUTSIDE, ballot: *ballot, answer }));
        let reaches = |order: &Order| matches!(order, Order::Freeze { reach: Some(reach), .. } if *reach == position);
        assert!(asked.len() == 3 && asked.iter().all(|(_, order)| reaches(order)), "{asked:?}");
        let mut last = Vec::new();
        for from in [A, B, C] {
            last = coordinator.step(at(5), Input::Answered { from, ballot: *ballot, answer: frozen(*ballot, *epoch, held) });
        }
        if held < 9 {
            assert!(proposed(&last).is_none());
            last = coordinator.step(at(7000), Input::Tick { wall_ms: 0 });
        }
        let Some((_, Command::Appoint(appointment))) = proposed(&last) else { panic!("{last:?}") };
        let expected = if held == 9 { A } else { OUTSIDE };
        assert_eq!(appointment.member, expected);
        assert_eq!(state.apply(Command::Appoint(appointment)), Applied::Changed);
        assert_eq!(state.primary.as_ref().map(|primary| primary.phase.clone()), Some(Phase::Appointed));
    }
}

#[test]
fn nobody_takes_over_from_a_server_that_people_have_yet_to_close() {
    let obstacle = |trouble: &str| {
        let mut coordinator = Coordinator::new(A, 1, Arc::new(standing_by()), at(0));
        for id in [A, B, C] {
            coordinator.step(at(1), told(id, 9, false));
        }
        coordinator.step(at(1), renewed(OUTSIDE, Report { trouble: trouble.to_owned(), ..report(OUTSIDE, 9, false) }));
        coordinator.switchover_obstacle(at(2), None)
    };
    assert_eq!(obstacle("close it").as_deref(), Some("close it"));
    assert_eq!(obstacle(""), None);
}

#[test]
fn the_server_outside_is_given_up_only_where_nothing_of_it_is_heard() {
    use ServerStatus::{Running, Stopped, Unhealthy, Unknown};
    let freezes = |outside, heard| {
        let (_, _, outputs) = given_up(standing_by(), outside, heard);
        orders(&outputs).iter().any(|(_, order)| matches!(order, Order::Freeze { .. }))
    };
    assert!(freezes(Some(Stopped), None));
    assert!(freezes(Some(Stopped), Some(6000)), "a connection to a machine that has failed stays for long");
    for (outside, heard) in
        [(None, None), (Some(Unknown), None), (Some(Unhealthy), None), (Some(Running), None), (Some(Stopped), Some(1000))]
    {
        assert!(!freezes(outside, heard), "{outside:?}, heard: {heard:?}");
    }
}

#[test]
fn a_server_that_died_in_the_middle_of_a_take_over_can_be_given_up() {
    let mut state = closed(9);
    let back = Appointment { member: OUTSIDE, ..appointment(&state, A, 9, &[]) };
    assert_eq!(state.apply(Command::Appoint(back)), Applied::Changed);
    // Once given back to it, and once while it is closed: nobody has received its end.
    for state in [state, closed(9)] {
        let (mut coordinator, mut state, outputs) = given_up(state, Some(ServerStatus::Stopped), None);
        let asked = orders(&outputs);
        let Some((_, Order::Freeze { ballot, epoch, reach: None, .. })) = asked.first() else { panic!("{asked:?}") };
        let mut last = Vec::new();
        for from in [A, B, C] {
            last = coordinator.step(at(5), Input::Answered { from, ballot: *ballot, answer: frozen(*ballot, *epoch, 8) });
        }
        let Some((_, Command::Appoint(appointment))) = proposed(&last) else { panic!("{last:?}") };
        assert!(appointment.forced && !appointment.member.is_outside());
        assert_eq!(state.apply(Command::Appoint(appointment)), Applied::Changed);
        assert!(state.gave_up_outside(), "it is closed when it comes back");
    }
}

#[test]
fn whoever_holds_most_of_a_lost_server_takes_over_though_it_applies_for_a_while() {
    let (mut coordinator, _, outputs) = given_up(standing_by(), Some(ServerStatus::Stopped), None);
    let Some((_, Order::Freeze { ballot, epoch, .. })) = orders(&outputs).pop() else { panic!("{outputs:?}") };
    let applies = || Some(Unfit::Applies);
    let answers = [(5, A, 8, None), (5, B, 9, applies()), (5, C, 8, None), (600, B, 9, applies()), (700, B, 9, None)];
    let appointed = answers.map(|(ms, from, held, unfit)| {
        let frozen = FrozenAnswer { epoch, position: position(held), unfit, ..crate::support::frozen(ballot) };
        match proposed(
            &coordinator.step(at(ms), Input::Answered { from, ballot, answer: Some(Answer::Frozen(Box::new(frozen))) }),
        ) {
            Some((_, Command::Appoint(appointment))) => Some(appointment.member),
            _ => None,
        }
    });
    assert_eq!(appointed, [None, None, None, None, Some(B)]);
}

/// The cluster that has the writes of another one hands them over once its replicas hold all of them, and takes them back as they were.
#[test]
fn another_cluster_gets_the_writes_when_nobody_here_has_them_any_more() {
    let mut state = crate::support::serving();
    let heir = || "b".to_owned();
    let held = |number| HandedOver { heir: heir(), held: position(number) };
    let over = |state: &ClusterState, number| Command::HandOver {
        epoch: state.epoch,
        to: held(number),
        at_ms: 0,
        phases_ms: BTreeMap::new(),
    };
    let early = over(&state, 9);
    assert!(matches!(state.apply(early), Applied::Rejected(Rejection::UnsafeSync(_))), "the primary writes");
    assert_eq!(state.apply(Command::RequestHandOver { epoch: state.epoch, heir: heir() }), Applied::Changed);

    let mut coordinator = Coordinator::new(B, 1, Arc::new(state.clone()), at(0));
    let told = |id: MemberId, state: &ClusterState| {
        let role = if id == A { Role::Primary } else { Role::Replica };
        renewed(id, Report { role, epoch: state.epoch, ..report(id, 9, false) })
    };
    let mut begun = Vec::new();
    for id in [A, B, C] {
        begun.extend(orders(&coordinator.step(at(1), told(id, &state))));
    }
    let Some((A, Order::Demote { ballot, epoch })) =
        begun.iter().find(|(_, order)| matches!(order, Order::Demote { .. })).cloned()
    else {
        panic!("{begun:?}")
    };
    let answer = Some(Answer::Vacated { epoch, position: Some(position(9)) });
    let mut last = coordinator.step(at(2), Input::Answered { from: A, ballot, answer });
    for from in [B, C] {
        last.extend(coordinator.step(at(3), Input::Answered { from, ballot, answer: frozen(ballot, epoch, 9) }));
    }
    let Some((_, vacate @ Command::Vacate { member: A, .. })) = proposed(&last) else { panic!("{last:?}") };
    assert_eq!(state.apply(vacate), Applied::Changed);
    let last = coordinator.step(at(4), Input::State(Arc::new(state.clone())));
    let Some((_, command @ Command::HandOver { .. })) = proposed(&last) else { panic!("{last:?}") };
    assert_eq!(state.apply(command), Applied::Changed);
    assert!(state.stands_by() && state.sync.mode == SyncMode::Outside);
    assert!(matches!(state.apply(Command::Appoint(appointment(&state, A, 9, &[B]))), Applied::Rejected(_)));

    // Asked once more, it makes another epoch: what was said for the one before is void.
    let before = state.epoch;
    let again = over(&state, 9);
    assert_eq!(state.apply(again), Applied::Changed);
    let back = |epoch| Command::Vacate { member: OUTSIDE, epoch, reason: String::new(), position: Some(position(9)) };
    assert!(matches!(state.apply(back(before)), Applied::Rejected(Rejection::StaleEpoch { .. })));
    assert_eq!(state.apply(back(state.epoch)), Applied::Changed);
    let taken_back = over(&state, 9);
    assert!(matches!(state.apply(taken_back), Applied::Rejected(_)), "somebody here is about to serve");
    assert_eq!(state.apply(Command::Appoint(appointment(&state, B, 9, &[A, C]))), Applied::Changed);
}

fn lost(state: &mut ClusterState) {
    let forced = Appointment { forced: true, reason: AppointReason::Forced, ..appointment(state, A, 9, &[B]) };
    assert_eq!(state.apply(Command::Appoint(forced)), Applied::Changed);
    assert!(state.gave_up_outside());
}

fn hand_over(state: &mut ClusterState) {
    let (epoch, held) = (state.epoch, position(9));
    let member = state.primary.as_ref().expect("a primary").member;
    let vacate = Command::Vacate { member, epoch, reason: String::new(), position: Some(held.clone()) };
    assert_eq!(state.apply(vacate), Applied::Changed);
    let to = HandedOver { heir: "b".to_owned(), held };
    assert_eq!(state.apply(Command::HandOver { epoch, to, at_ms: 0, phases_ms: BTreeMap::new() }), Applied::Changed);
}

fn handed_over(state: &ClusterState) -> bool {
    state.primary.as_ref().is_some_and(|primary| primary.handed_over.is_some())
}

/// Else it would close the other site when that has taken over in its turn, and newer writes would be lost.
#[test]
fn a_lost_site_is_closed_once_for_each_loss() {
    let mut state = standing_by();
    lost(&mut state);
    let late = Command::Settle { epoch: Epoch(state.epoch.0 - 1) };
    assert!(matches!(state.apply(late), Applied::Rejected(Rejection::StaleEpoch { .. })));
    assert_eq!(state.apply(Command::Settle { epoch: state.epoch }), Applied::Changed);
    assert!(!state.gave_up_outside());
    assert_eq!(state.apply(Command::Appoint(appointment(&state, B, 9, &[A, C]))), Applied::Changed);
    assert!(!state.gave_up_outside(), "a failover is no loss of a site");
    hand_over(&mut state);
    lost(&mut state);
}

#[test]
fn a_site_keeps_what_it_gave_away_in_mind_until_the_heir_serves() {
    let mut state = crate::support::serving();
    hand_over(&mut state);
    let (epoch, reason) = (state.epoch, String::new());
    assert_eq!(state.apply(Command::Vacate { member: OUTSIDE, epoch, reason, position: Some(position(9)) }), Applied::Changed);
    let back = Appointment { member: OUTSIDE, ..appointment(&state, A, 9, &[]) };
    assert_eq!(state.apply(Command::Appoint(back)), Applied::Changed);
    assert!(state.stands_by() && handed_over(&state), "it can be given back still");
    assert_eq!(state.apply(Command::Settle { epoch: state.epoch }), Applied::Changed);
    assert!(state.stands_by() && !handed_over(&state));
    assert_eq!(state.apply(Command::Settle { epoch: state.epoch }), Applied::Unchanged);
}

/// Whatever is proposed in whatever order, by coordinators that know nothing: a member is appointed only for what the server outside wrote
/// last, once that has stopped.
#[test]
fn no_order_of_commands_appoints_a_member_beside_the_server_outside() {
    let mut random = 7_u64;
    let mut draw = |below: u64| {
        random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (random >> 33) % below
    };
    let (mut taken_over, mut given_back) = (0, 0);
    for _ in 0..2000 {
        let mut state = standing_by();
        for _ in 0..30 {
            let last = match state.primary.as_ref().map(|primary| &primary.phase) {
                Some(Phase::Vacated { position, .. }) => position.clone(),
                _ => None,
            };
            let epoch = Epoch(state.epoch.0.saturating_sub(draw(2)));
            let member = MemberId(draw(4));
            let held = draw(12);
            let command = match draw(7) {
                0 | 1 => Command::Appoint(Appointment { epoch, ..appointment(&state, member, held, &[B]) }),
                2 => Command::Vacate { member, epoch, reason: String::new(), position: (held > 3).then(|| position(held)) },
                3 => Command::Serving { member, epoch, phases_ms: BTreeMap::new() },
                4 => Command::RemoveMember { id: member },
                5 => Command::RequestSwitchover { epoch, to: None, allow_data_loss: false, reason: String::new() },
                _ if draw(9) == 0 => Command::GoOnAlone { member: A },
                _ => Command::Pause { paused: held > 5 },
            };
            let changed = state.apply(command.clone()) == Applied::Changed;
            if let Command::Appoint(new) = command
                && changed
            {
                given_back += u32::from(new.member.is_outside());
                if !new.member.is_outside() {
                    assert!(last.is_some_and(|last| new.floor.contains(&last)), "{} beside the server outside", new.member);
                    taken_over += 1;
                    break;
                }
            }
            assert!(state.stands_by());
        }
    }
    assert!(taken_over > 100 && given_back > 100, "{taken_over} take-overs, {given_back} given back");
}
