//! Finds an exhausted resource, and names the sessions that hold most of it.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use regent_core::EngineKind;

use super::clients::{IS_CLIENT, SHOW_PROCESSLIST, process_list};
use super::session::{Call, PersistentConnection, Row};
use crate::EngineError;
use crate::exhaustion::{HOLDERS_MAX, Resource, TEMPORARY_BYTES_MIN};

/// The status variables that count file descriptors.
const FILE_COUNTERS: [&str; 3] = ["Open_files", "Innodb_num_open_files", "Threads_connected"];
/// The most descriptors that they miss: listening sockets, logs and the like.
const UNCOUNTED_FILES: u64 = 100;

/// See [`crate::traits::Health::exhausted_resource`].
pub(crate) async fn exhausted_resource(
    connection: &PersistentConnection,
    deadline: Duration,
) -> Result<Option<Resource>, EngineError> {
    let call = Call::new("compare the server's counters with its limits", deadline);
    let sql = format!(
        "SHOW GLOBAL STATUS WHERE Variable_name IN ('{}', 'Prepared_stmt_count'); \
         SELECT @@GLOBAL.open_files_limit AS files, @@GLOBAL.max_prepared_stmt_count AS statements",
        FILE_COUNTERS.join("', '")
    );
    let rows = connection.lock(&call).await?.rows(&call, &sql).await?;
    let counter = |name: &str| rows.iter().find(|row| row.text("Variable_name") == name)?.number("Value");
    let reaches = |used: u64, limit| rows.last().and_then(|row| row.number(limit)).is_some_and(|max| (1..=used).contains(&max));
    if reaches(FILE_COUNTERS.into_iter().filter_map(counter).sum::<u64>() + UNCOUNTED_FILES, "files") {
        return Ok(Some(Resource::Files));
    }
    Ok(reaches(counter("Prepared_stmt_count").unwrap_or(0), "statements").then_some(Resource::PreparedStatements))
}

/// See [`crate::traits::Health::resource_holders`].
pub(crate) async fn query(
    kind: EngineKind,
    connection: &PersistentConnection,
    resource: Resource,
    deadline: Duration,
) -> Result<Vec<String>, EngineError> {
    let call = Call::new("find the holders of a resource", deadline);
    let mut session = connection.lock(&call).await?;
    match session.rows(&call, &format!("{} LIMIT {HOLDERS_MAX}", holders_sql(kind, resource))).await {
        Err(failed) if failed.number != 0 && resource == Resource::Files => {
            Ok(largest_clients(&session.rows(&call, SHOW_PROCESSLIST).await?))
        }
        rows => Ok(rows?.iter().map(|row| row.text("holder").to_owned()).collect()),
    }
}

/// The accounts and hosts with the most sessions.
fn largest_clients(sessions: &[Row]) -> Vec<String> {
    let mut counts = BTreeMap::<String, usize>::new();
    for row in sessions.iter().filter(|row| !row.text("host").is_empty()) {
        let (user, host) = (row.text("user"), row.text("host"));
        if !crate::client_rules::is_regent_account(user) && user != "event_scheduler" {
            *counts.entry(format!("{user}@{}", host.rsplit_once(':').map_or(host, |(host, _port)| host))).or_default() += 1;
        }
    }
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, count)| Reverse(*count));
    counts.iter().take(HOLDERS_MAX).map(|(client, count)| format!("{client} with {count} sessions")).collect()
}

fn holders_sql(kind: EngineKind, resource: Resource) -> String {
    let list = process_list(kind);
    let by_session = |amounts: &str, unit: &str| {
        format!(
            "SELECT CONCAT('session ', id, ' of ', user, '@', host, ' with ', amount, ' {unit}') AS holder \
             FROM ({amounts}) held JOIN {list} USING (id) ORDER BY amount DESC"
        )
    };
    match (resource, kind) {
        (Resource::Locks, _) => by_session(
            "SELECT trx_mysql_thread_id AS id, trx_rows_locked AS amount FROM information_schema.innodb_trx",
            "row locks",
        ),
        // Each temporary table and each statement takes some of its session's memory.
        (Resource::Memory | Resource::Files | Resource::PreparedStatements, EngineKind::Mariadb) => {
            by_session(&format!("SELECT id, memory_used AS amount FROM {list} WHERE {IS_CLIENT}"), "bytes of memory")
        }
        (Resource::TemporarySpace, EngineKind::Mysql) => {
            let spaces = "information_schema.innodb_session_temp_tablespaces WHERE state = 'ACTIVE'";
            let is_large = format!("(SELECT SUM(size) FROM {spaces}) >= {TEMPORARY_BYTES_MIN}");
            by_session(&format!("SELECT id, SUM(size) AS amount FROM {spaces} AND {is_large} GROUP BY id"), "bytes")
        }
        _ => format!(
            "SELECT CONCAT(client, ' with ', COUNT(*), ' sessions, such as ', MIN(id)) AS holder FROM (SELECT id, \
             CONCAT(user, '@', SUBSTRING_INDEX(host, ':', 1)) AS client FROM {list} WHERE {IS_CLIENT}) clients GROUP BY client ORDER BY COUNT(*) DESC"
        ),
    }
}
