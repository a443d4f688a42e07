//! The retention policy: decides which backups expire. No I/O.
//!
//! ```text
//!   months ─ ─ ─ ─ ─ ─ weeks ─ ─ ─ ─ ─ ─┤ days: to any second ├ now
//!     ▪          ▪       ▪      ▪     ▪ │  ▪   ▪   ▪   ▪   ▪
//!                                     └ this backup and the archive after it cover the start of the PITR window
//! ```

use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use regent_core::Epoch;
use serde::{Deserialize, Serialize};

use crate::catalogue::{BaseBackup, Catalogue};
pub use crate::compat::retention::*;
use crate::layout::{BaseId, EpochId};
use crate::paged::chain::Chains;

/// An unfinished upload of this age is considered aborted.
const ABORTED_AFTER: SignedDuration = SignedDuration::from_hours(48);

/// If archiving pauses for longer than this, the pause does not count towards backup age. A running archiver stores a log chunk
/// at least every hour.
pub(crate) const MIN_PAUSE: SignedDuration = SignedDuration::from_hours(36);

/// How long backups are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct RetentionPolicy {
    /// The point-in-time recovery window, in days. All backups within it are retained.
    pub days: u32,
    /// The number of weekly backups to retain.
    pub weeks: u32,
    /// The number of monthly backups to retain.
    pub months: u32,
}

/// What can be deleted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expired {
    pub bases: Vec<BaseId>,
    /// All WAL or binlog before the archived chunk with this epoch and number.
    pub log_before: Option<(EpochId, u64)>,
}

/// A week or a month, with its year.
type Period = (i16, i8);

/// The retained periods across all incarnations of a cluster (each restore starts a new incarnation). They depend only on base
/// backups. Each incarnation's archive is evaluated separately.
#[derive(Clone, Debug)]
pub struct RetentionPeriods {
    now: Timestamp,
    /// The start of the point-in-time recovery window.
    window_start: Timestamp,
    /// No retention rule keeps anything older than this, provided that backups were taken regularly.
    horizon: Timestamp,
    /// The weeks and months for which a backup is retained. Every incarnation retains its own backup of each period, because it
    /// is no longer known which restores were undone.
    weeks: BTreeSet<Period>,
    months: BTreeSet<Period>,
}

impl Default for RetentionPolicy {
    fn default() -> Self {
        Self { days: 7, weeks: 4, months: 12 }
    }
}

impl RetentionPolicy {
    /// What has expired in the current history. `names` lists all base backups, finished or not. The newest usable backup and the
    /// newest verified one never expire.
    #[must_use]
    pub fn expired(&self, catalogue: &Catalogue, names: &[BaseId], now: Timestamp) -> Expired {
        self.periods(catalogue.bases(), now).expired(catalogue, names, true)
    }

    /// The beginning of the point-in-time recovery window.
    #[must_use]
    pub fn window_start(&self, now: Timestamp) -> Timestamp {
        days_before(now, self.days.into())
    }

    /// The time that replaces `now` when the age of a backup is computed. It is `now` minus the archiving pauses in the recovery
    /// window, so that the window counts only days of operation.
    pub(crate) fn retention_time(&self, pauses: &[crate::Span], now: Timestamp) -> Timestamp {
        pauses.iter().rfold(now, |now, pause| match pause.to > self.window_start(now) {
            true => now.checked_sub(pause.to.duration_since(pause.from)).unwrap_or(Timestamp::MIN),
            false => now,
        })
    }

    /// The retained periods, given the base backups of all incarnations of a cluster.
    #[must_use]
    pub fn periods<'a>(&self, bases: impl IntoIterator<Item = &'a BaseBackup>, now: Timestamp) -> RetentionPeriods {
        let longest = [(self.days, 1), (self.weeks, 7), (self.months, 31)].map(|(count, days)| (i64::from(count) + 1) * days);
        let (window_start, horizon) = (self.window_start(now), days_before(now, longest.into_iter().fold(0, i64::max)));
        let (weeks, months) = bases.into_iter().map(|base| (week(base), month(base))).unzip();
        let (weeks, months) = (newest_periods(weeks, self.weeks), newest_periods(months, self.months));
        RetentionPeriods { now, window_start, horizon, weeks, months }
    }
}

impl RetentionPeriods {
    /// What has expired in one incarnation. `names` lists all its base backups, finished or not. An incarnation that a restore
    /// has replaced retains nothing indefinitely.
    #[must_use]
    pub fn expired(&self, catalogue: &Catalogue, names: &[BaseId], is_current: bool) -> Expired {
        // Damaged backups may get repaired, so expire only what is unneeded both with and without them.
        let mut expired = self.expired_by_rules(catalogue, names, is_current);
        if !catalogue.unusable.is_empty() {
            let repaired = self.expired_by_rules(&catalogue.repaired(), names, is_current);
            expired.bases.retain(|base| repaired.bases.contains(base));
            expired.log_before = expired.log_before.min(repaired.log_before);
        }
        let is_listed = |id: &BaseId| catalogue.bases().iter().any(|base| base.id == *id);
        for (unlisted, taken) in catalogue.bases_without_manifest().filter(|(_, taken)| *taken >= self.horizon) {
            // Keep a backup whose manifest is unreadable, and the incremental backups that depend on it. They are missing from
            // the catalog, so they would be taken for aborted uploads.
            expired.bases.retain(|id| *id < unlisted || is_listed(id));
            let is_fallback =
                |base: &BaseBackup| is_dependable(catalogue, base) && base.manifest.at <= self.window_start.max(taken);
            if !catalogue.bases().iter().any(is_fallback) {
                expired.log_before = None;
            }
        }
        expired
    }

    fn expired_by_rules(&self, catalogue: &Catalogue, names: &[BaseId], is_current: bool) -> Expired {
        let bases = catalogue.bases();
        let usable = |base: &&BaseBackup| is_dependable(catalogue, base);
        let newest = |is_kept: &dyn Fn(&&BaseBackup) -> bool| bases.iter().rfind(is_kept).map(|base| &base.id);
        // Keep a recent archive even without a base backup. The archiver may not know yet that this incarnation is current, and
        // the incarnation's first backup will need the archive.
        let in_window = is_current || catalogue.last_written().is_some_and(|last| last >= self.window_start);
        // The backup from which the start of the recovery window is restored.
        let anchor = bases.iter().rfind(|base| base.manifest.at <= self.window_start && usable(base));
        let anchor = anchor.or_else(|| bases.iter().find(usable)).or_else(|| bases.first()).filter(|_| in_window);
        let mut kept: BTreeSet<&BaseId> =
            bases.iter().filter(|base| base.manifest.at >= self.window_start).map(|base| &base.id).collect();
        kept.extend(anchor.map(|base| &base.id));
        if is_current {
            kept.extend(newest(&|_| true));
            kept.extend(newest(&usable));
            kept.extend(newest(&|base| base.verified.is_some() && usable(base)));
        }
        // Prefers a full backup, which needs no ancestors.
        let prefer_full = |is_in: &dyn Fn(&&BaseBackup) -> bool| {
            let is_usable = |base: &&BaseBackup| is_in(base) && !catalogue.unusable.contains_key(&base.id);
            newest(&|base| is_usable(base) && base.manifest.parent.is_none()).or_else(|| newest(&is_usable))
        };
        kept.extend(self.weeks.iter().filter_map(|period| prefer_full(&|base| week(base) == *period)));
        kept.extend(self.months.iter().filter_map(|period| prefer_full(&|base| month(base) == *period)));
        let chains = Chains::new(bases);
        let kept: BTreeSet<&BaseId> = kept.into_iter().flat_map(|id| chains.chain_of(id)).map(|base| &base.id).collect();
        let finished: BTreeSet<&BaseId> = bases.iter().map(|base| &base.id).collect();
        let aborted_before = BaseId::new(self.now.checked_sub(ABORTED_AFTER).unwrap_or(Timestamp::MIN), 0);
        let aborted = names.iter().filter(|name| !finished.contains(name) && **name < aborted_before).cloned();
        let expired = bases.iter().map(|base| &base.id).filter(|id| !kept.contains(id)).cloned();
        let needed = anchor.and_then(|anchor| catalogue.first_needed_piece(anchor)).map(|piece| (piece.reign, piece.number));
        // If the incarnation ended before the recovery window, its whole archive expires.
        let log_before = if in_window { needed } else { Some((EpochId { generation: u64::MAX, epoch: Epoch(u64::MAX) }, 0)) };
        Expired { bases: expired.chain(aborted).collect(), log_before }
    }
}

/// Whether older data may expire because `base` can be restored instead.
fn is_dependable(catalogue: &Catalogue, base: &BaseBackup) -> bool {
    catalogue.is_usable(base) && !catalogue.may_have_diverged(base)
}

fn days_before(time: Timestamp, days: i64) -> Timestamp {
    time.checked_sub(SignedDuration::from_hours(24 * days)).unwrap_or(Timestamp::MIN)
}

fn date(base: &BaseBackup) -> jiff::civil::Date {
    base.manifest.at.to_zoned(TimeZone::UTC).date()
}

fn week(base: &BaseBackup) -> Period {
    let week = date(base).iso_week_date();
    (week.year(), week.week())
}

fn month(base: &BaseBackup) -> Period {
    (date(base).year(), date(base).month())
}

fn newest_periods(periods: BTreeSet<Period>, count: u32) -> BTreeSet<Period> {
    periods.into_iter().rev().take(usize::try_from(count).unwrap_or(usize::MAX)).collect()
}
