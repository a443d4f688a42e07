//! The positions at which MariaDB histories may have diverged.
//!
//! A recloned server reuses the sequence numbers of its discarded transactions. A member that holds a discarded transaction, and
//! was down until its number was reused, has the right position and the wrong rows. So a member's position is compared with each
//! new primary's starting position, not only with the primary's current position.

use std::collections::BTreeMap;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::ids::Epoch;
use crate::position::Position;

/// How many primary changes are retained. A member that missed more is recloned.
const MAX_RETAINED: usize = 200;

/// The starting position of each primary that succeeded a different member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct BranchPoints {
    #[serde(rename = "held")]
    positions: BTreeMap<Epoch, Position>,
    /// Entries up to and including this epoch were dropped.
    #[serde(rename = "forgotten")]
    pruned_through: Epoch,
}

impl BranchPoints {
    pub(super) fn record(&mut self, epoch: Epoch, position: Position) {
        self.positions.insert(epoch, position);
        while self.positions.len() > MAX_RETAINED
            && let Some((epoch, _)) = self.positions.pop_first()
        {
            self.pruned_through = epoch;
        }
    }

    /// The epoch in which the current primary succeeded another member. Later promotions of the same member do not count, because
    /// replicas keep receiving and need not learn of them.
    #[must_use]
    pub fn newest(&self) -> Epoch {
        self.positions.last_key_value().map_or(Epoch(1), |(epoch, _)| *epoch)
    }

    /// The current primary's position when it succeeded another member.
    #[must_use]
    pub fn start_position(&self) -> Option<&Position> {
        self.positions.last_key_value().map(|(_, position)| position)
    }

    /// Whether all transactions in `position` survived the later failovers. `position` must contain none from after epoch
    /// `received`.
    #[must_use]
    pub fn survived_failovers(&self, received: Epoch, position: &Position) -> bool {
        let missed = (Bound::Excluded(received), Bound::Unbounded);
        received >= self.pruned_through && self.positions.range(missed).all(|(_, start)| start.contains(position))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gtids(text: &str) -> Position {
        Position::Mariadb(text.parse().expect("GTIDs"))
    }

    #[test]
    fn reused_sequence_number_does_not_hide_lost_transaction() {
        let mut points = BranchPoints::default();
        points.record(Epoch(2), gtids("0-1-104"));
        points.record(Epoch(3), gtids("0-1-104,0-2-106"));
        assert!(
            !points.survived_failovers(Epoch(1), &gtids("0-1-108")),
            "0-1-108 is lost even if server 1 has since written 109"
        );
        assert!(points.survived_failovers(Epoch(1), &gtids("0-1-103")));
        assert!(points.survived_failovers(Epoch(2), &gtids("0-1-104,0-2-105")));
    }

    #[test]
    fn position_older_than_the_retained_epochs_is_not_assumed_to_have_survived_failovers() {
        let mut points = BranchPoints::default();
        for epoch in 2..=MAX_RETAINED as u64 + 2 {
            points.record(Epoch(epoch), gtids("0-1-9"));
        }
        assert!(!points.survived_failovers(Epoch(1), &gtids("0-1-1")));
        assert!(points.survived_failovers(Epoch(2), &gtids("0-1-1")));
    }
}
