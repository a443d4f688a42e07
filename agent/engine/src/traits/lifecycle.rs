//! The server process and its data directory.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{MemberId, Position};
use regent_supervisor::protocol::{Start, StopMode};

use crate::{EngineError, Host};

/// Creates, starts and stops the server.
#[async_trait]
pub trait Lifecycle: Send + Sync {
    /// Called before each [`crate::traits::Lifecycle::start`]: finds out what that depends on (PostgreSQL: the version of the server's programs).
    ///
    /// # Errors
    /// [`crate::Fault::Refused`]: this version cannot work; nothing was touched.
    async fn prepare_start(&self, host: &dyn Host) -> Result<(), EngineError>;

    /// Tells what replicas' acknowledgements say, for the next [`crate::traits::Lifecycle::start`]: MySQL's defaults depend on it.
    fn note_acknowledge(&self, acknowledge: regent_core::settings::Acknowledge);

    /// How to start the server: read-only, detached, closed to clients, on the files as they are.
    fn start(&self) -> Start;

    /// Starts a server by `start` while another member serves that holds `successor`. MySQL and MariaDB first give up what this server made
    /// beyond that, where they can: nobody acknowledged it, and it would cost a copy.
    ///
    /// # Errors
    /// The supervisor refused.
    async fn start_behind(&self, host: &dyn Host, start: Start, successor: &Position) -> Result<(), EngineError>;

    /// How to stop a server that is fenced or replicates.
    fn stop_mode(&self) -> StopMode;

    /// Initialises an empty data directory: the database, the accounts of `members` and the application's account, all
    /// without a trace in the GTID history; leaves the server stopped. Called on one member, once in a cluster's life.
    ///
    /// # Errors
    /// The directory is not empty, the tool is missing or failed, or the disk is full.
    async fn initialise(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError>;

    /// The end of the history of a *stopped* server, where it can be read without the server (PostgreSQL, after a clean
    /// stop); `None` else.
    ///
    /// # Errors
    /// The tool failed.
    async fn stopped_position(&self, host: &dyn Host) -> Result<Option<Position>, EngineError>;

    /// Called once after each start of the server, before anything else is asked of it: makes good what the server itself would
    /// lose (MariaDB: applies relay logs that it would throw away, gives a fresh copy its position). Nothing to do elsewhere.
    ///
    /// # Errors
    /// What was received may be lost if the server is asked to follow now: repeat it, and answer no freeze.
    async fn recover(&self, host: &dyn Host, deadline: Duration) -> Result<(), EngineError>;

    /// Ends the kept connections that stand idle; they are made again when they are needed. A MySQL server that shuts down waits
    /// many seconds for clients to leave, the agent included.
    fn disconnect(&self);

    /// Prepares a fast stop: `CHECKPOINT` (PostgreSQL), flush of dirty pages started. Harmless, may take long.
    ///
    /// # Errors
    /// As [`crate::traits::Health::status`].
    async fn prepare_stop(&self, deadline: Duration) -> Result<(), EngineError>;
}
