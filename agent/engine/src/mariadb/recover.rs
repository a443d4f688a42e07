//! Applies the relay log from before a restart, ahead of any other operation.

use std::sync::atomic::Ordering;
use std::time::Duration;

use super::state::ServerState;
use super::{Mariadb, copy, relay, upgrade};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::mysql_family::session::{Call, Session};

const RETRY_DELAY: Duration = Duration::from_millis(100);

impl Mariadb {
    /// See [`crate::traits::Lifecycle::recover`].
    pub(super) async fn apply_received(&self, host: &dyn Host, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("recover the relay log", deadline);
        loop {
            match self.recover_once(host, &call).await {
                // Retry in a new session: the connection may belong to the previous server process, or a statement may hang.
                Err(error) if matches!(error.fault, Fault::Unreachable | Fault::Timeout) && call.remaining() > RETRY_DELAY => {
                    tracing::warn!(%error, "the relay log is not fully applied yet, trying again");
                    tokio::time::sleep(RETRY_DELAY).await;
                }
                other => return other,
            }
        }
    }

    async fn recover_once(&self, host: &dyn Host, call: &Call) -> Result<(), EngineError> {
        let mut sql = self.control(call).await?;
        if !self.upgrade_checked.swap(true, Ordering::Relaxed) {
            let failed = upgrade::run_if_needed(host, &mut sql, call, &self.config).await;
            self.table_check_state().upgrade_error = failed;
        }
        copy::init_position(&mut sql, call, &self.config).await?;
        let replayed = self.replay(&mut sql, call).await;
        if replayed.as_ref().is_err_and(|error| error.fault == Fault::Diverged) {
            // Do not replay again: the returned error reports the divergence to the agent, and a forced failover may promote the
            // server as it is.
            self.relay_logs_replayed.store(true, Ordering::Relaxed);
        }
        replayed
    }

    pub(super) async fn replay(&self, sql: &mut Session, call: &Call) -> Result<(), EngineError> {
        if self.relay_logs_replayed.load(Ordering::Relaxed) {
            return Ok(());
        }
        // Skip the replay if the receiver has run since the server's start, because the agent always replays the relay logs
        // before it starts the receiver.
        let has_received = ServerState::read(sql, call).await?.channel.is_some_and(|channel| !channel.received_gtids.is_empty());
        if !has_received {
            relay::replay(sql, call).await?;
        }
        self.relay_logs_replayed.store(true, Ordering::Relaxed);
        Ok(())
    }
}
