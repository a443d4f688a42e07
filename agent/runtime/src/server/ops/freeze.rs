//! Stops replication for a change of primary, and reports whether this server can be promoted.

use std::time::Duration;

use regent_core::member::OpOutcome;
use regent_core::message::Ineligible;
use regent_core::{Position, Reason};
use regent_engine::{EngineError, FailedTransaction, Fault, FrozenState};
use regent_supervisor::protocol::{DataRead, Rpc, RpcReply};
use tokio_util::sync::CancellationToken;

use super::Executor;
use crate::server::reachability;

const SKIP_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether waiting would not make the server eligible.
fn is_stuck(frozen: &Result<FrozenState, EngineError>) -> bool {
    frozen.as_ref().map_or(true, |frozen| matches!(frozen.unfit, Some(Ineligible::For(_))))
}

impl Executor {
    /// `target` is the old primary's final position, which only a switchover has.
    pub(super) async fn stop_replication(&self, target: Option<&Position>) -> Result<OpOutcome, EngineError> {
        self.skip_if_requested().await;
        let (frozen, unreachable) = tokio::join!(self.stop_receiving(target), self.reachability_problem(target.is_some()));
        // A forced failover promotes this server without what it cannot apply, so the new epoch must begin before that.
        let frozen = match if is_stuck(&frozen) { self.failed_applier().await? } else { None } {
            Some(applied) => {
                let error = applied.unfit.map(String::from).unwrap_or_default();
                let reason = format!("{error}; a forced promotion saves its relay logs beside the data directory, unapplied");
                FrozenState { unfit: Some(Ineligible::For(reason)), ..applied }
            }
            None => self.with_failed_transaction(frozen?).await,
        };
        let unfit = unreachable.map(Ineligible::For).or(frozen.unfit);
        Ok(OpOutcome::Held { position: frozen.position, origin: frozen.origin, system_id: String::new(), unfit })
    }

    /// Adds the operator's way out to the reason why a replica cannot be promoted.
    async fn with_failed_transaction(&self, frozen: FrozenState) -> FrozenState {
        // A restarted MariaDB server looks drained. The failure of its replay has marked it for a reclone.
        let is_suspect =
            matches!(frozen.unfit, Some(Ineligible::For(_))) || self.shared.status().0.problems().has(Reason::RecloneNeeded);
        let Some(binlog) = self.engine.binlog_replication().filter(|_| is_suspect) else { return frozen };
        let Ok(Some(FailedTransaction { id, error, .. })) = binlog.failed_transaction(self.timeout()).await else {
            return frozen;
        };
        let (cause, name) = (frozen.unfit.clone().map_or(error, String::from), self.shared.name_of(self.shared.me));
        let reason = format!("{cause}; `regentctl skip-transaction {name} {id}` passes over it");
        FrozenState { unfit: Some(Ineligible::For(reason)), ..frozen }
    }

    async fn skip_if_requested(&self) {
        let (Some(request), Some(binlog)) = (self.shared.skip_request.send_replace(None), self.engine.binlog_replication())
        else {
            return;
        };
        let skip = async {
            let relay_logs = self.save_relay_logs(self.timeout()).await?;
            // Without the transaction, these data are good only for a forced promotion, which cancels the reclone.
            self.shared.request_reclone().await;
            binlog.skip_failed_transaction(&request.transaction, SKIP_TIMEOUT).await?;
            tracing::warn!(transaction = request.transaction, relay_logs, "Skipped a transaction on an operator's request");
            Ok::<_, EngineError>(relay_logs)
        };
        let _caller_may_be_gone = request.outcome.try_send(skip.await.map_err(|error| error.to_string()));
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
        match self.save_relay_logs(deadline).await {
            Ok(directory) => {
                tracing::warn!(position = %applied.position, directory, "Saved the relay logs that cannot be applied")
            }
            Err(error) => {
                tracing::error!(position = %applied.position, %error, "Discarding the relay logs that cannot be applied")
            }
        }
        binlog.discard_relay_logs(deadline).await
    }

    async fn save_relay_logs(&self, deadline: Duration) -> Result<String, EngineError> {
        let (host, failed) = (self.shared.host(), |detail: &str| EngineError::new("save the relay logs", Fault::Refused, detail));
        // An older supervisor answers an unknown request by closing the connection that renews the lease.
        if !matches!(host.call_supervisor(Rpc::hello(), deadline).await?, RpcReply::Hello(hello) if hello.saves_relay_logs()) {
            return Err(failed("the supervisor is older than 0.11"));
        }
        match host.call_supervisor(Rpc::ReadData(DataRead::SaveRelayLogs), deadline).await? {
            RpcReply::Said { words } => Ok(words),
            other => Err(failed(&format!("unexpected reply {other:?}"))),
        }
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
