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

/// The timeout of each step that prepares the server for an older agent. The lease is still renewed meanwhile.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Limits the whole handoff when the agent exits regardless of the result.
const EXIT_TIMEOUT: Duration = Duration::from_secs(4);

/// Runs the handoff on SIGUSR1.
pub(crate) fn on_signal(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>) {
    let (shared, engine) = (Arc::clone(shared), Arc::clone(engine));
    crate::task::spawn(async move {
        let Ok(mut signals) = signal(SignalKind::user_defined1()) else { return };
        while signals.recv().await.is_some() {
            match prepare(&shared, &*engine).await {
                // The agent kills itself, because a clean shutdown would switch over, or revert what `prepare` has changed.
                Ok(()) => drop(kill_process(getpid(), Signal::KILL)),
                Err(error) => {
                    tracing::error!(%error, "Cannot prepare the server for an older agent yet, so this agent keeps running. Retry the handoff")
                }
            }
        }
    });
}

/// Runs the handoff when a pod's agent exits. There is nothing to do if the server has already stopped.
pub(crate) async fn on_exit(shared: &Shared, engine: &dyn DatabaseEngine) {
    let result = timeout(EXIT_TIMEOUT, prepare(shared, engine)).await;
    let failed = result.map_or_else(|_| Some("timed out".to_owned()), |result| result.err().map(|error| error.to_string()));
    if let Some(error) = failed {
        tracing::warn!(error, "An older agent may be unable to repair this server's state. Run an agent of this version first");
    }
}

async fn prepare(shared: &Shared, engine: &dyn DatabaseEngine) -> Result<(), regent_engine::EngineError> {
    if replication_tls::can_require_tls(shared, engine) {
        // Stop requiring TLS for replication, because the servers of older agents may connect without it, even after a later
        // change of primary.
        shared.db_tls.allow_plaintext();
        engine.set_tls_required(shared.host(), false, CHANGE_TIMEOUT).await?;
    }
    if shared.server_up.load(Ordering::Relaxed)
        && let Some(binlog) = engine.binlog_replication()
    {
        binlog.prepare_agent_handover(true, CHANGE_TIMEOUT).await?;
    }
    tracing::info!("Handing the server over to the next agent, which may be an older version");
    Ok(())
}
