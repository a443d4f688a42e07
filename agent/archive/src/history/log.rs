//! Downloads archived WAL or binlog into files of the server's own format.

use std::path::{Path, PathBuf};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use regent_core::position::Position;

use super::envelope::Envelope;
use super::writers::Writers;
use super::{BackupHistory, PARALLEL_DOWNLOADS, Progress, ProgressFn, blocking, prepare_dir};
use crate::catalogue::{Plan, RecoveryTarget};
use crate::error::Error;
use crate::layout::{Piece, name};
use crate::log_files::{LogAssembler, base_segment};
use crate::object_codec;
use crate::write_times::MAX_POSITION_DELAY;

/// Restored WAL or binlog files, to be replayed in order.
#[derive(Clone, Debug, PartialEq)]
pub struct Log {
    /// In write order. Binlogs are `<dest>/<epoch>/<name>`, truncated at the recovery target and without discarded transactions.
    /// WAL segments and timeline histories are `<dest>/<name>`, zeroed after the last included commit.
    pub files: Vec<PathBuf>,
    /// The position after all files are replayed on the plan's base backup.
    pub reaches: Position,
    /// MariaDB: no commit times were recorded around the target time, so the binlog was truncated by its own, less precise event
    /// timestamps.
    pub is_coarse: bool,
}

impl Plan {
    /// What remains once the piece at `index` is replayed.
    pub(super) fn after_piece(&self, index: usize) -> Self {
        Self { position: self.pieces[index].reaches.clone(), pieces: self.pieces[index + 1..].to_vec(), ..self.clone() }
    }
}

impl BackupHistory {
    /// Downloads the log files of a plan into `dest`, which is created.
    ///
    /// # Errors
    ///
    /// The target is not empty or too small, archived log chunks are missing or damaged, or the key is wrong.
    pub async fn fetch_log(&self, plan: &Plan, dest: &Path, progress: ProgressFn<'_>) -> Result<Log, Error> {
        self.fetch_pieces(plan, &plan.pieces, Vec::new(), dest, progress).await
    }

    /// Whether a restore by `plan` would be [`Log::is_coarse`]. Downloads only the end of the binlog, into `scratch`.
    pub async fn is_coarse(&self, plan: &Plan, scratch: &Path) -> Result<bool, Error> {
        let (RecoveryTarget::At(target), Position::Mariadb(_)) = (&plan.wish, &plan.position) else { return Ok(false) };
        // The third piece dates all that precedes it, so the earlier ones cannot change the answer.
        let is_start = |run: &[Piece]| {
            run[1].standalone && run[1].complete < run[2].complete && target.duration_since(run[2].complete) > MAX_POSITION_DELAY
        };
        let end = plan.pieces.windows(3).rposition(is_start).map_or_else(|| plan.clone(), |before| plan.after_piece(before));
        Ok(self.fetch_log(&end, scratch, &|_| {}).await?.is_coarse)
    }

    /// Like [`BackupHistory::fetch_log`], but it downloads nothing that the restored base backup in `data` already has.
    pub async fn fetch_log_after(&self, data: &Path, plan: &Plan, dest: &Path, progress: ProgressFn<'_>) -> Result<Log, Error> {
        let (data, first) =
            (data.to_owned(), Plan { pieces: Vec::from_iter(plan.needed_pieces().first().cloned()), ..plan.clone() });
        match blocking(move || Ok(base_segment::prefix(&first, &data))).await? {
            Some(prefix) => self.fetch_pieces(plan, plan.needed_pieces(), prefix, dest, progress).await,
            None => self.fetch_log(plan, dest, progress).await,
        }
    }

    /// Downloads a piece (archived log chunk). Returns its metadata, the header events of its binlog file, and its log bytes.
    pub(super) async fn fetch_piece(&self, piece: &Piece) -> Result<(Piece, Vec<u8>, Vec<u8>), Error> {
        if piece.is_idle() {
            return Ok((piece.clone(), Vec::new(), Vec::new()));
        }
        let (repo, name) = (self.repo.with_long_retry(), name::piece(piece.reign, piece.number));
        let object = repo.get(&name).await?;
        blocking(move || {
            let (piece, envelope, encoded) = Envelope::split(&name, &object)?;
            let file_header = hex::decode(envelope.file_header).map_err(|reason| Error::damaged(&name, reason))?;
            Ok((piece, file_header, object_codec::decode(encoded, repo.key()).map_err(|reason| Error::damaged(&name, reason))?))
        })
        .await
    }

    /// Downloads `pieces` and assembles them into log files in `dest`. If the first piece starts in mid-file, `prefix` may hold
    /// the earlier bytes of that file, taken from the restored base backup.
    async fn fetch_pieces(
        &self,
        plan: &Plan,
        pieces: &[Piece],
        prefix: Vec<u8>,
        dest: &Path,
        progress: ProgressFn<'_>,
    ) -> Result<Log, Error> {
        let total = pieces.iter().flat_map(|piece| &piece.extents).map(|extent| extent.bytes).sum();
        let target = dest.to_owned();
        blocking(move || prepare_dir(&target, total)).await?;
        let mut fetched = stream::iter(pieces).map(|piece| self.fetch_piece(piece)).buffered(PARALLEL_DOWNLOADS);
        let (mut assembler, mut done, writers) = (LogAssembler::new(dest, plan.clone()), 0, Writers::default());
        assembler.offer_prefix(prefix);
        while let Some((piece, file_header, bytes)) = fetched.try_next().await? {
            done += bytes.len() as u64;
            assembler.offer_prefix(file_header);
            let gate = writers.gate();
            assembler = blocking(move || gate.run(|| assembler.add_piece(&piece, &bytes)).map(|()| assembler)).await?;
            progress(Progress { done, total });
        }
        let gate = writers.gate();
        blocking(move || gate.run(|| assembler.finish())).await
    }
}
