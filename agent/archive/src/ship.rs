//! Archives the primary's WAL or binlog continuously, in chunks called pieces. An epoch is one primary's term.
//!
//! ```text
//!   epoch 4 stored ▪▪▪▪▪▪│▪ (discarded by the failover)
//!                        └ epoch 5 continues from the new primary's own log, which has everything that it received
//! ```
//!
//! After a failed upload nothing further is read, so memory stays constant during a repository outage. The backlog stays in the
//! server's WAL or binlog. If the server removes it, the archive has a gap, and is usable again only from the next base backup.

mod begin;
mod fork_detection;
mod from_replica;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use regent_core::Epoch;
use regent_core::position::Position;

use crate::error::Error;
use crate::fork::Promotion;
use crate::history::envelope::Envelope;
use crate::history::{BackupHistory, blocking};
use crate::layout::{EpochId, EpochStart, Extent, Piece};
use crate::tail::{Batch, Tail, TailError};
use crate::write_times::{self, Sampler};

/// Uncompressed bytes per piece.
const PIECE_SIZE: usize = 16 << 20;
/// How often an empty piece records that nothing was written.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
const PIECES_PER_INDEX: usize = 256;

/// What the local agent reports about its server while that is the primary.
#[derive(Clone, Debug)]
pub struct PrimaryInfo {
    /// The primary's epoch.
    pub reign: EpochId,
    /// The member name.
    pub member: String,
    /// The primary's durable position.
    pub held: Position,
    /// When the agent was polled. The position includes every write acknowledged by then.
    pub asked: Timestamp,
    /// The member that was promoted in each epoch, where known.
    pub appointed: BTreeMap<Epoch, String>,
    /// The cluster's promotions, as far as its Raft state remembers them.
    pub promotions: Vec<Promotion>,
    /// The last epoch that began with a known or accepted loss of writes.
    pub last_loss: Option<Epoch>,
    /// The time up to which the archive was complete, as this member last knew it.
    pub archived_until: Option<Timestamp>,
}

impl PrimaryInfo {
    fn promotion(&self, epoch: EpochId) -> Option<Promotion> {
        self.promotions.iter().copied().find(|promotion| promotion.epoch_id == epoch)
    }
}

/// The result of one archiving round.
#[derive(Clone, Debug, PartialEq)]
pub struct Shipped {
    /// The archived position.
    pub reaches: Position,
    /// Every write acknowledged before this time is archived.
    pub complete: Timestamp,
    /// Bytes uploaded.
    pub stored: u64,
    /// Objects uploaded.
    pub pieces: u64,
    /// The archive restarted after a gap, so a new base backup is needed.
    pub gap: bool,
}

/// Archives the WAL or binlog of one server while it is the primary.
#[derive(Debug)]
pub struct Shipper {
    history: BackupHistory,
    data_dir: PathBuf,
    run: Option<EpochRun>,
    /// Samples binlog write times in this epoch.
    sampler: Option<(EpochId, Sampler)>,
    /// The sampler has run since before the promotion, and no piece has used it yet.
    is_sampler_early: bool,
    /// A gap that no round has reported yet. It is kept here because a failed round reports nothing.
    has_gap: bool,
    /// The next round stores a piece even if nothing was written.
    stores_idle_piece: bool,
    replica_wait: from_replica::Wait,
}

/// The archiving state of one epoch.
#[derive(Debug)]
struct EpochRun {
    epoch: EpochId,
    next_number: u64,
    tail: Tail,
    /// Set if the archive starts or restarts with the next piece: the position that a replay from there requires.
    gap_end: Option<Position>,
    /// The newest bytes that were read.
    last_extent: Option<Extent>,
    archived_until: Timestamp,
    /// An encoded piece whose upload is not confirmed yet.
    pending: Option<(Piece, Bytes)>,
    /// Uploaded, but not yet in an index.
    unindexed: Vec<Piece>,
    epoch_start: Option<EpochStart>,
    /// The end position of the previous piece.
    previous_end: Option<Position>,
    /// Whether this process uploaded the previous piece. If so, an existing object with the next piece's name cannot be from an
    /// earlier archiver process: another copy of the cluster wrote it.
    has_stored: bool,
}

impl Shipper {
    /// `data` is the server's data directory.
    #[must_use]
    pub fn new(history: BackupHistory, data: PathBuf) -> Self {
        Self {
            history,
            data_dir: data,
            run: None,
            sampler: None,
            is_sampler_early: false,
            has_gap: false,
            stores_idle_piece: false,
            replica_wait: from_replica::Wait::default(),
        }
    }

    /// Continues with a sampler that has run since before this MariaDB member was promoted in `epoch`, so that the commits before
    /// the first round have exact times too.
    pub fn adopt_sampler(&mut self, epoch: EpochId, sampler: Sampler) {
        (self.sampler, self.is_sampler_early) = (Some((epoch, sampler)), true);
    }

    /// Makes the next round bring the archive up to its time, also on an idle server.
    pub fn store_even_if_idle(&mut self) {
        self.stores_idle_piece = true;
    }

    /// Archives everything new. After an error, the next round continues the work.
    pub async fn round(&mut self, primary: &PrimaryInfo) -> Result<Shipped, Error> {
        let sampler = self.sampler(primary)?;
        let idle_interval = if std::mem::take(&mut self.stores_idle_piece) { Duration::from_millis(1) } else { IDLE_INTERVAL };
        let mut run = match self.run.take().filter(|run| run.epoch == primary.reign) {
            Some(run) => run,
            None => self.begin(primary).await?,
        };
        let mut shipped =
            Shipped { reaches: primary.held.clone(), complete: run.archived_until, stored: 0, pieces: 0, gap: false };
        let mut has_resynced = false;
        loop {
            if let Some((piece, object)) = &run.pending {
                let mut put = self.history.put_piece(piece, object.clone()).await;
                if let Err(Error::Taken { name, .. }) = &put {
                    let existing = self.history.find_with_envelope(piece.reign, piece.number).await?;
                    let existing = existing.filter(|(_, envelope)| envelope.from_replica.is_none());
                    if existing.is_some_and(|(existing, _)| run.has_stored || !begin::may_be_retry(piece, &existing)) {
                        put = Err(fork_detection::fork_error(
                            primary,
                            run.last_stored(),
                            format!("another copy of the cluster wrote {name}"),
                        ));
                    } else if !std::mem::replace(&mut has_resynced, true) {
                        // A replica was faster, or the previous archiver died during this upload. That piece is valid.
                        run = self.begin(primary).await?;
                        continue;
                    }
                }
                if let Err(error) = put {
                    self.run = Some(run);
                    return Err(error);
                }
                shipped.stored += object.len() as u64;
                shipped.pieces += 1;
                self.has_gap |= piece.after.is_some();
                run.archived_until = piece.complete;
                (run.next_number, run.has_stored) = (piece.number + 1, true);
                run.unindexed.extend(run.pending.take().map(|(piece, _)| piece));
                self.write_index(&mut run).await;
            }
            let (position, data) = (primary.held.clone(), self.data_dir.clone());
            let read = blocking(move || run.read(&data, &position).map(|batch| (run, batch)));
            let batch;
            // After an error, the next round starts at the end of the archive.
            (run, batch) = read.await?;
            let is_idle = batch.bytes.is_empty() && run.gap_end.is_none();
            if is_idle && (run.last_extent.is_none() || elapsed(run.archived_until, primary.asked) < idle_interval) {
                shipped.complete = primary.asked.max(run.archived_until);
                shipped.gap = std::mem::take(&mut self.has_gap);
                self.run = Some(run);
                return Ok(shipped);
            }
            let (piece, envelope, bytes) = run.next_piece(batch, primary.asked);
            let is_early = !bytes.is_empty() && std::mem::take(&mut self.is_sampler_early);
            let bytes = with_write_times(bytes, sampler.clone(), is_early, piece.extents.clone()).await?;
            run.pending = Some(self.history.encode_piece(piece, envelope, bytes).await?);
        }
    }

    /// The sampler of binlog write times. `None` on PostgreSQL, whose commit records carry the server's own clock.
    fn sampler(&mut self, primary: &PrimaryInfo) -> Result<Option<Sampler>, Error> {
        self.sampler.take_if(|(epoch, _)| *epoch != primary.reign);
        if self.sampler.is_none() && !matches!(primary.held, Position::Postgres(_)) {
            self.sampler = Some((
                primary.reign,
                Sampler::start(&self.data_dir).map_err(Error::local("watch the binlog in", &self.data_dir))?,
            ));
        }
        Ok(self.sampler.as_ref().map(|(_, sampler)| sampler.clone()))
    }

    /// Uploads an index (a list of piece headers) once there are enough pieces. An index is only an optimization, so a failed
    /// upload is retried later.
    async fn write_index(&self, run: &mut EpochRun) {
        if run.unindexed.len() < PIECES_PER_INDEX {
            return;
        }
        // A retry writes the same range, because the first upload may have arrived.
        match self.history.store_index(&run.unindexed[..PIECES_PER_INDEX]).await {
            Ok(()) => drop(run.unindexed.drain(..PIECES_PER_INDEX)),
            Err(error) => tracing::debug!(%error, "Postponed writing the archive index"),
        }
    }
}

async fn with_write_times(
    mut bytes: Vec<u8>,
    sampler: Option<Sampler>,
    is_early: bool,
    extents: Vec<Extent>,
) -> Result<Vec<u8>, Error> {
    let Some(sampler) = sampler.filter(|_| !bytes.is_empty()) else { return Ok(bytes) };
    blocking(move || {
        if is_early {
            sampler.forget_replicated(&extents, &bytes);
        }
        let windows: Vec<_> = extents.iter().map(|extent| sampler.take(extent)).collect();
        bytes.extend(write_times::encode(&windows));
        Ok(bytes)
    })
    .await
}

fn read_error(failure: TailError) -> Error {
    match failure {
        TailError::Other(error) => error,
        TailError::Purged(file) => Error::Invalid(format!("there is no WAL or binlog to archive: {file} is missing")),
    }
}

fn elapsed(then: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(now.duration_since(then)).unwrap_or_default()
}

impl EpochRun {
    fn new(epoch: EpochId, next_number: u64, tail: Tail, gap_end: Option<Position>, archived_until: Timestamp) -> Self {
        Self {
            epoch,
            next_number,
            tail,
            gap_end,
            last_extent: None,
            archived_until,
            pending: None,
            unindexed: Vec::new(),
            epoch_start: None,
            previous_end: None,
            has_stored: false,
        }
    }

    fn last_stored(&self) -> Option<(EpochId, u64)> {
        if self.next_number > 1 { Some((self.epoch, self.next_number - 1)) } else { self.epoch_start.as_ref()?.follows }
    }

    /// Reads the next batch with blocking I/O. If the server has purged the log, restarts at `position`, leaving a gap.
    fn read(&mut self, data: &Path, position: &Position) -> Result<Batch, Error> {
        match self.tail.read(position, PIECE_SIZE) {
            Err(TailError::Purged(what)) => {
                tracing::warn!(what, "The server removed WAL or binlog before it was archived: a new base backup is needed");
                let start = Tail::begin(data, None, position).map_err(read_error)?;
                (self.tail, self.gap_end) = (start.tail, start.gap_end);
                self.tail.read(position, PIECE_SIZE).map_err(read_error)
            }
            batch => batch.map_err(read_error),
        }
    }

    fn next_piece(&mut self, batch: Batch, polled_at: Timestamp) -> (Piece, Envelope, Vec<u8>) {
        let last = batch.extents.iter().rfind(|extent| !extent.file.ends_with(".history")).cloned();
        self.last_extent = last.or_else(|| self.last_extent.take());
        let idle =
            self.last_extent.iter().map(|last| Extent { file: last.file.clone(), offset: last.offset + last.bytes, bytes: 0 });
        let piece = Piece {
            reign: self.epoch,
            number: self.next_number,
            extents: if batch.extents.is_empty() { idle.collect() } else { batch.extents },
            previous_end: self.previous_end.replace(batch.end.clone()).filter(|_| self.gap_end.is_none()).map(Box::new),
            reaches: batch.end,
            // A partial batch does not advance the time up to which the archive is complete.
            complete: if batch.has_more { self.archived_until } else { polled_at.max(self.archived_until) },
            behind_s: u32::try_from(elapsed(polled_at, self.archived_until).as_secs()).unwrap_or(u32::MAX),
            after: self.gap_end.take(),
            ended: batch.xid_ranges,
            last: batch.last_txn,
            stored: 0,
            standalone: batch.can_start_replay,
        };
        let epoch_start = self.epoch_start.clone().filter(|_| self.next_number == 1);
        (piece, Envelope { file_header: hex::encode(batch.file_header), epoch_start, ..Envelope::default() }, batch.bytes)
    }
}
