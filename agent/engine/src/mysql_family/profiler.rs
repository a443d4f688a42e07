//! Samples the process list of MySQL and MariaDB. Statement digests and wait events are off by default, so it uses neither.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::EngineKind;

use super::clients::IS_CLIENT;
use super::session::{Call, PersistentConnection, Row, Target};
use crate::EngineError;
use crate::profiler::{Blocker, INDEXES_MAX, Index, Profiler, SESSIONS_MAX, Sample, Session, Statement, UnusedIndexes, Wait};

const COUNTERS: &str =
    "SHOW GLOBAL STATUS WHERE Variable_name IN ('Questions', 'Handler_rollback', 'Innodb_row_lock_current_waits')";
const ROW_LOCK_WAITS: &str = "SELECT trx_mysql_thread_id AS id FROM information_schema.innodb_trx WHERE trx_state = 'LOCK WAIT'";

/// The SQL in which the two engines differ.
struct Dialect {
    time_limit: &'static str,
    elapsed_ms: &'static str,
    /// A query for pairs of connection IDs: the waiting one as `blocks`, and the lock holder as `blocker`.
    lock_waits: &'static str,
    index_stats_enabled: &'static str,
    index_stats_hint: &'static str,
    /// A condition on (database, table, index) that selects unused indexes.
    unused_condition: &'static str,
}

const MYSQL: Dialect = Dialect {
    time_limit: "SET SESSION max_execution_time = 1000",
    // Subtract a second: `time` is the difference of two whole seconds, so it can be 1 after a millisecond.
    elapsed_ms: "(GREATEST(time, 1) - 1) * 1000",
    lock_waits: "SELECT w.processlist_id AS blocks, b.processlist_id AS blocker FROM ( \
        (SELECT requesting_thread_id AS waiter, blocking_thread_id AS holder FROM performance_schema.data_lock_waits LIMIT 5000) \
        UNION (SELECT w.owner_thread_id, b.owner_thread_id FROM performance_schema.metadata_locks w \
          JOIN performance_schema.metadata_locks b ON b.object_type = w.object_type AND b.object_schema <=> w.object_schema \
            AND b.object_name <=> w.object_name AND b.owner_thread_id <> w.owner_thread_id \
          WHERE w.lock_status = 'PENDING' AND IF(w.lock_type IN ('EXCLUSIVE', 'SHARED_NO_READ_WRITE'), \
            b.lock_status = 'GRANTED', b.lock_type IN ('EXCLUSIVE', 'SHARED_NO_READ_WRITE')) LIMIT 5000)) pairs \
        JOIN performance_schema.threads w ON w.thread_id = waiter JOIN performance_schema.threads b ON b.thread_id = holder",
    index_stats_enabled: "@@performance_schema_max_table_instances <> 0 AND @@performance_schema_max_table_handles <> 0",
    index_stats_hint: "MySQL does not count index use with these settings. Set the database parameters \
        performance_schema_max_table_instances and performance_schema_max_table_handles to -1, which needs a restart.",
    unused_condition: "IN (SELECT object_schema, object_name, index_name \
        FROM performance_schema.table_io_waits_summary_by_index_usage WHERE count_star = 0)",
};

const MARIADB: Dialect = Dialect {
    time_limit: "SET SESSION max_statement_time = 1",
    elapsed_ms: "FLOOR(time_ms)",
    // Skip transaction ID 0, which all read-only transactions share.
    lock_waits: "SELECT DISTINCT w.trx_mysql_thread_id AS blocks, b.trx_mysql_thread_id AS blocker \
        FROM information_schema.innodb_lock_waits JOIN information_schema.innodb_trx w ON w.trx_requested_lock_id = requested_lock_id \
        JOIN information_schema.innodb_trx b ON b.trx_id = blocking_trx_id AND b.trx_id <> 0",
    index_stats_enabled: "@@GLOBAL.userstat",
    index_stats_hint: "MariaDB does not count index use with these settings. Set the database parameter userstat to ON.",
    unused_condition: "NOT IN (SELECT table_schema, table_name, index_name FROM information_schema.index_statistics)",
};

pub(crate) struct MysqlProfiler {
    kind: EngineKind,
    dialect: &'static Dialect,
    connection: PersistentConnection,
}

impl MysqlProfiler {
    pub(crate) fn new(kind: EngineKind, target: Target) -> Self {
        let dialect = if kind == EngineKind::Mariadb { &MARIADB } else { &MYSQL };
        Self { kind, dialect, connection: PersistentConnection::new(target.with_setup(dialect.time_limit)) }
    }

    /// The select list and `FROM` clause for [`Self::parse_session`]. It uses `information_schema.processlist` although MySQL
    /// deprecates it, because `performance_schema.processlist` lacks the text of prepared statements.
    fn sessions_sql(&self) -> String {
        let elapsed = self.dialect.elapsed_ms;
        format!(
            "id, user, db, command, state, LEFT(info, 1024) AS statement, {elapsed} AS elapsed_ms FROM information_schema.processlist"
        )
    }

    fn parse_session(&self, row: &Row) -> Option<Session> {
        let state = if row.text("command") == "Sleep" { "idle" } else { row.text("state") };
        Some(Session {
            id: row.number("id")?,
            user: row.text("user").to_owned(),
            database: row.text("db").to_owned(),
            statement: Statement::redact(self.kind, row.text("statement")),
            elapsed_ms: row.number("elapsed_ms").unwrap_or(0),
            wait: classify_wait(state),
            state: state.to_owned(),
        })
    }
}

#[async_trait]
impl Profiler for MysqlProfiler {
    async fn sample(&self, deadline: Duration) -> Result<Sample, EngineError> {
        let call = Call::new("sample sessions", deadline);
        let mut connection = self.connection.lock(&call).await?;
        let active = format!("SELECT {} WHERE command NOT IN ('Sleep', 'Connect') AND {IS_CLIENT}", self.sessions_sql());
        let rows = connection.rows(&call, &format!("{active} ORDER BY elapsed_ms DESC LIMIT {SESSIONS_MAX}; {COUNTERS}")).await?;
        let mut sessions: Vec<_> = rows.iter().filter_map(|row| self.parse_session(row)).collect();
        let counter = |name: &str| rows.iter().rfind(|row| row.text("Variable_name") == name)?.number("Value");
        // Thread states do not show row lock waits. Querying InnoDB latches its lock table, so do it only if a session is waiting.
        if counter("Innodb_row_lock_current_waits") > Some(0) {
            let waiting: Vec<_> =
                connection.rows(&call, ROW_LOCK_WAITS).await?.iter().filter_map(|row| row.number("id")).collect();
            for session in sessions.iter_mut().filter(|session| waiting.contains(&session.id)) {
                (session.wait, session.state) = (Wait::Lock, "Waiting for row lock".to_owned());
            }
        }
        Ok(Sample {
            sessions,
            operations: counter("Questions").unwrap_or(0),
            rollbacks: counter("Handler_rollback").unwrap_or(0),
        })
    }

    async fn blockers(&self, waiting: &[u64], deadline: Duration) -> Result<Vec<Blocker>, EngineError> {
        let call = Call::new("find blocking sessions", deadline);
        let sql = format!(
            "SELECT blocks, {} JOIN ({}) waits ON id = blocker WHERE blocks IN ({}) ORDER BY elapsed_ms DESC LIMIT {SESSIONS_MAX}",
            self.sessions_sql(),
            self.dialect.lock_waits,
            waiting.iter().map(u64::to_string).collect::<Vec<_>>().join(", ")
        );
        let rows = self.connection.lock(&call).await?.rows(&call, &sql).await?;
        Ok(rows
            .iter()
            .filter_map(|row| Some(Blocker { blocks: row.number("blocks")?, session: self.parse_session(row)? }))
            .collect())
    }

    async fn unused_indexes(&self, deadline: Duration) -> Result<UnusedIndexes, EngineError> {
        let Dialect { index_stats_enabled, index_stats_hint, unused_condition, .. } = *self.dialect;
        let call = Call::new("find unused indexes", deadline);
        let mut connection = self.connection.lock(&call).await?;
        if !connection.row(&call, &format!("SELECT {index_stats_enabled} AS counts")).await?.is_some_and(|row| row.flag("counts"))
        {
            return Ok(UnusedIndexes { indexes: Vec::new(), incomplete: Some(index_stats_hint.to_owned()) });
        }
        // Skip full-text indexes, whose use neither engine counts.
        let sql = format!(
            "SELECT s.table_schema, s.table_name, s.index_name, z.stat_value * @@innodb_page_size AS bytes \
             FROM information_schema.statistics s LEFT JOIN mysql.innodb_index_stats z ON z.database_name = s.table_schema \
               AND z.table_name = s.table_name AND z.index_name = s.index_name AND z.stat_name = 'size' \
             WHERE s.table_schema NOT IN ('mysql', 'sys', 'information_schema', 'performance_schema', 'regent') \
               AND s.non_unique = 1 AND s.seq_in_index = 1 AND s.index_type <> 'FULLTEXT' \
               AND (s.table_schema, s.table_name, s.index_name) {unused_condition} ORDER BY bytes DESC LIMIT {INDEXES_MAX}"
        );
        let rows = connection.rows(&call, &sql).await?;
        let index = |row: &Row| Index {
            database: row.text("table_schema").to_owned(),
            table: row.text("table_name").to_owned(),
            name: row.text("index_name").to_owned(),
            bytes: row.number("bytes"),
        };
        Ok(UnusedIndexes { indexes: rows.iter().map(index).collect(), incomplete: None })
    }
}

fn classify_wait(state: &str) -> Wait {
    let state = state.to_ascii_lowercase();
    let has = |parts: &[&str]| parts.iter().any(|part| state.contains(part));
    if (state.starts_with("waiting for") && has(&[" lock", "table flush"])) || state == "user lock" {
        Wait::Lock
    } else if has(&["commit", "semi-sync", "binlog"]) {
        Wait::Commit
    } else if has(&[" client", " net"]) {
        Wait::Client
    } else if has(&["waiting", "sleep", "idle"]) {
        Wait::Other
    } else {
        Wait::Running
    }
}
