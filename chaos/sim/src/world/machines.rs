//! Starts and crashes agents and supervisors, and simulates the dead-man's switch.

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
        if self.nodes[node].witness || self.nodes[node].supervisor.is_some() || self.is_lost(node) {
            return;
        }
        let nonce = Nonce(self.random.next_u64());
        self.nodes[node].supervisor =
            Some(Supervisor { nonce, armed: None, newest: Epoch(0), fired: Epoch(0), fence: Fence::Kill });
        self.log(node, "supervisor", || "runs".to_owned());
        if let Some(incarnation) = self.nodes[node].agent.as_ref().map(|agent| agent.incarnation) {
            self.connect(node, incarnation);
        }
    }

    pub(super) fn start_agent(&mut self, node: usize) {
        if self.nodes[node].agent.is_some() || self.is_lost(node) {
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
            boot: machine.boot,
            drain: std::time::Duration::from_millis(500),
        };
        machine.agent = Some(Agent {
            incarnation,
            last_tick: self.now,
            member: Member::new(config, machine.record.clone()),
            coordinator: None,
            leader_term: None,
            pending_orders: BTreeMap::new(),
            renewals: BTreeMap::new(),
            next_token: 0,
            generation: 0,
            newest_request: 0,
            exit_count: 0,
        });
        machine.heard_at = self.now;
        machine.disk_busy_until = self.now;
        // The last applied entries may not have reached the disk, so the replicated state briefly goes back.
        if self.random.chance(50) {
            let unflushed = usize::try_from(self.random.within(1, 4)).unwrap_or(1);
            machine.applied = machine.applied.saturating_sub(unflushed);
        }
        self.log(node, "agent", || format!("runs, start {incarnation}"));
        self.publish_state(node);
        self.after(MS, move |world| {
            world.connect(node, incarnation);
            world.agent_tick(node, incarnation);
            world.probe_loop(node, incarnation);
        });
    }

    /// The agent connects to the supervisor and receives its status.
    fn connect(&mut self, node: usize, incarnation: u64) {
        let Some(supervisor) = self.nodes[node].supervisor else { return };
        let running = self.nodes[node].server.process.is_some();
        if running && supervisor.armed.is_some() {
            self.coverage.hit("servers adopted");
        }
        let empty = !self.nodes[node].server.data.initialised;
        let (can_suspend, suspended) = (!self.options.old_supervisors, self.is_suspended(node));
        self.step_member(node, incarnation, Input::Switch { can_suspend, suspended, exempt: supervisor.fence == Fence::Never });
        let input = Input::SupervisorUp { nonce: supervisor.nonce, running, armed: supervisor.armed, empty };
        self.step_member(node, incarnation, input);
    }

    /// A record that was being written may or may not reach the disk.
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
        self.after(0, move |world| world.crash_agent(node));
        self.after(500 * MS, move |world| world.start_agent(node));
    }

    /// Supervisor and server die together.
    pub(super) fn crash_supervisor(&mut self, node: usize) {
        if self.nodes[node].supervisor.take().is_none() {
            return;
        }
        self.stop_process(node);
        self.log(node, "supervisor", || "has died".to_owned());
        if let Some(incarnation) = self.nodes[node].agent.as_ref().map(|agent| agent.incarnation) {
            self.after(MS, move |world| {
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
            self.after(800 * MS, move |world| world.stop_process(node));
        } else if self.nodes[node].server.process.is_some() {
            self.stop_process(node);
        } else {
            let reason = "was not running".to_owned();
            self.step_member(node, incarnation, Input::NotRunning { reason });
        }
    }

    pub(super) fn arm(
        &mut self,
        node: usize,
        incarnation: u64,
        nonce: Nonce,
        (epoch, deadline): (Epoch, Deadline),
        fence: Fence,
    ) {
        let paused = self.nodes[node].supervisor_paused_until;
        if paused > self.now {
            self.after(paused - self.now, move |world| world.arm(node, incarnation, nonce, (epoch, deadline), fence));
            return;
        }
        let now = self.nodes[node].clock.read(self.now);
        let (budget, is_suspended) = (self.kill_budget(), self.is_suspended(node));
        let fence = if self.has_control(Control::ExemptBesideOtherVoters) { Fence::Never } else { fence };
        let Some(supervisor) = self.nodes[node].supervisor.as_mut().filter(|supervisor| supervisor.nonce == nonce) else {
            return;
        };
        let is_current = epoch == supervisor.newest || (epoch > supervisor.newest && !is_suspended);
        let ok = is_current && epoch > supervisor.fired && deadline.left_for_holder(now) > budget;
        if ok {
            (supervisor.newest, supervisor.fence) = (epoch, fence);
            let later =
                supervisor.armed.filter(|(armed_for, _)| *armed_for == epoch).map_or(deadline, |(_, old)| old.later(deadline));
            supervisor.armed = Some((epoch, later));
            self.resume(node);
            self.watch_switch(node, nonce, epoch, later);
        }
        let delay = self.random.within(50, MS);
        self.after(delay, move |world| world.step_member(node, incarnation, Input::Armed { epoch, deadline, ok }));
    }

    pub(super) fn disarm(&mut self, node: usize, epoch: Epoch) {
        if let Some(supervisor) = &mut self.nodes[node].supervisor
            && supervisor.armed.is_some_and(|(armed_for, _)| armed_for == epoch)
        {
            supervisor.armed = None;
            if self.is_suspended(node) {
                self.fire(node, epoch);
            }
        }
    }

    fn kill_budget(&self) -> Duration {
        Duration::from_millis(self.raft.newest().settings.kill_budget_ms)
    }

    /// The dead-man's switch polls both clocks until the deadline is due.
    fn watch_switch(&mut self, node: usize, nonce: Nonce, epoch: Epoch, deadline: Deadline) {
        let due = deadline.earlier_by(self.kill_budget());
        let wait = self.nodes[node].clock.until(self.now, due).min(50 * MS);
        let wait = wait.max(self.nodes[node].supervisor_paused_until.saturating_sub(self.now));
        self.after(wait, move |world| {
            let machine = &mut world.nodes[node];
            let now = machine.clock.read(world.now);
            let Some(supervisor) = machine.supervisor.as_mut().filter(|supervisor| supervisor.nonce == nonce) else { return };
            if supervisor.armed != Some((epoch, deadline)) {
                return;
            }
            if machine.supervisor_paused_until > world.now || !due.over_for_holder(now) {
                world.watch_switch(node, nonce, epoch, deadline);
                return;
            }
            if world.options.control == Some(Control::SwitchDoesNotFire) {
                return;
            }
            match supervisor.fence {
                Fence::Never => {}
                Fence::Suspend => world.suspend(node, epoch),
                _ => world.fire(node, epoch),
            }
        });
    }

    /// The dead-man's switch kills the server.
    pub(super) fn fire(&mut self, node: usize, epoch: Epoch) {
        let Some(supervisor) = &mut self.nodes[node].supervisor else { return };
        (supervisor.armed, supervisor.fired) = (None, epoch);
        self.coverage.hit("switch fired");
        self.log(node, "switch", || format!("fires for {epoch}"));
        self.stop_process(node);
    }
}
