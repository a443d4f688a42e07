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
        let sys = if self.kind == EngineKind::Mariadb { "sys_" } else { "" };
        let tables = format!("information_schema.innodb_{sys}tables");
        let highest = sql.row(call, &format!("SELECT MAX(table_id) AS id FROM {tables}")).await?.and_then(|row| row.number("id"));
        let highest = highest.unwrap_or(0);
        let after = seen.map_or(highest, |(_, highest)| highest);
        let rows = sql
            .rows(call, &format!("SELECT {TABLE_NAME} AS name FROM {tables} WHERE table_id > {after} LIMIT {TABLES_MAX}"))
            .await?;
        *seen = Some((count, highest));
        let names = rows
            .iter()
            .filter_map(|row| split_name(row.text("name")))
            .filter(|(schema, ..)| !["mysql", "sys", "regent"].contains(schema));
        let mut tables: Vec<Table> = names
            .map(|(schema, name, _)| Table { schema: schema.to_owned(), name: name.to_owned(), ..Table::default() })
            .collect();
        tables.sort();
        tables.dedup();
        Ok(tables)
    }
}
