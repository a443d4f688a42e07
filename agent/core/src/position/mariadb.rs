//! MariaDB: the newest GTID per (domain, server), as in `gtid_binlog_state`.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::PositionError;

/// `gtid_binlog_state`: per domain and originating server the highest sequence number.
///
/// Equal numbers of different servers are *different* transactions, hence the server in the key.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct MariadbGtids {
    #[serde(rename = "newest")]
    highest_sequences: BTreeMap<(u32, u32), u64>,
}

impl MariadbGtids {
    pub fn insert(&mut self, domain: u32, server: u32, sequence: u64) {
        let newest = self.highest_sequences.entry((domain, server)).or_default();
        *newest = (*newest).max(sequence);
    }

    /// The highest sequence number that `server` wrote in `domain`, or 0.
    #[must_use]
    pub fn newest_of(&self, domain: u32, server: u32) -> u64 {
        self.highest_sequences.get(&(domain, server)).copied().unwrap_or(0)
    }

    /// Whether this state includes every transaction of `other`.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        other
            .highest_sequences
            .iter()
            .all(|(origin, sequence)| self.highest_sequences.get(origin).is_some_and(|own| own >= sequence))
    }

    /// An upper bound on the transactions of this state that `other` lacks. Sequence numbers are compared per domain.
    #[must_use]
    pub fn count_missing_in(&self, other: &Self) -> u64 {
        if other.contains(self) {
            return 0;
        }
        let (own, others) = (self.highest_per_domain(), other.highest_per_domain());
        let gap = |(domain, newest): (&u32, &u64)| newest.saturating_sub(others.get(domain).copied().unwrap_or(0));
        let missing = own.iter().map(gap).fold(0, u64::saturating_add);
        missing.max(1)
    }

    /// The sum of each domain's highest sequence number.
    #[must_use]
    pub fn amount(&self) -> u64 {
        self.highest_per_domain().values().copied().fold(0, u64::saturating_add)
    }

    /// The newest transaction of each domain: its sequence number, and the server that wrote it.
    #[must_use]
    pub fn heads(&self) -> BTreeMap<u32, (u64, u32)> {
        let mut heads: BTreeMap<u32, (u64, u32)> = BTreeMap::new();
        for (&(domain, server), &sequence) in &self.highest_sequences {
            let head = heads.entry(domain).or_insert((sequence, server));
            *head = (*head).max((sequence, server));
        }
        heads
    }

    /// The newest GTID of each domain, in the format of `gtid_slave_pos` and `MASTER_GTID_WAIT`.
    #[must_use]
    pub fn newest_per_domain(&self) -> String {
        let texts: Vec<String> =
            self.heads().iter().map(|(domain, (sequence, server))| format!("{domain}-{server}-{sequence}")).collect();
        texts.join(",")
    }

    /// Each (domain, server ID, highest sequence number).
    pub fn origins(&self) -> impl Iterator<Item = (u32, u32, u64)> + '_ {
        self.highest_sequences.iter().map(|((domain, server), sequence)| (*domain, *server, *sequence))
    }

    /// See [`super::Position::without_errant`]; `origins` are server ids.
    #[must_use]
    pub(super) fn without_errant(&self, baseline: &Self, origins: &[String]) -> Self {
        let mut kept = Self::default();
        for (&(domain, server), &sequence) in &self.highest_sequences {
            if origins.iter().any(|origin| *origin == server.to_string()) {
                kept.insert(domain, server, sequence);
            } else if let Some(known) = baseline.highest_sequences.get(&(domain, server)) {
                kept.insert(domain, server, sequence.min(*known));
            }
        }
        kept
    }

    fn highest_per_domain(&self) -> BTreeMap<u32, u64> {
        let mut domains = BTreeMap::new();
        for (&(domain, _), &sequence) in &self.highest_sequences {
            let newest: &mut u64 = domains.entry(domain).or_default();
            *newest = (*newest).max(sequence);
        }
        domains
    }
}

impl fmt::Display for MariadbGtids {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, ((domain, server), sequence)) in self.highest_sequences.iter().enumerate() {
            if index > 0 {
                f.write_str(",")?;
            }
            write!(f, "{domain}-{server}-{sequence}")?;
        }
        Ok(())
    }
}

impl FromStr for MariadbGtids {
    type Err = PositionError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bad = || PositionError { what: "MariaDB GTID list", text: text.to_owned() };
        let mut gtids = Self::default();
        for gtid in text.split(',').map(str::trim).filter(|gtid| !gtid.is_empty()) {
            let mut parts = gtid.split('-');
            let (Some(domain), Some(server), Some(sequence), None) = (parts.next(), parts.next(), parts.next(), parts.next())
            else {
                return Err(bad());
            };
            gtids.insert(
                domain.parse().map_err(|_| bad())?,
                server.parse().map_err(|_| bad())?,
                sequence.parse().map_err(|_| bad())?,
            );
        }
        Ok(gtids)
    }
}

impl From<MariadbGtids> for String {
    fn from(gtids: MariadbGtids) -> Self {
        gtids.to_string()
    }
}

impl TryFrom<String> for MariadbGtids {
    type Error = PositionError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn gtids(text: &str) -> MariadbGtids {
        text.parse().expect("GTIDs")
    }

    #[test]
    fn same_sequence_from_another_server_is_a_different_transaction() {
        assert!(!gtids("0-2-7").contains(&gtids("0-1-7")));
        assert!(gtids("0-1-7,0-2-9").contains(&gtids("0-1-7")));
    }

    #[test]
    fn diverged_history_counts_as_missing_even_at_a_lower_sequence() {
        assert_eq!(gtids("0-1-8").count_missing_in(&gtids("0-1-7,0-2-9")), 1);
        assert_eq!(gtids("0-1-10").count_missing_in(&gtids("0-1-7")), 3);
    }

    #[test]
    fn newest_per_domain_lists_the_highest_gtid_of_each_domain() {
        assert_eq!(gtids("0-1-7,0-2-9,1-1-4").newest_per_domain(), "0-2-9,1-1-4");
    }
}
