//! The server process and its data directory.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{MemberId, Position};
use regent_supervisor::protocol::{Start, StopMode};

use crate::{EngineError, Host};

/// Creates, starts and stops the server.
#[regent_compat::released_names]
#[async_trait]
pub trait Lifecycle: Send + Sync {
    /// Detects what [`Lifecycle::start_request`] depends on (PostgreSQL: the version of the binaries). Called before each start.
    ///
    /// # Errors
    /// [`crate::Fault::Refused`]: this version is unsupported. Nothing was changed.
    async fn prepare_start(&self, host: &dyn Host) -> Result<(), EngineError>;

    /// Sets the replica acknowledgement mode for the next [`Lifecycle::start_request`]. On MySQL, Regent compresses the binlog by
    /// default only if replicas acknowledge from disk.
    #[released_as(note_acknowledge)]
    fn set_ack_mode(&self, acknowledge: regent_core::settings::Acknowledge);

    /// The request that starts the server on the existing files: read-only, not replicating, and rejecting clients.
    #[released_as(start)]
    fn start_request(&self) -> Start;

    /// Starts the server with `start` while another member is primary at position `primary`. MySQL and MariaDB first discard
    /// local transactions beyond it, if possible. Those were never acknowledged, and would force a reclone.
    ///
    /// # Errors
    /// The supervisor refused.
    #[released_as(start_behind)]
    async fn start_as_former_primary(&self, host: &dyn Host, start: Start, primary: &Position) -> Result<(), EngineError>;

    /// The shutdown mode for a fenced server or a replica.
    fn stop_mode(&self) -> StopMode;

    /// Initialises an empty data directory with the database, the accounts of `members` and the application account. Generates no
    /// GTIDs and leaves the server stopped. Called on one member, once, at bootstrap.
    ///
    /// # Errors
    /// The directory is not empty, the tool is missing or failed, or the disk is full.
    async fn initialise(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError>;

    /// Reads the final position of a *stopped* server (PostgreSQL, after a clean shutdown). `None` if it cannot be read offline.
    async fn stopped_position(&self, host: &dyn Host) -> Result<Option<Position>, EngineError>;

    /// Recovers state that the server would otherwise lose. Called once after each start, before any other request.
    ///
    /// MariaDB, for example, applies relay logs that the server would discard, and sets the position of a fresh clone.
    ///
    /// # Errors
    /// Following a primary now could lose received transactions. Retry, and report no position for a failover until this call
    /// succeeds.
    async fn recover(&self, host: &dyn Host, deadline: Duration) -> Result<(), EngineError>;

    /// Closes idle persistent connections, which reopen on demand. At shutdown, MySQL waits many seconds for clients to
    /// disconnect, including the agent.
    fn disconnect(&self);

    /// Prepares a fast shutdown: runs `CHECKPOINT` (PostgreSQL) or starts flushing dirty pages. Harmless, but may be slow.
    async fn prepare_stop(&self, deadline: Duration) -> Result<(), EngineError>;
}
