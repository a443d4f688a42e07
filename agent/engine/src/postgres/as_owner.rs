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

/// A query for the relations with an expression that names a function, operator or domain of an ordinary role: in a column, a key,
/// or an object that belongs to the relation. Such objects are listed too. Only the objects `d` that meet `condition` count.
pub(super) fn with_users_code_sql(condition: &str) -> String {
    format!(
        "WITH code (classid, objid) AS (SELECT classid, objid FROM pg_depend d \
            JOIN (SELECT tableoid, oid, proowner FROM pg_proc UNION ALL SELECT tableoid, oid, oprowner FROM pg_operator \
                UNION ALL SELECT tableoid, oid, typowner FROM pg_type WHERE typtype = 'd' OR typelem IN \
                (SELECT oid FROM pg_type WHERE typtype = 'd')) used (catalog, id, owner) ON (refclassid, refobjid) = (catalog, id) \
            JOIN pg_roles r ON r.oid = owner WHERE NOT rolsuper AND {condition}) \
        TABLE code UNION SELECT refclassid, refobjid FROM pg_depend JOIN code USING (classid, objid) WHERE deptype IN ('a', 'i')"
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
