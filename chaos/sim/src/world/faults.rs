//! Random fault injection.

use std::time::Duration;

use regent_core::Settings;
use regent_core::member::Input;
use regent_core::settings::Acknowledge;
use regent_core::state::Command;

use super::{World, id_of, node_of};
use crate::clock::{MS, Micros};
use crate::control::Control;
use crate::options::Maintenance;

impl World {
    pub fn inject_faults(&mut self, until: Micros) {
        if self.options.slow {
            self.slow_down(until);
        }
        if self.options.stalls_only && self.options.slow {
            return self.watch_slow_cluster(until);
        } else if self.options.stalls_only {
            return self.stall_repeatedly(until);
        }
        self.faults_off = false;
        match self.options.maintenance {
            Some(Maintenance::QuorumLoss) => self.schedule_quorum_loss(),
            Some(Maintenance::Restore | Maintenance::Upgrade) => self.schedule_restore(),
            None => {}
        }
        self.fault_loop(until);
    }

    fn fault_loop(&mut self, until: Micros) {
        if self.now >= until {
            return;
        }
        self.inject_fault();
        let pause = self.random.in_range(20 * MS, 1800 * MS) * self.fault_scale();
        self.schedule(pause, move |world| world.fault_loop(until));
    }

    /// Ends all faults: repairs the network and disks, and restarts crashed processes.
    pub fn heal(&mut self) {
        self.faults_off = true;
        self.network.heal();
        for node in 0..self.nodes.len() {
            self.nodes[node].disk_slowdown = 1;
            self.schedule(5000 * MS, move |world| {
                world.start_supervisor(node);
                world.start_agent(node);
            });
        }
    }

    /// Fencing takes seconds, so faults must last longer to reach it.
    fn fault_scale(&self) -> u64 {
        if self.options.power_fencing { 4 } else { 1 }
    }

    fn inject_fault(&mut self) {
        let primary = self.raft.newest_state().primary.as_ref().map(|primary| node_of(primary.member));
        let random_node = self.random.index_below(self.nodes.len());
        let node = primary.filter(|_| self.random.chance(60)).unwrap_or(random_node);
        let duration = self.random.in_range(100 * MS, 4000 * MS) * self.fault_scale();
        let kind = self.random.index_below(17);
        if matches!(kind, 5 | 11) && self.nodes[node].paused_until > self.now {
            return; // Do not pause twice: that would reorder the events that wait for the current pause to end.
        }
        self.log(node, "FAULT", || format!("kind {kind} for {} ms", duration / MS));
        match kind {
            1 if self.options.power_fencing => self.break_fence_devices(duration),
            0 | 1 => self.stop_process(node),
            2 => {
                let now = self.now;
                if let Some(process) = &mut self.nodes[node].server.process {
                    process.hung_until = process.hung_until.max(now + duration);
                }
            }
            3 | 4 => {
                self.crash_agent(node);
                self.schedule(duration, move |world| world.start_agent(node));
            }
            5 => self.nodes[node].paused_until = self.now + duration,
            6 | 7 => self.partition(duration),
            8 => self.partition_one_way(node, duration),
            9 if self.options.memory_acks => self.crash_machine(node, duration),
            9 => {
                self.crash_supervisor(node);
                self.schedule(duration, move |world| world.start_supervisor(node));
            }
            10 if self.options.memory_acks && self.random.chance(40) => {
                (0..self.nodes.len()).for_each(|node| self.crash_machine(node, duration));
            }
            10 => self.crash_machine(node, duration),
            11 if self.options.power_fencing && self.random.chance(70) => self.suspend_host(node, duration),
            11 => self.pause_machine(node, duration),
            12 => {
                self.nodes[node].disk_slowdown = self.random.in_range(5, 200);
                self.schedule(duration, move |world| world.nodes[node].disk_slowdown = 1);
            }
            13 => self.operator_action(),
            16 => self.hang_without_agent(node),
            14 => {
                self.network.loss_percent = self.random.in_range(2, 25);
                self.network.late_percent = self.random.in_range(5, 40);
                self.network.max_delay = self.random.in_range(50, 1500) * MS;
                self.network.duplicate_percent = 10;
                self.schedule(duration, |world| {
                    (world.network.loss_percent, world.network.late_percent, world.network.max_delay) = (0, 1, 300 * MS);
                });
            }
            _ => self.start_election(random_node, true),
        }
    }

    /// Crashes the agent for a long time. Its server hangs at first, and recovers before the agent returns.
    fn hang_without_agent(&mut self, node: usize) {
        let (hang, downtime) = (self.random.in_range(1500, 3000) * MS, self.random.in_range(3000, 8000) * MS);
        self.crash_agent(node);
        let until = self.now + hang;
        if let Some(process) = &mut self.nodes[node].server.process {
            process.hung_until = process.hung_until.max(until);
        }
        self.schedule(downtime, move |world| world.start_agent(node));
    }

    fn partition(&mut self, duration: Micros) {
        let (mut left, mut right) = (Vec::new(), Vec::new());
        for node in 0..self.nodes.len() {
            if self.random.chance(50) { left.push(node) } else { right.push(node) }
        }
        self.network.partition(&left, &right);
        self.schedule(duration, |world| world.network.unblock_all());
    }

    /// One direction of one machine's traffic is lost.
    fn partition_one_way(&mut self, node: usize, duration: Micros) {
        let inbound = self.random.chance(50);
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            if inbound {
                self.network.set_blocked(other, node, true);
            } else {
                self.network.set_blocked(node, other, true);
            }
        }
        self.schedule(duration, |world| world.network.unblock_all());
    }

    pub(super) fn crash_machine(&mut self, node: usize, duration: Micros) {
        self.crash_agent(node);
        self.crash_supervisor(node);
        self.lose_unsynced_writes(node);
        self.schedule(duration, move |world| world.start_supervisor(node));
        self.schedule(duration + 20 * MS, move |world| world.start_agent(node));
    }

    /// Drops unsynced writes in a reboot. Some of them may have reached the disk anyway.
    fn lose_unsynced_writes(&mut self, node: usize) {
        if !self.has_control(Control::MemoryNotMissed) {
            self.nodes[node].boot_count += 1;
        }
        let data = &self.nodes[node].server.data;
        let (synced, received) = (data.synced_len, data.history.len());
        if synced < received {
            let kept = usize::try_from(self.random.in_range(synced as u64, received as u64 - 1)).unwrap_or(synced);
            self.nodes[node].server.truncate(received - kept);
            self.coverage.hit("memories lost");
            self.log(node, "memory", || format!("{} writes are lost", received - kept));
        }
    }

    /// Pauses the agent, supervisor and server, and sometimes `CLOCK_MONOTONIC_RAW`. The supervisor resumes before the server.
    pub(super) fn pause_machine(&mut self, node: usize, duration: Micros) {
        self.pause_processes(node, duration);
        if self.random.chance(50) {
            self.schedule(duration, move |world| world.nodes[node].clock.suspended_time += duration);
        }
    }

    pub(super) fn pause_processes(&mut self, node: usize, duration: Micros) {
        let machine = &mut self.nodes[node];
        let until = machine.paused_until.max(machine.supervisor_paused_until).max(self.now + duration);
        machine.paused_until = until;
        machine.supervisor_paused_until = until;
        if let Some(process) = &mut machine.server.process {
            process.hung_until = process.hung_until.max(until + 5 * MS);
        }
        let incarnation = machine.incarnation;
        self.schedule(duration, move |world| world.step_member(node, incarnation, Input::AgentResumed));
    }

    /// An operator requests a switchover, a settings change, or that a member leaves.
    fn operator_action(&mut self) {
        let Some(leader) = self.raft.leader else { return };
        let (term, epoch) = (self.raft.term, self.raft.newest_state().epoch);
        let kind = self.random.index_below(4);
        let command = match kind {
            0 => {
                let Settings { sync, durability, acknowledge, .. } = self.raft.newest_state().settings.clone();
                let acknowledge = match acknowledge {
                    Acknowledge::Disk if self.options.memory_acks => Acknowledge::Memory,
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
                let node = self.random.index_below(self.nodes.len());
                if let Some(incarnation) = self.nodes[node].agent.as_ref().map(|agent| agent.incarnation) {
                    self.step_member(node, incarnation, Input::Leave { patience: Duration::from_secs(20) });
                }
                return;
            }
            _ => {
                let to = Some(id_of(self.random.index_below(self.options.database_count))).filter(|_| kind == 2);
                let reason = "asked for".to_owned();
                Command::RequestSwitchover { epoch, to, allow_data_loss: false, reason }
            }
        };
        self.raft_propose(leader, term, command, None);
    }
}
