//! A catalogue with omitted pieces (see [`crate::summary`]), and the pieces that each question needs. Pure.
//!
//! An answer equals that of the full catalogue once none of the needed pieces is omitted. Reading some can reveal that others
//! are needed, so the caller asks again until none is missing.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use jiff::Timestamp;

use super::clocks::clock;
use super::{Catalogue, Named, Span, Wish};
use crate::damage::Damage;
use crate::disposal::first_young;
use crate::layout::{Piece, Reign};
use crate::lineage::up_to;
use crate::retention::PAUSE;
use crate::summary::{Omitted, grows};

/// A piece, by epoch and number.
pub(crate) type PieceId = (Reign, u64);

/// The result of a binary search.
pub(super) struct Found {
    pub(super) place: usize,
    /// The search had to guess about the pieces that are omitted before this place.
    guessed: Option<usize>,
}

impl Catalogue {
    /// Declares that pieces are omitted, not lost, before each of these.
    pub(crate) fn omitting(mut self, mut omitted: BTreeMap<PieceId, Omitted>) -> Self {
        let mut skipped = 0;
        for (place, piece) in self.line.iter().enumerate() {
            if let Some(omitted) = omitted.remove(&(piece.reign, piece.number)) {
                skipped += omitted.pieces;
                self.omitted.insert(place, omitted);
            }
            self.full_places.push(place + skipped);
        }
        self.with_breaks()
    }

    /// Like `partition_point` on the full line, with the same probes. They matter where a failover has reused positions.
    pub(super) fn search(&self, is_before: impl Fn(&Piece) -> bool) -> Found {
        let Some(last) = self.full_places.last() else {
            return Found { place: self.line.partition_point(is_before), guessed: None };
        };
        let place_of = |full: usize| self.full_places.partition_point(|other| *other < full);
        let mut guessed = None;
        let mut probe = |full: usize| {
            let place = place_of(full);
            let result = is_before(&self.line[place]);
            if !result && self.full_places[place] != full && is_before(&self.line[place - 1]) {
                guessed.get_or_insert(place);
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
        Found { place: place_of(low + usize::from(probe(low))), guessed }
    }

    /// What every question needs: where each epoch ends, and where the log of each base backup starts.
    pub(crate) fn needed_for_bases(&self) -> Vec<PieceId> {
        let mut places: Vec<usize> = self.omitted_where(|before, after| !grows(&before.reaches, &after.reaches)).collect();
        for base in &self.bases {
            let Found { place, guessed } = self.first_new(base);
            places.extend([
                place,
                guessed.unwrap_or_else(|| self.possible_file_start(place)),
                self.possible_restart_point(place),
            ]);
        }
        let damaged = self.losses().filter_map(Damage::pieces).map(RangeInclusive::into_inner);
        let damaged = damaged.flat_map(|((reign, first), last)| [(reign, first.saturating_sub(1)), (reign, first), last]);
        self.began.values().filter_map(|began| began.follows).chain(damaged).chain(self.with_predecessors(places)).collect()
    }

    /// What a recovery target needs besides. A transaction ID needs the pieces in which it may have ended.
    pub(crate) fn needed_for_wish(&self, wish: &Wish) -> Vec<PieceId> {
        match (wish, self.named(wish)) {
            (Wish::At(at), _) => {
                let side = |piece: &Piece| (piece.complete >= *at, piece.behind_s > 0 && clock(piece) <= *at);
                self.with_predecessors(self.omitted_where(|before, after| side(before) != side(after)))
            }
            (_, None | Some(Named::Id(_))) => Vec::new(),
            (_, Some(named)) => {
                let Found { place, guessed } = self.search(|piece| !named.is_in(&piece.reaches));
                self.with_predecessors([guessed.unwrap_or(place)])
            }
        }
    }

    /// What [`crate::disposal::due`] needs besides.
    pub(crate) fn needed_for_disposal(&self, cutoff: Timestamp) -> Vec<PieceId> {
        let first = first_young(&self.line, cutoff).unwrap_or_else(|| self.line.len().saturating_sub(1));
        let at_cutoff = self.omitted_where(|before, after| before.complete < cutoff && cutoff <= after.complete);
        self.with_predecessors(at_cutoff.chain([
            first.saturating_sub(1),
            first,
            self.possible_file_start(first),
            self.possible_restart_point(first),
        ]))
    }

    /// The PostgreSQL transaction ID that a recovery target names.
    pub(crate) fn transaction_id(&self, wish: &Wish) -> Option<u32> {
        if let Named::Id(id) = self.named(wish)? { Some(id) } else { None }
    }

    /// A stored header as it stands in the line: without what a failover discarded.
    pub(crate) fn cut(&self, mut piece: Piece) -> Piece {
        if let Some(cut) = self.cuts.get(&piece.reign) {
            piece.reaches = up_to(&piece.reaches, cut);
        }
        piece
    }

    /// The long times up to `now` in which nothing was archived, oldest first. The cluster was stopped, or a clock jumped ahead.
    pub(crate) fn pauses(&self, now: Timestamp) -> Vec<Span> {
        let between = (1..self.line.len()).filter(|place| !self.omitted.contains_key(place));
        let between = between.map(|place| (self.line[place - 1].complete, self.line[place].complete));
        let all = between.chain(self.line.last().map(|last| (last.complete, now)));
        all.map(|(from, to)| Span { from, to: to.min(now) }).filter(|span| span.to.duration_since(span.from) > PAUSE).collect()
    }

    /// The size of the line in the repository.
    pub(crate) fn log_bytes(&self) -> u64 {
        self.line.iter().map(|piece| piece.stored).chain(self.omitted.values().map(|omitted| omitted.stored)).sum()
    }

    fn named(&self, wish: &Wish) -> Option<Named> {
        let Wish::Before(text) = wish else { return None };
        Named::read(text, &self.bases.first()?.manifest.position).ok()
    }

    /// [`Catalogue::file_start`], or the place after omitted pieces in which the file may start later.
    fn possible_file_start(&self, first: usize) -> usize {
        let (start, Some(file)) = (self.file_start(first), self.continued_file(first)) else { return first };
        let from = if start < first { start + 1 } else { 0 };
        self.omitted.range(from..=first).rfind(|(_, omitted)| omitted.may_begin(file)).map_or(start, |(place, _)| *place)
    }

    /// The same for [`Catalogue::restart_point`].
    fn possible_restart_point(&self, first: usize) -> usize {
        if self.continued_file(first).is_none() || self.line[first].standalone {
            return first;
        }
        let start = self.restart_point(first);
        let from = if start < first { start + 1 } else { 0 };
        self.omitted.range(from..=first).rfind(|(_, omitted)| omitted.standalone).map_or(start, |(place, _)| *place)
    }

    /// The places after omitted pieces whose two neighbours pass the test.
    fn omitted_where(&self, test: impl Fn(&Piece, &Piece) -> bool) -> impl Iterator<Item = usize> {
        self.omitted.keys().copied().filter(move |place| test(&self.line[place - 1], &self.line[*place]))
    }

    fn with_predecessors(&self, places: impl IntoIterator<Item = usize>) -> Vec<PieceId> {
        let pieces = places.into_iter().filter_map(|place| self.line.get(place));
        pieces.flat_map(|piece| [(piece.reign, piece.number.saturating_sub(1)), (piece.reign, piece.number)]).collect()
    }
}
