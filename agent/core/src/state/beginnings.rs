//! The positions at which MariaDB histories may have diverged.
//!
//! A recloned server reuses the sequence numbers of its discarded transactions. A member that holds one of those, and was down
//! until the number was reused, has the right position and the wrong rows. So its position is compared with each new primary's
//! starting position, and not only with the primary's current one.

use std::collections::BTreeMap;
use std::ops::Bound;

use serde::{Deserialize, Serialize};

use crate::ids::Epoch;
use crate::position::Position;

/// Changes of the primary that are remembered. Whoever missed more of them is copied.
const MAX: usize = 200;

/// What each primary held that took over from another.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Beginnings {
    held: BTreeMap<Epoch, Position>,
    /// Those up to this one are forgotten.
    forgotten: Epoch,
}

// === impl Beginnings ===

impl Beginnings {
    pub(super) fn note(&mut self, epoch: Epoch, held: Position) {
        self.held.insert(epoch, held);
        while self.held.len() > MAX
            && let Some((epoch, _)) = self.held.pop_first()
        {
            self.forgotten = epoch;
        }
    }

    /// Since when the primary is the same member, however often it was appointed again. Its replicas need not know that: they go on receiving.
    #[must_use]
    pub fn newest(&self) -> Epoch {
        self.held.last_key_value().map_or(Epoch(1), |(epoch, _)| *epoch)
    }

    /// What the primary held when its reign began.
    #[must_use]
    pub fn began(&self) -> Option<&Position> {
        self.held.last_key_value().map(|(_, held)| held)
    }

    /// Whether all that `held` says was kept, where nothing newer than the epoch `received` is in it.
    #[must_use]
    pub fn kept(&self, received: Epoch, held: &Position) -> bool {
        let missed = (Bound::Excluded(received), Bound::Unbounded);
        received >= self.forgotten && self.held.range(missed).all(|(_, began)| began.contains(held))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gtids(text: &str) -> Position {
        Position::Mariadb(text.parse().expect("GTIDs"))
    }

    #[test]
    fn a_number_that_was_given_again_meanwhile_does_not_hide_a_lost_transaction() {
        let mut beginnings = Beginnings::default();
        beginnings.note(Epoch(2), gtids("0-1-104"));
        beginnings.note(Epoch(3), gtids("0-1-104,0-2-106"));
        assert!(!beginnings.kept(Epoch(1), &gtids("0-1-108")), "109 of server 1 may be there by now");
        assert!(beginnings.kept(Epoch(1), &gtids("0-1-103")));
        assert!(beginnings.kept(Epoch(2), &gtids("0-1-104,0-2-105")));
    }

    #[test]
    fn whoever_missed_what_is_forgotten_is_not_believed() {
        let mut beginnings = Beginnings::default();
        for epoch in 2..=MAX as u64 + 2 {
            beginnings.note(Epoch(epoch), gtids("0-1-9"));
        }
        assert!(!beginnings.kept(Epoch(1), &gtids("0-1-1")));
        assert!(beginnings.kept(Epoch(2), &gtids("0-1-1")));
    }
}
