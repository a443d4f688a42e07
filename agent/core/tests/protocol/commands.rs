//! One table row per command of the replicated state, with its effect. Rejections are tested in `preconditions.rs`.

use std::collections::{BTreeMap, BTreeSet};

use regent_core::configuration::Configuration;
use regent_core::state::{Applied, ClusterIdentity, Command, HandedOver, OperationsUpdate, Phase, SyncChange, SyncMode, Tags};
use regent_core::{ClusterState, EngineKind, Epoch, MemberId, Settings};

use super::support::{A, B, C, assert_covered, member_info, position, promotion, serving_cluster, variants};

variants!(COMMANDS, name, Command: Create CreateStandby Appoint Serving CorrectLoss Vacate SetSync SetSettings Pause
    RequestSwitchover RequestHandOver HandOver Settle EndSwitchover AddMember GoOnAlone Restore Upgrade EndRestore RetireMember
    RemoveMember SetStopped UpdateOperations);

/// A test case. The first function returns the initial state and the command to apply. The second checks the resulting state.
type Row = (fn() -> (ClusterState, Command), fn(&ClusterState) -> bool);

fn promoting_state() -> ClusterState {
    let mut state = serving_cluster();
    assert_eq!(state.apply(Command::Appoint(promotion(&state, B, 5, &[C]))), Applied::Changed);
    state
}

fn switchover_pending() -> ClusterState {
    let mut state = serving_cluster();
    assert_eq!(state.apply(switchover_request()), Applied::Changed);
    state
}

fn switchover_request() -> Command {
    Command::RequestSwitchover { epoch: Epoch(1), to: Some(B), allow_data_loss: false, reason: "asked".to_owned() }
}

fn restore() -> Command {
    Command::Restore { member: A, epoch: Epoch(1), back: false, why: "a table was dropped".to_owned() }
}

fn upgrade() -> Command {
    Command::Upgrade { member: A, epoch: Epoch(1), back: false, why: "the next major version".to_owned(), limit_s: 900 }
}

fn create() -> Command {
    let created =
        ClusterIdentity { name: "t".to_owned(), cluster_id: "t".to_owned(), generation: 1, engine: EngineKind::Postgres };
    Command::Create { created, settings: Settings::fast(), members: BTreeMap::from([(A, member_info(Tags::default()))]) }
}

fn create_standby() -> Command {
    let Command::Create { created, settings, members } = create() else { unreachable!("create() returns Create") };
    Command::CreateStandby { created, settings, members }
}

fn degrade() -> Command {
    let members = BTreeSet::from([B, C]);
    let change = SyncChange {
        member: A,
        epoch: Epoch(1),
        version: serving_cluster().sync.version,
        mode: SyncMode::Degraded,
        members,
        required_acks: 1,
        floor: None,
        recalled: BTreeMap::new(),
    };
    Command::SetSync(change)
}

const FOURTH_MEMBER: MemberId = MemberId(4);

const ROWS: &[Row] = &[
    (|| (ClusterState::default(), create()), |state| state.engine() == Some(EngineKind::Postgres) && state.members.len() == 1),
    (|| (ClusterState::default(), create_standby()), |state| state.is_standby() && state.epoch == Epoch(1)),
    (
        || (serving_cluster(), Command::Appoint(promotion(&serving_cluster(), B, 5, &[C]))),
        |state| {
            state.epoch == Epoch(2) && state.is_primary_in(B, Epoch(2)) && state.phase_of(Epoch(2)) == Some(&Phase::Appointed)
        },
    ),
    (
        || (promoting_state(), Command::Serving { member: B, epoch: Epoch(2), phases_ms: BTreeMap::new() }),
        |state| state.phase_of(Epoch(2)) == Some(&Phase::Serving),
    ),
    (
        || (promoting_state(), Command::CorrectLoss { epoch: Epoch(2), lost: 3 }),
        |state| state.last_promotion().is_some_and(|entry| entry.lost == 3),
    ),
    (
        || (serving_cluster(), Command::Vacate { member: A, epoch: Epoch(1), reason: "crash".to_owned(), position: None }),
        |state| !state.is_primary_in(A, Epoch(1)) && state.epoch == Epoch(1),
    ),
    (|| (serving_cluster(), degrade()), |state| state.sync.mode == SyncMode::Degraded),
    (
        || (serving_cluster(), Command::SetSettings { settings: Settings::default() }),
        // A new Raft leader waits for the longest lease that was possible in this epoch.
        |state| state.primary.as_ref().is_some_and(|primary| primary.longest_lease_ms == 3000),
    ),
    (|| (serving_cluster(), Command::Pause { paused: true }), |state| state.paused),
    (|| (serving_cluster(), Command::SetStopped { stopped: true }), |state| state.stopped),
    (
        || {
            let first = Configuration::default().with_changes(Vec::new(), "dba", 0);
            (serving_cluster(), Command::UpdateOperations(Box::new(OperationsUpdate::Configuration(first))))
        },
        |state| state.operations.configuration.version == 1,
    ),
    (
        || (serving_cluster(), switchover_request()),
        |state| state.switchover.as_ref().is_some_and(|request| request.to == Some(B)),
    ),
    (
        || (serving_cluster(), Command::RequestHandOver { epoch: Epoch(1), heir: "b".to_owned() }),
        |state| state.switchover.as_ref().is_some_and(|request| request.heir == "b"),
    ),
    (
        || {
            let mut state = serving_cluster();
            let (reason, held) = ("asked".to_owned(), position(5));
            state.apply(Command::Vacate { member: A, epoch: Epoch(1), reason, position: Some(held.clone()) });
            let to = HandedOver { heir: "b".to_owned(), held };
            (state, Command::HandOver { epoch: Epoch(1), to, at_ms: 1, phases_ms: BTreeMap::new() })
        },
        |state| state.is_standby() && state.epoch == Epoch(2) && state.sync.members.is_empty(),
    ),
    (
        || {
            let mut state = serving_cluster();
            let (reason, held) = ("asked".to_owned(), position(5));
            state.apply(Command::Vacate { member: A, epoch: Epoch(1), reason, position: Some(held.clone()) });
            let to = HandedOver { heir: "b".to_owned(), held };
            state.apply(Command::HandOver { epoch: Epoch(1), to, at_ms: 1, phases_ms: BTreeMap::new() });
            (state, Command::Settle { epoch: Epoch(2) })
        },
        |state| state.is_standby() && state.primary.as_ref().is_some_and(|primary| primary.handed_over.is_none()),
    ),
    (
        || {
            let state = switchover_pending();
            let id = state.switchover.as_ref().map_or(0, |request| request.id);
            (state, Command::EndSwitchover { id, why: "a long transaction".to_owned(), at_ms: 1 })
        },
        |state| state.switchover.is_none() && state.history.back().is_some_and(|entry| entry.why == "a long transaction"),
    ),
    (
        || (serving_cluster(), Command::AddMember { id: FOURTH_MEMBER, info: member_info(Tags::default()), directory: Some(7) }),
        |state| state.members.contains_key(&FOURTH_MEMBER) && state.directories.get(&FOURTH_MEMBER) == Some(&7),
    ),
    (
        || (serving_cluster(), Command::GoOnAlone { member: B }),
        |state| {
            let generation = state.created.as_ref().map(|created| created.generation);
            generation == Some(2) && state.is_declared_lost(A) && state.is_declared_lost(C) && !state.is_declared_lost(B)
        },
    ),
    (|| (serving_cluster(), restore()), |state| state.restoring.as_ref().is_some_and(|restoring| restoring.life == 1)),
    (|| (serving_cluster(), upgrade()), |state| state.restoring.as_ref().is_some_and(|restoring| restoring.upgrade == Some(900))),
    (
        || {
            let mut state = serving_cluster();
            assert_eq!(state.apply(restore()), Applied::Changed);
            (state, Command::EndRestore { number: 1 })
        },
        |state| state.restoring.is_none() && state.life == 0,
    ),
    (
        || (serving_cluster(), Command::RetireMember { id: C }),
        |state| state.retiring.contains(&C) && state.members.contains_key(&C),
    ),
    (
        || {
            let mut state = serving_cluster();
            super::support::set_sync_members(&mut state, &[B]);
            (state, Command::RemoveMember { id: C })
        },
        |state| state.is_removed(C),
    ),
];

#[test]
fn every_command_has_its_expected_effect() {
    let mut covered = BTreeSet::new();
    for (given, then) in ROWS {
        let (mut state, command) = given();
        let label = command.to_string();
        covered.insert(name(&command));
        assert_eq!(state.apply(command), Applied::Changed, "{label}");
        assert!(then(&state), "{label}: {state:#?}");
    }
    assert_covered(COMMANDS, &covered);
}
