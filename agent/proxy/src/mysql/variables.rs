//! Finds a session's system and user variables, and reads their values as SQL literals.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use mysql_common::constants::{ColumnFlags, ColumnType};
use regent_core::MemberId;
use regent_proxyapi::{USER_VARIABLES, UserVariables};
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::connection::{Connection, quote, text, unpadded};
use crate::agents::REQUEST_TIMEOUT;
use crate::error::{Cause, Error, Result};
use crate::shared::{Shared, lock};

/// Variables that are copied even if they equal the global value, which may differ or not exist on the next server.
const ALWAYS_COPIED: &[&str] = &[
    "autocommit",
    "character_set_client",
    "character_set_connection",
    "character_set_results",
    "collation_connection",
    "last_insert_id",
    "sql_log_bin",
    "sql_mode",
    "time_zone",
    "transaction_isolation",
    "transaction_read_only",
    "tx_isolation",
    "tx_read_only",
];
/// Variables that depend on the current database or on the server's GTID position.
const NEVER_COPIED: &[&str] = &["character_set_database", "collation_database", "gtid_executed", "gtid_owned", "gtid_purged"];
const USER_VARIABLES_MAX: usize = 1000;

/// A variable as SQL, with its `@` or `@@`, and its value as a literal.
pub(super) type Assignment = (String, String);

/// Each agent's last list of user variables, and when it was requested. Sessions that wait together share one request.
pub(super) type NameCache = std::sync::Mutex<BTreeMap<MemberId, Arc<Mutex<Option<(Instant, UserVariables)>>>>>;

/// A server's system variables, listed once for many sessions. A list per session would take too long in a switchover.
#[derive(Default)]
pub(super) struct Catalog {
    names: BTreeSet<String>,
    /// Selects the names of the variables that differ from their global value.
    differing_sql: String,
}

impl Catalog {
    pub(super) async fn read(connection: &mut Connection<'_>) -> Result<Self> {
        let (names, global) = if connection.is_mariadb {
            let scope = "information_schema.system_variables WHERE variable_scope";
            (
                list_names(connection, &format!("{scope} <> 'GLOBAL'")).await?,
                list_names(connection, &format!("{scope} = 'SESSION'")).await?,
            )
        } else {
            let session = list_names(connection, "performance_schema.session_variables").await?;
            (session, list_names(connection, "performance_schema.global_variables").await?)
        };
        let tests: Vec<_> =
            names.intersection(&global).map(|name| format!("IF(@@{name} <=> @@global.{name}, NULL, _binary'{name}')")).collect();
        Ok(Self { differing_sql: format!("SELECT CONCAT_WS(_binary' ', {}) a LIMIT 1", tests.join(", ")), names })
    }

    /// The system variables to copy to the new primary, sorted so that a character set comes before its collation.
    pub(super) async fn names_to_move(
        &self,
        connection: &mut Connection<'_>,
        assigned: &BTreeSet<Vec<u8>>,
    ) -> Result<Vec<String>> {
        let differing = connection.query(&self.differing_sql).await?.rows.concat().pop().ok_or(Cause::Protocol)?;
        let wanted = text(&differing)?
            .split(' ')
            .chain(ALWAYS_COPIED.iter().copied())
            .chain(assigned.iter().filter_map(|name| as_unquoted(name)));
        let names: BTreeSet<_> = wanted.filter(|name| self.names.contains(*name)).collect();
        Ok(names.iter().map(|name| format!("@@{name}")).collect())
    }
}

async fn list_names(connection: &mut Connection<'_>, table: &str) -> Result<BTreeSet<String>> {
    let rows = connection.query(&format!("SELECT CAST(LOWER(variable_name) AS BINARY) FROM {table} LIMIT 100000")).await?.rows;
    Ok(rows
        .iter()
        .flatten()
        .flatten()
        .filter_map(|name| as_unquoted(name))
        .filter(|name| !NEVER_COPIED.contains(name))
        .map(str::to_owned)
        .collect())
}

/// All user variables, including those that triggers and procedures have set.
pub(super) async fn user_variable_names(
    shared: &Shared,
    connection: &mut Connection<'_>,
    member: MemberId,
    id: u32,
    idle_since: Instant,
) -> Result<Vec<String>> {
    let names = if connection.is_mariadb {
        let sql = "SELECT CAST(variable_name AS BINARY) FROM information_schema.user_variables LIMIT 100000";
        let rows = connection.query(sql).await?.rows;
        rows.iter().flatten().map(|name| text(name).ok().map(str::to_owned)).collect()
    } else {
        fetch_from_agent(shared, member, id, idle_since).await
    };
    let names = names.filter(|names| names.len() <= USER_VARIABLES_MAX).ok_or(Error::Unmovable(Cause::UnknownState))?;
    Ok(names.iter().map(|name| format!("@{}", quote(name))).collect())
}

/// Asks the agent for the session's user variable names, because MySQL lists them only for privileged accounts.
async fn fetch_from_agent(shared: &Shared, member: MemberId, id: u32, idle_since: Instant) -> Option<Vec<String>> {
    let (cache, began) = (Arc::clone(lock(&shared.mysql.user_variables).entry(member).or_default()), Instant::now());
    let mut cached = cache.lock().await;
    // Any list since the session's last request will do, unless that lookup failed.
    if cached.as_ref().is_none_or(|(requested, listed)| *requested <= if listed.is_empty() { began } else { idle_since }) {
        let (agent, requested) = (shared.route().agents.remove(&member)?, Instant::now());
        let listed = Box::pin(shared.agents.call(&agent, USER_VARIABLES, &serde_json::Map::new(), REQUEST_TIMEOUT)).await;
        let listed =
            listed.inspect_err(|error| tracing::warn!(agent, error = format!("{error:#}"), "Cannot list user variables"));
        *cached = Some((requested, listed.unwrap_or_default()));
    }
    cached.as_ref()?.1.get(&id.into()).cloned()
}

pub(super) async fn read(connection: &mut Connection<'_>, names: Vec<String>) -> Result<Vec<Assignment>> {
    if names.is_empty() {
        return Ok(Vec::new());
    }
    // Select three columns per variable: `a` gives its type, `b` its value, and `c` its collation.
    let columns: Vec<_> =
        names.iter().map(|name| format!("{name} a, CAST({name} AS BINARY) b, CAST(COLLATION({name}) AS BINARY) c")).collect();
    let response = connection.query(&format!("SELECT {} LIMIT 1", columns.join(", "))).await?;
    let row = response.rows.first().filter(|row| row.len() == 3 * names.len()).ok_or(Cause::Protocol)?;
    let mut assignments = Vec::new();
    for ((name, values), column) in names.into_iter().zip(row.chunks(3)).zip(response.columns.iter().step_by(3)) {
        let value = match &values[1] {
            None if name.starts_with("@@") => Some("NULL".to_owned()),
            None => typed_null(&name, *column, text(&values[2])?),
            Some(value) if name.starts_with("@@") => system_literal(column.0, value),
            Some(value) => user_literal(*column, value, text(&values[2])?),
        };
        assignments.push((name, value.ok_or(Error::Unmovable(Cause::Setting))?));
    }
    Ok(assignments)
}

fn system_literal(kind: ColumnType, value: &[u8]) -> Option<String> {
    if kind.is_numeric_type() {
        as_unquoted(&unpadded(value)).map(str::to_owned)
    } else {
        Some(format!("_utf8mb4 X'{}'", hex::encode(value)))
    }
}

/// A literal that gives the variable the same type again.
fn user_literal((kind, flags): (ColumnType, ColumnFlags), value: &[u8], collation: &str) -> Option<String> {
    if !kind.is_numeric_type() {
        let character_set = as_unquoted(collation.as_bytes())?.split('_').next()?;
        return Some(format!("_{character_set} X'{}' COLLATE {}", hex::encode(value), quote(collation)));
    }
    let digits = unpadded(value);
    let number = as_unquoted(&digits)?;
    Some(match kind {
        ColumnType::MYSQL_TYPE_DOUBLE if !number.contains('e') => format!("{number}e0"),
        ColumnType::MYSQL_TYPE_NEWDECIMAL if !number.contains('.') => format!("CAST({number} AS DECIMAL(65))"),
        ColumnType::MYSQL_TYPE_LONGLONG if flags.contains(ColumnFlags::UNSIGNED_FLAG) => format!("CAST({number} AS UNSIGNED)"),
        _ => number.to_owned(),
    })
}

/// The SQL that assigns a typed NULL. MySQL keeps the previous value's signedness and collation, so assign a dummy value first.
fn typed_null(name: &str, (kind, flags): (ColumnType, ColumnFlags), collation: &str) -> Option<String> {
    let numeric = match kind {
        ColumnType::MYSQL_TYPE_DOUBLE => "DOUBLE",
        ColumnType::MYSQL_TYPE_NEWDECIMAL => "DECIMAL",
        _ if kind.is_numeric_type() && flags.contains(ColumnFlags::UNSIGNED_FLAG) => "UNSIGNED",
        _ if kind.is_numeric_type() => "SIGNED",
        _ => return user_literal((kind, flags), &[], collation).map(|empty| format!("{empty}, {name} = IF(0, {empty}, NULL)")),
    };
    Some(format!("CAST(0 AS {numeric}), {name} = CAST(NULL AS {numeric})"))
}

/// Returns the value as text if it needs no quoting.
fn as_unquoted(value: &[u8]) -> Option<&str> {
    str::from_utf8(value).ok().filter(|text| text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.+-".contains(&byte)))
}
