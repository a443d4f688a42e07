//! The comparison of a logical copy with its source: queries that give the same answer on both, across major versions.

use std::collections::BTreeSet;

use super::as_owner;
use super::session::{SessionGuard, Target, literal};
use crate::error::EngineError;

/// Under these settings every type prints its stored value exactly, and the same on every server.
const OUTPUT_SETTINGS: [(&str, &str); 9] = [
    ("DateStyle", "ISO"),
    ("IntervalStyle", "postgres"),
    ("TimeZone", "UTC"),
    ("bytea_output", "hex"),
    ("extra_float_digits", "1"),
    ("lc_monetary", "C"),
    ("quote_all_identifiers", "off"),
    ("row_security", "off"),
    ("search_path", "pg_catalog"),
];

/// Common table expressions for the users' schemas and relations. They exclude objects that an extension or a type creates itself.
const USER_OBJECTS: &str = "\
    WITH space AS (SELECT oid FROM pg_namespace WHERE nspname !~ '^(pg_|information_schema$|regent_move_in)'), \
    made AS (SELECT classid, objid FROM pg_depend WHERE deptype = 'e' OR deptype = 'i' AND classid <> 'pg_class'::regclass), \
    rel AS (SELECT * FROM pg_class WHERE relnamespace IN (TABLE space) AND relkind NOT IN ('i', 'I') \
        AND (tableoid, oid) NOT IN (TABLE made) AND ('pg_type'::regclass, reltype) NOT IN (SELECT classid, objid FROM pg_depend WHERE deptype = 'e'))";

/// The structure of each object. Expression texts are left out, because a dump and reload reformats them.
const DEFINITIONS: &str = "\
    SELECT oid AS relation, format('relation %s', oid::regclass) AS name, concat_ws(' ', relkind, relrowsecurity, relforcerowsecurity) AS facts FROM rel \
    UNION ALL SELECT attrelid, format('column %I of %s', attname, attrelid::regclass), \
        concat_ws(' ', format_type(atttypid, atttypmod), attnotnull, atthasdef, attgenerated, attcollation::regcollation) \
        FROM pg_attribute JOIN rel ON rel.oid = attrelid WHERE attnum > 0 AND NOT attisdropped AND relkind IN ('r', 'p', 'f', 'c') \
    UNION ALL SELECT inhrelid, format('parent %s of %s', inhparent::regclass, inhrelid::regclass), '' FROM pg_inherits JOIN rel ON rel.oid = inhrelid \
    UNION ALL SELECT conrelid, format('constraint %I of %s', conname, conrelid::regclass), \
        concat_ws(' ', contype, condeferrable, confrelid::regclass, confupdtype, confdeltype) \
        FROM pg_constraint JOIN rel ON rel.oid = conrelid WHERE contype <> 'n' AND conparentid = 0 \
    UNION ALL SELECT indrelid, format('index %s', indexrelid::regclass), concat_ws(' ', indnatts, indisunique, indpred IS NULL) \
        FROM pg_index JOIN rel ON rel.oid = indrelid WHERE indisvalid \
    UNION ALL SELECT tgrelid, format('trigger %I of %s', tgname, tgrelid::regclass), concat_ws(' ', tgfoid::regprocedure, tgtype, tgenabled) \
        FROM pg_trigger JOIN rel ON rel.oid = tgrelid WHERE NOT tgisinternal AND tgparentid = 0 AND tgname <> 'regent_move_in' \
    UNION ALL SELECT polrelid, format('policy %I of %s', polname, polrelid::regclass), concat_ws(' ', polcmd, polpermissive) \
        FROM pg_policy JOIN rel ON rel.oid = polrelid \
    UNION ALL SELECT seqrelid, format('sequence %s', seqrelid::regclass), concat_ws(' ', seqincrement, seqmin, seqmax, seqcycle) \
        FROM pg_sequence JOIN rel ON rel.oid = seqrelid \
    UNION ALL SELECT 0, format('function %s', oid::regprocedure), concat_ws(' ', prokind, prosecdef, prosrc) \
        FROM pg_proc WHERE pronamespace IN (TABLE space) AND (tableoid, oid) NOT IN (TABLE made) \
    UNION ALL SELECT 0, format('type %s', oid::regtype), concat(typtype, ARRAY(SELECT enumlabel FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder)) \
        FROM pg_type t WHERE typnamespace IN (TABLE space) AND (tableoid, oid) NOT IN (TABLE made)";

/// The OIDs of child tables whose columns a dump and reload reorders, because it puts the inherited ones first.
pub(super) const REORDERED_TABLES_SQL: &str = "\
    WITH RECURSIVE reordered (oid) AS (SELECT child.oid FROM pg_inherits JOIN pg_class child ON child.oid = inhrelid \
        WHERE NOT relispartition AND (SELECT array_agg(attnum ORDER BY attnum) <> array_agg(attnum ORDER BY \
            (SELECT min(ARRAY[i.inhseqno, p.attnum]) FROM pg_inherits i JOIN pg_attribute p ON p.attrelid = i.inhparent \
            WHERE i.inhrelid = a.attrelid AND p.attname = a.attname), attnum) \
        FROM pg_attribute a WHERE attrelid = child.oid AND attnum > 0 AND NOT attisdropped) \
    UNION SELECT inhrelid FROM pg_inherits JOIN reordered ON oid = inhparent) TABLE reordered";

/// A table, sequence or catalog whose rows are compared.
pub(super) struct Relation {
    pub(super) name: String,
    pub(super) is_table: bool,
    is_catalog: bool,
    /// Returns one `digest`: the number of rows, a space, and the sum of their hashes.
    pub(super) digest_sql: String,
}

impl Relation {
    /// Runs the query with the privileges of the relation's owner.
    pub(super) async fn digest(&self, session: &mut SessionGuard<'_>) -> Result<String, EngineError> {
        if self.is_catalog {
            return Ok(session.row(&self.digest_sql).await?.text("digest").to_owned());
        }
        as_owner::read(session, &self.digest_sql).await
    }
}

/// The first object of `source` that `copy` lacks, or has with another definition.
pub(super) async fn differing_definition(
    source: &mut SessionGuard<'_>,
    copy: &mut SessionGuard<'_>,
) -> Result<Option<String>, EngineError> {
    let sql = definitions_sql("true");
    let (expected, found) = tokio::try_join!(source.rows(&sql), copy.rows(&sql))?;
    let found: BTreeSet<_> = found.iter().map(|row| (row.text("name"), row.text("digest"))).collect();
    Ok(expected
        .iter()
        .find(|row| !found.contains(&(row.text("name"), row.text("digest"))))
        .map(|row| row.text("name").to_owned()))
}

/// Makes the target's sessions print values exactly.
pub(super) fn with_exact_output(target: Target) -> Target {
    OUTPUT_SETTINGS.into_iter().fold(target, |target, (name, value)| target.with_setting(name, value))
}

/// [`OUTPUT_SETTINGS`] as `SET` statements, for a script in which a dump may have changed them.
pub(super) fn exact_output_sql() -> String {
    let settings = [("client_encoding", "UTF8"), ("standard_conforming_strings", "on")].iter().chain(&OUTPUT_SETTINGS);
    settings.map(|(name, value)| format!("SET {name} = '{value}';\n")).collect()
}

/// A query for the `name` and `digest` of each object whose `relation` meets `condition`.
pub(super) fn definitions_sql(condition: &str) -> String {
    format!(
        "{USER_OBJECTS} SELECT name COLLATE \"C\", hashtextextended(facts COLLATE \"C\", 0)::text AS digest FROM ({DEFINITIONS}) d WHERE {condition}"
    )
}

/// The tables and sequences whose row of `pg_class` meets `condition`.
pub(super) async fn relations(session: &mut SessionGuard<'_>, condition: &str) -> Result<Vec<Relation>, EngineError> {
    // Order the columns by name, because inheritance can give a reloaded table another column order.
    let sql = format!(
        "{USER_OBJECTS} SELECT oid::regclass AS name, relkind = 'r' AS is_table, (SELECT string_agg(format('t.%I', attname), ', ' ORDER BY attname) \
         FROM pg_attribute WHERE attrelid = rel.oid AND attnum > 0 AND NOT attisdropped AND attgenerated <> 'v' \
         AND (relkind = 'r' OR attname <> 'log_cnt')) AS columns FROM rel WHERE relkind IN ('r', 'S') AND {condition} ORDER BY oid"
    );
    let rows = session.rows(&sql).await?;
    let relations = rows.iter().map(|row| Relation {
        name: row.text("name").to_owned(),
        is_table: row.flag("is_table"),
        is_catalog: false,
        digest_sql: digest(row.text("columns"), &format!("ONLY {} t", row.text("name"))),
    });
    Ok(relations.collect())
}

/// The large objects, compared without trailing zeros, because a dump fills the holes of a sparse one with zeros.
pub(super) fn large_objects() -> Relation {
    let query = digest("loid, pageno, rtrim(data, '\\x00')", "pg_largeobject WHERE rtrim(data, '\\x00') <> ''");
    Relation { name: "pg_largeobject".to_owned(), is_table: false, is_catalog: true, digest_sql: query }
}

/// A query for the row count and checksum. It prints values with `concat`, because a cast could run a user's function.
fn digest(columns: &str, from: &str) -> String {
    format!("SELECT concat(count(*), ' ', sum(hashtextextended(concat(ROW({columns})) COLLATE \"C\", 0))) AS digest FROM {from}")
}

/// A statement that fails if `query` returns a row. The error includes the row's only column.
pub(super) fn assert_empty_sql(query: &str) -> String {
    let body = format!(
        "DECLARE regent_found text := ({query} LIMIT 1); BEGIN IF regent_found IS NOT NULL THEN \
         RAISE EXCEPTION 'the copy differs from the backup: %', regent_found; END IF; END"
    );
    format!("DO {};\n", literal(&body))
}
