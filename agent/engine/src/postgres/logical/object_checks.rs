//! Database objects that logical replication omits or alters.

use super::super::compare::REORDERED_TABLES_SQL;
use super::super::session::SessionGuard;
use super::definitions::{HAS_REPLICA_IDENTITY, IS_LOGGED_TABLE, names_sql, user_relations_sql};
use crate::error::EngineError;
use crate::examine::Finding;

/// Whether a match blocks the migration, its description, the remedy, and the query for the matching names.
type ObjectCheck = (bool, &'static str, &'static str, fn() -> String);

const CHECKS: &[ObjectCheck] = &[
    (
        true,
        "tables without a primary key, whose rows could not be changed on the source while they are published",
        "ALTER TABLE … ADD PRIMARY KEY, or ALTER TABLE … REPLICA IDENTITY FULL; generated columns do not count",
        || names_sql(&format!("{IS_LOGGED_TABLE} AND NOT {HAS_REPLICA_IDENTITY}")),
    ),
    (true, "tables and sequences on which the login lacks owner privileges", "GRANT owner TO login", || {
        names_sql("c.relkind IN ('r', 'p', 'S') AND NOT pg_has_role(c.relowner, 'USAGE')")
    }),
    (true, "tables whose policies hide rows from the login", "ALTER ROLE login BYPASSRLS", || {
        names_sql("c.relkind = 'r' AND row_security_active(c.oid)")
    }),
    (
        true,
        "tables with triggers that would fire again in the cluster",
        "ALTER TABLE … ENABLE TRIGGER, without ALWAYS or REPLICA",
        || names_sql("EXISTS (SELECT FROM pg_trigger WHERE tgrelid = c.oid AND tgenabled IN ('A', 'R'))"),
    ),
    (true, "data that logical replication does not support", "store it in ordinary tables, or migrate without `logical`", || {
        "SELECT 'large objects' AS name WHERE EXISTS (SELECT FROM pg_largeobject_metadata) \
         UNION ALL SELECT 'tables of ' || extname FROM pg_extension WHERE extname IN ('timescaledb', 'citus')"
            .to_owned()
    }),
    (
        false,
        "a row that violates a NOT VALID check constraint stops the copy of its table",
        "ALTER TABLE … VALIDATE CONSTRAINT tells",
        || names_sql("EXISTS (SELECT FROM pg_constraint WHERE conrelid = c.oid AND contype = 'c' AND NOT convalidated)"),
    ),
    (false, "unlogged tables are migrated without their rows", "ALTER TABLE … SET LOGGED where they matter", || {
        names_sql("c.relkind = 'r' AND c.relpersistence = 'u'")
    }),
    (false, "child tables get their inherited columns first", "name the columns in each INSERT and SELECT on them", || {
        names_sql(&format!("c.oid IN ({REORDERED_TABLES_SQL})"))
    }),
    (false, "invalid indexes of these tables are not copied", "REINDEX them first", || {
        names_sql("c.relkind = 'r' AND c.oid IN (SELECT indrelid FROM pg_index WHERE NOT indisvalid)")
    }),
    (false, "materialized views are filled once, when the tables are copied", "refresh them after the cutover", || {
        names_sql("c.relkind = 'm'")
    }),
    (
        false,
        "every member needs these extensions, and uses the version that it has installed",
        "install their packages before it starts",
        || "SELECT extname::text AS name FROM pg_extension WHERE extname <> 'plpgsql'".to_owned(),
    ),
    (false, "user rows in extension tables are not migrated", "insert them again after the cutover", || {
        "SELECT objid::regclass::text AS name FROM pg_depend JOIN pg_class c ON c.oid = objid \
         WHERE classid = 'pg_class'::regclass AND deptype = 'e' AND c.relkind = 'r'"
            .to_owned()
    }),
    (false, "publications and subscriptions are not migrated", "recreate them after the cutover", || {
        "SELECT pubname::text AS name FROM pg_publication WHERE pubname !~ '^regent_move_in' UNION ALL SELECT subname::text \
         FROM pg_subscription WHERE subdbid = (SELECT oid FROM pg_database WHERE datname = current_database())"
            .to_owned()
    }),
];

/// One query for all checks. It returns `kind` (the index of the check) and `name`.
pub(super) fn query() -> String {
    let select = |(kind, (.., names)): (usize, &ObjectCheck)| format!("SELECT '{kind}' AS kind, name FROM ({}) found", names());
    CHECKS.iter().enumerate().map(select).collect::<Vec<_>>().join(" UNION ALL ")
}

/// Finds columns without an equality operator that a subscriber needs to match rows under `REPLICA IDENTITY FULL`. Each type is
/// tested on the server.
pub(super) async fn incomparable_columns(session: &mut SessionGuard<'_>) -> Result<Vec<String>, EngineError> {
    let types = format!(
        "SELECT atttypid::regtype AS type, string_agg(format('%s.%I', attrelid::regclass, attname), ', ') AS columns FROM pg_attribute \
         WHERE attnum > 0 AND NOT attisdropped AND attgenerated = '' AND attrelid IN (SELECT c.oid FROM {} AND {IS_LOGGED_TABLE} AND c.relreplident = 'f' \
         AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = c.oid AND indisprimary AND indimmediate)) GROUP BY 1",
        user_relations_sql()
    );
    let mut found = Vec::new();
    for row in session.rows(&types).await? {
        // Only prepare the query, because planning it would evaluate the checks of a domain.
        match session.run(&format!("PREPARE probe AS SELECT DISTINCT NULL::{}; DEALLOCATE probe", row.text("type"))).await {
            Err(error) if error.sqlstate() == Some("42883") => found.push(row.text("columns").to_owned()),
            other => other?,
        }
    }
    Ok(found)
}

/// One finding for each check that matched.
pub(super) fn findings<'a>(found: impl Iterator<Item = &'a (usize, String)> + Clone) -> Vec<Finding> {
    let finding = |(kind, (blocks, problem, remedy, _)): (usize, &ObjectCheck)| {
        let names: Vec<String> = found.clone().filter(|(index, _)| *index == kind).map(|(_, name)| name.clone()).collect();
        Finding::for_objects(*blocks, &names, problem, remedy)
    };
    CHECKS.iter().enumerate().filter_map(finding).collect()
}
