//! Faults that end by themselves. A cluster with default settings must keep all its servers through them.

use super::{World, node_of};
use crate::clock::{MS, Micros};

/// The longest stall of the primary alone, of its agent, and of the whole cluster.
const PRIMARY: Micros = 5000 * MS;
const AGENT: Micros = 10_000 * MS;
const SHARED: Micros = 30_000 * MS;
const RECOVERY: Micros = 4000 * MS;

impl World {
    pub(super) fn stall_repeatedly(&mut self, until: Micros) {
        if self.now + SHARED < until {
            let time = self.stall();
            self.after(time + RECOVERY, move |world| world.stall_repeatedly(until));
        }
    }

    /// Begins one stall, and returns its length.
    fn stall(&mut self) -> Micros {
        let primary = self.raft.newest().primary.as_ref().map_or(0, |primary| node_of(primary.member));
        let all: Vec<usize> = (0..self.nodes.len()).collect();
        let others = |node: usize| -> Vec<usize> { all.iter().copied().filter(|other| *other != node).collect() };
        let kind = self.random.below(3);
        let (nodes, longest) = match self.random.below(3) {
            0 => (vec![primary], if kind == 0 { AGENT } else { PRIMARY }),
            1 => (others(primary), SHARED),
            _ => (all.clone(), SHARED),
        };
        let time = self.random.within(longest / 4, longest);
        for node in nodes {
            self.log(node, "FAULT", || format!("stall of kind {kind} for {} ms", time / MS));
            match kind {
                0 => {
                    self.crash_agent(node);
                    self.after(time, move |world| world.start_agent(node));
                }
                1 => self.freeze_machine(node, time),
                _ => {
                    self.network.split(&[node], &others(node));
                    self.after(time, |world| world.network.join());
                }
            }
        }
        time
    }
}
