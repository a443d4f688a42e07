//! The catalog of a backup repository, and the points in time that it can restore. Pure.
//!
//! ```text
//!   base A ├──────────────────────────────────┤ a span: the log goes on from the base without a hole
//!                            base B ├─────────┤
//!   pieces  ▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪    gap     ▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪▪   of no use before the next base
//!                                                          base C ├────────┤
//! ```

mod clocks;
mod damaged;
mod named;
mod sparse;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::RangeInclusive;

use jiff::Timestamp;
use regent_core::Reason;
use regent_core::position::Position;
use serde::Serialize;

use crate::damage::Damage;
use crate::layout::{BaseId, Began, Manifest, Piece, Reign, Verified};
use crate::lineage::{has, is_on};
use crate::summary::Omitted;
pub use clocks::Twice;
use named::Named;
pub(crate) use sparse::PieceId;

/// One complete copy.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Base {
    /// Its name.
    pub id: BaseId,
    /// What it is.
    pub manifest: Manifest,
    /// Whether it was tried out after it had been stored.
    pub verified: Option<Verified>,
}

/// What is in the store for one founding.
#[derive(Clone, Debug, Default)]
pub struct Catalogue {
    bases: Vec<Base>,
    line: Vec<Piece>,
    began: BTreeMap<Reign, Began>,
    /// What an epoch has beyond this was discarded by a failover.
    cuts: BTreeMap<Reign, Position>,
    /// The places of the pieces that do not continue the one before them.
    breaks: Vec<usize>,
    /// Only within an [`crate::Outline`]: what is omitted before a place, and each piece's place in the full line.
    omitted: BTreeMap<usize, Omitted>,
    full_places: Vec<usize>,
    pub(crate) damage: Vec<Damage>,
    /// The base backups that no restore can start from, and why.
    pub(crate) unusable: BTreeMap<BaseId, String>,
    /// The places of the pieces whose header is known, but whose bytes are damaged.
    unreadable: BTreeSet<usize>,
}

/// Where somebody wants to be.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Wish {
    /// Everything that the store has.
    Latest,
    /// Exactly what was committed up to this instant, by the primary's clock.
    At(Timestamp),
    /// Everything before this transaction: a GTID; PostgreSQL: a transaction's id or an LSN.
    Before(String),
}

/// How a wish is fulfilled.
#[derive(Clone, Debug, PartialEq)]
pub struct Plan {
    /// Begin with this copy.
    pub base: BaseId,
    /// What that holds.
    pub position: Position,
    /// These follow, oldest first. The first ones may hold older bytes, for log files are brought back whole.
    pub pieces: Vec<Piece>,
    /// Where each epoch ended that did not end by itself: what it has beyond this never counted.
    pub cuts: BTreeMap<Reign, Position>,
    /// What was asked for.
    pub wish: Wish,
    /// At least this is there afterwards. What exactly must be there is known when the log has been read: [`crate::Log::reaches`].
    pub reaches: Position,
}

/// A wish that cannot be fulfilled, and what comes nearest.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{why}{}", Nearest(.before, .after))]
pub struct Refusal {
    /// Why.
    pub why: String,
    /// The last possible instant before.
    pub before: Option<Timestamp>,
    /// The first possible one after.
    pub after: Option<Timestamp>,
}

/// Every instant in between can be had.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub struct Span {
    /// The first.
    pub from: Timestamp,
    /// The last.
    pub to: Timestamp,
}

/// How a piece stands to the one before it.
enum Join<'a> {
    /// It goes on.
    Goes,
    /// The log begins here, for whoever holds this.
    Anew(&'a Position),
    /// Something is missing, and nobody knows what.
    Hole,
}

/// What the log makes of one base.
struct Reach {
    /// The first piece with something new.
    first: usize,
    /// Behind the last that follows without a hole.
    end: usize,
    span: Span,
    /// The base was made of what never counted: the log goes on without some of it.
    strays: bool,
}

struct Nearest<'a>(&'a Option<Timestamp>, &'a Option<Timestamp>);

// === impl Catalogue ===

impl Catalogue {
    /// Puts together what was found: all pieces by their epoch, oldest first, and where the epochs began.
    #[must_use]
    pub fn new(mut bases: Vec<Base>, mut pieces: BTreeMap<Reign, Vec<Piece>>, began: BTreeMap<Reign, Began>) -> Self {
        bases.sort_by(|a, b| (a.manifest.at, &a.id).cmp(&(b.manifest.at, &b.id)));
        let (mut line, mut cuts) = (Vec::new(), BTreeMap::new());
        // From the newest backwards: each epoch says after which piece of an older one it goes on.
        let (mut next, mut last, mut cut) = (pieces.keys().next_back().copied(), None, None::<Position>);
        while let Some(reign) = next {
            let of_reign = pieces.remove(&reign).unwrap_or_default();
            let counts = |piece: &Piece| last.is_none_or(|last| piece.number <= last);
            line.extend(of_reign.into_iter().filter(counts).rev());
            cuts.extend(cut.clone().map(|cut| (reign, cut)));
            let own = began.get(&reign);
            let follows = own.and_then(|own| own.follows).filter(|(older, _)| *older < reign);
            cut = own.map(|own| own.position.clone()).or(cut);
            next = follows.map_or_else(|| pieces.range(..reign).next_back().map(|(older, _)| *older), |(older, _)| Some(older));
            last = follows.map(|(_, number)| number);
        }
        line.reverse();
        let empty = Self { bases, began, cuts, ..Self::default() };
        Self { line: line.into_iter().map(|piece| empty.cut(piece)).collect(), ..empty }.with_breaks()
    }

    fn with_breaks(self) -> Self {
        Self { breaks: (0..self.line.len()).filter(|place| !matches!(self.join(*place), Join::Goes)).collect(), ..self }
    }

    /// All bases that were finished, oldest first.
    #[must_use]
    pub fn bases(&self) -> &[Base] {
        &self.bases
    }

    /// What must be held by whoever goes on from a piece with which the log begins; `None` for one that follows another.
    #[must_use]
    pub fn after(&self, piece: &Piece) -> Option<Position> {
        piece.after.clone().map(|after| self.whole(piece, after))
    }

    /// The log as far as it counts, oldest first. Positions of PostgreSQL lack their ancestors here.
    #[must_use]
    pub fn line(&self) -> &[Piece] {
        &self.line
    }

    /// All instants that can be had, oldest first; between two spans is a gap.
    #[must_use]
    pub fn window(&self) -> Vec<Span> {
        let mut spans: Vec<Span> = Vec::new();
        for Reach { span, .. } in self.reaches_of_bases().map(|(_, reach)| reach) {
            match spans.last_mut() {
                Some(last) if span.from <= last.to => last.to = last.to.max(span.to),
                _ => spans.push(span),
            }
        }
        spans
    }

    /// Whether a restore may begin with this base: it holds nothing that never counted.
    pub(crate) fn is_good(&self, base: &Base) -> bool {
        !self.unusable.contains_key(&base.id) && !self.reach(base).strays
    }

    /// Whether another copy of the cluster took the backup, or it holds more of its epoch than the next primary did.
    fn is_foreign(&self, Manifest { promotion, position, .. }: &Manifest) -> bool {
        let Some(promotion) = promotion else { return false };
        let promoted_ms = self.began.get(&promotion.reign).and_then(|began| began.promoted_ms);
        let next = self.began.values().find(|began| began.follows.is_some_and(|(reign, _)| reign == promotion.reign));
        promoted_ms.is_some_and(|ms| ms != promotion.at_ms) || next.is_some_and(|next| !has(&next.position, position))
    }

    /// All good bases.
    fn reaches_of_bases(&self) -> impl DoubleEndedIterator<Item = (&Base, Reach)> {
        let usable = self.bases.iter().filter(|base| !self.unusable.contains_key(&base.id));
        usable.map(|base| (base, self.reach(base))).filter(|(_, reach)| !reach.strays)
    }

    /// What everything up to this piece holds. Histories of PostgreSQL are long, and stand once for an epoch.
    fn reaches(&self, piece: &Piece) -> Position {
        self.whole(piece, piece.reaches.clone())
    }

    fn whole(&self, piece: &Piece, mut position: Position) -> Position {
        if let Some(Position::Postgres(began)) = self.began.get(&piece.reign).map(|began| &began.position)
            && let Position::Postgres(wal) = &mut position
        {
            let own = began.ancestors.iter().position(|(timeline, _)| *timeline == wal.timeline);
            wal.ancestors = began.ancestors[..own.unwrap_or(began.ancestors.len())].to_vec();
        }
        position
    }

    /// The first piece that must stay for this base: the log can be brought back from it on.
    pub(crate) fn needed_from(&self, base: &Base) -> Option<&Piece> {
        let reach = self.reach(base);
        // The one before shows that nothing is missing between.
        self.line.get(self.restart_point(reach.first).min(reach.first.saturating_sub(1)))
    }

    /// Whether the archive has everything up to `position`.
    pub(crate) fn has_archived(&self, position: &Position) -> bool {
        self.line.last().is_some_and(|last| has(&self.reaches(last), position))
    }

    /// The newest instant that can be had.
    #[must_use]
    pub fn newest(&self) -> Option<Timestamp> {
        self.window().last().map(|span| span.to)
    }

    /// What is stored of the log behind the newest instant that can be had: it follows a gap, and no base yet.
    #[must_use]
    pub fn out_of_reach(&self) -> Option<Span> {
        let (from, to) = (self.newest()?, self.line.last()?.complete);
        (from < to).then_some(Span { from, to })
    }

    /// Takes a base out that is damaged: wishes are answered without it.
    pub fn leave_out(&mut self, base: &BaseId) {
        self.bases.retain(|other| other.id != *base);
    }

    /// When anything was stored here last, as far as is known.
    #[must_use]
    pub fn last_seen(&self) -> Option<Timestamp> {
        let began = self.began.values().map(|began| began.at).max();
        let stored = self.line.last().map(|piece| piece.complete);
        began.max(stored).max(self.bases.last().map(|base| base.manifest.at))
    }

    /// How a wish is fulfilled, with the newest base that does.
    ///
    /// # Errors
    ///
    /// The store does not have what is needed; with the nearest instants for which it has.
    pub fn answer(&self, wish: &Wish) -> Result<Plan, Refusal> {
        if self.reaches_of_bases().next().is_none() {
            let why = match self.losses().next_back() {
                Some(damage) if damage.needs_another_key() => Reason::BackupKeyInvalid.tag("no base backup can be decrypted"),
                Some(_) => Reason::BackupDamaged.tag("there is no intact base backup to start from"),
                None => Reason::NoBaseBackup.tag("there is no finished backup yet: take one with `regentctl backup now`"),
            };
            return Err(Refusal { why, before: None, after: None });
        }
        match wish {
            Wish::Latest => {
                let (base, reach) = self.reaches_of_bases().max_by_key(|(_, reach)| reach.span.to).expect("there is a base");
                self.check_end(&reach).map(|()| self.plan(base, &reach, reach.end, wish))
            }
            // A base's own instant needs no log.
            Wish::At(at) if self.bases.iter().any(|base| base.manifest.at == *at) => self.at(*at, wish),
            Wish::At(at) => self.see_one_meant(*at).and_then(|()| self.at(*at, wish)),
            Wish::Before(text) => self.before(text, wish),
        }
    }

    /// How a wish is fulfilled with a copy that somebody has already, and no other.
    ///
    /// # Errors
    ///
    /// As [`Catalogue::answer`]; or no log goes on from the copy.
    pub fn go_on(mut self, copy: Base, wish: &Wish) -> Result<Plan, Refusal> {
        self.bases = vec![copy];
        if self.reaches_of_bases().next().is_none() {
            let why = Reason::ArchiveGap.tag(
                "the archive does not continue from this copy, which has transactions that a failover discarded: use another one",
            );
            return Err(Refusal { why, before: None, after: None });
        }
        self.answer(wish)
    }

    fn at(&self, at: Timestamp, wish: &Wish) -> Result<Plan, Refusal> {
        for (base, reach) in self.reaches_of_bases().rev() {
            if reach.span.from <= at && at <= reach.span.to {
                let idle = reach.first > 0 && self.line[reach.first - 1].complete >= at;
                let needed = self.line[reach.first..reach.end].iter().position(|piece| piece.complete >= at);
                let end = if idle { reach.first } else { needed.map_or(reach.first, |needed| reach.first + needed + 1) };
                return Ok(self.plan(base, &reach, end, wish));
            }
        }
        let window = self.window();
        let before = window.iter().map(|span| span.to).filter(|to| *to <= at).max();
        let after = window.iter().map(|span| span.from).filter(|from| *from >= at).min();
        let reason = if before.is_some() && after.is_some() { Reason::ArchiveGap } else { Reason::TargetOutOfRange };
        Err(Refusal { why: reason.tag(format!("the backups do not cover {at}")), before, after })
    }

    fn before(&self, text: &str, wish: &Wish) -> Result<Plan, Refusal> {
        let refuse = |why: String| Refusal { why, before: None, after: None };
        let named = Named::read(text, &self.bases[0].manifest.position).map_err(refuse)?;
        let Some(place) = self.find(&named) else {
            return Err(refuse(Reason::TargetOutOfRange.tag(format!("the archive has no transaction {text}"))));
        };
        // A base within that very piece may hold the transaction already.
        let fits =
            |(base, reach): &(&Base, Reach)| !named.is_held(&base.manifest.position) && reach.first <= place && place < reach.end;
        let mut fitting: Vec<_> = self.reaches_of_bases().filter(fits).collect();
        fitting.sort_by_key(|(_, reach)| reach.first < place || matches!(named, Named::Position(_) | Named::Lsn(_)));
        match fitting.pop() {
            Some((base, reach)) => Ok(self.plan(base, &reach, place + 1, wish)),
            None => Err(refuse(
                Reason::TargetOutOfRange
                    .tag(format!("no remaining base backup precedes transaction {text} with a continuous archive up to it")),
            )),
        }
    }

    /// The piece in which the transaction ended.
    fn find(&self, named: &Named) -> Option<usize> {
        let place = match named {
            Named::Id(id) => {
                return self.line.iter().position(|piece| piece.ended.iter().any(|(first, last)| (*first..=*last).contains(id)));
            }
            named => self.search(|piece| !named.is_in(&piece.reaches)).place,
        };
        (place < self.line.len()).then_some(place)
    }

    fn join(&self, index: usize) -> Join<'_> {
        let piece = &self.line[index];
        if let Some(after) = &piece.after {
            return Join::Anew(after);
        }
        let follows = index.checked_sub(1).is_some_and(|before| {
            let before = &self.line[before];
            let first = || self.began.get(&piece.reign).and_then(|began| began.follows);
            if piece.reign == before.reign {
                piece.number == before.number + 1 || self.omitted.contains_key(&index)
            } else {
                piece.number == 1 && first() == Some((before.reign, before.number))
            }
        });
        if follows || index.checked_sub(1).is_some_and(|before| piece.adjoins(&self.line[before])) {
            return Join::Goes;
        }
        piece.starts.as_deref().filter(|_| piece.standalone).map_or(Join::Hole, Join::Anew)
    }

    /// The first piece with something that the base lacks.
    fn first_new(&self, base: &Base) -> sparse::Found {
        self.search(|piece| has(&base.manifest.position, &self.reaches(piece)))
    }

    fn reach(&self, base: &Base) -> Reach {
        let Manifest { position, at, .. } = &base.manifest;
        let first = self.first_new(base).place;
        let (strays, goes_on) = match self.line.get(first).map(|piece| (piece, self.join(first))) {
            None | Some((_, Join::Hole)) => (false, false),
            Some((piece, Join::Anew(after))) if !has(position, &self.whole(piece, after.clone())) => (false, false),
            // The log goes on from here: what the base has and it does not know never counted.
            Some((piece, _)) => {
                let is_on = is_on(position, &self.reaches(piece));
                (!is_on, is_on)
            }
        };
        let start = self.first_read(first);
        // The first new transaction began in an earlier piece, and a part of it is missing.
        let is_torn = self.breaks.iter().any(|hole| (start + 1..=first).contains(hole)) && self.line[start].standalone;
        let end = if goes_on && !is_torn {
            self.breaks.iter().copied().find(|end| *end > first).unwrap_or(self.line.len())
        } else {
            first
        };
        let end = self.unreadable.range(start..end).next().map_or(end, |damaged| first.max(*damaged));
        let strays = strays || self.is_foreign(&base.manifest);
        let to = end.checked_sub(1).map_or(*at, |last| self.line[last].complete.max(*at));
        Reach { first, end, span: Span { from: *at, to }, strays }
    }

    /// The last place up to `first` from which the log can be read without earlier pieces.
    pub(crate) fn restart_point(&self, first: usize) -> usize {
        let Some(file) = self.continued_file(first) else { return first };
        self.line[..=first].iter().rposition(|piece| piece.standalone || piece.begins(file)).unwrap_or(first)
    }

    /// The first piece that a restore downloads. A PostgreSQL backup has the earlier part of the segment.
    fn first_read(&self, first: usize) -> usize {
        if self.is_wal() { first } else { self.restart_point(first) }
    }

    fn is_wal(&self) -> bool {
        self.line.first().is_some_and(|piece| matches!(piece.reaches, Position::Postgres(_)))
    }

    /// Log files are brought back whole: where the first piece begins in the middle of one, those before it are needed, too.
    pub(crate) fn file_start(&self, first: usize) -> usize {
        let Some(file) = self.continued_file(first) else { return first };
        self.line[..first].iter().rposition(|piece| piece.begins(file)).unwrap_or(first)
    }

    fn continued_file(&self, first: usize) -> Option<&str> {
        let extent = self.line[first..].iter().flat_map(|piece| &piece.extents).next()?;
        (extent.offset > 0).then_some(&extent.file)
    }

    fn plan(&self, base: &Base, reach: &Reach, end: usize, wish: &Wish) -> Plan {
        let start = if self.is_wal() { self.file_start(reach.first) } else { self.restart_point(reach.first) };
        let from = if end > reach.first { start } else { reach.first };
        let whole = if matches!(wish, Wish::Latest) { end } else { end.saturating_sub(1).max(reach.first) };
        let held = whole.checked_sub(1).filter(|last| *last >= reach.first).map(|last| self.reaches(&self.line[last]));
        let mut pieces = self.line[from..end].to_vec();
        if let Some(last) = pieces.last_mut() {
            last.reaches = self.reaches(last);
        }
        let ended = pieces.chunk_by(|a, b| a.reign == b.reign).map(|epoch| epoch[0].reign).filter_map(|reign| {
            let next = self.line.iter().find(|piece| piece.reign > reign)?;
            Some((reign, self.began.get(&next.reign)?.position.clone()))
        });
        Plan {
            base: base.id.clone(),
            position: base.manifest.position.clone(),
            cuts: ended.collect(),
            pieces,
            wish: wish.clone(),
            reaches: held.unwrap_or_else(|| base.manifest.position.clone()),
        }
    }
}

// === impl Plan ===

impl Plan {
    /// Its pieces without those that a PostgreSQL base backup makes unnecessary.
    pub(crate) fn needed(&self) -> &[Piece] {
        let is_in_base = |piece: &&Piece| match (&piece.reaches, &self.position) {
            (Position::Postgres(piece), Position::Postgres(base)) => piece.lsn <= base.lsn && piece.timeline <= base.timeline,
            _ => false,
        };
        &self.pieces[self.pieces.iter().take_while(is_in_base).count()..]
    }

    pub(crate) fn reads_any(&self, pieces: &RangeInclusive<PieceId>) -> bool {
        let ends = self.needed().first().zip(self.needed().last());
        ends.is_some_and(|(first, last)| first.id() <= *pieces.end() && *pieces.start() <= last.id())
    }
}

// === impl Nearest ===

impl fmt::Display for Nearest<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.0, self.1) {
            (Some(before), Some(after)) => write!(f, "; the nearest restorable times are {before} and {after}"),
            (Some(instant), None) | (None, Some(instant)) => write!(f, "; the nearest restorable time is {instant}"),
            (None, None) => Ok(()),
        }
    }
}
