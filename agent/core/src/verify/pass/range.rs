//! Compares one range of rows by reading it alternately on the primary and on this replica.

use std::time::Duration;

use super::{PassCursor, PassStep};
use crate::ids::MemberId;
use crate::verify::{ChunkDigest, ChunkEnd, ChunkRead, Key, ROUNDS, Table, TableChunk};

/// A range that changes between reads this many times is split.
const MAX_CHANGES: u32 = 3;
/// How often the other replicas are queried if none matches the primary or the local server.
const MAX_ARBITRATION_ROUNDS: u32 = 3;

/// The comparison state of the current range.
#[derive(Debug, Default)]
pub(super) struct Range {
    stage: Stage,
    /// The latest read on the primary.
    primary_read: Option<ChunkRead>,
    /// The latest local digest, if it differed.
    local_digest: Option<ChunkDigest>,
    /// Consecutive times that the same mismatch appeared between two equal reads of the primary.
    identical_mismatches: u32,
    /// Like `identical_mismatches`, but is not reset when the local digest changes. If a client keeps writing to this replica, no
    /// two mismatches are identical.
    mismatches: u32,
    primary_changes: u32,
    arbitration_rounds: u32,
    other_digests: Vec<(MemberId, ChunkDigest)>,
}

/// The server to read next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    /// The primary, which determines the end of the range.
    #[default]
    Begin,
    Local,
    /// The primary again, after a mismatch.
    Recheck,
    OtherReplicas,
    MismatchConfirmed,
}

/// The conclusion from a read.
pub(super) enum Comparison {
    Pending,
    /// The range's bounds are known. `end` is the table's last key, if requested.
    Started {
        end: Option<Key>,
    },
    /// The rows match up to this key, or to the end of the table.
    Equal {
        last_key: Option<Key>,
        /// The read time of the slower server.
        read_time: Duration,
    },
    /// The rows differed: read them again later.
    Retry,
    /// The rows keep changing on the primary.
    Unstable {
        last_key: Option<Key>,
    },
    /// The primary cannot read the table, because its copy is damaged.
    Unreadable,
}

impl Range {
    pub(super) fn is_new(&self) -> bool {
        self.primary_read.is_none()
    }

    pub(super) fn next_step(&self, table: &Table, cursor: &PassCursor, hot_end: Option<&Key>, max_rows: u64) -> PassStep {
        let chunk_to = |until| TableChunk::new(table, cursor.after.as_ref(), until);
        let Some(primary) = &self.primary_read else {
            let past_end = cursor.after.is_some() && cursor.after == cursor.end;
            let until = if past_end {
                ChunkEnd::End
            } else {
                ChunkEnd::Rows { most: max_rows, end: hot_end.or(cursor.end.as_ref()).cloned() }
            };
            return PassStep::Primary { piece: chunk_to(until), settled: false };
        };
        let chunk = chunk_to(primary.until.clone().map_or(ChunkEnd::End, ChunkEnd::Key));
        let reach = primary.position.clone();
        match self.stage {
            Stage::Begin | Stage::Recheck => PassStep::Primary { piece: chunk, settled: true },
            Stage::Local => PassStep::Own { piece: chunk, reach },
            Stage::OtherReplicas => PassStep::Others { piece: chunk, reach },
            Stage::MismatchConfirmed => PassStep::Differs {
                table: table.clone(),
                primary: primary.seen.clone(),
                own: self.local_digest.clone().unwrap_or(ChunkDigest::Gone),
                others: self.other_digests.clone(),
            },
        }
    }

    /// Whether the next read is on the local server.
    pub(super) fn reads_local(&self) -> bool {
        self.stage == Stage::Local
    }

    /// Whether a mismatch was seen although the range did not change on the primary.
    pub(super) fn is_suspect(&self) -> bool {
        self.identical_mismatches > 0
    }

    pub(super) fn on_read(&mut self, read: ChunkRead) -> Comparison {
        match self.stage {
            Stage::Local => self.on_local_read(read),
            _ if read.seen == ChunkDigest::Damaged => Comparison::Unreadable,
            Stage::Begin => {
                let end = read.end.clone();
                (self.primary_read, self.stage) = (Some(read), Stage::Local);
                Comparison::Started { end }
            }
            _ => self.on_recheck(read),
        }
    }

    fn on_local_read(&mut self, local: ChunkRead) -> Comparison {
        let Some(primary) = &self.primary_read else { return Comparison::Pending };
        let (read_time, digest) = (local.read().max(primary.read()), local.seen);
        if digest == primary.seen {
            return Comparison::Equal { last_key: primary.until.clone(), read_time };
        }
        if self.local_digest.as_ref() != Some(&digest) {
            self.identical_mismatches = 0;
        }
        (self.local_digest, self.stage) = (Some(digest), Stage::Recheck);
        Comparison::Retry
    }

    /// Handles a repeated read of the range on the primary.
    fn on_recheck(&mut self, read: ChunkRead) -> Comparison {
        let Some(primary) = &mut self.primary_read else { return Comparison::Pending };
        let unchanged = primary.seen == read.seen;
        primary.seen = read.seen;
        primary.position = read.position;
        if !unchanged {
            (self.identical_mismatches, self.mismatches, self.local_digest) = (0, 0, None);
            self.primary_changes += 1;
            if self.primary_changes >= MAX_CHANGES {
                return Comparison::Unstable { last_key: primary.until.clone() };
            }
        } else {
            self.identical_mismatches += 1;
            self.mismatches += 1;
        }
        self.stage = if self.identical_mismatches >= ROUNDS || self.mismatches >= ROUNDS * 3 {
            Stage::OtherReplicas
        } else {
            Stage::Local
        };
        Comparison::Pending
    }

    pub(super) fn on_other_digests(&mut self, others: Vec<(MemberId, ChunkDigest)>) {
        let known = [self.primary_read.as_ref().map(|read| &read.seen), self.local_digest.as_ref()];
        let conclusive = others.iter().any(|(_, digest)| known.contains(&Some(digest)));
        self.arbitration_rounds += 1;
        // The range may have changed meanwhile, so repeat a pair of reads before querying the other replicas again.
        self.stage =
            if conclusive || self.arbitration_rounds >= MAX_ARBITRATION_ROUNDS { Stage::MismatchConfirmed } else { Stage::Local };
        self.other_digests = others;
    }
}
