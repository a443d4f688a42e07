//! Online migration by logical replication ([`regent_core::logical`]), driven in rounds by the primary's agent. Each round first
//! reads the stored migration state and observes both servers, so any agent can resume another's work.

mod backoff;
mod cutover;
mod migration;

use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, OnceLock, PoisonError, RwLock};
use std::time::Duration;

pub(crate) use cutover::cut_over;
use migration::Migration;
use regent_engine::traits::DatabaseEngine;
use regent_node::config::MoveIn;
use regent_supervisor::protocol::Rpc;
use tokio::sync::{Mutex, Notify, watch};
use tokio::time::{sleep, timeout};

use crate::shared::Shared;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
const RETRY_DELAY: Duration = Duration::from_secs(3);

/// The state that the migration task shares with the rest of the agent. The task runs only if `source.logical` is set.
#[derive(Default)]
pub(crate) struct MigrationHandle {
    /// Locked during a round and during a cutover.
    migration: OnceLock<Mutex<Migration>>,
    /// The progress or the current problem.
    message: RwLock<Option<String>>,
    /// Starts the next round early.
    wake: Notify,
    /// Whether a cutover is waiting for the round to end.
    cutover_pending: watch::Sender<bool>,
}

/// Starts the migration task. If a file that the `source` section names is missing, this only sets a warning. The operator may
/// remove such a file long after the cutover, and that must not stop the database.
pub(crate) fn spawn(shared: &Arc<Shared>, engine: &Arc<dyn DatabaseEngine>, move_in: &MoveIn) {
    let source = match move_in.trust_anchors().and_then(|_| move_in.endpoint()) {
        Ok(source) => source,
        Err(reason) => {
            return shared.migration.set_message(Some(format!("{reason}: fix that and restart the agent, or remove `source`")));
        }
    };
    let _first = shared.migration.migration.set(Mutex::new(Migration::new(engine, source)));
    let shared = Arc::clone(shared);
    crate::task::spawn(async move {
        loop {
            wait_for_serving(&shared, true).await;
            tokio::select! {
                () = run_rounds(&shared) => {}
                () = wait_for_serving(&shared, false) => {}
            }
            shared.migration.set_message(None);
            if let Some(migration) = shared.migration.migration.get()
                && std::mem::take(&mut migration.lock().await.is_copying)
            {
                // Cancel the copy job, which would block all other supervisor jobs that the member needs now.
                let _ended = shared.host().call_supervisor(Rpc::CancelJob, RETRY_DELAY).await;
            }
        }
    });
}

async fn wait_for_serving(shared: &Shared, expected: bool) {
    while shared.serving.load(Relaxed) != expected {
        sleep(POLL_INTERVAL).await;
    }
}

async fn run_rounds(shared: &Shared) {
    let Some(migration) = shared.migration.migration.get() else { return };
    migration.lock().await.reset_after_promotion();
    loop {
        let result = migration.lock().await.run_round(shared).await;
        let pause = result.unwrap_or_else(|error| {
            let message = Some(format!("online migration: {error}"));
            if shared.migration.warning() != message {
                tracing::warn!(%error, "The online migration is stalled");
            }
            shared.migration.set_message(message);
            RETRY_DELAY
        });
        let _woken = timeout(pause, shared.migration.wake.notified()).await;
    }
}

impl MigrationHandle {
    /// Whether a logical migration is configured, even if it has finished.
    pub(crate) fn is_configured(&self) -> bool {
        self.migration.get().is_some()
    }

    pub(crate) fn warning(&self) -> Option<String> {
        self.message.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set_message(&self, message: Option<String>) {
        *self.message.write().unwrap_or_else(PoisonError::into_inner) = message;
    }
}
