//! `backup.method: stream`: stores a base backup straight from the running server, without a local copy.
//!
//! The stored files are not consistent. The backup holds the WAL or redo log that makes them so, and a restore applies it.

pub(crate) mod fixups;
mod mariadb;
mod page_checksum;
mod pg_files;
mod pg_wal;
mod postgres;
mod xbstream;

use std::time::Duration;

use anyhow::{Context as _, bail};
use regent_archive::paged::Sink;
use regent_archive::{BackupHistory, BaseId, Manifest};
use regent_core::{EngineKind, MemberId, Position};
use regent_engine::{Donor, Status};
use regent_node::config::Config;
use tokio::task::spawn_blocking;

use super::heartbeat::Heartbeat;
use super::start_time::manifest_at;
use crate::progress::ProgressReport;

const QUERY_TIMEOUT: Duration = Duration::from_secs(60);
/// Bytes per read. Small enough to stay in the CPU cache until they are hashed.
const BUFFER_SIZE: usize = 256 << 10;

/// Facts about a streamed backup that go into its manifest.
struct StreamedBackup {
    server: Status,
    /// The end of the WAL or redo log that is stored inside the backup.
    position: Position,
    invalid_databases: Vec<u32>,
    has_checksums: bool,
}

/// Backs up this member's server. On failure, deletes the partial backup from the repository.
pub(super) async fn create(config: &Config, me: MemberId, donor: &Donor, history: &BackupHistory) -> anyhow::Result<BaseId> {
    let (heartbeat, report) = (Heartbeat::of(config.exchange()), ProgressReport::new("uploading the backup"));
    let on_progress = |progress| {
        heartbeat.uploaded(progress);
        report.update(progress);
    };
    let (sink, upload) = history.begin_upload(&config.upload_options()).await?;
    let id = upload.id().clone();
    let stored = Box::pin(async {
        let transfer = async { Ok(upload.transfer(donor.bytes.unwrap_or_default(), &on_progress).await?) };
        let (manifest, uploaded) = tokio::try_join!(stream_files(config, me, sink), transfer)?;
        anyhow::Ok(uploaded.commit(manifest).await?)
    });
    if let Err(error) = stored.await {
        // If this deletion fails, retention removes the partial backup later.
        let _deleted = history.delete_base(&id).await;
        return Err(error);
    }
    report.done(&id.to_string());
    Ok(id)
}

async fn stream_files(config: &Config, me: MemberId, sink: Sink) -> anyhow::Result<Manifest> {
    let settings = config.engine_config(me).map_err(anyhow::Error::msg)?.context("a witness has no database to back up")?;
    let (streamed, sink) = match config.engine {
        EngineKind::Postgres => postgres::stream_files(config, settings, sink).await?,
        EngineKind::Mariadb => mariadb::stream_files(config, settings, sink).await?,
        EngineKind::Mysql => bail!("MySQL cannot stream a backup: set `backup.method: copy`"),
    };
    let finished = spawn_blocking(move || sink.finish());
    let partial_manifest = manifest_at(config, streamed.position).await?;
    finished.await??;
    Ok(Manifest {
        server_version: streamed.server.version,
        system_id: streamed.server.system_id,
        settings: Some(super::parameters::settings_to_record(config)),
        invalid_databases: streamed.invalid_databases,
        checked: streamed.has_checksums.then(|| "page checksums".to_owned()).into_iter().collect(),
        streamed: true,
        ..partial_manifest
    })
}

/// Runs blocking `work`. Keeps the sink alive if `work` fails, so that the upload does not fail first and hide the cause.
async fn with_sink<T: Send + 'static>(
    mut sink: Sink,
    work: impl FnOnce(&mut Sink) -> anyhow::Result<T> + Send + 'static,
) -> anyhow::Result<(T, Sink)> {
    let (result, sink) = spawn_blocking(move || (work(&mut sink), sink)).await?;
    Ok((result?, sink))
}
