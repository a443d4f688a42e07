//! MySQL: GTID sets, tags included.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::PositionError;

/// A set of GTIDs: per source (`uuid` or `uuid:tag`, lower case) sorted, disjoint, non-adjacent closed intervals.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct GtidSet {
    sources: BTreeMap<String, Vec<(u64, u64)>>,
}

/// MySQL's highest transaction number.
const GTID_MAX: u64 = i64::MAX.unsigned_abs();

impl GtidSet {
    /// Adds one GTID or interval.
    pub fn insert(&mut self, source: &str, first: u64, last: u64) {
        invariant!(first >= 1 && first <= last, "GTID interval {first}-{last}");
        let intervals = self.sources.entry(source.to_ascii_lowercase()).or_insert_with(|| Vec::with_capacity(1));
        intervals.push((first, last));
        normalise(intervals);
    }

    /// Each GTID, as its source and its number.
    pub fn gtids(&self) -> impl Iterator<Item = (&str, u64)> {
        self.sources.iter().flat_map(|(source, intervals)| {
            intervals.iter().flat_map(|(first, last)| *first..=*last).map(move |number| (source.as_str(), number))
        })
    }

    #[must_use]
    pub fn union(&self, other: &Self) -> Self {
        let mut all = self.clone();
        for (source, intervals) in &other.sources {
            let merged = all.sources.entry(source.clone()).or_default();
            merged.extend_from_slice(intervals);
            normalise(merged);
        }
        all
    }

    /// Whether every GTID of `other` is in this set.
    #[must_use]
    pub fn contains(&self, other: &Self) -> bool {
        other.count_missing_in(self) == 0
    }

    /// Number of GTIDs of this set that `other` lacks.
    #[must_use]
    pub fn count_missing_in(&self, other: &Self) -> u64 {
        self.minus(other).count()
    }

    /// The GTIDs of this set that `other` lacks.
    #[must_use]
    pub fn minus(&self, other: &Self) -> Self {
        let mut left = Self::default();
        for (source, intervals) in &self.sources {
            let empty = Vec::new();
            let rest = subtract(intervals, other.sources.get(source).unwrap_or(&empty));
            if !rest.is_empty() {
                left.sources.insert(source.clone(), rest);
            }
        }
        left
    }

    /// Whether `other` has a GTID with a higher number than one of this set from the same source.
    #[must_use]
    pub fn precedes_any_of(&self, other: &Self) -> bool {
        let highest = |source| other.sources.get(source)?.last().map(|(_, last)| *last);
        self.sources.iter().any(|(source, own)| own.first().is_some_and(|(first, _)| Some(*first) < highest(source)))
    }

    /// The number of GTIDs. It saturates, because an overflow could make a set look empty.
    #[must_use]
    pub fn count(&self) -> u64 {
        self.sources.values().flatten().map(|(first, last)| last - first + 1).fold(0, u64::saturating_add)
    }

    /// Whether the set has a GTID of `source`: a server UUID, with its tag if it has one.
    #[must_use]
    pub fn has_source(&self, source: &str) -> bool {
        self.sources.contains_key(&source.to_ascii_lowercase())
    }

    /// The set without the GTIDs of server `uuid`, tagged or not.
    #[must_use]
    pub fn without_server(&self, uuid: &str) -> Self {
        let others =
            self.sources.iter().filter(|(source, _)| !source.split(':').next().unwrap_or(source).eq_ignore_ascii_case(uuid));
        Self { sources: others.map(|(source, intervals)| (source.clone(), intervals.clone())).collect() }
    }

    /// See [`super::Position::without_errant`]; `origins` are server UUIDs, tags do not matter.
    #[must_use]
    pub(super) fn without_errant(&self, baseline: &Self, origins: &[String]) -> Self {
        let mut kept = Self::default();
        for (source, intervals) in &self.sources {
            let uuid = source.split(':').next().unwrap_or(source);
            if origins.iter().any(|origin| origin.eq_ignore_ascii_case(uuid)) {
                kept.sources.insert(source.clone(), intervals.clone());
                continue;
            }
            let empty = Vec::new();
            let errant = subtract(intervals, baseline.sources.get(source).unwrap_or(&empty));
            let known = subtract(intervals, &errant);
            if !known.is_empty() {
                kept.sources.insert(source.clone(), known);
            }
        }
        kept
    }
}

/// Sorts and merges overlapping and adjacent intervals.
fn normalise(intervals: &mut Vec<(u64, u64)>) {
    intervals.sort_unstable();
    intervals.dedup_by(|next, previous| {
        let touches = next.0 <= previous.1.saturating_add(1);
        if touches {
            previous.1 = previous.1.max(next.1);
        }
        touches
    });
}

/// `from` without `removed`. Both must be normalised.
fn subtract(from: &[(u64, u64)], removed: &[(u64, u64)]) -> Vec<(u64, u64)> {
    let mut left = Vec::new();
    for &(first, last) in from {
        let mut next = first;
        for &(cut_first, cut_last) in removed {
            if cut_last < next || cut_first > last {
                continue;
            }
            if cut_first > next {
                left.push((next, cut_first - 1));
            }
            next = cut_last.saturating_add(1);
        }
        if next <= last {
            left.push((next, last));
        }
    }
    left
}

impl fmt::Display for GtidSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (index, (source, intervals)) in self.sources.iter().enumerate() {
            if index > 0 {
                f.write_str(",")?;
            }
            f.write_str(source)?;
            for (first, last) in intervals {
                if first == last {
                    write!(f, ":{first}")?;
                } else {
                    write!(f, ":{first}-{last}")?;
                }
            }
        }
        Ok(())
    }
}

impl FromStr for GtidSet {
    type Err = PositionError;

    /// Reads what the server prints: `uuid:1-5:7:tag:1-3, uuid:…`, with or without line feeds.
    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let bad = || PositionError { what: "GTID set", text: text.to_owned() };
        let mut set = Self::default();
        let cleaned: String = text.split_whitespace().collect();
        for group in cleaned.split(',').filter(|group| !group.is_empty()) {
            let mut parts = group.split(':');
            let uuid = parts.next().filter(|uuid| uuid.len() == 36).ok_or_else(bad)?;
            let mut source = Cow::from(uuid);
            let mut intervals = 0;
            for part in parts {
                if part.starts_with(|c: char| c.is_ascii_digit()) {
                    let (first, last) = part.split_once('-').unwrap_or((part, part));
                    let first: u64 = first.parse().map_err(|_| bad())?;
                    let last: u64 = last.parse().map_err(|_| bad())?;
                    if first == 0 || first > last || last > GTID_MAX {
                        return Err(bad());
                    }
                    set.insert(&source, first, last);
                    intervals += 1;
                } else if part.starts_with(|c: char| c.is_ascii_alphabetic() || c == '_') {
                    source = format!("{uuid}:{part}").into();
                } else {
                    return Err(bad());
                }
            }
            if intervals == 0 {
                return Err(bad());
            }
        }
        Ok(set)
    }
}

impl From<GtidSet> for String {
    fn from(set: GtidSet) -> Self {
        set.to_string()
    }
}

impl TryFrom<String> for GtidSet {
    type Error = PositionError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const UUID_A: &str = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
    const UUID_B: &str = "4f22fa47-71ca-11e1-9e33-c80aa9429562";

    fn gtid_set(text: &str) -> GtidSet {
        text.parse().expect("a GTID set")
    }

    #[test]
    fn source_lookup_is_case_insensitive() {
        let set: GtidSet = "3e11fa47-71ca-11e1-9e33-c80aa9429562:1-5".parse().unwrap();
        assert!(set.has_source("3E11FA47-71CA-11E1-9E33-C80AA9429562") && !set.has_source("3e11fa47"));
    }

    #[test]
    fn adjacent_and_overlapping_intervals_become_one() {
        assert_eq!(gtid_set(&format!("{UUID_A}:1-3:4-6:5-9:11")).to_string(), format!("{UUID_A}:1-9:11"));
    }

    #[test]
    fn tagged_gtids_are_distinct_from_untagged_gtids_of_the_same_server() {
        let tagged = gtid_set(&format!("{UUID_A}:1-3:backup:1-2"));
        assert_eq!(tagged.count(), 5);
        assert!(!gtid_set(&format!("{UUID_A}:1-9")).contains(&tagged));
    }

    #[test]
    fn parses_server_output_with_line_feeds() {
        assert_eq!(gtid_set(&format!("{UUID_A}:1-3,\n{UUID_B}:1")).count(), 4);
        assert_eq!(gtid_set("").count(), 0);
    }

    #[test]
    fn malformed_sets_are_rejected() {
        for text in ["x", UUID_A, &format!("{UUID_A}:0"), &format!("{UUID_A}:5-3"), &format!("{UUID_A}:-")] {
            assert!(text.parse::<GtidSet>().is_err(), "{text}");
        }
    }

    #[test]
    fn removing_errant_gtids_keeps_only_the_baseline_and_transactions_of_listed_servers() {
        let baseline = gtid_set(&format!("{UUID_A}:1-5,{UUID_B}:1-2"));
        let executed = gtid_set(&format!("{UUID_A}:1-9,{UUID_B}:1-3"));
        assert_eq!(executed.without_errant(&baseline, &[UUID_A.to_owned()]), gtid_set(&format!("{UUID_A}:1-9,{UUID_B}:1-2")));
    }

    #[test]
    fn count_saturates_instead_of_overflowing() {
        let huge = gtid_set(&format!("{UUID_A}:1-9223372036854775806:t:1-9223372036854775806:u:1-4"));
        assert!(!gtid_set("").contains(&huge));
        assert!(format!("{UUID_A}:1-18446744073709551615").parse::<GtidSet>().is_err());
    }

    #[test]
    fn subtraction_splits_intervals() {
        assert_eq!(
            gtid_set(&format!("{UUID_A}:1-10")).minus(&gtid_set(&format!("{UUID_A}:3-4:8"))),
            gtid_set(&format!("{UUID_A}:1-2:5-7:9-10"))
        );
    }
}
