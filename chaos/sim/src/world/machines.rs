//! Starts and crashes agents and supervisors, and simulates the dead-man's switch, with which a supervisor fences its server when
//! the lease expires. An `incarnation` identifies one agent process.

use std::collections::BTreeMap;
use std::time::Duration;

use regent_core::member::{Fence, Input, Member, MemberConfig};
use regent_core::{Deadline, Epoch, Nonce};

use super::{World, id_of};
use crate::clock::MS;
use crate::control::Control;
use crate::node::{Agent, Supervisor};

impl World {
    pub(super) fn start_supervisor(&mut self, node: usize) {
        if self.nodes[node].witness
            || self.nodes[node].supervisor.is_some()
            || self.is_permanently_lost(node)
            || self.is_powered_off(node)
        {
            return;
        }
        let nonce = Nonce(self.random.next_u64());
        self.nodes[node].supervisor = Some(Supervisor {
            nonce,
            armed_lease: None,
            newest_epoch: Epoch(0),
            fenced_epoch: Epoch(0),
            fence_mode: Fence::Kill,
        });
        self.log(node, "supervisor", || "runs".to_owned());
        if let Some(incarnation) = self.nodes[node].agent.as_ref().map(|agent| agent.incarnation) {
            self.connect_to_supervisor(node, incarnation);
        }
    }

    pub(super) fn start_agent(&mut self, node: usize) {
        if self.nodes[node].agent.is_some() || self.is_permanently_lost(node) || self.is_powered_off(node) {
            return;
        }
        self.nodes[node].incarnation += 1;
        let incarnation = self.nodes[node].incarnation;
        let machine = &mut self.nodes[node];
        machine.paused_until = 0;
        let config = MemberConfig {
            id: id_of(node),
            witness: machine.witness,
            engine: self.options.engine,
            incarnation,
            database_address: format!("127.0.0.1:{}", 3000 + node),
            boot: machine.boot_count,
            drain: std::time::Duration::from_millis(500),
        };
        machine.agent = Some(Agent {
            incarnation,
            last_tick: self.now,
            member: Member::new(config, machine.record.clone()),
            coordinator: None,
            leader_term: None,
            pending_orders: BTreeMap::new(),
            pending_renewals: BTreeMap::new(),
            next_token: 0,
            op_generation: 0,
            newest_request: 0,
            exit_count: 0,
        });
        machine.leader_heard_at = self.now;
        machine.disk_busy_until = self.now;
        // Sometimes rewind the applied index, because the last applied Raft entries may not have reached the disk.
        if self.random.chance(50) {
            let unflushed = usize::try_from(self.random.in_range(1, 4)).unwrap_or(1);
            machine.applied_index = machine.applied_index.saturating_sub(unflushed);
        }
        self.log(node, "agent", || format!("runs, start {incarnation}"));
        self.publish_state(node);
        if self.options.power_fencing {
            self.start_fencer(node, incarnation);
        }
        self.schedule(MS, move |world| {
            world.connect_to_supervisor(node, incarnation);
            world.agent_tick_loop(node, incarnation);
            world.probe_loop(node, incarnation);
        });
    }

    /// The agent connects to the supervisor and receives its status.
    fn connect_to_supervisor(&mut self, node: usize, incarnation: u64) {
        let Some(supervisor) = self.nodes[node].supervisor else { return };
        let running = self.nodes[node].server.process.is_some();
        if running && supervisor.armed_lease.is_some() {
            self.coverage.hit("servers adopted");
        }
        let empty = !self.nodes[node].server.data.initialised;
        let (can_suspend, suspended) = (!self.options.old_supervisors, self.is_suspended(node));
        self.step_member(
            node,
            incarnation,
            Input::DeadManSwitch { can_suspend, suspended, ignores_deadline: supervisor.fence_mode == Fence::Never },
        );
        let input = Input::SupervisorUp { nonce: supervisor.nonce, running, armed: supervisor.armed_lease, empty };
        self.step_member(node, incarnation, input);
    }

    /// Kills the agent. A pending write of its durable state may or may not reach the disk.
    pub(super) fn crash_agent(&mut self, node: usize) {
        if self.nodes[node].agent.take().is_none() {
            return;
        }
        let persisted = self.random.chance(50) && !self.has_control(Control::RecordForgotten);
        if let Some(record) = self.nodes[node].pending_record.take().filter(|_| persisted) {
            self.nodes[node].record = record;
        }
        if self.raft.leader == Some(node) {
            self.raft.leader = None;
        }
        self.log(node, "agent", || "has died".to_owned());
    }

    /// The agent exits on request, and is restarted.
    pub(super) fn restart_agent(&mut self, node: usize) {
        self.schedule(0, move |world| world.crash_agent(node));
        self.schedule(500 * MS, move |world| world.start_agent(node));
    }

    /// Supervisor and server die together.
    pub(super) fn crash_supervisor(&mut self, node: usize) {
        if self.nodes[node].supervisor.take().is_none() {
            return;
        }
        self.stop_process(node);
        self.log(node, "supervisor", || "has died".to_owned());
        if let Some(incarnation) = self.nodes[node].agent.as_ref().map(|agent| agent.incarnation) {
            self.schedule(MS, move |world| {
                if world.nodes[node].supervisor.is_none() {
                    world.step_member(node, incarnation, Input::SupervisorDown);
                }
            });
        }
    }

    /// Handles the agent's request to kill the server. Replies `NotRunning` if there is none.
    pub(super) fn on_kill_request(&mut self, node: usize, incarnation: u64) {
        if self.nodes[node].supervisor.is_none() {
            return;
        }
        if self.has_control(Control::EndToldEarly) {
            let reason = "killed".to_owned();
            self.step_member(node, incarnation, Input::Exited { reason });
            self.schedule(800 * MS, move |world| world.stop_process(node));
        } else if self.nodes[node].server.process.is_some() {
            self.stop_process(node);
        } else {
            let reason = "was not running".to_owned();
            self.step_member(node, incarnation, Input::NotRunning { reason });
        }
    }

    /// Gives the supervisor a lease deadline to enforce, and resumes a suspended server if the lease is accepted.
    pub(super) fn arm_deadline(
        &mut self,
        node: usize,
        incarnation: u64,
        nonce: Nonce,
        (epoch, deadline): (Epoch, Deadline),
        fence: Fence,
    ) {
        let until = self.nodes[node].supervisor_paused_until;
        if until > self.now {
            self.schedule(until - self.now, move |world| world.arm_deadline(node, incarnation, nonce, (epoch, deadline), fence));
            return;
        }
        let now = self.nodes[node].clock.read(self.now);
        let (budget, is_suspended) = (self.kill_budget(), self.is_suspended(node));
        let fence = if self.has_control(Control::ExemptBesideOtherVoters) { Fence::Never } else { fence };
        let Some(supervisor) = self.nodes[node].supervisor.as_mut().filter(|supervisor| supervisor.nonce == nonce) else {
            return;
        };
        let is_current = epoch == supervisor.newest_epoch || (epoch > supervisor.newest_epoch && !is_suspended);
        let ok = is_current && epoch > supervisor.fenced_epoch && deadline.left_for_holder(now) > budget;
        if ok {
            (supervisor.newest_epoch, supervisor.fence_mode) = (epoch, fence);
            let later = supervisor
                .armed_lease
                .filter(|(armed_for, _)| *armed_for == epoch)
                .map_or(deadline, |(_, old)| old.later(deadline));
            supervisor.armed_lease = Some((epoch, later));
            self.resume_server(node);
            self.watch_lease_deadline(node, nonce, epoch, later);
        }
        let delay = self.random.in_range(50, MS);
        self.schedule(delay, move |world| world.step_member(node, incarnation, Input::Armed { epoch, deadline, ok }));
    }

    pub(super) fn disarm_deadline(&mut self, node: usize, epoch: Epoch) {
        if let Some(supervisor) = &mut self.nodes[node].supervisor
            && supervisor.armed_lease.is_some_and(|(armed_for, _)| armed_for == epoch)
        {
            supervisor.armed_lease = None;
            if self.is_suspended(node) {
                self.fence_by_kill(node, epoch);
            }
        }
    }

    /// How long before the lease deadline the supervisor starts to fence.
    fn kill_budget(&self) -> Duration {
        Duration::from_millis(self.raft.newest_state().settings.kill_budget_ms)
    }

    /// Polls the machine's clocks, and fences the server [`Self::kill_budget`] before the lease deadline.
    fn watch_lease_deadline(&mut self, node: usize, nonce: Nonce, epoch: Epoch, deadline: Deadline) {
        let due = deadline.earlier_by(self.kill_budget());
        let wait = self.nodes[node].clock.time_until(self.now, due).min(50 * MS);
        let wait = wait.max(self.nodes[node].supervisor_paused_until.saturating_sub(self.now));
        self.schedule(wait, move |world| {
            let machine = &mut world.nodes[node];
            let now = machine.clock.read(world.now);
            let Some(supervisor) = machine.supervisor.as_mut().filter(|supervisor| supervisor.nonce == nonce) else { return };
            if supervisor.armed_lease != Some((epoch, deadline)) {
                return;
            }
            if machine.supervisor_paused_until > world.now || !due.over_for_holder(now) {
                world.watch_lease_deadline(node, nonce, epoch, deadline);
                return;
            }
            if world.options.control == Some(Control::SwitchDoesNotFire) {
                return;
            }
            match supervisor.fence_mode {
                Fence::Never => {}
                Fence::Suspend => world.suspend_server(node, epoch),
                _ => world.fence_by_kill(node, epoch),
            }
        });
    }

    /// The dead-man's switch kills the server.
    pub(super) fn fence_by_kill(&mut self, node: usize, epoch: Epoch) {
        let Some(supervisor) = &mut self.nodes[node].supervisor else { return };
        (supervisor.armed_lease, supervisor.fenced_epoch) = (None, epoch);
        self.coverage.hit("switch fired");
        self.log(node, "switch", || format!("fires for {epoch}"));
        self.stop_process(node);
    }
}
