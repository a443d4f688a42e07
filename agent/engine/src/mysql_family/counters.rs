//! MySQL and MariaDB status counters, for monitoring.

use regent_core::counts::Counts;

use super::session::{Call, Row, Target};
use crate::error::EngineError;

const STATUS: &str = "SHOW GLOBAL STATUS WHERE Variable_name IN ('Threads_connected', 'Handler_commit', 'Handler_rollback', \
    'Innodb_row_lock_current_waits', 'Innodb_buffer_pool_read_requests', 'Innodb_buffer_pool_reads', 'Created_tmp_disk_tables')";

/// As InnoDB's statistics have it: no table is opened for it.
const SIZES: &str = "SELECT database_name AS name, CAST(SUM(clustered_index_size + sum_of_other_index_sizes) * @@GLOBAL.innodb_page_size \
    AS UNSIGNED) AS bytes FROM mysql.innodb_table_stats WHERE database_name NOT IN ('mysql', 'sys') GROUP BY database_name";

/// Asks by a session of its own, for the kept ones are never to wait for statistics. `sessions` is the table with all sessions.
pub(crate) async fn counts(target: &Target, sessions: &str, sizes: bool, call: &Call) -> Result<Counts, EngineError> {
    let mut session = target.connect(call).await?;
    let status = session.rows(call, STATUS).await?;
    // InnoDB tells when a transaction began by the machine's clock.
    session.run(call, "SET SESSION time_zone = 'SYSTEM'").await?;
    let ages = format!(
        "SELECT @@GLOBAL.max_connections AS most, \
         (SELECT COALESCE(MAX(TIMESTAMPDIFF(SECOND, trx_started, NOW())), 0) FROM information_schema.INNODB_TRX) AS oldest, \
         (SELECT COALESCE(MAX(TIME), 0) FROM {sessions} WHERE COMMAND IN ('Query', 'Execute') AND ID <> CONNECTION_ID()) AS longest"
    );
    let ages = session.row(call, &ages).await?;
    // They may take longer than all else, and are left out then.
    let sized = if sizes { session.rows(call, SIZES).await.unwrap_or_default() } else { Vec::new() };
    let counted = |name: &str| status.iter().find(|row| row.text("Variable_name") == name)?.number("Value");
    let seconds = |name: &str| ages.as_ref()?.text(name).parse::<f64>().ok().map(|age| age.max(0.0));
    let size = |row: &Row| Some((row.text("name").to_owned(), row.number("bytes")?));
    Ok(Counts {
        connections: counted("Threads_connected"),
        connections_max: ages.as_ref().and_then(|row| row.number("most")),
        transactions: counted("Handler_commit").zip(counted("Handler_rollback")).map(|(commits, rollbacks)| commits + rollbacks),
        oldest_transaction_s: seconds("oldest"),
        longest_statement_s: seconds("longest"),
        waiting: counted("Innodb_row_lock_current_waits"),
        cache_hits: counted("Innodb_buffer_pool_read_requests")
            .zip(counted("Innodb_buffer_pool_reads"))
            .map(|(asked, read)| asked.saturating_sub(read)),
        cache_misses: counted("Innodb_buffer_pool_reads"),
        temporary: counted("Created_tmp_disk_tables"),
        id_age: None,
        databases: sized.iter().filter_map(size).collect(),
    })
}
