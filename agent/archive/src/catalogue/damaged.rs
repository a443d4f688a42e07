//! Determines which base backups and pieces (archived WAL or binlog chunks) are unusable because of damaged objects. Does no I/O.

use std::collections::BTreeMap;

use jiff::Timestamp;
use regent_core::Reason;

use super::{Catalogue, Continuity, Coverage, PieceId, Refusal};
use crate::damage::{Damage, MISSING_REASON};
use crate::layout::{BaseId, Piece, name};
use crate::paged::chain::Chains;

impl Catalogue {
    /// Applies the `known` damage, and adds the pieces that gaps in the numbering show to be missing.
    pub(crate) fn with_damage(mut self, known: Vec<Damage>) -> Self {
        let mut all: BTreeMap<String, Damage> =
            self.missing_pieces().into_iter().map(|hole| (hole.object.clone(), hole)).collect();
        for damage in known {
            all.entry(damage.object.clone()).and_modify(|hole| hole.reason.clone_from(&damage.reason)).or_insert(damage);
        }
        let first_read = self.bases.iter().map(|base| self.first_downloaded_piece(self.first_new_piece(base).index)).min();
        self.damage = all.into_values().filter(|damage| self.is_retained(damage, first_read)).collect();
        let ranges = self.harmful_damage().filter_map(Damage::pieces);
        let indexes = ranges.flat_map(|range| self.index_of(*range.start())..self.index_after(*range.end()));
        self.unreadable_pieces = indexes.filter(|index| !self.lineage[*index].is_idle()).collect();
        let broken: BTreeMap<BaseId, &Damage> =
            self.harmful_damage().filter_map(|damage| Some((damage.base()?, damage))).collect();
        let chains = Chains::new(&self.bases);
        let cause = |id: &BaseId| chains.chain_of(id).find_map(|base| broken.get(&base.id)).map(ToString::to_string);
        self.unusable = self.bases.iter().filter_map(|base| Some((base.id.clone(), cause(&base.id)?))).collect();
        self
    }

    /// The catalog as it would be if all damaged backup parts and pieces were repaired.
    pub(crate) fn repaired(&self) -> Self {
        Self { unusable: BTreeMap::new(), unreadable_pieces: Default::default(), ..self.clone() }
    }

    /// The damage that some restore could run into.
    pub(crate) fn harmful_damage(&self) -> impl DoubleEndedIterator<Item = &Damage> {
        self.damage.iter().filter(|damage| !damage.harmless)
    }

    /// The backups whose manifest cannot be read, with their times. They are not among [`Catalogue::bases`].
    pub(crate) fn bases_without_manifest(&self) -> impl Iterator<Item = (BaseId, Timestamp)> {
        let ids = self.harmful_damage().filter_map(|damage| damage.base().filter(|id| damage.object == name::manifest(id)));
        ids.filter_map(|id| id.time().map(|time| (id, time)))
    }

    /// Fails if damaged objects prevent replay to the archive's end, so that an earlier state is not reported as the latest state.
    pub(super) fn check_archive_end_readable(&self, coverage: &Coverage) -> Result<(), Refusal> {
        let from = if coverage.end < self.lineage.len() { self.first_downloaded_piece(coverage.first) } else { coverage.end };
        let skipped = from.checked_sub(1).map(|index| self.lineage[index].id());
        match self.harmful_damage().find(|damage| damage.pieces().is_some_and(|range| Some(*range.end()) > skipped)) {
            None => Ok(()),
            Some(damage) => {
                let why = format!("the end of the archive cannot be restored: {damage}");
                let why = if damage.needs_another_key() { why } else { Reason::BackupDamaged.tag(why) };
                Err(Refusal { why, before: Some(coverage.span.to), after: None })
            }
        }
    }

    /// Whether the object has neither expired nor been discarded by a failover. `oldest` is the first piece that a restore reads.
    fn is_retained(&self, damage: &Damage, oldest: Option<usize>) -> bool {
        if let Some(id) = damage.base_of_contents() {
            return self.bases.iter().any(|base| base.id == id);
        }
        let Some(range) = damage.pieces().or_else(|| damage.last_indexed().map(|last| last..=last)) else { return true };
        let mut ends = self.epochs.values().filter_map(|start| start.follows);
        let is_discarded = damage.last_indexed().is_none() && ends.any(|end| end.0 == range.start().0 && end < *range.start());
        let previous_id = |index: usize| self.lineage.get(index.saturating_sub(1)).map(Piece::id);
        !is_discarded && oldest.is_some_and(|oldest| Some(*range.end()) >= previous_id(oldest))
    }

    fn missing_pieces(&self) -> Vec<Damage> {
        let mut holes = Vec::new();
        for index in (1..self.lineage.len()).filter(|index| !self.omitted.contains_key(index)) {
            let (before, piece) = (&self.lineage[index - 1], &self.lineage[index]);
            let follows = self.epochs.get(&piece.reign).and_then(|start| start.follows).filter(|_| before.reign < piece.reign);
            for (epoch, last) in follows.into_iter().chain([(piece.reign, piece.number.saturating_sub(1))]) {
                let first = if epoch == before.reign { before.number + 1 } else { 1 };
                if first <= last {
                    let (through, harmless) =
                        ((first < last).then_some(last), matches!(self.continuity(index), Continuity::Continues));
                    holes.push(Damage { through, harmless, ..Damage::new(&name::piece(epoch, first), MISSING_REASON) });
                }
            }
        }
        holes
    }

    fn index_of(&self, id: PieceId) -> usize {
        self.lineage.partition_point(|piece| piece.id() < id)
    }

    fn index_after(&self, id: PieceId) -> usize {
        self.lineage.partition_point(|piece| piece.id() <= id)
    }
}
