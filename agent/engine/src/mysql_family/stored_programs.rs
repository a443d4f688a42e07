//! Reads the definitions of stored programs for `regent proxy`.

use regent_proxyapi::programs::Definition;

use super::session::Row;

/// Limits the total size of the program bodies that are read. Beyond it, the longest bodies count as unknown.
const BYTES_MAX: usize = 16 << 20;

/// SQL expressions for a program's kind, name and body, and the catalog table to select them from.
pub(crate) type Catalog = [&'static str; 4];

pub(crate) const TRIGGERS: Catalog = ["'TRIGGER'", "event_object_table", "action_statement", "information_schema.triggers"];
pub(crate) const VIEWS: Catalog =
    ["'VIEW'", "table_name", "NULLIF(view_definition, '')", "information_schema.views WHERE table_schema <> 'sys'"];

pub(crate) fn query(catalogs: &[Catalog]) -> String {
    let bytes = |text: &str| format!("CAST({text} AS BINARY)");
    let select = |[kind, name, body, table]: &Catalog| {
        format!("SELECT {} AS kind, {} AS name, {} AS body FROM {table}", bytes(kind), bytes(name), bytes(body))
    };
    format!(
        "SELECT kind, name, IF(SUM(LENGTH(body)) OVER (ORDER BY LENGTH(body)) <= {BYTES_MAX}, body, NULL) AS source FROM ({}) found",
        catalogs.iter().map(select).collect::<Vec<_>>().join(" UNION ")
    )
}

pub(crate) fn parse_definition(row: &Row) -> Definition {
    Definition::new(row.text("kind"), row.text("name"), row.optional("source"))
}
