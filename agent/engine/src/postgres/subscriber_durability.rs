//! Makes subscriptions wait for this cluster's replicas.
//!
//! By default a subscriber confirms rows to its publisher before a replica has them. The publisher never sends them again, so a
//! failover would lose them. `synchronous_commit = local` on a subscription accepts that risk, and is left alone.

use super::Postgres;
use super::session::{Call, identifier};
use crate::EngineError;

/// An online migration manages its own subscriptions.
const UNSAFE_SUBSCRIPTIONS: &str = "SELECT subname::text, datname::text FROM pg_subscription JOIN pg_database d ON d.oid = subdbid \
    WHERE subsynccommit = 'off' AND subname !~ '^regent_' AND datallowconn AND NOT pg_is_in_recovery()";

impl Postgres {
    pub(super) async fn make_subscriptions_synchronous(&self, call: Call) -> Result<(), EngineError> {
        let subscriptions = self.status.target().connect(call).await?.rows(UNSAFE_SUBSCRIPTIONS).await?;
        for row in subscriptions {
            let (name, database) = (row.text("subname"), row.text("datname"));
            let target = self.status.target().clone().in_database(database);
            target
                .connect(call)
                .await?
                .run(&format!("ALTER SUBSCRIPTION {} SET (synchronous_commit = on)", identifier(name)))
                .await?;
            tracing::warn!(
                name,
                database,
                "Set synchronous_commit = on for a subscription, so that a failover loses none of its rows"
            );
        }
        Ok(())
    }
}
