//! Hands the running server over to the next agent, which may be an older version. This happens immediately on SIGUSR1. In a pod,
//! it also happens whenever only the agent's container stops, because its image may be rolled back.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_engine::traits::DatabaseEngine;
use rustix::process::{Signal, getpid, kill_process};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::timeout;

use crate::security::replication_tls;
use crate::shared::Shared;

/// For the server to change what it must; the lease runs meanwhile, and goes on.
const CHANGES: Duration = Duration::from_secs(2);
/// For all of it, where the agent ends whatever comes of it.
const AT_END: Duration = Duration::from_secs(4);

/// Waits for the signal.
pub(crate) fn when_asked(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>) {
    let (shared, engine) = (Arc::clone(shared), Arc::clone(engine));
    tokio::spawn(async move {
        let Ok(mut signals) = signal(SignalKind::user_defined1()) else { return };
        while signals.recv().await.is_some() {
            match leave(&shared, &*engine).await {
                // Nothing may be done in order any more: that would hand over, or set the server up as it was.
                Ok(()) => drop(kill_process(getpid(), Signal::KILL)),
                Err(error) => {
                    tracing::error!(%error, "Cannot prepare the server for an older agent yet, so this agent keeps running. Retry the handoff")
                }
            }
        }
    });
}

/// The agent of a pod ends now. Where the server has ended before it, there is nothing to do.
pub(crate) async fn at_end(shared: &Shared, engine: &dyn DatabaseEngine) {
    let left = timeout(AT_END, leave(shared, engine)).await;
    let failed = left.map_or_else(|_| Some("timed out".to_owned()), |left| left.err().map(|error| error.to_string()));
    if let Some(error) = failed {
        tracing::warn!(error, "An older agent may be unable to repair this server's state. Run an agent of this version first");
    }
}

async fn leave(shared: &Shared, engine: &dyn DatabaseEngine) -> Result<(), regent_engine::EngineError> {
    if replication_tls::has_door(shared, engine) {
        // Older members' servers may come without TLS, also after a later change of primary.
        shared.wire.leave_open();
        engine.demand_tls(shared.host(), false, CHANGES).await?;
    }
    if shared.server_up.load(Ordering::Relaxed)
        && let Some(binlog) = engine.binlog_replication()
    {
        binlog.hand_on(true, CHANGES).await?;
    }
    tracing::info!("Handing the server over to the next agent, which may be an older version");
    Ok(())
}
