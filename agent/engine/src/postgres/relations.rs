//! Lists which table each file belongs to, because the WAL has only the numbers.

use regent_core::verify::Table;

use super::session::{Call, Row, Target};
use crate::EngineError;
use crate::traits::Relation;

const MAX_RELATIONS: usize = 50_000;
const DATABASES_SQL: &str = "SELECT oid::text, datname::text FROM pg_database \
    WHERE datallowconn AND NOT datistemplate AND datconnlimit <> -2";
/// Catalogs have a high file number only after `VACUUM FULL`. `pg_relation_filenode` takes no lock.
const RELATIONS_SQL: &str = "SELECT c.oid::text, pg_relation_filenode(c.oid)::text AS file, nspname::text, relname::text, \
    relkind <> 't' AND c.oid >= 16384 AS is_named FROM pg_class c JOIN pg_namespace n ON n.oid = relnamespace \
    WHERE relkind IN ('r', 'm', 't') AND relpersistence = 'p' AND pg_relation_filenode(c.oid) >= 16384 ORDER BY is_named DESC";

pub(super) async fn list(target: &Target, call: Call) -> Result<Vec<Relation>, EngineError> {
    let (databases, mut all) = (target.connect(call).await?.rows(DATABASES_SQL).await?, Vec::new());
    for row in databases {
        let (database, name) = (row.parse("oid").unwrap_or_default(), row.text("datname"));
        let table = |schema: &str, table: &str| Table { database: name.into(), schema: schema.into(), name: table.into() };
        all.push(Relation { database, oid: 0, file: 0, table: Some(table("", "")) });
        // A database that was just dropped must not hide the others.
        let target = target.clone().in_database(name);
        let Ok(mut session) = target.connect(call).await else { continue };
        let rows = session.rows(&format!("{RELATIONS_SQL} LIMIT {}", MAX_RELATIONS.saturating_sub(all.len()))).await?;
        let relation = |row: &Row| {
            let table = row.flag("is_named").then(|| table(row.text("nspname"), row.text("relname")));
            Some(Relation { database, oid: row.parse("oid")?, file: row.parse("file")?, table })
        };
        all.extend(rows.iter().filter_map(relation));
    }
    Ok(all)
}
