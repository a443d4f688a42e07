//! Health checks and monitoring.

use std::time::Duration;

use async_trait::async_trait;

use crate::{Contents, EngineError, Status};

/// Probes the server, and reads its status and counters.
#[async_trait]
pub trait Health: Send + Sync {
    /// Everything that a report needs, over the kept connection. Also the probe of an existing connection.
    ///
    /// # Errors
    /// [`Fault`] tells a hang, a refused connection, exhausted connections and a wrong password apart.
    async fn status(&self, deadline: Duration) -> Result<Status, EngineError>;

    /// Looks for what works today and needs a person all the same, before it does harm (PostgreSQL: [`crate::Fault::Collation`],
    /// MariaDB: [`crate::Fault::CrashUnsafe`], [`crate::Fault::SystemTables`], and [`crate::Fault::Diverged`] where a newer server has changed the data).
    ///
    /// # Errors
    /// What was found; or as [`crate::traits::Health::status`].
    async fn review(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Opens a new connection as a client would (on the port that clients use) and asks one question.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]. [`crate::Fault::TooManyConnections`] is no fault of the server's health.
    async fn probe_connect(&self, deadline: Duration) -> Result<(), EngineError>;

    /// The same as far as it is cheap: the server takes a new connection, and answers. Where a login costs little, it is one.
    ///
    /// # Errors
    /// As [`crate::traits::Health::probe_connect`].
    async fn knock(&self, deadline: Duration) -> Result<(), EngineError>;

    /// A small durable write that waits for no replica and leaves no trace in the history. Only on a writable server.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`]; [`crate::Fault::DiskFull`], [`crate::Fault::ReadOnly`]. [`crate::Fault::Locked`] is no fault of the server's health.
    async fn probe_write(&self, deadline: Duration) -> Result<(), EngineError>;

    /// What the server counts, for monitoring; with `sizes` what each of its databases takes on disk, too, which costs it more.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn counts(&self, sizes: bool, deadline: Duration) -> Result<regent_core::counts::Counts, EngineError>;

    /// A reader of what the local server's tables hold, with a connection of its own; `None` where contents cannot be compared.
    fn contents(&self) -> Option<Box<dyn Contents>>;
}
