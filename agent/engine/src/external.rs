//! The source server: an external primary that takes the writes until the cutover.
//!
//! ```text
//!   preflight ──► create Regent's accounts, which reach all members with the data ──► poll the status
//!   block writes ──► final position ──► writes stay blocked, or are unblocked on a rollback
//! ```
//!
//! Members replicate from the source as from any primary, with the accounts that Regent creates there.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{MemberId, Position};

use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::examine::PreflightReport;
use crate::host::Host;

/// The source server's address and administrative login.
#[derive(Clone, Debug)]
pub struct SourceEndpoint {
    /// Its host, as all members reach it.
    pub host: String,
    pub port: u16,
    /// A user account with all privileges.
    pub login: String,
    pub password: Secret,
    /// Whether the source belongs to another Regent cluster. New accounts then replicate to all servers there, and that cluster's
    /// agents block its writes.
    pub is_site: bool,
    /// Whether the operator blocks its writes manually before the cutover (MySQL, MariaDB).
    pub closed_by_hand: bool,
}

#[derive(Clone, Debug, PartialEq)]
pub struct SourceStatus {
    /// Covers every transaction that the source has written.
    pub position: Position,
    /// See [`crate::Status::system_id`].
    pub system_id: String,
    /// The version string, as the server reports it.
    pub version: String,
    /// Whether [`ExternalServer::block_source_writes`] has started to block writes, and [`ExternalServer::unblock_source_writes`]
    /// has not undone that.
    pub closed: bool,
    /// Whether its clients can write.
    pub writable: bool,
    /// The problem that prevents replication from the source, with the remedy. Empty if there is none.
    pub trouble: String,
    /// The operator's remaining steps before the cutover. Empty if Regent performs them.
    pub to_do: String,
}

/// This agent's authority to block or unblock the source's writes. The agent loses it when another agent becomes the coordinator.
/// Check it after connecting to the source, not before. If another agent takes over after the check and blocks writes, it also
/// ends the session that this agent has already opened.
#[regent_compat::released_names]
#[async_trait]
pub trait Permit: Send + Sync {
    /// Whether this agent still has the authority.
    #[released_as(holds)]
    async fn is_still_valid(&self) -> bool;
}

#[regent_compat::released_names]
#[async_trait]
pub trait ExternalServer: Send + Sync {
    /// Runs the preflight checks: what members need, and what cannot be migrated. Changes nothing.
    #[released_as(examine)]
    async fn run_preflight(&self, members: &[MemberId]) -> Result<PreflightReport, EngineError>;

    /// Creates the members' replication accounts on the source, and the schema objects that members need. Keeps those that exist.
    #[released_as(admit)]
    async fn create_member_accounts(&self, members: &[MemberId]) -> Result<(), EngineError>;

    /// Reads the source's status.
    ///
    /// # Errors
    /// The source is unreachable, or rejects the login.
    #[released_as(look)]
    async fn source_status(&self, deadline: Duration) -> Result<SourceStatus, EngineError>;

    /// Always succeeds: [`ExternalServer::copy`] compares each table with its source.
    #[deprecated(note = "the copy is checked while it is made")]
    async fn check_copy(&self) -> Result<(), EngineError> {
        Ok(())
    }

    /// Makes a logical copy instead of [`crate::traits::Reclone::reclone`] if the source cannot serve a clone. Returns whether it
    /// created a copy.
    async fn copy(&self, _host: &dyn Host, _members: &[MemberId]) -> Result<bool, EngineError> {
        Ok(false)
    }

    /// After a copy of the source is swapped in, adds the user's settings that are stored outside the data directory.
    #[released_as(inherit)]
    async fn import_settings(&self, host: &dyn Host) -> Result<(), EngineError>;

    /// Prepares another Regent cluster's primary for a fast shutdown. Called while that primary still takes writes.
    ///
    /// # Errors
    /// The preparation failed, so the shutdown may take longer.
    async fn prepare(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Blocks all writes, even across a restart. The returned position covers every acknowledged write. Safe to repeat.
    ///
    /// # Errors
    /// Writes may be blocked anyway: call [`ExternalServer::unblock_source_writes`].
    #[released_as(close)]
    async fn block_source_writes(&self, permit: &dyn Permit, deadline: Duration) -> Result<Position, EngineError>;

    /// Verifies that the operator has blocked writes ([`SourceEndpoint::closed_by_hand`]), and returns the final position.
    /// Changes nothing.
    ///
    /// # Errors
    /// A client can still write. The error says how to prevent that.
    async fn closed(&self, _deadline: Duration) -> Result<Position, EngineError> {
        Err(EngineError::new(
            "verify that writes have stopped",
            Fault::Refused,
            "with this engine, only Regent can block writes on the source",
        ))
    }

    /// While writes are blocked, ends the sessions of clients that have connected anyway.
    #[released_as(keep_out)]
    async fn enforce_write_block(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Undoes [`ExternalServer::block_source_writes`]. Does nothing unless Regent has started to block writes.
    ///
    /// # Errors
    /// Writes may still be blocked.
    #[released_as(open)]
    async fn unblock_source_writes(&self, permit: &dyn Permit, deadline: Duration) -> Result<(), EngineError>;
}
