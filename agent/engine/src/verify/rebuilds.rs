//! Finds the InnoDB tables that DDL has rebuilt. A rebuilt table gets a new ID, which is higher than all others.

use regent_core::EngineKind;
use regent_core::verify::Table;
use tokio::sync::Mutex;

use crate::EngineError;
use crate::mysql_family::clients::process_list;
use crate::mysql_family::session::{Call, Target, literal};
use crate::mysql_family::warming::{TABLE_NAME, split_name};

/// Further tables wait for the next full pass.
const TABLES_MAX: usize = 1000;

pub(super) struct Rebuilds {
    kind: EngineKind,
    admin: Target,
    /// The server's count of `ALTER TABLE` statements, and its highest table ID, at the last listing.
    seen: Mutex<Option<(u64, u64)>>,
}

impl Rebuilds {
    pub(super) fn new(kind: EngineKind, admin: Target) -> Self {
        Self { kind, admin, seen: Mutex::default() }
    }

    /// Listing the tables is slow if there are many, so it is done only after an `ALTER TABLE` has ended.
    pub(super) async fn poll(&self, call: &Call) -> Result<Vec<Table>, EngineError> {
        let (mut seen, mut sql) = (self.seen.lock().await, self.admin.connect(call).await?);
        let count =
            sql.row(call, "SHOW GLOBAL STATUS LIKE 'Com_alter_table'").await?.and_then(|row| row.number("Value")).unwrap_or(0);
        let running =
            format!("SELECT 1 FROM {} WHERE user = 'system user' AND LOWER(info) LIKE '%alter%'", process_list(self.kind));
        if seen.is_some_and(|(counted, _)| counted == count) || (seen.is_some() && sql.row(call, &running).await?.is_some()) {
            return Ok(Vec::new());
        }
        let (name, tables) = match self.kind {
            EngineKind::Mariadb => (TABLE_NAME, "information_schema.innodb_sys_tables"),
            _ => ("name", "information_schema.innodb_tables"),
        };
        let highest = sql.row(call, &format!("SELECT MAX(table_id) AS id FROM {tables}")).await?.and_then(|row| row.number("id"));
        let highest = highest.unwrap_or(0);
        let after = seen.map_or(highest, |(_, highest)| highest);
        let rows =
            sql.rows(call, &format!("SELECT {name} AS name FROM {tables} WHERE table_id > {after} LIMIT {TABLES_MAX}")).await?;
        let names = rows.iter().filter_map(|row| split_name(row.text("name")));
        let mut tables = Vec::new();
        for (schema, name, _) in names.filter(|(schema, ..)| !["mysql", "sys", "regent"].contains(schema)) {
            if self.kind == EngineKind::Mariadb || !(schema.contains('@') || name.contains('@')) {
                tables.push(table(schema, name));
                continue;
            }
            let matching = format!(
                "SELECT table_schema AS db, table_name AS name FROM information_schema.tables \
                 WHERE table_type = 'BASE TABLE' AND table_schema LIKE {} AND table_name LIKE {}",
                literal(&pattern(schema)),
                literal(&pattern(name))
            );
            tables.extend(sql.rows(call, &matching).await?.iter().map(|row| table(row.text("db"), row.text("name"))));
        }
        *seen = Some((count, highest));
        tables.sort();
        tables.dedup();
        Ok(tables)
    }
}

fn table(schema: &str, name: &str) -> Table {
    Table { schema: schema.to_owned(), name: name.to_owned(), ..Table::default() }
}

/// A `LIKE` pattern for a name as MySQL stores it, with `@002d` for a dash and `@0p` for an accented letter. The server offers no
/// function that decodes it. A table that matches by chance only costs a comparison.
fn pattern(mut stored: &str) -> String {
    let mut pattern = String::new();
    // A reserved name, such as `con`, ends with this.
    stored = stored.strip_suffix("@@@").unwrap_or(stored);
    while let Some((plain, rest)) = stored.split_once('@') {
        let is_hex = rest.get(..4).is_some_and(|digits| digits.bytes().all(|digit| digit.is_ascii_hexdigit()));
        pattern.extend([plain, "_"]);
        stored = rest.get(if is_hex { 4 } else { 2 }..).unwrap_or_default();
    }
    pattern + stored
}
