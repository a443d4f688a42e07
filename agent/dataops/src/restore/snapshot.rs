//! `regent volume`: verifies a volume snapshot in its own pod, or bootstraps a cluster from it.
//!
//! Both modes first check that the snapshot is atomic: the marker files written while it was taken must agree, and a temporary
//! server must reach the position that they record. Verification then reads, promotes and writes to that server. A bootstrap
//! optionally replays the WAL or binlog archive to a recovery target, then sets the current passwords.
//!
//! An interrupted bootstrap resumes, because the volume belongs to this cluster alone.

mod agent_dir;
mod journal;
mod space_check;

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use jiff::SignedDuration;
use journal::SnapshotJournal;
use regent_archive::catalogue::BaseBackup;
use regent_archive::restore::check_position;
use regent_archive::{BackupHistory, BaseId, Manifest, Repository, replay as log_files};
use regent_core::{EngineKind, MemberId, Position, Reason};
use regent_engine::temporary::Handover;
use regent_engine::{EngineError, Fault, PasswordReset, Secret, TemporaryOps};
use regent_kube::PodEvent;
use regent_node::config::Config;
use regent_node::config::source::ConfigSource;
use regent_node::server::temporary::TemporaryServer;
use regent_node::state::snapshot_marks;
use regent_node::state::snapshot_marks::Mark;
use regent_node::{clock, pod};
use regent_supervisor::protocol::{Job, Rpc};
use regent_sys::file::with_suffix;
use tokio::time::{sleep, timeout};

use super::logins::Accounts;
use super::replay::{self, OnInterrupt, Restored};
use super::rollback::remove;
use super::target::check_version;
use super::{TargetArgs, app_password};
use crate::command::{StoreArgs, block_on};
use crate::free_space::{SpaceBudget, copy_size};
use crate::progress::ProgressReport;
use crate::server_cache::{ReplaySizing, with_small_cache};

const SHORT_TIMEOUT: Duration = Duration::from_secs(60);
/// For reading all tables, or a promotion.
const LONG_TIMEOUT: Duration = Duration::from_secs(12 * 3600);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How often a starting server is checked for being stuck in recovery.
const STUCK_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// Several starts may be needed, because each failed start reveals only one parameter that is too low for recovery.
const MAX_STARTS: usize = 8;
/// A snapshot may hold commits made up to this long after its last marker file was written. [`snapshot_marks::verify`] accepts
/// such a snapshot, because a busy disk can delay the next marker.
const MARKER_SLACK: SignedDuration = SignedDuration::from_secs(15);

// Arguments of `regent volume`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: ConfigSource,
    /// Use the snapshot with this ID.
    id: String,
    /// Bootstrap this pod's cluster from the volume, once, before the agent starts. By default the snapshot is only verified.
    #[arg(long, requires = "kubernetes")]
    founds: bool,
    /// Reset this directory, which the source cluster's agent left on the volume. Runs before --founds.
    #[arg(long, value_name = "FOLDER", requires = "data", conflicts_with = "founds")]
    renews: Option<PathBuf>,
    /// Use this data directory with --renews.
    #[arg(long, value_name = "DIR")]
    data: Option<PathBuf>,
    /// Replay the WAL or binlog archive of this cluster after the snapshot.
    #[arg(long, value_name = "CLUSTER", requires = "url")]
    from: Option<String>,
    /// Use this backup history instead of the snapshot's own.
    #[arg(long = "backup-history", value_name = "ID", requires = "from", visible_alias = "founding")]
    founding: Option<String>,
    /// Restore the snapshot and replay to the end of the archive.
    #[arg(long)]
    latest: bool,
    /// Restore the snapshot and replay the transactions committed before this time.
    #[arg(long, value_name = "TIME", conflicts_with = "latest")]
    at: Option<String>,
    /// Restore the snapshot and replay everything before this transaction.
    #[arg(long, value_name = "TRANSACTION", conflicts_with_all = ["latest", "at"])]
    before: Option<String>,
    #[command(flatten)]
    store: StoreArgs,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    if let Some((dir, data)) = args.renews.as_ref().zip(args.data.as_ref()) {
        return agent_dir::reset(dir, data, &args.id);
    }
    block_on(async {
        if !args.founds {
            return verify(args).await;
        }
        let result = bootstrap(args).await.and_then(|()| pod::share_state_dir());
        if let Err(error) = &result {
            pod::record_event(PodEvent::warning("RestoreFailed", "Restore", format!("{error:#}"))).await;
        }
        result
    })
}

/// Checks that the snapshot is atomic, and that a server can read and write its data. This modifies the volume, which is a
/// disposable copy.
async fn verify(args: &Args) -> anyhow::Result<()> {
    let config = with_small_cache(&args.source.load()?);
    let (data, me) = data_dir_and_id(&config)?;
    let mark = snapshot_marks::verify(data, &args.id)?;
    let server = TemporaryServer::open(&config, me, data, "v").await.context("cannot start a server on the copy")?;
    let copy = SnapshotServer::start(&server, &app_password(&config, me)?).await?;
    copy.check_complete(&mark)?;
    let tables = copy.ops.scan_all_tables(LONG_TIMEOUT).await.context("the copy cannot be read")?;
    copy.ops.smoke_test(LONG_TIMEOUT).await.context("the copy cannot be written to")?;
    let position = copy.position;
    server.close().await?;
    println!("Verified: {tables} tables were read, and the copy was promoted and written to. Its position was {position}.");
    Ok(())
}

async fn bootstrap(args: &Args) -> anyhow::Result<()> {
    if !pod::is_first_pod()? {
        println!("This member clones the data from the first member.");
        return Ok(());
    }
    let config = with_small_cache(&args.source.load()?);
    let (data, me) = data_dir_and_id(&config)?;
    if !snapshot_marks::is_from_snapshot(data, &args.id) {
        // Do not record the cluster as bootstrapped here: a pod with the correct volume must still be able to bootstrap it.
        ensure!(
            pod::is_member()? || pod::is_bootstrapped().await?,
            "this pod's volume was not created from the snapshot {}: delete its claim, and recreate it from that VolumeSnapshot",
            args.id
        );
        println!("Nothing to do: the cluster is already bootstrapped, or this member has data.");
        return Ok(());
    }
    ensure!(
        !pod::is_member()?,
        "the agent's directory on this volume still belongs to the snapshot's source cluster: it was not reset"
    );
    let Some(journal) = SnapshotJournal::open(data, &config.directory, &args.id)? else {
        println!("The cluster is already bootstrapped from the snapshot.");
        return snapshot_marks::remove(data);
    };
    // Claim the bootstrap before changing the snapshot's data. The claim fails if the ConfigMap still records the bootstrap of an
    // earlier cluster with this name.
    ensure!(
        pod::claim_bootstrap().await?,
        Reason::AlreadyBootstrapped.tag(format!(
            "ConfigMap {0}-regent shows that a cluster with this name is already bootstrapped, so nothing was changed: if all \
             its volumes are gone, delete Service {0}-primary and its EndpointSlices, then remove the key `founded` from the \
             ConfigMap; if it is running, delete this pod's claim and the pod",
            config.cluster
        ))
    );
    // Reserve half of the free space for the WAL or binlog, which is not downloaded yet.
    let (bytes, spare_bytes) = (copy_size(data, config.engine)?, SpaceBudget::of(data, &[])?.remaining_after(0) / 2);
    let config = ReplaySizing { has_live_server: false, bytes, spare_bytes }.configure(&config);
    let server = TemporaryServer::open(&config, me, data, "v").await.context("cannot start a server on the volume")?;
    let predecessor = regent_archive::layout::split_history_id(&journal.mark.founding).0.to_owned();
    let position = recover(args, &config, &server, journal, &app_password(&config, me)?).await?;
    crate::repository::related::write_predecessor(data, predecessor, false);
    println!("Bootstrapped from the snapshot: the database is at position {position}.");
    server.host().call_supervisor(Rpc::Run(Job::EndData), SHORT_TIMEOUT).await?;
    server.close().await?;
    snapshot_marks::remove(data)
}

fn data_dir_and_id(config: &Config) -> anyhow::Result<(&Path, MemberId)> {
    let database = config.database.as_ref().context("a witness has no database")?;
    Ok((&database.data_dir, config.configured_id().unwrap_or(MemberId(1))))
}

/// Brings the data to the recovery target, sets the current passwords and clears the source cluster's state.
async fn recover(
    args: &Args,
    config: &Config,
    server: &TemporaryServer,
    mut journal: SnapshotJournal,
    password: &Secret,
) -> anyhow::Result<Position> {
    let (data, _) = data_dir_and_id(config)?;
    check_version(config, server, &journal.mark.version).await?;
    let report = ProgressReport::new("starting the copy");
    let copy = SnapshotServer::start(server, password).await?;
    report.done(&copy.position.to_string());
    copy.check_complete(&journal.mark)?;
    // Skip the replay if an interrupted attempt has already reached the target.
    let is_reached = journal.target_position.as_ref().is_some_and(|target| check_position(target, &copy.position).is_ok());
    let target = args.target_args().recovery_target()?.filter(|_| !is_reached);
    let accounts = if super::bootstrap::Choice::read().is_some() { Accounts::OfNewDatabase } else { Accounts::AsRestored };
    let Some(target) = target else {
        copy.ops.finish_replay(server.host(), &copy.position, LONG_TIMEOUT).await?;
        let mut notes = accounts.apply(server.engine().user_accounts()).await?.notes;
        notes.extend(copy.ops.hand_over(&Handover::default(), LONG_TIMEOUT).await?);
        server.stop().await?;
        log_files::remove_identity(data)?;
        return Ok(Restored { position: copy.position, skipped: Vec::new(), notes, download: Duration::ZERO }.print_notes());
    };
    server.stop().await?;
    let store = Repository::open(&args.store.settings(config)?)?;
    let cluster = args.from.as_deref().unwrap_or(&journal.mark.cluster);
    if args.founding.is_none() {
        let surviving = crate::repository::forks::surviving_fork(&store, cluster, &journal.mark.founding).await?;
        let reason = format!(
            "the snapshot's backup history was abandoned for the fork {surviving}: select a history with --backup-history"
        );
        anyhow::ensure!(surviving == journal.mark.founding, regent_core::Reason::BackupForked.tag(reason));
    }
    let history = BackupHistory::open(&store, cluster, args.founding.as_deref().unwrap_or(&journal.mark.founding));
    let plan = history.plan_from(copy.as_base_backup(&journal.mark)?, &target).await??;
    let report = ProgressReport::new("downloading the WAL or binlog");
    let dir = with_suffix(data, ".log");
    remove(&dir)?;
    space_check::check(data, plan.log_bytes())?;
    let log = history.fetch_log_after(data, &plan, &dir, &|progress| report.update(progress)).await?;
    report.done(&format!("files: {}", log.files.len()));
    journal.set_target_position(&config.directory, &log.reaches)?;
    let handover = replay::install_log(&log, data).await?;
    let replay = replay::Replay {
        base: &copy.position,
        log: &log,
        on_interrupt: OnInterrupt::Resume,
        password,
        will_serve: true,
        accounts: &accounts,
        above_timeline: 0,
        skippable: &[],
        handover: &handover,
    };
    let position = replay.run(server).await?.print_notes();
    remove(&dir)?;
    Ok(position)
}

/// A server that runs on the snapshot, detached from replication.
struct SnapshotServer<'s> {
    ops: &'s dyn TemporaryOps,
    engine: EngineKind,
    position: Position,
}

impl<'s> SnapshotServer<'s> {
    /// Starts the server with the current passwords, and waits until it has applied the log on the volume.
    async fn start(server: &'s TemporaryServer, password: &Secret) -> anyhow::Result<Self> {
        let engine = server.engine();
        let ops = engine.temporary_server_ops().context("this engine does not support temporary servers")?;
        let mut attempt = 0;
        let position = loop {
            attempt += 1;
            engine.prepare_start(server.host()).await?;
            let reset = engine.restored_data_start(password);
            let previous = reset.start.clone();
            match start_and_recover(server, ops, reset).await {
                Ok(position) => break position,
                // Retry if the server exited or paused because a parameter is too low for recovery. The engine then raises that
                // parameter, which shows as a changed start request.
                Err(error) if attempt < MAX_STARTS && engine.restored_data_start(password).start != previous => {
                    tracing::info!(%error, "Restarting the server with the parameters it needs");
                    server.stop().await?;
                }
                Err(error) => return Err(error.into()),
            }
        };
        Ok(Self { ops, engine: engine.kind(), position })
    }

    /// The snapshot must contain everything that was flushed before it was taken.
    fn check_complete(&self, mark: &Mark) -> anyhow::Result<()> {
        let Some(flushed) = &mark.held else { return Ok(()) };
        // Both positions are from the same server history, so comparing LSNs or transaction counts is enough.
        ensure!(
            self.position.amount() >= flushed.amount(),
            "the copy is at {}, but its server had already flushed {flushed}: the storage did not take an atomic snapshot",
            self.position
        );
        Ok(())
    }

    /// Describes the snapshot as a base backup.
    fn as_base_backup(&self, mark: &Mark) -> anyhow::Result<BaseBackup> {
        let at = clock::from_unix_ms(mark.at_ms)
            .and_then(|at| at.checked_add(MARKER_SLACK).ok())
            .context("the snapshot markers have no timestamp")?;
        let manifest = Manifest { server_version: mark.version.clone(), ..Manifest::new(self.engine, self.position.clone(), at) };
        Ok(BaseBackup { id: BaseId::new(at, 0), manifest, verified: None })
    }
}

async fn start_and_recover(
    server: &TemporaryServer,
    ops: &dyn TemporaryOps,
    reset: PasswordReset,
) -> Result<Position, EngineError> {
    let (engine, host) = (server.engine(), server.host());
    let mut started = pin!(server.start_with_password_reset(reset));
    let status = loop {
        if let Ok(status) = timeout(STUCK_CHECK_INTERVAL, &mut started).await {
            break status?;
        }
        if let Some(recovery) = engine.wal_recovery()
            && recovery.assist_recovery(host, None).await.unwrap_or(false)
        {
            let detail = "the snapshot was taken during a transaction with many subtransactions, so row visibility cannot be \
                          determined: take another snapshot";
            return Err(EngineError::new("start the copy", Fault::Refused, detail));
        }
    };
    if engine.kind() != EngineKind::Postgres {
        // Do not apply the relay log. Its unapplied transactions are in the archive, if the cluster kept them.
        ops.finish_replay(host, &status.position, SHORT_TIMEOUT).await?;
        return Ok(engine.status(SHORT_TIMEOUT).await?.position);
    }
    let mut last = None;
    loop {
        let progress = ops.replay_progress(host, SHORT_TIMEOUT).await?;
        if progress.is_over && last.as_ref() == Some(&progress.position) {
            return Ok(progress.position);
        }
        last = Some(progress.position);
        server.check_running()?;
        sleep(POLL_INTERVAL).await;
    }
}

impl Args {
    fn target_args(&self) -> TargetArgs {
        TargetArgs { latest: self.latest, at: self.at.clone(), before: self.before.clone(), ..TargetArgs::default() }
    }
}
