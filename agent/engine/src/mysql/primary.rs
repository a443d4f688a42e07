//! Promotion, demotion and fencing.

use std::sync::{MutexGuard, PoisonError};
use std::time::Duration;

use regent_core::Position;
use tokio::time::Instant;

use super::state::{State, parse_gtids};
use super::{Mysql, accounts, by_position, xa};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Session, SessionGuard, SqlError, literal, timeout_seconds};
use crate::types::{Demoted, SyncRule};

/// How long a fence waits for the control connection before it opens one of its own.
const CONTROL_TIMEOUT: Duration = Duration::from_millis(100);

/// Waits end this long before the deadline, so that the server's reply still arrives in time.
const TIME_RESERVE: Duration = Duration::from_millis(300);

/// Timeout for creating the other members' accounts, which a backup's lock may block.
const ACCOUNTS_TIMEOUT: Duration = Duration::from_secs(1);

/// The replicas need several times as long to connect as the promotion's own flushes take.
const CLEANUP_DELAY_FACTOR: u32 = 20;

const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// The connection for a fence: the control connection, or a new one if that is busy.
enum FenceSession<'a> {
    Control(SessionGuard<'a>),
    Dedicated(Box<Session>),
}

/// Kills an applier that waits for the rest of a transaction that will never arrive.
///
/// A primary that dies while sending leaves a partial transaction in the relay log. STOP REPLICA would wait a minute for the rest
/// (`SLAVE_WAIT_GROUP_DONE` in the server's source), even with a KILL pending, so this waits until the applier has exited. The
/// partial transaction was never acknowledged, and is rolled back as in a restart.
pub(super) async fn abort_partial_trx(session: &mut Session, call: &Call) -> Result<(), EngineError> {
    let query = "SELECT t.PROCESSLIST_ID AS applier, c.PROCESSING_TRANSACTION AS torn \
         FROM performance_schema.replication_applier_status_by_coordinator c \
         JOIN performance_schema.threads t ON t.THREAD_ID = c.THREAD_ID WHERE c.CHANNEL_NAME = ''";
    let row = session.row(call, query).await?.unwrap_or_default();
    let (Some(id), false) = (row.number("applier"), row.text("torn").is_empty()) else { return Ok(()) };
    tracing::info!(transaction = row.text("torn"), "rolled back a partly received transaction");
    session.run(call, &format!("KILL {id}")).await?;
    while session.row(call, query).await?.is_some_and(|row| row.number("applier") == Some(id)) {
        if call.remaining() < TIME_RESERVE {
            return Err(call.error(Fault::Timeout, "the applier of a partly received transaction did not stop"));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

impl Mysql {
    /// See [`crate::traits::Replication::promote`].
    ///
    /// ```text
    ///   stop receiving ─► all applied ─► stop applying ─► semi-sync ON ─► writes ON ─► admit clients ─► unlogged write
    /// ```
    pub(super) async fn become_writable(&self, rule: &SyncRule, call: &Call) -> Result<(), EngineError> {
        let mut session = self.control(call).await?;
        let mut state = State::stop_receiver_and_read(&mut session, call).await?;
        if state.is_by_position() {
            if let Some(reason) = state.promotion_blocker() {
                return Err(call.error(Fault::Refused, reason));
            }
            // A member that was selected for promotion has applied everything it received.
            by_position::convert_to_gtids(&mut session, call).await?;
            state.channel = None;
        }
        if state.channel.is_some() {
            self.drain_relay_log(&mut state, &mut session, call).await?;
            abort_partial_trx(&mut session, call).await?;
        }
        let started = Instant::now();
        // One round trip. A batch ends at its first failure, so writes are never enabled before semi-sync is configured.
        let stop = if state.channel.is_some() { "STOP REPLICA; " } else { "" };
        let sql = format!(
            "{stop}SET GLOBAL rpl_semi_sync_replica_enabled = OFF; {}; SET GLOBAL read_only = OFF; SET GLOBAL offline_mode = OFF; {}; \
             SELECT @@GLOBAL.read_only + @@GLOBAL.super_read_only + @@GLOBAL.offline_mode AS closed",
            sync_rule_sql(rule),
            xa::admit_clients_sql(&self.admin.live.started())
        );
        let rows = session.rows(call, &sql).await?;
        if rows.last().and_then(|row| row.number("closed")) != Some(0) {
            return Err(call.error(Fault::Server, "the server still blocks writes after they were enabled"));
        }
        *self.stale_channel() = state.channel.is_some().then(|| Instant::now() + started.elapsed() * CLEANUP_DELAY_FACTOR);
        let mut unlogged = self.unlogged.lock(call).await?;
        unlogged.run(call, accounts::PROBE).await?;
        // Only warn: the promotion has succeeded, and a missing account is created again when its member is admitted as a replica.
        if let Err(error) = self.create_missing_accounts(rule, &mut unlogged, &call.within(ACCOUNTS_TIMEOUT)).await {
            tracing::warn!(%error, "accounts of other members are still missing");
        }
        Ok(())
    }

    pub(super) fn stale_channel(&self) -> MutexGuard<'_, Option<Instant>> {
        self.stale_channel.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until all complete transactions in the relay log are applied. Starts the applier if a restart left it stopped.
    async fn drain_relay_log(&self, state: &mut State, session: &mut Session, call: &Call) -> Result<(), EngineError> {
        let Some(channel) = &state.channel else { return Ok(()) };
        if channel.is_drained(&state.executed) {
            return Ok(());
        }
        if let Some(reason) = state.promotion_blocker() {
            return Err(call.error(Fault::Refused, reason));
        }
        let received = literal(&channel.received.to_string());
        let wait = timeout_seconds(call.remaining().saturating_sub(TIME_RESERVE));
        let start = if channel.applier_on { "" } else { "START REPLICA SQL_THREAD; " };
        let sql = format!("{start}SELECT WAIT_FOR_EXECUTED_GTID_SET({received}, {wait}) AS late");
        match session.row(call, &sql).await?.and_then(|row| row.number("late")) {
            Some(0) => Ok(()),
            _ => Err(call.error(Fault::Refused, "the relay log was not applied in time; writes were not enabled")),
        }
    }

    /// Creates the accounts of members that joined after this server was cloned, because the agent could not create them while
    /// the server was read-only. The locked account of an excluded member stays locked.
    async fn create_missing_accounts(&self, rule: &SyncRule, unlogged: &mut Session, call: &Call) -> Result<(), EngineError> {
        let mut wanted = self.members.lock().map(|members| members.clone()).unwrap_or_default();
        wanted.extend(rule.others.iter().copied());
        wanted.remove(&self.config.member);
        let names =
            unlogged.rows(call, "SELECT user AS name FROM mysql.user WHERE user LIKE 'regent\\_m%' AND host = '%'").await?;
        for member in wanted {
            let name = crate::config::replication_account(member);
            if !names.iter().any(|row| row.text("name") == name) {
                unlogged.run(call, &accounts::member_sql(member, &self.config.replication_password).join("; ")).await?;
            }
        }
        Ok(())
    }

    /// See [`crate::traits::Replication::demote`]. It avoids `offline_mode`, which would disconnect the replicas.
    pub(super) async fn stop_writes(&self, call: &Call) -> Result<Demoted, EngineError> {
        let mut session = self.control(call).await?;
        let wait = call.remaining().saturating_sub(TIME_RESERVE).as_secs().max(1);
        let read_only = format!("SET SESSION lock_wait_timeout = {wait}; SET GLOBAL super_read_only = ON");
        if let Err(failed) = session.run(call, &read_only).await {
            return Err(self.abort_demotion(failed, &mut session, call).await);
        }
        xa::disconnect_clients(&mut session, call, &self.admin.live.started()).await?;
        let sql =
            "SET SESSION lock_wait_timeout = 2; SELECT @@GLOBAL.super_read_only AS fenced, @@GLOBAL.gtid_executed AS executed";
        let row = session.row(call, sql).await?.unwrap_or_default();
        if !row.flag("fenced") {
            return Err(call.error(Fault::Server, "the server is still writable after super_read_only"));
        }
        Ok(Demoted::Fenced(Position::Mysql(parse_gtids(row.text("executed"), call)?)))
    }

    /// Enables writes again after a lock timeout, and returns a refusal that names the blocking sessions.
    async fn abort_demotion(&self, failed: SqlError, session: &mut Session, call: &Call) -> EngineError {
        if failed.number != 1205 {
            return failed.into();
        }
        let sql = "SET GLOBAL read_only = OFF; SET SESSION lock_wait_timeout = 2; \
             SELECT @@GLOBAL.read_only AS closed, (SELECT GROUP_CONCAT(CONCAT(p.ID, ' ', p.USER, '@', p.HOST, ' ', p.COMMAND, \
             IF(t.trx_started IS NULL, '', CONCAT(', transaction since ', t.trx_started))) SEPARATOR '; ') \
             FROM performance_schema.processlist p LEFT JOIN information_schema.innodb_trx t ON t.trx_mysql_thread_id = p.ID \
             WHERE p.ID <> CONNECTION_ID() AND p.USER NOT IN ('system user', 'event_scheduler') \
             AND p.COMMAND NOT LIKE 'Binlog Dump%' AND (t.trx_id IS NOT NULL OR p.COMMAND <> 'Sleep')) AS blockers";
        // The failed statement has used up the deadline, so take a new one. These statements wait for no lock.
        let grace = Call::new(call.action, Duration::from_secs(1));
        match session.row(&grace, sql).await {
            Ok(Some(row)) if !row.flag("closed") => {
                let blockers =
                    row.optional("blockers").unwrap_or("a session without a transaction, such as FLUSH TABLES WITH READ LOCK");
                call.error(Fault::Refused, format!("writes could not be stopped in time; blocked by: {blockers}"))
            }
            Ok(_) => call.error(Fault::Server, "writes were partly stopped and could not be enabled again"),
            Err(failed) => failed.into(),
        }
    }

    /// See [`crate::traits::Replication::soft_fence`]. `offline_mode` comes first: it needs no lock, and disconnects clients and
    /// the replicas that could still acknowledge. Fails if a commit is waiting for an acknowledgement, because only killing the
    /// server ends that wait without committing.
    pub(super) async fn fence(&self, call: &Call) -> Result<(), EngineError> {
        let mut session = match self.control.lock(&call.within(CONTROL_TIMEOUT)).await {
            Ok(guard) => FenceSession::Control(guard),
            Err(_) => FenceSession::Dedicated(Box::new(self.admin_port.connect(call).await?)),
        };
        let session = session.get();
        let state = State::run_and_read("SET GLOBAL offline_mode = ON", session, call).await?;
        if state.super_read_only {
            return Ok(());
        }
        if state.commits_waiting {
            return Err(call.error(Fault::Refused, "commits wait for replicas; kill the server"));
        }
        let row = session
            .row(
                call,
                "SET SESSION lock_wait_timeout = 1; SET GLOBAL super_read_only = ON; \
             SET SESSION lock_wait_timeout = 2; SELECT @@GLOBAL.super_read_only AS fenced",
            )
            .await?;
        if row.is_some_and(|row| row.flag("fenced")) {
            Ok(())
        } else {
            Err(call.error(Fault::Server, "the server stayed writable"))
        }
    }
}

/// The statements that configure semi-sync. The replica count is set first, so that no commit waits for too few replicas.
pub(super) fn sync_rule_sql(rule: &SyncRule) -> String {
    match rule.required_acks {
        0 => "SET GLOBAL rpl_semi_sync_source_enabled = OFF".to_owned(),
        count => format!(
            "SET GLOBAL rpl_semi_sync_source_wait_for_replica_count = {count}; SET GLOBAL rpl_semi_sync_source_enabled = ON"
        ),
    }
}

impl FenceSession<'_> {
    fn get(&mut self) -> &mut Session {
        match self {
            Self::Control(guard) => guard,
            Self::Dedicated(session) => session,
        }
    }
}
