//! Determines whether a slow write probe means an unhealthy server or a locked one.
//!
//! A backup tool or `FLUSH TABLES WITH READ LOCK` can block all writes indefinitely. Such a server is healthy, and a failover
//! would only abort the backup.

use std::time::Duration;

use super::session::{Call, PersistentConnection, Row};
use crate::error::{EngineError, Fault};
use crate::verify;

/// The question must not use up the time of the next probe.
const ASK: Duration = Duration::from_millis(300);

/// Suspects that are named.
const NAMED: usize = 3;

/// The error of a `probe` that was late, with its cause as the server's list of sessions tells it. [`Fault::Locked`]: a lock.
pub(crate) async fn explain(late: EngineError, probe: &str, sessions: &PersistentConnection, list: &str) -> EngineError {
    // A lock outlives the probe's patience, or the session's own for locks.
    if !matches!(late.fault, Fault::Timeout | Fault::Refused) {
        return late;
    }
    let call = Call::new(late.doing, ASK);
    let rows = match sessions.lock(&call).await {
        Ok(mut session) => session.rows(&call, &format!("SELECT id, user, host, command, time, state, info FROM {list}")).await,
        Err(failed) => Err(failed),
    };
    match rows {
        Ok(rows) => judge(late, probe, &rows),
        Err(failed) => {
            tracing::debug!(%failed, "cannot determine what blocks the probe");
            late
        }
    }
}

fn judge(late: EngineError, probe: &str, sessions: &[Row]) -> EngineError {
    let Some(ours) = sessions.iter().find(|session| session.text("info").starts_with(probe)) else { return late };
    let state = ours.text("state");
    if !waits_for_lock(ours) {
        return EngineError { detail: format!("{}; its session: '{state}'", late.detail), ..late };
    }
    let mut suspects: Vec<&Row> = sessions.iter().filter(|session| may_hold(session)).collect();
    suspects.sort_by_key(|session| std::cmp::Reverse(session.number("time")));
    let names: Vec<String> = suspects.into_iter().take(NAMED).map(words).collect();
    let whose = if names.is_empty() { "a session that has ended".to_owned() } else { names.join(", or ") };
    EngineError { fault: Fault::Locked, detail: format!("writes are locked ({state}), probably by {whose}"), ..late }
}

fn waits_for_lock(session: &Row) -> bool {
    let state = session.text("state");
    state.starts_with("Waiting for") && state.ends_with("lock")
}

/// Neither the server's own threads, nor a replica's stream, nor the agent (which comes by TCP; its copies come by the socket).
fn may_hold(session: &Row) -> bool {
    let user = session.text("user");
    let agent = user == verify::ACCOUNT || (user == "regent" && session.text("host") != "localhost");
    let server = matches!(user, "system user" | "event_scheduler") || session.text("command").starts_with("Binlog Dump");
    !agent && !server && !waits_for_lock(session)
}

fn words(session: &Row) -> String {
    let who = format!("session {} of {}@{}", session.text("id"), session.text("user"), session.text("host"));
    let doing: String = session.optional("info").unwrap_or("idle").chars().take(60).collect();
    format!("{who} ({doing}, {} s)", session.text("time"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROBE: &str = "REPLACE INTO regent.probe";

    fn session(id: &str, user: &str, state: &str, info: Option<&str>) -> Row {
        let text = |name: &str, value: &str| (name.to_owned(), Some(value.to_owned()));
        let known = [("id", id), ("user", user), ("host", "10.0.0.3"), ("command", "Query"), ("time", "7"), ("state", state)];
        let mut columns: Vec<_> = known.iter().map(|(name, value)| text(name, value)).collect();
        columns.push(("info".to_owned(), info.map(str::to_owned)));
        Row::new(columns)
    }

    fn late() -> EngineError {
        EngineError::new("write a probe", Fault::Timeout, "no answer in time")
    }

    #[test]
    fn a_probe_behind_a_backups_lock_is_no_illness_and_the_backup_is_named() {
        let sessions = [
            session("4", "regent", "Waiting for backup lock", Some("REPLACE INTO regent.probe VALUES (1, NOW(6))")),
            session("5", "app", "Waiting for backup lock", Some("INSERT INTO orders VALUES (1)")),
            session("6", "dump", "", None),
            session("7", verify::ACCOUNT, "", None),
        ];
        let error = judge(late(), PROBE, &sessions);
        assert_eq!(error.fault, Fault::Locked);
        assert_eq!(
            error.detail,
            "writes are locked (Waiting for backup lock), probably by session 6 of dump@10.0.0.3 (idle, 7 s)"
        );
    }

    #[test]
    fn a_probe_that_waits_for_the_disk_stays_late() {
        let sessions = [session("4", "regent", "Commit", Some("REPLACE INTO regent.probe VALUES (1, NOW(6))"))];
        let error = judge(late(), PROBE, &sessions);
        assert_eq!((error.fault, error.detail.as_str()), (Fault::Timeout, "no answer in time; its session: 'Commit'"));
        assert_eq!(judge(late(), PROBE, &[]), late());
    }
}
