//! What goes wrong.

use std::time::Duration;

use regent_core::Settings;
use regent_core::member::Input;
use regent_core::settings::Acknowledge;
use regent_core::state::Command;

use super::{World, id_of, node_of};
use crate::clock::{MS, Micros};
use crate::control::Control;
use crate::options::Maintenance;

// === impl World ===

impl World {
    /// Faults happen from now until `until`.
    pub fn disturb(&mut self, until: Micros) {
        if self.options.stalls_only {
            return self.stall_repeatedly(until);
        }
        self.calm = false;
        match self.options.maintenance {
            Some(Maintenance::QuorumLoss) => self.plan_quorum_loss(),
            Some(Maintenance::Restore | Maintenance::Upgrade) => self.plan_restore(),
            None => {}
        }
        self.disturb_again(until);
    }

    fn disturb_again(&mut self, until: Micros) {
        if self.now >= until {
            return;
        }
        self.fault();
        let pause = self.random.within(20 * MS, 1800 * MS);
        self.after(pause, move |world| world.disturb_again(until));
    }

    /// All faults end: everything runs again and reaches everything.
    pub fn heal(&mut self) {
        self.calm = true;
        self.network.heal();
        for node in 0..self.nodes.len() {
            self.nodes[node].disk_slow = 1;
            self.after(5000 * MS, move |world| {
                world.start_supervisor(node);
                world.start_agent(node);
            });
        }
    }

    fn fault(&mut self) {
        let primary = self.raft.newest().primary.as_ref().map(|primary| node_of(primary.member));
        let any = self.random.below(self.nodes.len());
        let node = primary.filter(|_| self.random.chance(60)).unwrap_or(any);
        let time = self.random.within(100 * MS, 4000 * MS);
        let kind = self.random.below(17);
        if matches!(kind, 5 | 11) && self.nodes[node].paused_until > self.now {
            return; // What waits for the end of a pause must stay in order.
        }
        self.log(node, "FAULT", || format!("kind {kind} for {} ms", time / MS));
        match kind {
            0 | 1 => self.stop_process(node),
            2 => {
                let now = self.now;
                if let Some(process) = &mut self.nodes[node].server.process {
                    process.hung_until = process.hung_until.max(now + time);
                }
            }
            3 | 4 => {
                self.crash_agent(node);
                self.after(time, move |world| world.start_agent(node));
            }
            5 => self.nodes[node].paused_until = self.now + time,
            6 | 7 => self.partition(time),
            8 => self.one_way(node, time),
            9 if self.options.memory => self.crash_machine(node, time),
            9 => {
                self.crash_supervisor(node);
                self.after(time, move |world| world.start_supervisor(node));
            }
            10 if self.options.memory && self.random.chance(40) => {
                (0..self.nodes.len()).for_each(|node| self.crash_machine(node, time));
            }
            10 => self.crash_machine(node, time),
            11 => self.freeze_machine(node, time),
            12 => {
                self.nodes[node].disk_slow = self.random.within(5, 200);
                self.after(time, move |world| world.nodes[node].disk_slow = 1);
            }
            13 => self.ask(),
            16 => self.orphan(node),
            14 => {
                self.network.loss = self.random.within(2, 25);
                self.network.late = self.random.within(5, 40);
                self.network.late_max = self.random.within(50, 1500) * MS;
                self.network.twice = 10;
                self.after(time, |world| {
                    (world.network.loss, world.network.late, world.network.late_max) = (0, 1, 300 * MS);
                });
            }
            _ => self.elect(any, true),
        }
    }

    /// A server without its agent for long, silent for a while and then back.
    fn orphan(&mut self, node: usize) {
        let (silent, alone) = (self.random.within(1500, 3000) * MS, self.random.within(3000, 8000) * MS);
        self.crash_agent(node);
        let until = self.now + silent;
        if let Some(process) = &mut self.nodes[node].server.process {
            process.hung_until = process.hung_until.max(until);
        }
        self.after(alone, move |world| world.start_agent(node));
    }

    fn partition(&mut self, time: Micros) {
        let (mut left, mut right) = (Vec::new(), Vec::new());
        for node in 0..self.nodes.len() {
            if self.random.chance(50) { left.push(node) } else { right.push(node) }
        }
        self.network.split(&left, &right);
        self.after(time, |world| world.network.join());
    }

    /// One direction of one machine's traffic is lost.
    fn one_way(&mut self, node: usize, time: Micros) {
        let inward = self.random.chance(50);
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            if inward {
                self.network.set(other, node, true);
            } else {
                self.network.set(node, other, true);
            }
        }
        self.after(time, |world| world.network.join());
    }

    fn crash_machine(&mut self, node: usize, time: Micros) {
        self.crash_agent(node);
        self.crash_supervisor(node);
        self.lose_memory(node);
        self.after(time, move |world| world.start_supervisor(node));
        self.after(time + 20 * MS, move |world| world.start_agent(node));
    }

    /// Of what only the memory had, some may have reached the disk by itself.
    fn lose_memory(&mut self, node: usize) {
        if !self.is_off(Control::MemoryNotMissed) {
            self.nodes[node].boot += 1;
        }
        let data = &self.nodes[node].server.data;
        let (synced, received) = (data.synced, data.history.len());
        if synced < received {
            let kept = usize::try_from(self.random.within(synced as u64, received as u64 - 1)).unwrap_or(synced);
            self.nodes[node].server.truncate(received - kept);
            self.coverage.note("memories lost");
            self.log(node, "memory", || format!("{} writes are lost", received - kept));
        }
    }

    /// Agent, supervisor and server stand still; one clock may stand still with them. The supervisor runs before the server.
    pub(super) fn freeze_machine(&mut self, node: usize, time: Micros) {
        let machine = &mut self.nodes[node];
        let until = machine.paused_until.max(machine.supervisor_paused_until).max(self.now + time);
        machine.paused_until = until;
        machine.supervisor_paused_until = until;
        if let Some(process) = &mut machine.server.process {
            process.hung_until = process.hung_until.max(until + 5 * MS);
        }
        let incarnation = machine.incarnation;
        self.after(time, move |world| world.member_in(node, incarnation, Input::AgentResumed));
        if self.random.chance(50) {
            self.after(time, move |world| world.nodes[node].clock.suspended += time);
        }
    }

    /// A person asks for something: a switchover, another lease, a member to leave.
    fn ask(&mut self) {
        let Some(leader) = self.raft.leader else { return };
        let (term, epoch) = (self.raft.term, self.raft.newest().epoch);
        let kind = self.random.below(4);
        let command = match kind {
            0 => {
                let Settings { sync, durability, acknowledge, .. } = self.raft.newest().settings.clone();
                let acknowledge = match acknowledge {
                    Acknowledge::Disk if self.options.memory => Acknowledge::Memory,
                    _ => Acknowledge::Disk,
                };
                let settings = Settings { sync, durability, acknowledge, ..Settings::fast() };
                let tolerant = settings.clone().with_stall_tolerance(1000);
                let lease_ms = if self.random.chance(50) { 1000 } else { 1400 };
                Command::SetSettings {
                    settings: if self.random.chance(25) { tolerant } else { Settings { lease_ms, ..settings } },
                }
            }
            1 => {
                let node = self.random.below(self.nodes.len());
                if let Some(incarnation) = self.nodes[node].agent.as_ref().map(|agent| agent.incarnation) {
                    self.member_in(node, incarnation, Input::Leave { patience: Duration::from_secs(20) });
                }
                return;
            }
            _ => {
                let to = Some(id_of(self.random.below(self.options.databases))).filter(|_| kind == 2);
                let reason = "asked for".to_owned();
                Command::RequestSwitchover { epoch, to, allow_data_loss: false, reason }
            }
        };
        self.raft_propose(leader, term, command, None);
    }
}
