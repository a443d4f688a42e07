//! A temporary server that only this process can reach. It prepares a base backup, or replays archived WAL or binlog.
//!
//! ```text
//!   base      copy ─► start ─► detach ─► read_all ─► stop ─► (stored) ─► start ─► try_out ─► stop
//!   restore   [ base, log ] ─► start with `replay` ─► begin ─► replayed, again and again ─► finish ─► stop
//! ```
//!
//! The log is already cut at the recovery target, so a replay applies all of it. The caller checks success by position, because a
//! server cannot report transactions that it was never given.

use std::time::Duration;

use async_trait::async_trait;
use regent_core::Position;
use regent_supervisor::protocol::Start;

use crate::error::EngineError;
use crate::host::Host;
use crate::types::Donor;

/// PostgreSQL: the directory inside a copy into which [`TemporaryOps::copy`] writes its tablespaces.
pub const COPIED_TABLESPACES: &str = "regent_tablespaces.new";

/// How far a replay is.
#[derive(Clone, Debug, PartialEq)]
pub struct Replayed {
    /// What the server holds by now.
    pub position: Position,
    /// The server finds nothing more in the log, and applies nothing. For a moment it may look so between two files.
    pub is_over: bool,
    /// A number that grows with what it reads and writes, within one long statement, too. 0 where the position does so.
    pub work: u64,
}

/// What [`TemporaryOps::hand_over`] does to restored data.
#[derive(Clone, Debug, Default)]
pub struct Handover {
    /// Disable all scheduled events.
    pub hold_events: bool,
    /// The last status that the replayed log gave each scheduled event, by database and name in lower case.
    pub is_event_disabled: std::collections::BTreeMap<(String, String), bool>,
    /// [`TemporaryOps::invalid_databases`] of the base backup; `None` if unknown.
    pub invalid_in_base: Option<Vec<u32>>,
}

/// What is asked of a private server, beside what [`crate::traits`] has.
#[async_trait]
pub trait TemporaryOps: Send + Sync {
    /// As [`crate::traits::Reclone::reclone`], and nothing on the donor waits for the copy afterwards: it will never follow.
    ///
    /// # Errors
    /// As there.
    async fn copy(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError>;

    /// Forgets whom the donor followed, without a trace in the history.
    ///
    /// # Errors
    /// The server did not take it.
    async fn detach(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// Reads every table to its end, so that what the disk spoilt is found: how many. Writes nothing.
    ///
    /// # Errors
    /// A table cannot be read: it is named.
    async fn read_all(&self, deadline: Duration) -> Result<u64, EngineError>;

    /// Becomes a primary, makes a table, writes, reads what it wrote, and drops it. The copy has left its history then.
    ///
    /// # Errors
    /// Any of it failed.
    async fn try_out(&self, deadline: Duration) -> Result<(), EngineError>;

    /// Makes a streamed backup in the data directory ready for its first start.
    ///
    /// # Errors
    /// The backup is incomplete or damaged.
    async fn prepare_streamed(&self, _host: &dyn Host) -> Result<(), EngineError> {
        Ok(())
    }

    /// Brings files of restored data to where the settings of this server want them; `only_look`: tells whether that can be done.
    ///
    /// # Errors
    /// A directory is missing, holds another server's files, or has no room.
    async fn place(&self, _host: &dyn Host, _only_look: bool) -> Result<(), EngineError> {
        Ok(())
    }

    /// Has `start` replay the log that lies beside the data, which holds `all`.
    fn replay(&self, start: Start, all: &Position) -> Start;

    /// Begins the replay on a server that was started so, where the start does not do it; may return when all is applied.
    ///
    /// # Errors
    /// The server does not take the log.
    async fn begin(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    /// How far it is.
    ///
    /// # Errors
    /// [`crate::Fault::Refused`]: the server must be started again, with what it has said that it needs. Any other: it cannot go on.
    async fn replayed(&self, host: &dyn Host, deadline: Duration) -> Result<Replayed, EngineError>;

    /// Ends the replay of a log that held `all`, and what is left of an older life: whom the server followed, what it kept for whom, what
    /// its archive had. What it writes from now on cannot be taken for anything that was ever archived.
    ///
    /// # Errors
    /// Something is left.
    async fn finish(&self, host: &dyn Host, all: &Position, deadline: Duration) -> Result<(), EngineError>;

    /// PostgreSQL: OIDs of the databases that an unfinished `DROP DATABASE` has made invalid.
    ///
    /// # Errors
    /// The server does not answer.
    async fn invalid_databases(&self, _deadline: Duration) -> Result<Vec<u32>, EngineError> {
        Ok(Vec::new())
    }

    /// The last step of a restore. Returns what the operator must know about the data: what acts by itself, holds locks, or is empty.
    ///
    /// # Errors
    /// The server does not answer.
    async fn hand_over(&self, _handover: &Handover, _deadline: Duration) -> Result<Vec<String>, EngineError> {
        Err(EngineError::unsupported("finish the restore"))
    }
}
