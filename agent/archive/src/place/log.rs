//! Downloads archived WAL or binlog into files of the server's own format.

use std::path::{Path, PathBuf};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use regent_core::position::Position;

use super::envelope::Envelope;
use super::writers::Writers;
use super::{DOWN, Place, Progress, Told, blocking, prepare};
use crate::catalogue::Plan;
use crate::error::Error;
use crate::files::{Files, base_segment};
use crate::layout::{Piece, name};
use crate::seal;

/// The server's own log files again, to be applied from the first to the last.
#[derive(Clone, Debug, PartialEq)]
pub struct Log {
    /// In the order in which they were written. Binary logs: `<into>/<epoch>/<the server's name for it>`, cut behind the last
    /// transaction that is wanted, and without those that never counted. WAL and histories: `<into>/<name>`, with zeros behind the last
    /// commit that is wanted.
    pub files: Vec<PathBuf>,
    /// What the server holds when all of them were applied to the plan's base.
    pub reaches: Position,
    /// MariaDB: no commit times were recorded around the target time, so the binlog's own timestamps decided.
    pub is_coarse: bool,
}

// === impl Place ===

impl Place {
    /// The log files of a plan, under `into`, which is made.
    ///
    /// # Errors
    ///
    /// The target is not empty or too small, pieces are missing or damaged, the key is wrong.
    pub async fn fetch_log(&self, plan: &Plan, into: &Path, progress: Told<'_>) -> Result<Log, Error> {
        self.fetch_pieces(plan, &plan.pieces, Vec::new(), into, progress).await
    }

    /// Like [`Place::fetch_log`], but it downloads nothing that the restored base backup in `data` already has.
    pub async fn fetch_log_after(&self, data: &Path, plan: &Plan, into: &Path, progress: Told<'_>) -> Result<Log, Error> {
        let (data, first) = (data.to_owned(), Plan { pieces: Vec::from_iter(plan.needed().first().cloned()), ..plan.clone() });
        match blocking(move || Ok(base_segment::prefix(&first, &data))).await? {
            Some(prefix) => self.fetch_pieces(plan, plan.needed(), prefix, into, progress).await,
            None => self.fetch_log(plan, into, progress).await,
        }
    }

    /// Returns the piece with the header of its binlog file and its bytes.
    async fn fetch_piece(&self, piece: &Piece) -> Result<(Piece, Vec<u8>, Vec<u8>), Error> {
        if piece.is_idle() {
            return Ok((piece.clone(), Vec::new(), Vec::new()));
        }
        let (store, name) = (self.store.patient(), name::piece(piece.reign, piece.number));
        let object = store.get(&name).await?;
        blocking(move || {
            let (piece, envelope, sealed) = Envelope::split(&name, &object)?;
            let file_header = hex::decode(envelope.file_header).map_err(|why| Error::damaged(&name, why))?;
            Ok((piece, file_header, seal::open(sealed, store.key()).map_err(|why| Error::damaged(&name, why))?))
        })
        .await
    }

    /// `prefix` is the part of the first file before the first piece, if the caller has it.
    async fn fetch_pieces(
        &self,
        plan: &Plan,
        pieces: &[Piece],
        prefix: Vec<u8>,
        into: &Path,
        progress: Told<'_>,
    ) -> Result<Log, Error> {
        let total = pieces.iter().flat_map(|piece| &piece.extents).map(|extent| extent.bytes).sum();
        let target = into.to_owned();
        blocking(move || prepare(&target, total)).await?;
        let mut fetched = stream::iter(pieces).map(|piece| self.fetch_piece(piece)).buffered(DOWN);
        let (mut files, mut done, writers) = (Files::new(into, plan.clone()), 0, Writers::default());
        files.offer_prefix(prefix);
        while let Some((piece, file_header, bytes)) = fetched.try_next().await? {
            done += bytes.len() as u64;
            files.offer_prefix(file_header);
            let gate = writers.gate();
            files = blocking(move || gate.pass(|| files.take(&piece, &bytes)).map(|()| files)).await?;
            progress(Progress { done, total });
        }
        let gate = writers.gate();
        blocking(move || gate.pass(|| files.finish())).await
    }
}
