//! Retains unarchived binlogs beyond their configured expiry.
//!
//! ```text
//!   all is archived      binlog_expire_logs_seconds = as configured: the server purges old binlogs itself
//!   archiving fails      … = the outage plus one or two hours, while the binlogs take at most a third of the space
//! ```

use std::sync::atomic::{AtomicU64, Ordering};

use regent_core::server_settings::canonical_name;

use super::session::{Call, Session};
use crate::config::Config;
use crate::error::EngineError;
use crate::log_retention::ArchivedLog;

/// The `binlog_expire_logs_seconds` that Regent starts its servers with.
const DEFAULT_EXPIRY_S: u64 = 86_400;
const HOUR: u64 = 3600;
/// MariaDB's maximum: 99 days.
const MAX_EXPIRY_S: u64 = 99 * 86_400;
/// An expiry that Regent raised is this many seconds past a whole hour, so that a restarted agent can tell it from the user's.
const RAISED_MARKER_S: u64 = 7;

/// The user's expiry in seconds, as last read from the server. 0 if it was never read.
#[derive(Debug, Default)]
pub(crate) struct ConfiguredExpiry(AtomicU64);

/// Raises the binlog expiry while unarchived binlogs would be purged, and restores the user's value afterwards.
pub(crate) async fn retain(
    sql: &mut Session,
    call: &Call,
    config: &Config,
    cache: &ConfiguredExpiry,
    archived: Option<&ArchivedLog>,
) -> Result<(), EngineError> {
    let current = sql.row(call, "SELECT @@GLOBAL.binlog_expire_logs_seconds AS now").await?.and_then(|row| row.number("now"));
    // 0 keeps binlogs forever.
    let Some(current) = current.filter(|current| *current > 0) else { return Ok(()) };
    let is_raised = current % HOUR == RAISED_MARKER_S;
    if !is_raised {
        cache.0.store(current, Ordering::Relaxed);
    }
    let normal = Some(cache.0.load(Ordering::Relaxed))
        .filter(|seconds| *seconds > 0)
        .unwrap_or_else(|| configured_expiry(&config.server_settings));
    let mut target = archived.map_or(normal, |archived| needed_expiry(normal, archived));
    if let Some(archived) = archived.filter(|_| target > normal) {
        let logs = sql.rows(call, "SHOW BINARY LOGS").await?.iter().filter_map(|row| row.number("File_size")).sum();
        if !archived.can_retain(logs) {
            if is_raised {
                tracing::error!(logs, "Releasing binary logs that are not archived: they would fill the volume");
            }
            target = normal;
        }
    }
    if current == target {
        return Ok(());
    }
    tracing::info!(seconds = target, "Binary log retention changed");
    Ok(sql.run(call, &format!("SET GLOBAL binlog_expire_logs_seconds = {target}")).await?)
}

/// The configured expiry, in seconds.
fn configured_expiry(settings: &[(String, String)]) -> u64 {
    let get = |key: &str| {
        settings.iter().rfind(|(name, _)| canonical_name(name) == key).and_then(|(_, value)| value.trim().parse::<u64>().ok())
    };
    get("binlog_expire_logs_seconds")
        .or_else(|| Some(get("expire_logs_days")? * 86_400))
        .filter(|seconds| *seconds > 0)
        .unwrap_or(DEFAULT_EXPIRY_S)
}

/// The expiry that keeps all unarchived binlogs. Rounded up to whole hours, so that it rarely changes.
fn needed_expiry(normal: u64, archived: &ArchivedLog) -> u64 {
    let needed = archived.age.as_secs() + HOUR;
    if needed <= normal { normal } else { (needed.next_multiple_of(HOUR) + HOUR).min(MAX_EXPIRY_S - HOUR) + RAISED_MARKER_S }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use regent_core::{EngineKind, Position};

    use super::*;

    #[test]
    fn expiry_is_extended_only_when_the_archive_lag_approaches_it() {
        let lag = |hours: u64| ArchivedLog {
            position: Position::empty(EngineKind::Mysql),
            age: Duration::from_secs(hours * HOUR + 1),
            room: None,
        };
        assert_eq!(needed_expiry(DEFAULT_EXPIRY_S, &lag(0)), DEFAULT_EXPIRY_S);
        assert_eq!(needed_expiry(DEFAULT_EXPIRY_S, &lag(22)), DEFAULT_EXPIRY_S);
        assert_eq!(needed_expiry(DEFAULT_EXPIRY_S, &lag(23)), 26 * HOUR + RAISED_MARKER_S);
        assert_eq!(needed_expiry(DEFAULT_EXPIRY_S, &lag(24 * 365)), MAX_EXPIRY_S - HOUR + RAISED_MARKER_S);
    }

    #[test]
    fn configured_expiry_is_read_from_either_parameter() {
        let expiry = |name: &str, value: &str| configured_expiry(&[(name.to_owned(), value.to_owned())]);
        assert_eq!(expiry("binlog-expire-logs-seconds", "604800"), 604_800);
        assert_eq!(expiry("expire_logs_days", "3"), 3 * 86_400);
        assert_eq!(expiry("max_connections", "3"), DEFAULT_EXPIRY_S);
    }
}
