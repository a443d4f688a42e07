//! Table checksums for MySQL and MariaDB. Tables are scanned by their primary key, or by another `NOT NULL` key.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use regent_core::EngineKind;
use regent_core::verify::{ChunkDigest, ChunkEnd, ChunkRead, Key, Table, TableChunk, Tables};

use super::account::CheckAccount;
use super::{STATEMENT_TIMEOUT, micros};
use crate::error::{EngineError, Fault};
use crate::mysql_family::column::{Column, Columns, DIGEST_VERSION, key_condition};
use crate::mysql_family::session::{Call, Row, Session, SqlError, Target, identifier, literal};

/// The schemas of the server and of Regent, which are not compared because they differ between servers.
const SYSTEM_SCHEMAS: &str = "'information_schema', 'performance_schema', 'mysql', 'sys', 'regent'";
/// The server's error numbers for an unknown database, column or table.
const NOT_FOUND_ERRORS: [u16; 3] = [1049, 1054, 1146];
/// The server's error numbers for a table or index that is corrupt, or whose file is missing.
const CORRUPTION_ERRORS: [u16; 8] = [1034, 1035, 1194, 1195, 1712, 1812, 1877, 1932];
/// A table without a key is read in one statement, up to this size.
const MAX_SCAN_BYTES: u64 = 64 << 20;
/// Replaces [`MAX_SCAN_BYTES`] for storage engines in which readers block writers.
const MAX_LOCKING_SCAN_BYTES: u64 = 4 << 20;
/// Persistent, replicated storage engines in which readers block writers (MariaDB).
const LOCKING_ENGINES: [&str; 2] = ["Aria", "MyISAM"];

/// The connection and the logic that MySQL and MariaDB share.
pub(super) struct TableReader {
    pub(super) account: CheckAccount,
    pub(super) rebuilds: super::rebuilds::Rebuilds,
    /// Builds the statement that sets the server-side timeout for a SELECT.
    timeout_sql: fn(Duration) -> String,
    /// The SQL expression for the position of all visible transactions.
    position_sql: &'static str,
}

/// The table metadata that a scan needs.
struct TableLayout {
    from_clause: String,
    columns: Columns,
    /// The name and columns of each `NOT NULL` index, best first.
    keys: Vec<(String, Vec<String>)>,
    bytes: u64,
    /// The size limit for reading the table in one statement.
    max_scan_bytes: u64,
}

/// Why the rows of a chunk were not hashed.
enum ReadError {
    Failed(SqlError),
    /// The result is known without reading rows, for example because the table is gone.
    Outcome(ChunkDigest),
    Unsupported(String),
}

impl TableReader {
    pub(super) fn new(kind: EngineKind, admin: Target, timeout_sql: fn(Duration) -> String, position: &'static str) -> Self {
        Self {
            rebuilds: super::rebuilds::Rebuilds::new(kind, admin.clone()),
            account: CheckAccount::new(kind, admin, timeout_sql(STATEMENT_TIMEOUT)),
            timeout_sql,
            position_sql: position,
        }
    }

    pub(super) fn disconnect(&self) {
        self.account.disconnect();
    }

    pub(super) async fn rows(&self, call: &Call, sql: &str) -> Result<Vec<Row>, EngineError> {
        Ok(self.account.connection(call).await?.lock(call).await?.rows(call, sql).await?)
    }

    pub(super) async fn tables(&self, after: Option<&Table>, limit: usize, deadline: Duration) -> Result<Tables, EngineError> {
        let call = Call::new("list the tables", deadline);
        let mut condition = format!("TABLE_SCHEMA NOT IN ({SYSTEM_SCHEMAS})");
        if let Some(Table { schema, name, .. }) = after {
            let columns = ["CAST(TABLE_SCHEMA AS BINARY)", "CAST(TABLE_NAME AS BINARY)"].map(str::to_owned);
            let values = [schema, name].map(|text| format!("CAST({} AS BINARY)", literal(text)));
            let key: Vec<_> = columns.into_iter().zip(values).collect();
            condition = format!("{condition} AND {}", key_condition(&key, true));
        }
        // Raise the statement timeout, because listing 100,000 tables takes longer than the timeout for a chunk.
        let (raise_timeout, reset_timeout) = ((self.timeout_sql)(deadline), (self.timeout_sql)(STATEMENT_TIMEOUT));
        // Select only names, because MariaDB opens every table for any other column.
        let sql = format!(
            "{raise_timeout}; SELECT COUNT(*) AS found, SUBSTRING_INDEX(VERSION(), '-', 1) AS version \
             FROM information_schema.TABLES WHERE {condition}; \
             SELECT TABLE_SCHEMA AS s, TABLE_NAME AS n FROM information_schema.TABLES WHERE {condition} \
             ORDER BY CAST(TABLE_SCHEMA AS BINARY), CAST(TABLE_NAME AS BINARY) LIMIT {limit}; {reset_timeout}"
        );
        let result = self.rows(&call, &sql).await;
        if result.is_err() {
            // Drop the session, because the error may have left it with the raised timeout.
            self.account.disconnect();
        }
        let rows = result?;
        let version = rows.first().map(|row| row.text("version").to_owned()).unwrap_or_default();
        let left = rows.first().and_then(|row| row.number("found")).unwrap_or_default();
        let table =
            |row: &Row| Table { database: String::new(), schema: row.text("s").to_owned(), name: row.text("n").to_owned() };
        let tables: Vec<Table> = rows.iter().skip(1).map(table).collect();
        // Tables may have been created or dropped between the two statements.
        let left = if tables.len() < limit { tables.len() as u64 } else { left };
        Ok(Tables { tables, left, version })
    }

    pub(super) async fn checksum(&self, chunk: &TableChunk, deadline: Duration) -> Result<ChunkRead, EngineError> {
        let call = Call::new("compare rows", deadline);
        let connection = self.account.connection(&call).await?;
        let mut session = connection.lock(&call).await?;
        let mut result = match self.read(&mut session, &call, chunk).await {
            Ok(result) => result,
            Err(ReadError::Outcome(outcome)) => ChunkRead::new(outcome),
            Err(ReadError::Unsupported(reason)) => return Err(call.error(Fault::Server, reason)),
            Err(ReadError::Failed(error)) if NOT_FOUND_ERRORS.contains(&error.number) => ChunkRead::new(ChunkDigest::Gone),
            Err(ReadError::Failed(error)) if CORRUPTION_ERRORS.contains(&error.number) => {
                tracing::error!(table = %chunk.table, error = %error, "A table cannot be read");
                ChunkRead::new(ChunkDigest::Damaged)
            }
            Err(ReadError::Failed(error)) => return Err(error.into()),
        };
        let position = session.row(&call, &format!("SELECT {} AS position", self.position_sql)).await?;
        result.digest_version = DIGEST_VERSION;
        result.position = position.map(|row| row.text("position").replace('\n', "")).unwrap_or_default();
        Ok(result)
    }

    async fn read(&self, session: &mut Session, call: &Call, chunk: &TableChunk) -> Result<ChunkRead, ReadError> {
        let layout = TableLayout::read(session, call, &chunk.table).await?;
        let Some((index, key)) = layout.scan_key(chunk)? else {
            if layout.bytes > layout.max_scan_bytes {
                return Err(ReadError::Unsupported("has no primary key, and is too large to be compared as a whole".to_owned()));
            }
            let outcome = layout.hash(session, call, "TRUE").await?;
            return Ok(ChunkRead::new(outcome));
        };
        let started = Instant::now();
        let after = chunk.after.as_ref().map(|after| layout.condition(after, true)).transpose()?;
        let after = after.unwrap_or_else(|| "TRUE".to_owned());
        let (until, end) = match &chunk.until {
            ChunkEnd::End => (None, None),
            ChunkEnd::Key(until) => (Some(until.clone()), None),
            ChunkEnd::Rows { most, end } => {
                let within = end.as_ref().map(|end| layout.condition(end, false)).transpose()?;
                let condition = format!("{after} AND {}", within.unwrap_or_else(|| "TRUE".to_owned()));
                let skip = most.saturating_sub(1);
                let found = layout.find_key(session, call, &index, &key, &condition, "", skip).await?;
                let last = match end {
                    Some(_) => None,
                    None => layout.find_key(session, call, &index, &key, "TRUE", " DESC", 0).await?,
                };
                (found.or_else(|| end.clone()), last)
            }
        };
        let within = until.as_ref().map(|until| layout.condition(until, false)).transpose()?;
        let condition = format!("{after} AND {}", within.unwrap_or_else(|| "TRUE".to_owned()));
        let outcome = layout.hash(session, call, &condition).await?;
        Ok(ChunkRead { until, end, read_us: micros(started.elapsed()), ..ChunkRead::new(outcome) })
    }
}

impl TableLayout {
    async fn read(session: &mut Session, call: &Call, table: &Table) -> Result<Self, ReadError> {
        let filter = format!("TABLE_SCHEMA = {} AND TABLE_NAME = {}", literal(&table.schema), literal(&table.name));
        let sql = format!(
            "SELECT TABLE_TYPE, ENGINE, DATA_LENGTH FROM information_schema.TABLES WHERE {filter}; \
             SELECT COLUMN_NAME, DATA_TYPE, CHARACTER_SET_NAME, GENERATION_EXPRESSION, EXTRA FROM information_schema.COLUMNS \
             WHERE {filter} ORDER BY ORDINAL_POSITION; \
             SELECT * FROM information_schema.STATISTICS WHERE {filter} ORDER BY NON_UNIQUE, INDEX_NAME, SEQ_IN_INDEX"
        );
        let rows = session.rows(call, &sql).await.map_err(ReadError::Failed)?;
        let Some(info) = rows.iter().find(|row| row.has("TABLE_TYPE")) else { return Err(ReadError::Outcome(ChunkDigest::Gone)) };
        // Skip views, which have no rows of their own, and sequences, which reserve their values in advance.
        if !matches!(info.text("TABLE_TYPE"), "BASE TABLE" | "SYSTEM VERSIONED") {
            return Err(ReadError::Outcome(ChunkDigest::Gone));
        }
        let max_scan_bytes = match info.text("ENGINE") {
            engine if engine.eq_ignore_ascii_case("InnoDB") => MAX_SCAN_BYTES,
            engine if LOCKING_ENGINES.contains(&engine) => MAX_LOCKING_SCAN_BYTES,
            other => return Err(ReadError::Unsupported(format!("uses the storage engine {other}"))),
        };
        let mut columns = Columns::read(info.text("TABLE_TYPE"), rows.iter().filter(|row| row.has("DATA_TYPE")));
        // Skip generated columns, because a replica may recompute them in another time zone.
        columns.all.retain(|column| !column.is_generated);
        let from = columns.table_reference(&table.schema, &table.name);
        let keys = usable_keys(&rows, &columns.all);
        Ok(Self { from_clause: from, columns, keys, bytes: info.number("DATA_LENGTH").unwrap_or_default(), max_scan_bytes })
    }

    /// The index hint and key columns for the scan. If the chunk has bounds, their columns are used.
    fn scan_key(&self, chunk: &TableChunk) -> Result<Option<(String, Vec<&Column>)>, ReadError> {
        let given = match (&chunk.after, &chunk.until) {
            (Some(key), _) | (_, ChunkEnd::Key(key) | ChunkEnd::Rows { end: Some(key), .. }) => Some(key_columns(key)),
            _ => None,
        };
        let found = self.keys.iter().find(|(_, columns)| given.as_ref().is_none_or(|given| given == columns));
        let (index, names) = match (found, given) {
            (Some((index, names)), _) => (format!("FORCE INDEX ({})", identifier(index)), names.clone()),
            // The chunk's bounds come from the server being compared with. Their columns have no index here, so give no hint.
            (None, Some(given)) => (String::new(), given),
            (None, None) => return Ok(None),
        };
        let columns = names.iter().map(|name| self.column(name)).collect::<Result<_, _>>()?;
        Ok(Some((index, columns)))
    }

    fn column(&self, name: &str) -> Result<&Column, ReadError> {
        self.columns.all.iter().find(|column| column.name == name).ok_or(ReadError::Outcome(ChunkDigest::Gone))
    }

    /// The SQL condition for the rows after `key` if `is_after`, otherwise for the rows up to `key`.
    fn condition(&self, key: &Key, is_after: bool) -> Result<String, ReadError> {
        let pairs = key.chunks_exact(2).map(|pair| {
            let column = self.column(&pair[0])?;
            let value =
                column.literal(&pair[1]).ok_or_else(|| ReadError::Unsupported("its key has a different type".to_owned()))?;
            Ok((identifier(&column.name), value))
        });
        Ok(key_condition(&pairs.collect::<Result<Vec<_>, ReadError>>()?, is_after))
    }

    /// The key of the row at offset `skip`, in key order.
    #[expect(clippy::too_many_arguments, reason = "the parts of one statement")]
    async fn find_key(
        &self,
        session: &mut Session,
        call: &Call,
        index: &str,
        key: &[&Column],
        condition: &str,
        order: &str,
        skip: u64,
    ) -> Result<Option<Key>, ReadError> {
        let columns: Vec<String> =
            key.iter().enumerate().map(|(n, column)| format!("{} AS k{n}", column.key_value_sql())).collect();
        let order_by: Vec<String> = key.iter().map(|column| format!("{}{order}", identifier(&column.name))).collect();
        let sql = format!(
            "SELECT {} FROM {} {index} WHERE {condition} ORDER BY {} LIMIT 1 OFFSET {skip}",
            columns.join(", "),
            self.from_clause,
            order_by.join(", ")
        );
        let row = session.row(call, &sql).await.map_err(ReadError::Failed)?;
        let values = |row: Row| {
            let pair = |(n, column): (usize, &&Column)| [column.name.clone(), row.text(&format!("k{n}")).to_owned()];
            key.iter().enumerate().flat_map(pair).collect()
        };
        Ok(row.map(values))
    }

    /// The number of rows that meet `condition`, and the sum of their hashes.
    async fn hash(&self, session: &mut Session, call: &Call, condition: &str) -> Result<ChunkDigest, ReadError> {
        let sql = format!("SELECT {} FROM {} WHERE {condition}", self.columns.digest_sql(), self.from_clause);
        let row = session.row(call, &sql).await.map_err(ReadError::Failed)?.unwrap_or_default();
        Ok(ChunkDigest::Rows { rows: row.number("found").unwrap_or_default(), digest: row.text("digest").to_owned() })
    }
}

fn key_columns(key: &Key) -> Vec<String> {
    key.chunks_exact(2).map(|pair| pair[0].clone()).collect()
}

/// Indexes on whole `NOT NULL` columns: the primary key first, then unique ones.
fn usable_keys(rows: &[Row], columns: &[Column]) -> Vec<(String, Vec<String>)> {
    let mut keys: Vec<(String, Vec<String>)> = Vec::new();
    let mut unusable: BTreeMap<&str, ()> = BTreeMap::new();
    for row in rows.iter().filter(|row| row.has("SEQ_IN_INDEX")) {
        let (index, name) = (row.text("INDEX_NAME"), row.text("COLUMN_NAME"));
        let is_sortable = columns.iter().any(|column| column.name == name && column.is_orderable());
        let is_complete = row.text("SUB_PART").is_empty() && row.text("NULLABLE") != "YES" && row.text("INDEX_TYPE") == "BTREE";
        let is_scannable = row.text("IS_VISIBLE") != "NO" && row.text("IGNORED") != "YES" && row.text("COLLATION") != "D";
        if !(is_sortable && is_complete && is_scannable) {
            unusable.insert(index, ());
        }
        match keys.last_mut() {
            Some((last, names)) if last == index => names.push(name.to_owned()),
            _ => keys.push((index.to_owned(), vec![name.to_owned()])),
        }
    }
    keys.retain(|(index, _)| !unusable.contains_key(index.as_str()));
    keys.sort_by_key(|(index, _)| index != "PRIMARY");
    keys
}
