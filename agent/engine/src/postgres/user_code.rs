//! Keeps users' functions from running where only a superuser can do the work.
//!
//! These statements edit the catalog, so they are for a disposable copy of the data only.

use super::session::SessionGuard;
use crate::error::{EngineError, Fault};

/// The planner neither evaluates nor inlines a volatile `SECURITY DEFINER` function.
const STOP_FOLDING: &str = "UPDATE pg_proc p SET provolatile = 'v', prosecdef = true FROM pg_proc was \
    WHERE was.oid = p.oid AND p.oid >= 16384 \
    RETURNING format('UPDATE pg_proc SET provolatile = %L, prosecdef = %L WHERE oid = %s;', was.provolatile, was.prosecdef, p.oid) AS undo";

/// The functions that the checks of ordinary roles' domains call. The parser runs these checks for a literal of an array or row.
const IN_DOMAINS: &str = "WITH ordinary AS (SELECT oid FROM pg_roles WHERE NOT rolsuper), \
    called AS (SELECT contypid, id[1]::oid FROM pg_constraint JOIN pg_type t ON t.oid = contypid, \
    regexp_matches(conbin::text, 'funcid (\\d+)', 'g') id WHERE typowner IN (TABLE ordinary))";

/// Of those, the ones that cannot be blocked, and that can write, read files or run a query.
const UNSAFE: &str = "SELECT contypid::regtype AS domain, p.oid::regprocedure AS function FROM called JOIN pg_proc p ON p.oid = id \
    WHERE proowner NOT IN (TABLE ordinary) AND (provolatile = 'v' AND proname <> 'clock_timestamp' OR proname ~ '_to_xml')";

/// `CREATE FUNCTION` accepts this setting, and every call fails with its value.
const BLOCK: &str = "UPDATE pg_proc SET proconfig = proconfig || ('default_table_access_method=' || ('regent blocks ' || proname)::name) \
    WHERE proowner IN (TABLE ordinary) AND prokind = 'f' AND (provolatile = 'i' OR oid IN (SELECT id FROM called))";

/// Reverts [`block`] in the upgraded data.
pub(super) const UNBLOCK: &str = "UPDATE pg_proc SET proconfig = nullif(ARRAY(SELECT setting FROM unnest(proconfig) setting \
    WHERE setting NOT LIKE 'default_table_access_method=regent blocks %'), '{}') WHERE proconfig::text LIKE '%=regent blocks %'";

/// Lets a superuser alter tables without evaluating their expressions. Returns the statements that revert it.
pub(super) async fn stop_folding(session: &mut SessionGuard<'_>) -> Result<String, EngineError> {
    Ok(session.rows(STOP_FOLDING).await?.iter().map(|row| row.text("undo")).collect())
}

/// Makes `pg_upgrade` fail where it would call an ordinary role's function. It restores all definitions as a superuser.
pub(super) async fn block(session: &mut SessionGuard<'_>) -> Result<(), EngineError> {
    if let Some(row) = session.rows(&format!("{IN_DOMAINS} {UNSAFE}")).await?.first() {
        let (domain, function) = (row.text("domain"), row.text("function"));
        let reason = format!(
            "pg_upgrade could run {function} as a superuser, through a check of the domain {domain}: \
             review the domain, and make a superuser its owner until the upgrade is done"
        );
        return Err(session.call().error(Fault::Refused, reason));
    }
    session.run(&format!("{IN_DOMAINS} {BLOCK}")).await
}
