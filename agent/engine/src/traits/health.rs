//! Health checks and monitoring.

use std::time::Duration;

use async_trait::async_trait;

use crate::profiler::Profiler;
use crate::{Contents, EngineError, Status};

/// Probes the server, and reads its status and counters.
#[regent_compat::released_names]
#[async_trait]
pub trait Health: Send + Sync {
    /// Reads the server's status over the agent's persistent connection. This also checks that an existing connection still
    /// works.
    ///
    /// # Errors
    /// [`crate::Fault`] distinguishes a hang, a refused connection, exhausted connections and a wrong password.
    async fn status(&self, deadline: Duration) -> Result<Status, EngineError>;

    /// Checks for latent problems that need an administrator.
    ///
    /// PostgreSQL: [`crate::Fault::Collation`]. MySQL and MariaDB: [`crate::Fault::CrashUnsafe`]. MariaDB: [`crate::Fault::SystemTables`], and
    /// [`crate::Fault::Diverged`] if a newer server has changed the data.
    ///
    /// # Errors
    /// The problem found, or as [`Health::status`].
    #[released_as(review)]
    async fn check_latent_faults(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Warnings about users' objects that would make a failover slow or lose rows. Each has a reason code.
    ///
    /// # Errors
    /// As [`Health::status`].
    async fn schema_hazards(&self, _deadline: Duration) -> Result<Vec<String>, EngineError> {
        Ok(Vec::new())
    }

    /// Opens a new connection on the client port and runs one query.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. [`crate::Fault::TooManyConnections`] does not mean that the server is unhealthy.
    async fn probe_connect(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Checks cheaply that the server accepts a new connection and responds. Logs in only where a login is cheap.
    ///
    /// # Errors
    /// As [`crate::traits::Health::probe_connect`].
    #[released_as(knock)]
    async fn probe_liveness(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Makes a small durable write that waits for no replica and leaves no trace in the replication history. Requires a writable
    /// server.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]; [`crate::Fault::DiskFull`], [`crate::Fault::ReadOnly`]. [`crate::Fault::Locked`]
    /// does not mean that the server is unhealthy.
    async fn probe_write(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Reads the server's counters for monitoring. With `sizes`, also reads each database's size on disk, which is more
    /// expensive.
    #[released_as(counts)]
    async fn server_counters(&self, sizes: bool, deadline: Duration) -> Result<regent_core::counts::ServerCounters, EngineError>;

    /// The resource whose limit the server's own counters have reached. It needs no new connection.
    async fn exhausted_resource(&self, _deadline: Duration) -> Result<Option<crate::Resource>, EngineError> {
        Ok(None)
    }

    /// Describes the sessions that hold most of `resource`. For temporary space it is empty unless they hold much of it.
    async fn resource_holders(&self, _resource: crate::Resource, _deadline: Duration) -> Result<Vec<String>, EngineError> {
        Ok(Vec::new())
    }

    /// A sampler of the server's activity. It connects on first use.
    fn profiler(&self) -> Box<dyn Profiler>;

    /// A reader of local table contents, with its own connection. `None` if consistency checks are unsupported.
    #[released_as(contents)]
    fn checksum_reader(&self) -> Option<Box<dyn Contents>>;

    /// The default lets implementations written for an earlier release compile.
    fn cache_warmer(&self) -> Option<Box<dyn crate::warming::CacheWarmer>> {
        None
    }
}
