//! The summary of an archive: a few headers that stand in for thousands of pieces (archived WAL or binlog chunks). Does no I/O.
//!
//! ```text
//!   indexes  [1-256] [257-512] … [1793-2048] │ [2049-2304] …       eight make a block
//!   summary  ▪ ·········· ▪▪ ············· ▪ │ ▪ ····· ▪▪ ·····    ▪ kept   · omitted
//!                         └ a base backup              └ a gap, or a clock that was set back
//! ```
//!
//! Positions and times only grow across omitted pieces, so a search can tell from their neighbours whether it needs them. The
//! summary is a cache: a block is valid only while the repository lists exactly the objects that it was built from.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use regent_core::position::Position;
use serde::{Deserialize, Serialize};

use crate::layout::{EpochId, Piece};
use crate::lineage::has_reached;
use crate::retention::MIN_PAUSE;

/// The size of a block, in indexes or in pieces without an index.
const INDEXES_PER_BLOCK: usize = 8;
const PIECES_PER_BLOCK: usize = 256;
/// The most transaction ID ranges per block. More than one is needed for wraparound and for long transactions.
const MAX_XID_RANGES: usize = 8;

/// An object with piece headers: an index, or a single unindexed piece.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Source {
    /// The first piece that no earlier source has. Indexes of earlier releases can overlap.
    pub(crate) from: u64,
    pub(crate) to: u64,
    /// For an index: the first piece number in its name. `None` for a single piece.
    pub(crate) index: Option<u64>,
    pub(crate) bytes: u64,
}

/// The summary of consecutive sources of one epoch.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Block {
    #[serde(rename = "reign")]
    pub(crate) epoch: EpochId,
    pub(crate) sources: Vec<Source>,
    /// The kept headers, without [`Piece::ended`]. Empty until the sources are read.
    pub(crate) kept: Vec<Piece>,
    /// The runs of omitted pieces, keyed by the number of the kept piece that follows each run.
    pub(crate) omitted: BTreeMap<u64, Omitted>,
    /// PostgreSQL: a superset of the transactions that ended in this block.
    #[serde(rename = "ended")]
    xid_ranges: Vec<(u32, u32)>,
}

/// A run of omitted pieces between two kept pieces.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Omitted {
    pub(crate) pieces: usize,
    /// Their total size in the repository, in bytes.
    pub(crate) stored: u64,
    /// The lowest and highest name of the log files that begin in these pieces.
    files: Option<(String, String)>,
    /// A replay can start at one of these pieces ([`Piece::standalone`]).
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) standalone: bool,
}

/// Converts an epoch's indexes, each given as `(first piece, last piece, size)`, into sources that do not overlap.
pub(crate) fn index_sources(indexes: &[(u64, u64, u64)]) -> Vec<Source> {
    let mut sources: Vec<Source> = Vec::new();
    for &(first, to, bytes) in indexes {
        let covered = sources.last().map_or(0, |source| source.to);
        if covered > 0 && first > covered + 1 {
            // An index was deleted, so add a source in its place. Reading that source fails, and its pieces are then read one by
            // one.
            sources.push(Source { from: covered + 1, to: first - 1, index: Some(covered + 1), bytes: 0 });
        }
        if to > covered {
            sources.push(Source { from: first.max(covered + 1), to, index: Some(first), bytes });
        }
    }
    sources
}

/// Divides the listed sources into blocks. Reuses the blocks of `summary` that are still valid; new blocks have no headers yet.
pub(crate) fn blocks(listed: &[(EpochId, Vec<Source>)], summary: Vec<Block>) -> Vec<Block> {
    let mut known: BTreeMap<(EpochId, Source), Block> =
        summary.into_iter().filter_map(|block| Some(((block.epoch, *block.sources.first()?), block))).collect();
    let mut blocks: Vec<Block> = Vec::new();
    for (epoch, sources) in listed {
        let mut rest = sources.as_slice();
        while let Some(&source) = rest.first() {
            if let Some(block) = known.remove(&(*epoch, source)).filter(|block| rest.starts_with(&block.sources)) {
                rest = &rest[block.sources.len()..];
                blocks.push(block);
                continue;
            }
            match blocks.last_mut().filter(|block| block.epoch == *epoch && block.has_room_for(source)) {
                Some(block) => block.sources.push(source),
                None => blocks.push(Block { epoch: *epoch, sources: vec![source], ..Block::default() }),
            }
            rest = &rest[1..];
        }
    }
    blocks
}

impl Block {
    fn has_room_for(&self, source: Source) -> bool {
        let capacity = if source.index.is_some() { INDEXES_PER_BLOCK } else { PIECES_PER_BLOCK };
        self.kept.is_empty() && self.sources.len() < capacity && self.sources[0].index.is_some() == source.index.is_some()
    }

    /// Summarizes all `pieces` of the block. Previously kept headers and those with a `pinned` number are not omitted.
    pub(crate) fn summarize(&mut self, pieces: &[Piece], pinned: impl Fn(u64) -> bool) {
        let continues: Vec<bool> = pieces.windows(2).map(|pair| is_continuation(&pair[0], &pair[1])).collect();
        let (mut kept, mut omitted, mut run) = (Vec::new(), BTreeMap::new(), None::<Omitted>);
        for (index, piece) in pieces.iter().enumerate() {
            let is_inner = index > 0 && continues[index - 1] && continues.get(index) == Some(&true);
            if is_inner && !pinned(piece.number) && find(&self.kept, piece.number).is_none() {
                run.get_or_insert_default().add(piece);
            } else {
                omitted.extend(run.take().map(|run| (piece.number, run)));
                kept.push(Piece { ended: Vec::new(), ..piece.clone() });
            }
        }
        (self.kept, self.omitted) = (kept, omitted);
        self.xid_ranges = merge_ranges(pieces.iter().flat_map(|piece| merge_ranges(piece.ended.clone())).collect());
    }

    /// Whether the header of every piece in the block was read. An incomplete block is not stored, because the missing headers
    /// may be readable again later.
    pub(crate) fn is_complete(&self) -> bool {
        self.piece_count() as u64 == self.sources.iter().map(|source| source.to + 1 - source.from).sum::<u64>()
    }

    fn piece_count(&self) -> usize {
        self.kept.len() + self.omitted.values().map(|omitted| omitted.pieces).sum::<usize>()
    }

    /// Whether `pieces` are the pieces that this block summarizes.
    pub(crate) fn matches(&self, pieces: &[Piece]) -> bool {
        let is_present = |kept: &Piece| find(pieces, kept.number).is_some_and(|piece| piece.complete == kept.complete);
        pieces.len() == self.piece_count() && self.kept.iter().all(is_present)
    }

    pub(crate) fn overlaps(&self, numbers: &RangeInclusive<u64>) -> bool {
        self.sources.iter().any(|source| source.from <= *numbers.end() && *numbers.start() <= source.to)
    }

    pub(crate) fn omits(&self, (epoch, number): (EpochId, u64)) -> bool {
        let is_within = |(next, omitted): (&u64, &Omitted)| (1..=omitted.pieces as u64).contains(&(next - number));
        self.epoch == epoch && self.omitted.range(number..).next().is_some_and(is_within)
    }

    pub(crate) fn may_contain_xid(&self, id: u32) -> bool {
        self.xid_ranges.iter().any(|(first, last)| (*first..=*last).contains(&id))
    }
}

impl Omitted {
    fn add(&mut self, piece: &Piece) {
        self.pieces += 1;
        self.standalone |= piece.standalone;
        self.stored += piece.stored;
        for file in piece.extents.iter().filter(|extent| extent.offset == 0).map(|extent| &extent.file) {
            let (lowest, highest) = self.files.as_ref().map_or((file, file), |(lowest, highest)| (lowest, highest));
            self.files = Some((lowest.min(file).clone(), highest.max(file).clone()));
        }
    }

    pub(crate) fn may_start_file(&self, file: &str) -> bool {
        self.files.as_ref().is_some_and(|(lowest, highest)| (lowest.as_str()..=highest.as_str()).contains(&file))
    }
}

fn find(pieces: &[Piece], number: u64) -> Option<&Piece> {
    pieces.get(pieces.binary_search_by_key(&number, |piece| piece.number).ok()?)
}

/// Whether `next` continues `piece` without a gap, pause or clock jump. Otherwise the summary keeps both headers.
fn is_continuation(piece: &Piece, next: &Piece) -> bool {
    let clock_advances = match (piece.behind_s, next.behind_s) {
        (0, 0) => piece.complete <= next.complete && next.complete.duration_since(piece.complete) <= MIN_PAUSE,
        // Also accept a clock that is catching up after it was set back, because that can take months.
        (before, now) => piece.complete == next.complete && (1..=before).contains(&now),
    };
    let follows = next.number == piece.number + 1 && next.after.is_none() && !piece.extents.is_empty();
    follows && clock_advances && is_monotonic(&piece.reaches, &next.reaches)
}

/// Whether `to` is at or beyond `from`, by every comparison that the catalogue makes.
pub(crate) fn is_monotonic(from: &Position, to: &Position) -> bool {
    let (Position::Mariadb(old), Position::Mariadb(new)) = (from, to) else { return to.contains(from) };
    // Also require the same number of server IDs. A failover can remove a server's GTIDs from the positions, and that change must
    // be visible in the kept pieces at both ends of an omitted run.
    old.origins().count() == new.origins().count() && to.contains(from) && has_reached(to, from)
}

/// Merges `ranges` into at most [`MAX_XID_RANGES`] covering ranges, closing the narrowest gaps first.
fn merge_ranges(mut ranges: Vec<(u32, u32)>) -> Vec<(u32, u32)> {
    ranges.sort_unstable();
    let mut max_gap = 1_u32;
    loop {
        ranges.dedup_by(|next, range| {
            let is_near = next.0 <= range.1.saturating_add(max_gap);
            if is_near {
                range.1 = range.1.max(next.1);
            }
            is_near
        });
        if ranges.len() <= MAX_XID_RANGES {
            ranges.shrink_to_fit();
            return ranges;
        }
        max_gap = max_gap.saturating_mul(4);
    }
}
