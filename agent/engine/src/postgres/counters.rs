//! PostgreSQL statistics counters, for monitoring.

use regent_core::counts::ServerCounters;

use super::Postgres;
use super::session::Call;
use crate::error::EngineError;

const COUNTERS_SQL: &str = "\
    SELECT current_setting('max_connections') AS most, \
           (SELECT count(*) FROM pg_stat_activity WHERE backend_type = 'client backend') AS connections, \
           (SELECT coalesce(max(extract(epoch FROM clock_timestamp() - xact_start)), 0) FROM pg_stat_activity \
            WHERE backend_type = 'client backend' AND pid <> pg_backend_pid()) AS oldest, \
           (SELECT coalesce(max(extract(epoch FROM clock_timestamp() - query_start)), 0) FROM pg_stat_activity \
            WHERE backend_type = 'client backend' AND pid <> pg_backend_pid() AND state = 'active') AS longest, \
           (SELECT count(DISTINCT pid) FROM pg_locks WHERE NOT granted) AS waiting, \
           (SELECT max(age(datfrozenxid)) FROM pg_database) AS frozen, \
           sum(xact_commit + xact_rollback)::bigint AS ended, sum(blks_hit)::bigint AS hits, sum(blks_read)::bigint AS misses, \
           sum(temp_files)::bigint AS temporary \
    FROM pg_stat_database";

/// Expensive: it stats every file of every database.
const DATABASE_SIZES_SQL: &str = "SELECT datname, pg_database_size(oid) AS bytes FROM pg_database WHERE datallowconn AND datconnlimit <> -2 AND NOT datistemplate";

impl Postgres {
    pub(super) async fn query_counters(&self, sizes: bool, call: Call) -> Result<ServerCounters, EngineError> {
        // A new session, so that the persistent ones never wait for statistics.
        let mut session = self.status.target().connect(call).await?;
        let row = session.row(COUNTERS_SQL).await?;
        // Omit the sizes if their slow query fails or times out.
        let databases = if sizes { session.rows(DATABASE_SIZES_SQL).await.unwrap_or_default() } else { Vec::new() };
        let sized = databases.iter().filter_map(|row| Some((row.text("datname").to_owned(), row.parse("bytes")?)));
        Ok(ServerCounters {
            connections: row.parse("connections"),
            connections_max: row.parse("most"),
            transactions: row.parse("ended"),
            oldest_transaction_s: row.parse("oldest"),
            longest_statement_s: row.parse("longest"),
            waiting: row.parse("waiting"),
            cache_hits: row.parse("hits"),
            cache_misses: row.parse("misses"),
            temporary: row.parse("temporary"),
            id_age: row.parse("frozen"),
            databases: sized.collect(),
        })
    }
}
