//! The marker write, whose acknowledgement by replicas proves that a sync rule is in force.

use std::sync::Arc;
use std::time::Duration;

use regent_core::Position;

use super::{Mariadb, sync};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::Call;

/// A marker that no replica acknowledges ends with its server or when the rule is released; its session is given up after this.
const MARKER_WAIT: Duration = Duration::from_secs(24 * 3600);

// === impl Mariadb ===

impl Mariadb {
    /// See [`crate::traits::SyncReplication::confirm_rule`].
    pub(super) async fn prove_rule(&self, deadline: Duration) -> Result<Position, EngineError> {
        let call = Call::new("confirm the sync rule", deadline);
        let late = || call.error(Fault::Timeout, "no replica acknowledged the marker in time");
        let Ok(mut pending) = tokio::time::timeout_at(call.until, self.marker.lock()).await else { return Err(late()) };
        if let Some(earlier) = pending.as_mut() {
            let _ = tokio::time::timeout_at(call.until, earlier).await.map_err(|_| late())?;
            *pending = None;
        }
        let mut session = self.logged.connect(&call).await?;
        let turn = Arc::clone(&self.logged_write).lock_owned();
        let Ok(turn) = tokio::time::timeout_at(call.until, turn).await else { return Err(late()) };
        sync::position_under_rule(&mut *self.watch.lock(&call).await?, &call).await?;
        let marker = pending.insert(tokio::spawn(async move {
            let _turn = turn;
            let call = Call::new("write the marker", MARKER_WAIT);
            session.run(&call, sync::MARKER).await
        }));
        let written = tokio::time::timeout_at(call.until, marker).await.map_err(|_| late())?;
        *pending = None;
        written.map_err(|error| call.error(Fault::Server, error.to_string()))??;
        sync::position_under_rule(&mut *self.watch.lock(&call).await?, &call).await
    }
}
