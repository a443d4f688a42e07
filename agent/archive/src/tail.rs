//! Reads the running primary's WAL or binlog from the end of the archive onward. Uses blocking I/O.
//!
//! ```text
//!   stored up to GTID 7:   binlog.000003 | header │ 5 | 6 | 7 │ 8 | 9 | 10(being written)
//!                                          └ sent ┘           └ sent ┘
//! ```

mod binlog_files;
mod segments;

use std::io;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use regent_core::EngineKind;
use regent_core::position::Position;

use crate::error::Error;
use crate::layout::Extent;

/// Newly read WAL or binlog bytes.
#[derive(Debug)]
pub(crate) struct Batch {
    pub(crate) extents: Vec<Extent>,
    pub(crate) bytes: Vec<u8>,
    /// The position after these bytes.
    pub(crate) end: Position,
    /// PostgreSQL: the ID ranges of the transactions that ended in these bytes.
    pub(crate) xid_ranges: Vec<(u32, u32)>,
    /// MySQL and MariaDB: the GTID and commit time of the last complete transaction.
    pub(crate) last_txn: Option<(String, Timestamp)>,
    /// A replay can start with these bytes, without the earlier part of the file.
    pub(crate) can_start_replay: bool,
    /// The header events of the binlog file that these bytes continue, if a replay can start with them.
    pub(crate) file_header: Vec<u8>,
    /// The buffer filled up before the end of the log.
    pub(crate) has_more: bool,
}

/// Where reading starts in a new epoch.
pub(crate) struct TailStart {
    pub(crate) tail: Tail,
    /// Set if there is a gap between the archive and this point: the position that a replay from here requires.
    pub(crate) gap_end: Option<Position>,
}

/// A read cursor in the WAL or binlog.
#[derive(Debug)]
pub(crate) enum Tail {
    Binlog(Box<binlog_files::Tail>),
    Wal(Box<segments::Tail>),
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum TailError {
    /// The server has removed the next file.
    #[error("{0} is gone")]
    Purged(String),
    #[error(transparent)]
    Other(#[from] Error),
}

impl Tail {
    /// Creates a cursor that continues from `archived`. `durable` is the server's durable position. If nothing is archived,
    /// or the server's log cannot continue the archive, the cursor starts at the end of the log.
    pub(crate) fn begin(data: &Path, archived: Option<&Position>, durable: &Position) -> Result<TailStart, TailError> {
        match durable {
            Position::Postgres(durable) => segments::Tail::begin(data, archived, durable),
            durable => binlog_files::Tail::begin(data, engine(durable), archived, durable),
        }
    }

    /// Continues after the last archived extent of the current epoch.
    pub(crate) fn resume(data: &Path, last: &Extent, archived: &Position, durable: &Position) -> Result<Self, TailError> {
        match durable {
            Position::Postgres(durable) => segments::Tail::resume(data, last, durable).map(Box::new).map(Self::Wal),
            durable => binlog_files::Tail::resume(data, engine(durable), last, archived).map(Box::new).map(Self::Binlog),
        }
    }

    /// Whether another server's log could continue what was read. WAL is the same on all servers, so it always can.
    pub(crate) fn is_between_transactions(&self) -> bool {
        match self {
            Self::Binlog(tail) => tail.is_between_transactions(),
            Self::Wal(_) => true,
        }
    }

    /// Reads new bytes up to the position `durable`, about `max_len` at most.
    pub(crate) fn read(&mut self, durable: &Position, max_len: usize) -> Result<Batch, TailError> {
        match (self, durable) {
            (Self::Binlog(tail), durable) => tail.read(durable, max_len),
            (Self::Wal(tail), Position::Postgres(durable)) => tail.read(durable, max_len),
            (Self::Wal(_), _) => Err(Error::Invalid("the position is from another engine".to_owned()).into()),
        }
    }
}

/// For each candidate transaction, whether the server's binlogs have it with the same commit time.
pub(crate) fn find_in_binlogs(data: &Path, candidates: &[(String, Timestamp)]) -> Result<Vec<bool>, TailError> {
    binlog_files::find_in_binlogs(data, candidates)
}

fn engine(position: &Position) -> EngineKind {
    if matches!(position, Position::Mariadb(_)) { EngineKind::Mariadb } else { EngineKind::Mysql }
}

/// Maps an I/O error. A missing file counts as purged by the server.
fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> TailError {
    let path: PathBuf = path.to_owned();
    move |error| match error.kind() {
        io::ErrorKind::NotFound => TailError::Purged(path.display().to_string()),
        _ => TailError::Other(Error::local(action, &path)(error)),
    }
}
