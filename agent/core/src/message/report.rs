//! A member's status report.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{Ballot, Epoch};
use crate::position::Position;

/// What a member knows of itself.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    /// Its server.
    pub server: ServerStatus,
    /// What the server does.
    pub role: Role,
    /// The newest epoch that it followed or served.
    pub epoch: Epoch,
    /// The newest epoch that it has vacated, for good.
    pub vacated: Epoch,
    /// Why it vacated, for people.
    pub vacated_reason: String,
    /// The freeze that it promised, if none lifted it.
    pub frozen: Option<(Ballot, Epoch)>,
    /// How much history it holds; may be some time old.
    pub position: Option<Position>,
    /// A replica's: what the primary held, by what a leader told it last. The next leader may never hear of that primary.
    #[serde(default)]
    pub primary_held: Option<Position>,
    /// A replica's stream from its primary.
    pub receiver: Option<Receiver>,
    /// The sync version by which the receiver is set up, and whether it can acknowledge.
    pub sync_version: u64,
    /// Whether the receiver can acknowledge.
    pub acknowledges: bool,
    /// Age of the newest transaction applied against the primary's, ms.
    pub lag_ms: Option<u64>,
    /// Transactions of `position` that it has yet to apply (MySQL, MariaDB); `None`: not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unapplied: Option<u64>,
    /// Estimated time to apply what it has received, ms; `None`: not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apply_ms: Option<u64>,
    /// What its transactions carry (see `Primary::origin`).
    pub origin: String,
    /// Identity of the database: system identifier (PostgreSQL), empty else.
    pub system_id: String,
    /// The version of its server, as that said last; empty: not known.
    #[serde(default)]
    pub version: String,
    /// The builds of its agent and supervisor. An older agent does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub builds: Option<Box<crate::builds::Builds>>,
    /// Why it cannot be appointed or is not healthy, in words; empty when all is well.
    pub trouble: String,
    /// Why this primary cannot take a write. An older agent does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_obstacle: Option<crate::serving::WriteObstacle>,
    /// Its data must be copied anew; it waits until it has left the sync set.
    pub wants_reclone: bool,
    /// What goes with these data and the primary never had, bytes (PostgreSQL) or transactions; `None`: not known, or nothing
    /// is copied anew.
    #[serde(default)]
    pub discards: Option<u64>,
    /// Its data directory is empty.
    pub empty: bool,
    /// How it came back last: `follow`, `rewind`, `reclone`; empty if it never left. Filled in outside the core.
    #[serde(default)]
    pub rejoin: String,
    /// The longest election time-out that its Raft runs with, ms; 0: an older agent does not tell. Filled in outside the core.
    #[serde(default)]
    pub election_max_ms: u64,
    /// Its wall clock when it told, Unix time in ms; 0: not known. Filled in outside the core; decides nothing.
    #[serde(default)]
    pub wall_ms: u64,
    /// How far that was ahead of the leader's, ms. Filled in by the leader, outside the core.
    #[serde(default)]
    pub clock_ahead_ms: i64,
    /// What a person should mend though this member works, in words.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Whether it knows all that it acknowledged.
    #[serde(default)]
    pub memory: Memory,
    /// Whether its agent knows clusters that take each other's place.
    #[serde(default)]
    pub hands_over: bool,
    /// Whether its agent knows data that come to another major version ([`crate::state::Command::Upgrade`]).
    #[serde(default)]
    pub upgrades: bool,
    /// Whether its agent knows [`crate::Settings::max_backlog_ms`].
    #[serde(default)]
    pub brakes: bool,
    /// Whether its agent knows [`crate::Settings::stall_tolerance_ms`], and takes its Raft timings from the cluster's settings.
    #[serde(default)]
    pub knows_stall_tolerance: bool,
    /// Its data volume did not complete the last probe in time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_stalled: bool,
    /// Its replication connection ended before any timeout could end it, as it does when the primary's server dies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stream_closed: bool,
    /// When the cluster last took writes; `None` if the member does not know, or its agent is older.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_writable: Option<LastWritable>,
    /// Set when the agent wants to stop: a primary asks for a switchover.
    pub leaving: bool,
    /// Whether its agent knows [`crate::state::Command::SetStopped`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub supports_stop: bool,
    /// See [`crate::member::Member::is_draining`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// It is primary on Kubernetes and has not repointed the primary Service yet. Filled in outside the core.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub service_pending: bool,
    /// How its data stand against the primary's. Filled in outside the core.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify: Option<Box<crate::verify::VerifyView>>,
    /// Its certificate. Filled in outside the core.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Box<crate::view::CertificateView>>,
    /// Whose data it holds ([`crate::ClusterState::life`]); `None`: an older agent does not tell, and knows no restore in place.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<u64>,
    /// The restore that it could not carry out ([`crate::state::Restoring::number`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_restored: Option<u64>,
    /// How its server stands with readers of changes; `None`: an older agent does not tell. Filled in outside the core.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capture: Option<Box<crate::capture::Capture>>,
}

/// The last moment at which the cluster is known to have taken writes. It is an age, so clocks need not agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastWritable {
    /// How long ago, ms.
    pub ago_ms: u64,
    /// The epoch in which this agent saw it as the primary; `None` if it learned it from the leader or from disk.
    pub observed_in: Option<Epoch>,
}

/// Whether a member knows all that it acknowledged ([`crate::settings::Acknowledge::Memory`]).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Memory {
    /// An older agent does not tell: its server acknowledges only what is on its disk.
    #[default]
    Untold,
    /// It does.
    Whole,
    /// Its machine has restarted, and what only that had in its memory is gone. This loss has a number of its own.
    Lost(u64),
}

/// State of a database server, as the supervisor and the probes see it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ServerStatus {
    /// Not known: no supervisor connected.
    #[default]
    Unknown,
    /// No process.
    Stopped,
    /// A process that does not answer yet.
    Starting,
    /// Answers.
    Running,
    /// A process that does not answer within the health budget.
    Unhealthy,
    /// The data directory is being copied anew.
    Recloning,
    /// None: a witness.
    Witness,
}

/// What a server does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Read-only, follows nobody.
    #[default]
    Detached,
    /// Stopped receiving, by a promise.
    Frozen,
    /// Receives from the primary.
    Replica,
    /// Is being promoted.
    Promoting,
    /// Writable.
    Primary,
    /// Votes only.
    Witness,
}

/// A replica's stream from its primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Receiver {
    /// Whether it is connected, as far as the server knows.
    pub connected: bool,
    /// How long ago the last transaction or heartbeat came, ms.
    pub silent_ms: u64,
    /// Whether a transaction is on its way, of which a part has come.
    #[serde(default)]
    pub receives: bool,
}

// === impl LastWritable ===

impl LastWritable {
    /// The same moment, seen `elapsed` later.
    pub(crate) fn after(self, elapsed: Duration) -> Self {
        Self { ago_ms: self.ago_ms.saturating_add(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)), ..self }
    }
}

// === impl Memory ===

impl Memory {
    /// Whether nothing that it acknowledged may be missing.
    #[must_use]
    pub fn is_whole(self) -> bool {
        !matches!(self, Self::Lost(_))
    }
}

// === impl Role ===

impl Role {
    /// The word used in tables, metrics and JSON.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Detached => "detached",
            Self::Frozen => "frozen",
            Self::Replica => "replica",
            Self::Promoting => "promoting",
            Self::Primary => "primary",
            Self::Witness => "witness",
        }
    }
}
