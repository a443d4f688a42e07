//! Consistency checks for PostgreSQL. A standby has the same rows at the same physical locations, so tables are scanned by
//! location, and each row is hashed with its location and writing transaction. This needs no key or collation, and a value that
//! changes back counts as a different row.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use regent_core::verify::{Key, Look, Piece, Seen, Table, Tables, Until};
use tokio::sync::Mutex;

use super::check_account;
use super::session::{Call, PersistentConnection, Row, Target, identifier, literal};
use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::verify::{ACCOUNT, Contents, LOOK_AGAIN, STATEMENT, micros};

/// What users write into: ordinary tables, materialized views and large objects. What is not in the WAL differs by nature, and numbers
/// of a sequence are kept back in advance.
const COMPARED: &str = "pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_am a ON a.oid = c.relam \
     WHERE c.relkind IN ('r', 'm') AND c.relpersistence = 'p' AND c.relispopulated AND a.amname = 'heap' \
     AND (c.oid = 'pg_largeobject'::regclass OR n.nspname <> 'information_schema' AND n.nspname !~ '^pg_')";

/// Larger values are compared by their size alone: as text they would take much of the server's memory.
const VALUE_MAX: u32 = 1 << 20;
/// Blocks of one piece, however few rows there are in them.
const BLOCKS: (u64, u64) = (16, 8192);
/// The last place in a block.
const LAST: u16 = u16::MAX;
/// Begins of blocks of the WAL: where nothing follows yet, the next record's place is behind the block's header.
const WAL_BLOCK: u64 = 8192;
const WAL_SEGMENT_LEAST: u64 = 1 << 20;

/// A database in which somebody is cannot be dropped, renamed or copied, and the server waits 5 s for them to leave: so long, and so long
/// idle, is a connection to a primary kept at most.
const STAY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(1));

/// What a new session costs the server, about.
const SESSION: Duration = Duration::from_millis(5);

/// Begins the transaction that reads a table. Where the server can, it refuses a view that has taken the table's name.
const BEGIN: &str = "BEGIN READ ONLY; SELECT set_config('restrict_nonsystem_relation_kind', 'view, foreign-table', true) \
    WHERE current_setting('restrict_nonsystem_relation_kind', true) IS NOT NULL";

/// The session that a statement needs.
#[derive(Clone, Copy)]
enum Access<'a> {
    Any,
    /// The agent's account in this database, for system catalogs only.
    Catalog(&'a str),
    /// The read-only account in this database.
    Rows(&'a str),
}

/// Reads a PostgreSQL server.
pub(super) struct Reader {
    target: Target,
    /// To the database that a piece was in last.
    kept: Arc<Mutex<Option<Connection>>>,
    /// How long the server has worked for the present look, µs. Not what it costs us to log in.
    worked_us: AtomicU64,
}

struct Connection {
    database: String,
    is_admin: bool,
    session: PersistentConnection,
    since: Instant,
    used: Instant,
}

/// A table as it is now.
struct Layout {
    from: String,
    hash: String,
    blocks: u64,
}

// === impl Reader ===

impl Reader {
    /// `target`: the agent's own account.
    pub(super) fn new(target: Target) -> Self {
        Self { target: for_scans(target), kept: Arc::default(), worked_us: AtomicU64::new(0) }
    }

    async fn connect(&self, call: Call, access: Access<'_>) -> Result<Connection, EngineError> {
        let admin = |database| PersistentConnection::new(self.target.clone().in_database(database));
        let (database, is_admin, session) = match access {
            Access::Any => ("postgres", true, admin("postgres")),
            Access::Catalog(database) => (database, true, admin(database)),
            Access::Rows(database) => (database, false, self.connect_read_only(call, database).await?),
        };
        self.worked_us.fetch_add(micros(SESSION), Ordering::Relaxed);
        Ok(Connection { database: database.to_owned(), is_admin, session, since: Instant::now(), used: Instant::now() })
    }

    async fn connect_read_only(&self, call: Call, database: &str) -> Result<PersistentConnection, EngineError> {
        // The role may be missing, and then its privilege to connect.
        let mut repairs = 0..2;
        loop {
            let login = self.target.unprivileged(ACCOUNT, &Secret::new(self.target.password().reveal()));
            let session = PersistentConnection::new(for_scans(login.in_database(database)));
            let Err(refused) = session.lock(call).await.map(drop) else { return Ok(session) };
            // The connection limit of one database must not hold up the checks of the others.
            if refused.fault == Fault::TooManyConnections && refused.detail.contains(&format!("for database \"{database}\"")) {
                return Err(call.error(Fault::Server, refused.detail));
            } else if repairs.next().is_none() {
                return Err(refused);
            }
            check_account::repair(&self.target, database, refused, call).await?;
        }
    }

    /// Runs statements; the connection stays for the next piece.
    async fn rows(&self, call: Call, access: Access<'_>, sql: &str) -> Result<Vec<Row>, EngineError> {
        let mut kept = self.kept.lock().await;
        let fits = |known: &Connection| match access {
            Access::Any => true,
            Access::Catalog(database) => known.is_admin && known.database == database,
            Access::Rows(database) => !known.is_admin && known.database == database,
        };
        let mut connection = match kept.take().filter(fits) {
            Some(connection) => connection,
            None => Box::pin(self.connect(call, access)).await?,
        };
        let mut session = connection.session.lock(call).await?;
        let begun = Instant::now();
        let result = session.rows(sql).await;
        drop(session);
        connection.used = Instant::now();
        self.worked_us.fetch_add(micros(begun.elapsed()), Ordering::Relaxed);
        // An error may have left a transaction open.
        *kept = result.is_ok().then_some(connection);
        result
    }

    /// Ends the connection to a primary in time.
    fn leave_soon(&self) {
        let kept = Arc::clone(&self.kept);
        tokio::spawn(async move {
            let is_old = |connection: &mut Connection| connection.since.elapsed() > STAY.0 || connection.used.elapsed() >= STAY.1;
            let _old = kept.lock().await.take_if(is_old);
            tokio::time::sleep(STAY.1).await;
            let _idle = kept.lock().await.take_if(is_old);
        });
    }

    /// Their names, each with the server's version.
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
            "SELECT (pg_relation_size(c.oid) / current_setting('block_size')::int)::text AS blocks FROM {COMPARED} \
             AND n.nspname = {schema} AND c.relname = {name}; \
             SELECT f.attname, f.attnum::text, f.attlen::text FROM pg_attribute f JOIN pg_class c ON c.oid = f.attrelid \
             JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname = {schema} AND c.relname = {name} \
             AND f.attnum > 0 AND NOT f.attisdropped AND f.attgenerated <> 'v' ORDER BY f.attnum",
            schema = literal(&table.schema),
            name = literal(&table.name)
        );
        let rows = self.rows(call, Access::Rows(&table.database), &sql).await?;
        let Some(blocks) = rows.iter().find_map(|row| row.parse("blocks")) else { return Ok(None) };
        let values: Vec<String> = rows.iter().filter(|row| row.optional("attname").is_some()).map(value).collect();
        // In an array: a function takes a hundred arguments.
        let hash = format!("hashtextextended(concat(t.ctid, t.xmin, ARRAY[{}]::int8[]) COLLATE \"C\", 0)", values.join(", "));
        let from = format!("ONLY {}.{} AS t", identifier(&table.schema), identifier(&table.name));
        Ok(Some(Layout { from, hash, blocks }))
    }

    async fn read(&self, call: Call, piece: &Piece) -> Result<Look, EngineError> {
        let Some(layout) = self.layout(call, &piece.table).await? else { return Ok(Look::new(Seen::Gone)) };
        let wrong = || call.error(Fault::Server, "its rows were scanned by a different method");
        let key = |key: &Key| place(key).ok_or_else(wrong);
        let after = piece.after.as_ref().map(key).transpose()?.unwrap_or((0, 0));
        let last = layout.blocks.checked_sub(1).map(|block| (block, LAST));
        let (most, bound, end) = match &piece.until {
            Until::End => (None, None, None),
            Until::Key(until) => (None, Some(key(until)?), None),
            Until::Rows { most, end } => {
                let reach = (after.0 + (*most).clamp(BLOCKS.0, BLOCKS.1), LAST);
                let end = end.as_ref().map(key).transpose()?;
                // Without an end, the last piece holds what is added to the table too.
                let bound = end.map_or_else(|| last.filter(|last| reach < *last).map(|_| reach), |end| Some(reach.min(end)));
                (Some(*most), bound, end.or(last))
            }
        };
        let within = bound.map(|bound| format!(" AND t.ctid <= {}", text(bound))).unwrap_or_default();
        let limit = most.map(|most| format!(" LIMIT {most}")).unwrap_or_default();
        let sql = format!(
            "{BEGIN}; SELECT count(*)::text AS found, bit_xor(h)::text AS digest, max(at)::text AS last FROM \
             (SELECT t.ctid AS at, {} AS h FROM {} WHERE t.ctid > {}{within}{limit}) p; ROLLBACK",
            layout.hash,
            layout.from,
            text(after)
        );
        let begun = Instant::now();
        let rows = self.rows(call, Access::Rows(&piece.table.database), &sql).await?;
        let read_us = micros(begun.elapsed());
        let row = rows.last().ok_or_else(|| call.error(Fault::Server, "the server returned no row"))?;
        let found: u64 = row.parse("found").unwrap_or_default();
        let full = most.is_some_and(|most| found >= most);
        let until = if full { parse(row.text("last")) } else { bound };
        let written = |place: (u64, u16)| vec![format!("({},{})", place.0, place.1)];
        let seen = Seen::Rows { rows: found, digest: row.text("digest").to_owned() };
        Ok(Look { until: until.map(written), end: end.map(written), read_us, ..Look::new(seen) })
    }

    async fn list(&self, after: Option<&Table>, most: usize, deadline: Duration) -> Result<Tables, EngineError> {
        let call = Call::new("list the tables", deadline);
        let from = after.map(|table| table.database.as_str()).unwrap_or_default();
        let databases = self.databases(call, from).await?;
        let (mut found, mut left) = (Vec::new(), 0);
        for (index, (database, _)) in databases.iter().enumerate() {
            if found.len() >= most {
                // Each of the others has one at least, as far as anybody knows.
                left += (databases.len() - index) as u64;
                break;
            }
            let behind = after.filter(|table| table.database == *database).map(|table| {
                format!(" AND (n.nspname, c.relname) > ({}::name, {}::name)", literal(&table.schema), literal(&table.name))
            });
            let behind = behind.unwrap_or_default();
            let limit = most - found.len();
            let sql = format!(
                "SELECT count(*)::text AS left FROM {COMPARED}{behind}; \
                 SELECT n.nspname AS schema, c.relname AS name FROM {COMPARED}{behind} ORDER BY 1, 2 LIMIT {limit}"
            );
            let rows = self.rows(call, Access::Catalog(database), &sql).await?;
            let table = |row: &Row| {
                let (schema, name) = (row.optional("schema")?.to_owned(), row.text("name").to_owned());
                Some(Table { database: database.clone(), schema, name })
            };
            let tables: Vec<Table> = rows.iter().filter_map(table).collect();
            let counted = rows.first().and_then(|row| row.parse("left")).unwrap_or_default();
            // Some may have come or gone between the two statements.
            left += if tables.len() < limit { tables.len() as u64 } else { counted };
            found.extend(tables);
        }
        let version = databases.first().map(|(_, version)| version.clone()).unwrap_or_default();
        Ok(Tables { tables: found, left, version })
    }

    async fn look_at(&self, piece: &Piece, deadline: Duration) -> Result<Look, EngineError> {
        let call = Call::new("compare rows", deadline);
        let mut look = match self.read(call, piece).await {
            // Damaged data, and a damaged index.
            Err(error) if matches!(error.sqlstate(), Some("XX001" | "XX002")) => {
                tracing::error!(table = %piece.table, %error, "A table cannot be read");
                Look::new(Seen::Damaged)
            }
            // No such table, column or schema any more; no such database.
            Err(error) if matches!(error.sqlstate(), Some("42P01" | "42703" | "3F000" | "3D000")) => Look::new(Seen::Gone),
            // The replication goes first, and ends a statement that is in its way.
            Err(error) if error.sqlstate() == Some("40001") => return Err(call.error(Fault::Timeout, error.detail)),
            result => result?,
        };
        let sql = "SELECT CASE WHEN NOT pg_is_in_recovery() THEN (pg_current_wal_insert_lsn() - '0/0')::text END AS position";
        let rows = self.rows(call, Access::Any, sql).await?;
        let next: Option<u64> = rows.first().and_then(|row| row.parse("position"));
        look.position = next.map(|next| record_end(next).to_string()).unwrap_or_default();
        Ok(look)
    }

    /// Sessions whose commit is written and waits for replicas.
    async fn waiting(&self, call: Call) -> Result<Vec<String>, EngineError> {
        let sql =
            "SELECT concat(pid, ' ', backend_xid, ' ', xact_start) AS who FROM pg_stat_activity WHERE wait_event = 'SyncRep'";
        Ok(self.rows(call, Access::Catalog("postgres"), sql).await?.iter().map(|row| row.text("who").to_owned()).collect())
    }
}

fn for_scans(target: Target) -> Target {
    let target = super::compare::exact(target).with("enable_seqscan", "off").with("lock_timeout", "200");
    // The server warns at each login if the database sets a role that the account cannot take.
    target.with("client_min_messages", "error").with("statement_timeout", &STATEMENT.as_millis().to_string())
}

/// A column's value as a number. By the output function of its type: a cast could be a function of the user's.
fn value(row: &Row) -> String {
    let (name, number) = (identifier(row.text("attname")), row.text("attnum"));
    let hash = format!("hashtextextended(concat(num_nulls(t.{name}), t.{name}) COLLATE \"C\", {number})");
    if row.text("attlen") == "-1" {
        format!("CASE WHEN pg_column_size(t.{name}) > {VALUE_MAX} THEN pg_column_size(t.{name}) ELSE {hash} END")
    } else {
        hash
    }
}

/// `(block,number)`.
fn parse(text: &str) -> Option<(u64, u16)> {
    let (block, number) = text.strip_prefix('(')?.strip_suffix(')')?.split_once(',')?;
    Some((block.parse().ok()?, number.parse().ok()?))
}

fn place(key: &Key) -> Option<(u64, u16)> {
    parse(key.first()?)
}

fn text((block, number): (u64, u16)) -> String {
    format!("'({},{number})'::tid", block.min(u64::from(u32::MAX - 1)))
}

/// The end of the last record, where the next one's place is told.
fn record_end(next: u64) -> u64 {
    let headers = [(WAL_BLOCK, 24), (WAL_SEGMENT_LEAST, 40)];
    headers.iter().find(|(size, header)| next % size == *header).map_or(next, |(_, header)| next - header)
}

#[async_trait]
impl Contents for Reader {
    async fn tables(&self, after: Option<&Table>, most: usize, deadline: Duration) -> Result<Tables, EngineError> {
        let listed = self.list(after, most, deadline).await;
        self.disconnect();
        listed
    }

    async fn look(&self, piece: &Piece, deadline: Duration) -> Result<Look, EngineError> {
        self.worked_us.store(0, Ordering::Relaxed);
        let look = self.look_at(piece, deadline).await;
        let look = look.map(|look| Look { took_us: self.worked_us.load(Ordering::Relaxed), ..look });
        // A standby throws us out.
        if !look.as_ref().is_ok_and(|look| look.position.is_empty()) {
            self.leave_soon();
        }
        look
    }

    async fn has_applied(&self, position: &str, deadline: Duration) -> Result<bool, EngineError> {
        let call = Call::new("compare positions", deadline);
        let position: u64 =
            position.parse().map_err(|_| call.error(Fault::Server, format!("'{position}' is not a valid position")))?;
        let rows = self.rows(call, Access::Any, "SELECT (pg_last_wal_replay_lsn() - '0/0')::text AS applied").await?;
        Ok(rows.first().and_then(|row| row.parse::<u64>("applied")).is_some_and(|applied| applied >= position))
    }

    async fn settle(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("wait for commits", deadline);
        self.leave_soon();
        let mut waited = self.waiting(call).await?;
        while !waited.is_empty() {
            call.pause(LOOK_AGAIN, "commits that wait for an acknowledgement").await?;
            let still = self.waiting(call).await?;
            waited.retain(|one| still.contains(one));
        }
        Ok(())
    }

    fn disconnect(&self) {
        if let Ok(mut kept) = self.kept.try_lock() {
            *kept = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_place_is_read_and_written() {
        assert_eq!(parse("(12,3)"), Some((12, 3)));
        assert_eq!(parse("12,3"), None);
        assert_eq!(text((12, 3)), "'(12,3)'::tid");
    }

    #[test]
    fn a_server_that_writes_nothing_is_reached() {
        assert_eq!(record_end(0x200_0018), 0x200_0000, "the header of a block");
        assert_eq!(record_end(0x200_0028), 0x200_0000, "the header of a segment");
        assert_eq!(record_end(0x200_2028), 0x200_2028, "a record");
    }
}
