//! Takes and verifies a base backup. The copy is started, read and stopped before the upload, then promoted and written to.
//!
//! ```text
//!   donor ─ copy ─► scratch ─ start, read all, stop ─► upload ─► promote, write, read ─► "verified" ─► removed
//! ```
//!
//! Promotion comes after the upload. Otherwise the copy would diverge, and WAL or binlog archived later would not apply to it.

use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::Context as _;
use jiff::Timestamp;
use regent_archive::{BaseId, Manifest, Place, Told, Verified};
use regent_core::server_settings::plain_name;
use regent_core::{MemberId, Reason};
use regent_engine::{Donor, EngineError, Fault};
use regent_node::config::Config;
use regent_node::server::temporary::TemporaryServer;
use regent_node::setup::engine_of;
use regent_supervisor::protocol::{Ask, Done, Job};
use regent_sys::file::with_suffix;
use rustix::fs::{CWD, FileType, Mode, mknodat};

use super::heartbeat::Heartbeat;
use super::start_time::held_at;
use crate::free_space::SpaceBudget;
use crate::scratch;
use crate::scratch::{clear, remove};

/// Copying or reading everything.
const LONG: Duration = Duration::from_secs(24 * 3600);
/// For a copy: it is given up when it comes no further.
const COPY: Duration = Duration::from_secs(30 * 24 * 3600);
const SHORT: Duration = Duration::from_secs(60);

/// Makes a base from the server of this member, or of the one that `donor` names, and stores it. What an earlier run left is removed
/// first, and nothing is left in the end.
///
/// # Errors
/// Which step failed, and why. The donor serves as before; in the store nothing is left.
pub(crate) async fn make(config: &Config, me: MemberId, donor: &Donor, place: &Place, told: Told<'_>) -> anyhow::Result<BaseId> {
    let data =
        &config.database.as_ref().with_context(|| Reason::WrongMember.tag("a witness has no database to back up"))?.data_dir;
    let (scratch, room) = scratch::place(config, scratch::BASE)?;
    let config = &modest(config);
    let server = TemporaryServer::open(config, me, &scratch, "b").await.context("cannot start a server for the backup")?;
    let heart = Heartbeat::of(config.exchange());
    let told = |progress| {
        heart.beat();
        told(progress);
    };
    let copies = [scratch.clone(), with_suffix(&scratch, ".new")];
    let name = OnceLock::new();
    let store = Box::pin(async {
        bring(&server, (config, me), donor, (&scratch, &room)).await?;
        check_and_store(&server, config, (place, &name), &scratch, &told).await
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

/// Settings by which people give their server memory for its clients. This one has none, and runs beside it.
const LARGE: [&str; 13] = [
    "aria_pagecache_buffer_size",
    "huge_pages",
    "innodb_buffer_pool_chunk_size",
    "innodb_buffer_pool_instances",
    "innodb_buffer_pool_size",
    "innodb_dedicated_server",
    "innodb_log_buffer_size",
    "key_buffer_size",
    "large_pages",
    "maintenance_work_mem",
    "query_cache_size",
    "shared_buffers",
    "wal_buffers",
];
/// What it has instead, MiB.
const CACHE_MB: u64 = 64;

/// The member's settings for a server that reads everything once.
pub(crate) fn modest(config: &Config) -> Config {
    let mut config = config.clone();
    if let Some(database) = &mut config.database {
        database.cache_mb = database.cache_mb.min(CACHE_MB);
        database.server_settings.retain(|name, _| !LARGE.contains(&plain_name(name).as_str()));
    }
    config
}

/// Copies the donor's data to where the server has its own. Nothing was started on them yet.
async fn bring(
    server: &TemporaryServer,
    (config, me): (&Config, MemberId),
    donor: &Donor,
    (scratch, room): (&Path, &SpaceBudget),
) -> anyhow::Result<()> {
    clear(server, scratch).await?;
    let bytes = donor.bytes.unwrap_or_default();
    room.see(bytes + bytes / 10).context("not enough disk space for a copy (backup.scratch puts it on another volume)")?;
    copy(server, config, me, donor).await?;
    server.host().ask(Ask::Run(Job::SwapIn), SHORT).await?;
    Ok(())
}

/// Starts a copy, however it was made, reads all of it, and stores it after a clean stop. `name` is set when that begins.
async fn check_and_store(
    server: &TemporaryServer,
    config: &Config,
    (place, name): (&Place, &OnceLock<BaseId>),
    scratch: &Path,
    told: Told<'_>,
) -> anyhow::Result<BaseId> {
    let engine = server.engine();
    let alone = engine.alone().with_context(|| format!("backups of {} are not supported yet", engine.kind()))?;
    server.start().await?;
    alone.detach(SHORT).await?;
    let tables = alone.read_all(LONG).await.context("the copy cannot be read")?;
    let status = engine.status(SHORT).await?;
    let invalid_databases = alone.invalid_databases(SHORT).await?;
    let at = held_at(config, &status.position).await?;
    server.stop().await?;
    let manifest = Manifest {
        engine: engine.kind(),
        server_version: status.version,
        system_id: status.system_id,
        position: status.position,
        at,
        bytes: 0,
        stored: 0,
        parts: 0,
        encrypted: false,
        member: config.member.name.clone(),
        settings: Some(super::parameters::recorded(config)),
        invalid_databases,
        checked: vec!["started".to_owned(), format!("{tables} tables read"), "stopped".to_owned()],
    };
    let base = name.get_or_init(BaseId::unused);
    place.store_base_as(base, manifest, scratch, told).await?;
    Ok(base.clone())
}

/// Tries out what was stored. It is good as it is: that this was not possible is said, and the next one is tried again.
async fn prove(server: &TemporaryServer, place: &Place, base: &BaseId, room: &SpaceBudget) -> anyhow::Result<()> {
    if let Err(error) = room.guard(Box::pin(try_out(server))).await {
        tracing::error!(%base, error = format!("{error:#}"), "The backup is stored, but could not be verified");
        return Ok(());
    }
    let checked = ["promoted", "written to", "read"].map(str::to_owned).to_vec();
    Ok(place.verified(base, &Verified { at: Timestamp::now(), checked }).await?)
}

async fn copy(server: &TemporaryServer, config: &Config, me: MemberId, donor: &Donor) -> anyhow::Result<()> {
    let alone = server.engine().alone().context("this engine does not support copies")?;
    if server.engine().donation(Path::new("/")).is_none() {
        return Ok(alone.copy(server.host(), donor).await?);
    }
    let gift = CopyDonor::prepare(server, config, me).await?;
    let donor = Donor { stream: Some(gift.to.clone()), ..donor.clone() };
    // Who gives knows best why it ended, and the other waits for more.
    let copied = tokio::try_join!(gift.give(), alone.copy(server.host(), &donor));
    gift.from.close().await?;
    copied?;
    Ok(())
}

/// MariaDB's server serves no copies: a tool beside it does, under a supervisor of its own, for each runs one job at a time.
struct CopyDonor {
    from: TemporaryServer,
    job: Job,
    /// The pipe, as the one knows it who takes the copy.
    to: PathBuf,
}

/// A pipe that two supervisors' jobs see, each in its own run directory.
fn pipe_between(one: &Path, other: &Path) -> anyhow::Result<()> {
    make_pipe(one)?;
    std::fs::hard_link(one, other).context("cannot create a pipe")
}

/// One that everybody may use who sees it.
pub(crate) fn make_pipe(path: &Path) -> anyhow::Result<()> {
    mknodat(CWD, path, FileType::Fifo, Mode::from_raw_mode(0o666), 0).context("cannot create a pipe")?;
    std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o666))
        .context("cannot give the server's user access to the pipe")
}

/// Tools that a private supervisor runs look for the member's own server in their run directory.
fn show_sockets(own: &Path, private: &Path) -> anyhow::Result<()> {
    for socket in ["mariadb.sock", "mysql.sock"].into_iter().filter(|socket| own.join(socket).exists()) {
        symlink(own.join(socket), private.join(socket)).context("cannot expose the server's socket")?;
    }
    Ok(())
}

// === impl CopyDonor ===

impl CopyDonor {
    async fn prepare(server: &TemporaryServer, config: &Config, me: MemberId) -> anyhow::Result<Self> {
        let database =
            config.database.as_ref().with_context(|| Reason::WrongMember.tag("a witness has no database to back up"))?;
        let from = TemporaryServer::open(config, me, &with_suffix(&database.data_dir, ".from"), "d").await?;
        show_sockets(&database.run_dir, from.run_dir())?;
        let (gives, takes) = (from.run_dir().join("copy.fifo"), server.run_dir().join("copy.fifo"));
        pipe_between(&gives, &takes)?;
        let mut settings = config.engine_config(me).map_err(anyhow::Error::msg)?.context("no database server")?;
        from.run_dir().clone_into(&mut settings.run_dir);
        let job = engine_of(config.engine, settings)?.donation(&gives).context("this engine cannot be the source of a copy")?;
        Ok(Self { from, job, to: takes })
    }

    async fn give(&self) -> Result<(), EngineError> {
        match self.from.host().ask(Ask::Run(self.job.clone()), COPY).await? {
            Done::JobDone { code: 0, .. } => Ok(()),
            other => Err(EngineError::new("send a copy", Fault::Tool, format!("{other:?}"))),
        }
    }
}

async fn try_out(server: &TemporaryServer) -> anyhow::Result<()> {
    server.start().await?;
    server.engine().alone().context("this engine does not support backup verification")?.try_out(LONG).await?;
    server.stop().await?;
    Ok(())
}
