//! Finds the InnoDB tables that DDL has rebuilt. A rebuilt table gets a new ID, which is higher than all others.

use regent_core::EngineKind;
use regent_core::verify::Table;
use tokio::sync::Mutex;

use crate::EngineError;
use crate::mysql_family::clients::process_list;
use crate::mysql_family::session::{Call, Target};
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
        let decoded = |name: &str| if self.kind == EngineKind::Mariadb { name.to_owned() } else { unescape(name) };
        let highest = sql.row(call, &format!("SELECT MAX(table_id) AS id FROM {tables}")).await?.and_then(|row| row.number("id"));
        let highest = highest.unwrap_or(0);
        let after = seen.map_or(highest, |(_, highest)| highest);
        let rows =
            sql.rows(call, &format!("SELECT {name} AS name FROM {tables} WHERE table_id > {after} LIMIT {TABLES_MAX}")).await?;
        *seen = Some((count, highest));
        let names = rows
            .iter()
            .filter_map(|row| split_name(row.text("name")))
            .filter(|(schema, ..)| !["mysql", "sys", "regent"].contains(schema));
        let mut tables: Vec<Table> =
            names.map(|(schema, name, _)| Table { schema: decoded(schema), name: decoded(name), ..Table::default() }).collect();
        tables.sort();
        tables.dedup();
        Ok(tables)
    }
}

/// Decodes the `@002d` of a name as MySQL stores it. The server offers no function for that.
fn unescape(name: &str) -> String {
    let mut parts = name.split('@');
    let start = parts.next().unwrap_or_default().to_owned();
    parts.fold(start, |text, part| match part.get(..4).and_then(|digits| char::from_u32(u32::from_str_radix(digits, 16).ok()?)) {
        Some(letter) => format!("{text}{letter}{}", &part[4..]),
        None => format!("{text}@{part}"),
    })
}
