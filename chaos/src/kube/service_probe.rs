//! Measures when new connections through the primary Service first reach the pod in its EndpointSlice.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use regent_core::EngineKind;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use super::endpoint_slice::{EpochObservation, SliceChange, next_epoch_time, record_epoch};
use crate::record::WriteLog;
use crate::workload::{Session, Targets};

const PROBE_INTERVAL: Duration = Duration::from_millis(10);
/// The probe interval grows to the time spent probing, divided by this number. At a fixed interval, the probes would overload a
/// slow server so much that no login succeeds.
const BACKOFF_DIVISOR: u32 = 20;
/// Applies to the connection attempt, and again to the query.
const PROBE_TIMEOUT: Duration = Duration::from_millis(500);
/// Maximum number of concurrent probes. A probe does not wait for the previous one, because connections to a deleted pod hang.
const MAX_IN_FLIGHT: usize = 32;

/// After each EndpointSlice change, connects repeatedly until it reaches the new primary. Stops on drop.
pub(super) struct ServiceProbe {
    reached_epochs: Arc<Mutex<Vec<EpochObservation>>>,
    _task: JoinSet<()>,
}

impl ServiceProbe {
    pub(super) fn start(
        mut changes: watch::Receiver<Option<SliceChange>>,
        targets: Arc<Targets>,
        service: SocketAddr,
        write_log: Arc<WriteLog>,
    ) -> Self {
        let reached_epochs: Arc<Mutex<Vec<EpochObservation>>> = Arc::default();
        let (shared, mut task) = (Arc::clone(&reached_epochs), JoinSet::new());
        task.spawn(async move {
            while changes.changed().await.is_ok() {
                let Some(change) = changes.borrow_and_update().clone() else { continue };
                let query: Arc<str> = identity_query(targets.engine, &change).into();
                if probe(&changes, &targets, service, &query).await {
                    record_epoch(&shared, change.epoch, write_log.now_ns());
                }
            }
        });
        Self { reached_epochs, _task: task }
    }

    /// When a connection first reached the primary of an epoch after `epoch`, in ns since the write log began.
    pub(super) fn reached_after(&self, epoch: u64) -> Option<u64> {
        next_epoch_time(&self.reached_epochs, epoch)
    }
}

/// A query that returns 1 only on the server in the EndpointSlice.
fn identity_query(engine: EngineKind, change: &SliceChange) -> String {
    match engine {
        EngineKind::Postgres => format!("SELECT (inet_server_addr() = '{}')::int::bigint", change.address),
        EngineKind::Mysql | EngineKind::Mariadb => format!("SELECT CAST(@@hostname = '{}' AS SIGNED)", change.pod),
    }
}

/// Returns whether a connection reached the primary before the EndpointSlice changed again.
async fn probe(
    changes: &watch::Receiver<Option<SliceChange>>,
    targets: &Arc<Targets>,
    service: SocketAddr,
    query: &Arc<str>,
) -> bool {
    let started = Instant::now();
    let (mut in_flight, mut next_probe) = (JoinSet::new(), started);
    while !changes.has_changed().unwrap_or(true) {
        tokio::select! {
            () = sleep_until(next_probe) => {
                next_probe = Instant::now() + PROBE_INTERVAL.max(started.elapsed() / BACKOFF_DIVISOR);
                if in_flight.len() < MAX_IN_FLIGHT {
                    let (targets, query) = (Arc::clone(targets), Arc::clone(query));
                    in_flight.spawn(async move {
                        let mut session = Session::open(&targets, service, PROBE_TIMEOUT).await.ok()?;
                        session.query_number(&query, PROBE_TIMEOUT).await.ok()
                    });
                }
            }
            Some(result) = in_flight.join_next() => {
                if matches!(result, Ok(Some(1))) {
                    return true;
                }
            }
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn server_is_identified_by_address_or_pod_name() {
        let change = SliceChange { epoch: 2, pod: "demo-1".into(), address: "198.18.9.4".parse().expect("an address") };
        assert_eq!(identity_query(EngineKind::Postgres, &change), "SELECT (inet_server_addr() = '198.18.9.4')::int::bigint");
        assert_eq!(identity_query(EngineKind::Mysql, &change), "SELECT CAST(@@hostname = 'demo-1' AS SIGNED)");
    }
}
