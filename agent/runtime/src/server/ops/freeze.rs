//! Stops replication for a change of primary, and reports whether this server can be promoted.

use regent_core::Position;
use regent_core::member::OpOutcome;
use regent_core::message::Ineligible;
use regent_engine::{EngineError, Fault, FrozenState};
use tokio_util::sync::CancellationToken;

use super::Executor;
use crate::server::reachability;

impl Executor {
    /// `target` is the old primary's final position, which only a switchover has.
    pub(super) async fn stop_replication(&self, target: Option<&Position>) -> Result<OpOutcome, EngineError> {
        let (frozen, unreachable) = tokio::join!(self.stop_receiving(target), self.reachability_problem(target.is_some()));
        let frozen = frozen?;
        let unfit = unreachable.map(Ineligible::For).or(frozen.unfit);
        Ok(OpOutcome::Held { position: frozen.position, origin: frozen.origin, system_id: String::new(), unfit })
    }

    /// Stops the receiver. If a MariaDB replica is ineligible for promotion, removes its errant transactions and tries again.
    /// They may keep it from applying commits that no other replica has acknowledged.
    async fn stop_receiving(&self, target: Option<&Position>) -> Result<FrozenState, EngineError> {
        let freeze = || self.engine.freeze_receiver(self.shared.host(), target, self.timeout());
        let frozen = freeze().await;
        if frozen.as_ref().is_ok_and(|frozen| !matches!(frozen.unfit, Some(Ineligible::For(_)))) {
            return frozen;
        }
        match self.remove_errant(self.timeout(), &CancellationToken::new()).await {
            Ok(true) => freeze().await,
            // The repair may have changed the position, so the earlier result is invalid.
            Err(error) if error.fault == Fault::Timeout => Err(error),
            _ => frozen,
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
