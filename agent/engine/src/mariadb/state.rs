//! The server's state, read in one round trip.

use std::collections::BTreeMap;

use regent_core::Position;
use regent_core::message::Ineligible;
use regent_core::position::{MariadbGtids, PositionError};

use crate::error::{EngineError, Fault};
use crate::error_text::without_values;
use crate::failed_transaction::is_permanent;
use crate::mysql_family::session::{Call, Row, Session, SqlError};
use crate::types::FrozenState;

/// One batch, whose result sets are distinguished by their columns.
const STATE_SQL: &str = "SELECT @@GLOBAL.read_only AS read_only, @@GLOBAL.gtid_binlog_state AS binlog_state, \
    @@GLOBAL.gtid_binlog_pos AS binlog_pos, @@GLOBAL.gtid_slave_pos AS slave_pos, @@GLOBAL.init_connect AS door, \
    @@GLOBAL.server_id AS server_id, @@GLOBAL.rpl_semi_sync_master_enabled AS waits, \
    @@GLOBAL.rpl_semi_sync_slave_enabled AS acks, @@GLOBAL.sync_relay_log AS sync_relay_log, @@version AS version; \
    SHOW ALL SLAVES STATUS; SHOW GLOBAL STATUS LIKE 'Rpl\\_semi\\_sync\\_%'";

/// The applier's error when the replica has used one of the primary's sequence numbers for a local transaction.
const GTID_ORDER_ERROR: u64 = 1950;
const UNSAFE_ROUTINE_ERROR: u64 = 1418;

#[derive(Clone, Debug, Default)]
pub(super) struct ServerState {
    pub(super) read_only: bool,
    /// Newest sequence number per (domain, server) in the binlog. Empty in a fresh clone.
    pub(super) binlog_state: String,
    /// Newest GTID per domain in its binlog.
    pub(super) binlog_pos: String,
    /// Newest GTID per domain that was applied by replication.
    pub(super) slave_pos: String,
    /// Empty when clients are admitted.
    pub(super) init_connect: String,
    pub(super) server_id: String,
    pub(super) version: String,
    /// `rpl_semi_sync_master_enabled`.
    pub(super) waits_for_acks: bool,
    /// `rpl_semi_sync_slave_enabled`, which takes effect at the receiver's next start.
    pub(super) acks_enabled: bool,
    /// See [`crate::Upstream::sync_relay_log`].
    pub(super) sync_relay_log: u64,
    /// Whether the running receiver acknowledges.
    pub(super) acks_active: bool,
    /// 1 if any commit is waiting for a replica, otherwise 0.
    pub(super) waiting_commits: u64,
    pub(super) channel: Option<Channel>,
}

/// The transactions that this server has applied.
#[derive(Debug, Default)]
pub(super) struct AppliedGtids {
    /// Newest sequence number per (domain, server).
    executed: MariadbGtids,
    /// Newest replicated sequence number per domain.
    replicated: BTreeMap<u64, u64>,
}

/// The replication channel, from `SHOW ALL SLAVES STATUS`.
#[derive(Clone, Debug, Default)]
pub(super) struct Channel {
    pub(super) host: String,
    pub(super) port: String,
    pub(super) user: String,
    pub(super) heartbeat_period: String,
    pub(super) using_gtid: String,
    /// Whether TLS is enabled, the CA file, and whether the source is verified.
    pub(super) tls: (bool, String, bool),
    /// `Slave_IO_Running`: `No`, `Connecting`, `Preparing` or `Yes`.
    pub(super) receiver_state: String,
    /// `Slave_SQL_Running`.
    pub(super) applying: bool,
    pub(super) receiver_errno: u64,
    pub(super) receiver_error: String,
    pub(super) applier_errno: u64,
    pub(super) applier_error: String,
    /// The applier failed after it had begun a statement. DDL or a non-transactional change may have taken effect.
    pub(super) failed_in_statement: bool,
    /// Newest GTID per domain that was received completely; empty after a restart.
    pub(super) received_gtids: String,
    /// The source's binlog file that the receiver reads. Empty until the source has sent something.
    pub(super) source_log: String,
    pub(super) source_position: String,
    /// The relay log that the applier reads.
    pub(super) relay_log: String,
    /// The applier's offset in it.
    pub(super) relay_offset: u64,
    pub(super) received_heartbeats: u64,
    pub(super) behind_seconds: Option<u64>,
    pub(super) delay_seconds: u64,
    pub(super) unapplied_bytes: Option<u64>,
}

pub(super) fn parse_gtids(text: &str) -> Result<MariadbGtids, EngineError> {
    text.parse().map_err(|error: PositionError| EngineError::new("read GTIDs", Fault::Server, error.to_string()))
}

/// The newest sequence number of each domain.
pub(super) fn sequence_per_domain(text: &str) -> BTreeMap<u64, u64> {
    let mut numbers = BTreeMap::new();
    for gtid in text.split(',') {
        let mut parts = gtid.trim().split('-').map(|part| part.parse::<u64>().ok());
        if let (Some(Some(domain)), Some(Some(_)), Some(Some(number))) = (parts.next(), parts.next(), parts.next()) {
            let newest: &mut u64 = numbers.entry(domain).or_default();
            *newest = number.max(*newest);
        }
    }
    numbers
}

/// Whether `position` has reached `target` in each of its domains. Within one history, comparing sequence numbers suffices.
pub(super) fn has_reached(position: &str, target: &str) -> bool {
    let current = sequence_per_domain(position);
    sequence_per_domain(target).iter().all(|(domain, number)| current.get(domain).is_some_and(|newest| newest >= number))
}

/// The number of transactions by which `position` is behind `target`.
pub(super) fn transactions_behind(position: &str, target: &str) -> u64 {
    let current = sequence_per_domain(position);
    let gap = |(domain, number): (u64, u64)| number.saturating_sub(current.get(&domain).copied().unwrap_or_default());
    sequence_per_domain(target).into_iter().map(gap).fold(0, u64::saturating_add)
}

impl ServerState {
    pub(super) async fn read(sql: &mut Session, call: &Call) -> Result<Self, SqlError> {
        let mut state = Self::default();
        for row in sql.rows(call, STATE_SQL).await? {
            if row.has("binlog_state") {
                state.read_variables(&row);
            } else if row.has("Slave_IO_Running") {
                // Regent uses only the default channel.
                if row.text("Connection_name").is_empty() {
                    state.channel = Some(Channel::read(&row));
                }
            } else {
                match row.text("Variable_name") {
                    "Rpl_semi_sync_slave_status" => state.acks_active = row.flag("Value"),
                    "Rpl_semi_sync_master_wait_sessions" => state.waiting_commits = row.number("Value").unwrap_or(0).min(1),
                    _ => {}
                }
            }
        }
        Ok(state)
    }

    fn read_variables(&mut self, row: &Row) {
        self.read_only = row.flag("read_only");
        self.binlog_state = row.text("binlog_state").to_owned();
        self.binlog_pos = row.text("binlog_pos").to_owned();
        self.slave_pos = row.text("slave_pos").to_owned();
        self.init_connect = row.text("door").to_owned();
        self.server_id = row.text("server_id").to_owned();
        self.version = row.text("version").to_owned();
        self.waits_for_acks = row.flag("waits");
        self.acks_enabled = row.flag("acks");
        self.sync_relay_log = row.number("sync_relay_log").unwrap_or(0);
    }

    /// The GTIDs that this server has executed. They include `gtid_slave_pos`, because a fresh clone has those transactions but
    /// no binlog.
    pub(super) fn executed(&self) -> Result<MariadbGtids, EngineError> {
        parse_gtids(&format!("{},{}", self.binlog_state, self.slave_pos))
    }

    /// The position that covers all received or executed transactions.
    pub(super) fn position(&self) -> Result<Position, EngineError> {
        let received = self.channel.as_ref().map_or("", |channel| channel.received_gtids.as_str());
        parse_gtids(&format!("{},{},{received}", self.binlog_state, self.slave_pos)).map(Position::Mariadb)
    }

    /// Newest GTID per domain that was executed, wherever it came from.
    pub(super) fn newest_gtids(&self) -> Result<String, EngineError> {
        Ok(parse_gtids(&format!("{},{}", self.binlog_pos, self.slave_pos))?.newest_per_domain())
    }

    pub(super) fn applied(&self) -> Result<AppliedGtids, EngineError> {
        Ok(AppliedGtids { executed: self.executed()?, replicated: sequence_per_domain(&self.slave_pos) })
    }

    /// Whether every completely received transaction is applied.
    pub(super) fn is_drained(&self) -> Result<bool, EngineError> {
        let applied = self.applied()?;
        Ok(self.channel.as_ref().is_none_or(|channel| channel.received_gtids.split(',').all(|gtid| applied.contains(gtid))))
    }

    /// See [`crate::traits::BinlogReplication::failed_applier`]. After a restart the server does not know what it has received,
    /// so the error alone decides.
    pub(super) fn failed_applier(&self) -> Result<Option<FrozenState>, EngineError> {
        let has_failed = |channel: &&Channel| channel.receiver_stopped() && !channel.applying && channel.applier_errno != 0;
        let Some(channel) = self.channel.as_ref().filter(has_failed) else { return Ok(None) };
        let unfit = Some(Ineligible::For(format!("the applier has stopped: {}", channel.error())));
        Ok(Some(FrozenState { position: Position::Mariadb(self.executed()?), origin: self.server_id.clone(), unfit }))
    }

    /// Whether this is a clone that has written no binlog yet.
    pub(super) fn is_fresh_clone(&self) -> bool {
        self.binlog_state.is_empty() && !self.slave_pos.is_empty()
    }
}

impl AppliedGtids {
    /// Whether `gtid` is applied. A sequence number in the local binlog counts only for its own server ID, because a replica's
    /// local write (such as interrupted DDL that crash recovery completed) takes the number of the next replicated transaction.
    pub(super) fn contains(&self, gtid: &str) -> bool {
        let is_replicated = |(domain, number)| self.replicated.get(domain).is_some_and(|newest| newest >= number);
        sequence_per_domain(gtid).iter().all(is_replicated) || gtid.parse().is_ok_and(|one| self.executed.contains(&one))
    }
}

impl Channel {
    fn read(row: &Row) -> Self {
        let text = |name: &str| row.text(name).to_owned();
        Self {
            host: text("Master_Host"),
            port: text("Master_Port"),
            user: text("Master_User"),
            heartbeat_period: text("Slave_heartbeat_period"),
            using_gtid: text("Using_Gtid"),
            tls: (row.flag("Master_SSL_Allowed"), text("Master_SSL_CA_File"), row.flag("Master_SSL_Verify_Server_Cert")),
            receiver_state: text("Slave_IO_Running"),
            applying: row.flag("Slave_SQL_Running"),
            relay_offset: row.number("Relay_Log_Pos").unwrap_or(0),
            receiver_errno: row.number("Last_IO_Errno").unwrap_or(0),
            receiver_error: text("Last_IO_Error"),
            applier_errno: row.number("Last_SQL_Errno").unwrap_or(0),
            applier_error: without_values(row.text("Last_SQL_Error")),
            failed_in_statement: row.text("Last_SQL_Error").contains("on query"),
            received_gtids: text("Gtid_IO_Pos"),
            source_log: text("Master_Log_File"),
            source_position: text("Read_Master_Log_Pos"),
            relay_log: text("Relay_Log_File"),
            received_heartbeats: row.number("Slave_received_heartbeats").unwrap_or(0),
            behind_seconds: row.number("Seconds_Behind_Master"),
            delay_seconds: row.number("SQL_Delay").unwrap_or(0),
            unapplied_bytes: crate::mysql_family::relay_log::unapplied_bytes(row, "Master"),
        }
    }

    pub(super) fn receiver_stopped(&self) -> bool {
        self.receiver_state == "No"
    }

    /// Whether the receiver streams. After the source's fatal error 1236, it still shows "Yes" until its thread has exited.
    pub(super) fn connected(&self) -> bool {
        self.receiver_state == "Yes" && !self.is_refused()
    }

    fn is_refused(&self) -> bool {
        self.receiver_errno == 1236 && !self.receiver_error.contains("max_allowed_packet")
    }

    /// The error that stopped the applier or the receiver, or an empty string.
    pub(super) fn error(&self) -> String {
        match (self.applier_errno, self.receiver_errno) {
            (0, 0) => String::new(),
            (0, number) => format!("{} ({number})", self.receiver_error),
            (number, _) => format!("{} ({number})", self.applier_error),
        }
    }

    /// Whether the applier stopped cleanly at an errant transaction. The error remains after the transaction has been removed.
    pub(super) fn stopped_at_errant(&self) -> bool {
        self.applier_errno == GTID_ORDER_ERROR && !self.failed_in_statement
    }

    /// Whether only a reclone helps: the source lacks the requested transactions, or the applier cannot apply one.
    pub(super) fn diverged(&self) -> bool {
        self.is_refused() || is_permanent(self.applier_errno) && !self.stopped_at_function()
    }

    /// Whether `log_bin_trust_function_creators` is off here, but was on when the primary created a function.
    pub(super) fn stopped_at_function(&self) -> bool {
        self.applier_errno == UNSAFE_ROUTINE_ERROR
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn gtid_positions_are_compared_by_sequence_number_per_domain() {
        assert!(has_reached("0-2-9", "0-1-7"));
        assert!(!has_reached("0-2-6", "0-1-7"));
        assert!(!has_reached("0-2-9", "0-1-7,1-1-1"));
        assert!(has_reached("", ""));
    }

    #[test]
    fn local_write_does_not_mask_an_unapplied_transaction() {
        let channel = Channel { received_gtids: "0-1-913".to_owned(), ..Channel::default() };
        let state = |binlog: &str, replicated: &str| ServerState {
            binlog_state: binlog.to_owned(),
            slave_pos: replicated.to_owned(),
            channel: Some(channel.clone()),
            ..ServerState::default()
        };
        let drained = |state: ServerState| state.is_drained().expect("GTIDs");
        assert!(!drained(state("0-1-912,0-2-913", "0-1-912")));
        assert!(drained(state("0-1-913,0-2-914", "0-2-300")), "the transaction is in the local binlog");
        assert!(drained(state("", "0-2-914")), "a fresh clone has nothing to apply");
    }

    #[test]
    fn receiver_with_error_1236_counts_as_disconnected_while_its_thread_exits() {
        let ending = Channel { receiver_state: "Yes".to_owned(), receiver_errno: 1236, ..Channel::default() };
        assert!(!ending.connected() && ending.diverged());
        assert!(Channel { receiver_state: "Yes".to_owned(), ..Channel::default() }.connected());
    }

    #[test]
    fn fresh_clone_counts_its_cloned_position_as_executed() {
        let copy = ServerState { slave_pos: "0-1-7".to_owned(), ..ServerState::default() };
        assert!(copy.is_fresh_clone());
        assert_eq!(copy.executed().expect("GTIDs").to_string(), "0-1-7");
    }

    #[test]
    fn data_conflicts_mean_divergence_but_transient_errors_do_not() {
        let diverged = |applier_errno: u64| Channel { applier_errno, ..Channel::default() }.diverged();
        let rows_and_tables = [1005, 1032, 1050, 1062, 1064, 1118, 1146, 1950];
        let applied_twice = [1125, 1128, 1304, 1305, 1359, 1360, 1507, 1517, 1537, 1539, 1826];
        for number in rows_and_tables.into_iter().chain(applied_twice) {
            assert!(diverged(number), "{number}");
        }
        // No error, a full disk, a lock wait timeout, a deadlock.
        for number in [0, 1021, 1205, 1213] {
            assert!(!diverged(number), "{number}");
        }
    }
}
