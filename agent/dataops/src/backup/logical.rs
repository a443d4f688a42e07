//! Takes a logical dump from a temporary copy of the server.
//!
//! All databases are then consistent with each other, and no long snapshot blocks replication or schema changes on the member.
//! The dump depends on no base backup.

use std::time::Duration;

use anyhow::Context as _;
use regent_archive::{BackupHistory, Manifest};
use regent_core::{EngineKind, MemberId};
use regent_engine::Donor;
use regent_engine::partial_restore::{FIFO, Script};
use regent_engine::temporary::Handover;
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;

use super::base::{create_pipe, fetch_copy};
use super::start_time::manifest_at;
use crate::command::cancellable;
use crate::copy_start::start_copy;
use crate::progress::ProgressReport;
use crate::scratch;
use crate::server_cache::with_small_cache;

const STEP_TIMEOUT: Duration = Duration::from_secs(600);
/// Bytes buffered between the dump and its upload.
const BUFFER_SIZE: usize = 4 << 20;

pub(super) async fn create(config: &Config, me: MemberId, donor: &Donor, history: &BackupHistory) -> anyhow::Result<()> {
    let data = &config.database.as_ref().context("a witness has no database to dump")?.data_dir;
    let ((copy, budget), config) = (scratch::locate(config, scratch::BACKUP_SUFFIX)?, &with_small_cache(config));
    let server = TemporaryServer::open(config, me, &copy, "b").await.context("cannot start a server for the dump")?;
    let dump = Box::pin(async {
        fetch_copy(&server, (config, me), donor, (&copy, &budget)).await?;
        upload(&server, start_dump_server(&server, config).await?, history).await
    });
    let (dumped, removed) = (cancellable(budget.guard(dump)).await, scratch::remove(server, &copy, data).await);
    dumped.and(removed)
}

async fn start_dump_server(server: &TemporaryServer, config: &Config) -> anyhow::Result<Manifest> {
    let ops = server.engine().temporary_server_ops().context("this engine has no logical dump")?;
    start_copy(server, || server.start()).await?;
    ops.detach(STEP_TIMEOUT).await?;
    let status = server.engine().status(STEP_TIMEOUT).await?;
    if config.engine != EngineKind::Postgres {
        // `hand_over` restores the enabled or disabled status of scheduled events. Do this before the dump, because a replica
        // does not show which events are disabled on the primary.
        ops.hand_over(&Handover::default(), STEP_TIMEOUT).await?;
    }
    create_pipe(&server.run_dir().join(FIFO))?;
    Ok(Manifest { server_version: status.version, ..manifest_at(config, status.position).await? })
}

async fn upload(server: &TemporaryServer, manifest: Manifest, history: &BackupHistory) -> anyhow::Result<()> {
    let ((mut script, sql), phase) = (tokio::io::duplex(BUFFER_SIZE), ProgressReport::new("dumping"));
    let written = async move {
        let report = server.engine().partial_restore().dump(server.host(), Script(&mut script)).await?;
        drop(script);
        report.left_out.iter().for_each(|object| println!("Left out: {object}"));
        println!("Tables: {}. Rows: {}.", report.tables, report.rows);
        anyhow::Ok(())
    };
    let id = history.dumps().store(manifest, sql, written, &|progress| phase.update(progress)).await?;
    phase.done(&id.to_string());
    Ok(())
}
