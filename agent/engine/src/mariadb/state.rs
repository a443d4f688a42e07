//! The server's state, read in one round trip.

use std::collections::BTreeMap;

use regent_core::Position;
use regent_core::position::{MariadbGtids, PositionError};

use crate::error::{EngineError, Fault};
use crate::error_text::without_values;
use crate::mysql_family::session::{Call, PARTED, Row, Session, SqlError};

/// All of it, in one batch; the results are told apart by their columns.
const READ: &str = "SELECT @@GLOBAL.read_only AS read_only, @@GLOBAL.gtid_binlog_state AS binlog_state, \
    @@GLOBAL.gtid_binlog_pos AS binlog_pos, @@GLOBAL.gtid_slave_pos AS slave_pos, @@GLOBAL.init_connect AS door, \
    @@GLOBAL.server_id AS server_id, @@GLOBAL.rpl_semi_sync_master_enabled AS waits, \
    @@GLOBAL.rpl_semi_sync_slave_enabled AS acks, @@GLOBAL.sync_relay_log AS sync_relay_log, @@version AS version; \
    SHOW ALL SLAVES STATUS; SHOW GLOBAL STATUS LIKE 'Rpl\\_semi\\_sync\\_%'";

/// The replica has a transaction of its own under a number of its primary's.
const OUT_OF_ORDER: u64 = 1950;

/// A server at one instant.
#[derive(Clone, Debug, Default)]
pub(super) struct Snapshot {
    pub(super) read_only: bool,
    /// Newest number per (domain, server) in its binlog; empty in a fresh copy.
    pub(super) binlog_state: String,
    /// Newest GTID per domain in its binlog.
    pub(super) binlog_pos: String,
    /// Newest GTID per domain that was applied by replication.
    pub(super) slave_pos: String,
    /// `init_connect`: empty when clients are admitted.
    pub(super) door: String,
    pub(super) server_id: String,
    pub(super) version: String,
    /// `rpl_semi_sync_master_enabled`.
    pub(super) waits: bool,
    /// `rpl_semi_sync_slave_enabled`: counts from the next start of the receiver.
    pub(super) acks: bool,
    /// See [`crate::Upstream::sync_relay_log`].
    pub(super) sync_relay_log: u64,
    /// Whether the running receiver acknowledges.
    pub(super) acks_now: bool,
    /// Whether a commit waits for a replica now.
    pub(super) waiting: u64,
    pub(super) channel: Option<Channel>,
}

/// What was applied here.
#[derive(Debug, Default)]
pub(super) struct Applied {
    /// Newest number per (domain, server).
    executed: MariadbGtids,
    /// Newest number per domain that came by replication.
    replicated: BTreeMap<u64, u64>,
}

/// The stream from the primary.
#[derive(Clone, Debug, Default)]
pub(super) struct Channel {
    pub(super) host: String,
    pub(super) port: String,
    pub(super) user: String,
    pub(super) heartbeat: String,
    pub(super) using_gtid: String,
    /// How the source is reached, as [`super::receive`] says it.
    pub(super) tls: (bool, String, bool),
    /// `Slave_IO_Running`: `No`, `Connecting`, `Preparing` or `Yes`.
    pub(super) receiver: String,
    pub(super) applier: bool,
    pub(super) receiver_errno: u64,
    pub(super) receiver_error: String,
    pub(super) applier_errno: u64,
    pub(super) applier_error: String,
    /// The applier failed after it had begun a statement. DDL or a non-transactional change may have taken effect.
    pub(super) failed_in_statement: bool,
    /// Newest GTID per domain that was received completely; empty after a restart.
    pub(super) received: String,
    /// The source's binlog that is read; empty until the source has sent something.
    pub(super) source_log: String,
    pub(super) source_position: String,
    /// The relay log that the applier reads.
    pub(super) relay_log: String,
    pub(super) heartbeats: u64,
    pub(super) behind_seconds: Option<u64>,
    pub(super) delay_seconds: u64,
    pub(super) unapplied_bytes: Option<u64>,
}

/// A list of GTIDs.
pub(super) fn parse(text: &str) -> Result<MariadbGtids, EngineError> {
    text.parse().map_err(|error: PositionError| EngineError::new("read GTIDs", Fault::Server, error.to_string()))
}

/// The newest number of each domain.
pub(super) fn numbers(text: &str) -> BTreeMap<u64, u64> {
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

/// Whether `position` has come to `goal` in each domain of the goal. On one history, numbers decide.
pub(super) fn reached(position: &str, goal: &str) -> bool {
    let mine = numbers(position);
    numbers(goal).iter().all(|(domain, number)| mine.get(domain).is_some_and(|newest| newest >= number))
}

/// By how many transactions it has not.
pub(super) fn short_of(position: &str, goal: &str) -> u64 {
    let mine = numbers(position);
    let short = |(domain, number): (u64, u64)| number.saturating_sub(mine.get(&domain).copied().unwrap_or_default());
    numbers(goal).into_iter().map(short).fold(0, u64::saturating_add)
}

// === impl Snapshot ===

impl Snapshot {
    /// Reads it.
    pub(super) async fn read(sql: &mut Session, call: &Call) -> Result<Self, SqlError> {
        let mut snapshot = Self::default();
        for row in sql.rows(call, READ).await? {
            if row.has("binlog_state") {
                snapshot.take_variables(&row);
            } else if row.has("Slave_IO_Running") {
                // The default channel: Regent makes no other.
                if row.text("Connection_name").is_empty() {
                    snapshot.channel = Some(Channel::read(&row));
                }
            } else {
                match row.text("Variable_name") {
                    "Rpl_semi_sync_slave_status" => snapshot.acks_now = row.flag("Value"),
                    "Rpl_semi_sync_master_wait_sessions" => snapshot.waiting = row.number("Value").unwrap_or(0).min(1),
                    _ => {}
                }
            }
        }
        Ok(snapshot)
    }

    fn take_variables(&mut self, row: &Row) {
        self.read_only = row.flag("read_only");
        self.binlog_state = row.text("binlog_state").to_owned();
        self.binlog_pos = row.text("binlog_pos").to_owned();
        self.slave_pos = row.text("slave_pos").to_owned();
        self.door = row.text("door").to_owned();
        self.server_id = row.text("server_id").to_owned();
        self.version = row.text("version").to_owned();
        self.waits = row.flag("waits");
        self.acks = row.flag("acks");
        self.sync_relay_log = row.number("sync_relay_log").unwrap_or(0);
    }

    /// What was executed here: a fresh copy has no binlog, and still holds what its `gtid_slave_pos` says.
    pub(super) fn executed(&self) -> Result<MariadbGtids, EngineError> {
        parse(&format!("{},{}", self.binlog_state, self.slave_pos))
    }

    /// Received or executed.
    pub(super) fn held(&self) -> Result<Position, EngineError> {
        let received = self.channel.as_ref().map_or("", |channel| channel.received.as_str());
        parse(&format!("{},{},{received}", self.binlog_state, self.slave_pos)).map(Position::Mariadb)
    }

    /// Newest GTID per domain that was executed, wherever it came from.
    pub(super) fn newest(&self) -> Result<String, EngineError> {
        Ok(parse(&format!("{},{}", self.binlog_pos, self.slave_pos))?.newest_per_domain())
    }

    pub(super) fn applied(&self) -> Result<Applied, EngineError> {
        Ok(Applied { executed: self.executed()?, replicated: numbers(&self.slave_pos) })
    }

    /// Whether all that was received completely is applied.
    pub(super) fn is_drained(&self) -> Result<bool, EngineError> {
        let applied = self.applied()?;
        Ok(self.channel.as_ref().is_none_or(|channel| channel.received.split(',').all(|gtid| applied.has(gtid))))
    }

    /// Whether this is a copy that has written no binlog of its own yet.
    pub(super) fn is_fresh_copy(&self) -> bool {
        self.binlog_state.is_empty() && !self.slave_pos.is_empty()
    }
}

// === impl Applied ===

impl Applied {
    /// Whether one transaction is among it. A number in the own binlog tells that only of the server that gave it: what a replica
    /// writes by itself (a DDL that a crash cut off and the start ended) takes the number of what comes next.
    pub(super) fn has(&self, gtid: &str) -> bool {
        let passed = |(domain, number)| self.replicated.get(domain).is_some_and(|newest| newest >= number);
        numbers(gtid).iter().all(passed) || gtid.parse().is_ok_and(|one| self.executed.contains(&one))
    }
}

// === impl Channel ===

impl Channel {
    fn read(row: &Row) -> Self {
        let text = |name: &str| row.text(name).to_owned();
        Self {
            host: text("Master_Host"),
            port: text("Master_Port"),
            user: text("Master_User"),
            heartbeat: text("Slave_heartbeat_period"),
            using_gtid: text("Using_Gtid"),
            tls: (row.flag("Master_SSL_Allowed"), text("Master_SSL_CA_File"), row.flag("Master_SSL_Verify_Server_Cert")),
            receiver: text("Slave_IO_Running"),
            applier: row.flag("Slave_SQL_Running"),
            receiver_errno: row.number("Last_IO_Errno").unwrap_or(0),
            receiver_error: text("Last_IO_Error"),
            applier_errno: row.number("Last_SQL_Errno").unwrap_or(0),
            applier_error: without_values(row.text("Last_SQL_Error")),
            failed_in_statement: row.text("Last_SQL_Error").contains("on query"),
            received: text("Gtid_IO_Pos"),
            source_log: text("Master_Log_File"),
            source_position: text("Read_Master_Log_Pos"),
            relay_log: text("Relay_Log_File"),
            heartbeats: row.number("Slave_received_heartbeats").unwrap_or(0),
            behind_seconds: row.number("Seconds_Behind_Master"),
            delay_seconds: row.number("SQL_Delay").unwrap_or(0),
            unapplied_bytes: crate::mysql_family::relay::unapplied_bytes(row, "Master"),
        }
    }

    /// Whether no event can come in any more.
    pub(super) fn receiver_stopped(&self) -> bool {
        self.receiver == "No"
    }

    /// Whether it streams. A receiver that was refused for good still says "Yes" for the moment that it takes to end.
    pub(super) fn connected(&self) -> bool {
        self.receiver == "Yes" && !self.refused()
    }

    fn refused(&self) -> bool {
        self.receiver_errno == 1236 && !self.receiver_error.contains("max_allowed_packet")
    }

    /// The error that stopped one of its threads; empty else.
    pub(super) fn error(&self) -> String {
        match (self.applier_errno, self.receiver_errno) {
            (0, 0) => String::new(),
            (0, number) => format!("{} ({number})", self.receiver_error),
            (number, _) => format!("{} ({number})", self.applier_error),
        }
    }

    /// Whether the applier stopped cleanly at an errant transaction. The error stays after that has been removed.
    pub(super) fn met_errant(&self) -> bool {
        self.applier_errno == OUT_OF_ORDER && !self.failed_in_statement
    }

    /// Whether only a reclone helps: the source lacks what we ask for, or our rows are not the source's rows.
    pub(super) fn diverged(&self) -> bool {
        self.refused() || self.applier_errno == OUT_OF_ORDER || PARTED.contains(&self.applier_errno)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_goal_is_reached_by_number_in_each_domain() {
        assert!(reached("0-2-9", "0-1-7"));
        assert!(!reached("0-2-6", "0-1-7"));
        assert!(!reached("0-2-9", "0-1-7,1-1-1"));
        assert!(reached("", ""));
    }

    #[test]
    fn what_a_replica_wrote_by_itself_hides_nothing_that_it_received() {
        let channel = Channel { received: "0-1-913".to_owned(), ..Channel::default() };
        let now = |binlog: &str, replicated: &str| Snapshot {
            binlog_state: binlog.to_owned(),
            slave_pos: replicated.to_owned(),
            channel: Some(channel.clone()),
            ..Snapshot::default()
        };
        let drained = |now: Snapshot| now.is_drained().expect("GTIDs");
        assert!(!drained(now("0-1-912,0-2-913", "0-1-912")));
        assert!(drained(now("0-1-913,0-2-914", "0-2-300")), "its own binlog has it");
        assert!(drained(now("", "0-2-914")), "a fresh copy");
    }

    #[test]
    fn a_receiver_that_was_refused_for_good_is_not_connected_although_its_thread_still_ends() {
        let ending = Channel { receiver: "Yes".to_owned(), receiver_errno: 1236, ..Channel::default() };
        assert!(!ending.connected() && ending.diverged());
        assert!(Channel { receiver: "Yes".to_owned(), ..Channel::default() }.connected());
    }

    #[test]
    fn a_fresh_copy_holds_what_it_was_copied_with() {
        let copy = Snapshot { slave_pos: "0-1-7".to_owned(), ..Snapshot::default() };
        assert!(copy.is_fresh_copy());
        assert_eq!(copy.executed().expect("GTIDs").to_string(), "0-1-7");
    }

    #[test]
    fn an_applier_that_finds_other_data_needs_a_copy_and_one_that_was_held_up_does_not() {
        let diverged = |applier_errno: u64| Channel { applier_errno, ..Channel::default() }.diverged();
        let rows_and_tables = [1032, 1050, 1062, 1146, 1950];
        let applied_twice = [1125, 1128, 1304, 1305, 1359, 1360, 1507, 1517, 1537, 1539, 1826];
        for number in rows_and_tables.into_iter().chain(applied_twice) {
            assert!(diverged(number), "{number}");
        }
        // None, a full disk, a lock, a deadlock.
        for number in [0, 1021, 1205, 1213] {
            assert!(!diverged(number), "{number}");
        }
    }
}
