//! Periodic checks for latent problems that need an operator's decision.

use super::Postgres;
use super::as_owner::ABANDONED_LOGINS;
use super::session::Call;
use crate::error::{EngineError, Fault};

/// Finds databases whose libc or ICU collation version has changed, and `synchronous_commit` overrides that bypass synchronous
/// replication.
const LATENT_PROBLEMS_SQL: &str = "\
    SELECT (SELECT string_agg(datname, ', ' ORDER BY datname) FROM pg_database \
            WHERE datallowconn AND datconnlimit <> -2 AND datcollversion <> pg_database_collation_actual_version(oid)) AS sorted, \
           (SELECT string_agg(coalesce('database ' || datname, '') || coalesce(' role ' || rolname, ''), ', ') \
            FROM pg_db_role_setting s LEFT JOIN pg_database d ON d.oid = setdatabase LEFT JOIN pg_roles r ON r.oid = setrole \
            WHERE EXISTS (SELECT FROM unnest(setconfig) one WHERE one ~ '^synchronous_commit=(off|local)$')) AS unwaited, \
           current_setting('regent.settings_ignored', true) AS ignored, \
           EXISTS (SELECT FROM pg_subscription WHERE subsynccommit = 'off') AS subscribes";

impl Postgres {
    pub(super) async fn report_latent_problems(&self, call: Call) -> Result<(), EngineError> {
        // Use a new session: the queried catalogs may be locked, and the persistent connections must never wait for such a lock.
        let row = self
            .status
            .target()
            .connect(call)
            .await?
            .row(&format!("{LATENT_PROBLEMS_SQL}, ({ABANDONED_LOGINS}) AS abandoned"))
            .await?;
        // This comes first, because a lock can hold up the next step for minutes.
        if row.flag("subscribes")
            && let Err(error) = Box::pin(self.make_subscriptions_synchronous(call)).await
        {
            tracing::warn!(%error, "A failover could lose rows of a subscription");
        }
        if let Some(roles) = row.optional("abandoned") {
            tracing::info!(roles, "Dropping the logins of an interrupted load");
            Box::pin(self.drop_temporary_roles(roles)).await;
        }
        let overrides = row.text("unwaited").trim().to_owned();
        let before = std::mem::replace(&mut self.state().async_overrides, overrides.clone());
        if before != overrides && !overrides.is_empty() {
            tracing::warn!(
                of = overrides,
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
