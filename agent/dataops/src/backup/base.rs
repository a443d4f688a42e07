//! Takes and verifies a base backup. A temporary server reads a copy of the data before the upload, and tests a write after it.
//!
//! ```text
//!   donor ─ copy ─► scratch ─ start, read all, stop ─► upload ─► promote, write, read ─► "verified" ─► removed
//! ```
//!
//! Promotion comes after the upload. Otherwise the copy would diverge, and WAL or binlog archived later would not apply to it.

use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use regent_archive::{BackupHistory, BaseId, Manifest, Verified};
use regent_core::{MemberId, Reason};
use regent_engine::Donor;
use regent_node::config::{Config, Method};
use regent_node::server::temporary::TemporaryServer;
use regent_supervisor::protocol::{Job, Rpc};
use regent_sys::file::with_suffix;
use regent_sys::fs;

use super::copy_limits::LimitedHost;
use super::donor::CopyDonor;
use super::heartbeat::Heartbeat;
use super::start_time::manifest_at;
use crate::copy_start::start_copy;
use crate::free_space::SpaceBudget;
use crate::progress::ProgressReport;
use crate::scratch;
use crate::scratch::{clear, remove};
use crate::server_cache::with_small_cache;

/// For copying or reading the whole database.
const LONG_TIMEOUT: Duration = Duration::from_secs(24 * 3600);
const SHORT_TIMEOUT: Duration = Duration::from_secs(60);

/// Takes and uploads a base backup of `donor`. Removes leftovers of earlier runs first, and its own copy at the end.
///
/// A failure leaves the donor unaffected and nothing in the repository.
pub(crate) async fn create(config: &Config, me: MemberId, donor: &Donor, history: &BackupHistory) -> anyhow::Result<BaseId> {
    if !config.witness && config.backup.as_ref().is_some_and(|backup| backup.method == Method::Stream) {
        return super::stream::create(config, me, donor, history).await;
    }
    let data =
        &config.database.as_ref().with_context(|| Reason::WrongMember.tag("a witness has no database to back up"))?.data_dir;
    let (scratch, budget) = scratch::locate(config, scratch::BACKUP_SUFFIX)?;
    let config = &with_small_cache(config);
    let server = TemporaryServer::open(config, me, &scratch, "b").await.context("cannot start a server for the backup")?;
    let heartbeat = Heartbeat::of(config.exchange());
    let copies = [scratch.clone(), with_suffix(&scratch, ".new")];
    let id = OnceLock::new();
    let upload = Box::pin(async {
        heartbeat.beat("copying the database");
        fetch_copy(&server, (config, me), donor, (&scratch, &budget)).await?;
        heartbeat.beat("checking the copy");
        check_and_upload(&server, config, (history, &id), &scratch, &heartbeat).await
    });
    let stored = budget.guard(heartbeat.beat_during(&copies, upload)).await;
    let verified = match &stored {
        Ok(base) => {
            heartbeat.beat("verifying the uploaded backup");
            heartbeat.beat_during(&copies, Box::pin(verify(&server, history, base, &budget))).await
        }
        Err(_) => Ok(()),
    };
    let removed = remove(server, &scratch, data).await;
    if let (Err(_), Some(base)) = (&stored, id.get()) {
        // An upload aborted for lack of disk space leaves objects behind, so delete them. If that fails, they expire by age.
        let _deleted = history.delete_base(base).await;
    }
    let base = stored?;
    verified?;
    removed?;
    Ok(base)
}

/// Copies the donor's data into the temporary server's data directory, without starting the server.
pub(super) async fn fetch_copy(
    server: &TemporaryServer,
    (config, me): (&Config, MemberId),
    donor: &Donor,
    (scratch, budget): (&Path, &SpaceBudget),
) -> anyhow::Result<()> {
    clear(server, scratch).await?;
    let bytes = donor.bytes.unwrap_or_default();
    budget.require(bytes + bytes / 10).context(
        "not enough disk space for a copy (backup.scratch puts it on another volume, backup.member on another machine)",
    )?;
    let phase = ProgressReport::new("copying the database");
    copy(server, config, me, donor).await?;
    server.host().call_supervisor(Rpc::Run(Job::SwapIn), SHORT_TIMEOUT).await?;
    phase.done(&format!("from {}:{}", donor.host, donor.port));
    Ok(())
}

/// Starts the copy, reads all tables, and uploads it after a clean shutdown. Sets `id` when the upload starts.
async fn check_and_upload(
    server: &TemporaryServer,
    config: &Config,
    (history, id): (&BackupHistory, &OnceLock<BaseId>),
    scratch: &Path,
    heartbeat: &Heartbeat,
) -> anyhow::Result<BaseId> {
    let engine = server.engine();
    let ops = engine.temporary_server_ops().with_context(|| format!("backups of {} are not supported yet", engine.kind()))?;
    let phase = ProgressReport::new("checking the copy");
    start_copy(server, || server.start()).await?;
    ops.detach(SHORT_TIMEOUT).await?;
    let tables = ops.scan_all_tables(LONG_TIMEOUT).await.context("the copy cannot be read")?;
    let status = engine.status(SHORT_TIMEOUT).await?;
    let invalid_databases = ops.invalid_databases(SHORT_TIMEOUT).await?;
    let (partial_manifest, stopped) = tokio::join!(manifest_at(config, status.position), server.stop());
    let partial_manifest = partial_manifest?;
    stopped?;
    super::keyring::add_to_backup(config, scratch, history.is_encrypted())?;
    phase.done(&format!("{tables} tables read"));
    let manifest = Manifest {
        server_version: status.version,
        system_id: status.system_id,
        settings: Some(super::parameters::settings_to_record(config)),
        invalid_databases,
        checked: vec!["started".to_owned(), format!("{tables} tables read"), "stopped".to_owned()],
        ..partial_manifest
    };
    let phase = ProgressReport::new("uploading the backup");
    let on_progress = &|progress| {
        heartbeat.uploaded(progress);
        phase.update(progress);
    };
    let base = if config.backup.as_ref().is_some_and(|backup| backup.full_every_days.is_some()) {
        let (sink, upload) = history.begin_upload(&config.upload_options()).await?;
        let base = id.get_or_init(|| upload.id().clone());
        let total = crate::free_space::copy_size(scratch, config.engine)?;
        upload.transfer_tree(sink, scratch, total, on_progress).await?.commit(manifest).await?;
        base
    } else {
        // Without incremental backups, store the backup in the original format (format 1), which earlier releases can restore.
        let base = id.get_or_init(BaseId::generate);
        history.store_base_as(base, manifest, scratch, on_progress).await?;
        base
    };
    phase.done(&base.to_string());
    Ok(base.clone())
}

/// Tests a write on the copy. A failure is only logged: the uploaded backup stays usable, but unverified.
async fn verify(server: &TemporaryServer, history: &BackupHistory, base: &BaseId, budget: &SpaceBudget) -> anyhow::Result<()> {
    let phase = ProgressReport::new("testing a write");
    if let Err(error) = budget.guard(Box::pin(test_write(server))).await {
        tracing::error!(%base, error = format!("{error:#}"), "The backup is stored, but could not be verified");
        return Ok(());
    }
    phase.done("passed");
    let checked = ["promoted", "written to", "read"].map(str::to_owned).to_vec();
    Ok(history.record_verification(base, &Verified { at: Timestamp::now(), checked }).await?)
}

async fn copy(server: &TemporaryServer, config: &Config, me: MemberId, donor: &Donor) -> anyhow::Result<()> {
    let ops = server.engine().temporary_server_ops().context("this engine does not support copies")?;
    if config.witness {
        super::remote::trust_donor(server, config, me, donor).await?;
    }
    if server.engine().clone_donor_job(Path::new("/")).is_none() {
        return Ok(ops.copy_for_backup(&LimitedHost(server.host(), config), donor).await?);
    }
    let tool = CopyDonor::prepare(config, me).await?;
    let pipe = server.run_dir().join("copy.fifo");
    let forward = tool.forward(&pipe, config.backup.as_ref().and_then(|backup| backup.max_rate_mb))?;
    let donor = Donor { stream: Some(pipe.clone()), ..donor.clone() };
    // Poll the donor first: its error is the most specific, and the receiver would only wait for more data.
    let copied = tokio::try_join!(tool.send(config), forward, ops.copy_for_backup(server.host(), &donor));
    let ddl = tool.ddl_log();
    tool.close().await?;
    copied?;
    Ok(ddl?.check_nothing_recreated()?)
}

pub(crate) fn create_pipe(path: &Path) -> anyhow::Result<()> {
    fs::create_fifo(path).context("cannot create a pipe")
}

async fn test_write(server: &TemporaryServer) -> anyhow::Result<()> {
    server.start().await?;
    server
        .engine()
        .temporary_server_ops()
        .context("this engine does not support backup verification")?
        .smoke_test(LONG_TIMEOUT)
        .await?;
    server.stop().await?;
    Ok(())
}
