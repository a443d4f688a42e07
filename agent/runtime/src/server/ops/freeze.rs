//! Stops replication for a change of primary, and reports whether this server can be promoted.

use regent_core::Position;
use regent_core::member::OpOutcome;
use regent_core::message::Unfit;
use regent_engine::{EngineError, Fault, Held};
use tokio_util::sync::CancellationToken;

use super::{Operator, SHORT};
use crate::server::reachability;

// === impl Operator ===

impl Operator {
    /// `reach` is the old primary's final position, which only a switchover has.
    pub(super) async fn freeze(&self, reach: Option<&Position>) -> Result<OpOutcome, EngineError> {
        let (held, unreachable) = tokio::join!(self.stop_receiving(reach), self.unreachable(reach.is_some()));
        let held = held?;
        let unfit = unreachable.map(Unfit::For).or(held.unfit);
        Ok(OpOutcome::Held { position: held.position, origin: held.origin, system_id: String::new(), unfit })
    }

    /// An errant transaction may keep a MariaDB replica from applying what only it has acknowledged.
    async fn stop_receiving(&self, reach: Option<&Position>) -> Result<Held, EngineError> {
        let freeze = || self.engine.freeze(self.shared.host(), reach, SHORT);
        let held = freeze().await;
        if held.as_ref().is_ok_and(|held| !matches!(held.unfit, Some(Unfit::For(_)))) {
            return held;
        }
        match self.remove_errant(SHORT, &CancellationToken::new()).await {
            Ok(true) => freeze().await,
            // The position may have changed.
            Err(error) if error.fault == Fault::Timeout => Err(error),
            _ => held,
        }
    }

    /// This is the last moment for a rollback. After the promotion, no replica could fetch what an unreachable primary has written.
    async fn unreachable(&self, is_switchover: bool) -> Option<String> {
        let former = self.state.borrow().primary.as_ref()?.member;
        if !is_switchover || former.is_outside() {
            return None;
        }
        reachability::ask(&self.shared, former, self.shared.me).await
    }
}
