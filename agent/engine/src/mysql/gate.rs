//! The snapshot barrier of a dump. Commits are blocked while the snapshot is taken, so its GTIDs or binlog position are known
//! exactly.
//!
//! ```text
//!   a moment without long statements ─► nobody commits ─► position ─► snapshot ─► the position has not moved ─► unlock
//! ```
//!
//! Writes wait for some hundredths of a second. Behind a long statement the lock would stall every client, so it waits for a pause.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::binlog_position::BinlogPosition;
use super::commit_lock::{self, UNLOCK};
use crate::error::{EngineError, Fault};
use crate::host::Host;
use crate::mysql_family::copy::Source;
use crate::mysql_family::dump::DOING;
use crate::mysql_family::session::{Call, Session};

/// Questions.
const ASKS: Duration = Duration::from_secs(30);
/// For a moment without long statements.
const QUIET: Duration = Duration::from_secs(3600);
const AGAIN: Duration = Duration::from_millis(500);
/// After an attempt in vain, for which writes may have waited.
const LATER: Duration = Duration::from_secs(30);
/// Nobody commits on the old server for longer.
const SNAPSHOT: Duration = Duration::from_secs(2);

/// The executed GTIDs, and the place in the log for a source that is followed by position.
type SnapshotPosition = (String, Option<BinlogPosition>);

/// Takes the source's snapshot, and returns its position.
pub(super) async fn snapshot(host: &dyn Host, source: &mut Source, by_position: bool) -> Result<SnapshotPosition, EngineError> {
    stop_commits(&mut source.catalog, host).await?;
    let call = Call::new(DOING, SNAPSHOT);
    let before = position(&mut source.catalog, &call, by_position).await?;
    source.begin(&call).await?;
    // By the session that took the lock, so it was held until here.
    let after = position(&mut source.catalog, &call, by_position).await?;
    source.catalog.run(&call, UNLOCK).await?;
    if after != before {
        return Err(call.error(Fault::Timeout, "a write bypassed the locks at the start of the dump: the dump restarts"));
    }
    Ok(after)
}

async fn position(session: &mut Session, call: &Call, by_position: bool) -> Result<SnapshotPosition, EngineError> {
    let executed = session.row(call, "SELECT @@GLOBAL.gtid_executed AS executed").await?.unwrap_or_default();
    let place = if by_position { Some(BinlogPosition::end_of_log(session, call).await?) } else { None };
    Ok((executed.text("executed").to_owned(), place))
}

async fn stop_commits(session: &mut Session, host: &dyn Host) -> Result<(), EngineError> {
    let until = Instant::now() + QUIET;
    loop {
        let call = Call::new(DOING, ASKS);
        let (who, pause) = match commit_lock::busy(session, &call).await? {
            Some(who) => (who, AGAIN),
            None => match commit_lock::lock(session, &call).await? {
                Some(why) => (why.to_owned(), LATER),
                None => return Ok(()),
            },
        };
        if Instant::now() > until {
            let detail =
                format!("the source server continuously has long-running statements ({who}): a copy can only start between them");
            return Err(call.error(Fault::Timeout, detail));
        }
        host.progress(0.0, &format!("waiting for long-running statements on the source server ({who})"));
        sleep(pause).await;
    }
}
