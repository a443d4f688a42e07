//! Keeps user-defined functions from running during operations that need a superuser.
//!
//! These statements edit the catalog, so they are for a disposable copy of the data only.

use super::session::SessionGuard;
use crate::error::{EngineError, Fault};

/// Marks user functions as volatile `SECURITY DEFINER`, so that the planner neither evaluates nor inlines them.
const DISABLE_FOLDING_SQL: &str = "UPDATE pg_proc p SET provolatile = 'v', prosecdef = true FROM pg_proc was \
    WHERE was.oid = p.oid AND p.oid >= 16384 \
    RETURNING format('UPDATE pg_proc SET provolatile = %L, prosecdef = %L WHERE oid = %s;', was.provolatile, was.prosecdef, p.oid) AS undo";

/// Defines `ordinary` (the non-superuser roles) and `called` (the functions in CHECK constraints of those roles' domains). The
/// parser runs these checks for array and row literals, so merely parsing a definition can call the functions.
const DOMAIN_FUNCTIONS_CTE: &str = "WITH ordinary AS (SELECT oid FROM pg_roles WHERE NOT rolsuper), \
    called AS (SELECT contypid, id[1]::oid FROM pg_constraint JOIN pg_type t ON t.oid = contypid, \
    regexp_matches(conbin::text, 'funcid (\\d+)', 'g') id WHERE typowner IN (TABLE ordinary))";

/// Selects the superuser-owned functions in those domain checks that can write, read files or run a query.
/// [`BLOCK_FUNCTIONS_SQL`] does not block a superuser's functions, so the upgrade is refused if there are any.
const UNSAFE_FUNCTIONS_SQL: &str = "SELECT contypid::regtype AS domain, p.oid::regprocedure AS function FROM called JOIN pg_proc p ON p.oid = id \
    WHERE proowner NOT IN (TABLE ordinary) AND (provolatile = 'v' AND proname <> 'clock_timestamp' OR proname ~ '_to_xml')";

/// Blocks user functions by attaching an invalid setting, which `CREATE FUNCTION` accepts but which makes every call fail.
const BLOCK_FUNCTIONS_SQL: &str = "UPDATE pg_proc SET proconfig = proconfig || ('default_table_access_method=' || ('regent blocks ' || proname)::name) \
    WHERE proowner IN (TABLE ordinary) AND prokind = 'f' AND (provolatile = 'i' OR oid IN (SELECT id FROM called))";

/// Reverts [`block_user_functions`] in the upgraded data.
pub(super) const UNBLOCK_FUNCTIONS_SQL: &str = "UPDATE pg_proc SET proconfig = nullif(ARRAY(SELECT setting FROM unnest(proconfig) setting \
    WHERE setting NOT LIKE 'default_table_access_method=regent blocks %'), '{}') WHERE proconfig::text LIKE '%=regent blocks %'";

/// Lets a superuser alter tables without evaluating their expressions. Returns the SQL that reverts the catalog change.
pub(super) async fn disable_constant_folding(session: &mut SessionGuard<'_>) -> Result<String, EngineError> {
    Ok(session.rows(DISABLE_FOLDING_SQL).await?.iter().map(|row| row.text("undo")).collect())
}

/// Makes `pg_upgrade` fail rather than call a non-superuser's function, because it restores all definitions as a superuser.
pub(super) async fn block_user_functions(session: &mut SessionGuard<'_>) -> Result<(), EngineError> {
    if let Some(row) = session.rows(&format!("{DOMAIN_FUNCTIONS_CTE} {UNSAFE_FUNCTIONS_SQL}")).await?.first() {
        let (domain, function) = (row.text("domain"), row.text("function"));
        let reason = format!(
            "pg_upgrade could run {function} as a superuser, through a check of the domain {domain}: \
             review the domain, and make a superuser its owner until the upgrade is done"
        );
        return Err(session.call().error(Fault::Refused, reason));
    }
    session.run(&format!("{DOMAIN_FUNCTIONS_CTE} {BLOCK_FUNCTIONS_SQL}")).await
}
