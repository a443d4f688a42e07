//! Roles and synchronous replication.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{MemberId, Position};

use crate::{Attached, Demoted, EngineError, Held, Host, SyncRule, Upstream, Writer};

/// Changes the role of the server in a failover or a switchover.
#[async_trait]
pub trait Replication: Send + Sync {
    /// Stops receiving, for good: a restart of the server does not receive either. With `reach`, receives first until it
    /// holds that position (or the deadline, minus what the rest needs, is over). Then tells what it holds: received or
    /// executed, and what a restart holds as well. MariaDB drains its applier first, PostgreSQL replays its local WAL. Also on a former primary that was
    /// restarted detached, and on a server that never received.
    ///
    /// # Errors
    /// The receiver could not be stopped: nothing may be concluded.
    async fn freeze(&self, host: &dyn Host, reach: Option<&Position>, deadline: Duration) -> Result<Held, EngineError>;

    /// Receives from `upstream`; its history must contain ours. Also sets what a later promotion needs. Repeating it with
    /// other flags changes them (and restarts the receiver where that is needed for them to be in force).
    ///
    /// # Errors
    /// [`crate::Fault::Diverged`] when the histories have parted or the source no longer has what we lack: reclone.
    async fn follow(&self, upstream: &Upstream, deadline: Duration) -> Result<(), EngineError>;

    /// Becomes writable: applies everything received, stops being a replica, puts the wait for `rule` in force *before* writes
    /// open, opens writes, opens to clients, verifies with a local write that waits for nobody. Then, not on the critical path,
    /// cleans up; returns as soon as it is writable and verified.
    ///
    /// # Errors
    /// The outcome is unknown unless [`crate::Fault::is_refusal`]: the caller kills the server.
    async fn promote(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError>;

    /// First half of a switchover on the primary: stops new writes, lets commits in flight reply, closes client sessions and
    /// refuses new ones. Replicas stay attached.
    /// Says whether the server must be stopped to make the position final (PostgreSQL: stop it with [`crate::traits::Lifecycle::stop_mode`],
    /// then [`crate::traits::Lifecycle::stopped_position`]), or is fenced now, with its final position.
    ///
    /// # Errors
    /// [`crate::Fault::is_refusal`]: nothing has changed, writes are open (a long transaction holds a lock: it is named).
    async fn demote(&self, deadline: Duration) -> Result<Demoted, EngineError>;

    /// Fences without releasing a commit that waits: ends client sessions and makes the server read-only. `Ok` means that
    /// nothing can be acknowledged to a client any more.
    ///
    /// # Errors
    /// Any: the caller kills the server.
    async fn soft_fence(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Opens a replica that is known to be on the current history to (read-only) clients, or closes it.
    ///
    /// # Errors
    /// The server did not take it.
    async fn admit_clients(&self, open: bool, deadline: Duration) -> Result<(), EngineError>;

    /// Closes the TCP sessions of clients on a read-only server, including those of privileged accounts. Does nothing on a writable one.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]; to be repeated.
    async fn close_clients(&self, deadline: Duration) -> Result<(), EngineError>;

    /// What [`crate::traits::Replication::demote`] would wait for now.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn writers(&self, deadline: Duration) -> Result<Vec<Writer>, EngineError>;

    /// The client sessions that probably keep this replica from applying; empty when it waits for none.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn replay_blockers(&self, deadline: Duration) -> Result<Vec<String>, EngineError>;
}

/// Controls which replicas a commit on the primary waits for.
#[async_trait]
pub trait SyncReplication: Send + Sync {
    /// The replicas that are attached now.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn attached(&self, deadline: Duration) -> Result<Vec<Attached>, EngineError>;

    /// Puts the rule in force for every later commit; `SyncRule::none()` releases the commits that wait.
    ///
    /// # Errors
    /// The server did not take it: the old rule may be in force.
    async fn set_rule(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError>;

    /// Proves that the rule is in force for everything that was written before this call: MySQL family: one binlogged
    /// marker is acknowledged; PostgreSQL: walsenders and checkpointer have it, one commit waits and returns. Then the
    /// position, read after that: the floor.
    ///
    /// # Errors
    /// [`crate::Fault::Timeout`]: no replica acknowledged in time; the rule may be in force.
    async fn confirm_rule(&self, deadline: Duration) -> Result<Position, EngineError>;

    /// Makes it impossible for this member's server to acknowledge: locks its replication account without a trace in the
    /// history, ends its stream, sees it gone.
    ///
    /// # Errors
    /// It may still acknowledge.
    async fn exclude(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError>;

    /// Lets the member's server attach again (creates its account where it has none).
    ///
    /// # Errors
    /// It cannot attach.
    async fn include(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError>;
}
