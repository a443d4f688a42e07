//! openraft's storage for the log and the vote.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::sync::{Arc, RwLock, RwLockReadGuard, RwLockWriteGuard};

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::type_config::alias::{LogIdOf, VoteOf};
use openraft::{EntryPayload, LogState, OptionalSend, RaftLogReader};
use regent_core::state::Command;

use super::codec::{decode, encode};
use super::disk::{Change, Contents, Disk};
use crate::raft::{Entry, LogId, Types, Vote};

const VOTE: &str = "vote";
const COMMITTED: &str = "committed";
const PURGED: &str = "purged";

/// The log: reads from memory, writes to disk.
#[derive(Clone)]
pub(crate) struct LogStore {
    disk: Arc<Disk>,
    mirror: Arc<RwLock<Mirror>>,
}

/// An in-memory copy of the log and its metadata, including writes that are still queued.
#[derive(Default)]
struct Mirror {
    /// Kept encoded, because decoded entries are several times larger and most are never read again.
    log: BTreeMap<u64, (LogId, Vec<u8>)>,
    vote: Option<Vote>,
    committed: Option<LogId>,
    purged: Option<LogId>,
}

impl LogStore {
    /// Loads the log from the file's contents.
    pub(crate) fn new(disk: Arc<Disk>, contents: &Contents) -> io::Result<Self> {
        let meta = |name: &str| contents.meta.get(name);
        let mut mirror = Mirror {
            log: BTreeMap::new(),
            vote: meta(VOTE).map(|bytes| decode(VOTE, bytes)).transpose()?,
            committed: meta(COMMITTED).map(|bytes| decode(COMMITTED, bytes)).transpose()?,
            purged: meta(PURGED).map(|bytes| decode(PURGED, bytes)).transpose()?,
        };
        for (index, bytes) in &contents.log {
            mirror.log.insert(*index, (decode_entry(*index, bytes)?.log_id(), bytes.clone()));
        }
        mirror.check_contiguous()?;
        Ok(Self { disk, mirror: Arc::new(RwLock::new(mirror)) })
    }

    /// Whether nothing was ever written: no vote and no entry.
    pub(crate) fn is_empty(&self) -> io::Result<bool> {
        let mirror = self.read_mirror()?;
        Ok(mirror.vote.is_none() && mirror.log.is_empty() && mirror.purged.is_none())
    }

    /// Waits until all earlier changes are on disk.
    pub(crate) async fn flush(&self) -> io::Result<()> {
        self.disk.write(Change::default()).await
    }

    /// Whether `vote` is the latest vote and is on disk.
    pub(crate) fn has_vote(&self, vote: &Vote) -> bool {
        self.read_mirror().is_ok_and(|mirror| mirror.vote.as_ref() == Some(vote))
    }

    /// Appends entries and sets the vote, in one transaction. No Raft instance may be using the log.
    pub(crate) async fn write_offline(&self, vote: Vote, entries: impl IntoIterator<Item = Entry>) -> io::Result<()> {
        let entries = self.add_to_mirror(entries)?;
        self.disk.write(Change { entries, ..Change::meta_record(VOTE, encode(&vote)?) }).await?;
        self.write_mirror()?.vote = Some(vote);
        Ok(())
    }

    /// The commands in the entries that directly follow `index`.
    pub(crate) fn commands_after(&self, index: u64) -> Vec<Command> {
        let Ok(mirror) = self.read_mirror() else { return Vec::new() };
        let entries = (index + 1..).map_while(|index| decode_entry(index, &mirror.log.get(&index)?.1).ok());
        entries.filter_map(|entry| if let EntryPayload::Normal(command) = entry.payload { Some(command) } else { None }).collect()
    }

    /// Returns the encoded entries, which the caller must write to disk.
    fn add_to_mirror(&self, entries: impl IntoIterator<Item = Entry>) -> io::Result<Vec<(u64, Vec<u8>)>> {
        let (mut mirror, mut encoded) = (self.write_mirror()?, Vec::new());
        for entry in entries {
            let (id, bytes) = (entry.log_id(), encode(&entry)?);
            mirror.log.insert(id.index, (id, bytes.clone()));
            encoded.push((id.index, bytes));
        }
        Ok(encoded)
    }

    fn read_mirror(&self) -> io::Result<RwLockReadGuard<'_, Mirror>> {
        self.mirror.read().map_err(|_| io::Error::other("the Raft log's memory is poisoned by a panic"))
    }

    fn write_mirror(&self) -> io::Result<RwLockWriteGuard<'_, Mirror>> {
        self.mirror.write().map_err(|_| io::Error::other("the Raft log's memory is poisoned by a panic"))
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> io::Result<Vec<Entry>> {
        self.read_mirror()?.log.range(range).map(|(index, (_, bytes))| decode_entry(*index, bytes)).collect()
    }

    async fn read_vote(&mut self) -> io::Result<Option<VoteOf<Types>>> {
        Ok(self.read_mirror()?.vote)
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let mirror = self.read_mirror()?;
        let last = mirror.log.values().next_back().map(|(id, _)| *id).or(mirror.purged);
        Ok(LogState { last_purged_log_id: mirror.purged, last_log_id: last })
    }

    async fn get_log_reader(&mut self) -> Self::LogReader {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &VoteOf<Types>) -> io::Result<()> {
        self.disk.write(Change::meta_record(VOTE, encode(vote)?)).await?;
        self.write_mirror()?.vote = Some(*vote);
        Ok(())
    }

    /// Does not wait for the disk, which saves an fsync per proposal. If a crash loses the commit index, the first entry of the
    /// next term restores it before any decision depends on it.
    async fn save_committed(&mut self, committed: Option<LogIdOf<Types>>) -> io::Result<()> {
        let Some(committed) = committed else { return Ok(()) };
        self.write_mirror()?.committed = Some(committed);
        self.disk.write_lazily(Change::meta_record(COMMITTED, encode(&committed)?)).await
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogIdOf<Types>>> {
        Ok(self.read_mirror()?.committed)
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let change = Change { entries: self.add_to_mirror(entries)?, ..Change::default() };
        self.disk.submit(change, Box::new(move |result| callback.io_completed(result))).await
    }

    /// Like [`Self::purge`], does not wait for the disk, because openraft calls both from the task that sends heartbeats. Later
    /// writes stay ordered after it.
    async fn truncate_after(&mut self, last_log_id: Option<LogIdOf<Types>>) -> io::Result<()> {
        let from = last_log_id.map_or(0, |last| last.index + 1);
        self.write_mirror()?.log.split_off(&from);
        let remove = Some((Bound::Included(from), Bound::Unbounded));
        self.disk.enqueue(Change { remove, ..Change::default() }).await.map(drop)
    }

    async fn purge(&mut self, log_id: LogIdOf<Types>) -> io::Result<()> {
        {
            let mut mirror = self.write_mirror()?;
            mirror.log = mirror.log.split_off(&(log_id.index + 1));
            mirror.purged = Some(log_id);
        }
        let mut change = Change::meta_record(PURGED, encode(&log_id)?);
        change.remove = Some((Bound::Unbounded, Bound::Included(log_id.index)));
        self.disk.enqueue(change).await.map(drop)
    }
}

impl Mirror {
    /// Entries must be consecutive, and begin where the purged ones end.
    fn check_contiguous(&self) -> io::Result<()> {
        let mut previous = self.purged.map(|purged| purged.index);
        for (index, (id, _)) in &self.log {
            if id.index != *index || previous.is_some_and(|previous| previous.checked_add(1) != Some(*index)) {
                let reason =
                    format!("the Raft log has a hole before entry {index}: this directory is damaged; join as a new member");
                return Err(io::Error::new(io::ErrorKind::InvalidData, reason));
            }
            previous = Some(*index);
        }
        Ok(())
    }
}

fn decode_entry(index: u64, bytes: &[u8]) -> io::Result<Entry> {
    decode(&format!("log entry {index}"), bytes)
}
