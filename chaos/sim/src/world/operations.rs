//! Operations on the fake server: each takes its time, may find the server gone, and may take effect after its agent has died.

use regent_core::member::{Aid, Input, Op, OpOutcome, SyncOp};
use regent_core::{EngineKind, Epoch, MemberId, Position};

use super::{World, id_of, node_of};
use crate::clock::{MS, Micros};
use crate::control::Control;
use crate::server::Receiver;

/// Freeze, follow, admit: longest.
const SHORT: Micros = 3000 * MS;
/// Nobody knows what became of it.
const NO_ANSWER: &str = "the server does not answer";
/// Between two looks at something that is waited for.
const LOOK_AGAIN: Micros = 20 * MS;

/// Between two looks at a server that lets nobody in.
const ASSIST_AGAIN: Micros = 300 * MS;

/// Between the names of a server's data directories.
pub(super) const COPIED: u32 = 0x100;

/// A running operation.
#[derive(Clone, Debug)]
struct Running {
    node: usize,
    incarnation: u64,
    id: u64,
    pid: u64,
    ends_heard: u64,
    epoch: Epoch,
    until: Micros,
}

// === impl World ===

impl World {
    pub(super) fn run_op(&mut self, node: usize, incarnation: u64, id: u64, op: Op) {
        self.log(node, "op", || format!("{op:?}"));
        let pid = self.nodes[node].server.process.as_ref().map_or(0, |process| process.pid);
        let Some(agent) = &mut self.nodes[node].agent else { return };
        agent.generation += 1;
        let epoch = agent.member.live_epoch().unwrap_or_default();
        let ends_heard = agent.ends_heard;
        let running = Running { node, incarnation, id, pid, ends_heard, epoch, until: self.now + SHORT };
        let slow = self.nodes[node].disk_slow;
        let (low, high) = match &op {
            Op::Initialise => (100, 400),
            Op::Start => (50, 300),
            Op::TakeIn { .. } => (20, 400),
            Op::Reclone { .. } => (300, 1500),
            Op::Promote { .. } | Op::Stop => (5, 60),
            _ => (1, 25),
        };
        let took = self.random.within(low * MS, high * MS) * slow.min(4);
        if let Op::Reclone { .. } = &op {
            let verdict = self.checks.promises.changes(id_of(node), "discards what it has");
            self.checks.judge("promise_kept", verdict);
            self.coverage.note("reclones");
            self.stop_process(node);
        }
        self.after(took, move |world| world.perform(running, op));
    }

    fn perform(&mut self, running: Running, op: Op) {
        let node = running.node;
        if self.nodes[node].supervisor.is_none() {
            self.failed(&running, "the supervisor is gone", false);
            return;
        }
        match op {
            Op::Initialise => {
                self.nodes[node].server.data.initialised = true;
                self.done(&running, OpOutcome::Done);
            }
            Op::Start => {
                if self.nodes[node].server.process.is_some() {
                    self.failed(&running, "it runs", false);
                    return;
                }
                self.start_process(node);
                let pid = self.nodes[node].server.process.as_ref().map_or(0, |process| process.pid);
                self.open_server(Running { pid, ..running });
            }
            Op::EndRecovery => {
                self.stop_process(node);
                self.nodes[node].server.data.closed = false;
                self.coverage.note("recoveries ended alone");
                self.done(&running, OpOutcome::Done);
            }
            Op::Reclone { donor, .. } => self.reclone(&running, node_of(donor)),
            Op::TakeIn { now, life, new } => {
                let outcome = self.take_in(node, (now, life), new);
                self.done(&running, outcome);
            }
            _ => self.perform_on_running(running, op),
        }
    }

    fn perform_on_running(&mut self, running: Running, op: Op) {
        let node = running.node;
        if self.nodes[node].server.process.as_ref().is_none_or(|process| process.pid != running.pid) {
            self.failed(&running, "the server has ended", false);
            return;
        }
        if !self.nodes[node].server.answers(self.now) {
            if self.now > running.until {
                self.failed(&running, NO_ANSWER, false);
            } else {
                self.after(LOOK_AGAIN, move |world| world.perform_on_running(running, op));
            }
            return;
        }
        match op {
            Op::Freeze { reach } => self.freeze(running, reach),
            Op::Follow { primary, acknowledges, unsynced, primary_holds, .. } => {
                self.follow(running, primary, (acknowledges, unsynced), primary_holds);
            }
            Op::PauseReceiver => {
                self.coverage.note("paused receivers");
                self.stop_receiving(node);
                self.done(&running, OpOutcome::Done);
            }
            Op::Promote { required_acks, .. } => self.promote(&running, required_acks),
            Op::Demote => self.demote(running),
            Op::SoftFence => {
                self.close(node);
                self.done(&running, OpOutcome::Done);
            }
            Op::Stop => {
                // All is applied first.
                self.nodes[node].server.data.synced = self.nodes[node].server.data.history.len();
                let held = self.held(node);
                self.stop_process(node);
                self.done(&running, held);
            }
            Op::Admit => {
                if let Some(process) = &mut self.nodes[node].server.process {
                    process.open = true;
                }
                self.done(&running, OpOutcome::Done);
            }
            Op::PrepareStop | Op::Initialise | Op::Start | Op::EndRecovery | Op::Reclone { .. } | Op::TakeIn { .. } => {
                self.done(&running, OpOutcome::Done)
            }
        }
    }

    /// A server that was started lets its agent in; one that needs more than it holds is given the aid that its member allows.
    fn open_server(&mut self, running: Running) {
        let node = running.node;
        if self.nodes[node].server.process.as_ref().is_none_or(|process| process.pid != running.pid) {
            self.failed(&running, "the server has ended", false);
            return;
        }
        if !self.nodes[node].server.data.closed {
            let held = self.held(node);
            self.done(&running, held);
            return;
        }
        let agent = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == running.incarnation);
        let Some(agent) = agent else { return };
        if agent.ends_heard != running.ends_heard {
            self.failed(&running, "the server has ended", false);
            return;
        }
        let aid = agent.member.aid();
        match aid {
            Aid::EndRecovery => {
                self.done(&running, OpOutcome::Waits);
                return;
            }
            Aid::Find(primary) if self.serves(node, node_of(primary)) => {
                self.member_in(node, running.incarnation, Input::Serves(primary));
            }
            Aid::Receive(primary) if self.serves(node, node_of(primary)) => {
                let source = self.nodes[node_of(primary)].server.data.clone();
                if !source.position.contains(&self.nodes[node].server.data.position) {
                    self.failed(&running, "histories", true);
                    return;
                }
                source.history.into_iter().for_each(|write| self.nodes[node].server.append(write));
                self.nodes[node].server.data.synced = self.nodes[node].server.data.history.len();
                self.nodes[node].server.data.closed = false;
                self.coverage.note("starts that received");
            }
            _ => {}
        }
        self.after(ASSIST_AGAIN, move |world| world.open_server(running));
    }

    fn serves(&self, node: usize, primary: usize) -> bool {
        let server = &self.nodes[primary].server;
        let writable = server.process.as_ref().is_some_and(|process| process.writable.is_some());
        writable && server.answers(self.now) && self.network.connects(node, primary)
    }

    fn freeze(&mut self, running: Running, reach: Option<Position>) {
        let node = running.node;
        let lacks = reach.as_ref().is_some_and(|reach| !self.nodes[node].server.data.position.contains(reach));
        let streams = self.nodes[node].server.process.as_ref().is_some_and(|process| process.receiver.is_some());
        if lacks && streams && self.now < running.until {
            self.after(LOOK_AGAIN, move |world| world.freeze(running, reach));
            return;
        }
        if self.nodes[node].server.process.as_ref().is_none_or(|process| process.pid != running.pid) {
            self.failed(&running, "the server has ended", false);
            return;
        }
        if self.is_off(Control::PositionBeforeStop) {
            self.after(80 * MS, move |world| world.stop_receiving(node));
        } else {
            self.stop_receiving(node);
        }
        let held = self.held(node);
        self.done(&running, held);
    }

    fn held(&self, node: usize) -> OpOutcome {
        let server = &self.nodes[node].server;
        let (position, origin) = (server.data.position.clone(), server.origin_text());
        OpOutcome::Held { position, origin, system_id: String::new(), unfit: None }
    }

    /// Histories are compared first: with what the coordinator knew of the primary, then with the primary itself.
    fn follow(&mut self, running: Running, primary: MemberId, (acknowledges, unsynced): (bool, bool), holds: Option<Position>) {
        let (node, upstream) = (running.node, node_of(primary));
        if self.nodes[node].server.process.as_ref().is_none_or(|process| process.pid != running.pid) {
            self.failed(&running, "the server has ended", false);
            return;
        }
        if let Some(holds) = holds {
            let mine = &self.nodes[node].server.data.position;
            let tells = self.serves(node, upstream);
            let compatible = holds.contains(mine) || (tells && self.nodes[upstream].server.data.position.contains(mine));
            if !compatible {
                // It is the agent who compares.
                let lives = self.nodes[node].agent.as_ref().is_some_and(|agent| agent.incarnation == running.incarnation);
                if self.now < running.until && lives {
                    let again = move |world: &mut World| world.follow(running, primary, (acknowledges, unsynced), Some(holds));
                    self.after(100 * MS, again);
                } else {
                    self.failed(&running, "histories", tells);
                }
                return;
            }
        }
        let acknowledges = acknowledges || self.is_off(Control::AcknowledgesOutsideTheSet);
        self.stop_receiving(node);
        self.nodes[node].server.data.upstream = Some(upstream);
        if let Some(process) = &mut self.nodes[node].server.process {
            process.receiver = Some(Receiver { upstream, acknowledges, unsynced, connection: None, heard: self.now });
        }
        let delay = self.random.within(MS, 10 * MS);
        self.after(delay, move |world| world.attach(node));
        self.done(&running, OpOutcome::Done);
    }

    fn promote(&mut self, running: &Running, required_acks: u32) {
        let (node, pid) = (running.node, running.pid);
        self.stop_receiving(node);
        self.nodes[node].server.data.upstream = None;
        self.nodes[node].server.data.synced = self.nodes[node].server.data.history.len();
        if self.is_off(Control::OpensBeforeTheWait) {
            self.after(60 * MS, move |world| {
                if let Some(process) = world.nodes[node].server.process.as_mut().filter(|process| process.pid == pid) {
                    process.rule = required_acks;
                }
            });
        } else if let Some(process) = &mut self.nodes[node].server.process {
            process.rule = required_acks;
        }
        self.open(node, running.epoch);
        self.done(running, OpOutcome::Done);
    }

    /// Stops new writes, lets the waiting ones end, tells the final position.
    fn demote(&mut self, running: Running) {
        let node = running.node;
        let Some(process) = self.nodes[node].server.process.as_mut().filter(|process| process.pid == running.pid) else {
            self.failed(&running, "the server has ended", false);
            return;
        };
        if process.writable.is_some() && self.random.chance(5) {
            let outcome = OpOutcome::Failed { reason: "not now".to_owned(), refused: true, diverged: false, unknown: false };
            self.done(&running, outcome);
            return;
        }
        process.writable = None;
        if process.waiting.is_empty() {
            let position = Some(self.nodes[node].server.data.position.clone());
            self.done(&running, OpOutcome::Final { position, stopped: false });
        } else if self.now < running.until {
            self.after(LOOK_AGAIN, move |world| world.demote(running));
        } else {
            self.failed(&running, "commits wait", false);
        }
    }

    fn reclone(&mut self, running: &Running, donor: usize) {
        let node = running.node;
        if !self.serves(node, donor) || self.nodes[node].server.process.is_some() {
            self.failed(running, "the donor does not give", false);
            return;
        }
        let mut copy = self.nodes[donor].server.data.clone();
        copy.upstream = None;
        copy.synced = copy.history.len();
        let server = &mut self.nodes[node].server;
        server.data = copy;
        if server.engine == EngineKind::Mysql {
            // The donor's name is not copied, and its own lay in the old directory: no number of a transaction comes twice.
            server.origin += COPIED;
        }
        self.done(running, OpOutcome::Done);
    }

    fn failed(&mut self, running: &Running, reason: &str, diverged: bool) {
        let unknown = reason == NO_ANSWER;
        let outcome = OpOutcome::Failed { reason: reason.to_owned(), refused: false, diverged, unknown };
        self.done(running, outcome);
    }

    fn done(&mut self, running: &Running, outcome: OpOutcome) {
        let Running { node, incarnation, id, .. } = *running;
        let delay = self.random.within(100, 4 * MS);
        self.after(delay, move |world| {
            if let Some(agent) = world.nodes[node].agent.as_mut().filter(|agent| agent.incarnation == incarnation) {
                agent.generation += 1;
            }
            world.member_in(node, incarnation, Input::OpDone { id, outcome });
            world.probe_status(node, incarnation);
        });
    }

    pub(super) fn run_sync_op(&mut self, node: usize, incarnation: u64, id: u64, op: SyncOp) {
        self.log(node, "sync", || format!("{op:?}"));
        let pid = self.nodes[node].server.process.as_ref().map_or(0, |process| process.pid);
        let until = self.now + 1000 * MS;
        let running = Running { node, incarnation, id, pid, ends_heard: 0, epoch: Epoch(0), until };
        let took = self.random.within(MS, 25 * MS);
        self.after(took, move |world| world.perform_sync(running, op, None));
    }

    fn perform_sync(&mut self, running: Running, op: SyncOp, marker: Option<u32>) {
        let node = running.node;
        let alive = self.nodes[node].server.process.as_ref().is_some_and(|process| process.pid == running.pid);
        if !alive || self.now > running.until {
            self.sync_done(&running, Err("no answer".to_owned()));
            return;
        }
        if !self.nodes[node].server.answers(self.now) {
            self.after(LOOK_AGAIN, move |world| world.perform_sync(running, op, marker));
            return;
        }
        match op {
            SyncOp::SetRule { required_acks } => {
                self.set_rule(node, required_acks);
                self.sync_done(&running, Ok(None));
            }
            SyncOp::Confirm => self.confirm_rule(running, marker),
            SyncOp::Exclude(member) => {
                if !self.is_off(Control::ExcludeDoesNothing) {
                    self.exclude(node, node_of(member));
                }
                self.sync_done(&running, Ok(None));
            }
            SyncOp::Include(member) => {
                self.nodes[node].server.data.locked.remove(&node_of(member));
                self.sync_done(&running, Ok(None));
            }
        }
    }

    /// A marker is written; once it is acknowledged under the rule, the position is the floor.
    fn confirm_rule(&mut self, running: Running, marker: Option<u32>) {
        let node = running.node;
        if self.is_off(Control::ProofSkipped) {
            let floor = self.nodes[node].agent.as_ref().and_then(|agent| agent.member.state().sync.floor.clone());
            self.sync_done(&running, Ok(floor));
            return;
        }
        let marker = marker.unwrap_or_else(|| self.write(node, false));
        let waits =
            self.nodes[node].server.process.as_ref().is_some_and(|process| process.waiting.iter().any(|w| w.id == marker));
        if waits {
            self.after(LOOK_AGAIN, move |world| world.perform_sync(running, SyncOp::Confirm, Some(marker)));
        } else {
            let floor = self.nodes[node].server.data.position.clone();
            self.sync_done(&running, Ok(Some(floor)));
        }
    }

    fn sync_done(&mut self, running: &Running, outcome: Result<Option<Position>, String>) {
        let Running { node, incarnation, id, .. } = *running;
        let delay = self.random.within(100, 3 * MS);
        self.after(delay, move |world| world.member_in(node, incarnation, Input::SyncOpDone { id, outcome }));
    }
}
