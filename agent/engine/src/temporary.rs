//! A temporary server that only this process can reach. It prepares a base backup, or replays archived WAL or binlog.
//!
//! ```text
//!   base backup   copy_for_backup ─► start ─► detach ─► scan_all_tables ─► stop ─► (upload) ─► start ─► smoke_test ─► stop
//!   restore       [ base backup, log ] ─► configure_replay ─► start ─► begin ─► poll replay_progress ─► finish_replay ─► stop
//! ```
//!
//! The WAL or binlog is already truncated at the recovery target, so a replay applies all of it. A restore must check the
//! position that the replay reached, because a server cannot report transactions that it was never given.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::Position;
use regent_supervisor::protocol::Start;

pub use crate::compat::names::temporary::*;
use crate::error::EngineError;
use crate::host::Host;
use crate::types::Donor;

/// PostgreSQL: the directory inside a copy into which [`TemporaryOps::copy_for_backup`] writes its tablespaces.
pub const COPIED_TABLESPACES: &str = "regent_tablespaces.new";

#[derive(Clone, Debug, PartialEq)]
pub struct ReplayProgress {
    pub position: Position,
    /// The server is idle at the end of the WAL or binlog. May briefly be true between two files.
    pub is_over: bool,
    /// An activity counter that grows with reads and writes, even within one long statement. 0 if `position` already shows such
    /// progress.
    pub work: u64,
}

/// What [`TemporaryOps::hand_over`] does to restored data.
#[derive(Clone, Debug, Default)]
pub struct Handover {
    /// Disable all scheduled events and `pg_cron` jobs.
    pub hold_events: bool,
    /// Whether the replayed binlog left each scheduled event disabled, by database and name in lower case.
    pub is_event_disabled: std::collections::BTreeMap<(String, String), bool>,
    /// [`TemporaryOps::invalid_databases`] of the base backup; `None` if unknown.
    pub invalid_in_base: Option<Vec<u32>>,
}

/// Operations on a temporary server, in addition to [`crate::traits`].
#[regent_compat::released_names]
#[async_trait]
pub trait TemporaryOps: Send + Sync {
    /// Like [`crate::traits::Reclone::reclone`], but the donor retains no WAL or binlog for the copy, which will never replicate.
    #[released_as(copy)]
    async fn copy_for_backup(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError>;

    /// Removes the replication settings that the copy inherited from the donor, without logging a transaction.
    async fn detach(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Scans every table to detect corruption, and returns the number of tables. Writes nothing.
    ///
    /// # Errors
    /// The error names the unreadable table.
    #[released_as(read_all)]
    async fn scan_all_tables(&self, deadline: Duration) -> Result<u64, EngineError>;

    /// Smoke test: promotes the server, then creates, writes, reads and drops a table. The copy has diverged afterwards.
    #[released_as(try_out)]
    async fn smoke_test(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Makes a streamed backup in the data directory ready for its first start.
    ///
    /// # Errors
    /// The backup is incomplete or damaged.
    async fn prepare_streamed(&self, _host: &dyn Host) -> Result<(), EngineError> {
        Ok(())
    }

    /// Moves restored files to the directories that this server is configured with. A dry run only checks that it can.
    ///
    /// # Errors
    /// A directory is missing, holds another server's files, or lacks free space.
    async fn place(&self, _host: &dyn Host, _dry_run: bool) -> Result<(), EngineError> {
        Ok(())
    }

    /// Extends the start request so that the server replays the WAL or binlog stored with the restored data. That log ends at
    /// `end`.
    #[released_as(replay)]
    fn configure_replay(&self, start: Start, end: &Position) -> Start;

    /// Starts the replay, if starting the server has not already done so. May block until everything is applied.
    async fn begin(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Reads the progress of the replay.
    ///
    /// # Errors
    /// [`crate::Fault::Refused`]: the server has reported that it needs other settings, so restart it with those. Any other error
    /// is fatal.
    #[released_as(replayed)]
    async fn replay_progress(&self, host: &dyn Host, deadline: Duration) -> Result<ReplayProgress, EngineError>;

    /// Counts the transaction that has stopped the replay as applied. [`TemporaryOps::begin`] then continues after it.
    async fn skip_transaction(&self, _gtid: &str, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("skip a transaction"))
    }

    /// The databases and names of the users' MEMORY tables, whose rows no base backup has.
    async fn memory_tables(&self, _deadline: Duration) -> Result<Vec<(String, String)>, EngineError> {
        Ok(Vec::new())
    }

    /// Makes a stopped replay ignore missing and duplicate rows from now on, in all tables. [`TemporaryOps::begin`] then repeats the
    /// failed transaction.
    async fn ignore_row_conflicts(&self, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("ignore missing rows"))
    }

    /// Ends the replay of the log up to `end`, and clears the replication source, log retention and archive status from before
    /// the restore. Later writes cannot be confused with anything archived before.
    #[released_as(finish)]
    async fn finish_replay(&self, host: &dyn Host, end: &Position, deadline: Duration) -> Result<(), EngineError>;

    /// PostgreSQL: OIDs of the databases that an unfinished `DROP DATABASE` has made invalid.
    async fn invalid_databases(&self, _deadline: Duration) -> Result<Vec<u32>, EngineError> {
        Ok(Vec::new())
    }

    /// The last step of a restore. Returns warnings for the operator about objects that run automatically, hold locks or are empty.
    async fn hand_over(&self, _handover: &Handover, _deadline: Duration) -> Result<Vec<String>, EngineError> {
        Err(EngineError::unsupported("finish the restore"))
    }
}
