//! The catalog of a backup repository, and the points in time that it can restore. Does no I/O. A piece is one archived chunk of
//! WAL or binlog, an epoch is one primary's term, and the lineage is the pieces that no failover discarded.
//!
//! ```text
//!   base A ├──────────────────────────────────┤ a span: the archive continues from the base backup without a gap
//!                            base B ├─────────┤
//!   pieces  ▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪    gap     ▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪   unusable before the next base backup
//!                                                          base C ├────────┤
//! ```

mod clocks;
mod damaged;
mod holes;
mod sparse;
mod target_txn;
mod unreplayable;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use jiff::Timestamp;
use regent_core::Reason;
use regent_core::position::Position;
use serde::Serialize;

pub use crate::compat::catalogue::*;
use crate::damage::Damage;
use crate::layout::{BaseId, EpochId, EpochStart, Manifest, Piece, Verified};
use crate::lineage::{has_reached, is_on_lineage};
use crate::summary::Omitted;
use crate::unreplayable::Unreplayable;
pub use clocks::AmbiguousTime;
pub(crate) use sparse::PieceId;
pub(crate) use target_txn::TargetTxn;

#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct BaseBackup {
    pub id: BaseId,
    pub manifest: Manifest,
    /// Set if the backup was verified after its upload.
    pub verified: Option<Verified>,
}

/// The base backups and archived WAL or binlog pieces of one backup history.
#[derive(Clone, Debug, Default)]
pub struct Catalogue {
    bases: Vec<BaseBackup>,
    /// The pieces that survived every failover, oldest first.
    lineage: Vec<Piece>,
    epochs: BTreeMap<EpochId, EpochStart>,
    /// Each epoch's end position. A failover discarded whatever the epoch archived beyond it.
    epoch_ends: BTreeMap<EpochId, Position>,
    /// The epochs that begin after an unrecorded gap, each with the position that a replay from there requires.
    holes: BTreeMap<EpochId, Position>,
    /// Indexes of the pieces that do not continue their predecessor.
    gap_indexes: Vec<usize>,
    /// Only in a sparse catalog ([`crate::Outline`]): the unloaded pieces before each index of `lineage`.
    omitted: BTreeMap<usize, Omitted>,
    /// Only in a sparse catalog: each loaded piece's index in the full lineage.
    full_indexes: Vec<usize>,
    pub(crate) damage: Vec<Damage>,
    /// The base backups that no restore can start from, and why.
    pub(crate) unusable: BTreeMap<BaseId, String>,
    /// Indexes of the pieces whose header is known, but whose bytes are damaged.
    unreadable_pieces: BTreeSet<usize>,
    /// Only in a sparse catalog: the transactions that a replay has failed on.
    pub(crate) unreplayable: Vec<Unreplayable>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RecoveryTarget {
    /// The end of the archive.
    Latest,
    /// Exactly what was committed before this time, by the primary's clock.
    At(Timestamp),
    /// Everything before this transaction: a GTID, or on PostgreSQL a transaction ID or an LSN.
    Before(String),
}

/// The base backup and the pieces that a restore needs to reach a recovery target.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// The base backup to start from.
    pub base: BaseId,
    /// The position of the base backup.
    pub position: Position,
    /// The WAL or binlog chunks to replay, oldest first. The first may predate the backup, because log files are restored whole.
    pub pieces: Vec<Piece>,
    /// The end position of each superseded epoch. A failover discarded anything beyond it.
    pub cuts: BTreeMap<EpochId, Position>,
    /// The recovery target.
    pub wish: RecoveryTarget,
    /// The minimum position after the restore. The exact position is known once the pieces are read: [`crate::Log::reaches`].
    pub reaches: Position,
}

/// Why a recovery target cannot be restored, with the nearest restorable times.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}{}", NearestTimes(.before, .after))]
pub struct Refusal {
    pub why: String,
    /// The last restorable time before the target.
    pub before: Option<Timestamp>,
    /// The first restorable time after the target.
    pub after: Option<Timestamp>,
}

/// An inclusive range of restorable times.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Span {
    pub from: Timestamp,
    pub to: Timestamp,
}

/// How a piece relates to its predecessor.
enum Continuity<'a> {
    Continues,
    /// The archive starts or restarts here. Replay requires this position.
    Restarts(&'a Position),
    /// An unknown part of the archive is missing.
    Gap,
}

/// How far the archive can roll one base backup forward.
struct Coverage {
    /// Index of the first piece with transactions that the backup lacks.
    first: usize,
    /// Exclusive end of the pieces that follow without a gap.
    end: usize,
    span: Span,
    /// The backup has transactions that a failover discarded.
    diverged: bool,
}

struct NearestTimes<'a>(&'a Option<Timestamp>, &'a Option<Timestamp>);

impl Catalogue {
    /// Builds the catalog from each epoch's pieces, oldest first, and the epoch start records.
    #[must_use]
    pub fn new(
        mut bases: Vec<BaseBackup>,
        mut pieces: BTreeMap<EpochId, Vec<Piece>>,
        epochs: BTreeMap<EpochId, EpochStart>,
    ) -> Self {
        bases.sort_by(|a, b| (a.manifest.at, &a.id).cmp(&(b.manifest.at, &b.id)));
        let (mut lineage, mut epoch_ends) = (Vec::new(), BTreeMap::new());
        // Goes backwards from the newest epoch: each start record names the older piece that it continues.
        let (mut next, mut last, mut end) = (pieces.keys().next_back().copied(), None, None::<Position>);
        while let Some(epoch) = next {
            let of_epoch = pieces.remove(&epoch).unwrap_or_default();
            let survived = |piece: &Piece| last.is_none_or(|last| piece.number <= last);
            lineage.extend(of_epoch.into_iter().filter(survived).rev());
            epoch_ends.extend(end.clone().map(|end| (epoch, end)));
            let start = epochs.get(&epoch);
            let follows = start.and_then(|start| start.follows).filter(|(older, _)| *older < epoch);
            end = start.map(|start| start.position.clone()).or(end);
            next = follows.map_or_else(|| pieces.range(..epoch).next_back().map(|(older, _)| *older), |(older, _)| Some(older));
            last = follows.map(|(_, number)| number);
        }
        lineage.reverse();
        let empty = Self { holes: holes::find(&lineage, &epochs), bases, epochs, epoch_ends, ..Self::default() };
        Self { lineage: lineage.into_iter().map(|piece| empty.corrected(piece)).collect(), ..empty }.with_gap_indexes()
    }

    fn with_gap_indexes(self) -> Self {
        Self {
            gap_indexes: (0..self.lineage.len())
                .filter(|index| !matches!(self.continuity(*index), Continuity::Continues))
                .collect(),
            ..self
        }
    }

    /// All finished base backups, oldest first.
    #[must_use]
    pub fn bases(&self) -> &[BaseBackup] {
        &self.bases
    }

    /// The position required to replay from a piece that starts or restarts the archive. `None` for any other piece.
    #[must_use]
    pub fn required_position(&self, piece: &Piece) -> Option<Position> {
        piece.after.clone().map(|after| self.with_ancestors(piece, after))
    }

    /// The pieces that survived every failover, oldest first. Their PostgreSQL positions lack the timeline history.
    #[must_use]
    pub fn lineage(&self) -> &[Piece] {
        &self.lineage
    }

    /// The recovery window: all restorable times, oldest first. There is a gap between any two spans.
    #[must_use]
    pub fn window(&self) -> Vec<Span> {
        merge_spans(self.usable_bases().map(|(_, coverage)| coverage.span))
    }

    /// Whether a restore may start from this backup: it is intact and has no discarded transactions.
    pub(crate) fn is_usable(&self, base: &BaseBackup) -> bool {
        !self.unusable.contains_key(&base.id) && !self.coverage(base).diverged
    }

    /// Whether another copy of the cluster took the backup, or the backup has transactions that the next primary lacked.
    fn is_foreign(&self, base: &BaseBackup) -> bool {
        let Manifest { promotion, position, .. } = &base.manifest;
        // A discarded MariaDB transaction looks like one that is not archived yet, until the new primary reaches its number.
        let Some(promotion) = promotion else { return matches!(position, Position::Mariadb(_)) && self.may_have_diverged(base) };
        let promoted_ms = self.epochs.get(&promotion.epoch_id).and_then(|start| start.promoted_ms);
        let next = self.epochs.values().find(|start| start.follows.is_some_and(|(epoch, _)| epoch == promotion.epoch_id));
        promoted_ms.is_some_and(|ms| ms != promotion.at_ms) || next.is_some_and(|next| !has_reached(&next.position, position))
    }

    fn usable_bases(&self) -> impl DoubleEndedIterator<Item = (&BaseBackup, Coverage)> {
        let usable = self.bases.iter().filter(|base| !self.unusable.contains_key(&base.id));
        usable.map(|base| (base, self.coverage(base))).filter(|(_, coverage)| !coverage.diverged)
    }

    /// The position at the end of this piece. On PostgreSQL this adds the timeline history, which is long and therefore stored
    /// only once per epoch.
    fn end_position(&self, piece: &Piece) -> Position {
        self.with_ancestors(piece, piece.reaches.clone())
    }

    fn with_ancestors(&self, piece: &Piece, mut position: Position) -> Position {
        if let Some(Position::Postgres(start)) = self.epochs.get(&piece.reign).map(|start| &start.position)
            && let Position::Postgres(wal) = &mut position
        {
            let depth = start.ancestors.iter().position(|(timeline, _)| *timeline == wal.timeline);
            wal.ancestors = start.ancestors[..depth.unwrap_or(start.ancestors.len())].to_vec();
        }
        position
    }

    /// The first piece that must be retained to roll this backup forward.
    pub(crate) fn first_needed_piece(&self, base: &BaseBackup) -> Option<&Piece> {
        let coverage = self.coverage(base);
        // Also retain the preceding piece, which proves that there is no gap.
        self.lineage.get(self.restart_point(coverage.first).min(coverage.first.saturating_sub(1)))
    }

    /// Whether the archive has everything up to `position`.
    pub(crate) fn has_archived(&self, position: &Position) -> bool {
        self.lineage.last().is_some_and(|last| has_reached(&self.end_position(last), position))
    }

    /// Whether a failover may have discarded the backup's last transactions. The sign is that the archive has passed the backup's
    /// time without reaching its position.
    pub(crate) fn may_have_diverged(&self, BaseBackup { manifest, .. }: &BaseBackup) -> bool {
        self.lineage.last().is_some_and(|last| last.complete > manifest.at) && !self.has_archived(&manifest.position)
    }

    /// The latest restorable time.
    #[must_use]
    pub fn newest(&self) -> Option<Timestamp> {
        self.window().last().map(|span| span.to)
    }

    /// The part of the archive after the latest restorable time. It follows a gap, and has no base backup yet.
    #[must_use]
    pub fn unrestorable_tail(&self) -> Option<Span> {
        let (from, to) = (self.newest()?, self.lineage.last()?.complete);
        (from < to).then_some(Span { from, to })
    }

    /// Excludes a damaged base backup from all plans.
    pub fn exclude(&mut self, base: &BaseId) {
        self.bases.retain(|other| other.id != *base);
    }

    /// The time of the last known write to this history.
    #[must_use]
    pub fn last_written(&self) -> Option<Timestamp> {
        let epoch_start = self.epochs.values().map(|epoch_start| epoch_start.at).max();
        let stored = self.lineage.last().map(|piece| piece.complete);
        epoch_start.max(stored).max(self.bases.last().map(|base| base.manifest.at))
    }

    /// Plans a restore from the newest suitable base backup.
    ///
    /// # Errors
    ///
    /// The repository does not cover the target. The error has the nearest restorable times.
    pub fn plan_restore(&self, target: &RecoveryTarget) -> Result<Plan, Refusal> {
        if self.usable_bases().next().is_none() {
            let why = match self.harmful_damage().next_back() {
                Some(damage) if damage.needs_another_key() => Reason::BackupKeyInvalid.tag("no base backup can be decrypted"),
                Some(_) => Reason::BackupDamaged.tag("there is no intact base backup to start from"),
                None => Reason::NoBaseBackup.tag("there is no finished backup yet: take one with `regentctl backup now`"),
            };
            return Err(Refusal { why, before: None, after: None });
        }
        match target {
            RecoveryTarget::Latest => {
                let (base, coverage) = self.usable_bases().max_by_key(|(_, coverage)| coverage.span.to).expect("there is a base");
                self.check_archive_end_readable(&coverage).map(|()| self.build_plan(base, &coverage, coverage.end, target))
            }
            // A target at a base backup's own time needs no replay.
            RecoveryTarget::At(at) if self.bases.iter().any(|base| base.manifest.at == *at) => self.plan_at_time(*at, target),
            RecoveryTarget::At(at) => self.check_unambiguous(*at).and_then(|()| self.plan_at_time(*at, target)),
            RecoveryTarget::Before(text) => self.plan_before(text, target),
        }
    }

    /// Plans a restore from an existing `copy` of the data, ignoring all other base backups.
    ///
    /// # Errors
    ///
    /// As [`Catalogue::plan_restore`], or the archive does not continue from the copy.
    pub fn plan_from(mut self, copy: BaseBackup, target: &RecoveryTarget) -> Result<Plan, Refusal> {
        self.bases = vec![copy];
        if self.usable_bases().next().is_none() {
            let why = Reason::ArchiveGap.tag(
                "the archive does not continue from this copy, which has transactions that a failover discarded: use another one",
            );
            return Err(Refusal { why, before: None, after: None });
        }
        self.plan_restore(target)
    }

    fn plan_at_time(&self, at: Timestamp, target: &RecoveryTarget) -> Result<Plan, Refusal> {
        for (base, coverage) in self.usable_bases().rev() {
            if coverage.span.from <= at && at <= coverage.span.to {
                let is_idle = coverage.first > 0 && self.lineage[coverage.first - 1].complete >= at;
                let needed = self.lineage[coverage.first..coverage.end].iter().position(|piece| piece.complete >= at);
                let end =
                    if is_idle { coverage.first } else { needed.map_or(coverage.first, |needed| coverage.first + needed + 1) };
                return Ok(self.build_plan(base, &coverage, end, target));
            }
        }
        let window = self.window();
        let before = window.iter().map(|span| span.to).filter(|to| *to <= at).max();
        let after = window.iter().map(|span| span.from).filter(|from| *from >= at).min();
        let reason = if before.is_some() && after.is_some() { Reason::ArchiveGap } else { Reason::TargetOutOfRange };
        Err(Refusal { why: reason.tag(format!("the backups do not cover {at}")), before, after })
    }

    fn plan_before(&self, text: &str, target: &RecoveryTarget) -> Result<Plan, Refusal> {
        let refuse = |why: String| Refusal { why, before: None, after: None };
        let txn = TargetTxn::parse(text, &self.bases[0].manifest.position).map_err(refuse)?;
        let Some(index) = self.find_txn_piece(&txn) else {
            return Err(refuse(Reason::TargetOutOfRange.tag(format!("the archive has no transaction {text}"))));
        };
        // A base backup taken within the target's piece may already contain the transaction, so check each backup's position.
        let fits = |(base, coverage): &(&BaseBackup, Coverage)| {
            !txn.is_in_backup(&base.manifest.position) && coverage.first <= index && index < coverage.end
        };
        let mut candidates: Vec<_> = self.usable_bases().filter(fits).collect();
        candidates
            .sort_by_key(|(_, coverage)| coverage.first < index || matches!(txn, TargetTxn::Position(_) | TargetTxn::Lsn(_)));
        match candidates.pop() {
            Some((base, coverage)) => Ok(self.build_plan(base, &coverage, index + 1, target)),
            None => Err(refuse(
                Reason::TargetOutOfRange
                    .tag(format!("no remaining base backup precedes transaction {text} with a continuous archive up to it")),
            )),
        }
    }

    /// Index of the piece in which the transaction ended.
    fn find_txn_piece(&self, txn: &TargetTxn) -> Option<usize> {
        let index = match txn {
            TargetTxn::Xid(id) => {
                return self
                    .lineage
                    .iter()
                    .position(|piece| piece.ended.iter().any(|(first, last)| (*first..=*last).contains(id)));
            }
            txn => self.search(|piece| !txn.is_in_archive(&piece.reaches)).index,
        };
        (index < self.lineage.len()).then_some(index)
    }

    fn continuity(&self, index: usize) -> Continuity<'_> {
        let piece = &self.lineage[index];
        if let Some(after) = &piece.after {
            return Continuity::Restarts(after);
        }
        let follows = index.checked_sub(1).is_some_and(|before| {
            let before = &self.lineage[before];
            let first = || self.epochs.get(&piece.reign).and_then(|start| start.follows);
            if piece.reign == before.reign {
                piece.number == before.number + 1 || self.omitted.contains_key(&index)
            } else {
                piece.number == 1 && first() == Some((before.reign, before.number))
            }
        });
        if follows || index.checked_sub(1).is_some_and(|before| piece.adjoins(&self.lineage[before])) {
            return Continuity::Continues;
        }
        piece.previous_end.as_deref().filter(|_| piece.standalone).map_or(Continuity::Gap, Continuity::Restarts)
    }

    /// The first piece with transactions that the backup lacks.
    fn first_new_piece(&self, base: &BaseBackup) -> sparse::SearchResult {
        self.search(|piece| has_reached(&base.manifest.position, &self.end_position(piece)))
    }

    fn coverage(&self, base: &BaseBackup) -> Coverage {
        let Manifest { position, at, .. } = &base.manifest;
        let first = self.first_new_piece(base).index;
        let (diverged, continues) = match self.lineage.get(first).map(|piece| (piece, self.continuity(first))) {
            None | Some((_, Continuity::Gap)) => (false, false),
            Some((piece, Continuity::Restarts(after))) if !has_reached(position, &self.with_ancestors(piece, after.clone())) => {
                (false, false)
            }
            // The archive continues from here, so any transaction that only the backup has was discarded.
            Some((piece, _)) => {
                let on_lineage = is_on_lineage(position, &self.end_position(piece));
                (!on_lineage, on_lineage)
            }
        };
        let start = self.first_downloaded_piece(first);
        // Whether the first transaction after the backup began in an earlier piece, and a part of it is missing.
        let is_torn = self.gap_indexes.iter().any(|hole| (start + 1..=first).contains(hole)) && self.lineage[start].standalone;
        let end = if continues && !is_torn {
            self.gap_indexes.iter().copied().find(|end| *end > first).unwrap_or(self.lineage.len())
        } else {
            first
        };
        let end = self.unreadable_pieces.range(start..end).next().map_or(end, |damaged| first.max(*damaged));
        let diverged = diverged || self.is_foreign(base);
        let to = end.checked_sub(1).map_or(*at, |last| self.lineage[last].complete.max(*at));
        Coverage { first, end, span: Span { from: *at, to }, diverged }
    }

    /// The last index up to `first` from which the archive can be read without earlier pieces.
    pub(crate) fn restart_point(&self, first: usize) -> usize {
        let Some(file) = self.continued_file(first) else { return first };
        self.lineage[..=first].iter().rposition(|piece| piece.standalone || piece.starts_file(file)).unwrap_or(first)
    }

    /// The index of the first piece that a restore downloads to replay from piece `first`. PostgreSQL needs no earlier piece,
    /// because its base backup contains the start of the WAL segment that `first` continues.
    fn first_downloaded_piece(&self, first: usize) -> usize {
        if self.is_wal() { first } else { self.restart_point(first) }
    }

    fn is_wal(&self) -> bool {
        self.lineage.first().is_some_and(|piece| matches!(piece.reaches, Position::Postgres(_)))
    }

    /// The piece that begins the log file which piece `first` continues. It is needed because log files are restored whole.
    pub(crate) fn file_start(&self, first: usize) -> usize {
        let Some(file) = self.continued_file(first) else { return first };
        self.lineage[..first].iter().rposition(|piece| piece.starts_file(file)).unwrap_or(first)
    }

    fn continued_file(&self, first: usize) -> Option<&str> {
        let extent = self.lineage[first..].iter().flat_map(|piece| &piece.extents).next()?;
        (extent.offset > 0).then_some(&extent.file)
    }

    fn build_plan(&self, base: &BaseBackup, coverage: &Coverage, end: usize, target: &RecoveryTarget) -> Plan {
        let start = if self.is_wal() { self.file_start(coverage.first) } else { self.restart_point(coverage.first) };
        let from = if end > coverage.first { start } else { coverage.first };
        let applied_end = if matches!(target, RecoveryTarget::Latest) { end } else { end.saturating_sub(1).max(coverage.first) };
        let reached =
            applied_end.checked_sub(1).filter(|last| *last >= coverage.first).map(|last| self.end_position(&self.lineage[last]));
        let mut pieces = self.lineage[from..end].to_vec();
        if let Some(last) = pieces.last_mut() {
            last.reaches = self.end_position(last);
        }
        let epoch_ends = pieces.chunk_by(|a, b| a.reign == b.reign).map(|epoch| epoch[0].reign).filter_map(|epoch| {
            let next = self.lineage.iter().find(|piece| piece.reign > epoch)?;
            Some((epoch, self.epochs.get(&next.reign)?.position.clone()))
        });
        Plan {
            base: base.id.clone(),
            position: base.manifest.position.clone(),
            cuts: epoch_ends.collect(),
            pieces,
            wish: target.clone(),
            reaches: reached.unwrap_or_else(|| base.manifest.position.clone()),
        }
    }
}

/// Joins the spans that overlap. They must be sorted by their start.
fn merge_spans(spans: impl Iterator<Item = Span>) -> Vec<Span> {
    let mut merged: Vec<Span> = Vec::new();
    for span in spans {
        match merged.last_mut() {
            Some(last) if span.from <= last.to => last.to = last.to.max(span.to),
            _ => merged.push(span),
        }
    }
    merged
}

impl Plan {
    /// The size of the WAL or binlog in the plan's pieces.
    #[must_use]
    pub fn log_bytes(&self) -> u64 {
        self.pieces.iter().map(Piece::log_bytes).sum()
    }

    /// What remains to be replayed after the piece at `index`.
    pub(crate) fn rest_after(&self, index: Option<usize>) -> Self {
        let position = index.map_or(&self.position, |index| &self.pieces[index].reaches).clone();
        Self { position, pieces: self.pieces[index.map_or(0, |index| index + 1)..].to_vec(), ..self.clone() }
    }

    /// The plan's pieces, except those whose WAL a PostgreSQL base backup already contains.
    pub(crate) fn needed_pieces(&self) -> &[Piece] {
        let is_in_base = |piece: &&Piece| match (&piece.reaches, &self.position) {
            (Position::Postgres(piece), Position::Postgres(base)) => piece.lsn <= base.lsn && piece.timeline <= base.timeline,
            _ => false,
        };
        &self.pieces[self.pieces.iter().take_while(is_in_base).count()..]
    }

    pub(crate) fn reads_any(&self, pieces: &RangeInclusive<PieceId>) -> bool {
        let ends = self.needed_pieces().first().zip(self.needed_pieces().last());
        ends.is_some_and(|(first, last)| first.id() <= *pieces.end() && *pieces.start() <= last.id())
    }
}

impl fmt::Display for NearestTimes<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0, self.1) {
            (Some(before), Some(after)) => write!(f, "; the nearest restorable times are {before} and {after}"),
            (Some(instant), None) | (None, Some(instant)) => write!(f, "; the nearest restorable time is {instant}"),
            (None, None) => Ok(()),
        }
    }
}
