//! On the primary, periodically records which scheduled events (`CREATE EVENT`) are disabled, so that promotions and restores
//! leave them disabled.

use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_engine::traits::DatabaseEngine;

use super::probes::Prober;
use crate::tick;

const PERIOD: Duration = Duration::from_secs(2);
/// Short, because the health probes share the connection.
const DEADLINE: Duration = Duration::from_millis(500);

pub(crate) async fn record_disabled(engine: &dyn DatabaseEngine) {
    if let Some(binlog) = engine.binlog_replication()
        && let Err(error) = binlog.record_disabled_events(DEADLINE).await
    {
        tracing::debug!(%error, "Cannot record the disabled scheduled events yet");
    }
}

impl Prober {
    pub(crate) async fn watch_scheduled_events(self) {
        loop {
            tick::sleep(PERIOD).await;
            if self.shared.serving.load(Ordering::Relaxed) && self.shared.may_poll_server() {
                record_disabled(&*self.engine).await;
            }
        }
    }
}
