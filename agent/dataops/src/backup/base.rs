//! Takes and verifies a base backup. The copy is started, read and stopped before the upload, then promoted and written to.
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
use regent_archive::{BaseId, Manifest, Place, Verified};
use regent_core::{MemberId, Reason};
use regent_engine::Donor;
use regent_node::config::{Config, Method};
use regent_node::server::temporary::TemporaryServer;
use regent_supervisor::protocol::{Ask, Job};
use regent_sys::file::with_suffix;
use regent_sys::fs;

use super::copy_limits::Limited;
use super::donor::CopyDonor;
use super::heartbeat::Heartbeat;
use super::start_time::manifest_at;
use crate::free_space::SpaceBudget;
use crate::progress::ProgressReport;
use crate::scratch;
use crate::scratch::{clear, remove};
use crate::server_cache::modest;

/// Copying or reading everything.
const LONG: Duration = Duration::from_secs(24 * 3600);
const SHORT: Duration = Duration::from_secs(60);

/// Makes a base from the server of this member, or of the one that `donor` names, and stores it. What an earlier run left is removed
/// first, and nothing is left in the end.
///
/// # Errors
/// Which step failed, and why. The donor serves as before; in the store nothing is left.
pub(crate) async fn make(config: &Config, me: MemberId, donor: &Donor, place: &Place) -> anyhow::Result<BaseId> {
    if !config.witness && config.backup.as_ref().is_some_and(|backup| backup.method == Method::Stream) {
        return super::stream::store(config, me, donor, place).await;
    }
    let data =
        &config.database.as_ref().with_context(|| Reason::WrongMember.tag("a witness has no database to back up"))?.data_dir;
    let (scratch, room) = scratch::place(config, scratch::BASE)?;
    let config = &modest(config);
    let server = TemporaryServer::open(config, me, &scratch, "b").await.context("cannot start a server for the backup")?;
    let heart = Heartbeat::of(config.exchange());
    let copies = [scratch.clone(), with_suffix(&scratch, ".new")];
    let name = OnceLock::new();
    let store = Box::pin(async {
        bring(&server, (config, me), donor, (&scratch, &room)).await?;
        check_and_store(&server, config, (place, &name), &scratch, &heart).await
    });
    let stored = room.guard(heart.during(&copies, store)).await;
    let made = match &stored {
        Ok(base) => heart.during(&copies, Box::pin(prove(&server, place, base, &room))).await,
        Err(_) => Ok(()),
    };
    let removed = remove(server, &scratch, data).await;
    if let (Err(_), Some(base)) = (&stored, name.get()) {
        // An upload that was given up for want of room has left its parts. What stays all the same is found by its age.
        let _left = place.delete_base(base).await;
    }
    let base = stored?;
    made?;
    removed?;
    Ok(base)
}

/// Copies the donor's data to where the server has its own. Nothing was started on them yet.
pub(super) async fn bring(
    server: &TemporaryServer,
    (config, me): (&Config, MemberId),
    donor: &Donor,
    (scratch, room): (&Path, &SpaceBudget),
) -> anyhow::Result<()> {
    clear(server, scratch).await?;
    let bytes = donor.bytes.unwrap_or_default();
    room.see(bytes + bytes / 10).context(
        "not enough disk space for a copy (backup.scratch puts it on another volume, backup.member on another machine)",
    )?;
    let phase = ProgressReport::new("copying the database");
    copy(server, config, me, donor).await?;
    server.host().ask(Ask::Run(Job::SwapIn), SHORT).await?;
    phase.done(&format!("from {}:{}", donor.host, donor.port));
    Ok(())
}

/// Starts a copy, however it was made, reads all of it, and stores it after a clean stop. `name` is set when that begins.
async fn check_and_store(
    server: &TemporaryServer,
    config: &Config,
    (place, name): (&Place, &OnceLock<BaseId>),
    scratch: &Path,
    heart: &Heartbeat,
) -> anyhow::Result<BaseId> {
    let engine = server.engine();
    let alone = engine.alone().with_context(|| format!("backups of {} are not supported yet", engine.kind()))?;
    let phase = ProgressReport::new("checking the copy");
    server.start().await?;
    alone.detach(SHORT).await?;
    let tables = alone.read_all(LONG).await.context("the copy cannot be read")?;
    let status = engine.status(SHORT).await?;
    let invalid_databases = alone.invalid_databases(SHORT).await?;
    let (dated, stopped) = tokio::join!(manifest_at(config, status.position), server.stop());
    let dated = dated?;
    stopped?;
    super::keyring::add(config, scratch, place.is_encrypted())?;
    phase.done(&format!("{tables} tables read"));
    let manifest = Manifest {
        server_version: status.version,
        system_id: status.system_id,
        settings: Some(super::parameters::recorded(config)),
        invalid_databases,
        checked: vec!["started".to_owned(), format!("{tables} tables read"), "stopped".to_owned()],
        ..dated
    };
    let phase = ProgressReport::new("uploading the backup");
    let told = &|progress| {
        heart.beat();
        phase.tell(progress);
    };
    let base = if config.backup.as_ref().is_some_and(|backup| backup.full_every_days.is_some()) {
        let (sink, upload) = place.begin_upload(&config.upload_options()).await?;
        let base = name.get_or_init(|| upload.id().clone());
        let total = crate::free_space::size_of(scratch, config.engine).unwrap_or_default();
        upload.transfer_tree(sink, scratch, total, told).await?.commit(manifest).await?;
        base
    } else {
        // Format 1, which earlier releases can restore.
        let base = name.get_or_init(BaseId::unused);
        place.store_base_as(base, manifest, scratch, told).await?;
        base
    };
    phase.done(&base.to_string());
    Ok(base.clone())
}

/// Tries out what was stored. It is good as it is: that this was not possible is said, and the next one is tried again.
async fn prove(server: &TemporaryServer, place: &Place, base: &BaseId, room: &SpaceBudget) -> anyhow::Result<()> {
    let phase = ProgressReport::new("testing a write");
    if let Err(error) = room.guard(Box::pin(try_out(server))).await {
        tracing::error!(%base, error = format!("{error:#}"), "The backup is stored, but could not be verified");
        return Ok(());
    }
    phase.done("passed");
    let checked = ["promoted", "written to", "read"].map(str::to_owned).to_vec();
    Ok(place.verified(base, &Verified { at: Timestamp::now(), checked }).await?)
}

async fn copy(server: &TemporaryServer, config: &Config, me: MemberId, donor: &Donor) -> anyhow::Result<()> {
    let alone = server.engine().alone().context("this engine does not support copies")?;
    if config.witness {
        super::remote::trust(server, config, me, donor).await?;
    }
    if server.engine().donation(Path::new("/")).is_none() {
        return Ok(alone.copy(&Limited(server.host(), config), donor).await?);
    }
    let tool = CopyDonor::prepare(config, me).await?;
    let pipe = server.run_dir().join("copy.fifo");
    let forward = tool.forward(&pipe, config.backup.as_ref().and_then(|backup| backup.max_rate_mb))?;
    let donor = Donor { stream: Some(pipe.clone()), ..donor.clone() };
    // Who gives knows best why it ended, and the other waits for more.
    let copied = tokio::try_join!(tool.give(config), forward, alone.copy(server.host(), &donor));
    let ddl = tool.ddl_log();
    tool.close().await?;
    copied?;
    Ok(ddl?.check_nothing_recreated()?)
}

/// One that everybody may use who sees it.
pub(crate) fn make_pipe(path: &Path) -> anyhow::Result<()> {
    fs::create_fifo(path).context("cannot create a pipe")
}

async fn try_out(server: &TemporaryServer) -> anyhow::Result<()> {
    server.start().await?;
    server.engine().alone().context("this engine does not support backup verification")?.try_out(LONG).await?;
    server.stop().await?;
    Ok(())
}
