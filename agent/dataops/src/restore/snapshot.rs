//! `regent volume`: verifies a volume snapshot in its own pod, or bootstraps a cluster from it.
//!
//! Both first check that the snapshot's markers are from one point in time, and that a temporary server starts and holds
//! everything they record. Verification then reads, promotes and writes to that server. A bootstrap optionally replays the WAL or
//! binlog archive to a recovery target, then sets the current passwords.
//!
//! An interrupted bootstrap resumes, because the volume belongs to this cluster alone.

mod journal;
mod renew;
mod space_check;

use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use jiff::SignedDuration;
use journal::SnapshotJournal;
use regent_archive::catalogue::Base;
use regent_archive::restore::judge;
use regent_archive::{BaseId, Manifest, Place, Store, replay as log_files};
use regent_core::{EngineKind, MemberId, Position, Reason};
use regent_engine::temporary::Handover;
use regent_engine::{EngineError, Fault, Renewal, Secret, TemporaryOps};
use regent_kube::Happening;
use regent_node::config::Config;
use regent_node::config::source::Source;
use regent_node::server::temporary::TemporaryServer;
use regent_node::state::snapshot_marks;
use regent_node::state::snapshot_marks::Mark;
use regent_node::{clock, pod};
use regent_supervisor::protocol::{Ask, Job};
use regent_sys::file::with_suffix;
use tokio::time::{sleep, timeout};

use super::replay::{self, Interrupted, Restored};
use super::rollback::remove;
use super::target::check_version;
use super::{TargetArgs, made};
use crate::command::{StoreArgs, block_on};
use crate::free_space::{SpaceBudget, size_of};
use crate::progress::ProgressReport;
use crate::server_cache::{Replay, modest};

const SHORT: Duration = Duration::from_secs(60);
/// Reading everything, or a promotion.
const LONG: Duration = Duration::from_secs(12 * 3600);
/// Between two looks at a server that starts.
const LOOK: Duration = Duration::from_millis(100);
/// Between two questions whether it ever will.
const ASSIST: Duration = Duration::from_secs(2);
/// A server tells one after the other what it needs more of than it was given.
const STARTS: usize = 8;
/// A copy may hold what was committed so long after its last mark: [`snapshot_marks::judge`] allows for a busy disk.
const MARKED: SignedDuration = SignedDuration::from_secs(15);

// Arguments of `regent volume`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: Source,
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
    #[arg(long, value_name = "ID", requires = "from", visible_alias = "backup-history")]
    founding: Option<String>,
    /// Restore the snapshot and replay to the end of the archive.
    #[arg(long)]
    latest: bool,
    /// Restore the snapshot and replay the transactions committed up to this time.
    #[arg(long, value_name = "TIME", conflicts_with = "latest")]
    at: Option<String>,
    /// Restore the snapshot and replay everything before this transaction.
    #[arg(long, value_name = "TRANSACTION", conflicts_with_all = ["latest", "at"])]
    before: Option<String>,
    #[command(flatten)]
    store: StoreArgs,
}

/// `regent volume`.
pub fn run(args: &Args) -> anyhow::Result<()> {
    if let Some((folder, data)) = args.renews.as_ref().zip(args.data.as_ref()) {
        return renew::renew(folder, data, &args.id);
    }
    block_on(async {
        if !args.founds {
            return try_out(args).await;
        }
        let founded = found(args).await.and_then(|()| pod::hand_over());
        if let Err(error) = &founded {
            pod::tell_people(Happening::warning("RestoreFailed", "Restore", format!("{error:#}"))).await;
        }
        founded
    })
}

/// Changes the volume: it is a copy for this alone.
async fn try_out(args: &Args) -> anyhow::Result<()> {
    let config = modest(&args.source.load()?);
    let (data, me) = place(&config)?;
    let mark = snapshot_marks::judge(data, &args.id)?;
    let server = TemporaryServer::open(&config, me, data, "v").await.context("cannot start a server on the copy")?;
    let copy = Running::start(&server, &made(&config, me)?).await?;
    copy.see_whole(&mark)?;
    let tables = copy.alone.read_all(LONG).await.context("the copy cannot be read")?;
    copy.alone.try_out(LONG).await.context("the copy cannot be written to")?;
    let held = copy.held;
    server.close().await?;
    println!("Verified: {tables} tables were read, and the copy was promoted and written to. Its position was {held}.");
    Ok(())
}

async fn found(args: &Args) -> anyhow::Result<()> {
    if !pod::is_first_pod()? {
        println!("This member clones the data from the first member.");
        return Ok(());
    }
    let config = modest(&args.source.load()?);
    let (data, me) = place(&config)?;
    if !snapshot_marks::is_of(data, &args.id) {
        // Looked at without a claim: the right volume must be able to found it still.
        ensure!(
            pod::is_member()? || pod::is_founded().await?,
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
    let Some(begun) = SnapshotJournal::with(data, &config.directory, &args.id)? else {
        println!("The cluster is already bootstrapped from the snapshot.");
        return snapshot_marks::end(data);
    };
    // The record outlives a database of this name and its volumes: the snapshot's data must still be there when it is cleared.
    ensure!(
        pod::claims().await?,
        Reason::AlreadyBootstrapped.tag(format!(
            "ConfigMap {0}-regent shows that a cluster with this name is already bootstrapped, so nothing was changed: if all \
             its volumes are gone, delete Service {0}-primary and its EndpointSlices, then remove the key `founded` from the \
             ConfigMap; if it is running, delete this pod's claim and the pod",
            config.cluster
        ))
    );
    // The log is not downloaded yet, and gets half of the free space.
    let (bytes, spare_bytes) = (size_of(data, config.engine).unwrap_or_default(), SpaceBudget::of(data, &[])?.spare(0) / 2);
    let config = Replay { is_beside_server: false, bytes, spare_bytes }.configure(&config);
    let server = TemporaryServer::open(&config, me, data, "v").await.context("cannot start a server on the volume")?;
    let held = fill(args, &config, &server, begun, &made(&config, me)?).await?;
    println!("Bootstrapped from the snapshot: the database is at position {held}.");
    server.host().ask(Ask::Run(Job::EndData), SHORT).await?;
    server.close().await?;
    snapshot_marks::end(data)
}

fn place(config: &Config) -> anyhow::Result<(&Path, MemberId)> {
    let database = config.database.as_ref().context("a witness has no database")?;
    Ok((&database.data_dir, config.written_id().unwrap_or(MemberId(1))))
}

/// The data are as wished for, with the present passwords, and know nothing of an older life.
async fn fill(
    args: &Args,
    config: &Config,
    server: &TemporaryServer,
    mut begun: SnapshotJournal,
    made: &Secret,
) -> anyhow::Result<Position> {
    let (data, _) = place(config)?;
    check_version(config, server, &begun.mark.version).await?;
    let teller = ProgressReport::new("starting the copy");
    let copy = Running::start(server, made).await?;
    teller.done(&copy.held.to_string());
    copy.see_whole(&begun.mark)?;
    // An attempt that was interrupted may have come as far.
    let has_all = begun.goal.as_ref().is_some_and(|goal| judge(goal, &copy.held).is_ok());
    let wish = args.wish().read()?.filter(|_| !has_all);
    let Some(wish) = wish else {
        copy.alone.finish(server.host(), &copy.held, LONG).await?;
        let notes = copy.alone.hand_over(&Handover::default(), LONG).await?;
        server.stop().await?;
        log_files::forget_owner(data)?;
        return Ok(Restored { held: copy.held, notes, download: Duration::ZERO }.report());
    };
    server.stop().await?;
    let store = Store::open(&args.store.settings(config)?)?;
    let cluster = args.from.as_deref().unwrap_or(&begun.mark.cluster);
    if args.founding.is_none() {
        let kept = crate::repository::forks::kept(&store, cluster, &begun.mark.founding).await?;
        let why = format!("the snapshot's backup history was abandoned for the fork {kept}: select a history with --founding");
        anyhow::ensure!(kept == begun.mark.founding, regent_core::Reason::BackupForked.tag(why));
    }
    let place = Place::open(&store, cluster, args.founding.as_deref().unwrap_or(&begun.mark.founding));
    let plan = place.plan_from(copy.base(&begun.mark)?, &wish).await??;
    let teller = ProgressReport::new("downloading the log");
    let folder = with_suffix(data, ".log");
    remove(&folder)?;
    space_check::see(data, plan.pieces.iter().flat_map(|piece| &piece.extents).map(|extent| extent.bytes).sum())?;
    let log = place.fetch_log_after(data, &plan, &folder, &|progress| teller.tell(progress)).await?;
    teller.done(&format!("files: {}", log.files.len()));
    begun.aim(&config.directory, &log.reaches)?;
    let handover = replay::lay(&log, data).await?;
    let held = replay::run(server, &copy.held, &log, (made, 0), (Interrupted::GoesOn, &handover)).await?.report();
    remove(&folder)?;
    Ok(held)
}

/// A server that runs on the copy, and follows nobody.
struct Running<'s> {
    alone: &'s dyn TemporaryOps,
    engine: EngineKind,
    held: Position,
}

// === impl Running ===

impl<'s> Running<'s> {
    /// Starts it with the present passwords; returns when it has applied all that came with the volume.
    async fn start(server: &'s TemporaryServer, made: &Secret) -> anyhow::Result<Self> {
        let engine = server.engine();
        let alone = engine.alone().context("this engine does not support temporary servers")?;
        let mut attempt = 0;
        let held = loop {
            attempt += 1;
            engine.prepare_start(server.host()).await?;
            let renewal = engine.renew(made);
            let given = renewal.start.clone();
            match settle(server, alone, renewal).await {
                Ok(held) => break held,
                // What it said at its end, or while it stood, is in its next start.
                Err(error) if attempt < STARTS && engine.renew(made).start != given => {
                    tracing::info!(%error, "Restarting the server with the parameters it needs");
                    server.stop().await?;
                }
                Err(error) => return Err(error.into()),
            }
        };
        Ok(Self { alone, engine: engine.kind(), held })
    }

    /// What was on the disk before the snapshot must be in it.
    fn see_whole(&self, mark: &Mark) -> anyhow::Result<()> {
        let Some(least) = &mark.held else { return Ok(()) };
        // On one history amounts tell who has more.
        ensure!(
            self.held.amount() >= least.amount(),
            "the copy is at {}, but its server had already flushed {least}: the storage did not take an atomic snapshot",
            self.held
        );
        Ok(())
    }

    /// As if it were in the store.
    fn base(&self, mark: &Mark) -> anyhow::Result<Base> {
        let at = clock::instant(mark.at_ms)
            .and_then(|at| at.checked_add(MARKED).ok())
            .context("the snapshot markers have no timestamp")?;
        let manifest = Manifest { server_version: mark.version.clone(), ..Manifest::new(self.engine, self.held.clone(), at) };
        Ok(Base { id: BaseId::new(at, 0), manifest, verified: None })
    }
}

async fn settle(server: &TemporaryServer, alone: &dyn TemporaryOps, renewal: Renewal) -> Result<Position, EngineError> {
    let (engine, host) = (server.engine(), server.host());
    let mut started = pin!(server.start_renewed(renewal));
    let status = loop {
        if let Ok(status) = timeout(ASSIST, &mut started).await {
            break status?;
        }
        if let Some(recovery) = engine.wal_recovery()
            && recovery.assist(host, None).await.unwrap_or(false)
        {
            let detail = "the snapshot was taken during a transaction with many subtransactions, so row visibility cannot be \
                          determined: take another snapshot";
            return Err(EngineError::new("start the copy", Fault::Refused, detail));
        }
    };
    if engine.kind() != EngineKind::Postgres {
        // What it had received and not applied is in the store, if it counted.
        alone.finish(host, &status.position, SHORT).await?;
        return Ok(engine.status(SHORT).await?.position);
    }
    let mut last = None;
    loop {
        let now = alone.replayed(host, SHORT).await?;
        if now.is_over && last.as_ref() == Some(&now.position) {
            return Ok(now.position);
        }
        last = Some(now.position);
        server.still_runs()?;
        sleep(LOOK).await;
    }
}

// === impl Args ===

impl Args {
    fn wish(&self) -> TargetArgs {
        TargetArgs { latest: self.latest, at: self.at.clone(), before: self.before.clone(), ..TargetArgs::default() }
    }
}
