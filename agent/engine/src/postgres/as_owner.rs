//! Reads and loads a user's objects with the privileges of their owner.
//!
//! PostgreSQL runs users' functions in more places than triggers and views. The planner evaluates the constant parts of a table's
//! index expressions for every query. DDL evaluates those of generated columns and partition keys, and checks domain literals.
//! `SET ROLE` is no protection, because such a function can reset it.

mod archive;
mod login;
mod toc;

pub(super) use archive::{Archive, RestoreTarget};
pub(super) use login::{ABANDONED_LOGINS, LOADER_PREFIX, OwnerLogin, create_role_sql, drop_roles};
pub(super) use toc::{Id, Ids, PG_CLASS_OID};

use super::session::SessionGuard;
use crate::error::EngineError;

/// The objects whose expressions are evaluated when the object `used` is: the object itself, or a relation's query, indexes and
/// statistics, or a type's constraints and columns.
const EVALUATED_PARTS: &str = "SELECT catalog, id WHERE catalog <> 'pg_class'::regclass \
    UNION ALL SELECT w.tableoid, w.oid FROM pg_rewrite w JOIN pg_class v ON v.oid = ev_class \
        WHERE (v.tableoid, v.oid) = (catalog, id) AND v.relkind = 'v' \
    UNION ALL SELECT catalog, indexrelid FROM pg_index WHERE catalog = 'pg_class'::regclass AND indrelid = id \
    UNION ALL SELECT tableoid, oid FROM pg_statistic_ext WHERE catalog = 'pg_class'::regclass AND stxrelid = id \
    UNION ALL SELECT tableoid, oid FROM pg_constraint WHERE catalog = 'pg_type'::regclass AND contypid = id \
    UNION ALL SELECT 'pg_class'::regclass::oid, typrelid FROM pg_type WHERE (tableoid, oid) = (catalog, id)";

/// What the object `used` may call or read, if it is a function whose body is a string. The server records no dependencies for
/// those, so every function or relation of a name in the body counts.
const NAMED_IN_BODY: &str = r#"SELECT named.tableoid, named.oid FROM pg_proc f, (
        SELECT tableoid, oid, proname, '\m', '"?\s*\(' FROM pg_proc
        UNION ALL SELECT tableoid, oid, relname, '\m(from|join|table)\s+(\S+\.)?"?', '\M' FROM pg_class
    ) named (tableoid, oid, name, prefix, suffix)
    WHERE (f.tableoid, f.oid) = (catalog, id) AND f.probin IS NULL AND named.oid >= 16384
        AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (f.tableoid, f.oid, 'e'))
        AND strpos(lower(f.prosrc), lower(name)) > 0 AND f.prosrc ~* (prefix || regexp_replace(name, '[[:punct:]]', '.', 'g') || suffix)"#;

/// The owner of the object `used`, if that is code. A view is, because its query calls functions as whoever reads it.
const CODE_OWNER: &str = "SELECT proowner FROM pg_proc WHERE (tableoid, oid) = (catalog, id) \
    UNION ALL SELECT oprowner FROM pg_operator WHERE (tableoid, oid) = (catalog, id) \
    UNION ALL SELECT typowner FROM pg_type WHERE (tableoid, oid) = (catalog, id) AND typtype = 'd' \
    UNION ALL SELECT relowner FROM pg_class WHERE (tableoid, oid) = (catalog, id) AND relkind = 'v'";

/// The condition that using `object`, a catalog and an OID, can run an ordinary role's function, operator, domain or view,
/// through any depth of other objects.
pub(super) fn runs_users_code_sql(object: &str) -> String {
    format!(
        "EXISTS (WITH RECURSIVE used (catalog, id) AS (SELECT {object} UNION SELECT next.* FROM used, LATERAL ( \
            SELECT e.refclassid, e.refobjid FROM ({EVALUATED_PARTS}) part (classid, objid) JOIN pg_depend e USING (classid, objid) \
                WHERE e.refobjid >= 16384 AND (e.deptype = 'n' OR e.deptype = 'i' AND e.refclassid = e.classid) \
            UNION ALL SELECT catalog, inhrelid FROM pg_inherits WHERE catalog = 'pg_class'::regclass AND inhparent = id \
            UNION ALL {NAMED_IN_BODY}) next) \
        SELECT FROM used, LATERAL ({CODE_OWNER}) code (owner) JOIN pg_roles r ON r.oid = code.owner WHERE NOT r.rolsuper)"
    )
}

/// A query for the relations with an expression that can run an ordinary role's code: in a column, a key, or an object that
/// belongs to the relation. Such objects are listed too. Only the objects `d` that meet `condition` count.
pub(super) fn with_users_code_sql(condition: &str) -> String {
    format!(
        "WITH uses AS (SELECT * FROM pg_depend d WHERE deptype = 'n' AND refobjid >= 16384 AND {condition}), \
        targets AS MATERIALIZED (SELECT DISTINCT refclassid, refobjid FROM uses), \
        unsafe AS MATERIALIZED (SELECT * FROM targets t WHERE {}), \
        code AS (SELECT classid, objid FROM uses JOIN unsafe USING (refclassid, refobjid)) \
        TABLE code UNION SELECT refclassid, refobjid FROM pg_depend JOIN code USING (classid, objid) WHERE deptype IN ('a', 'i')",
        runs_users_code_sql("t.refclassid, t.refobjid")
    )
}

/// Makes the relation's owner the owner of the temporary function that [`read`] creates. The temporary view refers to the
/// relation by OID, so a rename cannot substitute another relation before the read.
const SET_FUNCTION_OWNER: &str = "DO $$ DECLARE owner_name name; BEGIN \
    SELECT DISTINCT pg_get_userbyid(relowner) INTO STRICT owner_name FROM pg_rewrite r \
        JOIN pg_depend ON classid = r.tableoid AND objid = r.oid JOIN pg_class c ON refclassid = c.tableoid AND refobjid = c.oid \
        WHERE ev_class = 'pg_temp.regent_read'::regclass AND c.oid <> ev_class; \
    IF current_setting('is_superuser') = 'off' AND NOT has_database_privilege(owner_name, current_database(), 'TEMP') THEN \
        EXECUTE format('GRANT TEMP ON DATABASE %I TO %I', current_database(), owner_name); END IF; \
    EXECUTE format('ALTER FUNCTION pg_temp.regent_call() OWNER TO %I', owner_name); END $$";

/// Returns the one text value of `query`, which reads one relation. Rolls back the session's transaction.
///
/// A `SECURITY DEFINER` function of the relation's owner runs the query, so user code inside it cannot change its role. The
/// function reads through a view with the session's privileges, so forced row security hides no rows. The rollback removes
/// whatever user code left in the session.
pub(super) async fn read(session: &mut SessionGuard<'_>, query: &str) -> Result<String, EngineError> {
    let sql = format!(
        "BEGIN; CREATE TEMP VIEW regent_read AS {query}; GRANT SELECT ON pg_temp.regent_read TO PUBLIC; \
         CREATE FUNCTION pg_temp.regent_call() RETURNS text SECURITY DEFINER LANGUAGE sql AS 'TABLE pg_temp.regent_read'; \
         {SET_FUNCTION_OWNER}; SET TRANSACTION READ ONLY; SELECT pg_temp.regent_call() AS value; ROLLBACK"
    );
    Ok(session.row(&sql).await?.text("value").to_owned())
}
