//! Makes subscriptions wait for this cluster's replicas.
//!
//! By default a subscriber confirms rows to its publisher before a replica has them. The publisher never sends them again, so a
//! failover would lose them. `synchronous_commit = local` on a subscription accepts that risk, and is left alone.

use regent_core::Reason;

use super::Postgres;
use super::session::{Call, identifier};
use crate::EngineError;

/// An online migration manages its own subscriptions.
const UNSAFE_SUBSCRIPTIONS: &str = "SELECT subname::text, datname::text FROM pg_subscription JOIN pg_database d ON d.oid = subdbid \
    WHERE subsynccommit = 'off' AND subname !~ '^regent_move_in' AND datallowconn AND NOT pg_is_in_recovery()";

impl Postgres {
    /// Corrects as many as it can. [`Self::subscription_warning`] names the others.
    pub(super) async fn make_subscriptions_synchronous(&self, call: Call) -> Result<(), EngineError> {
        for row in self.status.target().connect(call).await?.rows(UNSAFE_SUBSCRIPTIONS).await? {
            let (name, database) = (row.text("subname"), row.text("datname"));
            match self.make_synchronous(name, database, call).await {
                Ok(()) => tracing::warn!(
                    name,
                    database,
                    "Set synchronous_commit = on for a subscription, so that a failover loses none of its rows"
                ),
                Err(error) => tracing::warn!(name, database, %error, "A failover could lose rows of a subscription"),
            }
        }
        Ok(())
    }

    pub(super) async fn subscription_warning(&self, call: Call) -> Result<Option<String>, EngineError> {
        let rows = self.status.target().connect(call).await?.rows(UNSAFE_SUBSCRIPTIONS).await?;
        let names: Vec<String> = rows.iter().map(|row| format!("{} in {}", row.text("subname"), row.text("datname"))).collect();
        let message = format!("a failover could lose rows of these subscriptions: {}", names.join(", "));
        Ok((!names.is_empty()).then(|| Reason::SubscriptionAsynchronous.tag(Reason::escape(&message))))
    }

    async fn make_synchronous(&self, name: &str, database: &str, call: Call) -> Result<(), EngineError> {
        // The lock timeout leaves the other subscriptions their share of the deadline.
        let target = self.status.target().clone().in_database(database).with_setting("lock_timeout", "500");
        target.connect(call).await?.run(&format!("ALTER SUBSCRIPTION {} SET (synchronous_commit = on)", identifier(name))).await
    }
}
