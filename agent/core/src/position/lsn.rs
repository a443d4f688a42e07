//! PostgreSQL: WAL positions and timelines.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::PositionError;

/// A position in the write-ahead log, written `16/B374D848`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Lsn(pub u64);

/// A position on a timeline, with that timeline's history.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct WalPosition {
    /// The timeline that `lsn` is on.
    pub timeline: u32,
    /// The end of the locally durable WAL.
    pub lsn: Lsn,
    /// The ancestors of `timeline`, oldest first: (ancestor timeline, the LSN at which the next timeline forked from it).
    pub ancestors: Vec<(u32, Lsn)>,
}

impl fmt::Display for Lsn {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:X}/{:X}", self.0 >> 32, self.0 & 0xFFFF_FFFF)
    }
}

impl FromStr for Lsn {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bad = || PositionError { what: "LSN", text: text.to_owned() };
        let (high, low) = text.split_once('/').ok_or_else(bad)?;
        let half = |part: &str| u32::from_str_radix(part, 16).map_err(|_| bad());
        Ok(Self(u64::from(half(high)?) << 32 | u64::from(half(low)?)))
    }
}

impl WalPosition {
    /// Whether `other` is at or before this position, on this timeline or on an ancestor up to the fork. Equal timeline numbers
    /// are not enough: the histories must match too.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        if other.lsn.0 == 0 {
            return true;
        }
        if self.timeline == other.timeline {
            return self.ancestors == other.ancestors && self.lsn >= other.lsn;
        }
        match self.ancestors.iter().position(|(timeline, _)| *timeline == other.timeline) {
            Some(at) => self.ancestors[..at] == other.ancestors[..] && other.lsn <= self.ancestors[at].1,
            None => false,
        }
    }

    /// Whether `other` is on an abandoned branch of an older timeline, so that this history can never contain it.
    #[must_use]
    pub fn has_diverged_from(&self, other: &Self) -> bool {
        other.timeline < self.timeline && !self.contains(other)
    }

    /// Whether either position contains the other, so that the distance between them is meaningful.
    #[must_use]
    pub fn same_history(&self, other: &Self) -> bool {
        self.contains(other) || other.contains(self)
    }
}

impl fmt::Display for WalPosition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.timeline, self.lsn)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn wal_position(timeline: u32, lsn: u64, ancestors: &[(u32, u64)]) -> WalPosition {
        WalPosition { timeline, lsn: Lsn(lsn), ancestors: ancestors.iter().map(|(t, l)| (*t, Lsn(*l))).collect() }
    }

    #[test]
    fn lsn_round_trips_through_text() {
        assert_eq!("16/B374D848".parse::<Lsn>().map(|lsn| lsn.to_string()), Ok("16/B374D848".to_owned()));
        assert!("16B374D848".parse::<Lsn>().is_err());
    }

    #[test]
    fn a_later_position_of_the_same_timeline_contains_the_earlier_one() {
        assert!(wal_position(1, 20, &[]).contains(&wal_position(1, 10, &[])));
        assert!(!wal_position(1, 10, &[]).contains(&wal_position(1, 20, &[])));
    }

    #[test]
    fn a_new_timeline_contains_the_old_one_up_to_the_fork_only() {
        let new = wal_position(2, 50, &[(1, 30)]);
        assert!(new.contains(&wal_position(1, 30, &[])));
        assert!(!new.contains(&wal_position(1, 31, &[])), "written after the fork, on the abandoned side");
        assert!(!wal_position(1, 90, &[]).contains(&new));
    }

    #[test]
    fn position_past_a_fork_has_diverged_but_one_further_on_the_same_history_has_not() {
        let new = wal_position(3, 50, &[(1, 30)]);
        assert!(new.has_diverged_from(&wal_position(1, 31, &[])) && new.has_diverged_from(&wal_position(2, 40, &[(1, 30)])));
        assert!(!new.has_diverged_from(&wal_position(1, 30, &[])));
        assert!(
            !new.has_diverged_from(&wal_position(3, 51, &[(1, 30)]))
                && !new.has_diverged_from(&wal_position(4, 60, &[(1, 30), (3, 55)]))
        );
    }

    #[test]
    fn same_timeline_number_with_different_forks_is_not_contained() {
        let left = wal_position(2, 50, &[(1, 30)]);
        let right = wal_position(2, 40, &[(1, 20)]);
        assert!(!left.contains(&right) && !right.contains(&left));
        assert!(!wal_position(3, 90, &[(1, 30), (2, 60)]).contains(&right));
    }
}
