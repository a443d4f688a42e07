//! Members that stay slow. With default settings they keep their primary, and still replace one whose host is lost.

use regent_core::Epoch;
use regent_core::settings::Durability;

use super::{World, node_of};
use crate::clock::{MS, Micros};
use crate::control::Control;

const COMMIT_GAP_MAX: Micros = 5000 * MS;
const REPLACEMENT_MAX: Micros = 20_000 * MS;
/// How long a slow machine runs between two pauses.
const TURN: Micros = 100 * MS;

impl World {
    /// Makes the links, the machines or the disks slow.
    pub(super) fn slow_down(&mut self, until: Micros) {
        self.slowness = self.random.in_range(300, 800) * MS;
        let kind = self.random.index_below(3);
        for node in 0..self.nodes.len() {
            self.log(node, "FAULT", || format!("slowness of kind {kind}"));
            match kind {
                0 => self.network.latency = self.slowness / 2,
                1 => self.run_in_turns(node),
                _ => self.nodes[node].disk_slowdown = self.slowness / (2 * MS),
            }
        }
        self.schedule(until - self.now, |world| world.slowness = 0);
    }

    /// How much longer than usual Raft waits for a message.
    pub(super) fn tolerated_delay(&self) -> Micros {
        if self.has_control(Control::ElectionsIgnoreDelays) { 0 } else { self.slowness }
    }

    pub(super) fn answers_in_time(&self, node: usize) -> bool {
        self.nodes[node].is_agent_running(self.now + self.tolerated_delay())
    }

    fn run_in_turns(&mut self, node: usize) {
        if self.slowness == 0 {
            return;
        }
        let pause = self.random.in_range(self.slowness / 2, self.slowness);
        if self.nodes[node].paused_until <= self.now {
            self.pause_processes(node, pause);
        }
        self.schedule(pause + TURN, move |world| world.run_in_turns(node));
    }

    pub(super) fn watch_slow_cluster(&mut self, until: Micros) {
        self.expect_commits(self.raft.newest_state().epoch, until - REPLACEMENT_MAX - COMMIT_GAP_MAX);
    }

    fn expect_commits(&mut self, epoch: Epoch, until: Micros) {
        if self.now >= until {
            return self.lose_primary_host();
        }
        let before = self.checks.acked_writes.count();
        self.schedule(COMMIT_GAP_MAX, move |world| {
            if world.raft.newest_state().epoch != epoch || world.coverage.count("servers ended") > 0 {
                world.checks.fail("slow_is_not_dead", "a server was ended or replaced".to_owned());
            } else if world.checks.acked_writes.count() == before {
                world.checks.fail("slow_is_not_dead", format!("no commit for {} ms", COMMIT_GAP_MAX / MS));
            }
            world.expect_commits(epoch, until);
        });
    }

    fn lose_primary_host(&mut self) {
        let Some(primary) = self.raft.newest_state().primary.as_ref().map(|primary| node_of(primary.member)) else { return };
        self.log(primary, "FAULT", || "the host is lost".to_owned());
        self.network.partition(&[primary], &(0..self.nodes.len()).collect::<Vec<usize>>());
        self.crash_machine(primary, REPLACEMENT_MAX);
        // In `strict` mode the last server takes no writes.
        let may_commit = self.options.database_count > 2 || self.options.durability != Durability::Strict;
        let before = self.checks.acked_writes.count();
        self.schedule(REPLACEMENT_MAX, move |world| {
            if may_commit && world.checks.acked_writes.count() == before {
                world.checks.fail("slow_is_not_dead", format!("no new primary after {} ms", REPLACEMENT_MAX / MS));
            }
        });
    }
}
