//! The server's state, read in one round trip.

use regent_core::message::Ineligible;
use regent_core::position::GtidSet;
use regent_core::{Position, Reason};

use super::binlog_position::{self, BinlogPosition};
use super::by_position;
use crate::error::{EngineError, Fault};
use crate::error_text::without_values;
use crate::failed_transaction::{FailedTransaction, is_permanent};
use crate::mysql_family::session::{Call, Row, Session};
use crate::types::{FrozenState, ReceiverStatus, Status};

#[derive(Clone, Debug, Default)]
pub(super) struct State {
    pub(super) read_only: bool,
    pub(super) super_read_only: bool,
    pub(super) offline: bool,
    pub(super) executed: GtidSet,
    pub(super) uuid: String,
    pub(super) version: String,
    /// `rpl_semi_sync_source_enabled`.
    pub(super) semi_sync_source: bool,
    /// `rpl_semi_sync_replica_enabled`.
    pub(super) semi_sync_replica: bool,
    /// See [`crate::Upstream::sync_relay_log`].
    pub(super) sync_relay_log: u64,
    /// Whether commits wait for an acknowledgement. Not a count, because the server counts only the first in the commit queue.
    pub(super) commits_waiting: bool,
    /// Whether the running receiver sends semi-sync acknowledgements. Also true while it reconnects.
    pub(super) acknowledges: bool,
    pub(super) channel: Option<Channel>,
}

/// The default replication channel.
#[derive(Clone, Debug, Default)]
pub(super) struct Channel {
    pub(super) host: String,
    pub(super) port: u64,
    pub(super) user: String,
    pub(super) heartbeat_ms: u64,
    /// The CA file that verifies the source. Empty if it is not verified.
    pub(super) source_ca: String,
    /// ON, CONNECTING or OFF.
    pub(super) receiver_state: String,
    pub(super) applier_on: bool,
    pub(super) received: GtidSet,
    pub(super) receiver_error: (u64, String),
    pub(super) applier_error: (u64, String),
    pub(super) delay_s: u64,
    /// The UUID that is assigned to transactions without GTIDs. Normally empty.
    pseudo_uuid: String,
    /// The applied position in the binlog of a source without GTIDs.
    file_pos: Option<BinlogPosition>,
    /// Whether transactions without GTIDs wait to be applied.
    has_anonymous_backlog: bool,
    /// Time since the last event or heartbeat from the source.
    idle_ms: u64,
    /// Whether a transaction is being received right now. After a full disk, the receiver sleeps in one for a minute.
    in_transfer: bool,
    /// Age of the newest transaction that is applied or being applied.
    applied_age_ms: u64,
}

/// The age that is reported for something that has never happened: about 49 days.
const NEVER_MS: u64 = u32::MAX as u64;

const SERVER_SQL: &str = "SELECT @@GLOBAL.read_only AS read_only, @@GLOBAL.super_read_only AS super_read_only, \
     @@GLOBAL.offline_mode AS offline_mode, @@GLOBAL.init_connect LIKE 'SET @closed =%' AS closed, \
     @@GLOBAL.server_uuid AS uuid, @@GLOBAL.version AS version, \
     @@GLOBAL.rpl_semi_sync_source_enabled AS source_enabled, @@GLOBAL.rpl_semi_sync_replica_enabled AS replica_enabled, \
     @@GLOBAL.sync_relay_log AS sync_relay_log, \
     @@GLOBAL.gtid_executed AS executed";

const SEMI_SYNC_SQL: &str = "SELECT VARIABLE_NAME AS name, VARIABLE_VALUE AS value FROM performance_schema.global_status \
     WHERE VARIABLE_NAME IN ('Rpl_semi_sync_source_wait_sessions', 'Rpl_semi_sync_replica_status')";

const CHANNEL_SQL: &str = "SELECT c.HOST AS host, c.PORT AS port, c.USER AS user, c.SSL_CA_FILE AS source_ca, \
     CAST(c.HEARTBEAT_INTERVAL * 1000 AS UNSIGNED) AS heartbeat_ms, s.SERVICE_STATE AS receiver, \
     s.RECEIVED_TRANSACTION_SET AS received, \
     (s.QUEUEING_TRANSACTION <> '' AND NOT ((SELECT t.PROCESSLIST_STATE FROM performance_schema.threads t \
       WHERE t.THREAD_ID = s.THREAD_ID) <=> 'Waiting for disk space')) AS receives, \
     s.LAST_ERROR_NUMBER AS receiver_errno, s.LAST_ERROR_MESSAGE AS receiver_error, \
     a.SERVICE_STATE AS applier, ac.DESIRED_DELAY AS delay_s, ac.ASSIGN_GTIDS_TO_ANONYMOUS_TRANSACTIONS_VALUE AS counts_as, \
     GREATEST(0, TIMESTAMPDIFF(MICROSECOND, GREATEST(s.LAST_HEARTBEAT_TIMESTAMP, \
       s.LAST_QUEUED_TRANSACTION_END_QUEUE_TIMESTAMP), NOW(6)) DIV 1000) AS silent_ms, \
     (SELECT GREATEST(0, TIMESTAMPDIFF(MICROSECOND, MAX(GREATEST(w.LAST_APPLIED_TRANSACTION_ORIGINAL_COMMIT_TIMESTAMP, \
          w.APPLYING_TRANSACTION_ORIGINAL_COMMIT_TIMESTAMP)), NOW(6)) DIV 1000) \
        FROM performance_schema.replication_applier_status_by_worker w WHERE w.CHANNEL_NAME = '') AS applied_age_ms \
     FROM performance_schema.replication_connection_configuration c \
     JOIN performance_schema.replication_connection_status s ON s.CHANNEL_NAME = c.CHANNEL_NAME \
     LEFT JOIN performance_schema.replication_applier_configuration ac ON ac.CHANNEL_NAME = c.CHANNEL_NAME \
     LEFT JOIN performance_schema.replication_applier_status a ON a.CHANNEL_NAME = c.CHANNEL_NAME WHERE c.CHANNEL_NAME = ''";

const STOPPED_CHANNEL_SQL: &str = "SELECT SERVICE_STATE AS receiver, RECEIVED_TRANSACTION_SET AS received, \
     (SELECT SERVICE_STATE FROM performance_schema.replication_applier_status WHERE CHANNEL_NAME = '') AS applier, \
     DESIRED_DELAY AS delay_s, ASSIGN_GTIDS_TO_ANONYMOUS_TRANSACTIONS_VALUE AS counts_as \
     FROM performance_schema.replication_connection_status \
     LEFT JOIN performance_schema.replication_applier_configuration USING (CHANNEL_NAME) WHERE CHANNEL_NAME = ''";

const APPLIER_ERROR_SQL: &str = "(SELECT LAST_ERROR_NUMBER AS applier_errno, LAST_ERROR_MESSAGE AS applier_error \
     FROM performance_schema.replication_applier_status_by_worker WHERE CHANNEL_NAME = '' AND LAST_ERROR_NUMBER <> 0) \
     UNION ALL (SELECT LAST_ERROR_NUMBER, LAST_ERROR_MESSAGE \
     FROM performance_schema.replication_applier_status_by_coordinator WHERE CHANNEL_NAME = '' AND LAST_ERROR_NUMBER <> 0)";

impl State {
    pub(super) async fn read(session: &mut Session, call: &Call) -> Result<Self, EngineError> {
        let sql = format!("{SERVER_SQL};{SEMI_SYNC_SQL};{CHANNEL_SQL};{APPLIER_ERROR_SQL}");
        Self::query(&sql, session, call).await
    }

    /// Runs `first`, then reads the state, in the same round trip.
    pub(super) async fn run_and_read(first: &str, session: &mut Session, call: &Call) -> Result<Self, EngineError> {
        let sql = format!("{first};{SERVER_SQL};{SEMI_SYNC_SQL};{CHANNEL_SQL};{APPLIER_ERROR_SQL}");
        Self::query(&sql, session, call).await
    }

    /// Stops the receiver and reads the position. Every failover waits for this, so it skips the queries that take milliseconds
    /// (status variables, lag), unless the applier is stopped or the channel replicates by file and position.
    pub(super) async fn stop_receiver_and_read(session: &mut Session, call: &Call) -> Result<Self, EngineError> {
        let sql = format!("STOP REPLICA IO_THREAD;{SERVER_SQL};{STOPPED_CHANNEL_SQL}");
        let state = Self::query(&sql, session, call).await?;
        let needs_full_state = state.channel.as_ref().is_some_and(|channel| !channel.applier_on || channel.is_by_position());
        if needs_full_state { Self::read(session, call).await } else { Ok(state) }
    }

    async fn query(sql: &str, session: &mut Session, call: &Call) -> Result<Self, EngineError> {
        let mut state = Self::from_rows(&session.rows(call, sql).await?, call)?;
        if let Some(channel) = state.channel.as_mut().filter(|channel| channel.is_by_position()) {
            let (file_pos, behind) = by_position::applied_position(&channel.pseudo_uuid, session, call).await?;
            // Count only applied transactions, because this channel's relay logs are discarded once the applier stops.
            (channel.file_pos, channel.has_anonymous_backlog, channel.received) =
                (file_pos, behind && channel.applier_on, GtidSet::default());
        }
        Ok(state)
    }

    /// The applied binlog position of a source without GTIDs.
    pub(super) fn file_pos(&self) -> Option<&BinlogPosition> {
        self.channel.as_ref()?.file_pos.as_ref()
    }

    /// Whether the server replicates by file and position.
    pub(super) fn is_by_position(&self) -> bool {
        self.channel.as_ref().is_some_and(Channel::is_by_position)
    }

    fn from_rows(rows: &[Row], call: &Call) -> Result<Self, EngineError> {
        let mut state = Self::default();
        for row in rows {
            if row.has("super_read_only") {
                state.read_only = row.flag("read_only");
                state.super_read_only = row.flag("super_read_only");
                state.offline = row.flag("offline_mode") || row.flag("closed");
                row.text("uuid").clone_into(&mut state.uuid);
                row.text("version").clone_into(&mut state.version);
                state.semi_sync_source = row.flag("source_enabled");
                state.semi_sync_replica = row.flag("replica_enabled");
                state.sync_relay_log = row.number("sync_relay_log").unwrap_or(0);
                state.executed = parse_gtids(row.text("executed"), call)?;
            } else if row.text("name").eq_ignore_ascii_case("Rpl_semi_sync_source_wait_sessions") {
                state.commits_waiting = row.number("value").unwrap_or(0) > 0;
            } else if row.text("name").eq_ignore_ascii_case("Rpl_semi_sync_replica_status") {
                state.acknowledges = row.flag("value");
            } else if row.has("receiver") {
                state.channel = Some(Channel::from_row(row, call)?);
            } else if let (Some(channel), Some(number)) = (&mut state.channel, row.number("applier_errno"))
                // Workers that follow a failed one have errors too, and the coordinator repeats it with fewer details.
                && (channel.applier_error.0 == 0 || (is_permanent(number) && !is_permanent(channel.applier_error.0)))
            {
                channel.applier_error = (number, without_values(row.text("applier_error")));
            }
        }
        let receiving = state.channel.as_ref().is_some_and(|channel| channel.receiver_state != "OFF");
        state.acknowledges &= receiving;
        if state.uuid.is_empty() {
            return Err(call.error(Fault::Server, "the server did not report its identity"));
        }
        Ok(state)
    }

    /// All received or executed transactions. The received set alone is empty after a change of source.
    pub(super) fn all_gtids(&self) -> GtidSet {
        match (self.file_pos(), &self.channel) {
            (Some(file_pos), _) => self.executed.union(&file_pos.gtids()),
            (None, Some(channel)) => self.executed.union(&channel.received),
            (None, None) => self.executed.clone(),
        }
    }

    pub(super) fn status(&self) -> Status {
        let receiver = self.channel.as_ref().map(|channel| channel.status(&self.executed, self.acknowledges));
        Status {
            writable: !self.read_only && !self.super_read_only,
            position: Position::Mysql(self.all_gtids()),
            origin: self.uuid.clone(),
            system_id: String::new(),
            version: self.version.clone(),
            receiver,
            open: !self.offline,
            waiting_commits: u64::from(self.commits_waiting),
            acknowledged: String::new(),
        }
    }

    /// Why the server cannot be promoted, even after waiting. Applier errors count only if they mean divergence: the rest may be
    /// transient, and are retried.
    pub(super) fn promotion_blocker(&self) -> Option<String> {
        let channel = self.channel.as_ref()?;
        if channel.is_by_position() && channel.is_refused() {
            // The source's binlog may have been reset, which would make this replica's stale position look the most advanced.
            return Some(format!(
                "the source server does not recognize this replica's binlog position: {}",
                channel.receiver_error.1
            ));
        }
        if channel.diverged() && !channel.is_drained(&self.executed) {
            return self.applier_failure();
        }
        (channel.delay_s > 0).then(|| format!("replication is delayed by {} s", channel.delay_s))
    }

    /// See [`crate::traits::BinlogReplication::failed_applier`].
    pub(super) fn failed_applier(&self) -> Option<FrozenState> {
        self.channel.as_ref().filter(|channel| channel.receiver_state == "OFF" && !channel.is_drained(&self.executed))?;
        let unfit = Some(Ineligible::For(self.applier_failure()?));
        Some(FrozenState { position: Position::Mysql(self.executed.clone()), origin: self.uuid.clone(), unfit })
    }

    /// The error that has stopped the applier.
    pub(super) fn applier_failure(&self) -> Option<String> {
        let stopped = self.channel.as_ref().filter(|channel| channel.applier_error.0 != 0 && !channel.applier_on)?;
        Some(format!("the applier has stopped: {}", stopped.applier_error.1))
    }
}

impl Channel {
    fn from_row(row: &Row, call: &Call) -> Result<Self, EngineError> {
        Ok(Self {
            host: row.text("host").to_owned(),
            port: row.number("port").unwrap_or(0),
            user: row.text("user").to_owned(),
            heartbeat_ms: row.number("heartbeat_ms").unwrap_or(0),
            source_ca: row.text("source_ca").to_owned(),
            receiver_state: row.text("receiver").to_owned(),
            applier_on: row.flag("applier"),
            received: parse_gtids(row.text("received"), call)?,
            receiver_error: (row.number("receiver_errno").unwrap_or(0), row.text("receiver_error").to_owned()),
            applier_error: (0, String::new()),
            delay_s: row.number("delay_s").unwrap_or(0),
            pseudo_uuid: row.text("counts_as").to_owned(),
            file_pos: None,
            has_anonymous_backlog: false,
            in_transfer: row.flag("receives"),
            idle_ms: row.number("silent_ms").unwrap_or(NEVER_MS).min(NEVER_MS),
            applied_age_ms: row.number("applied_age_ms").unwrap_or(NEVER_MS).min(NEVER_MS),
        })
    }

    /// Whether every received transaction is applied.
    pub(super) fn is_drained(&self, executed: &GtidSet) -> bool {
        executed.contains(&self.received) && !self.has_anonymous_backlog
    }

    fn is_by_position(&self) -> bool {
        binlog_position::has_pseudo_uuid(&self.pseudo_uuid)
    }

    /// Whether the error that stopped the channel means that the histories have diverged.
    pub(super) fn diverged(&self) -> bool {
        self.is_refused() || is_permanent(self.applier_error.0)
    }

    /// Whether the source has permanently refused the receiver, because it lacks the requested transactions.
    fn is_refused(&self) -> bool {
        let (number, text) = &self.receiver_error;
        if self.is_by_position() {
            // Treat any binlog read error as permanent, because a reclone resumes past the failing position.
            return matches!(number, 1236 | 13114) && !text.contains("same server_uuid");
        }
        matches!(number, 1236 | 13114 | 13117)
            && ["purged", "has more GTIDs", "diverged", "server-uuid"].iter().any(|pattern| text.contains(pattern))
    }

    fn status(&self, executed: &GtidSet, acknowledges: bool) -> ReceiverStatus {
        let error = match (self.applier_error.0, self.applier_on) {
            (0, false) if self.receiver_state == "ON" => Reason::ApplierStopped.tag("the applier is not running"),
            (0, _) => self.receiver_error.1.clone(),
            _ => Reason::ApplierStopped.tag(&self.applier_error.1),
        };
        ReceiverStatus {
            // After a fatal refusal, the receiver still shows "ON" until its thread has exited.
            connected: self.receiver_state == "ON" && !self.is_refused(),
            stopped: self.receiver_state == "OFF",
            acknowledges,
            silent_ms: self.idle_ms,
            receives: self.in_transfer,
            lag_ms: match self.applied_age_ms {
                _ if self.is_drained(executed) => 0,
                // A delayed replica applies nothing until its first transaction is this old.
                NEVER_MS if self.delay_s > 0 => self.delay_s.saturating_mul(1000),
                age_ms => age_ms,
            },
            unapplied: (self.delay_s == 0).then(|| self.received.count_missing_in(executed)),
            unapplied_bytes: None,
            error,
            diverged: self.diverged(),
        }
    }
}

/// See [`crate::traits::BinlogReplication::failed_transaction`]. Of several failed workers, the oldest transaction counts.
pub(super) async fn failed_transaction(session: &mut Session, call: &Call) -> Result<Option<FailedTransaction>, EngineError> {
    let sql = "SELECT APPLYING_TRANSACTION AS gtid, LAST_ERROR_NUMBER AS number, LAST_ERROR_MESSAGE AS message \
         FROM performance_schema.replication_applier_status_by_worker \
         WHERE CHANNEL_NAME = '' AND APPLYING_TRANSACTION LIKE '%:%' ORDER BY APPLYING_TRANSACTION_IMMEDIATE_COMMIT_TIMESTAMP";
    let workers = session.rows(call, sql).await?;
    Ok(workers.iter().find(|worker| FailedTransaction::can_cause(worker.number("number").unwrap_or(0))).map(|worker| {
        // The message begins with the worker and the GTID.
        let message = worker.text("message");
        let cause = message.split_once("; ").filter(|_| message.starts_with("Worker ")).map_or(message, |(_, cause)| cause);
        FailedTransaction::new(worker.text("gtid"), cause)
    }))
}

/// Parses a GTID set in the server's format.
pub(super) fn parse_gtids(text: &str, call: &Call) -> Result<GtidSet, EngineError> {
    text.parse().map_err(|error| call.error(Fault::Server, format!("read a position: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn data_conflicts_and_corrupt_relay_logs_mean_divergence_but_transient_errors_do_not() {
        let diverged = |number: u64| Channel { applier_error: (number, String::new()), ..Channel::default() }.diverged();
        let rows_and_tables = [1032, 1050, 1062, 1146, 13146];
        let applied_twice = [1125, 1128, 1304, 1305, 1359, 1360, 1440, 1507, 1517, 1537, 1539, 1826];
        let unreadable = [1594, 13121];
        assert!(diverged(1005) && diverged(1118) && diverged(60_000), "also errors that are in no list");
        for number in rows_and_tables.into_iter().chain(applied_twice).chain(unreadable) {
            assert!(diverged(number), "{number}");
        }
        // No error, disk full, lock wait timeout, deadlock.
        for number in [0, 1021, 1205, 1213] {
            assert!(!diverged(number), "{number}");
        }
    }
}
