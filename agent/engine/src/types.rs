//! Argument and result types of the engine traits.

pub use crate::compat::names::types::*;
use regent_core::message::Ineligible;
use regent_core::{MemberId, Position};
use tokio_util::sync::CancellationToken;

use crate::error::{EngineError, Fault};

/// A snapshot of the server's state.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    /// Whether the server reports that it accepts client writes (`read_only=OFF` and so on; not in recovery).
    pub writable: bool,
    /// The received or executed position, whichever is further.
    pub position: Position,
    /// The origin in this server's GTIDs: server UUID (MySQL), server ID (MariaDB), empty (PostgreSQL).
    pub origin: String,
    /// PostgreSQL's system identifier. Empty for other engines.
    pub system_id: String,
    /// Version, as the server prints it.
    pub version: String,
    /// `None` if no replication source is configured.
    pub receiver: Option<ReceiverStatus>,
    /// Whether clients are admitted.
    pub open: bool,
    /// Commits that wait for replicas now (MySQL family: 1 stands for "some").
    pub waiting_commits: u64,
    /// The position that replicas have acknowledged, which may lag the primary's (PostgreSQL). Empty for other engines.
    pub acknowledged: String,
}

/// The state of a replica's replication stream.
#[derive(Clone, Debug, PartialEq)]
pub struct ReceiverStatus {
    pub connected: bool,
    /// Whether the receiver has stopped and will not reconnect (MySQL family).
    pub stopped: bool,
    /// Whether acknowledgements are configured and in effect.
    pub acknowledges: bool,
    /// Time since the last transaction or heartbeat arrived.
    pub silent_ms: u64,
    /// Whether a transaction is partly received (MySQL family: a replica acknowledges only complete transactions).
    pub receives: bool,
    /// Age of the newest transaction that was applied, ms; 0 when all is applied.
    pub lag_ms: u64,
    /// Transactions received but not applied (MySQL family). `None` if the user has configured delayed replication.
    pub unapplied: Option<u64>,
    /// Bytes of relay log or WAL received but not applied. `None` if not measured.
    pub unapplied_bytes: Option<u64>,
    /// The error that stopped replication, or empty.
    pub error: String,
    /// Whether the error means that the histories have diverged, which requires a reclone.
    pub diverged: bool,
}

/// The state of a replica that has stopped receiving for a failover.
#[derive(Clone, Debug, PartialEq)]
pub struct FrozenState {
    /// The final position: received or executed, whichever is further.
    pub position: Position,
    /// See [`Status::origin`].
    pub origin: String,
    /// Why the server cannot be promoted. `None` if it can.
    pub unfit: Option<Ineligible>,
}

/// The replication source, and how to replicate from it.
#[derive(Clone, Debug)]
pub struct Upstream {
    pub member: MemberId,
    /// A member address, never a Kubernetes Service.
    pub host: String,
    pub port: u16,
    /// Whether this member may acknowledge commits: only while it is in the sync set (the synchronous replicas).
    pub acknowledges: bool,
    /// Whether the relay log may be synced only periodically (MySQL, MariaDB).
    pub unsynced: bool,
    /// All database members of the cluster, for the [`SyncRule`] that a promotion enforces.
    pub members: Vec<MemberId>,
    /// How many acknowledgements commits wait for, should this server be promoted.
    pub required_acks: u32,
    /// The primary's position, if known. The histories are compared before the receiver starts.
    pub primary_position: Option<Position>,
    /// The interval of the primary's replication heartbeats.
    pub heartbeat_ms: u64,
    /// Cancelled when a newer command for the server is queued. That ends waits for the stream, but never interrupts a statement.
    pub superseded: CancellationToken,
}

impl Upstream {
    /// Makes a wait for the replica's backlog time out at once if a newer command arrives. Otherwise the agent would have to
    /// interrupt `follow`, and then kill the server because the outcome is unknown.
    pub(crate) async fn unless_superseded<T>(
        &self,
        wait: impl Future<Output = Result<T, EngineError>>,
    ) -> Result<T, EngineError> {
        let result = self.superseded.run_until_cancelled(Box::pin(wait)).await;
        result.unwrap_or_else(|| {
            Err(EngineError::new("follow", Fault::Timeout, "interrupted by the next operation on this server"))
        })
    }
}

/// What commits wait for on a primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncRule {
    /// 0 means that commits do not wait.
    pub required_acks: u32,
    /// The other database members. PostgreSQL lists them all as standbys, but only the synchronous replicas connect under the
    /// listed `application_name`.
    pub others: Vec<MemberId>,
}

/// A connected replica, as the primary sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct Attached {
    pub member: MemberId,
    /// Whether the replica can acknowledge commits.
    pub acknowledges: bool,
    /// Whether the replica has caught up with the stream. False for a clone in progress.
    pub streaming: bool,
    /// Whether the primary may still be scanning its binlog for the replica's position. This is uncertain, because MySQL reports
    /// the same thread state for scanning and for sending.
    pub seeks: bool,
}

/// A statement or table lock for which a demotion would wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writer {
    /// An identifier that stays the same for as long as this statement or lock lasts.
    pub key: String,
    /// Whether this is a table lock, or a statement that has run for at least a second.
    pub is_lasting: bool,
    /// Shown to operators. It never contains statement text, which may hold users' data.
    pub description: String,
}

/// How a demotion ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Demoted {
    /// The server is fenced in place, at this final position.
    Fenced(Position),
    /// The server must be stopped now. It refuses new clients, but is still writable.
    StopIt,
}

/// The source of a clone.
#[derive(Clone, Debug, PartialEq)]
pub struct Donor {
    pub member: MemberId,
    pub host: String,
    pub port: u16,
    /// The data size, if known, for the free space check and progress reports.
    pub bytes: Option<u64>,
    /// Whether the donor may retain WAL for the clone in a replication slot, which the donor's agent drops later. False in a
    /// standby cluster.
    pub keeps_log: bool,
    /// The FIFO with the streamed clone, if the engine has a [`crate::traits::Reclone::clone_donor_job`] job.
    pub stream: Option<std::path::PathBuf>,
}

impl Status {
    /// The [`Position::amount`] that a replica has applied; `None` if it does not replicate, or is delayed on purpose.
    #[must_use]
    pub fn applied(&self) -> Option<u64> {
        let receiver = self.receiver.as_ref()?;
        Some(self.position.amount().saturating_sub(receiver.unapplied.or(receiver.unapplied_bytes)?))
    }
}

impl Upstream {
    /// The number of events between syncs of the relay log (MySQL, MariaDB): the server's default, or 1.
    #[must_use]
    pub fn sync_relay_log(&self) -> u64 {
        if self.unsynced { 10_000 } else { 1 }
    }
}

impl SyncRule {
    /// Commits wait for no replica.
    #[must_use]
    pub fn none() -> Self {
        Self { required_acks: 0, others: Vec::new() }
    }
}
