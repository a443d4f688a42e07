//! Reads the server's status for the agent's reports.

use std::time::Duration;

use regent_core::Position;
use regent_core::position::Lsn;
use tokio::time::Instant;

use super::drain::IS_CLIENT;
use super::inquiry::Verdict;
use super::session::{Call, Row};
use super::wal::{self, Progress};
use super::{Memory, Postgres, hba, receiver};
use crate::error::EngineError;
use crate::types::{ReceiverStatus, Status};

/// A receiver that does not stream for this long although it is told where: the primary is asked why.
const ASK_AFTER: Duration = Duration::from_secs(2);

/// A receiver that is seen to stream for this long, at every look, does. One that is sent away by a primary with another
/// history begins anew every `wal_retrieve_retry_interval`, and streams for a moment each time.
const STEADY: Duration = Duration::from_secs(1);

/// A standby pauses its replay by itself when a setting that it must have as large as its primary is lower. Resumed, it ends, and
/// its next start has what it needs ([`super::settings::too_low`]). That is left to people: all replicas may be in the same trap, and
/// commits would wait for them.
const PAUSED: &str = "WAL replay is paused, manually or because max_connections or a similar setting is lower than the \
     primary's: restart this server, one replica at a time";

// === impl Postgres ===

impl Postgres {
    pub(super) async fn status_now(&self, call: Call) -> Result<Status, EngineError> {
        let mut session = self.status.lock(call).await?;
        let rows = session.often(&status_sql()).await?;
        let row = session.first(rows)?;
        let progress = Progress::read(&row);
        let position = wal::reported(&mut session, &progress).await?;
        drop(session);
        self.memory().remember(&position);
        self.memory().archive_is_off = row.text("archive_mode") == "off";
        let receiver = (progress.in_recovery && !progress.conninfo.is_empty()).then(|| self.receiver_status(&row));
        if receiver.as_ref().is_some_and(|receiver| !receiver.diverged) {
            self.inquire_if_due(&position, ASK_AFTER);
        }
        Ok(Status {
            writable: !progress.in_recovery,
            position: Position::Postgres(position),
            origin: String::new(),
            system_id: row.text("system_id").to_owned(),
            version: row.text("version").to_owned(),
            receiver,
            open: row.text("word").trim() == hba::OPEN,
            waiting_commits: row.parse("waiting").unwrap_or(0),
            acknowledged: row.text("acknowledged").to_owned(),
        })
    }

    /// A lock conflict names its holder. For other recovery conflicts the oldest transactions are the suspects.
    pub(super) async fn replay_blockers_now(&self, call: Call) -> Result<Vec<String>, EngineError> {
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
            .filter(|row| wal::is_held_up(row.text("startup_wait")))
            .map(|row| row.text("session").to_owned())
            .collect())
    }

    fn receiver_status(&self, row: &Row) -> ReceiverStatus {
        let streams = row.text("receiver_status") == "streaming";
        let mut memory = self.memory();
        memory.steady = streams.then(|| memory.steady.unwrap_or_else(Instant::now));
        if memory.steady.is_some_and(|since| since.elapsed() >= STEADY) {
            memory.streamed = Some(Instant::now());
            memory.verdict = None;
            memory.diverged = None;
        }
        let silent = memory.streamed.get_or_insert_with(Instant::now).elapsed().as_millis();
        let verdict = memory.verdict.clone();
        let diverged = memory.diverged.clone().or_else(|| match &verdict {
            Some(Verdict::Diverged(why) | Verdict::Recycled(why)) => Some(why.clone()),
            _ => None,
        });
        let paused = memory.stays_paused(row.text("startup_wait") == "RecoveryPause").then(|| PAUSED.to_owned());
        let error = diverged.clone().or_else(|| verdict.map(Verdict::words)).or(paused).unwrap_or_default();
        let connected = streams && diverged.is_none();
        let name = row.text("conninfo").split_ascii_whitespace().find_map(|word| word.strip_prefix("application_name="));
        ReceiverStatus {
            connected,
            stopped: false,
            acknowledges: name.and_then(receiver::member_of).is_some_and(|(_, acknowledges)| acknowledges),
            // It acknowledges what comes as it comes: a commit waits for the end only.
            receives: false,
            silent_ms: row
                .parse::<f64>("silent_ms")
                .filter(|_| connected)
                .map_or_else(|| to_u64(silent), |ms| ms.max(0.0) as u64),
            lag_ms: row.parse::<f64>("lag_ms").map_or(0, |ms| ms.max(0.0) as u64),
            unapplied: None,
            unapplied_bytes: Some(unreplayed_bytes(row)),
            error,
            diverged: diverged.is_some(),
        }
    }
}

// === impl Memory ===

impl Memory {
    /// Notes whether the replay is paused now, and tells whether it is for longer than by an order of ours.
    fn stays_paused(&mut self, paused: bool) -> bool {
        self.paused = paused.then(|| self.paused.unwrap_or_else(Instant::now));
        self.paused.is_some_and(|since| since.elapsed() >= STEADY)
    }
}

fn unreplayed_bytes(row: &Row) -> u64 {
    // A replay that waits for WAL has only the beginning of a record left.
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
        wal::PROGRESS,
        hba::CLIENTS_FILE,
        wal::FROM_RECEIVER
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_that_an_order_pauses_for_a_moment_is_not_told_of() {
        let mut memory = Memory::default();
        assert!(!memory.stays_paused(true));
        memory.paused = Instant::now().checked_sub(STEADY);
        assert!(memory.stays_paused(true));
        assert!(!memory.stays_paused(false));
        assert!(!memory.stays_paused(true), "another pause");
    }
}
