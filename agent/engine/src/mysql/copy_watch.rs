//! Monitors a clone, and aborts it only if it makes no progress.

use std::time::Duration;

use tokio::time::Instant;

use super::{Mysql, accounts};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::mysql_family::dump::share;
use crate::mysql_family::session::{Call, Target};
use crate::types::Donor;

const DOING: &str = "make a copy";

const LOOK_AGAIN: Duration = Duration::from_millis(200);

const ANSWER: Duration = Duration::from_secs(10);

/// Nothing comes from a donor that may be dead.
const STALLED: Duration = Duration::from_secs(120);

/// Nothing comes from one that answers: it waits for a lock (for up to `clone_ddl_timeout`), or writes its changed pages.
const DONOR_WAITS: Duration = Duration::from_secs(1800);

/// Stages in which bytes come from the donor. In the others the copier works alone, and does not count: `FILE SYNC` takes as long as the
/// volume does for each file.
const STAGES: &str = "SELECT COALESCE(SUM(IF(STAGE IN ('FILE COPY', 'PAGE COPY', 'REDO COPY'), ESTIMATE, 0)), 0) AS estimate, \
     COALESCE(SUM(IF(STAGE IN ('FILE COPY', 'PAGE COPY', 'REDO COPY'), DATA, 0)), 0) AS copied, \
     COALESCE(SUM(STATE = 'In Progress' AND STAGE NOT IN ('FILE COPY', 'PAGE COPY', 'REDO COPY')), 0) AS alone \
     FROM performance_schema.clone_progress";

impl Mysql {
    /// Reports how far the copy has come; ends only when it has stalled.
    pub(super) async fn watch_copy(&self, host: &dyn Host, donor: &Donor) -> EngineError {
        let (mut last, mut moved, mut session) = (0, Instant::now(), None);
        let mut ask_donor_at = moved + STALLED;
        loop {
            tokio::time::sleep(LOOK_AGAIN).await;
            let call = Call::new(DOING, ANSWER);
            if session.is_none() {
                session = self.admin_port.connect(&call).await.ok();
            }
            if let Some(open) = session.as_mut() {
                match open.row(&call, STAGES).await {
                    Ok(row) => {
                        let row = row.unwrap_or_default();
                        let (estimate, copied) = (row.number("estimate").unwrap_or(0), row.number("copied").unwrap_or(0));
                        let alone = row.number("alone") > Some(0);
                        if copied != last || alone {
                            (last, moved) = (copied, Instant::now());
                            ask_donor_at = moved + STALLED;
                        }
                        host.progress(share(copied, estimate), &words(copied, estimate, alone));
                    }
                    Err(_) => session = None,
                }
            }
            if Instant::now() < ask_donor_at {
                continue;
            }
            if moved.elapsed() > DONOR_WAITS || !self.answers(donor).await {
                let detail = format!("no data received from {} for {} s", donor.member, moved.elapsed().as_secs());
                return EngineError::new(DOING, Fault::Timeout, detail);
            }
            ask_donor_at = Instant::now() + STALLED / 4;
        }
    }

    async fn answers(&self, donor: &Donor) -> bool {
        let target = Target::to_member(&self.config, donor.member, (donor.host.as_str(), donor.port), accounts::CLONE_ACCOUNT);
        // Also one that refuses us.
        target.connect(&Call::new(DOING, ANSWER)).await.map_or_else(|failed| failed.number != 0, |_| true)
    }
}

fn words(copied: u64, estimate: u64, alone: bool) -> String {
    let copied = format!("{} of {} MiB copied", copied >> 20, estimate >> 20);
    if alone { format!("{copied}, writing it to the disk") } else { copied }
}
