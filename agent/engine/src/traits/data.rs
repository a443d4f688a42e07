//! Reclone, backup and migration.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::MemberId;
use regent_supervisor::protocol::Job;

use crate::{
    Donor, EngineError, ExternalServer, Heritage, Host, MajorUpgrade, PartialRestore, Place, Stored, TemporaryOps, postgres,
};

/// Copies a data directory between members.
#[async_trait]
pub trait Reclone: Send + Sync {
    /// Makes a complete copy of the donor beside the data directory (`<data>.new`), reporting progress to `host`; the caller
    /// swaps it in. Works with an empty or broken data directory too. The local server is stopped when this is called and
    /// is stopped when it returns; the copy, when started, is read-only and detached.
    ///
    /// # Errors
    /// The donor refused, there is no room (checked first), or a tool failed. The old directory is untouched.
    async fn reclone(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError>;

    /// The job that streams a copy of the *local* server to `stdout` (a FIFO), where [`crate::traits::Reclone::reclone`] on the other side
    /// needs one (MariaDB); `None` where the donor's server serves copies itself.
    fn donation(&self, stdout: &std::path::Path) -> Option<Job>;

    /// Called before the job of [`crate::traits::Reclone::donation`] runs, and when it has ended: a replica may have to apply in another way meanwhile
    /// (MariaDB).
    ///
    /// # Errors
    /// No copy can be given now.
    async fn donates(&self, begins: bool, deadline: Duration) -> Result<(), EngineError>;
}

/// Supports base backups, restores and major upgrades.
#[async_trait]
pub trait Backup: Send + Sync {
    /// Restores one database or table, and compares the copy.
    fn partial_restore(&self) -> &dyn PartialRestore;

    /// What a private server of this engine can be asked besides; `None` where there are no bases of it yet.
    fn alone(&self) -> Option<&dyn TemporaryOps>;

    /// How data come to the next major version; `None` where a newer server takes them as they are.
    fn successor(&self) -> Option<&dyn MajorUpgrade>;

    /// Has the server keep the log that the backups lack, as long as it can afford that; without backups (`None`) only what its settings
    /// say. On primaries and replicas alike.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]; to be repeated.
    async fn keep_log(&self, stored: Option<&Stored>, deadline: Duration) -> Result<(), EngineError>;
}

/// Takes over data that Regent did not create.
#[async_trait]
pub trait Import: Send + Sync {
    /// Makes data its own that Regent did not make and that were stopped in order: what a first database has of Regent's, accounts of
    /// `members` included. All that people have in them stays as it is. Leaves the server stopped; safe to repeat.
    ///
    /// # Errors
    /// The server does not start with these settings, in its words, or refused a statement.
    async fn adopt(&self, host: &dyn Host, members: &[MemberId], old: &Heritage) -> Result<(), EngineError>;

    /// Takes out of the data what [`crate::traits::Import::adopt`] has made, for the old server. Leaves the server stopped.
    ///
    /// # Errors
    /// As [`crate::traits::Import::adopt`].
    async fn give_back(&self, host: &dyn Host, old: &Heritage) -> Result<(), EngineError>;

    /// A server outside of the cluster, for which this one's stands by; `None` where that cannot be.
    fn outside(&self, place: &Place) -> Option<Box<dyn ExternalServer>>;

    /// A server outside that the cluster with this id follows by logical replication; `None` where that cannot be.
    fn logical(&self, place: &Place, cluster_id: &str) -> Option<postgres::Logical>;
}
