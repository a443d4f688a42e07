//! Monitors the tools that copy another server's data, and aborts them only if they make no progress.

use std::time::Duration;

use regent_supervisor::protocol::Ask;
use tokio::time::Instant;

use super::directory::ask;
use super::session::{Call, Target};
use crate::error::{EngineError, Fault};
use crate::host::Host;

/// Between two looks how far a tool is.
const LOOK: Duration = Duration::from_millis(500);
/// The longest one: a copy fills the line, and the question goes by the same one.
const ANSWER: Duration = Duration::from_secs(30);

/// The source neither answers nor sends: its machine may stand still.
const SILENT: Duration = Duration::from_secs(120);
/// It answers and sends nothing: it may have to write a checkpoint first.
const WAITS: Duration = Duration::from_secs(1800);
/// The tool works on its own: it reads the log that is there, and syncs what has come, file by file.
const ALONE: Duration = Duration::from_secs(12 * 3600);

/// By what the source tells it.
pub(super) enum Reads {
    /// `pg_basebackup`, of so many bytes.
    Copy(u64),
    /// `pg_rewind`.
    Rewind,
}

/// A tool, as its source sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ToolActivity {
    /// Whether the source is asked for anything.
    reads: bool,
    /// Bytes that were sent, or when it was asked last.
    came: u64,
}

// === impl Reads ===

impl Reads {
    fn doing(&self) -> &'static str {
        match self {
            Self::Copy(_) => "reclone",
            Self::Rewind => "rewind",
        }
    }

    fn question(&self) -> &'static str {
        match self {
            Self::Copy(_) => {
                "SELECT (count(*) > 0)::text AS reads, coalesce(max(backup_streamed), 0)::text AS came FROM pg_stat_progress_basebackup \
                 WHERE pid IN (SELECT pid FROM pg_stat_activity WHERE usename = current_user)"
            }
            Self::Rewind => {
                "SELECT coalesce(bool_or(state = 'active'), false)::text AS reads, \
                 coalesce((extract(epoch FROM max(query_start)) * 1000)::bigint, 0)::text AS came FROM pg_stat_activity \
                 WHERE usename = current_user AND pid <> pg_backend_pid()"
            }
        }
    }

    fn tell(&self, host: &dyn Host, before: ToolActivity, now: ToolActivity) {
        let Self::Copy(bytes) = self else { return };
        if now.reads {
            let share = (now.came as f64 / (*bytes).max(1) as f64).min(0.99);
            host.progress(share, &format!("{} of about {} MiB copied", now.came >> 20, bytes >> 20));
        } else if before.reads && before.came > 0 {
            host.progress(0.99, "copied, writing it to the disk");
        }
    }
}

/// Runs a tool that reads from `source`, as long as it comes further.
pub(super) async fn watch(
    host: &dyn Host,
    source: &Target,
    what: Reads,
    tool: impl Future<Output = Result<(), EngineError>>,
) -> Result<(), EngineError> {
    let stalled = tokio::select! {
        ended = tool => return ended,
        stalled = stalls(host, source, &what) => stalled,
    };
    if let Err(error) = ask(host, Ask::CancelJob, ANSWER).await {
        tracing::debug!(%error, "The aborted tool may still be running");
    }
    Err(stalled)
}

/// Ends only when the tool has stalled.
async fn stalls(host: &dyn Host, source: &Target, what: &Reads) -> EngineError {
    let mut seen = ToolActivity::default();
    let (mut moved, mut heard) = (Instant::now(), Instant::now());
    loop {
        tokio::time::sleep(LOOK).await;
        match look(source, what).await {
            Ok(now) => {
                heard = Instant::now();
                if now != seen {
                    what.tell(host, seen, now);
                    (seen, moved) = (now, heard);
                }
            }
            Err(error) if matches!(error.fault, Fault::Timeout | Fault::Unreachable) => {}
            // It lives, and lets nobody in who only asks: nothing speaks against the tool.
            Err(_) => (moved, heard) = (Instant::now(), Instant::now()),
        }
        if let Some(why) = hopeless(seen.reads, moved.elapsed(), heard.elapsed()) {
            return EngineError::new(what.doing(), Fault::Timeout, format!("{why} for {} min", moved.elapsed().as_secs() / 60));
        }
    }
}

async fn look(source: &Target, what: &Reads) -> Result<ToolActivity, EngineError> {
    let mut session = source.connect(Call::new(what.doing(), ANSWER)).await?;
    let row = session.row(what.question()).await?;
    Ok(ToolActivity { reads: row.flag("reads"), came: row.parse("came").unwrap_or(0) })
}

/// Why a tool is given up that has not come further for so long, and whose source was not heard for `unheard`.
fn hopeless(reads: bool, still: Duration, unheard: Duration) -> Option<&'static str> {
    match reads {
        true if still.min(unheard) > SILENT => Some("the source neither answered nor sent anything"),
        true if still > WAITS => Some("the source sent nothing"),
        false if still > ALONE => Some("the tool neither requested data nor exited"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tool_is_given_up_only_when_nothing_moves_for_as_long_as_that_may_take() {
        let minutes = |minutes: u64| Duration::from_secs(minutes * 60);
        let now = Duration::ZERO;
        assert_eq!(hopeless(true, minutes(29), now), None, "a checkpoint comes first");
        assert!(hopeless(true, minutes(31), now).is_some());
        assert!(hopeless(true, minutes(3), minutes(3)).is_some(), "its machine stands still");
        assert_eq!(hopeless(true, now, minutes(3)), None);
        assert_eq!(hopeless(false, minutes(11 * 60), minutes(3)), None, "it syncs a large directory");
        assert!(hopeless(false, minutes(13 * 60), now).is_some());
    }
}
