//! Applies the relay log from before a restart, ahead of any other operation.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::state::Snapshot;
use super::{Mariadb, copy, relay, upgrade};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::mysql_family::session::{Call, Session};

/// Pause between two attempts to apply what was received.
const RECOVER_AGAIN: Duration = Duration::from_millis(100);

// === impl Mariadb ===

impl Mariadb {
    /// See [`crate::traits::Lifecycle::recover`].
    pub(super) async fn apply_received(&self, host: &dyn Host, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("recover the relay log", deadline);
        loop {
            match self.recover_once(host, &call).await {
                // The kept connection was to the server that has ended; or a statement hangs, and another session may not.
                Err(error) if matches!(error.fault, Fault::Unreachable | Fault::Timeout) && call.left() > RECOVER_AGAIN => {
                    tracing::warn!(%error, "the relay log is not fully applied yet, trying again");
                    tokio::time::sleep(RECOVER_AGAIN).await;
                }
                other => return other,
            }
        }
    }

    async fn recover_once(&self, host: &dyn Host, call: &Call) -> Result<(), EngineError> {
        let mut sql = self.control(call).await?;
        if !self.upgraded.swap(true, Ordering::Relaxed) {
            let failed = upgrade::where_needed(host, &mut sql, call, &self.config).await;
            self.known().outdated = failed;
        }
        copy::take_position(&mut sql, call, &self.config).await?;
        let replayed = self.replay(&mut sql, call).await;
        if replayed.as_ref().is_err_and(|error| error.fault == Fault::Diverged) {
            // Whoever calls this knows now. By force, it may be promoted as it is.
            self.replayed.store(true, Ordering::Relaxed);
        }
        replayed
    }

    pub(super) async fn replay(&self, sql: &mut Session, call: &Call) -> Result<(), EngineError> {
        if self.replayed.load(Ordering::Relaxed) {
            return Ok(());
        }
        // A receiver has told what it holds since the start: it began after a replay.
        let told = Snapshot::read(sql, call).await?.channel.is_some_and(|channel| !channel.received.is_empty());
        if !told {
            relay::replay(sql, call).await?;
        }
        self.replayed.store(true, Ordering::Relaxed);
        Ok(())
    }
}
