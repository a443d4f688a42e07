//! The retention policy: decides which backups expire. Pure.
//!
//! ```text
//!   months ─ ─ ─ ─ ─ ─ weeks ─ ─ ─ ─ ─ ─┤ days: to any second ├ now
//!     ▪          ▪       ▪      ▪     ▪ │  ▪   ▪   ▪   ▪   ▪
//!                                     └ this one and the log behind it reach the first of those days
//! ```

use std::collections::BTreeSet;

use jiff::tz::TimeZone;
use jiff::{SignedDuration, Timestamp};
use regent_core::Epoch;
use serde::{Deserialize, Serialize};

use crate::catalogue::{Base, Catalogue};
use crate::layout::{BaseId, Reign};
use crate::paged::chain::Chains;

/// What died this long ago is not finished by anybody.
const UNFINISHED: SignedDuration = SignedDuration::from_hours(48);

/// A longer time without any archived piece does not age the backups. A running archiver stores one at least every hour.
pub(crate) const PAUSE: SignedDuration = SignedDuration::from_hours(36);

/// How long backups are kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Keep {
    /// To any second within so many days, and all backups of that time.
    pub days: u32,
    /// Beyond, one backup of each of so many weeks.
    pub weeks: u32,
    /// And one of each of so many months.
    pub months: u32,
}

/// What may go.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Expired {
    /// These bases.
    pub bases: Vec<BaseId>,
    /// The log before this piece.
    pub log_before: Option<(Reign, u64)>,
}

/// A week or a month, with its year.
type Span = (i16, i8);

/// What is kept of all lives of a cluster. It follows from their bases alone: the log of each is looked at by itself.
#[derive(Clone, Debug)]
pub struct Spans {
    now: Timestamp,
    /// Of the days.
    begin: Timestamp,
    /// No rule reaches further back, if backups were taken all the time.
    horizon: Timestamp,
    /// Each life keeps its newest base of each of these: nobody knows any more which of two was taken back.
    weeks: BTreeSet<Span>,
    months: BTreeSet<Span>,
}

// === impl Keep ===

impl Default for Keep {
    fn default() -> Self {
        Self { days: 7, weeks: 4, months: 12 }
    }
}

impl Keep {
    /// What is not kept any more of a history that goes on. `names`: of all bases, finished or not. The newest good base always stays,
    /// and the newest that was tried out.
    #[must_use]
    pub fn expired(&self, catalogue: &Catalogue, names: &[BaseId], now: Timestamp) -> Expired {
        self.spans(catalogue.bases(), now).expired(catalogue, names, true)
    }

    /// The beginning of the point-in-time recovery window.
    #[must_use]
    pub fn window_start(&self, now: Timestamp) -> Timestamp {
        days_before(now, self.days.into())
    }

    /// The time by which backups age: `now`, less the pauses within the window. The window then covers days of operation.
    pub(crate) fn clock(&self, pauses: &[crate::Span], now: Timestamp) -> Timestamp {
        pauses.iter().rfold(now, |now, pause| match pause.to > self.window_start(now) {
            true => now.checked_sub(pause.to.duration_since(pause.from)).unwrap_or(Timestamp::MIN),
            false => now,
        })
    }

    /// What is kept of a cluster that has, or had, these bases in all its lives.
    #[must_use]
    pub fn spans<'a>(&self, bases: impl IntoIterator<Item = &'a Base>, now: Timestamp) -> Spans {
        let longest = [(self.days, 1), (self.weeks, 7), (self.months, 31)].map(|(count, days)| (i64::from(count) + 1) * days);
        let (begin, horizon) = (self.window_start(now), days_before(now, longest.into_iter().fold(0, i64::max)));
        let (weeks, months) = bases.into_iter().map(|base| (week(base), month(base))).unzip();
        Spans { now, begin, horizon, weeks: newest(weeks, self.weeks), months: newest(months, self.months) }
    }
}

// === impl Spans ===

impl Spans {
    /// What is not kept any more of one life; `names`: of all its bases, finished or not. Of one that does not go on, because a restore has
    /// ended it, nothing is kept for ever.
    #[must_use]
    pub fn expired(&self, catalogue: &Catalogue, names: &[BaseId], goes_on: bool) -> Expired {
        // Damage may be repaired, or may not. Only what is superfluous in both cases expires.
        let mut expired = self.by_rules(catalogue, names, goes_on);
        if !catalogue.unusable.is_empty() {
            let repaired = self.by_rules(&catalogue.repaired(), names, goes_on);
            expired.bases.retain(|base| repaired.bases.contains(base));
            expired.log_before = expired.log_before.min(repaired.log_before);
        }
        let is_listed = |id: &BaseId| catalogue.bases().iter().any(|base| base.id == *id);
        for (unlisted, taken) in catalogue.unlisted().filter(|(_, taken)| *taken >= self.horizon) {
            // It and its incremental backups only look like uploads that died.
            expired.bases.retain(|id| *id < unlisted || is_listed(id));
            if !catalogue.bases().iter().any(|base| catalogue.is_good(base) && base.manifest.at <= self.begin.max(taken)) {
                expired.log_before = None;
            }
        }
        expired
    }

    fn by_rules(&self, catalogue: &Catalogue, names: &[BaseId], goes_on: bool) -> Expired {
        let bases = catalogue.bases();
        let good = |base: &&Base| catalogue.is_good(base);
        let newest = |is_kept: &dyn Fn(&&Base) -> bool| bases.iter().rfind(is_kept).map(|base| &base.id);
        // Also without a base: whoever looks may not know yet that these data count, and the first one needs their log.
        let reaches = goes_on || catalogue.last_seen().is_some_and(|last| last >= self.begin);
        // The log behind this one reaches the first of the days.
        let anchor = bases.iter().rfind(|base| base.manifest.at <= self.begin && good(base));
        let anchor = anchor.or_else(|| bases.iter().find(good)).or_else(|| bases.first()).filter(|_| reaches);
        let mut kept: BTreeSet<&BaseId> =
            bases.iter().filter(|base| base.manifest.at >= self.begin).map(|base| &base.id).collect();
        kept.extend(anchor.map(|base| &base.id));
        if goes_on {
            kept.extend(newest(&|_| true));
            kept.extend(newest(&good));
            kept.extend(newest(&|base| base.verified.is_some() && good(base)));
        }
        // A full backup keeps no others with it.
        let full_first = |is_in: &dyn Fn(&&Base) -> bool| {
            let is_usable = |base: &&Base| is_in(base) && !catalogue.unusable.contains_key(&base.id);
            newest(&|base| is_usable(base) && base.manifest.parent.is_none()).or_else(|| newest(&is_usable))
        };
        kept.extend(self.weeks.iter().filter_map(|own| full_first(&|base| week(base) == *own)));
        kept.extend(self.months.iter().filter_map(|own| full_first(&|base| month(base) == *own)));
        let chains = Chains::new(bases);
        let kept: BTreeSet<&BaseId> = kept.into_iter().flat_map(|id| chains.of(id)).map(|base| &base.id).collect();
        let finished: BTreeSet<&BaseId> = bases.iter().map(|base| &base.id).collect();
        let old = BaseId::new(self.now.checked_sub(UNFINISHED).unwrap_or(Timestamp::MIN), 0);
        let died = names.iter().filter(|name| !finished.contains(name) && **name < old).cloned();
        let gone = bases.iter().map(|base| &base.id).filter(|id| !kept.contains(id)).cloned();
        let needed = anchor.and_then(|anchor| catalogue.needed_from(anchor)).map(|piece| (piece.reign, piece.number));
        // Nothing of the log is for anybody.
        let log_before = if reaches { needed } else { Some((Reign { generation: u64::MAX, epoch: Epoch(u64::MAX) }, 0)) };
        Expired { bases: gone.chain(died).collect(), log_before }
    }
}

fn days_before(time: Timestamp, days: i64) -> Timestamp {
    time.checked_sub(SignedDuration::from_hours(24 * days)).unwrap_or(Timestamp::MIN)
}

fn date(base: &Base) -> jiff::civil::Date {
    base.manifest.at.to_zoned(TimeZone::UTC).date()
}

fn week(base: &Base) -> Span {
    let week = date(base).iso_week_date();
    (week.year(), week.week())
}

fn month(base: &Base) -> Span {
    (date(base).year(), date(base).month())
}

/// The last `many` of them.
fn newest(spans: BTreeSet<Span>, many: u32) -> BTreeSet<Span> {
    spans.into_iter().rev().take(usize::try_from(many).unwrap_or(usize::MAX)).collect()
}
