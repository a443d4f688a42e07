//! Archives the primary's WAL or binlog continuously.
//!
//! ```text
//!   epoch 4 stored ▪▪▪▪▪▪│▪ (never counted)
//!                        └ epoch 5 goes on from here, out of the new primary's own log: it has everything that it ever received
//! ```
//!
//! After a failed upload nothing further is read, so memory stays constant during a repository outage. The backlog stays in the
//! server's WAL or binlog. If the server removes it, the archive has a gap, and is usable again only from the next base backup.

mod begin;
mod foreign;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use regent_core::Epoch;
use regent_core::position::Position;

use crate::error::Error;
use crate::fork::Promotion;
use crate::layout::{Began, Extent, Piece, Reign};
use crate::place::envelope::Envelope;
use crate::place::{Place, blocking};
use crate::tail::{Failed, Fresh, Tail};
use crate::write_times::{self, Sampler};

/// Bytes of one piece, before they are compressed.
const SIZE: usize = 16 << 20;
/// How often it is written down that nothing was written.
const IDLE: Duration = Duration::from_secs(60);
/// Pieces whose headers are put together.
const INDEXED: usize = 256;

/// What the agent says of the server beside it, while that serves.
#[derive(Clone, Debug)]
pub struct Serving {
    /// Its appointment.
    pub reign: Reign,
    /// Its name.
    pub member: String,
    /// What it holds durably.
    pub held: Position,
    /// When the agent was asked: whatever had been acknowledged by then is held.
    pub asked: Timestamp,
    /// Who was appointed in which epoch, as far as it is known.
    pub appointed: BTreeMap<Epoch, String>,
    /// The cluster's promotions, as far as its Raft state remembers them.
    pub promotions: Vec<Promotion>,
    /// The last epoch that began with a known or accepted loss of writes.
    pub last_loss: Option<Epoch>,
    /// The end of the archive, as this member last knew it.
    pub archived: Option<Timestamp>,
}

impl Serving {
    fn promotion(&self, reign: Reign) -> Option<Promotion> {
        self.promotions.iter().copied().find(|promotion| promotion.reign == reign)
    }
}

/// What a round has done.
#[derive(Clone, Debug, PartialEq)]
pub struct Shipped {
    /// All of this is in the store.
    pub reaches: Position,
    /// Whatever was acknowledged before is in the store.
    pub complete: Timestamp,
    /// Bytes that were stored.
    pub stored: u64,
    /// Objects that were stored.
    pub pieces: u64,
    /// The log begins anew: a new base is needed.
    pub gap: bool,
}

/// Stores the log of one server, while that is primary.
#[derive(Debug)]
pub struct Shipper {
    place: Place,
    data: PathBuf,
    run: Option<Run>,
    /// Of the binlog, in this epoch.
    sampler: Option<(Reign, Sampler)>,
    /// The log has begun anew, and no round has said so yet: one that fails afterwards says nothing.
    gap: bool,
}

/// An epoch that is being stored.
#[derive(Debug)]
struct Run {
    reign: Reign,
    next: u64,
    tail: Tail,
    /// For the next piece.
    after: Option<Position>,
    /// The newest bytes that were read.
    last: Option<Extent>,
    complete: Timestamp,
    /// Made, and perhaps stored.
    waits: Option<(Piece, Bytes)>,
    /// Stored, and in no index.
    loose: Vec<Piece>,
    began: Option<Began>,
    /// What the previous piece reaches.
    reached: Option<Position>,
    /// This process stored the previous piece, so no earlier process can have stored the next.
    has_stored: bool,
}

// === impl Shipper ===

impl Shipper {
    /// For the server on `data`.
    #[must_use]
    pub fn new(place: Place, data: PathBuf) -> Self {
        Self { place, data, run: None, sampler: None, gap: false }
    }

    /// Stores everything that is new. What was not done because of an error is done by the next round.
    ///
    /// # Errors
    ///
    /// The store refuses or is away, or the log cannot be read.
    pub async fn round(&mut self, serving: &Serving) -> Result<Shipped, Error> {
        let sampler = self.sampler(serving)?;
        let mut run = match self.run.take().filter(|run| run.reign == serving.reign) {
            Some(run) => run,
            None => self.begin(serving).await?,
        };
        let mut shipped = Shipped { reaches: serving.held.clone(), complete: run.complete, stored: 0, pieces: 0, gap: false };
        let mut overtaken = false;
        loop {
            if let Some((piece, object)) = &run.waits {
                let mut put = self.place.put_piece(piece, object.clone()).await;
                if let Err(Error::Taken { name, .. }) = &put {
                    let theirs = self.place.find_header(piece.reign, piece.number).await?;
                    if theirs.is_some_and(|theirs| run.has_stored || !begin::may_be_retry(piece, &theirs)) {
                        put =
                            Err(foreign::forked(serving, run.last_stored(), format!("another copy of the cluster wrote {name}")));
                    } else if !std::mem::replace(&mut overtaken, true) {
                        // The previous archiver had begun to store this when it died: what it has stored counts.
                        run = self.begin(serving).await?;
                        continue;
                    }
                }
                if let Err(error) = put {
                    self.run = Some(run);
                    return Err(error);
                }
                shipped.stored += object.len() as u64;
                shipped.pieces += 1;
                self.gap |= piece.after.is_some();
                run.complete = piece.complete;
                (run.next, run.has_stored) = (piece.number + 1, true);
                run.loose.extend(run.waits.take().map(|(piece, _)| piece));
                self.index(&mut run).await;
            }
            let (held, data) = (serving.held.clone(), self.data.clone());
            let read = blocking(move || run.read(&data, &held).map(|fresh| (run, fresh)));
            let fresh;
            // After an error the next round begins where the store ends.
            (run, fresh) = read.await?;
            let is_idle = fresh.bytes.is_empty() && run.after.is_none();
            if is_idle && (run.last.is_none() || since(run.complete, serving.asked) < IDLE) {
                shipped.complete = serving.asked.max(run.complete);
                shipped.gap = std::mem::take(&mut self.gap);
                self.run = Some(run);
                return Ok(shipped);
            }
            let (piece, envelope, bytes) = run.next_piece(fresh, serving.asked);
            let bytes = with_write_times(bytes, sampler.clone(), piece.extents.clone()).await?;
            run.waits = Some(self.place.seal_piece(piece, envelope, bytes).await?);
        }
    }

    /// PostgreSQL needs none: its commit records carry the server's own clock.
    fn sampler(&mut self, serving: &Serving) -> Result<Option<Sampler>, Error> {
        self.sampler.take_if(|(reign, _)| *reign != serving.reign);
        if self.sampler.is_none() && !matches!(serving.held, Position::Postgres(_)) {
            self.sampler =
                Some((serving.reign, Sampler::start(&self.data).map_err(Error::local("watch the binlog in", &self.data))?));
        }
        Ok(self.sampler.as_ref().map(|(_, sampler)| sampler.clone()))
    }

    /// An index is a help, and can be made later.
    async fn index(&self, run: &mut Run) {
        if run.loose.len() < INDEXED {
            return;
        }
        // A retry writes the same range, because the first upload may have arrived.
        match self.place.store_index(&run.loose[..INDEXED]).await {
            Ok(()) => drop(run.loose.drain(..INDEXED)),
            Err(error) => tracing::debug!(%error, "Postponed writing the archive index"),
        }
    }
}

async fn with_write_times(mut bytes: Vec<u8>, sampler: Option<Sampler>, extents: Vec<Extent>) -> Result<Vec<u8>, Error> {
    let Some(sampler) = sampler.filter(|_| !bytes.is_empty()) else { return Ok(bytes) };
    blocking(move || {
        let windows: Vec<_> = extents.iter().map(|extent| sampler.take(extent)).collect();
        bytes.extend(write_times::encode(&windows));
        Ok(bytes)
    })
    .await
}

fn unreadable(failed: Failed) -> Error {
    match failed {
        Failed::Other(error) => error,
        Failed::Gone(what) => Error::Invalid(format!("there is no log to archive: {what} is missing")),
    }
}

fn since(then: Timestamp, now: Timestamp) -> Duration {
    Duration::try_from(now.duration_since(then)).unwrap_or_default()
}

// === impl Run ===

impl Run {
    fn new(reign: Reign, next: u64, tail: Tail, after: Option<Position>, complete: Timestamp) -> Self {
        Self {
            reign,
            next,
            tail,
            after,
            last: None,
            complete,
            waits: None,
            loose: Vec::new(),
            began: None,
            reached: None,
            has_stored: false,
        }
    }

    fn last_stored(&self) -> Option<(Reign, u64)> {
        if self.next > 1 { Some((self.reign, self.next - 1)) } else { self.began.as_ref()?.follows }
    }

    /// Blocks.
    fn read(&mut self, data: &Path, held: &Position) -> Result<Fresh, Error> {
        match self.tail.read(held, SIZE) {
            Err(Failed::Gone(what)) => {
                tracing::warn!(what, "The server removed WAL or binlog before it was archived: a new base backup is needed");
                let begins = Tail::begin(data, None, held).map_err(unreadable)?;
                (self.tail, self.after) = (begins.tail, begins.after);
                self.tail.read(held, SIZE).map_err(unreadable)
            }
            fresh => fresh.map_err(unreadable),
        }
    }

    fn next_piece(&mut self, fresh: Fresh, asked: Timestamp) -> (Piece, Envelope, Vec<u8>) {
        let last = fresh.extents.iter().rfind(|extent| !extent.file.ends_with(".history")).cloned();
        self.last = last.or_else(|| self.last.take());
        let idle = self.last.iter().map(|last| Extent { file: last.file.clone(), offset: last.offset + last.bytes, bytes: 0 });
        let piece = Piece {
            reign: self.reign,
            number: self.next,
            extents: if fresh.extents.is_empty() { idle.collect() } else { fresh.extents },
            starts: self.reached.replace(fresh.reaches.clone()).filter(|_| self.after.is_none()).map(Box::new),
            reaches: fresh.reaches,
            // Of a part of what is new, nothing more can be said than before.
            complete: if fresh.more { self.complete } else { asked.max(self.complete) },
            behind_s: u32::try_from(since(asked, self.complete).as_secs()).unwrap_or(u32::MAX),
            after: self.after.take(),
            ended: fresh.ended,
            last: fresh.last,
            stored: 0,
            standalone: fresh.standalone,
        };
        let began = self.began.clone().filter(|_| self.next == 1);
        (piece, Envelope { body: None, file_header: hex::encode(fresh.file_header), began }, fresh.bytes)
    }
}
