//! The listing of the backup repository that users see. Pure.

use jiff::{SignedDuration, Timestamp};
use regent_archive::Overview;
use regent_archive::catalogue::Base;
use regent_archive::layout::cluster_and_life;
use regent_core::backup::BaseStatus;

use super::retention::RetentionScope;

/// Of all lives of a cluster. Instants are ms since 1970.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Inventory {
    /// Those of the data that the cluster has stand last.
    pub(super) bases: Vec<BaseStatus>,
    /// To which instants these data can be brought.
    pub(super) own: Vec<(u64, u64)>,
    /// The same of those that a restore has replaced.
    pub(super) older: Vec<(u64, u64)>,
    pub(super) stored_bytes: u64,
    /// The log follows the newest base without a gap.
    pub(super) follows: bool,
    pub(super) gaps: u32,
    pub(super) planned: u64,
    pub(super) made: u64,
    /// That the newest base was not tried out, or not yet; empty: it was.
    pub(super) untried: String,
}

// === impl Inventory ===

impl Inventory {
    /// Adds what a restore has replaced, or what was taken back.
    pub(super) fn add(&mut self, founding: &str, overview: &Overview, kept: &RetentionScope) {
        self.take(overview, founding);
        // Later ones were taken back.
        if cluster_and_life(founding).1 < cluster_and_life(&kept.founding).1 {
            self.older.extend(spans(overview));
        }
    }

    /// Adds the data that the cluster has, after all others.
    pub(super) fn complete(&mut self, own: &Overview, kept: &RetentionScope, now: Timestamp) {
        self.take(own, "");
        self.own = without_pending_gaps(spans(own), own.log_end.map(ms));
        self.follows = match (own.window.last(), own.log_end) {
            (Some(newest), Some(last)) => newest.to >= last,
            (Some(_), None) => true,
            (None, _) => false,
        };
        // Of older days not all bases are kept, and nothing was planned before the first one.
        let begin = now.checked_sub(SignedDuration::from_hours(24 * i64::from(kept.keep.days))).unwrap_or(Timestamp::MIN);
        let bases: Vec<Timestamp> = own.bases.iter().map(|base| base.manifest.at).collect();
        let first = bases.first().map_or(now, |first| begin.max(*first));
        (self.planned, self.made) = kept.schedule.as_ref().map_or((0, 0), |schedule| schedule.kept(first, now, &bases));
        self.gaps = gaps(&self.own, ms(begin));
        self.untried = untried(&own.bases, now).unwrap_or_default();
    }

    fn take(&mut self, overview: &Overview, founding: &str) {
        let base = |base: &Base| BaseStatus {
            id: base.id.to_string(),
            at_ms: ms(base.manifest.at),
            member: base.manifest.member.clone(),
            bytes: base.manifest.bytes,
            stored: base.manifest.stored,
            verified: base.verified.is_some(),
            encrypted: base.manifest.encrypted,
            founding: founding.to_owned(),
            version: base.manifest.server_version.clone(),
        };
        self.bases.extend(overview.bases.iter().map(base));
        self.stored_bytes += overview.log_bytes + overview.bases.iter().map(|base| base.manifest.stored).sum::<u64>();
    }
}

/// A base backup can be newer than the end of the archived log. The time between them is not lost: the next upload covers it.
fn without_pending_gaps(mut spans: Vec<(u64, u64)>, log_end: Option<u64>) -> Vec<(u64, u64)> {
    spans.dedup_by(|(_, to), (_, before)| {
        let is_pending = log_end.is_some_and(|end| *before >= end);
        if is_pending {
            *before = *to;
        }
        is_pending
    });
    spans
}

/// Those that end after `begin`.
fn gaps(spans: &[(u64, u64)], begin: u64) -> u32 {
    spans.iter().skip(1).filter(|(from, _)| *from > begin).count().try_into().unwrap_or(u32::MAX)
}

fn untried(bases: &[Base], now: Timestamp) -> Option<String> {
    let (newest, oldest) = (bases.last()?, bases.iter().rev().take_while(|base| base.verified.is_none()).last()?);
    if newest.manifest.streamed {
        // A daily drill verifies these.
        return (now.duration_since(oldest.manifest.at) > SignedDuration::from_hours(24))
            .then(|| format!("no backup since {} is verified: enable restore drills, or run `regent verify-backup`", oldest.id));
    }
    let (id, member) = (&newest.id, &newest.manifest.member);
    Some(format!("the newest backup ({id}) was stored, but could not be verified: see the log of `regent archive` on {member}"))
}

fn spans(overview: &Overview) -> Vec<(u64, u64)> {
    overview.window.iter().map(|span| (ms(span.from), ms(span.to))).collect()
}

/// All of them, oldest first; those that overlap are one.
pub(super) fn joined(spans: impl Iterator<Item = (u64, u64)>) -> Vec<(u64, u64)> {
    let mut all: Vec<(u64, u64)> = spans.collect();
    all.sort_unstable();
    let mut joined: Vec<(u64, u64)> = Vec::with_capacity(all.len());
    for (from, to) in all {
        match joined.last_mut() {
            Some((_, last)) if from <= *last => *last = to.max(*last),
            _ => joined.push((from, to)),
        }
    }
    joined
}

pub(super) fn ms(at: Timestamp) -> u64 {
    u64::try_from(at.as_millisecond()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use regent_archive::{BaseId, Catalogue, Keep, Manifest, Schedule, Store, StoreSettings, founding_id};
    use regent_core::{EngineKind, Position};

    use super::*;

    const CLUSTER: &str = "4f0c0000-0000-4000-8000-000000000001";

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("an instant")
    }

    /// With one base.
    fn life(second: i64) -> Overview {
        let manifest = Manifest {
            member: "m2".to_owned(),
            ..Manifest::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql), at(second))
        };
        let base = Base { id: BaseId::new(at(second), 1), manifest, verified: None };
        Overview::from(&Catalogue::new(vec![base], BTreeMap::new(), BTreeMap::new()))
    }

    #[test]
    fn data_that_a_restore_has_replaced_are_listed_and_do_not_count_as_backups_of_those_that_there_are() {
        let dir = tempfile::tempdir().expect("a directory");
        let store = StoreSettings { store: format!("file://{}", dir.path().display()), ..StoreSettings::default() };
        let kept = RetentionScope {
            store: Store::open(&store).expect("a store"),
            cluster: "shop".to_owned(),
            founding: founding_id(CLUSTER, 1),
            keep: Keep::default(),
            schedule: Schedule::read(None, "shop").ok(),
        };
        let mut seen = Inventory::default();
        // One was replaced, the other one taken back.
        for (number, second) in [(0, 500), (2, 700)] {
            seen.add(&founding_id(CLUSTER, number), &life(second), &kept);
        }
        seen.complete(&life(1000), &kept, at(1100));
        assert_eq!(seen.bases.iter().map(|base| base.at_ms).collect::<Vec<_>>(), [500_000, 700_000, 1_000_000]);
        assert!(seen.bases[0].founding == CLUSTER && seen.bases[2].founding.is_empty());
        assert_eq!((seen.own, seen.older), (vec![(1_000_000, 1_000_000)], vec![(500_000, 500_000)]));
        assert!(seen.untried.contains("could not be verified") && seen.untried.contains("m2"), "{}", seen.untried);
    }

    #[test]
    fn streamed_backups_may_stay_unverified_for_a_day() {
        let mut bases = [0, 80_000].map(|second| life(second).bases[0].clone());
        bases[1].manifest.streamed = true;
        assert_eq!([80_000, 90_000].map(|now| untried(&bases, at(now)).is_some()), [false, true]);
    }

    #[test]
    fn spans_that_overlap_are_one() {
        assert_eq!(joined([(7, 8), (1, 3), (2, 5)].into_iter()), [(1, 5), (7, 8)]);
    }

    #[test]
    fn between_the_bases_of_older_months_there_are_no_gaps() {
        assert_eq!([0, 500].map(|begin| gaps(&[(100, 100), (200, 200), (400, 600), (700, 900)], begin)), [3, 1]);
    }

    #[test]
    fn a_base_made_in_a_quiet_moment_is_no_gap() {
        assert_eq!(without_pending_gaps(vec![(1, 3), (5, 10), (14, 14)], Some(10)), [(1, 3), (5, 14)]);
    }
}
