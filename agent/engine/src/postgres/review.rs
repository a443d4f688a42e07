//! Periodic checks for latent problems that need an operator's decision.

use super::Postgres;
use super::as_owner::ABANDONED;
use super::session::Call;
use crate::error::{EngineError, Fault};

/// Databases that were made with another version of the C library's or ICU's rules than this server has, and those whose commits wait
/// for nobody, whatever the cluster's rule is.
const SQL: &str = "\
    SELECT (SELECT string_agg(datname, ', ' ORDER BY datname) FROM pg_database \
            WHERE datallowconn AND datconnlimit <> -2 AND datcollversion <> pg_database_collation_actual_version(oid)) AS sorted, \
           (SELECT string_agg(coalesce('database ' || datname, '') || coalesce(' role ' || rolname, ''), ', ') \
            FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = setdatabase LEFT JOIN pg_roles r ON r.oid = setrole \
            WHERE EXISTS (SELECT FROM unnest(setconfig) one WHERE one ~ '^synchronous_commit=(off|local)$')) AS unwaited, \
           current_setting('regent.settings_ignored', true) AS ignored";

// === impl Postgres ===

impl Postgres {
    pub(super) async fn review_now(&self, call: Call) -> Result<(), EngineError> {
        // A session of its own: somebody may hold these catalogs locked, and the kept ones are never to wait for that.
        let row = self.status.target().connect(call).await?.row(&format!("{SQL}, ({ABANDONED}) AS abandoned")).await?;
        if let Some(roles) = row.optional("abandoned") {
            tracing::info!(roles, "Dropping the logins of an interrupted load");
            Box::pin(self.drop_task_roles(roles)).await;
        }
        let unwaited = row.text("unwaited").trim().to_owned();
        let before = std::mem::replace(&mut self.memory().unwaited, unwaited.clone());
        if before != unwaited && !unwaited.is_empty() {
            tracing::warn!(
                of = unwaited,
                "ALTER DATABASE or ALTER ROLE … SET synchronous_commit makes commits asynchronous: a failover may lose them"
            );
        }
        if row.text("ignored") == "on" {
            return Err(call.error(Fault::SettingsFile, "the server runs without postgresql.conf, which it could not read"));
        }
        match row.text("sorted") {
            "" => Ok(()),
            databases => Err(call.error(
                Fault::Collation,
                format!("this server's collation differs from the one that built the indexes of {databases}"),
            )),
        }
    }
}
