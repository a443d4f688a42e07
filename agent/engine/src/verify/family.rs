//! Tables of the MySQL family, walked by their primary key, or by another key that has no NULL.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use regent_core::EngineKind;
use regent_core::verify::{Key, Look, Piece, Seen, Table, Tables, Until};

use super::account::CheckAccount;
use super::{STATEMENT, micros};
use crate::error::{EngineError, Fault};
use crate::mysql_family::column::{Column, Columns, DIGEST_VERSION, compare};
use crate::mysql_family::session::{Call, Row, Session, SqlError, Target, identifier, literal};

/// Of the server, or of Regent: each server has its own.
const OWN: &str = "'information_schema', 'performance_schema', 'mysql', 'sys', 'regent'";
/// There is no such database, column or table.
const GONE: [u16; 3] = [1049, 1054, 1146];
/// The server says that a table or an index is damaged, or that its file is lost.
const DAMAGED: [u16; 8] = [1034, 1035, 1194, 1195, 1712, 1812, 1877, 1932];
/// A table without a key is read as a whole, up to this size, bytes.
const WHOLE_MAX: u64 = 64 << 20;
/// The same where whoever reads holds up whoever writes.
const LOCKED_MAX: u64 = 4 << 20;
/// Engines that keep their rows over a restart and replicate them (MariaDB). A reader holds up their writers.
const LOCKING: [&str; 2] = ["Aria", "MyISAM"];

/// The connection, and what is the same for both servers.
pub(super) struct Family {
    pub(super) account: CheckAccount,
    /// The statement that sets the server's own limit for a SELECT.
    limit: fn(Duration) -> String,
    /// The position of all that is visible.
    position: &'static str,
}

/// What must be known of a table to read it.
struct Layout {
    from: String,
    columns: Columns,
    /// The columns of each key that has no NULL, its name first; the best one first.
    keys: Vec<(String, Vec<String>)>,
    bytes: u64,
    /// Up to which size it is read as a whole.
    whole_max: u64,
}

/// Why there is nothing to compare.
enum Absent {
    Failed(SqlError),
    Seen(Seen),
    Cannot(String),
}

// === impl Family ===

impl Family {
    pub(super) fn new(kind: EngineKind, admin: Target, limit: fn(Duration) -> String, position: &'static str) -> Self {
        Self { account: CheckAccount::new(kind, admin, limit(STATEMENT)), limit, position }
    }

    pub(super) fn disconnect(&self) {
        self.account.disconnect();
    }

    /// The rows that a statement returns.
    pub(super) async fn rows(&self, call: &Call, sql: &str) -> Result<Vec<Row>, EngineError> {
        Ok(self.account.connection(call).await?.lock(call).await?.rows(call, sql).await?)
    }

    pub(super) async fn tables(&self, after: Option<&Table>, most: usize, deadline: Duration) -> Result<Tables, EngineError> {
        let call = Call::new("list the tables", deadline);
        let mut condition = format!("TABLE_SCHEMA NOT IN ({OWN})");
        if let Some(Table { schema, name, .. }) = after {
            let columns = ["CAST(TABLE_SCHEMA AS BINARY)", "CAST(TABLE_NAME AS BINARY)"].map(str::to_owned);
            let values = [schema, name].map(|text| format!("CAST({} AS BINARY)", literal(text)));
            let key: Vec<_> = columns.into_iter().zip(values).collect();
            condition = format!("{condition} AND {}", compare(&key, true));
        }
        // With a hundred thousand tables it takes longer than a piece may.
        let (patient, usual) = ((self.limit)(deadline), (self.limit)(STATEMENT));
        // Names alone: whatever else is asked, MariaDB opens every table for it.
        let sql = format!(
            "{patient}; SELECT COUNT(*) AS found, SUBSTRING_INDEX(VERSION(), '-', 1) AS version \
             FROM information_schema.TABLES WHERE {condition}; \
             SELECT TABLE_SCHEMA AS s, TABLE_NAME AS n FROM information_schema.TABLES WHERE {condition} \
             ORDER BY CAST(TABLE_SCHEMA AS BINARY), CAST(TABLE_NAME AS BINARY) LIMIT {most}; {usual}"
        );
        let listed = self.rows(&call, &sql).await;
        if listed.is_err() {
            // Its limit is still the long one.
            self.account.disconnect();
        }
        let rows = listed?;
        let version = rows.first().map(|row| row.text("version").to_owned()).unwrap_or_default();
        let left = rows.first().and_then(|row| row.number("found")).unwrap_or_default();
        let table =
            |row: &Row| Table { database: String::new(), schema: row.text("s").to_owned(), name: row.text("n").to_owned() };
        let tables: Vec<Table> = rows.iter().skip(1).map(table).collect();
        // Some may have come or gone between the two statements.
        let left = if tables.len() < most { tables.len() as u64 } else { left };
        Ok(Tables { tables, left, version })
    }

    pub(super) async fn look(&self, piece: &Piece, deadline: Duration) -> Result<Look, EngineError> {
        let call = Call::new("compare rows", deadline);
        let connection = self.account.connection(&call).await?;
        let mut session = connection.lock(&call).await?;
        let mut look = match self.read(&mut session, &call, piece).await {
            Ok(look) => look,
            Err(Absent::Seen(seen)) => Look::new(seen),
            Err(Absent::Cannot(why)) => return Err(call.error(Fault::Server, why)),
            Err(Absent::Failed(failed)) if GONE.contains(&failed.number) => Look::new(Seen::Gone),
            Err(Absent::Failed(failed)) if DAMAGED.contains(&failed.number) => {
                tracing::error!(table = %piece.table, error = %failed, "A table cannot be read");
                Look::new(Seen::Damaged)
            }
            Err(Absent::Failed(failed)) => return Err(failed.into()),
        };
        let position = session.row(&call, &format!("SELECT {} AS position", self.position)).await?;
        look.digest_version = DIGEST_VERSION;
        look.position = position.map(|row| row.text("position").replace('\n', "")).unwrap_or_default();
        Ok(look)
    }

    async fn read(&self, session: &mut Session, call: &Call, piece: &Piece) -> Result<Look, Absent> {
        let layout = Layout::read(session, call, &piece.table).await?;
        let Some((index, key)) = layout.key(piece)? else {
            if layout.bytes > layout.whole_max {
                return Err(Absent::Cannot("has no primary key, and is too large to be compared as a whole".to_owned()));
            }
            let seen = layout.hash(session, call, "TRUE").await?;
            return Ok(Look::new(seen));
        };
        let begun = Instant::now();
        let after = piece.after.as_ref().map(|after| layout.condition(after, true)).transpose()?;
        let after = after.unwrap_or_else(|| "TRUE".to_owned());
        let (until, end) = match &piece.until {
            Until::End => (None, None),
            Until::Key(until) => (Some(until.clone()), None),
            Until::Rows { most, end } => {
                let within = end.as_ref().map(|end| layout.condition(end, false)).transpose()?;
                let condition = format!("{after} AND {}", within.unwrap_or_else(|| "TRUE".to_owned()));
                let skip = most.saturating_sub(1);
                let found = layout.find(session, call, &index, &key, &condition, "", skip).await?;
                let last = match end {
                    Some(_) => None,
                    None => layout.find(session, call, &index, &key, "TRUE", " DESC", 0).await?,
                };
                (found.or_else(|| end.clone()), last)
            }
        };
        let within = until.as_ref().map(|until| layout.condition(until, false)).transpose()?;
        let condition = format!("{after} AND {}", within.unwrap_or_else(|| "TRUE".to_owned()));
        let seen = layout.hash(session, call, &condition).await?;
        Ok(Look { until, end, read_us: micros(begun.elapsed()), ..Look::new(seen) })
    }
}

// === impl Layout ===

impl Layout {
    async fn read(session: &mut Session, call: &Call, table: &Table) -> Result<Self, Absent> {
        let named = format!("TABLE_SCHEMA = {} AND TABLE_NAME = {}", literal(&table.schema), literal(&table.name));
        let sql = format!(
            "SELECT TABLE_TYPE, ENGINE, DATA_LENGTH FROM information_schema.TABLES WHERE {named}; \
             SELECT COLUMN_NAME, DATA_TYPE, CHARACTER_SET_NAME, GENERATION_EXPRESSION, EXTRA FROM information_schema.COLUMNS \
             WHERE {named} ORDER BY ORDINAL_POSITION; \
             SELECT * FROM information_schema.STATISTICS WHERE {named} ORDER BY NON_UNIQUE, INDEX_NAME, SEQ_IN_INDEX"
        );
        let rows = session.rows(call, &sql).await.map_err(Absent::Failed)?;
        let Some(about) = rows.iter().find(|row| row.has("TABLE_TYPE")) else { return Err(Absent::Seen(Seen::Gone)) };
        // Views have no rows of their own. Numbers of a sequence are kept back in advance.
        if !matches!(about.text("TABLE_TYPE"), "BASE TABLE" | "SYSTEM VERSIONED") {
            return Err(Absent::Seen(Seen::Gone));
        }
        let whole_max = match about.text("ENGINE") {
            engine if engine.eq_ignore_ascii_case("InnoDB") => WHOLE_MAX,
            engine if LOCKING.contains(&engine) => LOCKED_MAX,
            other => return Err(Absent::Cannot(format!("uses the storage engine {other}"))),
        };
        let mut columns = Columns::read(about.text("TABLE_TYPE"), rows.iter().filter(|row| row.has("DATA_TYPE")));
        // A replica may compute them again, in another time zone.
        columns.all.retain(|column| !column.is_generated);
        let from = columns.source(&table.schema, &table.name);
        let keys = keys(&rows, &columns.all);
        Ok(Self { from, columns, keys, bytes: about.number("DATA_LENGTH").unwrap_or_default(), whole_max })
    }

    /// The index to walk by, and its columns: those of the piece's own keys, where it has some.
    fn key(&self, piece: &Piece) -> Result<Option<(String, Vec<&Column>)>, Absent> {
        let given = match (&piece.after, &piece.until) {
            (Some(key), _) | (_, Until::Key(key) | Until::Rows { end: Some(key), .. }) => Some(names(key)),
            _ => None,
        };
        let found = self.keys.iter().find(|(_, columns)| given.as_ref().is_none_or(|given| given == columns));
        let (index, names) = match (found, given) {
            (Some((index, names)), _) => (format!("FORCE INDEX ({})", identifier(index)), names.clone()),
            // The other server walks by a key that is no index here.
            (None, Some(given)) => (String::new(), given),
            (None, None) => return Ok(None),
        };
        let columns = names.iter().map(|name| self.column(name)).collect::<Result<_, _>>()?;
        Ok(Some((index, columns)))
    }

    fn column(&self, name: &str) -> Result<&Column, Absent> {
        self.columns.all.iter().find(|column| column.name == name).ok_or(Absent::Seen(Seen::Gone))
    }

    /// Rows behind a key, or up to it.
    fn condition(&self, key: &Key, behind: bool) -> Result<String, Absent> {
        let pairs = key.chunks_exact(2).map(|pair| {
            let column = self.column(&pair[0])?;
            let value = column.literal(&pair[1]).ok_or_else(|| Absent::Cannot("its key has a different type".to_owned()))?;
            Ok((identifier(&column.name), value))
        });
        Ok(compare(&pairs.collect::<Result<Vec<_>, Absent>>()?, behind))
    }

    /// The key of one row in the order of the key.
    #[expect(clippy::too_many_arguments, reason = "the parts of one statement")]
    async fn find(
        &self,
        session: &mut Session,
        call: &Call,
        index: &str,
        key: &[&Column],
        condition: &str,
        order: &str,
        skip: u64,
    ) -> Result<Option<Key>, Absent> {
        let columns: Vec<String> = key.iter().enumerate().map(|(n, column)| format!("{} AS k{n}", column.key())).collect();
        let by: Vec<String> = key.iter().map(|column| format!("{}{order}", identifier(&column.name))).collect();
        let sql = format!(
            "SELECT {} FROM {} {index} WHERE {condition} ORDER BY {} LIMIT 1 OFFSET {skip}",
            columns.join(", "),
            self.from,
            by.join(", ")
        );
        let row = session.row(call, &sql).await.map_err(Absent::Failed)?;
        let values = |row: Row| {
            let pair = |(n, column): (usize, &&Column)| [column.name.clone(), row.text(&format!("k{n}")).to_owned()];
            key.iter().enumerate().flat_map(pair).collect()
        };
        Ok(row.map(values))
    }

    /// Count and sum of the rows' hashes.
    async fn hash(&self, session: &mut Session, call: &Call, condition: &str) -> Result<Seen, Absent> {
        let sql = format!("SELECT {} FROM {} WHERE {condition}", self.columns.digest(), self.from);
        let row = session.row(call, &sql).await.map_err(Absent::Failed)?.unwrap_or_default();
        Ok(Seen::Rows { rows: row.number("found").unwrap_or_default(), digest: row.text("digest").to_owned() })
    }
}

fn names(key: &Key) -> Vec<String> {
    key.chunks_exact(2).map(|pair| pair[0].clone()).collect()
}

/// Keys of whole columns without NULL, the primary one first, then unique ones.
fn keys(rows: &[Row], columns: &[Column]) -> Vec<(String, Vec<String>)> {
    let mut keys: Vec<(String, Vec<String>)> = Vec::new();
    let mut unfit: BTreeMap<&str, ()> = BTreeMap::new();
    for row in rows.iter().filter(|row| row.has("SEQ_IN_INDEX")) {
        let (index, name) = (row.text("INDEX_NAME"), row.text("COLUMN_NAME"));
        let known = columns.iter().any(|column| column.name == name && column.orders());
        let whole = row.text("SUB_PART").is_empty() && row.text("NULLABLE") != "YES" && row.text("INDEX_TYPE") == "BTREE";
        let used = row.text("IS_VISIBLE") != "NO" && row.text("IGNORED") != "YES" && row.text("COLLATION") != "D";
        if !(known && whole && used) {
            unfit.insert(index, ());
        }
        match keys.last_mut() {
            Some((last, names)) if last == index => names.push(name.to_owned()),
            _ => keys.push((index.to_owned(), vec![name.to_owned()])),
        }
    }
    keys.retain(|(index, _)| !unfit.contains_key(index.as_str()));
    keys.sort_by_key(|(index, _)| index != "PRIMARY");
    keys
}
