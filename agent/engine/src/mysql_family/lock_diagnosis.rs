//! Determines whether a slow write probe means an unhealthy server or a locked one.
//!
//! A backup tool or `FLUSH TABLES WITH READ LOCK` can block all writes indefinitely. Such a server is healthy, and a failover
//! would only abort the backup.

use std::time::Duration;

use regent_core::EngineKind;

use super::session::{Call, PersistentConnection, Row};
use crate::error::{EngineError, Fault};
use crate::profiler::Statement;
use crate::verify;

/// Short, so that reading the process list does not delay the next probe.
const QUERY_TIMEOUT: Duration = Duration::from_millis(300);

const MAX_LISTED_HOLDERS: usize = 3;

/// Adds the cause from the process list to the `error` of a slow `probe`. Returns [`Fault::Locked`] if the probe waits for a
/// lock. `probe` is the start of the probe's SQL, and `list` names the process list table.
pub(crate) async fn explain_slow_probe(
    error: EngineError,
    probe: &str,
    sessions: &PersistentConnection,
    list: &str,
) -> EngineError {
    // A lock shows only as the probe's timeout or as a lock wait timeout, so other errors are returned unchanged.
    if !matches!(error.fault, Fault::Timeout | Fault::Refused) {
        return error;
    }
    let call = Call::new(error.doing, QUERY_TIMEOUT);
    let rows = match sessions.lock(&call).await {
        Ok(mut session) => session.rows(&call, &format!("SELECT id, user, host, command, time, state, info FROM {list}")).await,
        Err(failed) => Err(failed),
    };
    match rows {
        Ok(rows) => diagnose(error, probe, &rows),
        Err(failed) => {
            tracing::debug!(%failed, "cannot determine what blocks the probe");
            error
        }
    }
}

fn diagnose(error: EngineError, probe: &str, sessions: &[Row]) -> EngineError {
    let Some(prober) = sessions.iter().find(|session| session.text("info").starts_with(probe)) else { return error };
    let state = prober.text("state");
    if !waits_for_lock(prober) {
        return EngineError { detail: format!("{}; its session: '{state}'", error.detail), ..error };
    }
    let mut suspects: Vec<&Row> = sessions.iter().filter(|session| may_hold_lock(session)).collect();
    suspects.sort_by_key(|session| std::cmp::Reverse(session.number("time")));
    let names: Vec<String> = suspects.into_iter().take(MAX_LISTED_HOLDERS).map(describe).collect();
    let holders = if names.is_empty() { "a session that has ended".to_owned() } else { names.join(", or ") };
    EngineError { fault: Fault::Locked, detail: format!("writes are locked ({state}), probably by {holders}"), ..error }
}

fn waits_for_lock(session: &Row) -> bool {
    let state = session.text("state");
    state.starts_with("Waiting for") && state.ends_with("lock")
}

/// Whether the session could hold the lock that blocks the probe. Excludes system threads, replicas, the agent's TCP sessions,
/// and sessions that wait for a lock themselves. The agent's clone jobs connect through the Unix socket, and are included.
fn may_hold_lock(session: &Row) -> bool {
    let user = session.text("user");
    let is_agent = user == verify::ACCOUNT || (user == "regent" && session.text("host") != "localhost");
    let is_system = matches!(user, "system user" | "event_scheduler") || session.text("command").starts_with("Binlog Dump");
    !is_agent && !is_system && !waits_for_lock(session)
}

fn describe(session: &Row) -> String {
    let name = format!("session {} of {}@{}", session.text("id"), session.text("user"), session.text("host"));
    // `EngineKind::Mysql` also redacts MariaDB statements, because both engines have the same syntax for literals.
    let statement = Statement::redact(EngineKind::Mysql, session.optional("info").unwrap_or("idle")).excerpt();
    format!("{name} ({statement}, {} s)", session.text("time"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROBE: &str = "REPLACE INTO regent.probe";

    fn session(id: &str, user: &str, state: &str, info: Option<&str>) -> Row {
        let text = |name: &str, value: &str| (name.to_owned(), Some(value.to_owned()));
        let values = [("id", id), ("user", user), ("host", "10.0.0.3"), ("command", "Query"), ("time", "7"), ("state", state)];
        let mut columns: Vec<_> = values.iter().map(|(name, value)| text(name, value)).collect();
        columns.push(("info".to_owned(), info.map(str::to_owned)));
        Row::new(columns)
    }

    fn timed_out() -> EngineError {
        EngineError::new("write a probe", Fault::Timeout, "no answer in time")
    }

    #[test]
    fn probe_blocked_by_a_backup_reports_the_lock_holder() {
        let sessions = [
            session("4", "regent", "Waiting for backup lock", Some("REPLACE INTO regent.probe VALUES (1, NOW(6))")),
            session("5", "app", "Waiting for backup lock", Some("INSERT INTO orders VALUES (1)")),
            session("6", "dump", "", None),
            session("7", verify::ACCOUNT, "", None),
        ];
        let error = diagnose(timed_out(), PROBE, &sessions);
        assert_eq!(error.fault, Fault::Locked);
        assert_eq!(
            error.detail,
            "writes are locked (Waiting for backup lock), probably by session 6 of dump@10.0.0.3 (idle, 7 s)"
        );
    }

    #[test]
    fn lock_holder_is_described_without_its_literals() {
        let holder = session("5", "app", "", Some("UPDATE cards SET pin = '4711'"));
        assert_eq!(describe(&holder), "session 5 of app@10.0.0.3 (UPDATE cards SET pin = ?, 7 s)");
    }

    #[test]
    fn probe_waiting_for_the_disk_remains_a_timeout() {
        let sessions = [session("4", "regent", "Commit", Some("REPLACE INTO regent.probe VALUES (1, NOW(6))"))];
        let error = diagnose(timed_out(), PROBE, &sessions);
        assert_eq!((error.fault, error.detail.as_str()), (Fault::Timeout, "no answer in time; its session: 'Commit'"));
        assert_eq!(diagnose(timed_out(), PROBE, &[]), timed_out());
    }
}
