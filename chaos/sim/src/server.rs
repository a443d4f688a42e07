//! A fake database server: durable data, and a process that may or may not run.
//!
//! ```text
//!   client ─► append ─► [ history ] ─► waits for k acknowledgements ─► acknowledged
//!                           │ batches, one in flight per connection
//!                           ▼
//!                       replica: append, and acknowledge if configured to
//! ```

use std::collections::{BTreeMap, BTreeSet};

use regent_core::member::AttachedReplica;
use regent_core::position::{GtidSet, MariadbGtids};
use regent_core::{EngineKind, Epoch, MemberId, Position};

use crate::clock::Micros;

/// Unique within a run.
pub type WriteId = u32;

/// One transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    pub id: WriteId,
    /// The server that executed it first.
    pub origin: u32,
    /// The GTID sequence number: per server on MySQL, per domain on MariaDB.
    pub sequence: u64,
}

/// The data that survive a process exit.
#[derive(Clone, Debug)]
pub struct Data {
    /// Whether the data directory has been initialised or cloned.
    pub initialised: bool,
    /// Executed and received writes, in order.
    pub history: Vec<Write>,
    /// The length of the prefix of `history` that is on disk. The rest is only in memory.
    pub synced_len: usize,
    /// The IDs in `history`.
    pub write_ids: BTreeSet<WriteId>,
    /// The GTIDs of `history`.
    pub position: Position,
    /// The replicas whose accounts are locked on this server.
    pub locked_replicas: BTreeSet<usize>,
    /// The node that it last replicated from.
    pub upstream: Option<usize>,
    /// The started server refuses connections until it has replicated from a primary, or is told to end recovery.
    pub needs_recovery: bool,
    /// The generation of the data. Each in-place restore begins a new one.
    pub incarnation: u64,
}

/// A running server.
#[derive(Clone, Debug)]
pub struct Process {
    /// Unique in a run.
    pub pid: u64,
    /// The epoch in which the server is writable, or `None` if it is read-only.
    pub writable_epoch: Option<Epoch>,
    /// The newest epoch in which it was writable.
    pub epoch: Epoch,
    /// How many acknowledgements commits wait for.
    pub required_acks: u32,
    /// Commits that wait for acknowledgements, oldest first.
    pub waiting_commits: Vec<WaitingCommit>,
    /// The replication stream from a primary.
    pub receiver: Option<Receiver>,
    /// The replication streams to replicas, by node.
    pub senders: BTreeMap<usize, Sender>,
    pub admits_clients: bool,
    /// The process does nothing until then.
    pub hung_until: Micros,
    /// Stopped by its supervisor.
    pub suspended: bool,
}

#[derive(Clone, Debug)]
pub struct WaitingCommit {
    pub id: WriteId,
    /// The index in the history.
    pub index: usize,
    /// Whether a client sent the write. `false` for the test write with which the agent verifies that replicas acknowledge.
    pub from_client: bool,
    pub acked_by: BTreeSet<usize>,
}

/// A replica's side of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Receiver {
    pub upstream: usize,
    pub acknowledges: bool,
    /// Whether received writes stay in memory without an fsync.
    pub skips_fsync: bool,
    /// The connection ID, while connected.
    pub connection: Option<u64>,
    /// When it last heard from the upstream.
    pub heard_at: Micros,
}

/// A primary's side of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Sender {
    pub connection: u64,
    pub acknowledges: bool,
    /// The length of the history prefix that was sent.
    pub sent_len: usize,
    pub batch_in_flight: bool,
}

#[derive(Clone, Debug)]
pub struct Server {
    /// The server's identity in its GTIDs.
    pub origin: u32,
    pub engine: EngineKind,
    pub data: Data,
    /// The process, if it runs.
    pub process: Option<Process>,
}

impl Process {
    pub(crate) fn is_running(&self, now: Micros) -> bool {
        self.hung_until <= now && !self.suspended
    }
}

impl Server {
    /// A stopped server without data.
    #[must_use]
    pub fn new(engine: EngineKind, origin: u32) -> Self {
        let data = Data {
            initialised: false,
            history: Vec::new(),
            synced_len: 0,
            write_ids: BTreeSet::new(),
            position: Position::empty(engine),
            locked_replicas: BTreeSet::new(),
            upstream: None,
            needs_recovery: false,
            incarnation: 0,
        };
        Self { origin, engine, data, process: None }
    }

    /// The server ID on MariaDB, or the server UUID on MySQL.
    #[must_use]
    pub fn origin_text(&self) -> String {
        match self.engine {
            EngineKind::Mariadb => self.origin.to_string(),
            _ => uuid(self.origin),
        }
    }

    /// Whether the server is running, is not hung and accepts the agent's connections.
    #[must_use]
    pub fn responds(&self, now: Micros) -> bool {
        !self.data.needs_recovery && self.process.as_ref().is_some_and(|process| process.is_running(now))
    }

    /// Executes a local write, and returns its index in the history.
    pub fn execute(&mut self, id: WriteId) -> usize {
        let next = match self.engine {
            EngineKind::Mariadb => self.data.history.iter().map(|write| write.sequence).max().unwrap_or(0) + 1,
            _ => self.data.history.iter().filter(|write| write.origin == self.origin).count() as u64 + 1,
        };
        self.append(Write { id, origin: self.origin, sequence: next });
        self.data.synced_len = self.data.history.len();
        self.data.history.len() - 1
    }

    /// Appends a local or replicated write, unless the server already has it.
    pub fn append(&mut self, write: Write) {
        if self.data.write_ids.insert(write.id) {
            self.data.history.push(write);
            add_gtid(&mut self.data.position, write);
        }
    }

    /// Drops the newest `lost` writes.
    pub fn truncate(&mut self, lost: usize) {
        let keep = self.data.history.len().saturating_sub(lost);
        self.data.history.truncate(keep);
        self.data.synced_len = self.data.synced_len.min(keep);
        self.data.write_ids = self.data.history.iter().map(|write| write.id).collect();
        self.data.position = Position::empty(self.engine);
        for write in self.data.history.clone() {
            add_gtid(&mut self.data.position, write);
        }
    }

    /// The attached replicas, as a primary reports them.
    #[must_use]
    pub fn attached_replicas(&self) -> Vec<AttachedReplica> {
        let Some(process) = &self.process else { return Vec::new() };
        let replica = |(id, sender): (&usize, &Sender)| AttachedReplica {
            member: MemberId(*id as u64 + 1),
            acknowledges: sender.acknowledges,
            streaming: true,
            seeks: false,
        };
        process.senders.iter().map(replica).collect()
    }
}

fn uuid(origin: u32) -> String {
    format!("{origin:08x}-0000-4000-8000-000000000000")
}

fn add_gtid(position: &mut Position, write: Write) {
    match position {
        Position::Mysql(set) => GtidSet::insert(set, &uuid(write.origin), write.sequence, write.sequence),
        Position::Mariadb(gtids) => MariadbGtids::insert(gtids, 0, write.origin, write.sequence),
        Position::Postgres(_) => {}
    }
}
