//! Consistency checks for PostgreSQL. A standby has the same rows at the same physical locations, so tables are scanned by
//! `ctid`, and each row is hashed with its `ctid` and `xmin`. This needs no key or collation, and a row that is updated and then
//! set back to its old values gets a different hash.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use regent_core::verify::{ChunkDigest, ChunkEnd, ChunkRead, Key, Table, TableChunk, Tables};
use tokio::sync::Mutex;

use super::check_account::Login;
use super::session::{Call, PersistentConnection, Row, Target, identifier, literal};
use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::verify::{Contents, POLL_INTERVAL, STATEMENT_TIMEOUT, micros};

/// The relations that are compared: ordinary tables, materialized views and large objects. Unlogged data differs by design, and
/// so do sequences, whose values are logged in advance.
const COMPARED_RELATIONS: &str = "pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_am a ON a.oid = c.relam \
     WHERE c.relkind IN ('r', 'm') AND c.relpersistence = 'p' AND c.relispopulated AND a.amname = 'heap' \
     AND (c.oid = 'pg_largeobject'::regclass OR n.nspname <> 'information_schema' AND n.nspname !~ '^pg_')";

/// Larger values are compared by their size alone: as text they would take much of the server's memory.
const MAX_HASHED_BYTES: u32 = 1 << 20;
/// The minimum and maximum number of blocks in a chunk, however few rows they hold.
const CHUNK_BLOCKS: (u64, u64) = (16, 8192);
/// The highest tuple offset in a block.
const MAX_OFFSET: u16 = u16::MAX;
/// The WAL block size. At the start of a block or segment the insert LSN points past the page header, so [`record_end`] subtracts
/// the header's size.
const WAL_BLOCK: u64 = 8192;
const MIN_WAL_SEGMENT: u64 = 1 << 20;

/// The maximum age and idle time of a connection to a primary. A database with open sessions cannot be dropped, renamed or
/// copied, and the server waits only 5 s for them to end.
const CONNECTION_LIFETIME: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(1));

/// The approximate server time that a new session costs.
const SESSION_COST: Duration = Duration::from_millis(5);

/// Begins the transaction that reads a table. On servers that have `restrict_nonsystem_relation_kind`, the read then fails if a
/// view or foreign table has taken the table's name.
const BEGIN_SCAN_SQL: &str = "BEGIN READ ONLY; SELECT set_config('restrict_nonsystem_relation_kind', 'view, foreign-table', true) \
    WHERE current_setting('restrict_nonsystem_relation_kind', true) IS NOT NULL";

/// Reads the planned chunk. A function that ran in the planner may have changed how values are printed.
const FETCH_SQL: &str = "RESET ALL; FETCH chunk; ROLLBACK";

/// The account and database that a statement must run in.
#[derive(Clone, Copy)]
enum Access<'a> {
    Any,
    /// The agent's account in this database, for system catalogs only.
    Catalog(&'a str),
    /// Any login of the checks in this database.
    Layout(&'a str),
    Rows(&'a str, &'a Login),
}

pub(super) struct Reader {
    target: Target,
    /// The connection to the database of the last chunk.
    cached: Arc<Mutex<Option<Connection>>>,
    /// Server time spent on the current scan. It excludes the agent's own cost of logging in.
    server_time_us: AtomicU64,
    /// The names of the logins that were seen to exist.
    known_logins: Mutex<BTreeSet<String>>,
}

struct Connection {
    database: String,
    /// `None` is the agent's account.
    login: Option<Login>,
    session: PersistentConnection,
    opened_at: Instant,
    used_at: Instant,
}

/// A table's current size, and the SQL to scan it.
struct Layout {
    name: String,
    row_hash_sql: String,
    blocks: u64,
    login: Login,
}

impl Layout {
    /// Opens the cursor `chunk`. `PREPARE` takes the table's lock without planning a scan, so that the guard's answer stays true.
    fn planning_sql(&self, condition: &str) -> String {
        let Self { name, row_hash_sql, login, .. } = self;
        format!(
            "{BEGIN_SCAN_SQL}; PREPARE locked AS SELECT FROM ONLY {name}; DEALLOCATE locked; {}; \
             DECLARE chunk CURSOR FOR SELECT count(*)::text AS found, bit_xor(h)::text AS digest, max(at)::text AS last \
             FROM (SELECT t.ctid AS at, {row_hash_sql} AS h FROM ONLY {name} AS t WHERE {condition}) p",
            login.guard_sql(name)
        )
    }
}

impl Reader {
    /// `target`: the agent's own account.
    pub(super) fn new(target: Target) -> Self {
        Self {
            target: with_scan_settings(target),
            cached: Arc::default(),
            server_time_us: AtomicU64::new(0),
            known_logins: Mutex::default(),
        }
    }

    async fn connect(&self, call: Call, access: Access<'_>) -> Result<Connection, EngineError> {
        let admin = |database| PersistentConnection::new(self.target.clone().in_database(database));
        let (database, login) = match access {
            Access::Any => ("postgres", None),
            Access::Catalog(database) => (database, None),
            Access::Layout(database) => (database, Some(Login::default())),
            Access::Rows(database, login) => (database, Some(login.clone())),
        };
        let session = match &login {
            Some(login) => self.connect_read_only(call, database, login).await?,
            None => admin(database),
        };
        self.server_time_us.fetch_add(micros(SESSION_COST), Ordering::Relaxed);
        Ok(Connection { database: database.to_owned(), login, session, opened_at: Instant::now(), used_at: Instant::now() })
    }

    async fn connect_read_only(&self, call: Call, database: &str, login: &Login) -> Result<PersistentConnection, EngineError> {
        if !self.known_logins.lock().await.contains(&login.name()) {
            login.create_if_missing(&self.target, database, call).await?;
            self.known_logins.lock().await.insert(login.name());
        }
        // Allow two repairs: one to create the role, and one to grant it `CONNECT`.
        let mut repairs = 0..2;
        loop {
            let target = self.target.unprivileged(&login.name(), &Secret::new(self.target.password().reveal()));
            let session = PersistentConnection::new(with_scan_settings(target.in_database(database)));
            let Err(refused) = session.lock(call).await.map(drop) else { return Ok(session) };
            // Report one database's connection limit as an ordinary error, so that the checks of the other databases continue.
            if refused.fault == Fault::TooManyConnections && refused.detail.contains(&format!("for database \"{database}\"")) {
                return Err(call.error(Fault::Server, refused.detail));
            } else if repairs.next().is_none() {
                return Err(refused);
            }
            login.repair(&self.target, database, refused, call).await?;
        }
    }

    /// Runs statements, and caches the connection for the next chunk.
    async fn rows(&self, call: Call, access: Access<'_>, sql: &str) -> Result<Vec<Row>, EngineError> {
        self.rows_after(call, access, None, sql).await
    }

    /// Like [`Self::rows`], after the statements of `planning`. Their errors keep no SQLSTATE, because the planner calls the
    /// functions in a table's index and statistics expressions, and those may raise any.
    async fn rows_after(
        &self,
        call: Call,
        access: Access<'_>,
        planning: Option<&str>,
        sql: &str,
    ) -> Result<Vec<Row>, EngineError> {
        let mut cached = self.cached.lock().await;
        let is_usable = |open: &Connection| match access {
            Access::Any => true,
            Access::Catalog(database) => open.login.is_none() && open.database == database,
            Access::Layout(database) => open.login.is_some() && open.database == database,
            Access::Rows(database, login) => open.login.as_ref() == Some(login) && open.database == database,
        };
        let mut connection = match cached.take().filter(is_usable) {
            Some(connection) => connection,
            None => Box::pin(self.connect(call, access)).await?,
        };
        let mut session = connection.session.lock(call).await?;
        let started = Instant::now();
        let planned = match planning {
            Some(planning) => session.run(planning).await.map_err(planning_error),
            None => Ok(()),
        };
        let result = match planned {
            Ok(()) => session.rows(sql).await,
            Err(error) => Err(error),
        };
        drop(session);
        connection.used_at = Instant::now();
        self.server_time_us.fetch_add(micros(started.elapsed()), Ordering::Relaxed);
        // Discard the connection after an error, which may have left a transaction open.
        *cached = result.is_ok().then_some(connection);
        result
    }

    /// Schedules closing the connection to a primary: see [`CONNECTION_LIFETIME`].
    fn schedule_close(&self) {
        let cached = Arc::clone(&self.cached);
        tokio::spawn(async move {
            let is_old = |connection: &mut Connection| {
                connection.opened_at.elapsed() > CONNECTION_LIFETIME.0 || connection.used_at.elapsed() >= CONNECTION_LIFETIME.1
            };
            let _old = cached.lock().await.take_if(is_old);
            tokio::time::sleep(CONNECTION_LIFETIME.1).await;
            let _idle = cached.lock().await.take_if(is_old);
        });
    }

    /// The database names starting at `from`, each with the server's version.
    async fn databases(&self, call: Call, from: &str) -> Result<Vec<(String, String)>, EngineError> {
        let sql = format!(
            "SELECT datname, current_setting('server_version_num') AS version FROM pg_database WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2 \
             AND datname >= {} ORDER BY datname",
            literal(from)
        );
        let pair = |row: &Row| (row.text("datname").to_owned(), row.text("version").to_owned());
        Ok(self.rows(call, Access::Any, &sql).await?.iter().map(pair).collect())
    }

    async fn layout(&self, call: Call, table: &Table) -> Result<Option<Layout>, EngineError> {
        let sql = format!(
            "SELECT (pg_relation_size(c.oid) / current_setting('block_size')::int)::text AS blocks, {} FROM {COMPARED_RELATIONS} \
             AND n.nspname = {schema} AND c.relname = {name}; \
             SELECT f.attname, f.attnum::text, f.attlen::text FROM pg_attribute f JOIN pg_class c ON c.oid = f.attrelid \
             JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = {schema} AND c.relname = {name} \
             AND f.attnum > 0 AND NOT f.attisdropped AND f.attgenerated <> 'v' ORDER BY f.attnum",
            Login::columns(),
            schema = literal(&table.schema),
            name = literal(&table.name)
        );
        let rows = self.rows(call, Access::Layout(&table.database), &sql).await?;
        let Some((blocks, login)) = rows.iter().find_map(|row| Some((row.parse("blocks")?, Login::of_table(row)))) else {
            return Ok(None);
        };
        let values: Vec<String> = rows.iter().filter(|row| row.optional("attname").is_some()).map(column_hash).collect();
        // An array, because a function takes at most 100 arguments.
        let hash = format!("hashtextextended(concat(t.ctid, t.xmin, ARRAY[{}]::int8[]) COLLATE \"C\", 0)", values.join(", "));
        let name = format!("{}.{}", identifier(&table.schema), identifier(&table.name));
        Ok(Some(Layout { name, row_hash_sql: hash, blocks, login }))
    }

    async fn read_chunk(&self, call: Call, chunk: &TableChunk) -> Result<ChunkRead, EngineError> {
        let Some(layout) = self.layout(call, &chunk.table).await? else { return Ok(ChunkRead::new(ChunkDigest::Gone)) };
        let invalid_key = || call.error(Fault::Server, "its rows were scanned by a different method");
        let key = |key: &Key| key_tid(key).ok_or_else(invalid_key);
        let after = chunk.after.as_ref().map(key).transpose()?.unwrap_or((0, 0));
        let last = layout.blocks.checked_sub(1).map(|block| (block, MAX_OFFSET));
        let (max_rows, bound, end) = match &chunk.until {
            ChunkEnd::End => (None, None, None),
            ChunkEnd::Key(until) => (None, Some(key(until)?), None),
            ChunkEnd::Rows { most: max_rows, end } => {
                let max_tid = (after.0 + (*max_rows).clamp(CHUNK_BLOCKS.0, CHUNK_BLOCKS.1), MAX_OFFSET);
                let end = end.as_ref().map(key).transpose()?;
                // Without an end key, the last chunk also covers newly added rows.
                let bound =
                    end.map_or_else(|| last.filter(|last| max_tid < *last).map(|_| max_tid), |end| Some(max_tid.min(end)));
                (Some(*max_rows), bound, end.or(last))
            }
        };
        let upper_bound = bound.map(|bound| format!(" AND t.ctid <= {}", tid_literal(bound))).unwrap_or_default();
        let limit = max_rows.map(|max_rows| format!(" LIMIT {max_rows}")).unwrap_or_default();
        let planning = layout.planning_sql(&format!("t.ctid > {}{upper_bound}{limit}", tid_literal(after)));
        let started = Instant::now();
        let rows =
            match self.rows_after(call, Access::Rows(&chunk.table.database, &layout.login), Some(&planning), FETCH_SQL).await {
                // The table or a column may have been dropped since the layout was read.
                Err(_) if self.layout(call, &chunk.table).await?.is_none_or(|now| now.row_hash_sql != layout.row_hash_sql) => {
                    return Ok(ChunkRead::new(ChunkDigest::Gone));
                }
                rows => rows?,
            };
        let read_us = micros(started.elapsed());
        let row = rows.last().ok_or_else(|| call.error(Fault::Server, "the server returned no row"))?;
        let count: u64 = row.parse("found").unwrap_or_default();
        let is_full = max_rows.is_some_and(|max_rows| count >= max_rows);
        let until = if is_full { parse_tid(row.text("last")) } else { bound };
        let to_key = |tid: (u64, u16)| vec![format!("({},{})", tid.0, tid.1)];
        let result = ChunkDigest::Rows { rows: count, digest: row.text("digest").to_owned() };
        Ok(ChunkRead { until: until.map(to_key), end: end.map(to_key), read_us, ..ChunkRead::new(result) })
    }

    async fn list_tables(&self, after: Option<&Table>, max_tables: usize, deadline: Duration) -> Result<Tables, EngineError> {
        let call = Call::new("list the tables", deadline);
        let from = after.map(|table| table.database.as_str()).unwrap_or_default();
        let databases = self.databases(call, from).await?;
        let (mut found, mut remaining) = (Vec::new(), 0);
        for (index, (database, _)) in databases.iter().enumerate() {
            if found.len() >= max_tables {
                // Estimate at least one table for each remaining database.
                remaining += (databases.len() - index) as u64;
                break;
            }
            let after_filter = after.filter(|table| table.database == *database).map(|table| {
                format!(" AND (n.nspname, c.relname) > ({}::name, {}::name)", literal(&table.schema), literal(&table.name))
            });
            let after_filter = after_filter.unwrap_or_default();
            let limit = max_tables - found.len();
            let sql = format!(
                "SELECT count(*)::text AS left FROM {COMPARED_RELATIONS}{after_filter}; \
                 SELECT n.nspname AS schema, c.relname AS name FROM {COMPARED_RELATIONS}{after_filter} ORDER BY 1, 2 LIMIT {limit}"
            );
            let rows = self.rows(call, Access::Catalog(database), &sql).await?;
            let table = |row: &Row| {
                let (schema, name) = (row.optional("schema")?.to_owned(), row.text("name").to_owned());
                Some(Table { database: database.clone(), schema, name })
            };
            let tables: Vec<Table> = rows.iter().filter_map(table).collect();
            let counted = rows.first().and_then(|row| row.parse("left")).unwrap_or_default();
            // If the list was not cut off by the limit, use its length instead of `count(*)`, because tables may have been
            // created or dropped between the two statements.
            remaining += if tables.len() < limit { tables.len() as u64 } else { counted };
            found.extend(tables);
        }
        let version = databases.first().map(|(_, version)| version.clone()).unwrap_or_default();
        Ok(Tables { tables: found, left: remaining, version })
    }

    async fn scan_chunk(&self, chunk: &TableChunk, deadline: Duration) -> Result<ChunkRead, EngineError> {
        let call = Call::new("compare rows", deadline);
        let mut scan = match self.read_chunk(call, chunk).await {
            // Corrupt data or a corrupt index.
            Err(error) if matches!(error.sqlstate(), Some("XX001" | "XX002")) => {
                tracing::error!(table = %chunk.table, %error, "A table cannot be read");
                ChunkRead::new(ChunkDigest::Damaged)
            }
            // The table, column, schema or database no longer exists.
            Err(error) if matches!(error.sqlstate(), Some("42P01" | "42703" | "3F000" | "3D000")) => {
                ChunkRead::new(ChunkDigest::Gone)
            }
            // WAL replay cancelled the statement because of a recovery conflict.
            Err(error) if error.sqlstate() == Some("40001") => return Err(call.error(Fault::Timeout, error.detail)),
            result => result?,
        };
        let sql = "SELECT CASE WHEN NOT pg_is_in_recovery() THEN (pg_current_wal_insert_lsn() - '0/0')::text END AS position";
        let rows = self.rows(call, Access::Any, sql).await?;
        let next: Option<u64> = rows.first().and_then(|row| row.parse("position"));
        scan.position = next.map(|next| record_end(next).to_string()).unwrap_or_default();
        Ok(scan)
    }

    /// Sessions whose commit is written and waits for replicas.
    async fn waiting_commits(&self, call: Call) -> Result<Vec<String>, EngineError> {
        let sql =
            "SELECT concat(pid, ' ', backend_xid, ' ', xact_start) AS who FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        Ok(self.rows(call, Access::Catalog("postgres"), sql).await?.iter().map(|row| row.text("who").to_owned()).collect())
    }
}

/// A timeout or a conflict leads to another attempt. Anything else only marks the table as not comparable.
fn planning_error(error: EngineError) -> EngineError {
    let fault = match (error.fault, error.sqlstate()) {
        (_, Some("40001")) => Fault::Timeout,
        (fault @ (Fault::Timeout | Fault::Unreachable | Fault::Refused), _) => fault,
        _ => Fault::Server,
    };
    EngineError::new(error.doing, fault, format!("{} while the scan was planned", error.detail))
}

fn with_scan_settings(target: Target) -> Target {
    let target =
        super::compare::with_exact_output(target).with_setting("enable_seqscan", "off").with_setting("lock_timeout", "200");
    // Suppress warnings: the server gives one at each login if the database sets a role that the account cannot assume.
    target
        .with_setting("client_min_messages", "error")
        // Fail, instead of comparing only the rows that a policy shows.
        .with_setting("row_security", "off")
        .with_setting("statement_timeout", &STATEMENT_TIMEOUT.as_millis().to_string())
}

/// SQL that hashes a column. It uses the type's output function, because a cast could run a user's function.
fn column_hash(row: &Row) -> String {
    let (name, number) = (identifier(row.text("attname")), row.text("attnum"));
    let hash = format!("hashtextextended(concat(num_nulls(t.{name}), t.{name}) COLLATE \"C\", {number})");
    if row.text("attlen") == "-1" {
        format!("CASE WHEN pg_column_size(t.{name}) > {MAX_HASHED_BYTES} THEN pg_column_size(t.{name}) ELSE {hash} END")
    } else {
        hash
    }
}

/// Parses `(block,number)`.
fn parse_tid(text: &str) -> Option<(u64, u16)> {
    let (block, number) = text.strip_prefix('(')?.strip_suffix(')')?.split_once(',')?;
    Some((block.parse().ok()?, number.parse().ok()?))
}

fn key_tid(key: &Key) -> Option<(u64, u16)> {
    parse_tid(key.first()?)
}

fn tid_literal((block, number): (u64, u16)) -> String {
    format!("'({},{number})'::tid", block.min(u64::from(u32::MAX - 1)))
}

/// The end of the last WAL record, given the insert LSN.
fn record_end(next: u64) -> u64 {
    let headers = [(WAL_BLOCK, 24), (MIN_WAL_SEGMENT, 40)];
    headers.iter().find(|(size, header)| next % size == *header).map_or(next, |(_, header)| next - header)
}

#[async_trait]
impl Contents for Reader {
    async fn tables(&self, after: Option<&Table>, max_tables: usize, deadline: Duration) -> Result<Tables, EngineError> {
        let listed = self.list_tables(after, max_tables, deadline).await;
        self.disconnect();
        listed
    }

    async fn checksum_chunk(&self, chunk: &TableChunk, deadline: Duration) -> Result<ChunkRead, EngineError> {
        self.server_time_us.store(0, Ordering::Relaxed);
        let scan = self.scan_chunk(chunk, deadline).await;
        let scan = scan.map(|scan| ChunkRead { took_us: self.server_time_us.load(Ordering::Relaxed), ..scan });
        // Keep the connection to a standby, which terminates conflicting sessions itself.
        if !scan.as_ref().is_ok_and(|scan| scan.position.is_empty()) {
            self.schedule_close();
        }
        scan
    }

    async fn has_applied(&self, position: &str, deadline: Duration) -> Result<bool, EngineError> {
        let call = Call::new("compare positions", deadline);
        let position: u64 =
            position.parse().map_err(|_| call.error(Fault::Server, format!("'{position}' is not a valid position")))?;
        let rows = self.rows(call, Access::Any, "SELECT (pg_last_wal_replay_lsn() - '0/0')::text AS applied").await?;
        Ok(rows.first().and_then(|row| row.parse::<u64>("applied")).is_some_and(|applied| applied >= position))
    }

    async fn wait_commits_visible(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("wait for commits", deadline);
        self.schedule_close();
        let mut pending = self.waiting_commits(call).await?;
        while !pending.is_empty() {
            call.pause(POLL_INTERVAL, "commits that wait for an acknowledgement").await?;
            let current = self.waiting_commits(call).await?;
            pending.retain(|commit| current.contains(commit));
        }
        Ok(())
    }

    fn disconnect(&self) {
        if let Ok(mut cached) = self.cached.try_lock() {
            *cached = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tid_is_parsed_and_formatted() {
        assert_eq!(parse_tid("(12,3)"), Some((12, 3)));
        assert_eq!(parse_tid("12,3"), None);
        assert_eq!(tid_literal((12, 3)), "'(12,3)'::tid");
    }

    #[test]
    fn record_end_excludes_wal_page_headers() {
        assert_eq!(record_end(0x200_0018), 0x200_0000, "the header of a block");
        assert_eq!(record_end(0x200_0028), 0x200_0000, "the header of a segment");
        assert_eq!(record_end(0x200_2028), 0x200_2028, "a record");
    }
}
