//! Queries for a database's user objects and its schema fingerprint: a checksum fast enough to compute while writes are blocked.

use super::super::session::literal;

/// An SQL condition that matches the names of user schemas.
const IS_USER_SCHEMA: &str = "!~ '^(pg_|information_schema$|regent_move_in)'";

/// A condition on a table `c`: it has a usable replica identity. Otherwise the server rejects changes to its rows while it is
/// published.
pub(super) const HAS_REPLICA_IDENTITY: &str = "(c.relreplident = 'f' AND (current_setting('server_version_num')::int < 180000 \
     OR NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attgenerated <> '')) \
     OR EXISTS (SELECT FROM pg_index i WHERE i.indrelid = c.oid AND i.indimmediate AND i.indisvalid \
     AND (c.relreplident = 'd' AND i.indisprimary OR c.relreplident = 'i' AND i.indisreplident) \
     AND NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = c.oid AND attnum = ANY (i.indkey) AND attgenerated <> '')))";

/// A condition on a relation `c`: it is a WAL-logged table.
pub(super) const IS_LOGGED_TABLE: &str = "c.relkind = 'r' AND c.relpersistence = 'p'";

/// Each fingerprinted catalog, with its row filter and the columns to ignore because maintenance changes them.
const CATALOGS: &[(&str, &str, &str)] = &[
    ("pg_namespace", "oid IN (TABLE space)", ""),
    (
        "pg_class",
        "oid IN (TABLE rel)",
        "relpages,reltuples,relallvisible,relallfrozen,relfrozenxid,relminmxid,relfilenode,reltoastrelid,relhasindex,relhasrules,\
         relhastriggers,relhassubclass,relispopulated",
    ),
    ("pg_attrdef", "adrelid IN (TABLE rel)", ""),
    ("pg_constraint", "connamespace IN (TABLE space)", "conindid"),
    ("pg_trigger", "tgrelid IN (TABLE rel)", "tgconstrindid"),
    ("pg_rewrite", "ev_class IN (TABLE rel)", ""),
    ("pg_policy", "polrelid IN (TABLE rel)", ""),
    ("pg_inherits", "inhrelid IN (TABLE rel)", ""),
    ("pg_sequence", "seqrelid IN (TABLE rel)", ""),
    ("pg_foreign_table", "ftrelid IN (TABLE rel)", ""),
    ("pg_statistic_ext", "stxrelid IN (TABLE rel)", ""),
    ("pg_proc", "pronamespace IN (TABLE space)", ""),
    ("pg_type", "typnamespace IN (TABLE space)", ""),
    ("pg_enum", "enumtypid IN (SELECT oid FROM pg_type WHERE typnamespace IN (TABLE space))", ""),
    ("pg_operator", "oprnamespace IN (TABLE space)", ""),
    ("pg_opclass", "opcnamespace IN (TABLE space)", ""),
    ("pg_collation", "collnamespace IN (TABLE space)", "collversion"),
    ("pg_ts_config", "cfgnamespace IN (TABLE space)", ""),
    ("pg_ts_config_map", "mapcfg >= 16384", ""),
    ("pg_ts_dict", "dictnamespace IN (TABLE space)", ""),
    ("pg_cast", "oid >= 16384", ""),
    ("pg_description", "objoid >= 16384", "objoid"),
    ("pg_default_acl", "true", ""),
    ("pg_event_trigger", "true", ""),
    ("pg_extension", "true", ""),
    ("pg_foreign_server", "true", ""),
    ("pg_publication", "oid IN (TABLE ours)", ""),
    ("pg_publication_rel", "prpubid IN (TABLE ours)", ""),
];

/// A `FROM` clause for user relations `c` in schemas `n`. Callers append conditions with `AND`.
pub(super) fn user_relations_sql() -> String {
    format!(
        "pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace WHERE n.nspname {IS_USER_SCHEMA} AND NOT {}",
        in_extension("pg_class")
    )
}

/// A query for the quoted names of the user relations that meet `condition`.
pub(super) fn names_sql(condition: &str) -> String {
    format!("SELECT format('%I.%I', n.nspname, c.relname) AS name FROM {} AND {condition} ORDER BY 1", user_relations_sql())
}

fn in_extension(catalog: &str) -> String {
    format!("EXISTS (SELECT FROM pg_depend WHERE classid = '{catalog}'::regclass AND objid = c.oid AND deptype = 'e')")
}

/// A query whose column `used` tells whether the database has user objects.
pub(super) fn has_user_objects_sql() -> String {
    format!(
        "SELECT (EXISTS (SELECT FROM {}) OR EXISTS (SELECT FROM pg_largeobject_metadata) OR EXISTS (SELECT FROM pg_proc c \
         JOIN pg_namespace n ON n.oid = c.pronamespace WHERE n.nspname {IS_USER_SCHEMA} AND NOT {}))::text AS used",
        user_relations_sql(),
        in_extension("pg_proc")
    )
}

/// A query for the schema fingerprint (`print`) and a table missing from the publication (`left_out`), in one snapshot.
pub(super) fn fingerprint_sql(publication: &str) -> String {
    let row = |(catalog, filter, ignored): &(&str, &str, &str)| {
        format!("SELECT (to_jsonb(x) - '{{{ignored}}}'::text[])::text FROM {catalog} x WHERE {filter}")
    };
    let mut lines: Vec<String> = CATALOGS.iter().map(row).collect();
    let others = [
        // Include `xmin`: `ALTER COLUMN … USING` can rewrite all rows without changing the definition, unseen by logical decoding.
        "SELECT concat_ws(' ', attrelid, attnum, xmin) FROM pg_attribute WHERE attrelid IN (TABLE rel) AND attnum > 0",
        // Hash index definitions instead of catalog rows, because a rebuilt index gets a new OID.
        "SELECT pg_get_indexdef(indexrelid) || indisreplident FROM pg_index WHERE indrelid IN (TABLE rel) AND indisvalid",
        // Include owner names: catalogs refer to owners by OID, but the cluster matches them by name.
        "SELECT pg_get_userbyid(who)::text FROM (SELECT relowner FROM pg_class WHERE oid IN (TABLE rel) \
         UNION SELECT nspowner FROM pg_namespace WHERE oid IN (TABLE space) UNION SELECT proowner FROM pg_proc WHERE pronamespace IN (TABLE space) \
         UNION SELECT typowner FROM pg_type WHERE typnamespace IN (TABLE space) UNION SELECT defaclrole FROM pg_default_acl \
         UNION SELECT unnest(polroles) FROM pg_policy WHERE polrelid IN (TABLE rel)) named (who)",
        "SELECT 'large objects' WHERE EXISTS (SELECT FROM pg_largeobject_metadata)",
    ];
    lines.extend(others.map(str::to_owned));
    format!(
        "WITH space AS (SELECT oid FROM pg_namespace WHERE nspname {IS_USER_SCHEMA}), \
         rel AS (SELECT oid FROM pg_class WHERE relnamespace IN (TABLE space) AND relkind NOT IN ('i', 'I')), \
         ours AS (SELECT oid FROM pg_publication WHERE pubname = {}) \
         SELECT sum(hashtextextended(line COLLATE \"C\", 0))::text AS print, ({} LIMIT 1) AS left_out FROM ({}) lines (line)",
        literal(publication),
        names_sql(&format!(
            "{IS_LOGGED_TABLE} AND c.oid NOT IN (SELECT prrelid FROM pg_publication_rel WHERE prpubid IN (TABLE ours))"
        )),
        lines.join(" UNION ALL ")
    )
}
