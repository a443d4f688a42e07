//! Finds large tables without a usable key. A replica may read such a table once for each changed row.

use regent_core::Reason;

use super::session::{Call, Session};
use crate::error::EngineError;

/// Changing all rows of such a table keeps a replica busy for about 15 s. The time grows with the square of the size.
const LARGE_ROWS: u64 = 10_000;
const LISTED_MAX: usize = 5;

/// InnoDB gives a hidden clustered index to tables without a primary key or a unique key on `NOT NULL` columns. So its statistics
/// name them, and no table has to be opened.
pub(crate) async fn warning(sql: &mut Session, call: &Call) -> Result<Option<String>, EngineError> {
    let query = format!(
        "SELECT CONCAT(database_name, '.', SUBSTRING_INDEX(table_name, '#', 1)) AS name FROM mysql.innodb_index_stats \
         WHERE index_name = 'GEN_CLUST_INDEX' AND stat_name = 'n_diff_pfx01' AND table_name NOT LIKE '#%' \
         GROUP BY name HAVING SUM(stat_value) >= {LARGE_ROWS} ORDER BY SUM(stat_value) DESC LIMIT {}",
        LISTED_MAX + 1
    );
    let tables = sql.rows(call, &query).await?;
    let names = tables.iter().take(LISTED_MAX).map(|row| row.text("name")).collect::<Vec<_>>().join(", ");
    let more = if tables.len() > LISTED_MAX { " and others" } else { "" };
    let message = format!("large changes to tables without a primary key can delay a failover by minutes: {names}{more}");
    Ok((!tables.is_empty()).then(|| Reason::TablesWithoutKey.tag(Reason::escape(&message))))
}
