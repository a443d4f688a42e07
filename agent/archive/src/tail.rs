//! Reads the running primary's WAL or binlog from the end of the archive onward. Blocks.
//!
//! ```text
//!   stored up to GTID 7:   binlog.000003 | header │ 5 | 6 | 7 │ 8 | 9 | 10(being written)
//!                                          └ sent ┘           └ sent ┘
//! ```

mod binary;
mod segments;

use std::io;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use regent_core::EngineKind;
use regent_core::position::Position;

use crate::error::Error;
use crate::layout::Extent;

/// New bytes of a log.
#[derive(Debug)]
pub(crate) struct Fresh {
    pub(crate) extents: Vec<Extent>,
    pub(crate) bytes: Vec<u8>,
    /// What is held by whoever has these and all before.
    pub(crate) reaches: Position,
    /// See [`crate::Piece::ended`].
    pub(crate) ended: Vec<(u32, u32)>,
    /// See [`crate::Piece::last`].
    pub(crate) last: Option<(String, Timestamp)>,
    /// See [`crate::Piece::standalone`].
    pub(crate) standalone: bool,
    /// The header events of the binlog file that these bytes continue, if they are standalone.
    pub(crate) file_header: Vec<u8>,
    /// The buffer was full: there is more.
    pub(crate) more: bool,
}

/// Where the reading begins, in a new epoch.
pub(crate) struct Begins {
    pub(crate) tail: Tail,
    /// Set where something is missing between the store and here; see [`crate::Piece::after`].
    pub(crate) after: Option<Position>,
}

/// A place in the log.
#[derive(Debug)]
pub(crate) enum Tail {
    Binary(Box<binary::Tail>),
    Segments(Box<segments::Tail>),
}

/// Reading has failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Failed {
    /// The server has removed what would come next.
    #[error("{0} is gone")]
    Gone(String),
    #[error(transparent)]
    Other(#[from] Error),
}

// === impl Tail ===

impl Tail {
    /// Behind what is `stored`, on a server that holds `held`; where that is not possible, or nothing is stored, at the end.
    pub(crate) fn begin(data: &Path, stored: Option<&Position>, held: &Position) -> Result<Begins, Failed> {
        match held {
            Position::Postgres(held) => segments::Tail::begin(data, stored, held),
            held => binary::Tail::begin(data, engine(held), stored, held),
        }
    }

    /// Behind the last extent of this very epoch.
    pub(crate) fn resume(data: &Path, last: &Extent, reaches: &Position, held: &Position) -> Result<Self, Failed> {
        match held {
            Position::Postgres(held) => segments::Tail::resume(data, last, held).map(Box::new).map(Self::Segments),
            held => binary::Tail::resume(data, engine(held), last, reaches).map(Box::new).map(Self::Binary),
        }
    }

    /// What is new and held, at most about `most` bytes.
    pub(crate) fn read(&mut self, held: &Position, most: usize) -> Result<Fresh, Failed> {
        match (self, held) {
            (Self::Binary(tail), held) => tail.read(held, most),
            (Self::Segments(tail), Position::Postgres(held)) => tail.read(held, most),
            (Self::Segments(_), _) => Err(Error::Invalid("the position is from another engine".to_owned()).into()),
        }
    }
}

/// Which of these transactions the binary logs of a server have, with the same times.
pub(crate) fn known(data: &Path, among: &[(String, Timestamp)]) -> Result<Vec<bool>, Failed> {
    binary::known(data, among)
}

fn engine(position: &Position) -> EngineKind {
    if matches!(position, Position::Mariadb(_)) { EngineKind::Mariadb } else { EngineKind::Mysql }
}

/// A file that is not there was removed by the server.
fn failed(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Failed {
    let path: PathBuf = path.to_owned();
    move |error| match error.kind() {
        io::ErrorKind::NotFound => Failed::Gone(path.display().to_string()),
        _ => Failed::Other(Error::local(what, &path)(error)),
    }
}
