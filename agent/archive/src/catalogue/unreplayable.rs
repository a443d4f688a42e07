//! What transactions that cannot be replayed take from the recovery window. Does no I/O.
//!
//! ```text
//!   base A ├───────────┤    gap    ├──────────┤ base B
//!   pieces  ▪▪▪▪▪▪▪▪▪▪▪▪✗▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪
//! ```
//!
//! Plans ignore them, because a restore may stop before such a transaction, or skip it.

use jiff::SignedDuration;

use super::{BaseBackup, Catalogue, Coverage, Plan, RecoveryTarget, Span, TargetTxn, merge_spans};
use crate::unreplayable::Unreplayable;

/// A replica may report a transaction before the primary has archived it. This allows for their clocks to differ.
const CLOCK_SKEW: SignedDuration = SignedDuration::from_mins(1);

impl Catalogue {
    /// [`Catalogue::window`] without the times that need an unreplayable transaction.
    pub(crate) fn replayable_window(&self) -> Vec<Span> {
        merge_spans(self.usable_bases().map(|(base, coverage)| self.replayable_span(base, &coverage)))
    }

    fn replayable_span(&self, base: &BaseBackup, coverage: &Coverage) -> Span {
        let pieces = self.lacked_by(base).filter_map(|(_, txn)| self.find_txn_piece(&txn));
        let Some(index) = pieces.filter(|index| *index < coverage.end).min() else { return coverage.span };
        let from = coverage.span.from;
        Span { from, to: self.lineage[..index].last().map_or(from, |piece| piece.complete.max(from)) }
    }

    /// An unreplayable transaction that the newest base backup lacks. One that a failover has discarded does not count.
    pub(crate) fn unreplayable_after_newest_base(&self) -> Option<&Unreplayable> {
        let (base, _) = self.usable_bases().next_back()?;
        let is_pending =
            |record: &Unreplayable| self.lineage.last().is_none_or(|last| last.complete.duration_since(record.at) < CLOCK_SKEW);
        self.lacked_by(base)
            .find(|(record, txn)| is_pending(record) || self.find_txn_piece(txn).is_some())
            .map(|(record, _)| record)
    }

    /// The unreplayable transactions that `plan` may meet. A recovery target close to one counts, because only the downloaded
    /// piece tells which of the two comes first.
    pub(crate) fn unreplayable_in(&self, plan: &Plan) -> Vec<Unreplayable> {
        let Some(last) = plan.pieces.last() else { return Vec::new() };
        let stops_before = |txn: &TargetTxn| match &plan.wish {
            RecoveryTarget::Before(text) => {
                TargetTxn::parse(text, &plan.position).is_ok_and(|target| target.is_at_or_before(txn))
            }
            _ => false,
        };
        let is_met =
            |txn: &TargetTxn| txn.is_in_archive(&last.reaches) && !txn.is_in_backup(&plan.position) && !stops_before(txn);
        self.unreplayable_txns().filter(|(_, txn)| is_met(txn)).map(|(record, _)| record.clone()).collect()
    }

    /// The records that are older than every base backup, and that no restore can meet any more.
    pub(crate) fn obsolete_unreplayable(&self) -> Vec<Unreplayable> {
        let matters = |record: &Unreplayable, txn: &TargetTxn, base: &BaseBackup| {
            base.manifest.at <= record.at || !txn.is_in_backup(&base.manifest.position) && self.find_txn_piece(txn).is_some()
        };
        let obsolete = self.unreplayable_txns().filter(|(record, txn)| !self.bases.iter().any(|base| matters(record, txn, base)));
        obsolete.map(|(record, _)| record.clone()).collect()
    }

    fn lacked_by<'a>(&'a self, base: &'a BaseBackup) -> impl Iterator<Item = (&'a Unreplayable, TargetTxn)> {
        self.unreplayable_txns().filter(|(_, txn)| !txn.is_in_backup(&base.manifest.position))
    }

    pub(super) fn unreplayable_txns(&self) -> impl Iterator<Item = (&Unreplayable, TargetTxn)> {
        let parse = |record: &Unreplayable| TargetTxn::parse(&record.transaction, &self.bases.first()?.manifest.position).ok();
        self.unreplayable.iter().filter_map(move |record| Some((record, parse(record)?)))
    }
}
