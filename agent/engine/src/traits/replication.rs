//! Primary and replica roles, and synchronous replication.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{MemberId, Position};

use crate::{Attached, Demoted, EngineError, FrozenState, Host, SyncRule, Upstream, Writer};

/// Changes the role of the server in a failover or a switchover.
#[regent_compat::released_names]
#[async_trait]
pub trait Replication: Send + Sync {
    /// Stops the replica's receiver for a failover, and keeps it stopped across server restarts. Returns the received or executed
    /// position, whichever is further. The server still has that position after a restart.
    ///
    /// With `target`, it first receives up to that position, or until the deadline leaves only enough time for the remaining
    /// steps. MariaDB first drains its applier, and PostgreSQL replays its local WAL. Also works on a former primary that was
    /// restarted without a replication source, and on a server that never replicated.
    ///
    /// # Errors
    /// The receiver could not be stopped. The caller must assume nothing.
    #[released_as(freeze)]
    async fn freeze_receiver(
        &self,
        host: &dyn Host,
        target: Option<&Position>,
        deadline: Duration,
    ) -> Result<FrozenState, EngineError>;

    /// Gives the server a changed replication password without SQL, where that is possible. Call it before [`Self::follow`].
    async fn prepare_follow(&self, _host: &dyn crate::Host) -> Result<(), EngineError> {
        Ok(())
    }

    /// Replicates from `upstream`, whose history must contain the local one, and prepares for a later promotion. A repeated call
    /// applies changes in `upstream`, such as [`Upstream::acknowledges`], restarting the receiver if necessary.
    ///
    /// # Errors
    /// [`crate::Fault::Diverged`]: the histories have diverged, or the source no longer has the missing transactions. Reclone.
    async fn follow(&self, upstream: &Upstream, deadline: Duration) -> Result<(), EngineError>;

    /// Stops the receiver until the next [`Replication::follow`]. The applier keeps running. PostgreSQL does nothing, because
    /// [`Replication::freeze_receiver`] can always interrupt its receiver.
    ///
    /// # Errors
    /// The receiver may still run, or may stop later.
    async fn pause_receiver(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Promotes the server to primary.
    ///
    /// It applies everything received, stops replicating, and enforces `rule` *before* enabling writes. It then admits clients,
    /// verifies with a local write that waits for no replica, and returns. Cleanup follows off the critical path.
    ///
    /// # Errors
    /// After any error other than a refusal ([`crate::Fault::is_refusal`]), the outcome is unknown, so the agent kills the
    /// server.
    async fn promote(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError>;

    /// Demotes the primary, as the first half of a switchover. Blocks new writes, lets in-flight commits reply, closes client
    /// sessions and refuses new ones. Replicas stay attached.
    ///
    /// Returns either the final position of the fenced server, or that the position is final only after a shutdown (PostgreSQL).
    /// In that case, stop it with [`crate::traits::Lifecycle::stop_mode`], then call
    /// [`crate::traits::Lifecycle::stopped_position`].
    ///
    /// # Errors
    /// [`crate::Fault::is_refusal`]: nothing changed, and the server accepts writes. The error names the long transaction that
    /// holds a lock.
    async fn demote(&self, deadline: Duration) -> Result<Demoted, EngineError>;

    /// Fences the server without releasing waiting commits: ends client sessions and makes it read-only. After `Ok`, no write can
    /// be acknowledged to a client.
    ///
    /// # Errors
    /// The caller kills the server on any error.
    async fn soft_fence(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Allows or blocks read-only clients on a replica that is known not to have diverged from the primary.
    async fn admit_clients(&self, open: bool, deadline: Duration) -> Result<(), EngineError>;

    /// Closes the TCP sessions of clients on a read-only server, including those of privileged accounts. Does nothing on a
    /// writable one.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. Retry.
    async fn close_clients(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Closes the client sessions that could make [`Replication::demote`] refuse, and spares those that are committing.
    /// PostgreSQL never refuses a demotion, so it closes none.
    async fn close_blockers(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// The writers that [`Replication::demote`] would wait for now.
    #[released_as(writers)]
    async fn demotion_blockers(&self, deadline: Duration) -> Result<Vec<Writer>, EngineError>;

    /// The client sessions that probably block replay on this replica. Empty if it waits for none.
    async fn replay_blockers(&self, deadline: Duration) -> Result<Vec<String>, EngineError>;
}

/// Controls which replicas a commit on the primary waits for.
#[regent_compat::released_names]
#[async_trait]
pub trait SyncReplication: Send + Sync {
    /// The replicas that are connected to this server now.
    #[released_as(attached)]
    async fn connected_replicas(&self, deadline: Duration) -> Result<Vec<Attached>, EngineError>;

    /// Enforces the rule for all later commits. `SyncRule::none()` releases waiting commits.
    ///
    /// # Errors
    /// The server did not apply the change. The old rule may still be in effect.
    #[released_as(set_rule)]
    async fn set_sync_rule(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError>;

    /// Confirms that commits wait for the replicas that the [`SyncRule`] requires, and that those have all earlier writes.
    /// Returns the position that a replica must have to be promoted.
    ///
    /// MySQL and MariaDB wait until a binlogged test write is acknowledged. PostgreSQL waits until the walsenders and the
    /// checkpointer have the rule, and one synchronous commit returns.
    ///
    /// # Errors
    /// [`crate::Fault::Timeout`]: no replica acknowledged in time; the rule may be in force.
    #[released_as(confirm_rule)]
    async fn confirm_sync_rule(&self, deadline: Duration) -> Result<Position, EngineError>;

    /// Prevents the member's server from acknowledging commits. Locks its replication account without a trace in the replication
    /// history, ends its stream, and confirms that the stream is gone.
    ///
    /// # Errors
    /// The member's server may still acknowledge commits.
    #[released_as(exclude)]
    async fn exclude_replica(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError>;

    /// Lets the member's server attach again, and creates its account if it is missing.
    #[released_as(include)]
    async fn include_replica(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError>;
}
