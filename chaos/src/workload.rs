//! Clients that write without pause and note what they were told.
//!
//! ```text
//!   writer 1 ─┐ every `spacing`, whether or not the last one was answered
//!   writer 2 ─┼──► router of m1 | m2 | m3 (next one on error) ──► primary       one connection, one statement, one commit
//!      …     ─┘
//!   observer ────► each database directly: "are you writable?"                 its finding is an observation, no verdict
//! ```
//!
//! The load is open-loop: a write that is not answered within [`Load::patience`] is left to a task of its own, and the
//! writer goes on with a fresh connection, so that one stuck server does not hide the recovery of another.

mod notices;
mod observer;
mod session;
mod targets;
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
pub use targets::{Identity, Target, Targets, address_number};
pub use verify::{FIRST_TABLE, Verified, check_after_timeout, clear_table, lost_between, prepare_table, verify};

use crate::record::Record;
use writer::Writer;

/// What writers may take beyond their own deadlines on a loaded machine: only ends a hang.
const SLACK: Duration = Duration::from_secs(60);

/// Writers from this number on are no measure of a gap: they stand in each other's way.
pub const CLIENTS: u32 = 1000;

/// How hard and how patiently to write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Load {
    /// How many writers.
    pub writers: u32,
    /// The number of the first one.
    pub first: u32,
    /// Time between two writes of one writer; zero: the next one as soon as the last one was answered.
    pub spacing: Duration,
    /// After this the writer leaves the statement alone and goes on with another connection.
    pub patience: Duration,
    /// After this the statement's outcome is unknown and its connection is dropped.
    pub deadline: Duration,
    /// For a connection, its login and its first question.
    pub connect: Duration,
}

/// Running writers.
pub struct Workload {
    stop: CancellationToken,
    writers: JoinSet<()>,
    longest: Duration,
}

// === impl Load ===

impl Load {
    /// One writer each 2 ms: for gaps.
    #[must_use]
    pub fn light() -> Self {
        Self {
            writers: 1,
            first: 0,
            spacing: Duration::from_millis(2),
            patience: Duration::from_millis(100),
            deadline: Duration::from_secs(3),
            connect: Duration::from_millis(400),
        }
    }

    /// So many clients without pause, beside the writer that measures.
    #[must_use]
    pub fn clients(writers: u32) -> Self {
        Self { writers, first: CLIENTS, ..Self::saturated() }
    }

    /// The same with so many `rows` in a second, of all writers together; 0 changes nothing.
    #[must_use]
    pub fn at_most(self, rows: u32) -> Self {
        Self { spacing: Duration::from_secs(self.writers.into()).checked_div(rows).unwrap_or(self.spacing), ..self }
    }

    /// The same beside so many `clients`, whose logins and commits its own stand in line with: whoever gave up sooner would come again, and
    /// make the line longer.
    #[must_use]
    pub fn among(self, clients: u32) -> Self {
        let turn = Duration::from_millis(25) * clients;
        Self { connect: self.connect + turn, patience: self.patience + turn / 4, ..self }
    }

    /// Eight writers without pause.
    #[must_use]
    pub fn saturated() -> Self {
        // Logins compete for the processors. Writers that give up early only make each other late, again and again.
        Self {
            writers: 8,
            spacing: Duration::ZERO,
            patience: Duration::from_millis(500),
            connect: Duration::from_secs(3),
            ..Self::light()
        }
    }
}

impl Default for Load {
    fn default() -> Self {
        Self::light()
    }
}

// === impl Workload ===

impl Workload {
    /// Starts the writers. The table must be there: [`prepare_table`].
    ///
    /// # Errors
    /// With PostgreSQL, if nobody listens for cancelled waits: the record would call writes acknowledged that no replica has.
    pub fn start(targets: &Arc<Targets>, record: &Arc<Record>, load: Load) -> Result<Self> {
        if targets.engine == EngineKind::Postgres && !CancelledWaits::installed() {
            bail!("the log subscriber lacks the `CancelledWaits` layer: cancelled waits would pass for acknowledgements");
        }
        let stop = CancellationToken::new();
        let mut writers = JoinSet::new();
        for number in load.first..load.first + load.writers {
            let writer = Writer::new(number, Arc::clone(targets), Arc::clone(record), load, stop.clone());
            writers.spawn(writer.run());
        }
        Ok(Self { stop, writers, longest: load.deadline + load.patience + load.connect + SLACK })
    }

    /// Stops the writers and waits until every write has ended one way or another.
    ///
    /// # Errors
    /// If a writer failed, or did not end within its own deadlines.
    pub async fn stop(mut self) -> Result<()> {
        self.stop.cancel();
        let all = async {
            while let Some(ended) = self.writers.join_next().await {
                ended.context("a writer failed")?;
            }
            Ok(())
        };
        timeout(self.longest, all).await.context("writers did not end within their deadlines")?
    }
}
