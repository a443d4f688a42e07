//! The engine's interface to the supervisor, which alone manages processes and the data directory.

use std::time::Duration;

use async_trait::async_trait;
use regent_supervisor::protocol::{Ask, Done};

use crate::error::EngineError;

/// The supervisor beside the server.
#[async_trait]
pub trait Host: Send + Sync {
    /// Asks the supervisor, and waits for its reply.
    ///
    /// # Errors
    /// [`crate::Fault::Tool`] with the supervisor's words, [`crate::Fault::Timeout`], [`crate::Fault::Unreachable`].
    async fn ask(&self, what: Ask, deadline: Duration) -> Result<Done, EngineError>;

    /// Tells how far a long job has come, 0..=1, in words.
    fn progress(&self, share: f64, what: &str);
}
