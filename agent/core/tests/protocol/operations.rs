//! The log of long operations: members change it from outdated copies, and the cluster's other state settles it.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use regent_core::operation::{Deadlines, Kind, Operation, OperationLog, Refusal, Status};
use regent_core::state::{Applied, Command, OperationsUpdate, PromotionDecision, RollingRestart};
use regent_core::{ClusterState, MemberId};

use super::support::{A, B, C, promotion, serving_cluster};

const KINDS: [Kind; 6] = [Kind::Restore, Kind::Undo, Kind::Rehearsal, Kind::Rollout, Kind::Reclone, Kind::Switchover];

#[derive(Clone, Copy, Debug)]
enum Action {
    Begin(Kind),
    Commit,
    Cancel,
    Finish,
    Expire,
    CatchUp,
    /// It replays the Raft log from its start.
    Restart,
}

#[derive(Default)]
struct Agent {
    state: ClusterState,
    applied: usize,
    deadlines: Deadlines,
}

struct Simulation {
    entries: Vec<Command>,
    leader: ClusterState,
    agents: [Agent; 3],
    /// What the proposers were told, by the operation's key.
    committed: BTreeSet<u64>,
    cancelled: BTreeSet<u64>,
    outcomes: BTreeMap<u64, Status>,
}

impl Simulation {
    fn new() -> Self {
        let agents = [(); 3].map(|()| Agent { state: serving_cluster(), ..Agent::default() });
        let (entries, committed, cancelled, outcomes) = Default::default();
        Self { entries, leader: serving_cluster(), agents, committed, cancelled, outcomes }
    }

    fn step(&mut self, now_ms: u64, agent: usize, action: Action, choice: usize) {
        let agent = &mut self.agents[agent];
        let mut log = OperationLog::settled(&agent.state, now_ms);
        let key = log.operations.iter().rev().nth(choice).map_or(0, |operation| operation.key);
        let result = match action {
            Action::Begin(kind) => log.begin(Operation::new(kind, now_ms, "test", &agent.state), now_ms).map(drop),
            Action::Commit => log.commit(key, &agent.state),
            Action::Cancel => log.cancel(key, "test", now_ms),
            Action::Finish => {
                log.end(key, Status::Done, "", now_ms);
                Ok(())
            }
            Action::Expire => {
                agent.deadlines.expire(&mut log, Duration::from_millis(now_ms), now_ms);
                Ok(())
            }
            Action::Restart => return *agent = Agent { state: serving_cluster(), ..Agent::default() },
            Action::CatchUp => {
                let behind = self.entries.len().saturating_sub(choice / 2).max(agent.applied);
                self.entries[agent.applied..behind].iter().for_each(|entry| drop(agent.state.apply(entry.clone())));
                return agent.applied = behind;
            }
        };
        log.version += 1;
        self.entries.push(log.to_command());
        match action {
            _ if self.leader.apply(log.to_command()) != Applied::Changed || result.is_err() => {}
            Action::Commit => drop(self.committed.insert(key)),
            Action::Cancel => drop(self.cancelled.insert(key)),
            _ => {}
        }
    }

    fn check(&mut self) {
        assert!(self.committed.is_disjoint(&self.cancelled), "a cancelled operation was allowed its irreversible step");
        let log = &self.leader.operations.log;
        for operation in &log.operations {
            let before = self.outcomes.insert(operation.key, operation.status).unwrap_or_default();
            assert!(before == Status::Running || before == operation.status, "{before} became {}", operation.status);
            let mut earlier = log.running().filter(|other| other.id < operation.id && operation.is_running());
            assert_eq!(earlier.find(|other| operation.kind.waits_for(other.kind)), None, "{operation:?} overlaps it");
        }
        assert!(log.operations.is_sorted_by(|one, next| one.id < next.id));
    }
}

fn action() -> impl Strategy<Value = Action> {
    let others = [Action::Commit, Action::Cancel, Action::Finish, Action::Expire, Action::Restart];
    prop_oneof![
        2 => prop::sample::select(&KINDS[..]).prop_map(Action::Begin),
        4 => prop::sample::select(others.to_vec()),
        5 => Just(Action::CatchUp),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(73), failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn outcomes_are_final_and_every_operation_ends(steps in prop::collection::vec((0..3_usize, action(), 0..3_usize), 300)) {
        let mut simulation = Simulation::new();
        for (second, (agent, action, choice)) in (1..).zip(steps) {
            simulation.step(second * 1000, agent, action, choice);
            simulation.check();
        }
        for (hour, action) in (1..).zip([Action::CatchUp, Action::Expire, Action::CatchUp, Action::Expire]) {
            simulation.step(hour * 3_600_000, 0, action, 0);
        }
        let log = std::mem::take(&mut simulation.leader.operations.log);
        prop_assert_eq!(log.running().next(), None);
        prop_assert_eq!(simulation.leader, serving_cluster(), "an older agent, which ignores the log, has the same state");
    }
}

/// A serving cluster with one running operation, whose key is 1.
fn running(kind: Kind, member: MemberId, is_committed: bool) -> ClusterState {
    let (mut state, mut log) = (serving_cluster(), OperationLog::default());
    let mut operation = Operation::new(kind, 1, "test", &state);
    (operation.member, operation.target, operation.committed, log.version) = (Some(member), Some(B), is_committed, 1);
    assert_eq!(log.begin(operation, 0), Ok(1));
    assert_eq!(state.apply(log.to_command()), Applied::Changed);
    state
}

fn status(state: &ClusterState) -> Status {
    OperationLog::settled(state, 0).operations[0].status
}

fn serve(state: &mut ClusterState, member: MemberId, life: Option<u64>) {
    assert_eq!(
        state.apply(Command::Appoint(PromotionDecision { life, ..promotion(state, member, 9, &[A, B, C]) })),
        Applied::Changed
    );
    assert_eq!(status(state), Status::Running, "{member} does not serve yet");
    state.apply(Command::Serving { member, epoch: state.epoch, phases_ms: BTreeMap::new() });
}

#[test]
fn switchover_is_done_only_if_its_target_serves() {
    let outcome = |member| {
        let mut state = running(Kind::Switchover, C, true);
        serve(&mut state, member, None);
        status(&state)
    };
    assert_eq!([A, B, C].map(outcome), [Status::Failed, Status::Done, Status::Failed]);

    let mut state = running(Kind::Switchover, C, true);
    state.apply(Command::RequestSwitchover { epoch: state.epoch, to: Some(B), allow_data_loss: false, reason: String::new() });
    assert_eq!(status(&state), Status::Running);
    state.apply(Command::EndSwitchover { id: 1, why: "a lock".to_owned(), at_ms: 0 });
    assert_eq!(OperationLog::settled(&state, 0).operations[0].step, "it was aborted: a lock");
}

#[test]
fn restore_ends_without_a_report_from_its_member() {
    let mut state = running(Kind::Restore, A, true);
    state.apply(Command::Restore { member: A, epoch: state.epoch, back: false, why: String::new() });
    serve(&mut state, A, Some(1));
    assert_eq!(status(&state), Status::Done);

    let mut state = running(Kind::Restore, A, true);
    serve(&mut state, B, None);
    assert_eq!(status(&state), Status::Failed);
}

#[test]
fn removed_member_fails_its_restore_but_leaves_its_backup_to_another() {
    let without_member = |kind| {
        let mut state = running(kind, C, false);
        state.retiring.insert(C);
        OperationLog::settled(&state, 0)
    };
    assert_eq!(without_member(Kind::Restore).operations[0].status, Status::Failed);
    let mut log = without_member(Kind::Backup);
    assert_eq!([log.take_over(1, B), log.take_over(1, A)], [Ok(true), Ok(false)]);
}

#[test]
fn restart_of_an_older_agent_excludes_a_restore() {
    let (mut state, mut restart) = (serving_cluster(), RollingRestart::default());
    (restart.version, restart.id, restart.running) = (1, 4, true);
    state.apply(Command::UpdateOperations(Box::new(OperationsUpdate::Restart(restart))));
    assert_eq!(OperationLog::settled(&state, 0).admit(Kind::Restore), Err(Refusal::Blocked { id: 1, kind: Kind::Restart }));
}
