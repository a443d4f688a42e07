//! Keeps harmless errant transactions from being taken for a diverged history.

use std::time::Duration;

use regent_core::{EngineKind, Position};
use regent_engine::{EngineError, Fault};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use super::{Executor, TIMEOUT};
use crate::server::errant::{self, INSPECT_TIMEOUT, REPAIR_TIMEOUT};

/// Scripts issue statements such as `FLUSH` in bursts, so the binlog is reset only after this long without a new one.
const QUIET_PERIOD: Duration = Duration::from_millis(100);

impl Executor {
    /// MySQL: the primary's position `base`, plus this replica's harmless errant transactions.
    ///
    /// They must be tolerated at first: the primary's empty commits for those GTIDs may need this replica's acknowledgement.
    pub(super) async fn with_harmless_errant(
        &self,
        base: &Position,
        superseded: &CancellationToken,
    ) -> Result<Position, EngineError> {
        let Position::Mysql(gtids) = base else { return Ok(base.clone()) };
        match self.find_harmless_errant(base, INSPECT_TIMEOUT, superseded).await? {
            Some(Position::Mysql(found)) => Ok(Position::Mysql(gtids.union(&found))),
            _ => Ok(base.clone()),
        }
    }

    /// MariaDB: removes harmless errant transactions. Returns whether there were any.
    pub(super) async fn remove_errant(&self, deadline: Duration, superseded: &CancellationToken) -> Result<bool, EngineError> {
        let Some((errant, began_at)) = errant::errant_handler(&*self.engine).zip(self.mariadb_promotion_position()) else {
            return Ok(false);
        };
        let Some(found) = self.find_harmless_errant(&began_at, deadline, superseded).await? else { return Ok(false) };
        sleep(QUIET_PERIOD).await;
        errant.repair(&found, &began_at, REPAIR_TIMEOUT).await?;
        tracing::warn!(%found, "Reset the binlog to remove errant transactions that changed no data. Use FLUSH LOCAL on a replica");
        Ok(true)
    }

    /// MariaDB: removes harmless errant transactions from a running replica. Reports divergence only if its applier is blocked.
    pub(super) async fn repair_running_replica(&self, superseded: &CancellationToken) -> Result<(), EngineError> {
        if self.shared.errant_suspects.borrow().is_none() {
            return Ok(());
        }
        match self.remove_errant(INSPECT_TIMEOUT, superseded).await {
            Err(error) if error.fault == Fault::Diverged => {
                match self.engine.status(TIMEOUT).await.ok().and_then(|status| status.receiver) {
                    Some(receiver) if receiver.diverged => {
                        Err(EngineError::new("follow", Fault::Diverged, format!("{}; {error}", receiver.error)))
                    }
                    _ => Ok(()),
                }
            }
            removed => removed.map(drop),
        }
    }

    /// MariaDB: makes a divergence `error` retryable if its cause is a harmless statement logged after the histories were compared.
    pub(super) async fn recheck_divergence(&self, error: EngineError, superseded: &CancellationToken) -> EngineError {
        if error.fault != Fault::Diverged {
            return error;
        }
        match self.remove_errant(INSPECT_TIMEOUT, superseded).await {
            Ok(true) => EngineError::new("follow", Fault::Refused, "a client logged a statement on this replica meanwhile"),
            Err(other) if other.fault != Fault::Diverged => other,
            _ => error,
        }
    }

    fn mariadb_promotion_position(&self) -> Option<Position> {
        errant::remote_primary(&self.shared)?.began_at.filter(|_| self.engine.kind() == EngineKind::Mariadb)
    }

    async fn find_harmless_errant(
        &self,
        base: &Position,
        deadline: Duration,
        superseded: &CancellationToken,
    ) -> Result<Option<Position>, EngineError> {
        let Some((errant, primary)) = errant::errant_handler(&*self.engine).zip(errant::remote_primary(&self.shared)) else {
            return Ok(None);
        };
        match superseded.run_until_cancelled(errant.inspect(base, &primary.origin, deadline)).await {
            None => Err(EngineError::new("follow", Fault::Refused, "a newer command is pending")),
            // Without a readable binlog, the transactions cannot be shown to be harmless.
            Some(Err(error)) if matches!(error.fault, Fault::Timeout | Fault::Server) => {
                Err(EngineError::new("follow", Fault::Diverged, error.to_string()))
            }
            Some(found) => found,
        }
    }
}
