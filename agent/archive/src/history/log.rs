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

/// The most that is downloaded for a warning. The temporary directory may be in memory.
const PREVIEW_BYTES_MAX: u64 = 256 << 20;

impl BackupHistory {
    /// Downloads the log files of a plan into `dest`, which is created.
    ///
    /// # Errors
    ///
    /// The target is not empty or too small, archived log chunks are missing or damaged, or the key is wrong.
    pub async fn fetch_log(&self, plan: &Plan, dest: &Path, progress: ProgressFn<'_>) -> Result<Log, Error> {
        self.fetch_pieces(plan, &plan.pieces, Vec::new(), dest, progress).await
    }

    /// Whether a restore by `plan` would be [`Log::is_coarse`].
    pub async fn is_coarse(&self, plan: &Plan) -> Result<bool, Error> {
        let (RecoveryTarget::At(target), Position::Mariadb(_)) = (&plan.wish, &plan.position) else { return Ok(false) };
        // The third piece dates all that precedes it, so the earlier ones cannot change the answer.
        let is_start = |run: &[Piece]| {
            run[1].standalone && run[1].complete < run[2].complete && target.duration_since(run[2].complete) > MAX_POSITION_DELAY
        };
        let end = plan.rest_after(plan.pieces.windows(3).rposition(is_start));
        match end.log_bytes() {
            bytes if bytes > PREVIEW_BYTES_MAX => Err(Error::Invalid(format!("that needs {} MiB of binlog", bytes >> 20))),
            _ => Ok(self.preview(&end).await?.is_coarse),
        }
    }

    /// Reads the pieces of `plan`. The files of the result are gone.
    pub(super) async fn preview(&self, plan: &Plan) -> Result<Log, Error> {
        let scratch = tempfile::tempdir().map_err(Error::local("create a directory in", &std::env::temp_dir()))?;
        self.fetch_log(plan, scratch.path(), &|_| {}).await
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
        let total = pieces.iter().map(Piece::log_bytes).sum();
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

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::sync::Arc;

    use jiff::Timestamp;
    use regent_core::{EngineKind, Epoch};

    use super::*;
    use crate::Repository;
    use crate::layout::{BaseId, EpochId, Extent};

    #[tokio::test]
    async fn planning_downloads_no_long_binlog() {
        let (position, at) = (Position::empty(EngineKind::Mariadb), Timestamp::UNIX_EPOCH);
        let piece = Piece {
            extents: vec![Extent { file: "binlog.000001".to_owned(), offset: 0, bytes: 16 << 20 }],
            ..Piece::example(EpochId { generation: 0, epoch: Epoch(1) }, 1, position.clone(), at)
        };
        let (base, wish, pieces) = (BaseId::new(at, 1), RecoveryTarget::At(at), vec![piece; 20]);
        let plan = Plan { base, reaches: position.clone(), position, pieces, cuts: BTreeMap::new(), wish };
        let repo = Repository::from_object_store(Arc::new(object_store::memory::InMemory::new()), None);
        let refusal = BackupHistory::open(&repo, "shop", "id").is_coarse(&plan).await.unwrap_err();
        assert_eq!(refusal.to_string(), "that needs 320 MiB of binlog");
    }
}
