//! Stops replication for a change of primary, and reports whether this server can be promoted.

use std::time::Duration;

use regent_core::Position;
use regent_core::member::OpOutcome;
use regent_core::message::Ineligible;
use regent_engine::{EngineError, Fault, FrozenState};
use tokio_util::sync::CancellationToken;

use super::Executor;
use crate::server::reachability;
use crate::server::unapplied::save_relay_logs;

/// Whether waiting would not make the server eligible.
fn is_stuck(frozen: &Result<FrozenState, EngineError>) -> bool {
    frozen.as_ref().map_or(true, |frozen| matches!(frozen.unfit, Some(Ineligible::For(_))))
}

impl Executor {
    /// `target` is the old primary's final position, which only a switchover has.
    pub(super) async fn stop_replication(&self, target: Option<&Position>) -> Result<OpOutcome, EngineError> {
        let (frozen, unreachable) = tokio::join!(self.stop_receiving(target), self.reachability_problem(target.is_some()));
        // A forced failover promotes this server without what it cannot apply, so the new epoch must begin before that.
        let frozen = match if is_stuck(&frozen) { self.failed_applier().await? } else { None } {
            Some(applied) => {
                let error = applied.unfit.map(String::from).unwrap_or_default();
                let reason = format!("{error}; a forced promotion saves its relay logs beside the data directory, unapplied");
                FrozenState { unfit: Some(Ineligible::For(reason)), ..applied }
            }
            None => frozen?,
        };
        let unfit = unreachable.map(Ineligible::For).or(frozen.unfit);
        Ok(OpOutcome::Held { position: frozen.position, origin: frozen.origin, system_id: String::new(), unfit })
    }

    /// Stops the receiver. If a MariaDB replica is ineligible for promotion, removes its errant transactions and tries again.
    /// They may keep it from applying commits that no other replica has acknowledged.
    async fn stop_receiving(&self, target: Option<&Position>) -> Result<FrozenState, EngineError> {
        let freeze = || self.engine.freeze_receiver(self.shared.host(), target, self.timeout());
        let frozen = freeze().await;
        if !is_stuck(&frozen) {
            return frozen;
        }
        match self.remove_errant(self.timeout(), &CancellationToken::new()).await {
            Ok(true) => freeze().await,
            // The repair may have changed the position, so the earlier result is invalid.
            Err(error) if error.fault == Fault::Timeout => Err(error),
            _ => frozen,
        }
    }

    /// In a forced failover, the state of a server whose applier has stopped with an error.
    async fn failed_applier(&self) -> Result<Option<FrozenState>, EngineError> {
        match self.engine.binlog_replication().filter(|_| self.accepts_loss) {
            Some(binlog) => binlog.failed_applier(self.timeout()).await,
            None => Ok(None),
        }
    }

    /// Before a forced promotion, saves the relay logs that the applier cannot apply, and removes them from the server.
    pub(super) async fn give_up_unapplied(&self, deadline: Duration) -> Result<(), EngineError> {
        let (Some(binlog), Some(applied)) = (self.engine.binlog_replication(), self.failed_applier().await?) else {
            return Ok(());
        };
        // The operator has accepted the loss, so a failure to save them does not keep the cluster down.
        match save_relay_logs(&self.shared, deadline).await {
            Ok(directory) => {
                tracing::warn!(position = %applied.position, directory, "Saved the relay logs that cannot be applied")
            }
            Err(error) => {
                tracing::error!(position = %applied.position, %error, "Discarding the relay logs that cannot be applied")
            }
        }
        self.shared.reported_transaction.send_replace(String::new());
        binlog.discard_relay_logs(deadline).await
    }

    /// In a switchover, returns why the old primary cannot connect to this server. This is the last chance to roll back: no
    /// replica could fetch an unreachable new primary's writes.
    async fn reachability_problem(&self, is_switchover: bool) -> Option<String> {
        let former = self.state.borrow().primary.as_ref()?.member;
        if !is_switchover || former.is_source() {
            return None;
        }
        reachability::probe_from(&self.shared, former, self.shared.me).await
    }
}
