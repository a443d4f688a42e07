//! A catalog that omits most pieces (archived WAL or binlog chunks; see [`crate::summary`]), and the pieces that each query
//! needs. Does no I/O.
//!
//! A query gives the same result as on the full catalog once all pieces that it needs are loaded. Loading pieces can reveal that
//! others are needed, so [`crate::Outline`] keeps loading until none is missing.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use jiff::Timestamp;

use super::clocks::primary_clock;
use super::{Catalogue, RecoveryTarget, Span, TargetTxn};
use crate::damage::Damage;
use crate::disposal::first_piece_since;
use crate::layout::{EpochId, Piece};
use crate::lineage::common_prefix;
use crate::retention::MIN_PAUSE;
use crate::summary::{Omitted, is_monotonic};

/// A piece, by epoch and number.
pub(crate) type PieceId = (EpochId, u64);

pub(super) struct SearchResult {
    pub(super) index: usize,
    /// Set if the result depends on the omitted pieces before this index, which must then be loaded.
    uncertain_index: Option<usize>,
}

impl Catalogue {
    /// Records that the pieces before each key of `omitted` are merely not loaded, so they do not count as a gap.
    pub(crate) fn with_omitted(mut self, mut omitted: BTreeMap<PieceId, Omitted>) -> Self {
        let mut skipped = 0;
        for (index, piece) in self.lineage.iter().enumerate() {
            if let Some(omitted) = omitted.remove(&(piece.reign, piece.number)) {
                skipped += omitted.pieces;
                self.omitted.insert(index, omitted);
            }
            self.full_indexes.push(index + skipped);
        }
        self.with_gap_indexes()
    }

    /// Finds the first piece for which `is_before` is false. This binary search probes the same indexes as `partition_point`
    /// would on the full catalog. Other probes could give another result where a new primary reused positions after a failover.
    pub(super) fn search(&self, is_before: impl Fn(&Piece) -> bool) -> SearchResult {
        let Some(last) = self.full_indexes.last() else {
            return SearchResult { index: self.lineage.partition_point(is_before), uncertain_index: None };
        };
        let index_of = |full: usize| self.full_indexes.partition_point(|other| *other < full);
        let mut uncertain_index = None;
        let mut probe = |full: usize| {
            let index = index_of(full);
            let result = is_before(&self.lineage[index]);
            if !result && self.full_indexes[index] != full && is_before(&self.lineage[index - 1]) {
                uncertain_index.get_or_insert(index);
            }
            result
        };
        let (mut low, mut size) = (0, last + 1);
        while size > 1 {
            if probe(low + size / 2) {
                low += size / 2;
            }
            size -= size / 2;
        }
        SearchResult { index: index_of(low + usize::from(probe(low))), uncertain_index }
    }

    /// The pieces that every query needs: where each epoch ends, and where the replay of each base backup starts or fails.
    pub(crate) fn needed_for_bases(&self) -> Vec<PieceId> {
        let mut indexes: Vec<usize> =
            self.omitted_where(|before, after| !is_monotonic(&before.reaches, &after.reaches)).collect();
        for base in &self.bases {
            let SearchResult { index, uncertain_index } = self.first_new_piece(base);
            indexes.extend([
                index,
                uncertain_index.unwrap_or_else(|| self.possible_file_start(index)),
                self.possible_restart_point(index),
            ]);
        }
        indexes.extend(self.unreplayable_txns().map(|(_, txn)| self.possible_txn_piece(&txn)));
        let damaged = self.harmful_damage().filter_map(Damage::pieces).map(RangeInclusive::into_inner);
        let damaged = damaged.flat_map(|((epoch, first), last)| [(epoch, first.saturating_sub(1)), (epoch, first), last]);
        self.epochs.values().filter_map(|start| start.follows).chain(damaged).chain(self.with_predecessors(indexes)).collect()
    }

    /// The additional pieces that a recovery target needs. Empty for a PostgreSQL transaction ID, because [`crate::Outline`]
    /// finds those pieces from the transaction ID ranges in the summary.
    pub(crate) fn needed_for_target(&self, target: &RecoveryTarget) -> Vec<PieceId> {
        match (target, self.target_txn(target)) {
            (RecoveryTarget::At(at), _) => {
                let side_of_target = |piece: &Piece| (piece.complete >= *at, piece.behind_s > 0 && primary_clock(piece) <= *at);
                self.with_predecessors(self.omitted_where(|before, after| side_of_target(before) != side_of_target(after)))
            }
            (_, None | Some(TargetTxn::Xid(_))) => Vec::new(),
            (_, Some(txn)) => self.with_predecessors([self.possible_txn_piece(&txn)]),
        }
    }

    /// The additional pieces that [`Catalogue::pieces_of`] needs.
    pub(crate) fn needed_for_span(&self, span: Span) -> Vec<PieceId> {
        let first = self.lineage.partition_point(|piece| piece.complete < span.from);
        let ends = [span.from, span.to].into_iter().flat_map(|at| self.needed_for_target(&RecoveryTarget::At(at)));
        ends.chain(self.with_predecessors([self.possible_file_start(first), self.possible_restart_point(first)])).collect()
    }

    /// The pieces from which the transactions of `span` can be read. It begins with an earlier piece if there is one.
    pub(crate) fn pieces_of(&self, span: Span) -> &[Piece] {
        let [first, last] = [span.from, span.to].map(|at| self.lineage.partition_point(|piece| piece.complete < at));
        if first == self.lineage.len() || self.lineage[0].complete > span.to {
            return &[];
        }
        let start = if self.is_wal() { self.file_start(first) } else { self.restart_point(first) };
        &self.lineage[start.min(first.saturating_sub(1))..self.lineage.len().min(last + 1)]
    }

    /// The additional pieces that [`crate::disposal::due`] needs to find what exceeds the maximum backup age.
    pub(crate) fn needed_for_disposal(&self, cutoff: Timestamp) -> Vec<PieceId> {
        let first = first_piece_since(&self.lineage, cutoff).unwrap_or_else(|| self.lineage.len().saturating_sub(1));
        let at_cutoff = self.omitted_where(|before, after| before.complete < cutoff && cutoff <= after.complete);
        self.with_predecessors(at_cutoff.chain([
            first.saturating_sub(1),
            first,
            self.possible_file_start(first),
            self.possible_restart_point(first),
        ]))
    }

    /// The PostgreSQL transaction ID that a recovery target names.
    pub(crate) fn transaction_id(&self, target: &RecoveryTarget) -> Option<u32> {
        if let TargetTxn::Xid(id) = self.target_txn(target)? { Some(id) } else { None }
    }

    /// Adds an unrecorded gap to a piece's header, and limits its end position to what survived the next failover.
    pub(crate) fn corrected(&self, piece: Piece) -> Piece {
        let mut piece = self.with_hole_recorded(piece);
        if let Some(end) = self.epoch_ends.get(&piece.reign) {
            piece.reaches = common_prefix(&piece.reaches, end);
        }
        piece
    }

    /// The long periods up to `now` in which nothing was archived, oldest first. The cluster was stopped, or a clock jumped.
    pub(crate) fn pauses(&self, now: Timestamp) -> Vec<Span> {
        let between = (1..self.lineage.len()).filter(|index| !self.omitted.contains_key(index));
        let between = between.map(|index| (self.lineage[index - 1].complete, self.lineage[index].complete));
        let all = between.chain(self.lineage.last().map(|last| (last.complete, now)));
        all.map(|(from, to)| Span { from, to: to.min(now) })
            .filter(|span| span.to.duration_since(span.from) > MIN_PAUSE)
            .collect()
    }

    /// The size of the archived WAL or binlog in the repository, including omitted pieces.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.lineage.iter().map(|piece| piece.stored).chain(self.omitted.values().map(|omitted| omitted.stored)).sum()
    }

    fn target_txn(&self, target: &RecoveryTarget) -> Option<TargetTxn> {
        let RecoveryTarget::Before(text) = target else { return None };
        TargetTxn::parse(text, &self.bases.first()?.manifest.position).ok()
    }

    /// The index of the transaction's piece, or the index after a run of omitted pieces that may contain it.
    fn possible_txn_piece(&self, txn: &TargetTxn) -> usize {
        let SearchResult { index, uncertain_index } = self.search(|piece| !txn.is_in_archive(&piece.reaches));
        uncertain_index.unwrap_or(index)
    }

    /// [`Catalogue::file_start`], or the index after a later run of omitted pieces that may contain the file's start.
    fn possible_file_start(&self, first: usize) -> usize {
        let (start, Some(file)) = (self.file_start(first), self.continued_file(first)) else { return first };
        let from = if start < first { start + 1 } else { 0 };
        self.omitted.range(from..=first).rfind(|(_, omitted)| omitted.may_start_file(file)).map_or(start, |(index, _)| *index)
    }

    /// [`Catalogue::restart_point`], or the index after a later run of omitted pieces that contains a restart point.
    fn possible_restart_point(&self, first: usize) -> usize {
        if self.continued_file(first).is_none() || self.lineage[first].standalone {
            return first;
        }
        let start = self.restart_point(first);
        let from = if start < first { start + 1 } else { 0 };
        self.omitted.range(from..=first).rfind(|(_, omitted)| omitted.standalone).map_or(start, |(index, _)| *index)
    }

    /// The index after each run of omitted pieces whose two neighbours pass the test.
    fn omitted_where(&self, test: impl Fn(&Piece, &Piece) -> bool) -> impl Iterator<Item = usize> {
        self.omitted.keys().copied().filter(move |index| test(&self.lineage[index - 1], &self.lineage[*index]))
    }

    fn with_predecessors(&self, indexes: impl IntoIterator<Item = usize>) -> Vec<PieceId> {
        let pieces = indexes.into_iter().filter_map(|index| self.lineage.get(index));
        pieces.flat_map(|piece| [(piece.reign, piece.number.saturating_sub(1)), (piece.reign, piece.number)]).collect()
    }
}
