//! Clients that write continuously and record the outcome of each write.
//!
//! ```text
//!   writer 1 ─┐ every `write_interval`, whether or not the last write was answered
//!   writer 2 ─┼──► router of m1 | m2 | m3 (next one on error) ──► primary       one connection, one statement, one commit
//!      …     ─┘
//!   observer ────► each database directly: "are you writable?"                 informational, never fails a run
//! ```
//!
//! The load is open-loop. A write with no reply within [`Load::detach_after`] moves to a background task, and the writer
//! continues on a new connection, so that one stuck server does not hide the recovery of another.

mod notices;
mod observer;
mod session;
mod targets;
mod values;
mod verify;
mod writer;

use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use regent_core::EngineKind;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

pub use notices::{CancelledWaits, install_logging};
pub use observer::{BothWritable, Observer};
pub use session::{Session, SessionError, TABLE, server_version};
pub use targets::{IdentifyBy, Target, Targets, server_id_from_ip};
pub(crate) use values::Values;
pub use verify::{MemberRows, TABLE_TIMEOUT, check_after_timeout, clear_table, lost_between, prepare_table, verify};

use crate::record::WriteLog;
use writer::Writer;

/// Extra time for the writers to stop on a loaded machine, beyond their own timeouts. Only guards against a hang.
const STOP_MARGIN: Duration = Duration::from_secs(60);

/// Writers from this ID on only generate load. They contend with each other, so they are not used to measure downtime.
pub const FIRST_CLIENT_ID: u32 = 1000;

/// The rate and timeouts of a workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    pub writers: u32,
    /// The ID of the first writer.
    pub first_id: u32,
    /// Time between two writes of one writer. Zero sends each write as soon as the previous one returns.
    pub write_interval: Duration,
    /// After this time the statement continues in the background, and the writer uses another connection.
    pub detach_after: Duration,
    /// After this time the statement's outcome counts as unknown, and its connection is dropped.
    pub statement_timeout: Duration,
    /// Covers the connection, the login and the first query.
    pub connect_timeout: Duration,
}

/// Running writers.
pub struct Workload {
    stop: CancellationToken,
    writers: JoinSet<()>,
    stop_timeout: Duration,
}

impl Load {
    /// One writer that writes every 2 ms, to measure downtime.
    #[must_use]
    pub fn light() -> Self {
        Self {
            writers: 1,
            first_id: 0,
            write_interval: Duration::from_millis(2),
            detach_after: Duration::from_millis(100),
            statement_timeout: Duration::from_secs(3),
            connect_timeout: Duration::from_millis(400),
        }
    }

    /// Clients that write continuously, in addition to the one writer that measures downtime.
    #[must_use]
    pub fn clients(writers: u32) -> Self {
        Self { writers, first_id: FIRST_CLIENT_ID, ..Self::saturated() }
    }

    /// Limits all writers together to `rows` per second. 0 changes nothing.
    #[must_use]
    pub fn max_rate(self, rows: u32) -> Self {
        Self { write_interval: Duration::from_secs(self.writers.into()).checked_div(rows).unwrap_or(self.write_interval), ..self }
    }

    /// Extends the timeouts for queueing behind `clients` other clients. A writer that gave up sooner would retry and lengthen
    /// the queue.
    #[must_use]
    pub fn allow_for_contention(self, clients: u32) -> Self {
        let queueing = Duration::from_millis(25) * clients;
        Self { connect_timeout: self.connect_timeout + queueing, detach_after: self.detach_after + queueing / 4, ..self }
    }

    /// Eight writers that write continuously.
    #[must_use]
    pub fn saturated() -> Self {
        // Use longer timeouts than `light`, because concurrent logins compete for CPU. With short timeouts, each writer's retries
        // would keep making the other writers' logins time out.
        Self {
            writers: 8,
            write_interval: Duration::ZERO,
            detach_after: Duration::from_millis(500),
            connect_timeout: Duration::from_secs(3),
            ..Self::light()
        }
    }
}

impl Default for Load {
    fn default() -> Self {
        Self::light()
    }
}

impl Workload {
    /// Starts the writers. Call [`prepare_table`] first.
    ///
    /// # Errors
    /// On PostgreSQL, if the [`CancelledWaits`] layer is missing: writes that no replica has would count as acknowledged.
    pub fn start(targets: &Arc<Targets>, write_log: &Arc<WriteLog>, load: Load) -> Result<Self> {
        if targets.engine == EngineKind::Postgres && !CancelledWaits::installed() {
            bail!("the log subscriber lacks the `CancelledWaits` layer: cancelled waits would pass for acknowledgements");
        }
        let stop = CancellationToken::new();
        let mut writers = JoinSet::new();
        for number in load.first_id..load.first_id + load.writers {
            let writer = Writer::new(number, Arc::clone(targets), Arc::clone(write_log), load, stop.clone());
            writers.spawn(writer.run());
        }
        Ok(Self { stop, writers, stop_timeout: load.statement_timeout + load.detach_after + load.connect_timeout + STOP_MARGIN })
    }

    /// Stops the writers and waits until every write has a recorded outcome.
    ///
    /// # Errors
    /// If a writer failed, or did not end within its own deadlines.
    pub async fn stop(mut self) -> Result<()> {
        self.stop.cancel();
        let all = async {
            while let Some(result) = self.writers.join_next().await {
                result.context("a writer failed")?;
            }
            Ok(())
        };
        timeout(self.stop_timeout, all).await.context("writers did not end within their deadlines")?
    }
}
