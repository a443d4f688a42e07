//! The state of subscriptions across a major upgrade. `pg_upgrade` keeps it only from version 17 on.
//!
//! Without its list of tables a subscription confirms every change and applies none.

use super::session::Lease;
use crate::error::{EngineError, Fault};

const OWN: &str = "pg_subscription s JOIN pg_database d ON d.oid = subdbid AND datname = current_database()";

/// On the old version: the statements that give the subscriptions of this database their tables, position and status again.
pub(super) async fn statements(session: &mut Lease<'_>) -> Result<Vec<String>, EngineError> {
    if session.major() >= Some(17) {
        return Ok(Vec::new());
    }
    let tables = format!("{OWN} JOIN pg_subscription_rel ON srsubid = s.oid");
    let copying = format!("SELECT subname, srrelid::regclass AS relation FROM {tables} WHERE srsubstate NOT IN ('i', 'r')");
    if let Some(row) = session.rows(&copying).await?.first() {
        let why = format!(
            "subscription {} is still copying {}: upgrade when it has finished",
            row.text("subname"),
            row.text("relation")
        );
        return Err(session.call().error(Fault::Refused, why));
    }
    // The subscription has another OID afterwards, and its origin is named by that.
    let sql = format!(
        "SELECT format('INSERT INTO pg_subscription_rel (srsubid, srrelid, srsubstate, srsublsn) \
            SELECT s.oid, %L::regclass, %L, %L FROM {OWN} WHERE subname = %L', srrelid::regclass, srsubstate, srsublsn, subname) AS step FROM {tables} \
         UNION ALL SELECT format('SELECT pg_replication_origin_advance(''pg_'' || s.oid, %L) FROM {OWN} WHERE subname = %L', remote_lsn, subname) \
            FROM {OWN} JOIN pg_replication_origin_status ON external_id = 'pg_' || s.oid \
         UNION ALL SELECT format('ALTER SUBSCRIPTION %I ENABLE', subname) FROM {OWN} WHERE subenabled"
    );
    Ok(session.rows(&sql).await?.iter().map(|row| row.text("step").to_owned()).collect())
}
