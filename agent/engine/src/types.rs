//! Argument and result types of the engine traits.

use regent_core::message::Unfit;
use regent_core::{MemberId, Position};
use tokio_util::sync::CancellationToken;

/// A server at one instant.
#[derive(Clone, Debug, PartialEq)]
pub struct Status {
    /// What the server itself says: a client's write would be taken (`read_only=OFF` and so on; not in recovery).
    pub writable: bool,
    /// Received or executed, whichever is more.
    pub position: Position,
    /// What its transactions carry: server UUID (MySQL), server id (MariaDB), empty (PostgreSQL).
    pub origin: String,
    /// Identity of the database: system identifier (PostgreSQL), empty else.
    pub system_id: String,
    /// Version, as the server prints it.
    pub version: String,
    /// The stream from the primary, where one is configured.
    pub receiver: Option<ReceiverStatus>,
    /// Whether clients are admitted.
    pub open: bool,
    /// Commits that wait for replicas now (MySQL family: 1 stands for "some").
    pub waiting_commits: u64,
    /// How far replicas have acknowledged, where a primary's position runs ahead of them (PostgreSQL); empty elsewhere.
    pub acknowledged: String,
}

/// A replica's stream.
#[derive(Clone, Debug, PartialEq)]
pub struct ReceiverStatus {
    /// Whether it is connected.
    pub connected: bool,
    /// Whether it has ended and does not try to connect again (MySQL family).
    pub stopped: bool,
    /// Whether it could acknowledge, as configured and in force.
    pub acknowledges: bool,
    /// How long ago the last transaction or heartbeat came, ms.
    pub silent_ms: u64,
    /// Whether a transaction is on its way, of which a part has come (MySQL family: a replica acknowledges only whole ones).
    pub receives: bool,
    /// Age of the newest transaction that was applied, ms; 0 when all is applied.
    pub lag_ms: u64,
    /// Transactions that it has received and not applied (MySQL family); `None` where people have it apply late.
    pub unapplied: Option<u64>,
    /// Bytes of relay log or WAL that it has received and not applied; `None` where that was not measured.
    pub unapplied_bytes: Option<u64>,
    /// The error that stopped it; empty else.
    pub error: String,
    /// Whether that error means parted histories (reclone).
    pub diverged: bool,
}

/// What a frozen server holds.
#[derive(Clone, Debug, PartialEq)]
pub struct Held {
    /// Received or executed, whichever is more; nothing more comes.
    pub position: Position,
    /// What its transactions would carry.
    pub origin: String,
    /// Why it cannot be promoted, in words; `None` when it can.
    pub unfit: Option<Unfit>,
}

/// Where to receive from.
#[derive(Clone, Debug)]
pub struct Upstream {
    /// The primary's member.
    pub member: MemberId,
    /// Its server's host: a member address, never a Service.
    pub host: String,
    /// Its server's port.
    pub port: u16,
    /// Whether this member may acknowledge: only while it is in the sync set.
    pub acknowledges: bool,
    /// Whether it may leave what it receives to its kernel, synced now and then (MySQL, MariaDB).
    pub unsynced: bool,
    /// All database members of the cluster, for the rule that a promotion puts in force.
    pub members: Vec<MemberId>,
    /// How many acknowledgements commits wait for, should this server be promoted.
    pub required_acks: u32,
    /// What the primary holds, where it is known: histories are compared before the receiver starts.
    pub primary_position: Option<Position>,
    /// How often the primary should be heard, ms.
    pub heartbeat_ms: u64,
    /// Cancelled when a newer order waits: what only waits to see the stream ends; no statement is left half-way.
    pub superseded: CancellationToken,
}

/// What commits wait for on a primary.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SyncRule {
    /// How many replicas; 0: nobody.
    pub required_acks: u32,
    /// The other database members (PostgreSQL names them; only those in the sync set call themselves so).
    pub others: Vec<MemberId>,
}

/// A replica as the primary sees it.
#[derive(Clone, Debug, PartialEq)]
pub struct Attached {
    /// Which member.
    pub member: MemberId,
    /// Whether it is able to acknowledge.
    pub acknowledges: bool,
    /// Whether it streams (has caught up with the stream; not a copy being made).
    pub streaming: bool,
    /// Whether the server may still read its log up to where the replica is (MySQL, which says the same while it sends).
    pub seeks: bool,
}

/// A statement or table lock for which a demotion would wait.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Writer {
    /// The same for as long as this statement or lock lasts.
    pub key: String,
    /// Whether it is a table lock, or has run for a second.
    pub is_lasting: bool,
    /// For people. It never contains statement text, which may hold users' data.
    pub description: String,
}

/// How a demotion ended.
#[derive(Clone, Debug, PartialEq)]
pub enum Demoted {
    /// Fenced in place; this is final.
    Fenced(Position),
    /// The server must be stopped now. It refuses new clients, but is still writable.
    StopIt,
}

/// Whom to copy from.
#[derive(Clone, Debug, PartialEq)]
pub struct Donor {
    /// Which member.
    pub member: MemberId,
    /// Its server's host.
    pub host: String,
    /// Its server's port.
    pub port: u16,
    /// Size of its data, bytes, where it is known: for the space check and progress.
    pub bytes: Option<u64>,
    /// Whether its agent sees to the log that it keeps for the copy: it does as the primary.
    pub keeps_log: bool,
    /// A FIFO from which its donation is read, where [`crate::traits::Reclone::donation`] says that there is one.
    pub stream: Option<std::path::PathBuf>,
}

// === impl Status ===

impl Status {
    /// The [`Position::amount`] that a replica has applied; `None` if it does not replicate, or is delayed on purpose.
    #[must_use]
    pub fn applied(&self) -> Option<u64> {
        let receiver = self.receiver.as_ref()?;
        Some(self.position.amount().saturating_sub(receiver.unapplied.or(receiver.unapplied_bytes)?))
    }
}

// === impl Upstream ===

impl Upstream {
    /// For MySQL and MariaDB: after how many received events the relay log is synced. Their own default, or each.
    #[must_use]
    pub fn sync_relay_log(&self) -> u64 {
        if self.unsynced { 10_000 } else { 1 }
    }
}

// === impl SyncRule ===

impl SyncRule {
    /// Commits wait for nobody.
    #[must_use]
    pub fn none() -> Self {
        Self { required_acks: 0, others: Vec::new() }
    }
}
