//! Puts the running server in backup mode (`pg_backup_start`), so that a streaming backup can read the data files directly.
//!
//! Backup mode and its temporary replication slot belong to one session, which is never reopened. So a restart fails the backup,
//! and a killed backup retains no WAL.

use std::time::Duration;

use regent_core::position::{Lsn, WalPosition};

use super::session::{Call, SessionGuard, retry_on_conflict};
use super::{Postgres, wal};
use crate::error::{EngineError, Fault};

const ACTION: &str = "back up the running server";
const SHORT_TIMEOUT: Duration = Duration::from_secs(60);
const CHECKPOINT_TIMEOUT: Duration = Duration::from_secs(3600);

const CREATE_SLOT: &str = "SELECT pg_create_physical_replication_slot('regent_backup', true, true)";
const FROM_SLOT: &str = "FROM pg_replication_slots WHERE slot_name = 'regent_backup'";
const NO_TIMEOUTS: &str =
    "SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('statement_timeout', 'transaction_timeout')";
const START_BACKUP_SQL: &str = "SELECT pg_backup_start('regent', true) AS start, bytes_per_wal_segment, blocks_per_segment, \
    (current_setting('data_checksums') = 'on' AND database_block_size = 8192) AS has_checksums, \
    format('PG_%s_%s', current_setting('server_version_num')::int / 10000, catalog_version_no) AS version_dir \
    FROM pg_control_init(), pg_control_system()";

/// A backup in progress. Dropping it aborts the backup.
pub struct OnlineBackup<'a> {
    server: &'a Postgres,
    session: SessionGuard<'a>,
    /// The LSN at which recovery of the backup starts.
    pub start: Lsn,
    /// Bytes of a WAL segment.
    pub segment_size: u64,
    /// The number of pages per relation segment file. `None` unless pages have 8 KiB and a checksum.
    pub checksummed_pages: Option<u32>,
    /// This server's subdirectory in a tablespace.
    pub version_dir: String,
}

impl<'a> OnlineBackup<'a> {
    /// Starts a backup with an immediate checkpoint.
    pub async fn start(server: &'a Postgres) -> Result<Self, EngineError> {
        let call = Call::new(ACTION, CHECKPOINT_TIMEOUT);
        retry_on_conflict(|| Self::try_start(server, call)).await.map_err(|error| match error.sqlstate() {
            Some("42710") => call.error(Fault::Refused, "another backup runs on this member: wait for its end"),
            Some("42883") => call.error(Fault::Refused, "streaming needs PostgreSQL 15 or newer: set `backup.method: copy`"),
            _ => error,
        })
    }

    async fn try_start(server: &'a Postgres, call: Call) -> Result<Self, EngineError> {
        let mut session = server.control.target().connect(Call::new(ACTION, SHORT_TIMEOUT)).await?;
        session.run(NO_TIMEOUTS).await?;
        session.run(CREATE_SLOT).await?;
        session.set_call(call);
        let row = session.row(START_BACKUP_SQL).await?;
        let (start, segment_size) = row.parse("start").zip(row.parse("bytes_per_wal_segment")).ok_or_else(missing_lsn_error)?;
        let checksummed_pages = row.parse("blocks_per_segment").filter(|_| row.flag("has_checksums"));
        Ok(Self { server, session, start, segment_size, checksummed_pages, version_dir: row.text("version_dir").to_owned() })
    }

    /// The position up to which the WAL in `pg_wal` is completely written.
    pub async fn written(&self) -> Result<WalPosition, EngineError> {
        self.position(None).await
    }

    /// Lets the server recycle the WAL before `lsn`. Fails if the backup's session has ended.
    pub async fn release(&mut self, lsn: Lsn) -> Result<(), EngineError> {
        self.session.set_call(Call::new(ACTION, SHORT_TIMEOUT));
        // Recreate the slot if it is gone: a recovery conflict may cancel this statement, and every error drops a temporary slot.
        let sql = format!(
            "{CREATE_SLOT} WHERE NOT EXISTS (SELECT {FROM_SLOT}); \
             SELECT pg_replication_slot_advance(slot_name, '{lsn}') {FROM_SLOT} AND restart_lsn < '{lsn}'"
        );
        self.session.run(&sql).await.or_else(|error| if error.sqlstate() == Some("40001") { Ok(()) } else { Err(error) })
    }

    /// Ends backup mode, and returns the end of the backup and its `backup_label`. Fails if the server was promoted meanwhile.
    pub async fn stop(&mut self) -> Result<(WalPosition, String), EngineError> {
        self.session.set_call(Call::new(ACTION, SHORT_TIMEOUT));
        let row = self.session.row("SELECT lsn, labelfile FROM pg_backup_stop(false)").await?;
        let end = self.position(Some(row.parse("lsn").ok_or_else(missing_lsn_error)?)).await?;
        Ok((end, row.text("labelfile").to_owned()))
    }

    async fn position(&self, stop: Option<Lsn>) -> Result<WalPosition, EngineError> {
        let call = Call::new(ACTION, SHORT_TIMEOUT);
        retry_on_conflict(|| async {
            let mut session = self.server.control.lock(call).await?;
            let progress = wal::progress(&mut session).await?;
            match stop {
                // On a replica, use the replayed position if later: the stop LSN is its minimum recovery point, which may lie far
                // behind.
                _ if progress.in_recovery => {
                    Ok(wal::locate(&mut session, progress.replayed.max(stop).ok_or_else(missing_lsn_error)?).await?.0)
                }
                Some(stop) => wal::position_on_primary(&mut session, stop).await,
                None => wal::reported_position(&mut session, &progress).await,
            }
        })
        .await
    }
}

fn missing_lsn_error() -> EngineError {
    EngineError::new(ACTION, Fault::Server, "the server reported no WAL position")
}
