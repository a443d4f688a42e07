//! The network between members: blocked directions, loss, delay, duplicates.

use crate::clock::{MS, Micros};
use crate::random::Random;

#[derive(Clone, Debug)]
pub struct Network {
    blocked: Vec<Vec<bool>>,
    /// Percentage of messages that are dropped.
    pub loss_percent: u64,
    /// Percentage of messages that are delayed by up to `max_delay`.
    pub late_percent: u64,
    /// Longest delay of a late message.
    pub max_delay: Micros,
    /// Every message takes this much longer, give or take a quarter.
    pub latency: Micros,
    /// Percentage of messages that are delivered twice.
    pub duplicate_percent: u64,
}

impl Network {
    /// A fully connected network of `count` members.
    #[must_use]
    pub fn new(count: usize) -> Self {
        Self {
            blocked: vec![vec![false; count]; count],
            loss_percent: 0,
            late_percent: 1,
            max_delay: 300 * MS,
            latency: 0,
            duplicate_percent: 1,
        }
    }

    /// Blocks or opens one direction.
    pub fn set_blocked(&mut self, from: usize, to: usize, blocked: bool) {
        self.blocked[from][to] = blocked;
    }

    /// Blocks both directions between two groups.
    pub fn partition(&mut self, left: &[usize], right: &[usize]) {
        for (a, b) in left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b))) {
            self.set_blocked(a, b, true);
            self.set_blocked(b, a, true);
        }
    }

    /// Removes all partitions, loss, late delivery and duplication.
    pub fn heal(&mut self) {
        let count = self.blocked.len();
        *self = Self { late_percent: 0, duplicate_percent: 0, ..Self::new(count) };
    }

    /// Removes all partitions. Loss and delay remain.
    pub fn unblock_all(&mut self) {
        for row in &mut self.blocked {
            row.fill(false);
        }
    }

    #[must_use]
    pub fn can_send(&self, from: usize, to: usize) -> bool {
        from == to || !self.blocked[from][to]
    }

    /// Whether messages pass in both directions.
    #[must_use]
    pub fn is_connected(&self, a: usize, b: usize) -> bool {
        self.can_send(a, b) && self.can_send(b, a)
    }

    /// The delay of one message.
    pub fn random_delay(&self, random: &mut Random) -> Micros {
        let latency = if self.latency > 0 { random.in_range(self.latency * 3 / 4, self.latency * 5 / 4) } else { 0 };
        latency
            + if random.chance(self.late_percent) { random.in_range(MS, self.max_delay) } else { random.in_range(100, 2 * MS) }
    }
}
