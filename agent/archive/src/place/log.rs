//! Downloads archived WAL or binlog into files of the server's own format.

use std::path::{Path, PathBuf};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use regent_core::position::Position;

use super::pieces::split;
use super::writers::Writers;
use super::{DOWN, Place, Progress, Told, blocking, prepare};
use crate::catalogue::Plan;
use crate::error::Error;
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
        let total = plan.pieces.iter().flat_map(|piece| &piece.extents).map(|extent| extent.bytes).sum();
        let target = into.to_owned();
        blocking(move || prepare(&target, total)).await?;
        let get = |piece: &Piece| {
            let (store, name) = (self.store.patient(), name::piece(piece.reign, piece.number));
            async move {
                let object = store.get(&name).await?;
                blocking(move || {
                    let (piece, sealed) = split(&name, &object)?;
                    let bytes = seal::open(sealed, store.key()).map_err(|why| Error::damaged(&name, why))?;
                    Ok((piece, bytes))
                })
                .await
            }
        };
        let mut fetched = stream::iter(&plan.pieces).map(get).buffered(DOWN);
        let (mut files, mut done, writers) = (crate::files::Files::new(into, plan.clone()), 0, Writers::default());
        while let Some((piece, bytes)) = fetched.try_next().await? {
            done += bytes.len() as u64;
            let gate = writers.gate();
            files = blocking(move || gate.pass(|| files.take(&piece, &bytes)).map(|()| files)).await?;
            progress(Progress { done, total });
        }
        let gate = writers.gate();
        blocking(move || gate.pass(|| files.finish())).await
    }
}
