//! Reclone, backup and migration.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{MemberId, Position};
use regent_supervisor::protocol::Job;

use crate::{
    ArchivedLog, Donor, EngineError, ExternalServer, Host, MajorUpgrade, PartialRestore, SourceEndpoint, SourceProfile,
    TemporaryOps, postgres,
};

/// Copies a data directory between members.
#[regent_compat::released_names]
#[async_trait]
pub trait Reclone: Send + Sync {
    /// Clones the donor into `<data>.new` and reports progress to `host`. The caller then replaces the data directory with it.
    ///
    /// Also works if the data directory is empty or corrupt. The local server is stopped before and after the call. The clone
    /// starts read-only and does not replicate.
    ///
    /// # Errors
    /// The donor refused, disk space is insufficient (checked first), or a tool failed. The old directory is untouched.
    async fn reclone(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError>;

    /// The job that streams a clone of the *local* server to `stdout` (a FIFO), for the recipient's [`Reclone::reclone`]
    /// (MariaDB). `None` if the donor's server serves clones itself.
    #[released_as(donation)]
    fn clone_donor_job(&self, stdout: &std::path::Path) -> Option<Job>;

    /// Adjusts the donor before (`is_starting`) and after the [`Reclone::clone_donor_job`] job. A MariaDB replica may have to
    /// apply transactions serially while the job runs.
    ///
    /// # Errors
    /// The server cannot be a donor now.
    #[released_as(donates)]
    async fn set_serving_clone(&self, is_starting: bool, deadline: Duration) -> Result<(), EngineError>;

    /// Fails if the last [`Reclone::clone_donor_job`] job succeeded, but concurrent DDL has made its output incomplete.
    async fn check_donation(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }
}

/// Supports base backups, restores and major upgrades.
#[regent_compat::released_names]
#[async_trait]
pub trait Backup: Send + Sync {
    /// The interface that restores one database or table, and verifies the restored copy.
    fn partial_restore(&self) -> &dyn PartialRestore;

    /// Additional operations on a temporary server. `None` if the engine does not support base backups yet.
    #[released_as(alone)]
    fn temporary_server_ops(&self) -> Option<&dyn TemporaryOps>;

    /// The major upgrade procedure. `None` if a newer server accepts the data as they are.
    #[released_as(successor)]
    fn major_upgrade(&self) -> Option<&dyn MajorUpgrade>;

    /// Retains unarchived WAL or binlog on a primary or replica, as far as disk space allows. Without backups (`None`), only the
    /// database parameters determine retention.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. Retry.
    #[released_as(keep_log)]
    async fn retain_unarchived_log(&self, archived: Option<&ArchivedLog>, deadline: Duration) -> Result<(), EngineError>;

    /// The members that stream from this server, and other readers without a slot, each with its name and what it has received,
    /// if that is known. The server was at `own` before this call.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn log_readers(&self, _own: &Position, _deadline: Duration) -> Result<Vec<(String, Option<Position>)>, EngineError> {
        Ok(Vec::new())
    }
}

/// Takes over data that Regent did not create.
#[regent_compat::released_names]
#[async_trait]
pub trait Import: Send + Sync {
    /// Adopts the data of a cleanly stopped server: adds the objects that Regent creates at bootstrap, including the accounts of
    /// `members`. User data are unchanged. Leaves the server stopped. Safe to repeat.
    ///
    /// # Errors
    /// The server does not start with these parameters (the error quotes the server's output), or rejected a statement.
    async fn adopt(&self, host: &dyn Host, members: &[MemberId], original: &SourceProfile) -> Result<(), EngineError>;

    /// Removes what [`Import::adopt`] created, for a rollback to the old server. Leaves the server stopped.
    #[released_as(give_back)]
    async fn revert_adoption(&self, host: &dyn Host, original: &SourceProfile) -> Result<(), EngineError>;

    /// The external primary that this cluster is a standby of. `None` if unsupported.
    #[released_as(outside)]
    fn external_server(&self, source: &SourceEndpoint) -> Option<Box<dyn ExternalServer>>;

    /// The source server that the cluster with this id follows by logical replication. `None` if unsupported.
    #[released_as(logical)]
    fn logical_migration(&self, source: &SourceEndpoint, cluster_id: &str) -> Option<postgres::LogicalMigration>;
}
