//! What damaged objects mean for the base backups and the archive. Pure.

use std::collections::BTreeMap;

use jiff::Timestamp;
use regent_core::Reason;

use super::{Catalogue, Join, PieceId, Reach, Refusal};
use crate::damage::{Damage, MISSING};
use crate::layout::{BaseId, Piece, name};
use crate::paged::chain::Chains;

impl Catalogue {
    /// Takes the damage that is known, and adds the pieces that the numbering shows to be missing.
    pub(crate) fn with_damage(mut self, known: Vec<Damage>) -> Self {
        let mut all: BTreeMap<String, Damage> = self.holes().into_iter().map(|hole| (hole.object.clone(), hole)).collect();
        for damage in known {
            all.entry(damage.object.clone()).and_modify(|hole| hole.why.clone_from(&damage.why)).or_insert(damage);
        }
        let oldest = self.bases.iter().map(|base| self.first_read(self.first_new(base).place)).min();
        self.damage = all.into_values().filter(|damage| self.is_retained(damage, oldest)).collect();
        let ranges = self.losses().filter_map(Damage::pieces);
        let places = ranges.flat_map(|range| self.place_of(*range.start())..self.place_after(*range.end()));
        self.unreadable = places.filter(|place| !self.line[*place].is_idle()).collect();
        let broken: BTreeMap<BaseId, &Damage> = self.losses().filter_map(|damage| Some((damage.base()?, damage))).collect();
        let chains = Chains::new(&self.bases);
        let cause = |id: &BaseId| chains.of(id).find_map(|base| broken.get(&base.id)).map(ToString::to_string);
        self.unusable = self.bases.iter().filter_map(|base| Some((base.id.clone(), cause(&base.id)?))).collect();
        self
    }

    /// The same catalogue after a repair of all data objects.
    pub(crate) fn repaired(&self) -> Self {
        Self { unusable: BTreeMap::new(), unreadable: Default::default(), ..self.clone() }
    }

    /// The damage that some restore could run into.
    pub(crate) fn losses(&self) -> impl DoubleEndedIterator<Item = &Damage> {
        self.damage.iter().filter(|damage| !damage.harmless)
    }

    /// The backups whose manifest cannot be read, with their times. They are not among [`Catalogue::bases`].
    pub(crate) fn unlisted(&self) -> impl Iterator<Item = (BaseId, Timestamp)> {
        let ids = self.losses().filter_map(|damage| damage.base().filter(|id| damage.object == name::manifest(id)));
        ids.filter_map(|id| id.time().map(|time| (id, time)))
    }

    /// Refuses to pass off the part before the damage as everything that was archived.
    pub(super) fn check_end(&self, reach: &Reach) -> Result<(), Refusal> {
        let from = if reach.end < self.line.len() { self.first_read(reach.first) } else { reach.end };
        let passed = from.checked_sub(1).map(|place| self.line[place].id());
        match self.losses().find(|damage| damage.pieces().is_some_and(|range| Some(*range.end()) > passed)) {
            None => Ok(()),
            Some(damage) => {
                let why = format!("the end of the archive cannot be restored: {damage}");
                let why = if damage.needs_another_key() { why } else { Reason::BackupDamaged.tag(why) };
                Err(Refusal { why, before: Some(reach.span.to), after: None })
            }
        }
    }

    /// Whether the object has not expired, and was not discarded by a failover. `oldest` is the first place that a restore reads.
    fn is_retained(&self, damage: &Damage, oldest: Option<usize>) -> bool {
        if let Some(id) = damage.contents_of() {
            return self.bases.iter().any(|base| base.id == id);
        }
        let Some(range) = damage.pieces().or_else(|| damage.indexed().map(|last| last..=last)) else { return true };
        let mut ends = self.began.values().filter_map(|began| began.follows);
        let is_discarded = damage.indexed().is_none() && ends.any(|end| end.0 == range.start().0 && end < *range.start());
        let floor = |place: usize| self.line.get(place.saturating_sub(1)).map(Piece::id);
        !is_discarded && oldest.is_some_and(|oldest| Some(*range.end()) >= floor(oldest))
    }

    fn holes(&self) -> Vec<Damage> {
        let mut holes = Vec::new();
        for place in (1..self.line.len()).filter(|place| !self.omitted.contains_key(place)) {
            let (before, piece) = (&self.line[place - 1], &self.line[place]);
            let follows = self.began.get(&piece.reign).and_then(|began| began.follows).filter(|_| before.reign < piece.reign);
            for (reign, last) in follows.into_iter().chain([(piece.reign, piece.number.saturating_sub(1))]) {
                let first = if reign == before.reign { before.number + 1 } else { 1 };
                if first <= last {
                    let (through, harmless) = ((first < last).then_some(last), matches!(self.join(place), Join::Goes));
                    holes.push(Damage { through, harmless, ..Damage::new(&name::piece(reign, first), MISSING) });
                }
            }
        }
        holes
    }

    fn place_of(&self, id: PieceId) -> usize {
        self.line.partition_point(|piece| piece.id() < id)
    }

    fn place_after(&self, id: PieceId) -> usize {
        self.line.partition_point(|piece| piece.id() <= id)
    }
}
