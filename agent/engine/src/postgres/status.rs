//! Reads the server's status for the agent's reports.

use std::time::Duration;

use regent_core::Position;
use regent_core::position::Lsn;
use tokio::time::Instant;

use super::diagnosis::Diagnosis;
use super::drain::IS_CLIENT;
use super::session::{Call, Row};
use super::wal::{self, Progress};
use super::{Postgres, RunState, hba, receiver};
use crate::error::EngineError;
use crate::types::{ReceiverStatus, Status};

/// If a configured receiver does not stream for this long, the primary is queried for the cause.
const DIAGNOSE_AFTER: Duration = Duration::from_secs(2);

/// A receiver counts as streaming once every poll has seen it stream for this long. One that a diverged primary rejects restarts
/// every `wal_retrieve_retry_interval`, and streams briefly each time.
const STABLE_AFTER: Duration = Duration::from_secs(1);

/// The error reported for paused WAL replay. A standby pauses replay if certain parameters are lower than its primary's. The
/// agent raises those parameters at the next start ([`super::settings::parse_required_minimums`]).
const REPLAY_PAUSED_MESSAGE: &str = "WAL replay is paused, manually or because max_connections or a similar setting is lower than the \
     primary's: restart this server, one replica at a time";

impl Postgres {
    pub(super) async fn query_status(&self, call: Call) -> Result<Status, EngineError> {
        let mut session = self.status.lock(call).await?;
        let rows = session.rows_prepared(&status_sql()).await?;
        let row = session.first(rows)?;
        let progress = Progress::from_row(&row);
        let position = wal::reported_position(&mut session, &progress).await?;
        drop(session);
        self.state().cache_timeline(&position);
        self.state().is_archive_mode_off = row.text("archive_mode") == "off";
        let receiver = (progress.in_recovery && !progress.conninfo.is_empty()).then(|| self.receiver_status(&row));
        if receiver.as_ref().is_some_and(|receiver| !receiver.diverged) {
            self.diagnose_if_due(&position, DIAGNOSE_AFTER);
        }
        Ok(Status {
            writable: !progress.in_recovery,
            position: Position::Postgres(position),
            origin: String::new(),
            system_id: row.text("system_id").to_owned(),
            version: row.text("version").to_owned(),
            receiver,
            open: row.text("word").trim() == hba::ALL_DATABASES,
            waiting_commits: row.parse("waiting").unwrap_or(0),
            acknowledged: row.text("acknowledged").to_owned(),
        })
    }

    /// The sessions that block replay: the lock holders or, for other recovery conflicts, those with the oldest transactions.
    pub(super) async fn query_replay_blockers(&self, call: Call) -> Result<Vec<String>, EngineError> {
        let sql = format!(
            "SELECT startup_wait, format('session %s of %s@%s', pid, usename, coalesce(host(client_addr), 'localhost')) AS session \
             FROM pg_stat_activity, (SELECT wait_event AS startup_wait, pg_blocking_pids(pid) AS holders \
               FROM pg_stat_activity WHERE backend_type = 'startup') startup \
             WHERE {IS_CLIENT} AND xact_start IS NOT NULL AND (pid = ANY (holders) OR cardinality(holders) = 0) \
             ORDER BY xact_start LIMIT 3"
        );
        let rows = self.status.lock(call).await?.rows(&sql).await?;
        Ok(rows
            .iter()
            .filter(|row| wal::is_replay_blocked(row.text("startup_wait")))
            .map(|row| row.text("session").to_owned())
            .collect())
    }

    fn receiver_status(&self, row: &Row) -> ReceiverStatus {
        let is_streaming = row.text("receiver_status") == "streaming";
        let mut state = self.state();
        state.streaming_since = is_streaming.then(|| state.streaming_since.unwrap_or_else(Instant::now));
        if state.streaming_since.is_some_and(|since| since.elapsed() >= STABLE_AFTER) {
            state.last_streamed = Some(Instant::now());
            state.diagnosis = None;
            state.divergence_reason = None;
        }
        let idle_ms = state.last_streamed.get_or_insert_with(Instant::now).elapsed().as_millis();
        let diagnosis = state.diagnosis.clone();
        let diverged = state.divergence_reason.clone().or_else(|| match &diagnosis {
            Some(Diagnosis::Diverged(reason) | Diagnosis::WalRemoved(reason)) => Some(reason.clone()),
            _ => None,
        });
        let paused = state
            .stays_paused(row.text("startup_wait") == "RecoveryPause")
            .then(|| regent_core::Reason::ApplierStopped.tag(REPLAY_PAUSED_MESSAGE));
        let error = diverged.clone().or_else(|| diagnosis.map(Diagnosis::message)).or(paused).unwrap_or_default();
        let connected = is_streaming && diverged.is_none();
        let name = row.text("conninfo").split_ascii_whitespace().find_map(|word| word.strip_prefix("application_name="));
        ReceiverStatus {
            connected,
            stopped: false,
            acknowledges: name.and_then(receiver::parse_application_name).is_some_and(|(_, acknowledges)| acknowledges),
            // Never report a partly received transaction: PostgreSQL acknowledges WAL as it arrives, so even a large
            // transaction's commit waits only for its last WAL records.
            receives: false,
            silent_ms: row
                .parse::<f64>("silent_ms")
                .filter(|_| connected)
                .map_or_else(|| to_u64(idle_ms), |ms| ms.max(0.0) as u64),
            lag_ms: row.parse::<f64>("lag_ms").map_or(0, |ms| ms.max(0.0) as u64),
            unapplied: None,
            unapplied_bytes: Some(unreplayed_bytes(row)),
            error,
            diverged: diverged.is_some(),
        }
    }
}

impl RunState {
    /// Records whether replay is paused. Returns true if the pause is longer than the brief pauses with which the agent reloads
    /// `primary_conninfo`.
    fn stays_paused(&mut self, paused: bool) -> bool {
        self.paused_since = paused.then(|| self.paused_since.unwrap_or_else(Instant::now));
        self.paused_since.is_some_and(|since| since.elapsed() >= STABLE_AFTER)
    }
}

fn unreplayed_bytes(row: &Row) -> u64 {
    // If replay waits for WAL, report no backlog, because at most an incomplete record is left.
    if row.text("startup_wait") == "RecoveryWalStream" {
        return 0;
    }
    let lsn = |column| row.parse::<Lsn>(column).unwrap_or_default().0;
    lsn("received").saturating_sub(lsn("replayed"))
}

fn to_u64(ms: u128) -> u64 {
    u64::try_from(ms).unwrap_or(u64::MAX)
}

fn status_sql() -> String {
    wal::with_history(&format!(
        "SELECT {}, current_setting('archive_mode') AS archive_mode, \
         (SELECT system_identifier::text FROM pg_control_system()) AS system_id, current_setting('server_version') AS version, \
         (extract(epoch FROM clock_timestamp() - r.last_msg_receipt_time) * 1000)::float8::text AS silent_ms, \
         CASE WHEN pg_last_wal_receive_lsn() > pg_last_wal_replay_lsn() \
              THEN (extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp()) * 1000)::float8::text END AS lag_ms, \
         (SELECT count(*) FROM pg_stat_activity WHERE wait_event = 'SyncRep')::text AS waiting, \
         (SELECT max(flush_lsn) FROM pg_stat_replication WHERE application_name ~ '^regent_m[0-9]+$')::text AS acknowledged, \
         pg_read_file('{}', 0, 64, true) AS word {}",
        wal::PROGRESS_COLUMNS,
        hba::CLIENTS_FILE,
        wal::FROM_RECEIVER
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn brief_replay_pause_is_not_reported() {
        let mut state = RunState::default();
        assert!(!state.stays_paused(true));
        state.paused_since = Instant::now().checked_sub(STABLE_AFTER);
        assert!(state.stays_paused(true));
        assert!(!state.stays_paused(false));
        assert!(!state.stays_paused(true), "a new pause restarts the timer");
    }
}
