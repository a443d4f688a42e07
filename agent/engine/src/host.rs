//! The engine's interface to the supervisor, which alone manages processes and the data directory.

use std::time::Duration;

use async_trait::async_trait;
use regent_supervisor::protocol::{DataRead, Rpc, RpcReply};

use crate::error::{EngineError, Fault};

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

/// Sends `request` if the supervisor knows it, and returns its answer. An older one would close the connection that renews the
/// lease.
///
/// # Errors
/// [`Fault::Refused`] if the supervisor is too old, or as [`Host::call_supervisor`].
pub async fn request_data(host: &dyn Host, request: DataRead, deadline: Duration) -> Result<String, EngineError> {
    let failed = |detail: &str| EngineError::new("reach the data directory", Fault::Refused, detail);
    if !matches!(host.call_supervisor(Rpc::hello(), deadline).await?, RpcReply::Hello(hello) if hello.knows(&request)) {
        return Err(failed("the supervisor is older than the agent: run `regentctl restart`"));
    }
    match host.call_supervisor(Rpc::ReadData(request), deadline).await? {
        RpcReply::Said { words } => Ok(words),
        other => Err(failed(&format!("unexpected reply {other:?}"))),
    }
}
