//! Monitors the tools that copy another server's data, and aborts them only if they make no progress.

use std::time::Duration;

use regent_supervisor::protocol::Rpc;
use tokio::time::Instant;

use super::directory::call_supervisor;
use super::session::{Call, Target};
use crate::error::{EngineError, Fault};
use crate::host::Host;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Generous, because the progress query shares a network link that the copy saturates.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// The limit for a source that neither replies nor sends data. Its machine may be hung.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(120);
/// The limit for a source that replies but sends no data. It may have to write a checkpoint first.
const NO_DATA_TIMEOUT: Duration = Duration::from_secs(1800);
/// The limit while the tool works locally: it reads the local WAL, or syncs the received files one by one.
const LOCAL_WORK_TIMEOUT: Duration = Duration::from_secs(12 * 3600);

/// The monitored tool, which determines how the source reports its progress.
pub(super) enum CopyTool {
    /// `pg_basebackup`, with the expected size in bytes.
    Basebackup(u64),
    /// `pg_rewind`.
    Rewind,
}

/// A tool's activity as the source reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ToolActivity {
    /// Whether the tool is reading from the source.
    is_reading: bool,
    /// The bytes sent (`pg_basebackup`), or the time of the last query (`pg_rewind`).
    progress: u64,
}

impl CopyTool {
    fn action(&self) -> &'static str {
        match self {
            Self::Basebackup(_) => "reclone",
            Self::Rewind => "rewind",
        }
    }

    fn progress_sql(&self) -> &'static str {
        match self {
            Self::Basebackup(_) => {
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

    fn report_progress(&self, host: &dyn Host, before: ToolActivity, now: ToolActivity) {
        let Self::Basebackup(bytes) = self else { return };
        if now.is_reading {
            let fraction = (now.progress as f64 / (*bytes).max(1) as f64).min(0.99);
            host.report_progress(fraction, &format!("{} of about {} MiB copied", now.progress >> 20, bytes >> 20));
        } else if before.is_reading && before.progress > 0 {
            host.report_progress(0.99, "copied, writing it to the disk");
        }
    }
}

/// Runs a tool that reads from `source`, and cancels it if it stalls.
pub(super) async fn run_monitored(
    host: &dyn Host,
    source: &Target,
    kind: CopyTool,
    tool: impl Future<Output = Result<(), EngineError>>,
) -> Result<(), EngineError> {
    let stalled = tokio::select! {
        result = tool => return result,
        stalled = wait_for_stall(host, source, &kind) => stalled,
    };
    if let Err(error) = call_supervisor(host, Rpc::CancelJob, REPLY_TIMEOUT).await {
        tracing::debug!(%error, "The aborted tool may still be running");
    }
    Err(stalled)
}

async fn wait_for_stall(host: &dyn Host, source: &Target, kind: &CopyTool) -> EngineError {
    let mut last = ToolActivity::default();
    let (mut progress_at, mut reply_at) = (Instant::now(), Instant::now());
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        match poll(source, kind).await {
            Ok(now) => {
                reply_at = Instant::now();
                if now != last {
                    kind.report_progress(host, last, now);
                    (last, progress_at) = (now, reply_at);
                }
            }
            Err(error) if matches!(error.fault, Fault::Timeout | Fault::Unreachable) => {}
            // The source is up but rejects the query, which is no evidence of a stall.
            Err(_) => (progress_at, reply_at) = (Instant::now(), Instant::now()),
        }
        if let Some(reason) = stall_reason(last.is_reading, progress_at.elapsed(), reply_at.elapsed()) {
            return EngineError::new(
                kind.action(),
                Fault::Timeout,
                format!("{reason} for {} min", progress_at.elapsed().as_secs() / 60),
            );
        }
    }
}

async fn poll(source: &Target, kind: &CopyTool) -> Result<ToolActivity, EngineError> {
    let mut session = source.connect(Call::new(kind.action(), REPLY_TIMEOUT)).await?;
    let row = session.row(kind.progress_sql()).await?;
    Ok(ToolActivity { is_reading: row.flag("reads"), progress: row.parse("came").unwrap_or(0) })
}

/// The reason to abort the tool, or `None` to let it run. `idle` is the time since its last progress, and `no_reply` is the time
/// since the source last answered a progress query.
fn stall_reason(is_reading: bool, idle: Duration, no_reply: Duration) -> Option<&'static str> {
    match is_reading {
        true if idle.min(no_reply) > UNREACHABLE_TIMEOUT => Some("the source neither answered nor sent anything"),
        true if idle > NO_DATA_TIMEOUT => Some("the source sent nothing"),
        false if idle > LOCAL_WORK_TIMEOUT => Some("the tool neither requested data nor exited"),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_copy_is_aborted_only_after_the_timeout_of_its_current_phase() {
        let minutes = |minutes: u64| Duration::from_secs(minutes * 60);
        let now = Duration::ZERO;
        assert_eq!(stall_reason(true, minutes(29), now), None, "the initial checkpoint may be slow");
        assert!(stall_reason(true, minutes(31), now).is_some());
        assert!(stall_reason(true, minutes(3), minutes(3)).is_some(), "an unresponsive donor counts as a stall");
        assert_eq!(stall_reason(true, now, minutes(3)), None);
        assert_eq!(stall_reason(false, minutes(11 * 60), minutes(3)), None, "syncing a large directory may be slow");
        assert!(stall_reason(false, minutes(13 * 60), now).is_some());
    }
}
