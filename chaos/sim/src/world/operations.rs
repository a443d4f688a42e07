//! Operations on the fake server. Each takes time, may find the server gone, and may take effect after its agent has died.

use regent_core::member::{Input, Op, OpOutcome, StartupAction, SyncOp};
use regent_core::{EngineKind, Epoch, MemberId, Position};

use super::{World, id_of, node_of};
use crate::clock::{MS, Micros};
use crate::control::Control;
use crate::server::Receiver;

/// The timeout of short operations, such as stopping or starting replication and admitting clients.
const OP_TIMEOUT: Micros = 3000 * MS;
/// The error of an operation whose outcome is unknown.
const NO_ANSWER: &str = "the server does not answer";
const POLL_INTERVAL: Micros = 20 * MS;

/// The poll interval for a recovering server that refuses connections.
const RECOVERY_POLL_INTERVAL: Micros = 300 * MS;

/// Added to a server's GTID identity, so that each new data directory gets a new server UUID.
pub(super) const ORIGIN_STEP: u32 = 0x100;

#[derive(Clone, Debug)]
struct RunningOp {
    node: usize,
    /// Identifies the agent process that started the operation.
    incarnation: u64,
    id: u64,
    pid: u64,
    /// The number of server exits that the agent had seen when the operation started.
    exit_count: u64,
    epoch: Epoch,
    deadline: Micros,
}

impl World {
    pub(super) fn run_op(&mut self, node: usize, incarnation: u64, id: u64, op: Op) {
        self.log(node, "op", || format!("{op:?}"));
        let pid = self.nodes[node].server.process.as_ref().map_or(0, |process| process.pid);
        let Some(agent) = &mut self.nodes[node].agent else { return };
        agent.op_generation += 1;
        let epoch = agent.member.writable_epoch().unwrap_or_default();
        let exit_count = agent.exit_count;
        let running = RunningOp { node, incarnation, id, pid, exit_count, epoch, deadline: self.now + OP_TIMEOUT };
        let slowdown = self.nodes[node].disk_slowdown;
        let (low, high) = match &op {
            Op::Initialise => (100, 400),
            Op::Start => (50, 300),
            Op::TakeIn { .. } => (20, 400),
            Op::Reclone { .. } => (300, 1500),
            Op::Promote { .. } | Op::Stop => (5, 60),
            _ => (1, 25),
        };
        let delay = self.random.in_range(low * MS, high * MS) * slowdown.min(4);
        if let Op::Reclone { .. } = &op {
            let verdict = self.checks.freezes.on_data_change(id_of(node), "discards what it has");
            self.checks.record("promise_kept", verdict);
            self.coverage.hit("reclones");
            self.stop_process(node);
        }
        if matches!(op, Op::Follow { .. }) {
            self.nodes[node].running_follows.insert((incarnation, id));
        }
        self.schedule(delay, move |world| world.perform_op(running, op));
    }

    fn perform_op(&mut self, running: RunningOp, op: Op) {
        let node = running.node;
        if self.nodes[node].supervisor.is_none() {
            self.fail_op(&running, "the supervisor is gone", false);
            return;
        }
        match op {
            Op::Initialise => {
                self.nodes[node].server.data.initialised = true;
                self.finish_op(&running, OpOutcome::Done);
            }
            Op::Start => {
                if self.nodes[node].server.process.is_some() {
                    self.fail_op(&running, "it runs", false);
                    return;
                }
                self.start_process(node);
                let pid = self.nodes[node].server.process.as_ref().map_or(0, |process| process.pid);
                self.await_startup(RunningOp { pid, ..running });
            }
            Op::EndRecovery => {
                self.stop_process(node);
                self.nodes[node].server.data.needs_recovery = false;
                self.coverage.hit("recoveries ended alone");
                self.finish_op(&running, OpOutcome::Done);
            }
            Op::Reclone { donor, .. } => self.reclone(&running, node_of(donor)),
            Op::TakeIn { now, life, new } => {
                let outcome = self.swap_data(node, (now, life), new);
                self.finish_op(&running, outcome);
            }
            _ => self.perform_on_server(running, op),
        }
    }

    fn perform_on_server(&mut self, running: RunningOp, op: Op) {
        let node = running.node;
        if self.nodes[node].server.process.as_ref().is_none_or(|process| process.pid != running.pid) {
            self.fail_op(&running, "the server has ended", false);
            return;
        }
        if !self.nodes[node].server.responds(self.now) {
            if self.now > running.deadline {
                self.fail_op(&running, NO_ANSWER, false);
            } else {
                self.schedule(POLL_INTERVAL, move |world| world.perform_on_server(running, op));
            }
            return;
        }
        match op {
            // It waits for the session in which an earlier agent process was setting up replication.
            Op::Freeze { .. } if self.nodes[node].running_follows.iter().any(|(agent, _)| *agent < running.incarnation) => {
                self.schedule(POLL_INTERVAL, move |world| world.perform_on_server(running, op));
            }
            Op::Freeze { reach } => self.freeze_receiver(running, reach),
            Op::Follow { primary, acknowledges, unsynced, primary_holds, .. } => {
                self.follow(running, primary, (acknowledges, unsynced), primary_holds);
            }
            Op::PauseReceiver => {
                self.coverage.hit("paused receivers");
                self.stop_receiving(node);
                self.finish_op(&running, OpOutcome::Done);
            }
            Op::Promote { required_acks, .. } => self.promote(&running, required_acks),
            Op::Demote => self.demote(running),
            Op::SoftFence => {
                self.block_writes(node);
                self.finish_op(&running, OpOutcome::Done);
            }
            Op::Stop => {
                // A clean stop first applies all received writes, so they are on disk.
                self.nodes[node].server.data.synced_len = self.nodes[node].server.data.history.len();
                let outcome = self.report_position(node);
                self.stop_process(node);
                self.finish_op(&running, outcome);
            }
            Op::Admit => {
                if let Some(process) = &mut self.nodes[node].server.process {
                    process.admits_clients = true;
                }
                self.finish_op(&running, OpOutcome::Done);
            }
            Op::PrepareStop | Op::Initialise | Op::Start | Op::EndRecovery | Op::Reclone { .. } | Op::TakeIn { .. } => {
                self.finish_op(&running, OpOutcome::Done)
            }
        }
    }

    /// Waits until a started server accepts connections. If it is blocked in recovery, the member state machine decides whether
    /// it replicates from a primary or ends recovery.
    fn await_startup(&mut self, running: RunningOp) {
        let node = running.node;
        if self.nodes[node].server.process.as_ref().is_none_or(|process| process.pid != running.pid) {
            self.fail_op(&running, "the server has ended", false);
            return;
        }
        if !self.nodes[node].server.data.needs_recovery {
            let outcome = self.report_position(node);
            self.finish_op(&running, outcome);
            return;
        }
        let agent = self.nodes[node].agent.as_ref().filter(|agent| agent.incarnation == running.incarnation);
        let Some(agent) = agent else { return };
        if agent.exit_count != running.exit_count {
            self.fail_op(&running, "the server has ended", false);
            return;
        }
        let action = agent.member.startup_action();
        match action {
            StartupAction::EndRecovery => {
                self.finish_op(&running, OpOutcome::Waits);
                return;
            }
            StartupAction::Find(primary) if self.reaches_primary(node, node_of(primary)) => {
                self.step_member(node, running.incarnation, Input::Serves(primary));
            }
            StartupAction::Receive(primary) if self.reaches_primary(node, node_of(primary)) => {
                let source = self.nodes[node_of(primary)].server.data.clone();
                if !source.position.contains(&self.nodes[node].server.data.position) {
                    self.fail_op(&running, "histories", true);
                    return;
                }
                source.history.into_iter().for_each(|write| self.nodes[node].server.append(write));
                self.nodes[node].server.data.synced_len = self.nodes[node].server.data.history.len();
                self.nodes[node].server.data.needs_recovery = false;
                self.coverage.hit("starts that received");
            }
            _ => {}
        }
        self.schedule(RECOVERY_POLL_INTERVAL, move |world| world.await_startup(running));
    }

    fn reaches_primary(&self, node: usize, primary: usize) -> bool {
        let server = &self.nodes[primary].server;
        let writable = server.process.as_ref().is_some_and(|process| process.writable_epoch.is_some());
        writable && server.responds(self.now) && self.network.is_connected(node, primary)
    }

    /// Stops replication for a failover and reports the position. First waits, up to the deadline, to reach `target`.
    fn freeze_receiver(&mut self, running: RunningOp, target: Option<Position>) {
        let node = running.node;
        let is_behind = target.as_ref().is_some_and(|target| !self.nodes[node].server.data.position.contains(target));
        let is_streaming = self.nodes[node].server.process.as_ref().is_some_and(|process| process.receiver.is_some());
        if is_behind && is_streaming && self.now < running.deadline {
            self.schedule(POLL_INTERVAL, move |world| world.freeze_receiver(running, target));
            return;
        }
        if self.nodes[node].server.process.as_ref().is_none_or(|process| process.pid != running.pid) {
            self.fail_op(&running, "the server has ended", false);
            return;
        }
        if self.has_control(Control::PositionBeforeStop) {
            self.schedule(80 * MS, move |world| world.stop_receiving(node));
        } else {
            self.stop_receiving(node);
        }
        let outcome = self.report_position(node);
        self.finish_op(&running, outcome);
    }

    fn report_position(&self, node: usize) -> OpOutcome {
        let server = &self.nodes[node].server;
        let (position, origin) = (server.data.position.clone(), server.origin_text());
        OpOutcome::Held { position, origin, system_id: String::new(), unfit: None }
    }

    /// Starts replicating from `primary`, unless this server has diverged. That is checked against the primary's last known
    /// position, then against the primary itself.
    fn follow(
        &mut self,
        running: RunningOp,
        primary: MemberId,
        (acknowledges, unsynced): (bool, bool),
        known_position: Option<Position>,
    ) {
        let (node, upstream) = (running.node, node_of(primary));
        if self.nodes[node].server.process.as_ref().is_none_or(|process| process.pid != running.pid) {
            self.fail_op(&running, "the server has ended", false);
            return;
        }
        if let Some(known_position) = known_position {
            let local = &self.nodes[node].server.data.position;
            let reachable = self.reaches_primary(node, upstream);
            let compatible =
                known_position.contains(local) || (reachable && self.nodes[upstream].server.data.position.contains(local));
            if !compatible {
                // Retry only while the agent is alive, because the agent, not the server, compares the positions.
                let agent_alive = self.nodes[node].agent.as_ref().is_some_and(|agent| agent.incarnation == running.incarnation);
                if self.now < running.deadline && agent_alive {
                    let retry =
                        move |world: &mut World| world.follow(running, primary, (acknowledges, unsynced), Some(known_position));
                    self.schedule(100 * MS, retry);
                } else {
                    self.fail_op(&running, "histories", reachable);
                }
                return;
            }
        }
        let acknowledges = acknowledges || self.has_control(Control::AcknowledgesOutsideTheSet);
        self.stop_receiving(node);
        self.nodes[node].server.data.upstream = Some(upstream);
        if let Some(process) = &mut self.nodes[node].server.process {
            process.receiver =
                Some(Receiver { upstream, acknowledges, skips_fsync: unsynced, connection: None, heard_at: self.now });
        }
        let delay = self.random.in_range(MS, 10 * MS);
        self.schedule(delay, move |world| world.connect_receiver(node));
        self.finish_op(&running, OpOutcome::Done);
    }

    fn promote(&mut self, running: &RunningOp, required_acks: u32) {
        let (node, pid) = (running.node, running.pid);
        self.stop_receiving(node);
        self.nodes[node].server.data.upstream = None;
        self.nodes[node].server.data.synced_len = self.nodes[node].server.data.history.len();
        if self.has_control(Control::OpensBeforeTheWait) {
            self.schedule(60 * MS, move |world| {
                if let Some(process) = world.nodes[node].server.process.as_mut().filter(|process| process.pid == pid) {
                    process.required_acks = required_acks;
                }
            });
        } else if let Some(process) = &mut self.nodes[node].server.process {
            process.required_acks = required_acks;
        }
        self.allow_writes(node, running.epoch);
        self.finish_op(running, OpOutcome::Done);
    }

    /// Blocks new writes, lets waiting commits finish, and reports the final position.
    fn demote(&mut self, running: RunningOp) {
        let node = running.node;
        let Some(process) = self.nodes[node].server.process.as_mut().filter(|process| process.pid == running.pid) else {
            self.fail_op(&running, "the server has ended", false);
            return;
        };
        if process.writable_epoch.is_some() && self.random.chance(5) {
            let outcome = OpOutcome::Failed { reason: "not now".to_owned(), refused: true, diverged: false, unknown: false };
            self.finish_op(&running, outcome);
            return;
        }
        process.writable_epoch = None;
        if process.waiting_commits.is_empty() {
            let position = Some(self.nodes[node].server.data.position.clone());
            self.finish_op(&running, OpOutcome::Final { position, stopped: false });
        } else if self.now < running.deadline {
            self.schedule(POLL_INTERVAL, move |world| world.demote(running));
        } else {
            self.fail_op(&running, "commits wait", false);
        }
    }

    fn reclone(&mut self, running: &RunningOp, donor: usize) {
        let node = running.node;
        if !self.reaches_primary(node, donor) || self.nodes[node].server.process.is_some() {
            self.fail_op(running, "the donor does not give", false);
            return;
        }
        let mut copy = self.nodes[donor].server.data.clone();
        copy.upstream = None;
        copy.synced_len = copy.history.len();
        let server = &mut self.nodes[node].server;
        server.data = copy;
        if server.engine == EngineKind::Mysql {
            // A clone gets a new server UUID, neither the donor's nor its old one, so no GTID is reused.
            server.origin += ORIGIN_STEP;
        }
        self.finish_op(running, OpOutcome::Done);
    }

    fn fail_op(&mut self, running: &RunningOp, reason: &str, diverged: bool) {
        let unknown = reason == NO_ANSWER;
        let outcome = OpOutcome::Failed { reason: reason.to_owned(), refused: false, diverged, unknown };
        self.finish_op(running, outcome);
    }

    fn finish_op(&mut self, running: &RunningOp, outcome: OpOutcome) {
        let RunningOp { node, incarnation, id, .. } = *running;
        self.nodes[node].running_follows.remove(&(incarnation, id));
        let delay = self.random.in_range(100, 4 * MS);
        self.schedule(delay, move |world| {
            if let Some(agent) = world.nodes[node].agent.as_mut().filter(|agent| agent.incarnation == incarnation) {
                agent.op_generation += 1;
            }
            world.step_member(node, incarnation, Input::OpDone { id, outcome });
            world.probe_status(node, incarnation);
        });
    }

    /// Starts an operation that changes or verifies the server's synchronous replication.
    pub(super) fn run_sync_op(&mut self, node: usize, incarnation: u64, id: u64, op: SyncOp) {
        self.log(node, "sync", || format!("{op:?}"));
        let pid = self.nodes[node].server.process.as_ref().map_or(0, |process| process.pid);
        let deadline = self.now + 1000 * MS;
        let running = RunningOp { node, incarnation, id, pid, exit_count: 0, epoch: Epoch(0), deadline };
        let delay = self.random.in_range(MS, 25 * MS);
        self.schedule(delay, move |world| world.perform_sync_op(running, op, None));
    }

    fn perform_sync_op(&mut self, running: RunningOp, op: SyncOp, marker: Option<u32>) {
        let node = running.node;
        let alive = self.nodes[node].server.process.as_ref().is_some_and(|process| process.pid == running.pid);
        if !alive || self.now > running.deadline {
            self.finish_sync_op(&running, Err("no answer".to_owned()));
            return;
        }
        if !self.nodes[node].server.responds(self.now) {
            self.schedule(POLL_INTERVAL, move |world| world.perform_sync_op(running, op, marker));
            return;
        }
        match op {
            SyncOp::SetRule { required_acks } => {
                self.set_required_acks(node, required_acks);
                self.finish_sync_op(&running, Ok(None));
            }
            SyncOp::Confirm => self.confirm_sync(running, marker),
            SyncOp::Exclude(member) => {
                if !self.has_control(Control::ExcludeDoesNothing) {
                    self.exclude_replica(node, node_of(member));
                }
                self.finish_sync_op(&running, Ok(None));
            }
            SyncOp::Include(member) => {
                self.nodes[node].server.data.locked_replicas.remove(&node_of(member));
                self.finish_sync_op(&running, Ok(None));
            }
        }
    }

    /// Verifies synchronous replication with a test write (the marker). Once replicas have acknowledged it, reports the server's
    /// position, which a member must reach from then on to be promoted.
    fn confirm_sync(&mut self, running: RunningOp, marker: Option<u32>) {
        let node = running.node;
        if self.has_control(Control::ProofSkipped) {
            let min_position = self.nodes[node].agent.as_ref().and_then(|agent| agent.member.state().sync.floor.clone());
            self.finish_sync_op(&running, Ok(min_position));
            return;
        }
        let marker = marker.unwrap_or_else(|| self.execute_write(node, false));
        let is_waiting = self.nodes[node]
            .server
            .process
            .as_ref()
            .is_some_and(|process| process.waiting_commits.iter().any(|w| w.id == marker));
        if is_waiting {
            self.schedule(POLL_INTERVAL, move |world| world.perform_sync_op(running, SyncOp::Confirm, Some(marker)));
        } else {
            let min_position = self.nodes[node].server.data.position.clone();
            self.finish_sync_op(&running, Ok(Some(min_position)));
        }
    }

    fn finish_sync_op(&mut self, running: &RunningOp, outcome: Result<Option<Position>, String>) {
        let RunningOp { node, incarnation, id, .. } = *running;
        let delay = self.random.in_range(100, 3 * MS);
        self.schedule(delay, move |world| world.step_member(node, incarnation, Input::SyncOpDone { id, outcome }));
    }
}
