//! The network between members: blocked directions, loss, delay, duplicates.

use crate::clock::{MS, Micros};
use crate::random::Random;

#[derive(Clone, Debug)]
pub struct Network {
    blocked: Vec<Vec<bool>>,
    /// Percentage of messages that are dropped.
    pub loss: u64,
    /// Percentage of messages that are late by up to `late_max`.
    pub late: u64,
    /// Longest delay of a late message.
    pub late_max: Micros,
    /// Percentage of messages that are delivered twice.
    pub duplicates: u64,
}

impl Network {
    /// A fully connected network of `count` members.
    #[must_use]
    pub fn new(count: usize) -> Self {
        Self { blocked: vec![vec![false; count]; count], loss: 0, late: 1, late_max: 300 * MS, duplicates: 1 }
    }

    /// Blocks or opens one direction.
    pub fn set(&mut self, from: usize, to: usize, blocked: bool) {
        self.blocked[from][to] = blocked;
    }

    /// Blocks both directions between two groups.
    pub fn split(&mut self, left: &[usize], right: &[usize]) {
        for (a, b) in left.iter().flat_map(|a| right.iter().map(move |b| (*a, *b))) {
            self.set(a, b, true);
            self.set(b, a, true);
        }
    }

    /// Removes all partitions, loss, late delivery and duplication.
    pub fn heal(&mut self) {
        let count = self.blocked.len();
        *self = Self { late: 0, duplicates: 0, ..Self::new(count) };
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
    pub fn connects(&self, a: usize, b: usize) -> bool {
        self.can_send(a, b) && self.can_send(b, a)
    }

    /// The delay of one message.
    pub fn delay(&self, random: &mut Random) -> Micros {
        if random.chance(self.late) { random.within(MS, self.late_max) } else { random.within(100, 2 * MS) }
    }
}
