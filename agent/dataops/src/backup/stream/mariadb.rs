//! Streams a running MariaDB server with `mariadb-backup`.

use std::io::BufReader;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context as _, anyhow};
use regent_archive::paged::Sink;
use regent_core::Position;
use regent_engine::Mariadb;
use regent_engine::traits::Health as _;
use regent_node::config::Config;
use regent_sys::fs::OpenOptions;
use tokio::time::{Instant, sleep};

use super::{QUERY_TIMEOUT, StreamedBackup, with_sink, xbstream};
use crate::backup::donor::CopyDonor;

/// Abort the backup if its lock blocks clients this long. The lock is held until the last files are sent, however slow the
/// repository.
const MAX_BLOCK_TIME: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn stream_files(
    config: &Config,
    settings: regent_engine::Config,
    sink: Sink,
) -> anyhow::Result<(StreamedBackup, Sink)> {
    let (me, engine) = (settings.member, Mariadb::new(settings)?);
    let server = engine.status(QUERY_TIMEOUT).await?;
    let tool = CopyDonor::prepare(config, me).await?;
    // Returning an error drops `tool`, which kills `mariadb-backup`.
    let ((file, line), sink) = tokio::select! {
        unpacked = unpack(config, &tool, sink) => unpacked?,
        error = watch_blocked_clients(&engine) => return Err(error),
    };
    tool.ddl_log()?.check_only_innodb()?;
    tool.close().await?;
    let (gtids, line) = engine.backup_position(&line, QUERY_TIMEOUT).await?;
    let ((), sink) = with_sink(sink, move |sink| Ok(sink.file(&file, xbstream::FILE_MODE, line.as_bytes())?)).await?;
    Ok((StreamedBackup { server, position: Position::Mariadb(gtids), invalid_databases: Vec::new(), has_checksums: true }, sink))
}

async fn unpack(config: &Config, tool: &CopyDonor, sink: Sink) -> anyhow::Result<((PathBuf, String), Sink)> {
    // Hold a second write end, so that the pipe opens at once and reaches EOF only after `mariadb-backup` has reported its result.
    let writer = OpenOptions::new().allow_fifo().read(true).write(true).open(&tool.pipe).context("cannot open a pipe")?;
    let reader = OpenOptions::new().allow_fifo().read(true).open(&tool.pipe).context("cannot open a pipe")?;
    let run = async { Ok(tool.send(config).await.map(|()| drop(writer))?) };
    Ok(tokio::try_join!(run, with_sink(sink, |sink| xbstream::unpack(BufReader::new(reader), sink)))?.1)
}

async fn watch_blocked_clients(engine: &Mariadb) -> anyhow::Error {
    let mut unblocked = Instant::now();
    while unblocked.elapsed() < MAX_BLOCK_TIME {
        sleep(POLL_INTERVAL).await;
        match engine.backup_blocks_clients(QUERY_TIMEOUT).await {
            Ok(true) => {}
            Ok(false) => unblocked = Instant::now(),
            Err(error) => return error.into(),
        }
    }
    anyhow!(
        "the backup was aborted because its lock blocked clients for {} s: back up a replica, or raise `backup.max_rate_mb`",
        MAX_BLOCK_TIME.as_secs()
    )
}
