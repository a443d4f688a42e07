//! Replays archived WAL or binlog on a temporary server up to the recovery target, and verifies the position reached.

mod watch;

use std::pin::pin;
use std::time::Duration;

use anyhow::{anyhow, bail};
use regent_archive::restore::check_position;
use regent_archive::{Log, Progress, replay as log_files};
use regent_core::{EngineKind, Position};
use regent_engine::temporary::Handover;
use regent_engine::{EngineError, Fault, PasswordReset, Secret, Status, TemporaryOps};
use regent_node::server::temporary::TemporaryServer;
use regent_supervisor::protocol::{Rpc, RpcReply};
use tokio::time::{Instant, sleep};
use watch::{ReplayMonitor, ReplayState, STALL_TIMEOUT};

use crate::progress::ProgressReport;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for finishing the replay and for the handover. It is long because a promotion may include a checkpoint.
const FINISH_TIMEOUT: Duration = Duration::from_secs(3600);
const REPLAY_TIMEOUT: Duration = Duration::from_secs(30 * 24 * 3600);
/// Several starts may be needed, because each failed start reveals only one parameter that is too low for recovery.
const MAX_STARTS: usize = 8;
/// MySQL and MariaDB: overrides the fast replay settings, so that every applied transaction is durable.
const DURABLE_ARGS: [&str; 2] = ["--sync-binlog=1", "--innodb-flush-log-at-trx-commit=1"];
/// MySQL: lets independent transactions commit out of order, which saves a third of the work. Used only with
/// [`OnInterrupt::Restart`], where only the final state matters.
const UNORDERED_COMMITS: &str = "--replica-preserve-commit-order=OFF";

/// What happens after an interrupted replay.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnInterrupt {
    /// The data is discarded.
    Restart,
    /// The replay continues from the server's position.
    Resume,
}

/// The outcome of a restore.
pub(super) struct Restored {
    pub(super) position: Position,
    /// What the operator must know about the data.
    pub(super) notes: Vec<String>,
    pub(super) download: Duration,
}

impl Restored {
    /// Prints the notes, and returns the position.
    pub(super) fn print_notes(self) -> Position {
        self.notes.iter().for_each(|note| println!("Note: {note}"));
        self.position
    }
}

/// Replays `log` on data at position `base`, and stops the server. The data then has the current passwords and no state of the
/// cluster that was backed up. PostgreSQL continues on a timeline above `above_timeline`.
///
/// # Errors
/// The replay failed or missed the target. The data is then unusable.
pub(super) async fn run(
    server: &TemporaryServer,
    base: &Position,
    log: &Log,
    (password, above_timeline): (&Secret, u32),
    (mode, handover): (OnInterrupt, &Handover),
) -> anyhow::Result<Restored> {
    let target = &log.reaches;
    let Some(ops) = server.engine().temporary_server_ops() else {
        bail!("restores of {} are not supported yet", server.engine().kind())
    };
    if log.is_coarse {
        eprintln!("Warning: no commit times were recorded around the target. MariaDB's own timestamps decide, in whole seconds.");
    }
    let position = if log.files.is_empty() && !matches!(target, Position::Postgres(_)) {
        // Nothing to replay: the server starts only to set the passwords.
        start_server(server, server.engine().password_reset_start(password), mode).await?.position
    } else {
        replay_to_target(server, ops, (base, target), password, mode).await?
    };
    check_position(target, &position).map_err(|missing| anyhow!("the restore failed: {missing}"))?;
    let mut end = target.clone();
    if let Position::Postgres(wal) = &mut end {
        wal.timeline = wal.timeline.max(above_timeline);
    }
    ops.finish_replay(server.host(), &end, FINISH_TIMEOUT).await?;
    let notes = ops.hand_over(handover, FINISH_TIMEOUT).await?;
    server.stop().await?;
    Ok(Restored { position, notes, download: Duration::ZERO })
}

async fn replay_to_target(
    server: &TemporaryServer,
    ops: &dyn TemporaryOps,
    range: (&Position, &Position),
    password: &Secret,
    mode: OnInterrupt,
) -> anyhow::Result<Position> {
    let mut attempt = 0;
    loop {
        attempt += 1;
        server.engine().prepare_start(server.host()).await?;
        let PasswordReset { start, after } = server.engine().password_reset_start(password);
        let previous = start.clone();
        let mut start = ops.configure_replay(start, range.1);
        match (mode, server.engine().kind()) {
            (OnInterrupt::Resume, EngineKind::Mysql | EngineKind::Mariadb) => start.args.extend(DURABLE_ARGS.map(str::to_owned)),
            (OnInterrupt::Restart, EngineKind::Mysql) => start.args.push(UNORDERED_COMMITS.to_owned()),
            _ => {}
        }
        let started = start_server(server, PasswordReset { start, after }, mode).await;
        let result = match started {
            Ok(_) => await_replay(server, ops, range).await,
            Err(error) => Err(error),
        };
        match result {
            Ok(position) => return Ok(position),
            // Retry if the server exited or paused because a parameter is too low for recovery. The engine then raises that
            // parameter, which shows as a changed start request.
            Err(error) if attempt < MAX_STARTS && server.engine().password_reset_start(password).start != previous => {
                tracing::info!(%error, "Restarting the temporary server with the parameters that recovery requires");
                server.stop().await?;
            }
            Err(error) => return Err(error.into()),
        }
    }
}

/// Starts the server. A streamed backup of a MariaDB replica may hold transactions that parallel appliers had prepared, which
/// prevent a start (MDEV-36025). Those transactions come after the backup's position, so roll them back and retry. Users' XA
/// transactions stay.
async fn start_server(server: &TemporaryServer, reset: PasswordReset, mode: OnInterrupt) -> Result<Status, EngineError> {
    const OPTION: &str = "--tc-heuristic-recover";
    let started = server.start_with_password_reset(reset.clone()).await;
    if started.is_err()
        && (mode, server.engine().kind()) == (OnInterrupt::Restart, EngineKind::Mariadb)
        && let Ok(RpcReply::Hello(hello)) = server.host().call_supervisor(Rpc::hello(), REQUEST_TIMEOUT).await
        && hello.last_exit.is_some_and(|exit| exit.tail.contains(OPTION))
    {
        eprintln!("Rolling back transactions that the replica had not committed at the end of the backup.");
        let mut rollback = reset.clone();
        rollback.start.args.push(format!("{OPTION}=ROLLBACK"));
        let _always_exits = server.start_with_password_reset(rollback).await;
        return server.start_with_password_reset(reset).await;
    }
    started
}

/// Waits until the server has applied everything.
async fn await_replay(
    server: &TemporaryServer,
    ops: &dyn TemporaryOps,
    (from, to): (&Position, &Position),
) -> Result<Position, EngineError> {
    let progress = ProgressReport::new("applying the WAL or binlog");
    let total = to.amount().saturating_sub(from.amount());
    let (mut watch, started, mut log_sent) = (ReplayMonitor::default(), Instant::now(), false);
    let mut send_log = pin!(ops.begin(REPLAY_TIMEOUT));
    loop {
        let sample = ops.replay_progress(server.host(), REQUEST_TIMEOUT).await?;
        match watch.observe(&sample, to, log_sent, started.elapsed()) {
            ReplayState::Running => {}
            ReplayState::Ended => {
                progress.done(&format!("up to {}", sample.position));
                return Ok(sample.position);
            }
            ReplayState::Stalled => {
                let detail = format!("the server has made no progress for {} min", STALL_TIMEOUT.as_secs() / 60);
                return Err(EngineError::new("replay the WAL or binlog", Fault::Timeout, detail));
            }
        }
        progress.update_replay(Progress { done: sample.position.amount().saturating_sub(from.amount()), total }, to);
        server.check_running()?;
        tokio::select! {
            done = &mut send_log, if !log_sent => {
                done?;
                log_sent = true;
            }
            () = sleep(POLL_INTERVAL) => {}
        }
    }
}

/// Moves the files of `log` into `data`. Returns which scheduled events the binlog enables or disables. [`run`] applies those
/// states after the replay.
pub(super) async fn install_log(log: &Log, data: &std::path::Path) -> anyhow::Result<Handover> {
    let (data, log) = (data.to_owned(), log.clone());
    let installed = tokio::task::spawn_blocking(move || {
        log_files::remove_identity(&data)?;
        let handover = log_files::prepare(&log, &data)?;
        log_files::inherit_owner(&data).map(|()| handover)
    });
    Ok(installed.await??)
}
