//! `regent archive`: archives the primary's WAL or binlog and takes scheduled base backups.
//!
//! It is a separate process, so its failure cannot affect the lease, the agent or the database. It asks the agent which member is
//! primary, since when, and at what position. On the primary it uploads new WAL or binlog data every `interval_s`. On a replica
//! or a backup host it runs `regent backup` on schedule. It reports the backup status to the agent in `backup.json`.

mod backup_schedule;
mod base_backups;
mod disposals;
mod drill_schedule;
mod drills;
mod host_monitor;
mod inventory;
mod periodic;
mod primary;
mod problems;
mod process;
mod restores;
mod retention;
mod scan;
mod shutdown;
mod status;

use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use base_backups::BaseBackups;
pub use base_backups::terminate;
use jiff::{SignedDuration, Timestamp};
use primary::PrimaryTasks;
pub use process::ArchiverProcess;
use regent_archive::{Agent, JournalArchive, Place, Store, fork};
use regent_core::backup::Drill;
use regent_core::message::Role;
use regent_core::state::Phase;
use regent_core::view::{ClusterView, MemberView};
use regent_core::{EngineKind, Position, Reason};
use regent_node::config::source::Source;
use regent_node::config::{Backup, Config};
use regent_node::logs::LogFormat;
use regent_node::state::{backup_history, backup_status};
use regent_node::{clock, logs, pod};
use regent_sys::fs::{self, OpenOptions};
use rustix::fs::{FlockOperation, flock};
use status::Status;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep_until};

/// Between two looks at a lock that another process has.
const LOCKED: Duration = Duration::from_secs(1);
/// Between two attempts to reach an agent that has never answered.
const AGENT_RETRY: Duration = Duration::from_secs(1);
/// Between two attempts to upload the last commits before a shutdown.
const TAIL_RETRY: Duration = Duration::from_secs(5);
/// In a pod, between two looks at settings that cannot be used.
const UNUSABLE: Duration = Duration::from_secs(15);

/// Between two questions of a replica's process to the primary's.
const ASKS: Duration = Duration::from_secs(10);
/// An older agent does not tell when it has asked its server, but it has within this.
const ASKED: SignedDuration = SignedDuration::from_secs(3);

// Arguments of `regent archive`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: Source,
    /// Set the log format. RUST_LOG sets the log level.
    #[arg(long, value_enum, default_value_t = LogFormat::Text, env = "REGENT_LOG_FORMAT")]
    log_format: LogFormat,
    /// Exit when the parent process exits.
    #[arg(long, hide = true)]
    beside: bool,
}

struct Archive {
    config: Config,
    data: PathBuf,
    backup: Backup,
    /// When the store's options were changed last.
    changed: Vec<Option<SystemTime>>,
    _alone: fs::File,
    store: Store,
    agent: Agent,
    serves: Option<PrimaryTasks>,
    /// The backup history of the last round. A restore or a fork changes it.
    last_history: Option<String>,
    /// The agent's last answer. The final upload may come after the agent has exited.
    last_view: Option<ClusterView>,
    source: Source,
    /// When the primary's process was asked how far it is.
    followed: Option<Instant>,
    maker: BaseBackups,
    status: Status,
}

/// The signals that end this process in order.
struct End {
    terminate: Signal,
    interrupt: Signal,
}

/// Why a run is over.
#[derive(PartialEq, Eq)]
enum StopCause {
    /// Nobody wants it any more.
    Ended,
    /// The store's options are others now.
    Changed,
}

/// `regent archive`.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let parent = rustix::process::getppid();
    let orphaned = || args.beside && rustix::process::getppid() != parent;
    logs::start(args.log_format);
    regent_consensus::tls::install_provider();
    // One thread, and a few that read files and compress: memory stays the same.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(8).build()?;
    LocalSet::new().block_on(&runtime, async {
        let mut end = End::listen()?;
        // A container that ends would take the pod's readiness with it; and what is wrong may be mended while this runs.
        let mut home = args.source.is_pod().then(pod::state_dir);
        loop {
            let opened = tokio::select! {
                opened = Archive::open(&args.source) => opened,
                () = end.comes() => return Ok(()),
            };
            match opened {
                Ok(archive) => {
                    home = Some(archive.config.exchange().to_owned());
                    if Box::pin(archive.run(&mut end, &orphaned)).await? == StopCause::Ended {
                        return Ok(());
                    }
                }
                Err(error) => {
                    let Some(home) = &home else { return Err(error) };
                    tracing::error!("{error:#}");
                    status::record_failure(home, &format!("{error:#}")).await;
                    tokio::select! {
                        () = tokio::time::sleep(UNUSABLE) => {}
                        () = end.comes() => return Ok(()),
                    }
                }
            }
        }
    })
}

/// Of the files with the store's options and keys. A Secret is mounted behind a link, which changes with it.
fn last_change(backup: &Backup) -> Vec<Option<SystemTime>> {
    let changed = |path: &PathBuf| {
        let found = fs::metadata(path.join("..data")).or_else(|_| fs::metadata(path));
        found.and_then(|found| found.modified()).ok()
    };
    [&backup.options_file, &backup.key_file].into_iter().flatten().map(changed).collect()
}

/// One process stores the log of a member. It is let go by its end.
async fn alone(directory: &Path) -> anyhow::Result<fs::File> {
    const REMEDY: &str = "the agent's user and this user need a shared directory: set `exchange` in the configuration";
    let path = directory.join("archive.lock");
    fs::create_dir_all(directory).with_context(|| format!("cannot create {}: {REMEDY}", directory.display()))?;
    let file = OpenOptions::new().write(true).create(true).mode(0o660).open(&path);
    let file = file.with_context(|| format!("cannot write {}: {REMEDY}", path.display()))?;
    let mut told = false;
    while flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        if !std::mem::replace(&mut told, true) {
            tracing::warn!(path = %path.display(), "Waiting for another `regent archive` of this member to exit");
        }
        tokio::time::sleep(LOCKED).await;
    }
    Ok(file)
}

// === impl End ===

impl End {
    fn listen() -> std::io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    async fn comes(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

// === impl Archive ===

impl Archive {
    async fn open(source: &Source) -> anyhow::Result<Self> {
        let config = source.load_for_backups()?;
        let missing = || {
            Reason::ConfigInvalid
                .tag(format!("`{source}`: the `backup` section is missing: add `backup: {{ store: \"s3://bucket/path\" }}`"))
        };
        let backup = config.backup.clone().with_context(missing)?;
        let data = config
            .database
            .as_ref()
            .with_context(|| {
                Reason::WrongMember.tag("a witness has no WAL or binlog to archive: `backup.member` makes it a backup host")
            })?
            .data_dir
            .clone();
        let log = if config.engine == EngineKind::Postgres { data.join("pg_wal") } else { data.clone() };
        let changed = last_change(&backup);
        let store = Store::open(&backup.settings());
        if let Err(error) = &store {
            // Otherwise an archiver that cannot start would look like none at all.
            status::record_failure(config.exchange(), &error.to_string()).await;
        }
        let store = store?;
        Ok(Self {
            _alone: alone(config.exchange()).await?,
            agent: Agent::new(config.listen.host, config.listen.api)?,
            maker: BaseBackups::new(source, &backup, &config, &store),
            status: Status::new(config.exchange(), (&data, log), &store).of_member(&config.member.name, backup.interval_s),
            serves: None,
            last_history: None,
            last_view: None,
            source: source.clone(),
            followed: None,
            config,
            data,
            backup,
            changed,
            store,
        })
    }

    async fn run(mut self, end: &mut End, orphaned: impl Fn() -> bool) -> anyhow::Result<StopCause> {
        tracing::info!(store = self.store.url(), "Archiving the WAL or binlog whenever this member is primary");
        let mut over = StopCause::Ended;
        let _restores = restores::Serving::start(&self.source, self.config.exchange());
        let journal = JournalArchive::open(&self.store, &self.config.cluster);
        let journal = tokio::task::spawn_local(crate::journal::keep_archiving(journal, self.config.exchange().to_owned()));
        while !orphaned() {
            // A backup or a restore that is being made has read its own.
            if !self.maker.is_busy() && last_change(&self.backup) != self.changed {
                tracing::info!("Reloading the changed repository options");
                over = StopCause::Changed;
                break;
            }
            // A tenth is left for the upload: the interval is what may be lost.
            let next = Instant::now() + Duration::from_secs(self.backup.interval_s) / 10 * 9;
            let round = async {
                let done = self.round().await;
                self.status.check_permissions(&self.config.cluster);
                self.status.trouble(done.err().map(|error| format!("{error:#}")));
                self.status.write().await;
                self.rest(next).await;
            };
            tokio::select! {
                () = round => {}
                () = end.comes() => break,
            }
        }
        journal.abort();
        self.maker.end();
        if over == StopCause::Ended {
            self.finish().await;
        }
        Ok(over)
    }

    /// Until the next round. What is found out about the store meanwhile is told at once.
    async fn rest(&mut self, next: Instant) {
        // With a long `interval_s`, neither the first contact with the agent nor a failed final upload may wait for it.
        let (has_tail, has_view) = (self.final_position().is_some(), self.last_view.is_some());
        let is_urgent = has_tail || self.serves.as_ref().is_some_and(PrimaryTasks::suspects_fork);
        let retry = if has_view { is_urgent.then_some(TAIL_RETRY) } else { Some(AGENT_RETRY) };
        let next = retry.map_or(next, |pause| next.min(Instant::now() + pause));
        loop {
            let news = async {
                match self.serves.as_mut().and_then(|serves| serves.keeper.as_mut()) {
                    Some(keeper) => keeper.comes().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = sleep_until(next) => return,
                () = shutdown::announced(self.config.exchange()), if !has_tail => return,
                news = news => self.status.look(news),
            }
            self.status.write().await;
        }
    }

    async fn round(&mut self) -> anyhow::Result<()> {
        let asked = Timestamp::now();
        let view = self.look().await;
        if self.upload_tail().await? {
            return Ok(());
        }
        let view = view?;
        if view.cluster_id.is_empty() {
            return Ok(());
        }
        let history = self.history(&view);
        if self.last_history.replace(history.clone()).is_some_and(|before| before != history) {
            self.status.begins_anew();
            self.maker.begins_anew();
            self.serves = None;
        }
        self.status.writes_to(history);
        let me = view.named(&self.config.member.name);
        // Without a lease another server may acknowledge writes by now: nothing can be said of what is complete.
        if me.is_some_and(|me| view.primary == Some(me.id) && me.role == Role::Primary && !me.writable) {
            return Ok(());
        }
        let serving = me.and_then(|me| held(&view, me, asked)).map(|(held, at)| self.serving(&view, view.epoch, held, at));
        self.record_unreported(&view).await;
        if !view.stopped {
            self.maker.tend(&view, me.map(|me| me.id), &mut self.status).await;
        }
        let Some(serving) = serving else {
            self.status.rests();
            self.serves = None;
            self.follow(&view).await;
            return Ok(());
        };
        if let Some(tasks) = &mut self.serves {
            self.status.host_trouble(tasks.host.check(&view).await);
            if fs::remove_file(self.config.exchange().join(backup_status::RESCAN)).is_ok() {
                tasks.rescan();
            }
        }
        self.serve(&view, &serving).await
    }

    async fn look(&mut self) -> anyhow::Result<ClusterView> {
        let view = self.agent.cluster().await?;
        if !view.cluster_id.is_empty() {
            self.last_view = Some(view.clone());
        }
        Ok(view)
    }

    /// Records the drills, dumps and scrubs that failed before they could do so themselves, or were killed.
    async fn record_unreported(&mut self, view: &ClusterView) {
        let place = Place::open(&self.store, &view.name, &self.history(view));
        for (task, why) in [self.maker.dumps.reap(), self.maker.scrubs.reap()].into_iter().flatten() {
            crate::backup::report::record(&place, task, &self.config, Some(&anyhow::Error::msg(why))).await;
        }
        let Some(failed) = self.maker.drills.reap() else { return };
        if place.last_drill().await.ok().flatten().is_none_or(|last| last.at_ms < failed.at_ms) {
            let error = anyhow::anyhow!(failed.error.clone());
            crate::restore::record_failure(&place, Drill { member: self.config.member.name.clone(), ..failed }, &error).await;
        }
    }

    /// A replica keeps of its own log what the store lacks: it may be the next primary.
    async fn follow(&mut self, view: &ClusterView) {
        if self.followed.is_some_and(|at| at.elapsed() < ASKS) {
            return;
        }
        self.followed = Some(Instant::now());
        let primary =
            view.members.iter().find(|member| Some(member.id) == view.primary && member.name != self.config.member.name);
        let Some(Ok(agent)) = primary.map(|primary| Agent::at(&primary.api_address)) else { return };
        let (Ok(told), own) = (agent.backups().await, self.history(view)) else { return };
        if told.history != own
            && fork::is_fork_of(&told.history, fork::root(&own))
            && let Err(error) = backup_history::enter(self.config.exchange(), &told.history)
        {
            tracing::warn!(%error, "Cannot record the primary's new backup history");
        }
        self.status.follow(told);
    }
}

/// What this member holds and since when, if it serves.
fn held(view: &ClusterView, me: &MemberView, asked: Timestamp) -> Option<(Position, Timestamp)> {
    let serves =
        view.primary == Some(me.id) && view.phase == Some(Phase::Serving) && me.role == Role::Primary && me.epoch == view.epoch;
    let held_at = me.held_ms.and_then(clock::instant);
    let asked = held_at.unwrap_or_else(|| asked.checked_sub(ASKED).unwrap_or(asked)).min(asked);
    Some((me.held.clone().filter(|_| serves)?, asked))
}
