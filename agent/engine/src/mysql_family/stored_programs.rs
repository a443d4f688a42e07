//! Reads the definitions of stored programs for `regent proxy`.

use regent_proxyapi::programs::Definition;

use super::session::{Call, Row};
use crate::error::{EngineError, Fault};

/// Limits the total size of the program bodies that are read. Beyond it, the longest bodies count as unknown.
const BYTES_MAX: usize = 16 << 20;
/// A scan takes up to 32 bytes of memory for each byte of a body.
const BODY_BYTES_MAX: usize = 512 << 10;
const PROGRAMS_MAX: usize = 100_000;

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
        "SELECT kind, name, IF(LENGTH(body) <= {BODY_BYTES_MAX} AND SUM(LENGTH(body)) OVER (ORDER BY LENGTH(body)) <= {BYTES_MAX}, \
         body, NULL) AS source FROM ({}) found LIMIT {}",
        catalogs.iter().map(select).collect::<Vec<_>>().join(" UNION "),
        PROGRAMS_MAX + 1
    )
}

pub(crate) fn parse(rows: Vec<Row>, call: &Call) -> Result<Vec<Definition>, EngineError> {
    if rows.len() > PROGRAMS_MAX {
        return Err(call.error(Fault::Refused, format!("the server has more than {PROGRAMS_MAX} stored programs")));
    }
    Ok(rows.into_iter().map(|row| Definition::new(row.text("kind"), row.text("name"), row.optional("source"))).collect())
}
