//! `regent archive`: archives the primary's WAL or binlog and takes scheduled base backups.
//!
//! It is a separate process, so its failure cannot affect the lease, the agent or the database. It asks the agent which member is
//! primary, since when, and at what position. On the primary it uploads new WAL or binlog data every `interval_s`. On a replica
//! or a backup host it runs `regent backup` on schedule. It reports the backup status to the agent in `backup.json`.

mod agent_requests;
mod backup_attempt;
mod backup_schedule;
mod base_backups;
mod catalog;
mod directory_watch;
mod disposals;
mod drill_schedule;
mod drills;
mod host_monitor;
mod inventory;
mod periodic;
mod primary;
mod problems;
mod process;
mod replica;
mod restores;
mod retention;
mod scan;
mod shutdown;
mod status;
mod tasks;

use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use base_backups::BaseBackups;
pub use base_backups::terminate;
use directory_watch::DirectoryWatch;
use jiff::{SignedDuration, Timestamp};
use primary::PrimaryTasks;
pub use process::ArchiverProcess;
use regent_archive::{Agent, BackupHistory, JournalArchive, PrimaryInfo, Repository, Sampler, Task};
use regent_core::backup::Drill;
use regent_core::message::Role;
use regent_core::state::Phase;
use regent_core::view::{ClusterView, MemberView};
use regent_core::{EngineKind, Position, Reason};
use regent_node::config::source::ConfigSource;
use regent_node::config::{Backup, Config};
use regent_node::logs::LogFormat;
use regent_node::state::{backup_status, unreplayable};
use regent_node::{clock, logs, pod};
use regent_sys::fs::{self, OpenOptions};
use rustix::fs::{FlockOperation, flock};
use status::StatusWriter;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::task::LocalSet;
use tokio::time::{Instant, sleep_until};

const LOCK_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay between attempts to reach an agent that has never answered.
const AGENT_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Delay before retrying the upload of a stopped primary's last commits, or before rechecking a suspected fork.
const FINAL_UPLOAD_RETRY: Duration = Duration::from_secs(5);
/// Delay before the archiver tries again to start with a configuration that was unusable.
const CONFIG_RETRY_DELAY: Duration = Duration::from_secs(15);

/// Assumed age of a WAL or binlog position from an agent of an older release, which does not report when it queried its server.
const MAX_POSITION_AGE: SignedDuration = SignedDuration::from_secs(3);

// Arguments of `regent archive`.
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: ConfigSource,
    /// Set the log format. RUST_LOG sets the log level.
    #[arg(long, value_enum, default_value_t = LogFormat::Text, env = "REGENT_LOG_FORMAT")]
    log_format: LogFormat,
    /// Exit when the parent process exits.
    #[arg(long, hide = true)]
    beside: bool,
    /// Wait until backups are configured, instead of failing.
    #[arg(long, env = "REGENT_WAIT_FOR_BACKUPS")]
    wait: bool,
}

struct Archiver {
    config: Config,
    data_dir: PathBuf,
    backup: Backup,
    /// Modification times of the repository's options file and key file.
    mtimes: Vec<Option<SystemTime>>,
    cluster_values: regent_core::configuration::Values,
    _lock: fs::File,
    store: Repository,
    agent: Agent,
    primary: Option<PrimaryTasks>,
    /// MariaDB's binlog has no exact commit times, and a replica may be promoted between two rounds.
    replica_sampler: Option<Sampler>,
    /// The ID of the backup history that the last round archived to. It changes after a restore, or when a copy of the cluster is
    /// found writing to the same history (a fork).
    last_history: Option<String>,
    /// The agent's last cluster view, kept because the final upload may come after the agent has exited.
    last_view: Option<ClusterView>,
    config_source: ConfigSource,
    requests: DirectoryWatch,
    /// When the primary's backup status was last polled.
    polled_at: Option<Instant>,
    /// The new primary for which this replica uploads.
    waiting_primary: Option<PrimaryInfo>,
    backups: BaseBackups,
    status: StatusWriter,
}

/// The signals that request a clean shutdown.
struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

#[derive(PartialEq, Eq)]
enum StopCause {
    /// A stop signal arrived, or the parent process exited.
    Shutdown,
    /// The backup configuration changed, or a rolling restart has reached this member.
    Reload,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    let parent = rustix::process::getppid();
    let orphaned = || args.beside && rustix::process::getppid() != parent;
    logs::start(args.log_format);
    regent_consensus::tls::install_provider();
    // One thread, plus a bounded pool that reads files and compresses, so that memory use stays constant.
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().max_blocking_threads(8).build()?;
    LocalSet::new().block_on(&runtime, async {
        let mut signals = StopSignals::listen()?;
        if !args.source.is_pod() {
            tokio::task::spawn_local(agent_requests::answer_checks(
                args.source.clone(),
                args.source.load_host_files()?.exchange().to_owned(),
            ));
        }
        // In a pod, errors are retried: exiting would make the pod unready, and the cause may be fixed meanwhile.
        let mut shared_dir = args.source.is_pod().then(pod::state_dir);
        let binary = regent_node::own_binary::path();
        loop {
            let open = async {
                await_configuration(args, &binary, &orphaned).await?;
                Archiver::open(&args.source).await
            };
            let opened = tokio::select! {
                opened = Box::pin(open) => opened,
                () = signals.recv() => return Ok(()),
            };
            match opened {
                Ok(archiver) => {
                    shared_dir = Some(archiver.config.exchange().to_owned());
                    if Box::pin(archiver.run(&mut signals, &orphaned)).await? == StopCause::Shutdown {
                        return Ok(());
                    }
                }
                Err(_) if orphaned() => return Ok(()),
                Err(error) => {
                    let Some(shared_dir) = &shared_dir else { return Err(error) };
                    tracing::error!("{error:#}");
                    status::record_failure(shared_dir, &format!("{error:#}")).await;
                    tokio::select! {
                        () = tokio::time::sleep(CONFIG_RETRY_DELAY) => {}
                        () = signals.recv() => return Ok(()),
                    }
                }
            }
        }
    })
}

/// On a host, idles while backups are off, so that `regentctl config` can turn them on.
async fn await_configuration(args: &Args, binary: &Path, orphaned: impl Fn() -> bool) -> anyhow::Result<()> {
    while !args.source.is_pod() && !orphaned() {
        let config = args.source.load_for_backups()?;
        agent_requests::restart_if_requested(config.exchange(), binary)?;
        if config.backup.is_some() || !(args.wait || args.beside) {
            break;
        }
        // A leftover status would make the agent retain WAL or binlog, and report failing backups.
        let _absent = fs::remove_file(config.exchange().join(backup_status::FILE));
        tokio::time::sleep(agent_requests::POLL_INTERVAL).await;
    }
    Ok(())
}

/// Modification times of the options file and key file. A mounted Secret changes through its `..data` symlink.
fn option_mtimes(backup: &Backup) -> Vec<Option<SystemTime>> {
    let mtime = |path: &PathBuf| {
        let meta = fs::metadata(path.join("..data")).or_else(|_| fs::metadata(path));
        meta.and_then(|meta| meta.modified()).ok()
    };
    [&backup.options_file, &backup.key_file].into_iter().flatten().map(mtime).collect()
}

/// Takes the lock that allows one archiver per member. It is released when the process exits.
async fn lock_archiver(directory: &Path) -> anyhow::Result<fs::File> {
    const REMEDY: &str = "the agent's user and this user need a shared directory: set `exchange` in the configuration";
    let path = directory.join("archive.lock");
    fs::create_dir_all(directory).with_context(|| format!("cannot create {}: {REMEDY}", directory.display()))?;
    let file = OpenOptions::new().write(true).create(true).mode(0o660).open(&path);
    let file = file.with_context(|| format!("cannot write {}: {REMEDY}", path.display()))?;
    let mut warned = false;
    while flock(&file, FlockOperation::NonBlockingLockExclusive).is_err() {
        if !std::mem::replace(&mut warned, true) {
            tracing::warn!(path = %path.display(), "Waiting for another `regent archive` of this member to exit");
        }
        tokio::time::sleep(LOCK_RETRY_DELAY).await;
    }
    Ok(file)
}

impl StopSignals {
    fn listen() -> std::io::Result<Self> {
        Ok(Self { terminate: signal(SignalKind::terminate())?, interrupt: signal(SignalKind::interrupt())? })
    }

    async fn recv(&mut self) {
        tokio::select! {
            _ = self.terminate.recv() => {}
            _ = self.interrupt.recv() => {}
        }
    }
}

impl Archiver {
    async fn open(source: &ConfigSource) -> anyhow::Result<Self> {
        // Read first, so that a change in between causes another reload.
        let cluster_values = agent_requests::cluster_values(source.load_host_files()?.exchange());
        let config = source.load_for_backups()?;
        let missing = || {
            Reason::ConfigInvalid.tag(format!(
                "`{source}`: the `backup` section is missing: add `backup: {{ store: \"s3://bucket/path\" }}`, or pass --wait"
            ))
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
        let log_dir = if config.engine == EngineKind::Postgres { data.join("pg_wal") } else { data.clone() };
        let mtimes = option_mtimes(&backup);
        let store = Repository::open(&backup.settings());
        if let Err(error) = &store {
            // Report the failure, or an archiver that cannot start would look as if none were configured.
            status::record_failure(config.exchange(), &error.to_string()).await;
        }
        let store = store?;
        Ok(Self {
            _lock: lock_archiver(config.exchange()).await?,
            agent: Agent::new(config.listen.host, config.listen.api)?,
            backups: BaseBackups::new(source, &backup, &config, &store),
            status: StatusWriter::new(config.exchange(), (&data, log_dir), &store)
                .with_member(&config.member.name, backup.interval_s),
            primary: None,
            replica_sampler: None,
            last_history: None,
            last_view: None,
            config_source: source.clone(),
            requests: DirectoryWatch::of(config.exchange()),
            polled_at: None,
            waiting_primary: None,
            config,
            data_dir: data,
            backup,
            mtimes,
            cluster_values,
            store,
        })
    }

    async fn run(mut self, signals: &mut StopSignals, orphaned: impl Fn() -> bool) -> anyhow::Result<StopCause> {
        tracing::info!(store = self.store.url(), "Archiving the WAL or binlog whenever this member is primary");
        let mut cause = StopCause::Shutdown;
        self.backups.resume(&mut self.status);
        let _restores = restores::RestoreWorker::start(&self.config_source, self.config.exchange());
        let tasks = tasks::TaskServer::start(&self.config_source, self.config.exchange());
        let journal = JournalArchive::open(&self.store, &self.config.cluster);
        let journal = tokio::task::spawn_local(crate::journal::keep_archiving(journal, self.config.exchange().to_owned()));
        while !orphaned() {
            // Reload only when idle. A running backup or restore has loaded its own copy of the options.
            if !self.backups.is_busy() && !tasks.is_busy() && self.is_outdated() {
                tracing::info!("Reloading the changed repository options");
                cause = StopCause::Reload;
                break;
            }
            // Start the next round after 90% of the interval. The interval is the recovery point objective (RPO), so the upload
            // must finish within the remaining 10%.
            let next = Instant::now() + Duration::from_secs(self.backup.interval_s) / 10 * 9;
            let round = async {
                self.status.start_permission_check(&self.config.cluster);
                let result = self.round().await;
                self.status.collect_permission_check();
                self.status.set_archiving_error(result.err().map(|error| format!("{error:#}")));
                self.status.write().await;
                self.idle_until(next).await;
            };
            tokio::select! {
                () = round => {}
                () = signals.recv() => break,
            }
        }
        journal.abort();
        self.backups.stop();
        if cause == StopCause::Shutdown {
            self.finish().await;
        }
        Ok(cause)
    }

    fn is_outdated(&self) -> bool {
        let exchange = self.config.exchange();
        option_mtimes(&self.backup) != self.mtimes
            || agent_requests::cluster_values(exchange) != self.cluster_values
            || agent_requests::is_restart_requested(exchange)
    }

    /// Sleeps until the next round. Retention reports that arrive meanwhile are published at once.
    async fn idle_until(&mut self, next: Instant) {
        // `interval_s` may be long, so wake earlier to retry the first contact with the agent or a failed final upload.
        let (has_final_position, has_view) = (self.final_position().is_some(), self.last_view.is_some());
        let is_urgent = has_final_position || self.primary.as_ref().is_some_and(PrimaryTasks::suspects_fork);
        let retry = if has_view { is_urgent.then_some(FINAL_UPLOAD_RETRY) } else { Some(AGENT_RETRY_DELAY) };
        let next = retry.map_or(next, |pause| next.min(Instant::now() + pause));
        loop {
            let report = async {
                match self.primary.as_mut().and_then(|tasks| tasks.retention.as_mut()) {
                    Some(retention) => retention.next_report().await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                // The requester takes any later round for its own.
                biased;
                () = agent_requests::await_upload_request(&self.requests, self.config.exchange()) => {
                    return self.primary.iter_mut().for_each(|tasks| tasks.shipper.store_even_if_idle());
                }
                () = sleep_until(next) => return,
                () = shutdown::await_final_position(self.config.exchange()), if !has_final_position => return,
                report = report => self.status.apply_report(report),
            }
            self.status.write().await;
        }
    }

    /// Runs one iteration of the main loop: polls the agent, starts the backup tasks that are due, and, on the primary, uploads
    /// new WAL or binlog.
    async fn round(&mut self) -> anyhow::Result<()> {
        let polled_at = Timestamp::now();
        let view = self.fetch_view().await;
        if self.upload_last_commits().await? {
            return Ok(());
        }
        let view = view?;
        if view.cluster_id.is_empty() {
            return Ok(());
        }
        let history = self.history_id(&view);
        if self.last_history.replace(history.clone()).is_some_and(|before| before != history) {
            self.status.reset();
            self.backups.reset(&mut self.status);
            self.primary = None;
        }
        self.status.set_history(history);
        let me = view.named(&self.config.member.name);
        // Skip the round if this primary has no lease. Another server may be acknowledging writes, so this archiver must not
        // declare the archive complete.
        if me.is_some_and(|me| view.primary == Some(me.id) && me.role == Role::Primary && !me.writable) {
            return Ok(());
        }
        let primary = me
            .and_then(|me| primary_position(&view, me, polled_at))
            .map(|(position, at)| self.primary_info(&view, view.epoch, position, at));
        if primary.is_none() && self.config.engine == EngineKind::Mariadb {
            // Each round starts anew, because only the writes since the last one can follow a promotion.
            self.replica_sampler = Some(Sampler::start(&self.data_dir).context("cannot watch the binlog")?);
        }
        self.record_unreported_failures(&view).await;
        self.record_unreplayable(&view).await;
        if !view.stopped {
            self.backups.tick(&view, me.map(|me| me.id), &mut self.status).await;
        }
        let Some(primary) = primary else {
            self.status.set_replica();
            self.primary = None;
            self.poll_primary(&view).await;
            return Ok(());
        };
        if let Some(tasks) = &mut self.primary {
            self.status.set_host_problem(tasks.backup_host_monitor.check(&view).await);
            if fs::remove_file(self.config.exchange().join(backup_status::RESCAN_FILE)).is_ok() {
                tasks.rescan();
            }
        }
        self.primary_round(&view, &primary).await
    }

    async fn fetch_view(&mut self) -> anyhow::Result<ClusterView> {
        let view = self.agent.cluster().await?;
        if !view.cluster_id.is_empty() {
            self.last_view = Some(view.clone());
        }
        Ok(view)
    }

    /// Records the failure of restore drills, dumps and scrubs (repository integrity checks) whose process could not record it,
    /// for example because it was killed.
    async fn record_unreported_failures(&mut self, view: &ClusterView) {
        let history = BackupHistory::open(&self.store, &view.name, &self.history_id(view));
        let backup = self.backups.unrecorded_failure.take().map(|reason| (Task::Backup, reason));
        for (task, reason) in [backup, self.backups.dumps.reap(), self.backups.scrubs.reap()].into_iter().flatten() {
            crate::backup::report::record_outcome(&history, task, &self.config, Some(&anyhow::Error::msg(reason))).await;
        }
        let Some(failed) = self.backups.drills.reap() else { return };
        if history.last_drill().await.ok().flatten().is_none_or(|last| last.at_ms < failed.at_ms) {
            let error = anyhow::anyhow!(failed.error.clone());
            crate::restore::record_failure(&history, Drill { member: self.config.member.name.clone(), ..failed }, &error).await;
        }
    }

    /// Stores the agent's report of a transaction that stopped this replica's applier. After an error the next round tries again.
    async fn record_unreplayable(&self, view: &ClusterView) {
        let Some((history, record)) = unreplayable::pending(self.config.exchange()) else { return };
        let store = async {
            if history == self.history_id(view) {
                BackupHistory::open(&self.store, &view.name, &history).record_unreplayable(&record).await?;
            }
            anyhow::Ok(unreplayable::clear(self.config.exchange())?)
        };
        if let Err(error) = store.await {
            tracing::warn!(%error, "Cannot record that transaction {} cannot be replayed", record.transaction);
        }
    }
}

/// This member's position and when it was read, if it is the serving primary.
fn primary_position(view: &ClusterView, me: &MemberView, polled_at: Timestamp) -> Option<(Position, Timestamp)> {
    let is_primary =
        view.primary == Some(me.id) && view.phase == Some(Phase::Serving) && me.role == Role::Primary && me.epoch == view.epoch;
    let read_at = me.held_ms.and_then(clock::from_unix_ms);
    let polled_at = read_at.unwrap_or_else(|| polled_at.checked_sub(MAX_POSITION_AGE).unwrap_or(polled_at)).min(polled_at);
    Some((me.held.clone().filter(|_| is_primary)?, polled_at))
}
