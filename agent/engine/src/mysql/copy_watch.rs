//! Monitors a clone, and aborts it only if it makes no progress.

use std::time::Duration;

use tokio::time::Instant;

use super::{Mysql, accounts};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::mysql_family::dump::fraction;
use crate::mysql_family::session::{Call, Target};
use crate::types::Donor;

const ACTION: &str = "make a copy";

const POLL_INTERVAL: Duration = Duration::from_millis(200);

const QUERY_TIMEOUT: Duration = Duration::from_secs(10);

/// After this time without data, check whether the donor is still reachable.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// The longest stall allowed for a reachable donor, which may wait for a lock (up to `clone_ddl_timeout`) or flush dirty pages.
const MAX_STALL: Duration = Duration::from_secs(1800);

/// Sums the bytes of the clone stages that transfer data. `alone` counts running stages that are local to the recipient: they
/// report no progress and can be slow (`FILE SYNC`), so they do not count as a stall.
const PROGRESS_SQL: &str = "SELECT COALESCE(SUM(IF(STAGE IN ('FILE COPY', 'PAGE COPY', 'REDO COPY'), ESTIMATE, 0)), 0) AS estimate, \
     COALESCE(SUM(IF(STAGE IN ('FILE COPY', 'PAGE COPY', 'REDO COPY'), DATA, 0)), 0) AS copied, \
     COALESCE(SUM(STATE = 'In Progress' AND STAGE NOT IN ('FILE COPY', 'PAGE COPY', 'REDO COPY')), 0) AS alone \
     FROM performance_schema.clone_progress";

impl Mysql {
    /// Reports the clone's progress. Returns only if the clone has stalled.
    pub(super) async fn monitor_clone(&self, host: &dyn Host, donor: &Donor) -> EngineError {
        let (mut last, mut progress_at, mut session) = (0, Instant::now(), None);
        let mut probe_at = progress_at + STALL_TIMEOUT;
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;
            let call = Call::new(ACTION, QUERY_TIMEOUT);
            if session.is_none() {
                session = self.admin_port.connect(&call).await.ok();
            }
            if let Some(open) = session.as_mut() {
                match open.row(&call, PROGRESS_SQL).await {
                    Ok(row) => {
                        let row = row.unwrap_or_default();
                        let (estimate, copied) = (row.number("estimate").unwrap_or(0), row.number("copied").unwrap_or(0));
                        let is_local = row.number("alone") > Some(0);
                        if copied != last || is_local {
                            (last, progress_at) = (copied, Instant::now());
                            probe_at = progress_at + STALL_TIMEOUT;
                        }
                        host.report_progress(fraction(copied, estimate), &progress_text(copied, estimate, is_local));
                    }
                    Err(_) => session = None,
                }
            }
            if Instant::now() < probe_at {
                continue;
            }
            if progress_at.elapsed() > MAX_STALL || !self.is_reachable(donor).await {
                let detail = format!("no data received from {} for {} s", donor.member, progress_at.elapsed().as_secs());
                return EngineError::new(ACTION, Fault::Timeout, detail);
            }
            probe_at = Instant::now() + STALL_TIMEOUT / 4;
        }
    }

    async fn is_reachable(&self, donor: &Donor) -> bool {
        let target = Target::to_member(&self.config, donor.member, (donor.host.as_str(), donor.port), accounts::CLONE_ACCOUNT);
        // A donor that refuses the login is reachable too.
        target.connect(&Call::new(ACTION, QUERY_TIMEOUT)).await.map_or_else(|failed| failed.number != 0, |_| true)
    }
}

fn progress_text(copied: u64, estimate: u64, is_local: bool) -> String {
    let copied = format!("{} of {} MiB copied", copied >> 20, estimate >> 20);
    if is_local { format!("{copied}, writing it to the disk") } else { copied }
}
