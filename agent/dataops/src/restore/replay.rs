//! Replays archived WAL or binlog on a temporary server up to the recovery target, and verifies the position reached.

mod memory_tables;
mod watch;

use std::pin::pin;
use std::time::Duration;

use anyhow::{anyhow, bail};
use memory_tables::MemoryTables;
use regent_archive::restore::check_position;
use regent_archive::{Log, Progress, replay as log_files};
use regent_core::{EngineKind, Position};
use regent_engine::temporary::Handover;
use regent_engine::{EngineError, FailedTransaction, Fault, PasswordReset, Secret, Status, TemporaryOps};
use regent_node::server::temporary::TemporaryServer;
use tokio::time::{Instant, sleep};
use watch::{ReplayMonitor, ReplayState, STALL_TIMEOUT};

use super::logins::{Accounts, CarriedOver};
use super::unreplayable::{ReplayStopped, skip_warning};
use crate::copy_start::{exit_output, start_copy};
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

/// A password that no user account is configured with, so that only Regent's own accounts are reset.
const NO_ACCOUNT: &str = "\0";

/// What happens after an interrupted replay.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum OnInterrupt {
    /// The data is discarded.
    Restart,
    /// The replay continues from the server's position.
    Resume,
}

/// One replay of `log` on data at position `base`.
pub(super) struct Replay<'a> {
    pub(super) base: &'a Position,
    pub(super) log: &'a Log,
    pub(super) on_interrupt: OnInterrupt,
    /// The password that the application's account gets.
    pub(super) password: &'a Secret,
    /// `false` for a copy that is only read.
    pub(super) will_serve: bool,
    pub(super) accounts: &'a Accounts,
    /// PostgreSQL continues on a timeline above this one.
    pub(super) above_timeline: u32,
    /// The transactions that are left out if they fail.
    pub(super) skippable: &'a [String],
    pub(super) handover: &'a Handover,
}

/// The outcome of a restore.
pub(super) struct Restored {
    pub(super) position: Position,
    /// The transactions that were left out.
    pub(super) skipped: Vec<FailedTransaction>,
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

impl Replay<'_> {
    /// Replays the log, and stops the server. The data then has the current passwords and no state of the cluster that was backed
    /// up.
    ///
    /// # Errors
    /// The replay failed or missed the target. The data is then unusable. [`ReplayStopped`] names the transaction at fault.
    pub(super) async fn run(&self, server: &TemporaryServer) -> anyhow::Result<Restored> {
        let (target, mut skipped) = (&self.log.reaches, Vec::new());
        let Some(ops) = server.engine().temporary_server_ops() else {
            bail!("restores of {} are not supported yet", server.engine().kind())
        };
        if self.log.is_coarse {
            eprintln!("Warning: {}", super::plan::COARSE_WARNING);
        }
        let position = if self.log.files.is_empty() && !matches!(target, Position::Postgres(_)) {
            // Nothing to replay: the server starts only to set the passwords.
            self.start_server(server, server.engine().restored_data_start(self.password)).await?.position
        } else {
            self.replay_with_skips(server, ops, &mut skipped).await?
        };
        check_position(target, &position).map_err(|missing| anyhow!("the restore failed: {missing}"))?;
        let mut end = target.clone();
        if let Position::Postgres(wal) = &mut end {
            wal.timeline = wal.timeline.max(self.above_timeline);
        }
        ops.finish_replay(server.host(), &end, FINISH_TIMEOUT).await?;
        let notes = self.hand_over(server, ops).await?;
        Ok(Restored { position, skipped, notes, download: Duration::ZERO })
    }

    /// Brings the accounts up to date, and stops the server. Returns the notes for the operator.
    async fn hand_over(&self, server: &TemporaryServer, ops: &dyn TemporaryOps) -> anyhow::Result<Vec<String>> {
        let CarriedOver { is_complete, mut notes } = self.accounts.apply(server.engine().user_accounts()).await?;
        let password = if is_complete { Secret::new(NO_ACCOUNT) } else { self.password.clone() };
        notes.extend(ops.hand_over(self.handover, FINISH_TIMEOUT).await?);
        let must_reset = self.may_have_replaced_passwords(server).await;
        server.stop().await?;
        if must_reset {
            server.engine().prepare_start(server.host()).await?;
            let status = server.start_with_password_reset(server.engine().restored_data_start(&password)).await?;
            check_position(&self.log.reaches, &status.position).map_err(|missing| anyhow!("the restore failed: {missing}"))?;
            server.stop().await?;
        }
        Ok(notes)
    }

    /// MySQL and MariaDB reset the passwords when they start, so a change in the replayed binlog overrides that.
    async fn may_have_replaced_passwords(&self, server: &TemporaryServer) -> bool {
        if server.engine().kind() == EngineKind::Postgres || self.log.files.is_empty() {
            return false;
        }
        let passwords = server.engine().password_rotation();
        let [admin, _] = passwords.current_passwords();
        self.will_serve || passwords.accepts_admin_password(admin.reveal(), REQUEST_TIMEOUT).await != Ok(true)
    }

    async fn replay_with_skips(
        &self,
        server: &TemporaryServer,
        ops: &dyn TemporaryOps,
        skipped: &mut Vec<FailedTransaction>,
    ) -> anyhow::Result<Position> {
        let (engine, mut in_base, mut checks_rows) = (server.engine().kind(), MemoryTables::default(), true);
        let mut result = self.start_and_replay(server, ops, &mut in_base).await;
        // The checks end once and each transaction is skipped once, so the loop ends.
        while let Err(error) = result {
            let Some(failed) = failed_transaction(server).await else { return Err(error.into()) };
            // A renamed table is only in the present list, and a converted one only in the first.
            let warning = in_base.conflict_warning(&failed).or(list_memory_tables(ops).await?.conflict_warning(&failed));
            if let Some(warning) = warning.filter(|_| std::mem::take(&mut checks_rows)) {
                ops.ignore_row_conflicts(REQUEST_TIMEOUT).await?;
                println!("{warning}");
            } else if engine != EngineKind::Postgres && self.skippable.contains(&failed.id) && !skipped.contains(&failed) {
                ops.skip_transaction(&failed.id, REQUEST_TIMEOUT).await?;
                println!("{}", skip_warning(&failed));
                skipped.push(failed);
            } else {
                bail!(ReplayStopped { failed, engine, follows_skip: !skipped.is_empty() });
            }
            result = await_replay(server, ops, (self.base, &self.log.reaches)).await;
        }
        if !in_base.0.is_empty() {
            in_base.conversion_warnings(&list_memory_tables(ops).await?).iter().for_each(|warning| println!("{warning}"));
        }
        Ok(result?)
    }

    /// Sets `in_base` to the MEMORY tables from before the replay.
    async fn start_and_replay(
        &self,
        server: &TemporaryServer,
        ops: &dyn TemporaryOps,
        in_base: &mut MemoryTables,
    ) -> Result<Position, EngineError> {
        let (engine, mut attempt) = (server.engine(), 0);
        loop {
            attempt += 1;
            engine.prepare_start(server.host()).await?;
            let previous = engine.start_request();
            let PasswordReset { start, after } = engine.restored_data_start(self.password);
            let mut start = ops.configure_replay(start, &self.log.reaches);
            match (self.on_interrupt, engine.kind()) {
                (OnInterrupt::Resume, EngineKind::Mysql | EngineKind::Mariadb) => {
                    start.args.extend(DURABLE_ARGS.map(str::to_owned))
                }
                // To go on after a skip, the applier must have stopped without gaps.
                (OnInterrupt::Restart, EngineKind::Mysql) if self.skippable.is_empty() => {
                    start.args.push(UNORDERED_COMMITS.to_owned())
                }
                _ => {}
            }
            let result = match self.start_server(server, PasswordReset { start, after }).await {
                Ok(_) => {
                    *in_base = list_memory_tables(ops).await?;
                    await_replay(server, ops, (self.base, &self.log.reaches)).await
                }
                Err(error) => Err(error),
            };
            match result {
                // Retry if the server exited or paused because a parameter is too low for recovery. The engine then raises that
                // parameter, which shows as a changed start request.
                Err(error) if attempt < MAX_STARTS && engine.start_request() != previous => {
                    tracing::info!(%error, "Restarting the temporary server with the parameters that recovery requires");
                    server.stop().await?;
                }
                result => return result,
            }
        }
    }

    async fn start_server(&self, server: &TemporaryServer, reset: PasswordReset) -> Result<Status, EngineError> {
        let start = || server.start_with_password_reset(reset.clone());
        match self.on_interrupt {
            OnInterrupt::Restart => start_copy(server, start).await,
            OnInterrupt::Resume => start().await,
        }
    }
}

async fn list_memory_tables(ops: &dyn TemporaryOps) -> Result<MemoryTables, EngineError> {
    ops.memory_tables(FINISH_TIMEOUT).await.map(MemoryTables)
}

/// The transaction at which a failed replay has stopped, if the transaction is at fault.
async fn failed_transaction(server: &TemporaryServer) -> Option<FailedTransaction> {
    match server.engine().binlog_replication() {
        Some(binlog) => binlog.failed_transaction(REQUEST_TIMEOUT).await.ok().flatten(),
        None => FailedTransaction::from_postgres_output(&exit_output(server).await),
    }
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

/// Moves the files of `log` into `data`. Returns which scheduled events the binlog enables or disables. [`Replay::run`]
/// applies those states after the replay.
pub(super) async fn install_log(log: &Log, data: &std::path::Path) -> anyhow::Result<Handover> {
    let (data, log) = (data.to_owned(), log.clone());
    let installed = tokio::task::spawn_blocking(move || {
        log_files::remove_identity(&data)?;
        let handover = log_files::prepare(&log, &data)?;
        log_files::inherit_owner(&data).map(|()| handover)
    });
    Ok(installed.await??)
}
