//! MySQL and MariaDB: truncates unacknowledged transactions from a former primary's binlog.
//!
//! Commits that awaited an acknowledgement at the crash are prepared in the engine and present in the last binlog. Crash recovery
//! commits those in the binlog and rolls back the rest, and a server that is ahead of the new primary (its successor) must be
//! recloned. So the binlog is truncated before the start.
//!
//! ```text
//!   binlog.000007   … 41 | 42 │ 43 | 44      the successor holds the first 42
//!                             └ saved in unacknowledged.binlog for the operator
//! ```
//!
//! Only a trailing run of this server's own transactions is removed. The server must be stopped, and anything unexpected is left
//! unchanged.

mod mariadb;
mod mysql;

use std::io::{self, BufReader, ErrorKind, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _, fchown};
use std::path::Path;

use crate::error::Error;
use crate::files::{no_follow, remove, sync_dir};
use regent_logformat::binlog::{FORMAT, HEADER, Header, MAGIC, number};
use regent_sys::fs::{self, File, OpenOptions};

pub use crate::compat::binlog::*;
pub use mariadb::{record_start, truncate_prepared};
pub use mysql::truncate;

/// The binlog index. Its base name comes from `--log-bin`.
pub(crate) const INDEX_FILE: &str = "binlog.index";
/// The most recently removed transactions, as a binlog that `mysqlbinlog` can read.
const SAVED_TAIL: &str = "unacknowledged.binlog";
/// Enough of an event body to identify its GTID or its table.
const BODY_PREFIX_LEN: usize = 160;
const BUFFER_SIZE: usize = 64 << 10;

/// The header fields and body prefix of an event.
struct Event<'a> {
    kind: u8,
    server_id: u32,
    /// At most [`BODY_PREFIX_LEN`] bytes.
    body: &'a [u8],
}

/// How an event affects the truncation.
enum Action {
    /// The event is removed or kept with its transaction.
    Neutral,
    /// The event must be kept, and so must all earlier events.
    Keep,
    /// The event starts one of this server's transactions that the successor lacks.
    Remove,
    /// This binlog must not be truncated.
    Abort,
}

/// The trailing transactions of the newest binlog that the successor lacks.
#[derive(Debug)]
struct UnackedTail {
    /// The file name as listed in the index.
    name: String,
    file: File,
    truncation: TruncationPoint,
}

/// Where a binlog is truncated.
#[derive(Debug, Default, PartialEq)]
struct TruncationPoint {
    /// The end offset of the format description event.
    header_end: u64,
    /// The offset of the first transaction to remove.
    offset: u64,
    /// The number of transactions to remove.
    transactions: u64,
}

impl UnackedTail {
    fn find(data_dir: &Path, classify: impl FnMut(&Event<'_>) -> Action) -> Result<Option<Self>, Error> {
        let Some(name) = newest_binlog(data_dir)? else { return Ok(None) };
        let path = fs::resolve_untrusted(data_dir, &name).map_err(Error::path("read", &data_dir.join(INDEX_FILE)))?;
        let file = match OpenOptions::new().read(true).write(true).custom_flags(no_follow()).open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Error::path("open", &path)(error)),
        };
        let truncation = find_truncation_point(&file, classify).map_err(Error::path("read", &path))?;
        Ok(truncation.map(|truncation| Self { name, file, truncation }))
    }

    /// Saves the transactions to remove, after the format description event that is needed to read them.
    fn save(&mut self, data_dir: &Path) -> Result<(), Error> {
        let path = data_dir.join(SAVED_TAIL);
        remove(&path)?;
        let copied = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).and_then(|mut saved| {
            let owner = fs::metadata(data_dir)?;
            fchown(&saved, Some(owner.uid()), Some(owner.gid()))?;
            self.file.rewind()?;
            io::copy(&mut (&self.file).take(self.truncation.header_end), &mut saved)?;
            self.file.seek(SeekFrom::Start(self.truncation.offset))?;
            io::copy(&mut self.file, &mut saved)?;
            saved.sync_all()
        });
        copied.map_err(Error::path("write", &path))
    }

    /// Returns the number of removed transactions.
    fn truncate(self, data_dir: &Path) -> Result<u64, Error> {
        sync_dir(data_dir)?;
        let truncated = self.file.set_len(self.truncation.offset).and_then(|()| self.file.sync_all());
        truncated.map_err(Error::path("truncate", &data_dir.join(&self.name)))?;
        Ok(self.truncation.transactions)
    }
}

/// The name of the newest binlog, as listed in the index.
fn newest_binlog(data_dir: &Path) -> Result<Option<String>, Error> {
    let index = read(&data_dir.join(INDEX_FILE))?.unwrap_or_default();
    Ok(index.lines().last().filter(|name| !name.is_empty()).map(str::to_owned))
}

pub(crate) fn read(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::path("read", path)(error)),
    }
}

fn find_truncation_point(file: &File, mut classify: impl FnMut(&Event<'_>) -> Action) -> io::Result<Option<TruncationPoint>> {
    let size = file.metadata()?.len();
    let mut reader = BufReader::with_capacity(BUFFER_SIZE, file);
    let mut magic = [0; MAGIC.len()];
    if size < MAGIC.len() as u64 {
        return Ok(None);
    }
    reader.read_exact(&mut magic)?;
    let (mut position, mut truncation) = (MAGIC.len() as u64, TruncationPoint::default());
    while magic == *MAGIC && size - position >= HEADER as u64 {
        let (mut header, mut body) = ([0; HEADER], [0; BODY_PREFIX_LEN]);
        reader.read_exact(&mut header)?;
        let Header { kind, server, length, is_in_use } = Header::parse(&header);
        let is_first = position == MAGIC.len() as u64;
        // A cleanly closed binlog has only committed transactions, so leave it unchanged.
        if is_first && (kind != FORMAT || !is_in_use) {
            return Ok(None);
        }
        if length < HEADER as u64 || length > size - position {
            break; // A torn last event, which the server truncates itself.
        }
        let rest = length - HEADER as u64;
        let body = &mut body[..usize::try_from(rest).unwrap_or(usize::MAX).min(BODY_PREFIX_LEN)];
        reader.read_exact(body)?;
        match (classify(&Event { kind, server_id: server, body }), truncation.transactions) {
            (Action::Remove, 0) => (truncation.offset, truncation.transactions) = (position, 1),
            (Action::Remove, _) => truncation.transactions += 1,
            (Action::Neutral, _) | (Action::Keep, 0) => {}
            (Action::Keep | Action::Abort, _) => return Ok(None),
        }
        reader.seek_relative(i64::try_from(rest - body.len() as u64).unwrap_or(i64::MAX))?;
        position += length;
        if is_first {
            truncation.header_end = position;
        }
    }
    Ok(Some(truncation).filter(|truncation| truncation.transactions > 0))
}

#[cfg(test)]
mod fixtures {
    use super::*;

    /// The binlog's name, and the offset of its first transaction.
    pub(super) const NEWEST_BINLOG: (&str, u64) = ("./binlog.000002", 103);

    pub(super) fn event(kind: u8, server: u8, flags: u8, body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(HEADER + body.len()).unwrap().to_le_bytes();
        [&[0, 0, 0, 0, kind, server, 0, 0, 0], &length[..], &[0, 0, 0, 0, flags, 0], body].concat()
    }

    /// Runs `truncate` on a directory with this binlog. Returns its result and the size of the remaining transactions.
    pub(super) fn run_truncation<T>(flags: u8, log: &[Vec<u8>], truncate: impl FnOnce(&Path) -> T) -> (T, usize) {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::write(at(INDEX_FILE), format!("./binlog.000001\n{}\n", NEWEST_BINLOG.0)).unwrap();
        let head = [MAGIC.to_vec(), event(FORMAT, 1, flags, &[1; 80])].concat();
        let whole = [head.clone(), log.concat()].concat();
        fs::write(at(NEWEST_BINLOG.0), &whole).unwrap();
        let result = truncate(dir.path());
        let left = fs::read(at(NEWEST_BINLOG.0)).unwrap();
        assert_eq!(left, whole[..left.len()]);
        if left != whole {
            assert_eq!(fs::read(at(SAVED_TAIL)).unwrap(), [&head, &whole[left.len()..]].concat(), "the removed tail is saved");
        }
        (result, left.len() - head.len())
    }
}
