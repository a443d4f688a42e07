//! Preserves the state of subscriptions across a major upgrade. `pg_upgrade` keeps it only from version 17 on.
//!
//! Without its list of tables a subscription confirms every change and applies none.

use super::session::SessionGuard;
use crate::error::{EngineError, Fault};

const SUBSCRIPTIONS: &str = "pg_subscription s JOIN pg_database d ON d.oid = subdbid AND datname = current_database()";

/// Runs on the old version. Returns the statements that restore the tables, position and status of this database's subscriptions.
pub(super) async fn restore_statements(session: &mut SessionGuard<'_>) -> Result<Vec<String>, EngineError> {
    if session.major() >= Some(17) {
        return Ok(Vec::new());
    }
    let tables = format!("{SUBSCRIPTIONS} JOIN pg_subscription_rel ON srsubid = s.oid");
    let copying = format!("SELECT subname, srrelid::regclass AS relation FROM {tables} WHERE srsubstate NOT IN ('i', 'r')");
    if let Some(row) = session.rows(&copying).await?.first() {
        let reason = format!(
            "subscription {} is still copying {}: upgrade when it has finished",
            row.text("subname"),
            row.text("relation")
        );
        return Err(session.call().error(Fault::Refused, reason));
    }
    // Look each subscription up by name, because the upgrade changes its OID, from which its origin's name is derived.
    let sql = format!(
        "SELECT format('INSERT INTO pg_subscription_rel (srsubid, srrelid, srsubstate, srsublsn) \
            SELECT s.oid, %L::regclass, %L, %L FROM {SUBSCRIPTIONS} WHERE subname = %L', srrelid::regclass, srsubstate, srsublsn, subname) AS step FROM {tables} \
         UNION ALL SELECT format('SELECT pg_replication_origin_advance(''pg_'' || s.oid, %L) FROM {SUBSCRIPTIONS} WHERE subname = %L', remote_lsn, subname) \
            FROM {SUBSCRIPTIONS} JOIN pg_replication_origin_status ON external_id = 'pg_' || s.oid \
         UNION ALL SELECT format('ALTER SUBSCRIPTION %I ENABLE', subname) FROM {SUBSCRIPTIONS} WHERE subenabled"
    );
    Ok(session.rows(&sql).await?.iter().map(|row| row.text("step").to_owned()).collect())
}
