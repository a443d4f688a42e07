//! The marker: a binlogged write whose acknowledgement by a replica proves that semi-synchronous replication is in force.

use std::sync::Arc;
use std::time::Duration;

use regent_core::Position;

use super::{Mariadb, sync};
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::Call;

/// An unacknowledged marker waits until the server stops or semi-sync is disabled. Its session is abandoned after this time.
const MARKER_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

impl Mariadb {
    /// See [`crate::traits::SyncReplication::confirm_sync_rule`].
    pub(super) async fn write_marker(&self, deadline: Duration) -> Result<Position, EngineError> {
        let call = Call::new("confirm synchronous replication", deadline);
        let timeout = || call.error(Fault::Timeout, "no replica acknowledged the marker transaction in time");
        let Ok(mut pending) = tokio::time::timeout_at(call.deadline, self.pending_marker.lock()).await else {
            return Err(timeout());
        };
        if let Some(earlier) = pending.as_mut() {
            let _ = tokio::time::timeout_at(call.deadline, earlier).await.map_err(|_| timeout())?;
            *pending = None;
        }
        let mut session = self.binlog_target.connect(&call).await?;
        let guard = Arc::clone(&self.binlog_write_mutex).lock_owned();
        let Ok(guard) = tokio::time::timeout_at(call.deadline, guard).await else { return Err(timeout()) };
        sync::semi_sync_position(&mut *self.monitor.lock(&call).await?, &call).await?;
        let marker = pending.insert(tokio::spawn(async move {
            let _guard = guard;
            let call = Call::new("write the marker transaction", MARKER_TIMEOUT);
            session.run(&call, sync::MARKER).await
        }));
        let result = tokio::time::timeout_at(call.deadline, marker).await.map_err(|_| timeout())?;
        *pending = None;
        result.map_err(|error| call.error(Fault::Server, error.to_string()))??;
        sync::semi_sync_position(&mut *self.monitor.lock(&call).await?, &call).await
    }
}
