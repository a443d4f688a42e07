//! The queries of a table consistency check, and their results.

use std::time::Duration;

use super::super::{ChunkDigest, ChunkRead, Table, TableChunk, Tables};
use crate::ids::MemberId;

/// The next step that a [`super::Pass`] requests.
#[derive(Clone, Debug, PartialEq)]
pub enum PassStep {
    /// List the next tables on the primary and the local server. Yields [`StepResult::Tables`].
    Tables(Option<Table>),
    /// Read a chunk on the primary. Yields [`StepResult::Look`].
    Primary {
        /// The chunk to read.
        piece: TableChunk,
        /// Wait until every logged commit is visible, see [`super::super::VerifyRequest::Look`].
        settled: bool,
    },
    /// Read a chunk on the local server, once it has applied position `reach`. Yields [`StepResult::Look`].
    Own { piece: TableChunk, reach: String },
    /// Read a chunk on the other replicas, once they have applied position `reach`. Yields [`StepResult::Others`].
    Others { piece: TableChunk, reach: String },
    /// Wait, then request the next step.
    Pause(Duration),
    /// Report and handle a mismatch. Yields [`StepResult::Noted`].
    Differs {
        table: Table,
        primary: ChunkDigest,
        /// The digest on the local server.
        own: ChunkDigest,
        /// The digests on the other replicas.
        others: Vec<(MemberId, ChunkDigest)>,
    },
    /// All tables were compared.
    Done,
}

/// The result of a [`PassStep`].
#[derive(Clone, Debug, PartialEq)]
pub enum StepResult {
    /// The tables of the primary and of the local server.
    Tables(Tables, Tables),
    /// The result of reading a chunk.
    Look(ChunkRead),
    /// The digests from the other replicas that replied.
    Others(Vec<(MemberId, ChunkDigest)>),
    /// The mismatch was recorded.
    Noted,
    /// The chunk is too large.
    TooLong,
    /// Retry after this delay.
    Later(Duration),
    /// Temporarily unavailable, with the reason.
    Not(String),
    /// This table cannot be compared, with the reason.
    Cannot(String),
}
