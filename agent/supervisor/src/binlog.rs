//! MySQL and MariaDB: truncates unacknowledged transactions from a former primary's binlog.
//!
//! Commits that were waiting at the crash are prepared in the engine and present in the last binlog. Crash recovery commits those
//! in the binlog and rolls back the rest, and a server that is ahead of its successor must be recloned. So the binlog is
//! truncated before the start.
//!
//! ```text
//!   binlog.000007   … 41 | 42 │ 43 | 44      the successor holds the first 42
//!                             └ kept in unacknowledged.binlog, for people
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

pub use mariadb::{cut_prepared, note_start};
pub use mysql::cut;

/// Lists the binlogs: `--log-bin`.
const INDEX: &str = "binlog.index";
/// What was cut off last: a log of its own, which `mysqlbinlog` reads.
const KEPT: &str = "unacknowledged.binlog";
/// So much of an event tells whose transaction it begins, or which table it changes.
const BEGINNING: usize = 160;
const BUFFER: usize = 64 << 10;

/// An event, as far as it is read.
struct Event<'a> {
    kind: u8,
    server: u32,
    /// At most [`BEGINNING`] bytes.
    body: &'a [u8],
}

/// What an event means for the cut.
enum Meaning {
    /// It goes or stays with its transaction.
    Nothing,
    /// It must stay, and so must all before it.
    Stays,
    /// It begins a transaction of this server's that the successor lacks.
    Goes,
    /// Nothing may be cut from this log.
    Refuses,
}

/// The end of the newest log that the successor lacks.
#[derive(Debug)]
struct Surplus {
    /// As the index has it.
    name: String,
    file: File,
    cut: Cut,
}

/// Where a log is cut.
#[derive(Debug, Default, PartialEq)]
struct Cut {
    /// The end of its first event.
    head: u64,
    /// Where the first transaction begins that goes.
    at: u64,
    /// How many go.
    transactions: u64,
}

// === impl Surplus ===

impl Surplus {
    fn of(data_dir: &Path, meaning: impl FnMut(&Event<'_>) -> Meaning) -> Result<Option<Self>, Error> {
        let Some(name) = newest(data_dir)? else { return Ok(None) };
        let path = fs::named_in(data_dir, &name).map_err(Error::path("read", &data_dir.join(INDEX)))?;
        let file = match OpenOptions::new().read(true).write(true).custom_flags(no_follow()).open(&path) {
            Ok(file) => file,
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok(None),
            Err(error) => return Err(Error::path("open", &path)(error)),
        };
        let cut = find(&file, meaning).map_err(Error::path("read", &path))?;
        Ok(cut.map(|cut| Self { name, file, cut }))
    }

    /// Copies what goes, behind the first event, which says how to read it.
    fn keep(&mut self, data_dir: &Path) -> Result<(), Error> {
        let path = data_dir.join(KEPT);
        remove(&path)?;
        let copied = OpenOptions::new().write(true).create_new(true).mode(0o600).open(&path).and_then(|mut kept| {
            let owner = fs::metadata(data_dir)?;
            fchown(&kept, Some(owner.uid()), Some(owner.gid()))?;
            self.file.rewind()?;
            io::copy(&mut (&self.file).take(self.cut.head), &mut kept)?;
            self.file.seek(SeekFrom::Start(self.cut.at))?;
            io::copy(&mut self.file, &mut kept)?;
            kept.sync_all()
        });
        copied.map_err(Error::path("write", &path))
    }

    /// Returns how many transactions went.
    fn cut_off(self, data_dir: &Path) -> Result<u64, Error> {
        sync_dir(data_dir)?;
        let cut = self.file.set_len(self.cut.at).and_then(|()| self.file.sync_all());
        cut.map_err(Error::path("cut", &data_dir.join(&self.name)))?;
        Ok(self.cut.transactions)
    }
}

/// The name of the newest log, as the index has it.
fn newest(data_dir: &Path) -> Result<Option<String>, Error> {
    let index = read(&data_dir.join(INDEX))?.unwrap_or_default();
    Ok(index.lines().last().filter(|name| !name.is_empty()).map(str::to_owned))
}

fn read(path: &Path) -> Result<Option<String>, Error> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(Error::path("read", path)(error)),
    }
}

fn find(file: &File, mut meaning: impl FnMut(&Event<'_>) -> Meaning) -> io::Result<Option<Cut>> {
    let size = file.metadata()?.len();
    let mut reader = BufReader::with_capacity(BUFFER, file);
    let mut magic = [0; MAGIC.len()];
    if size < MAGIC.len() as u64 {
        return Ok(None);
    }
    reader.read_exact(&mut magic)?;
    let (mut at, mut cut) = (MAGIC.len() as u64, Cut::default());
    while magic == *MAGIC && size - at >= HEADER as u64 {
        let (mut header, mut body) = ([0; HEADER], [0; BEGINNING]);
        reader.read_exact(&mut header)?;
        let Header { kind, server, length, is_in_use } = Header::parse(&header);
        let is_first = at == MAGIC.len() as u64;
        // One that was closed in order has nothing that is only prepared.
        if is_first && (kind != FORMAT || !is_in_use) {
            return Ok(None);
        }
        if length < HEADER as u64 || length > size - at {
            break; // A torn end: the server cuts it.
        }
        let rest = length - HEADER as u64;
        let body = &mut body[..usize::try_from(rest).unwrap_or(usize::MAX).min(BEGINNING)];
        reader.read_exact(body)?;
        match (meaning(&Event { kind, server, body }), cut.transactions) {
            (Meaning::Goes, 0) => (cut.at, cut.transactions) = (at, 1),
            (Meaning::Goes, _) => cut.transactions += 1,
            (Meaning::Nothing, _) | (Meaning::Stays, 0) => {}
            (Meaning::Stays | Meaning::Refuses, _) => return Ok(None),
        }
        reader.seek_relative(i64::try_from(rest - body.len() as u64).unwrap_or(i64::MAX))?;
        at += length;
        if is_first {
            cut.head = at;
        }
    }
    Ok(Some(cut).filter(|cut| cut.transactions > 0))
}

#[cfg(test)]
mod made {
    use super::*;

    /// The name of the log, and where its first transaction begins.
    pub(super) const NEWEST: (&str, u64) = ("./binlog.000002", 103);

    pub(super) fn event(kind: u8, server: u8, flags: u8, body: &[u8]) -> Vec<u8> {
        let length = u32::try_from(HEADER + body.len()).unwrap().to_le_bytes();
        [&[0, 0, 0, 0, kind, server, 0, 0, 0], &length[..], &[0, 0, 0, 0, flags, 0], body].concat()
    }

    /// What `cut` returns for a directory with this log, and the bytes that are left of its transactions.
    pub(super) fn after<T>(flags: u8, log: &[Vec<u8>], cut: impl FnOnce(&Path) -> T) -> (T, usize) {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::write(at(INDEX), format!("./binlog.000001\n{}\n", NEWEST.0)).unwrap();
        let head = [MAGIC.to_vec(), event(FORMAT, 1, flags, &[1; 80])].concat();
        let whole = [head.clone(), log.concat()].concat();
        fs::write(at(NEWEST.0), &whole).unwrap();
        let told = cut(dir.path());
        let left = fs::read(at(NEWEST.0)).unwrap();
        assert_eq!(left, whole[..left.len()]);
        if left != whole {
            assert_eq!(fs::read(at(KEPT)).unwrap(), [&head, &whole[left.len()..]].concat(), "what goes is kept");
        }
        (told, left.len() - head.len())
    }
}
