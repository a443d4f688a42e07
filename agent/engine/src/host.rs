//! The engine's interface to the supervisor, which alone manages processes and the data directory.

use std::time::Duration;

use async_trait::async_trait;
use regent_supervisor::protocol::{Rpc, RpcReply};

use crate::error::EngineError;

/// The local server's supervisor.
#[regent_compat::released_names]
#[async_trait]
pub trait Host: Send + Sync {
    /// Sends a request to the supervisor, and waits for the reply.
    ///
    /// # Errors
    /// [`crate::Fault::Tool`] with the supervisor's message, [`crate::Fault::Timeout`], [`crate::Fault::Unreachable`].
    #[released_as(ask)]
    async fn call_supervisor(&self, request: Rpc, deadline: Duration) -> Result<RpcReply, EngineError>;

    /// Reports the progress of a long job: the completed fraction (0..=1) and the current step.
    #[released_as(progress)]
    fn report_progress(&self, fraction: f64, step: &str);
}
