//! A fake database server: durable data, and a process that may or may not run.
//!
//! ```text
//!   client ─► append ─► [ history ] ─► waits for k acknowledgements ─► acknowledged
//!                           │ batches, one in flight per connection
//!                           ▼
//!                       replica: append, acknowledge if it is set up to
//! ```

use std::collections::{BTreeMap, BTreeSet};

use regent_core::member::AttachedReplica;
use regent_core::position::{GtidSet, MariadbGtids};
use regent_core::{EngineKind, Epoch, MemberId, Position};

use crate::clock::Micros;

/// Number of a write; unique in a run.
pub type WriteId = u32;

/// One transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Write {
    /// Which.
    pub id: WriteId,
    /// The server that executed it first.
    pub origin: u32,
    /// Its number among that server's (MySQL), or in the domain (MariaDB).
    pub sequence: u64,
}

/// What survives the process.
#[derive(Clone, Debug)]
pub struct Data {
    /// Initialised or copied.
    pub initialised: bool,
    /// Executed or received, in order.
    pub history: Vec<Write>,
    /// So many of these are on disk: the rest is in the machine's memory.
    pub synced: usize,
    /// The same, as a set.
    pub held: BTreeSet<WriteId>,
    /// The same, as the server tells it.
    pub position: Position,
    /// Whose accounts are locked here.
    pub locked: BTreeSet<usize>,
    /// From whom it received last.
    pub upstream: Option<usize>,
    /// A start lets nobody in before it has received, or ended its recovery alone.
    pub closed: bool,
    /// The data incarnation. Each restore in place begins a new one.
    pub life: u64,
}

/// A running server.
#[derive(Clone, Debug)]
pub struct Process {
    /// Unique in a run.
    pub pid: u64,
    /// The epoch in which it was made writable, while it is.
    pub writable: Option<Epoch>,
    /// The newest epoch in which it was writable.
    pub epoch: Epoch,
    /// How many acknowledgements commits wait for.
    pub rule: u32,
    /// Commits that wait, oldest first.
    pub waiting: Vec<Waiting>,
    /// Its stream from a primary.
    pub receiver: Option<Receiver>,
    /// Its streams to replicas.
    pub attached: BTreeMap<usize, Attached>,
    /// Whether clients are admitted.
    pub open: bool,
    /// Does nothing until then.
    pub hung_until: Micros,
    /// Stopped by its supervisor.
    pub suspended: bool,
}

/// A commit that waits.
#[derive(Clone, Debug)]
pub struct Waiting {
    /// Which write.
    pub id: WriteId,
    /// Its place in the history.
    pub index: usize,
    /// A client's, not a marker.
    pub client: bool,
    /// Who has acknowledged.
    pub by: BTreeSet<usize>,
}

/// A replica's side of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Receiver {
    /// From whom.
    pub upstream: usize,
    /// Whether it acknowledges.
    pub acknowledges: bool,
    /// Whether it leaves what it receives to the machine's memory.
    pub unsynced: bool,
    /// The connection, while there is one.
    pub connection: Option<u64>,
    /// When it last heard something.
    pub heard: Micros,
}

/// A primary's side of a stream.
#[derive(Clone, Copy, Debug)]
pub struct Attached {
    /// The connection.
    pub connection: u64,
    /// Whether the replica acknowledges.
    pub acknowledges: bool,
    /// Sent up to here.
    pub sent: usize,
    /// A batch is under way.
    pub busy: bool,
}

/// One member's server.
#[derive(Clone, Debug)]
pub struct Server {
    /// What its GTIDs carry.
    pub origin: u32,
    /// Which database it is.
    pub engine: EngineKind,
    /// What survives.
    pub data: Data,
    /// The process, if it runs.
    pub process: Option<Process>,
}

// === impl Process ===

impl Process {
    pub(crate) fn runs(&self, now: Micros) -> bool {
        self.hung_until <= now && !self.suspended
    }
}

// === impl Server ===

impl Server {
    /// An empty one, not running.
    #[must_use]
    pub fn new(engine: EngineKind, origin: u32) -> Self {
        let data = Data {
            initialised: false,
            history: Vec::new(),
            synced: 0,
            held: BTreeSet::new(),
            position: Position::empty(engine),
            locked: BTreeSet::new(),
            upstream: None,
            closed: false,
            life: 0,
        };
        Self { origin, engine, data, process: None }
    }

    /// What its transactions carry, as the engine tells it.
    #[must_use]
    pub fn origin_text(&self) -> String {
        match self.engine {
            EngineKind::Mariadb => self.origin.to_string(),
            _ => uuid(self.origin),
        }
    }

    /// Whether it runs, is not hung and lets the agent in.
    #[must_use]
    pub fn answers(&self, now: Micros) -> bool {
        !self.data.closed && self.process.as_ref().is_some_and(|process| process.runs(now))
    }

    /// Executes a write of its own.
    pub fn execute(&mut self, id: WriteId) -> usize {
        let next = match self.engine {
            EngineKind::Mariadb => self.data.history.iter().map(|write| write.sequence).max().unwrap_or(0) + 1,
            _ => self.data.history.iter().filter(|write| write.origin == self.origin).count() as u64 + 1,
        };
        self.append(Write { id, origin: self.origin, sequence: next });
        self.data.synced = self.data.history.len();
        self.data.history.len() - 1
    }

    /// Takes a write, of its own or received; one that it holds is skipped.
    pub fn append(&mut self, write: Write) {
        if self.data.held.insert(write.id) {
            self.data.history.push(write);
            note(&mut self.data.position, write);
        }
    }

    /// Loses the newest writes.
    pub fn truncate(&mut self, lost: usize) {
        let keep = self.data.history.len().saturating_sub(lost);
        self.data.history.truncate(keep);
        self.data.synced = self.data.synced.min(keep);
        self.data.held = self.data.history.iter().map(|write| write.id).collect();
        self.data.position = Position::empty(self.engine);
        for write in self.data.history.clone() {
            note(&mut self.data.position, write);
        }
    }

    /// Replicas as the primary tells them.
    #[must_use]
    pub fn attached(&self) -> Vec<AttachedReplica> {
        let Some(process) = &self.process else { return Vec::new() };
        let replica = |(id, attached): (&usize, &Attached)| AttachedReplica {
            member: MemberId(*id as u64 + 1),
            acknowledges: attached.acknowledges,
            streaming: true,
            seeks: false,
        };
        process.attached.iter().map(replica).collect()
    }
}

fn uuid(origin: u32) -> String {
    format!("{origin:08x}-0000-4000-8000-000000000000")
}

fn note(position: &mut Position, write: Write) {
    let newest: &mut Position = position;
    match newest {
        Position::Mysql(set) => GtidSet::insert(set, &uuid(write.origin), write.sequence, write.sequence),
        Position::Mariadb(gtids) => MariadbGtids::insert(gtids, 0, write.origin, write.sequence),
        Position::Postgres(_) => {}
    }
}
