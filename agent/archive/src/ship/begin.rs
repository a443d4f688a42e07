//! Finds the end of the archive, and the same position in the WAL or binlog of a new primary.
//!
//! ```text
//!   epoch 4, by m1, stored   ▪ ▪ ▪ ▪│▪ never counted: m2 took over without it
//!   epoch 5, by m2, nothing         │
//!   epoch 6, by m1                  └ goes on from here: its own log has the last transaction of that piece, with the same time
//! ```
//!
//! A former primary that is promoted again reuses the numbers of transactions that a failover discarded.

use std::collections::BTreeMap;

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use jiff::Timestamp;
use regent_core::Epoch;
use regent_core::position::Position;

use super::{Run, Serving, Shipper, unreadable};
use crate::error::Error;
use crate::layout::{Began, Piece, Reign, name};
use crate::lineage::up_to;
use crate::place::blocking;
use crate::tail::{Failed, Tail, known};

/// Pieces at the end of an epoch that are compared with the server's own log.
const COMPARED: u64 = 64;
/// Headers that are read at once.
const MANY: usize = 16;

// === impl Shipper ===

impl Shipper {
    /// Where the store ends, and the same place in the server's log.
    pub(super) async fn begin(&mut self, serving: &Serving) -> Result<Run, Error> {
        self.place = self.place.reopened();
        let epochs = self.place.epochs().await?;
        self.place.check_access().await?;
        self.check_past(serving, &epochs).await?;
        let known = epochs.get(&serving.reign);
        if let Some(number) = self.place.last_piece(serving.reign).await? {
            return Ok(Run { began: known.cloned(), ..self.resume(serving, number).await? });
        }
        let before = match known {
            Some(known) => known.follows,
            None => self.last_before(serving, &epochs).await?,
        };
        let stored = match before {
            Some((reign, number)) => self.place.find_header(reign, number).await?.map(|mut piece| {
                if let Some(began) = epochs.get(&reign) {
                    piece.add_ancestors(&began.position);
                }
                (piece.reaches, piece.complete)
            }),
            None => None,
        };
        let complete = stored.as_ref().map_or(serving.asked, |(_, complete)| *complete);
        // What never counted is not here, and does not stand in the way.
        let reached = stored.map(|(stored, _)| up_to(&stored, &serving.held));
        let (data, held, stored) = (self.data.clone(), serving.held.clone(), reached.clone());
        let begins = blocking(move || Tail::begin(&data, stored.as_ref(), &held).map_err(unreadable)).await?;
        let began = known.cloned().unwrap_or_else(|| Began {
            reign: serving.reign,
            position: serving.held.clone(),
            at: serving.asked,
            member: serving.member.clone(),
            follows: before.filter(|_| begins.after.is_none()),
            promoted_ms: serving.promotion(serving.reign).map(|promotion| promotion.at_ms),
        });
        // A damaged record is not overwritten. The first piece has a copy.
        if known.is_none() && !self.place.has_noted(&name::epoch(serving.reign)) {
            self.place.begin_epoch(&began).await?;
        }
        let complete = if begins.after.is_some() { serving.asked } else { complete };
        Ok(Run { began: Some(began), reached, ..Run::new(serving.reign, 1, begins.tail, begins.after, complete) })
    }

    /// This process was started again, or the last round ended with an error.
    async fn resume(&self, serving: &Serving, number: u64) -> Result<Run, Error> {
        let piece = self.place.find_header(serving.reign, number).await?;
        let last = piece.iter().flat_map(|piece| &piece.extents).rfind(|extent| !extent.file.ends_with(".history")).cloned();
        let (reached, complete) = piece.map_or((None, serving.asked), |piece| (Some(piece.reaches), piece.complete));
        let (data, held, end) = (self.data.clone(), serving.held.clone(), last.clone().zip(reached.clone()));
        let begins = blocking(move || {
            let resumed = end.ok_or_else(|| Failed::Gone("the end of the archive".to_owned()));
            match resumed.and_then(|(last, reaches)| Tail::resume(&data, &last, &reaches, &held)) {
                Ok(tail) => Ok((tail, None)),
                Err(Failed::Other(error)) => Err(error),
                Err(Failed::Gone(what)) => {
                    tracing::warn!(what, "Cannot continue the WAL or binlog archive: a new base backup is needed");
                    Tail::begin(&data, None, &held).map(|begins| (begins.tail, begins.after)).map_err(unreadable)
                }
            }
        });
        let (tail, after) = begins.await?;
        let mut run = Run::new(serving.reign, number + 1, tail, after, complete);
        (run.last, run.reached) = (last, reached);
        // Indexes have no holes: else nobody would find what is between.
        run.loose = self.place.loose(serving.reign).await?;
        Ok(run)
    }

    /// The newest piece of older epochs, if what it reaches means the same here.
    async fn last_before(&self, serving: &Serving, epochs: &BTreeMap<Reign, Began>) -> Result<Option<(Reign, u64)>, Error> {
        let mut next = epochs.range(..serving.reign).next_back().map(|(_, began)| began);
        while let Some(began) = next {
            let Some(number) = self.place.last_piece(began.reign).await? else {
                next = began.follows.and_then(|(reign, _)| epochs.get(&reign));
                continue;
            };
            if is_told_apart(began, serving) {
                return Ok(Some((began.reign, number)));
            }
            return self.last_common(began.reign, number).await;
        }
        Ok(None)
    }

    /// The newest piece of an epoch whose last transaction this server has, too.
    async fn last_common(&self, reign: Reign, newest: u64) -> Result<Option<(Reign, u64)>, Error> {
        let numbers = (1..=newest).rev().take(usize::try_from(COMPARED).unwrap_or(usize::MAX));
        let headers = stream::iter(numbers).map(|number| self.place.find_header(reign, number)).buffered(MANY);
        let pieces: Vec<Option<Piece>> = headers.try_collect().await?;
        let ends: Vec<(u64, (String, Timestamp))> =
            pieces.into_iter().flatten().filter_map(|piece| Some((piece.number, piece.last?))).collect();
        let (data, among) = (self.data.clone(), ends.iter().map(|(_, last)| last.clone()).collect::<Vec<_>>());
        let known = blocking(move || known(&data, &among).map_err(unreadable)).await?;
        let common = ends.iter().zip(known).find(|(_, known)| *known).map(|((number, _), _)| (reign, *number));
        if common.is_none() {
            tracing::warn!(epoch = %reign.epoch, "Archived positions may have been reused: a new base backup is needed");
        }
        Ok(common)
    }
}

/// Whether `theirs`, which has the name of `piece`, may be from the previous archiver, which died before it had an answer.
pub(super) fn may_be_retry(piece: &Piece, theirs: &Piece) -> bool {
    let begins = |piece: &Piece| piece.extents.first().map(|extent| (extent.file.clone(), extent.offset));
    let one_line = theirs.reaches.contains(&piece.reaches) || piece.reaches.contains(&theirs.reaches);
    // The previous archiver may have found nothing new, or the timeline may have changed within one of the two.
    theirs.starts.is_some() && theirs.starts == piece.starts || one_line && begins(theirs) == begins(piece)
}

/// Whether the numbers of an older epoch mean the same here, whatever was between.
fn is_told_apart(old: &Began, serving: &Serving) -> bool {
    if old.reign.generation != serving.reign.generation {
        return false;
    }
    // Each epoch of PostgreSQL has a timeline.
    if matches!(serving.held, Position::Postgres(_)) {
        return true;
    }
    let between = old.reign.epoch.0 + 1..serving.reign.epoch.0;
    let others = |epoch: u64| serving.appointed.get(&Epoch(epoch)).is_some_and(|member| *member != old.member);
    between.is_empty() || (old.member != serving.member && between.into_iter().all(others))
}
