//! MySQL and MariaDB status counters, for monitoring.

use regent_core::counts::ServerCounters;

use super::session::{Call, Row, Target};
use crate::error::EngineError;

const STATUS_SQL: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Threads_connected', 'Handler_commit', 'Handler_rollback', \
    'Innodb_row_lock_current_waits', 'Innodb_buffer_pool_read_requests', 'Innodb_buffer_pool_reads', 'Created_tmp_disk_tables')";

/// Reads database sizes from InnoDB's statistics, so no table is opened.
const DATABASE_SIZES_SQL: &str = "SELECT database_name AS name, CAST(SUM(clustered_index_size + sum_of_other_index_sizes) * @@GLOBAL.innodb_page_size \
    AS UNSIGNED) AS bytes FROM mysql.innodb_table_stats WHERE database_name NOT IN ('mysql', 'sys') GROUP BY database_name";

/// Reads the counters in a new session, so that slow statistics never block the agent's persistent connections.
pub(crate) async fn read_counters(
    target: &Target,
    process_list: &str,
    with_sizes: bool,
    call: &Call,
) -> Result<ServerCounters, EngineError> {
    let mut session = target.connect(call).await?;
    let status = session.rows(call, STATUS_SQL).await?;
    // Match the system time zone, in which InnoDB reports a transaction's start.
    session.run(call, "SET SESSION time_zone = 'SYSTEM'").await?;
    let ages = format!(
        "SELECT @@GLOBAL.max_connections AS most, \
         (SELECT COALESCE(MAX(TIMESTAMPDIFF(SECOND, trx_started, NOW())), 0) FROM information_schema.INNODB_TRX) AS oldest, \
         (SELECT COALESCE(MAX(TIME), 0) FROM {process_list} WHERE COMMAND IN ('Query', 'Execute') AND ID <> CONNECTION_ID()) AS longest"
    );
    let ages = session.row(call, &ages).await?;
    // Omit the database sizes if their query fails or times out. It can take longer than all the other queries.
    let size_rows = if with_sizes { session.rows(call, DATABASE_SIZES_SQL).await.unwrap_or_default() } else { Vec::new() };
    let counter = |name: &str| status.iter().find(|row| row.text("Variable_name") == name)?.number("Value");
    let seconds = |name: &str| ages.as_ref()?.text(name).parse::<f64>().ok().map(|age| age.max(0.0));
    let size = |row: &Row| Some((row.text("name").to_owned(), row.number("bytes")?));
    Ok(ServerCounters {
        connections: counter("Threads_connected"),
        connections_max: ages.as_ref().and_then(|row| row.number("most")),
        transactions: counter("Handler_commit").zip(counter("Handler_rollback")).map(|(commits, rollbacks)| commits + rollbacks),
        oldest_transaction_s: seconds("oldest"),
        longest_statement_s: seconds("longest"),
        waiting: counter("Innodb_row_lock_current_waits"),
        cache_hits: counter("Innodb_buffer_pool_read_requests")
            .zip(counter("Innodb_buffer_pool_reads"))
            .map(|(requests, misses)| requests.saturating_sub(misses)),
        cache_misses: counter("Innodb_buffer_pool_reads"),
        temporary: counter("Created_tmp_disk_tables"),
        id_age: None,
        databases: size_rows.iter().filter_map(size).collect(),
    })
}
