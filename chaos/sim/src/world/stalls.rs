//! Faults that end by themselves. A cluster with default settings must keep all its servers through them.

use super::{World, node_of};
use crate::clock::{MS, Micros};

/// The longest stall of the primary alone, of its agent, and of the whole cluster.
const MAX_PRIMARY_STALL: Micros = 5000 * MS;
const MAX_AGENT_STALL: Micros = 10_000 * MS;
const MAX_SHARED_STALL: Micros = 30_000 * MS;
const RECOVERY_TIME: Micros = 4000 * MS;

impl World {
    pub(super) fn stall_repeatedly(&mut self, until: Micros) {
        if self.now + MAX_SHARED_STALL < until {
            let duration = self.stall();
            self.after(duration + RECOVERY_TIME, move |world| world.stall_repeatedly(until));
        }
    }

    /// Begins one stall, and returns its length.
    fn stall(&mut self) -> Micros {
        let primary = self.raft.newest().primary.as_ref().map_or(0, |primary| node_of(primary.member));
        let all: Vec<usize> = (0..self.nodes.len()).collect();
        let others = |node: usize| -> Vec<usize> { all.iter().copied().filter(|other| *other != node).collect() };
        let kind = self.random.below(3);
        let (nodes, longest) = match self.random.below(3) {
            0 => (vec![primary], if kind == 0 { MAX_AGENT_STALL } else { MAX_PRIMARY_STALL }),
            1 => (others(primary), MAX_SHARED_STALL),
            _ => (all.clone(), MAX_SHARED_STALL),
        };
        let duration = self.random.within(longest / 4, longest);
        for node in nodes {
            self.log(node, "FAULT", || format!("stall of kind {kind} for {} ms", duration / MS));
            match kind {
                0 => {
                    self.crash_agent(node);
                    self.after(duration, move |world| world.start_agent(node));
                }
                1 => self.freeze_machine(node, duration),
                _ => {
                    self.network.split(&[node], &others(node));
                    self.after(duration, |world| world.network.unblock_all());
                }
            }
        }
        duration
    }
}
