//! Follows the binlog files of MySQL and MariaDB through their index file.

use std::collections::BTreeSet;
use std::io::Read as _;
use std::os::unix::fs::FileExt as _;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use regent_core::EngineKind;
use regent_core::position::Position;
use regent_sys::fs::{self, File};

use super::{Batch, TailError, TailStart, io_error};
use crate::binlog::{Gtid, Scanner, StopReason};
use crate::error::Error;
use crate::layout::Extent;
use crate::lineage::has_reached;

const INDEX_FILE: &str = "binlog.index";
const READ_SIZE: usize = 4 << 20;
/// A buffer with less free space than this counts as full.
const MIN_READ: usize = 64 << 10;

/// A read cursor in the binlogs.
#[derive(Debug)]
pub(crate) struct Tail {
    data_dir: PathBuf,
    engine: EngineKind,
    file: String,
    scanner: Scanner,
    /// Length of the file's header events, if they must still be sent because archived transactions were skipped.
    pending_header_len: u64,
    /// The file name and header events that [`Tail::header_before`] read last.
    cached_header: (String, Vec<u8>),
}

impl Tail {
    pub(super) fn begin(
        data: &Path,
        engine: EngineKind,
        archived: Option<&Position>,
        durable: &Position,
    ) -> Result<TailStart, TailError> {
        let names = binlog_names(data)?;
        if let Some(archived) = archived
            && let Some(first) = Self::file_after(data, engine, &names, archived)?
            && Self::has_everything(data, engine, &names[first..], (archived, durable))?
        {
            let mut tail = Self::new(data, engine, &names[first], archived.clone());
            tail.skip_archived(&mut |txn| txn.gtid.is_in(archived))?;
            return Ok(TailStart { tail: super::Tail::Binlog(Box::new(tail)), gap_end: None });
        }
        let newest = names.last().ok_or_else(|| TailError::Purged(data.join(INDEX_FILE).display().to_string()))?;
        let mut tail = Self::new(data, engine, newest, durable.clone());
        tail.skip_archived(&mut |txn| txn.gtid.is_in(durable))?;
        Ok(TailStart { tail: super::Tail::Binlog(Box::new(tail)), gap_end: Some(durable.clone()) })
    }

    /// The index of the newest file whose header lists only archived transactions.
    fn file_after(data: &Path, engine: EngineKind, names: &[String], archived: &Position) -> Result<Option<usize>, TailError> {
        for (index, name) in names.iter().enumerate().rev() {
            let mut tail = Self::new(data, engine, name, Position::empty(engine));
            tail.skip(&mut |_| false)?;
            if archived.contains(tail.scanner.position()) {
                return Ok(Some(index));
            }
        }
        Ok(None)
    }

    /// Whether the files have every transaction between `archived` and `durable`. Their headers cannot tell, because a clone
    /// lists none of the transactions that it got from its donor.
    fn has_everything(
        data: &Path,
        engine: EngineKind,
        names: &[String],
        (archived, durable): (&Position, &Position),
    ) -> Result<bool, TailError> {
        let (mut tail, mut domains, mut follows) = (Self::new(data, engine, "", archived.clone()), BTreeSet::new(), true);
        for name in names {
            tail.file.clone_from(name);
            tail.scanner.next_file();
            tail.skip(&mut |txn| {
                // A MariaDB position has no holes, so only the next number of each domain shows one.
                if let Gtid::Mariadb { domain, .. } = txn.gtid
                    && !txn.gtid.is_in(archived)
                    && domains.insert(domain)
                {
                    follows &= txn.gtid.follows(archived);
                }
                follows
            })?;
            tail.scanner.finish_txn();
        }
        Ok(follows && has_reached(tail.scanner.position(), durable))
    }

    pub(super) fn resume(data: &Path, engine: EngineKind, last: &Extent, archived: &Position) -> Result<Self, TailError> {
        if last.file.contains('/') {
            return Err(Error::damaged("the binlog archive", "it names a file outside the data directory").into());
        }
        let mut tail = Self::new(data, engine, &last.file, archived.clone());
        let end = last.offset + last.bytes;
        let path = data.join(&last.file);
        let file = fs::open(&path).map_err(io_error("read", &path))?;
        while tail.scanner.offset() < end {
            let size = usize::try_from(end - tail.scanner.offset()).unwrap_or(READ_SIZE).min(READ_SIZE);
            let mut bytes = vec![0; size];
            file.read_exact_at(&mut bytes, tail.scanner.offset())
                .map_err(|_| TailError::Purged(format!("the end of {}", path.display())))?;
            let before = tail.scanner.offset();
            tail.scan(&bytes, &mut |_| true)?;
            if tail.scanner.offset() == before {
                return Err(TailError::Purged(format!("the end of {}", path.display())));
            }
        }
        Ok(tail)
    }

    fn new(data: &Path, engine: EngineKind, file: &str, position: Position) -> Self {
        Self {
            data_dir: data.to_owned(),
            engine,
            file: file.to_owned(),
            scanner: Scanner::new(engine, position),
            pending_header_len: 0,
            cached_header: Default::default(),
        }
    }

    fn scan(
        &mut self,
        bytes: &[u8],
        accept: &mut dyn FnMut(&crate::binlog::TxnStart) -> bool,
    ) -> Result<(usize, StopReason), TailError> {
        let result = self.scanner.scan(bytes, accept);
        result.map_err(|reason| {
            Error::Invalid(format!("the binary log {}: {reason}", self.data_dir.join(&self.file).display())).into()
        })
    }

    /// Advances over the transactions that pass `accept`, without sending them.
    fn skip(&mut self, accept: &mut dyn FnMut(&crate::binlog::TxnStart) -> bool) -> Result<(), TailError> {
        let path = self.data_dir.join(&self.file);
        let file = fs::open(&path).map_err(io_error("read", &path))?;
        let mut bytes = vec![0; READ_SIZE];
        loop {
            let read = file.read_at(&mut bytes, self.scanner.offset()).map_err(io_error("read", &path))?;
            let (consumed, stop) = self.scan(&bytes[..read], accept)?;
            if stop == StopReason::Rejected || consumed == 0 {
                return Ok(());
            }
        }
    }

    /// Skips archived transactions. The file's header is still sent, because a binlog is unreadable without it.
    fn skip_archived(&mut self, is_archived: &mut dyn FnMut(&crate::binlog::TxnStart) -> bool) -> Result<(), TailError> {
        self.skip(&mut |_| false)?;
        self.pending_header_len = self.scanner.offset();
        self.skip(is_archived)?;
        self.scanner.finish_txn();
        if self.scanner.offset() == self.pending_header_len {
            self.scanner = Scanner::new(self.engine, self.scanner.position().clone());
            self.pending_header_len = 0;
        }
        Ok(())
    }

    pub(super) fn is_between_transactions(&self) -> bool {
        self.scanner.is_between_transactions()
    }

    pub(super) fn read(&mut self, durable: &Position, max_len: usize) -> Result<Batch, TailError> {
        let mut batch = Batch {
            extents: Vec::new(),
            bytes: Vec::new(),
            end: Position::empty(self.engine),
            xid_ranges: Vec::new(),
            last_txn: None,
            can_start_replay: self.scanner.is_between_transactions(),
            file_header: Vec::new(),
            has_more: false,
        };
        loop {
            // Look for the next file before reading this one, because a file that already has a successor is complete.
            let next = self.next_file()?;
            let path = self.data_dir.join(&self.file);
            let file = fs::open(&path).map_err(io_error("read", &path))?;
            if self.engine == EngineKind::Mariadb {
                // Sync the file first, because MariaDB reports transactions that a power failure could still undo.
                file.sync_data().map_err(io_error("sync", &path))?;
            }
            if self.pending_header_len > 0 {
                let mut header = vec![0; usize::try_from(self.pending_header_len).unwrap_or(0)];
                file.read_exact_at(&mut header, 0).map_err(io_error("read", &path))?;
                batch.extents.push(Extent { file: self.file.clone(), offset: 0, bytes: self.pending_header_len });
                batch.bytes.append(&mut header);
                self.pending_header_len = 0;
            }
            let (from, space, before) =
                (self.scanner.offset(), max_len.saturating_sub(batch.bytes.len()).max(MIN_READ), batch.bytes.len());
            let mut chunk = Vec::new();
            read_at(&file, from, space, &mut chunk).map_err(io_error("read", &path))?;
            let at_end = chunk.len() < space;
            // End a full batch before a transaction, so that a replay or another member can start with the next one.
            let last_start = if at_end { u64::MAX } else { from + space.saturating_sub(max_len / 4) as u64 };
            let (consumed, stop) = self.scan(&chunk, &mut |txn| {
                batch.has_more = txn.offset > last_start && txn.gtid.is_in(durable);
                !batch.has_more && txn.gtid.is_in(durable)
            })?;
            batch.bytes.extend_from_slice(&chunk[..consumed]);
            if batch.bytes.len() > before {
                batch.extents.push(Extent { file: self.file.clone(), offset: from, bytes: consumed as u64 });
            }
            if at_end && stop == StopReason::EndOfInput {
                self.scanner.finish_txn();
            }
            if stop == StopReason::Rejected {
                break;
            }
            if !at_end || batch.bytes.len() + MIN_READ > max_len {
                if consumed == 0 && !at_end {
                    return Err(
                        Error::Invalid(format!("{}: the event at {from} exceeds the maximum size", path.display())).into()
                    );
                }
                batch.has_more = true;
                break;
            }
            let Some(next) = next else { break };
            // Ignores any partial event that a crash left at the end of the file.
            self.file = next;
            self.scanner.next_file();
        }
        batch.end = self.scanner.position().clone();
        batch.last_txn = self.scanner.take_last_txn().map(|last| (last.gtid.to_string(), last.timestamp));
        if let Some(first) = batch.extents.first().filter(|first| batch.can_start_replay && first.offset > 0) {
            batch.file_header = self.header_before(first)?;
        }
        Ok(batch)
    }

    /// The events before the first transaction of the extent's file.
    fn header_before(&mut self, extent: &Extent) -> Result<Vec<u8>, TailError> {
        if self.cached_header.0 != extent.file {
            let (path, mut bytes) = (self.data_dir.join(&extent.file), Vec::new());
            let max_len = usize::try_from(extent.offset).unwrap_or(READ_SIZE).min(READ_SIZE);
            fs::open(&path).and_then(|file| read_at(&file, 0, max_len, &mut bytes)).map_err(io_error("read", &path))?;
            let mut start = Self::new(&self.data_dir, self.engine, &extent.file, Position::empty(self.engine));
            let (length, _) = start.scan(&bytes, &mut |_| false)?;
            self.cached_header = (extent.file.clone(), bytes[..length].to_vec());
        }
        Ok(self.cached_header.1.clone())
    }

    fn next_file(&self) -> Result<Option<String>, TailError> {
        let names = binlog_names(&self.data_dir)?;
        let mut from = names.into_iter().skip_while(|name| *name != self.file);
        from.next().ok_or_else(|| TailError::Purged(self.file.clone()))?;
        Ok(from.next())
    }
}

/// See [`super::find_in_binlogs`].
pub(super) fn find_in_binlogs(data: &Path, candidates: &[(String, Timestamp)]) -> Result<Vec<bool>, TailError> {
    let mut found = vec![false; candidates.len()];
    let is_mariadb = candidates.first().is_some_and(|(gtid, _)| !gtid.contains(':'));
    let engine = if is_mariadb { EngineKind::Mariadb } else { EngineKind::Mysql };
    for name in binlog_names(data)? {
        Tail::new(data, engine, &name, Position::empty(engine)).skip(&mut |txn| {
            let same = |(gtid, at): &(String, Timestamp)| *at == txn.timestamp && *gtid == txn.gtid.to_string();
            if let Some(index) = candidates.iter().position(same) {
                found[index] = true;
            }
            true
        })?;
    }
    Ok(found)
}

fn read_at(file: &File, offset: u64, max_len: usize, buffer: &mut Vec<u8>) -> std::io::Result<()> {
    let mut file = file;
    std::io::Seek::seek(&mut file, std::io::SeekFrom::Start(offset))?;
    file.take(max_len as u64).read_to_end(buffer).map(|_| ())
}

/// The file names in the binlog index, oldest first.
fn binlog_names(data: &Path) -> Result<Vec<String>, TailError> {
    let path = data.join(INDEX_FILE);
    let text = fs::read_to_string(&path).map_err(io_error("read", &path))?;
    let names = text.lines().filter_map(|line| line.rsplit('/').next()).filter(|name| !name.is_empty());
    // On a full volume, old binlogs are deleted before the server can update its index.
    Ok(names.skip_while(|name| !data.join(name).exists()).map(str::to_owned).collect())
}

#[cfg(test)]
mod tests {
    use regent_logformat::binlog::{MAGIC, uuid};

    use super::*;
    use crate::binlog::fixtures::{event, gtid};
    use crate::binlog::kind;

    #[test]
    fn backlog_is_cut_between_transactions() {
        let transactions = (1..=50).flat_map(|number| [gtid(number), event(30, &[9; 9000]), event(kind::XID, &[0; 8])]);
        let log = [MAGIC.to_vec(), event(kind::FORMAT, &[0; 6])].into_iter().chain(transactions).collect::<Vec<_>>().concat();
        let data = tempfile::tempdir().unwrap();
        fs::write(data.path().join(INDEX_FILE), "binlog.1\n").unwrap();
        fs::write(data.path().join("binlog.1"), &log).unwrap();
        let durable = Position::Mysql(format!("{}:1-50", uuid(&[0xab; 16])).parse().unwrap());
        let mut tail = Tail::new(data.path(), EngineKind::Mysql, "binlog.1", Position::empty(EngineKind::Mysql));
        let mut read = Vec::new();
        while read.len() < log.len() {
            let batch = tail.read(&durable, 2 * MIN_READ).unwrap();
            read.extend(batch.bytes);
            assert_eq!((tail.is_between_transactions(), batch.has_more), (true, read.len() < log.len()));
        }
        assert_eq!(read, log);
    }
}
