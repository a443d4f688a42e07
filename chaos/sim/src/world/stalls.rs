//! Transient faults. With default settings, they must not cause any server to be killed.

use super::{World, node_of};
use crate::clock::{MS, Micros};

/// The longest stall of the primary alone, of its agent, and of the whole cluster.
const MAX_PRIMARY_STALL: Micros = 5000 * MS;
const MAX_AGENT_STALL: Micros = 10_000 * MS;
const MAX_SHARED_STALL: Micros = 30_000 * MS;
/// The pause between two stalls.
const RECOVERY_TIME: Micros = 4000 * MS;

impl World {
    pub(super) fn stall_repeatedly(&mut self, until: Micros) {
        if self.now + MAX_SHARED_STALL < until {
            let duration = self.inject_stall();
            self.schedule(duration + RECOVERY_TIME, move |world| world.stall_repeatedly(until));
        }
    }

    /// Begins one stall, and returns its length.
    fn inject_stall(&mut self) -> Micros {
        let primary = self.raft.newest_state().primary.as_ref().map_or(0, |primary| node_of(primary.member));
        let all: Vec<usize> = (0..self.nodes.len()).collect();
        let others = |node: usize| -> Vec<usize> { all.iter().copied().filter(|other| *other != node).collect() };
        let kind = self.random.index_below(3);
        let (nodes, longest) = match self.random.index_below(3) {
            0 => (vec![primary], if kind == 0 { MAX_AGENT_STALL } else { MAX_PRIMARY_STALL }),
            1 => (others(primary), MAX_SHARED_STALL),
            _ => (all.clone(), MAX_SHARED_STALL),
        };
        // Two members cannot tell a longer stall from the loss of the other host.
        let longest = if self.options.power_fencing { MAX_PRIMARY_STALL } else { longest };
        let duration = self.random.in_range(longest / 4, longest);
        for node in nodes {
            self.log(node, "FAULT", || format!("stall of kind {kind} for {} ms", duration / MS));
            match kind {
                0 => {
                    self.crash_agent(node);
                    self.schedule(duration, move |world| world.start_agent(node));
                }
                1 => self.pause_machine(node, duration),
                _ => {
                    self.network.partition(&[node], &others(node));
                    self.schedule(duration, |world| world.network.unblock_all());
                }
            }
        }
        duration
    }
}
