//! Takes the consistent snapshot of a dump. Commits are blocked meanwhile, so the snapshot's GTIDs or binlog position are known
//! exactly.
//!
//! ```text
//!   wait until no long statement runs ─► block commits ─► read position ─► snapshot ─► check position is unchanged ─► unlock
//! ```
//!
//! Writes wait for some hundredths of a second. A lock queued behind a long statement would stall every client, so it is taken
//! only while none runs.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::binlog_position::BinlogPosition;
use super::commit_lock::{self, UNLOCK};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::mysql_family::copy::Source;
use crate::mysql_family::dump::ACTION;
use crate::mysql_family::session::{Call, Session};

const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for a moment without long statements.
const QUIET_TIMEOUT: Duration = Duration::from_secs(3600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// The pause after a failed lock attempt, which may have delayed writes.
const RETRY_DELAY: Duration = Duration::from_secs(30);
/// The longest that commits on the source stay blocked.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);

/// The executed GTIDs, and the binlog position if replication from the source uses file and position.
type SnapshotPosition = (String, Option<BinlogPosition>);

/// Takes the source's snapshot, and returns its position.
pub(super) async fn snapshot(host: &dyn Host, source: &mut Source, by_position: bool) -> Result<SnapshotPosition, EngineError> {
    block_commits(&mut source.catalog_session, host).await?;
    let call = Call::new(ACTION, SNAPSHOT_TIMEOUT);
    let before = position(&mut source.catalog_session, &call, by_position).await?;
    source.begin_snapshot(&call).await?;
    // Uses the session that took the lock, which proves that the lock was held until now.
    let after = position(&mut source.catalog_session, &call, by_position).await?;
    source.catalog_session.run(&call, UNLOCK).await?;
    if after != before {
        return Err(call.error(Fault::Timeout, "a write bypassed the locks at the start of the dump: the dump restarts"));
    }
    Ok(after)
}

async fn position(session: &mut Session, call: &Call, by_position: bool) -> Result<SnapshotPosition, EngineError> {
    let executed = session.row(call, "SELECT @@GLOBAL.gtid_executed AS executed").await?.unwrap_or_default();
    let binlog = if by_position { Some(BinlogPosition::end_of_log(session, call).await?) } else { None };
    Ok((executed.text("executed").to_owned(), binlog))
}

async fn block_commits(session: &mut Session, host: &dyn Host) -> Result<(), EngineError> {
    let until = Instant::now() + QUIET_TIMEOUT;
    loop {
        let call = Call::new(ACTION, QUERY_TIMEOUT);
        let (blocker, pause) = match commit_lock::find_long_statement(session, &call).await? {
            Some(blocker) => (blocker, POLL_INTERVAL),
            None => match commit_lock::lock(session, &call).await? {
                Some(reason) => (reason.to_owned(), RETRY_DELAY),
                None => return Ok(()),
            },
        };
        if Instant::now() > until {
            let detail = format!(
                "the source server continuously has long-running statements ({blocker}): a copy can only start between them"
            );
            return Err(call.error(Fault::Timeout, detail));
        }
        host.report_progress(0.0, &format!("waiting for long-running statements on the source server ({blocker})"));
        sleep(pause).await;
    }
}
