//! Finds the indexes in the cached tablespaces, and the columns of their keys.

use regent_core::EngineKind;

use super::key::Column;
use crate::EngineError;
use crate::mysql_family::session::{Call, Row, Session, identifier, literal};
use crate::warming::STEP_TIMEOUT;

const MYSQL_SPACES: &str = "SELECT space, name, path FROM information_schema.innodb_tablespaces_brief";
/// Decodes the name of a table in MariaDB's `innodb_sys_tables`.
pub(crate) const TABLE_NAME: &str = "CONVERT(CAST(REPLACE(REPLACE(name, '/', '@002f'), '#', '@0023') AS BINARY) USING filename)";
/// MySQL lists no indexes of partitions. It creates the clustered index's root on this page.
const FIRST_ROOT: u32 = 4;

pub(super) struct Index {
    pub(super) space: u32,
    pub(super) path: String,
    pub(super) root: u32,
    /// The index's name in messages.
    pub(super) label: String,
    /// A query that reads only this index, up to the key range in its `WHERE` clause.
    pub(super) select: String,
    /// The fields of its node pointers. Empty if they are not supported.
    pub(super) columns: Vec<Column>,
}

struct Root<'a> {
    name: &'a str,
    page: u32,
    is_clustered: bool,
}

pub(super) async fn indexes(session: &mut Session, kind: EngineKind, spaces: &[u32]) -> Result<Vec<Index>, EngineError> {
    let call = Call::new("list the cached indexes", STEP_TIMEOUT);
    let ids = spaces.iter().fold("NULL".to_owned(), |ids, space| ids + &format!(", {space}"));
    let mariadb_spaces =
        format!("SELECT space, CONCAT(name, '.ibd') AS path, {TABLE_NAME} AS name FROM information_schema.innodb_sys_tables");
    let (tables, sys) = if kind == EngineKind::Mariadb { (mariadb_spaces.as_str(), "sys_") } else { (MYSQL_SPACES, "") };
    let tables = session.rows(&call, &format!("{tables} WHERE space_type = 'Single' AND space IN ({ids})")).await?;
    let roots = format!("SELECT space, name, page_no, type FROM information_schema.innodb_{sys}indexes WHERE space IN ({ids})");
    let roots = session.rows(&call, &roots).await?;
    let mut indexes = Vec::new();
    for table in &tables {
        let root = |row| {
            let page = Row::text(row, "page_no").parse().ok()?;
            Some(Root { name: row.text("name"), page, is_clustered: row.number("type")? & 1 == 1 })
        };
        let mut own: Vec<_> = roots.iter().filter(|row| row.first() == table.first()).filter_map(root).collect();
        if own.is_empty() {
            own.push(Root { name: "PRIMARY", page: FIRST_ROOT, is_clustered: true });
        }
        indexes.extend(indexes_of(session, kind, table, &own).await?);
    }
    Ok(indexes)
}

/// Those of `spaces` that hold a user's table, whether or not it can be warmed.
pub(super) async fn user_spaces(session: &mut Session, kind: EngineKind, spaces: &[u32]) -> Result<Vec<u32>, EngineError> {
    let ids = spaces.iter().fold("NULL".to_owned(), |ids, space| ids + &format!(", {space}"));
    let sys = if kind == EngineKind::Mariadb { "sys_" } else { "" };
    let sql = format!(
        "SELECT DISTINCT space FROM information_schema.innodb_{sys}tables WHERE space IN ({ids}) AND name LIKE '%/%' \
         AND SUBSTRING_INDEX(name, '/', 1) NOT IN ('mysql', 'sys', 'regent')"
    );
    let rows = session.rows(&Call::new("list the cached tablespaces", STEP_TIMEOUT), &sql).await?;
    Ok(rows.iter().filter_map(|row| row.text("space").parse().ok()).collect())
}

async fn indexes_of(session: &mut Session, kind: EngineKind, space: &Row, roots: &[Root<'_>]) -> Result<Vec<Index>, EngineError> {
    let name = split_name(space.text("name")).filter(|(database, ..)| !["mysql", "sys", "regent"].contains(database));
    let Some((database, table, partition)) = name else { return Ok(Vec::new()) };
    let filter = format!("WHERE table_schema = {} AND table_name = {}", literal(database), literal(table));
    let sql = format!(
        "SELECT index_name, column_name, collation, sub_part FROM information_schema.statistics {filter} ORDER BY seq_in_index; \
         SELECT column_name, data_type, column_type, is_nullable, character_set_name, character_octet_length, \
         character_maximum_length, datetime_precision, numeric_precision, numeric_scale, extra \
         FROM information_schema.columns {filter}"
    );
    let rows = session.rows(&Call::new("describe an index", STEP_TIMEOUT), &sql).await?;
    let partition = partition.map(|name| format!(" PARTITION ({})", identifier(name))).unwrap_or_default();
    let (label, table) = (format!("{database}.{table}"), format!("{}.{}{partition}", identifier(database), identifier(table)));
    let clustered = roots.iter().find(|root| root.is_clustered).map_or("", |root| root.name);
    let index = |root: &Root<'_>| Index {
        space: space.text("space").parse().unwrap_or(0),
        path: space.text("path").trim_start_matches("./").to_owned(),
        root: root.page,
        label: format!("{label}.{}", root.name),
        select: select(kind, &rows, root, clustered, &table),
        columns: key_columns(&rows, root.name, clustered).unwrap_or_default(),
    };
    // Without columns, this is one of InnoDB's internal tables.
    Ok(roots.iter().filter(|_| !rows.is_empty()).map(index).collect())
}

/// With stale statistics, MySQL scans all of an index that covers the query. So a scan also names a column outside the key. In a
/// secondary index, a condition that is never true then keeps the rows from being read. For `COUNT(*)`, MySQL may choose another
/// index.
fn select(kind: EngineKind, rows: &[Row], root: &Root<'_>, clustered: &str, table: &str) -> String {
    let is_in = |index: &str, column: &Row| {
        rows.iter().any(|row| row.optional("index_name") == Some(index) && row.text("column_name") == column.text("column_name"))
    };
    // A BLOB would be read from other pages, and a virtual column would be computed.
    let plain = || rows.iter().filter(|row| Column::parse(row, false).is_some() && !row.text("extra").contains("VIRTUAL"));
    // A long string may be on other pages too.
    let other = plain()
        .filter(|row| !is_in(root.name, row) && !is_in(clustered, row))
        .min_by_key(|row| row.number("character_octet_length"));
    // MySQL evaluates no condition inside an index of a virtual column.
    let has_virtual = rows.iter().any(|row| row.text("extra").contains("VIRTUAL") && is_in(root.name, row));
    let own = plain().find(|row| kind == EngineKind::Mysql && !has_virtual && is_in(root.name, row));
    let length = |row: &Row| format!("LENGTH({})", identifier(row.text("column_name")));
    let (summand, guard) = match (other, own) {
        (Some(other), _) if root.is_clustered => (length(other), String::new()),
        (Some(other), Some(own)) => (length(other), format!(" {} < 0 AND", length(own))),
        _ => ("1".to_owned(), String::new()),
    };
    format!("SELECT SUM({summand}) FROM {table} FORCE INDEX ({}) WHERE{guard}", identifier(root.name))
}

/// Splits `database/table#p#partition#sp#subpartition`.
pub(crate) fn split_name(name: &str) -> Option<(&str, &str, Option<&str>)> {
    let (database, rest) = name.split_once('/')?;
    Some(match rest.to_ascii_lowercase().rfind("#p#") {
        Some(end) => (database, &rest[..end], rest.rsplit('#').next()),
        None => (database, rest, None),
    })
}

/// The index's own columns, followed by the other columns of the clustered index.
fn key_columns(rows: &[Row], index: &str, clustered: &str) -> Option<Vec<Column>> {
    let parts = |name| rows.iter().filter(move |row| row.optional("index_name") == Some(name));
    let is_same = |a: &Row, b: &Row| a.text("column_name") == b.text("column_name");
    let mut columns = Vec::new();
    for part in parts(index).chain(parts(clustered).filter(|part| !parts(index).any(|own| is_same(own, part)))) {
        // A scan of a column's prefix would also read the rows.
        let definition =
            rows.iter().find(|row| row.has("data_type") && is_same(row, part) && part.optional("sub_part").is_none());
        columns.push(Column::parse(definition?, part.text("collation") == "D")?);
    }
    if parts(clustered).next().is_none() {
        columns.push(Column::row_id());
    }
    (parts(index).next().is_some() && columns[0].is_comparable()).then_some(columns)
}
