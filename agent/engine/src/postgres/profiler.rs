//! Samples PostgreSQL's statistics views. No query locks a user's table.

use std::cmp::Reverse;
use std::time::Duration;

use async_trait::async_trait;
use regent_core::EngineKind;

use super::drain::IS_CLIENT;
use super::session::{Call, PersistentConnection, Row, Target};
use crate::EngineError;
use crate::profiler::{Blocker, INDEXES_MAX, Index, Profiler, SESSIONS_MAX, Sample, Session, Statement, UnusedIndexes, Wait};

const SESSION_COLUMNS: &str = "pid::text, usename::text, datname::text, query::varchar(1024)::text, wait_event_type, wait_event, state, \
    (extract(epoch FROM clock_timestamp() - query_start) * 1000)::bigint::text AS elapsed_ms";
const COUNTERS: &str =
    "SELECT sum(xact_commit + xact_rollback)::text AS operations, sum(xact_rollback)::text AS rollbacks FROM pg_stat_database";
const DATABASES: &str = "SELECT datname FROM pg_database WHERE datallowconn AND datconnlimit <> -2 AND NOT datistemplate \
    ORDER BY pg_stat_get_db_xact_commit(oid) DESC";
/// Limits the databases searched for unused indexes, because each needs its own connection.
const DATABASES_MAX: usize = 20;
/// Lists unused indexes. It estimates sizes from `relpages`, because `pg_relation_size` would lock the index.
const UNUSED_INDEXES_SQL: &str = "SELECT format('%I.%I', s.schemaname, s.relname) AS relation, s.indexrelname, \
    c.relpages * current_setting('block_size')::bigint AS bytes \
    FROM pg_stat_user_indexes s JOIN pg_index i USING (indexrelid) JOIN pg_class c ON c.oid = s.indexrelid \
    WHERE s.idx_scan = 0 AND i.indisvalid AND NOT i.indisunique AND NOT i.indisexclusion AND c.relpersistence <> 't'";

pub(super) struct PostgresProfiler(PersistentConnection);

impl PostgresProfiler {
    pub(super) fn new(target: Target) -> Self {
        Self(PersistentConnection::new(target.with_setting("statement_timeout", "1000")))
    }

    /// Lists the largest unused indexes of `database`. Disconnects after a single query, because `DROP DATABASE` waits only 5 s
    /// for other sessions to end.
    async fn unused_indexes_in(&self, database: &str, call: Call) -> Result<Vec<Index>, EngineError> {
        let target = self.0.target().clone().in_database(database);
        let rows =
            target.connect(call).await?.rows(&format!("{UNUSED_INDEXES_SQL} ORDER BY bytes DESC LIMIT {INDEXES_MAX}")).await?;
        let index = |row: &Row| Index {
            database: database.to_owned(),
            table: row.text("relation").to_owned(),
            name: row.text("indexrelname").to_owned(),
            bytes: row.parse("bytes"),
        };
        Ok(rows.iter().map(index).collect())
    }
}

#[async_trait]
impl Profiler for PostgresProfiler {
    async fn sample(&self, deadline: Duration) -> Result<Sample, EngineError> {
        let mut connection = self.0.lock(Call::new("sample sessions", deadline)).await?;
        let sql = format!(
            "SELECT * FROM ({COUNTERS}) counters LEFT JOIN (SELECT {SESSION_COLUMNS} FROM pg_stat_activity \
             WHERE state = 'active' AND {IS_CLIENT}) sessions ON true ORDER BY elapsed_ms::bigint DESC LIMIT {SESSIONS_MAX}"
        );
        let rows = connection.rows_prepared(&sql).await?;
        let counter = |name: &str| rows.first().and_then(|row| row.parse(name)).unwrap_or(0);
        let sessions = rows.iter().filter_map(parse_session).collect();
        Ok(Sample { sessions, operations: counter("operations"), rollbacks: counter("rollbacks") })
    }

    async fn blockers(&self, waiting: &[u64], deadline: Duration) -> Result<Vec<Blocker>, EngineError> {
        let sql = format!(
            "SELECT blocks, {SESSION_COLUMNS} FROM unnest(ARRAY{waiting:?}) blocks, unnest(pg_blocking_pids(blocks)) blocker \
             JOIN pg_stat_activity ON pid = blocker ORDER BY xact_start LIMIT {SESSIONS_MAX}"
        );
        let rows = self.0.lock(Call::new("find blocking sessions", deadline)).await?.rows(&sql).await?;
        Ok(rows.iter().filter_map(|row| Some(Blocker { blocks: row.parse("blocks")?, session: parse_session(row)? })).collect())
    }

    async fn unused_indexes(&self, deadline: Duration) -> Result<UnusedIndexes, EngineError> {
        let call = Call::new("find unused indexes", deadline);
        let databases = self.0.lock(call).await?.rows(DATABASES).await?;
        let mut indexes = Vec::new();
        let mut incomplete =
            (databases.len() > DATABASES_MAX).then(|| format!("Only the {DATABASES_MAX} busiest databases were searched."));
        for row in databases.iter().take(DATABASES_MAX) {
            match self.unused_indexes_in(row.text("datname"), call).await {
                Ok(found) => indexes.extend(found),
                Err(error) => incomplete = Some(format!("Cannot search the database {}: {}", row.text("datname"), error.detail)),
            }
        }
        indexes.sort_by_key(|index| Reverse(index.bytes));
        indexes.truncate(INDEXES_MAX);
        Ok(UnusedIndexes { indexes, incomplete })
    }
}

fn parse_session(row: &Row) -> Option<Session> {
    let (state, class, event) = (row.text("state"), row.text("wait_event_type"), row.text("wait_event"));
    Some(Session {
        id: row.parse("pid")?,
        user: row.text("usename").to_owned(),
        database: row.text("datname").to_owned(),
        statement: Statement::redact(EngineKind::Postgres, row.text("query")),
        elapsed_ms: row.parse("elapsed_ms").unwrap_or(0),
        wait: classify_wait(class, event),
        state: if state == "active" && !class.is_empty() { format!("{class}:{event}") } else { state.to_owned() },
    })
}

fn classify_wait(class: &str, event: &str) -> Wait {
    match (class, event) {
        ("", _) => Wait::Running,
        // Match both spellings, because version 17 renamed these events.
        (_, "SyncRep" | "WALWrite" | "WalWrite" | "WALSync" | "WalSync") => Wait::Commit,
        ("IO", _) => Wait::Io,
        ("Lock", _) => Wait::Lock,
        ("Client", _) => Wait::Client,
        _ => Wait::Other,
    }
}
