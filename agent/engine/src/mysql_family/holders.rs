//! Names the sessions that hold most of an exhausted resource.

use std::time::Duration;

use regent_core::EngineKind;

use super::clients::{IS_CLIENT, process_list};
use super::session::{Call, PersistentConnection};
use crate::EngineError;
use crate::exhaustion::{HOLDERS_MAX, Resource, TEMPORARY_BYTES_MIN};

/// See [`crate::traits::Health::resource_holders`].
pub(crate) async fn query(
    kind: EngineKind,
    connection: &PersistentConnection,
    resource: Resource,
    deadline: Duration,
) -> Result<Vec<String>, EngineError> {
    let call = Call::new("find the holders of a resource", deadline);
    let rows = connection.lock(&call).await?.rows(&call, &format!("{} LIMIT {HOLDERS_MAX}", holders_sql(kind, resource))).await?;
    Ok(rows.iter().map(|row| row.text("holder").to_owned()).collect())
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
        (Resource::Memory, EngineKind::Mariadb) => by_session(&format!("SELECT id, memory_used AS amount FROM {list}"), "bytes"),
        (Resource::TemporarySpace, EngineKind::Mysql) => {
            let spaces = "information_schema.innodb_session_temp_tablespaces WHERE state = 'ACTIVE'";
            let is_large = format!("(SELECT SUM(size) FROM {spaces}) >= {TEMPORARY_BYTES_MIN}");
            by_session(&format!("SELECT id, SUM(size) AS amount FROM {spaces} AND {is_large} GROUP BY id"), "bytes")
        }
        _ => format!(
            "SELECT CONCAT(client, ' with ', COUNT(*), ' sessions') AS holder FROM (SELECT CONCAT(user, '@', \
             SUBSTRING_INDEX(host, ':', 1)) AS client FROM {list} WHERE {IS_CLIENT}) clients GROUP BY client ORDER BY COUNT(*) DESC"
        ),
    }
}
