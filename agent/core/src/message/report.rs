//! A member's status report.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::ids::{Ballot, Epoch};
use crate::position::Position;

/// The status that a member sends to the Raft leader.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Report {
    pub server: ServerStatus,
    pub role: Role,
    /// The newest epoch in which the member was a replica or the primary.
    pub epoch: Epoch,
    /// The newest epoch from which it has permanently stepped down.
    pub vacated: Epoch,
    /// Why it stepped down.
    pub vacated_reason: String,
    /// The ballot and epoch of the order that has stopped its replication for a failover, if any.
    pub frozen: Option<(Ballot, Epoch)>,
    /// Its server's position, which may be stale.
    pub position: Option<Position>,
    /// The primary's position as this replica last learned it from a leader. It is reported back because the next leader may get
    /// no report from that primary.
    #[serde(default)]
    pub primary_held: Option<Position>,
    /// A replica's stream from its primary.
    pub receiver: Option<Receiver>,
    /// The sync set version for which the receiver is configured.
    pub sync_version: u64,
    /// Whether the receiver can acknowledge.
    pub acknowledges: bool,
    /// The apply lag.
    pub lag_ms: Option<u64>,
    /// Transactions of `position` that it has yet to apply (MySQL, MariaDB); `None`: not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unapplied: Option<u64>,
    /// Estimated time to apply what it has received, ms; `None`: not known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub apply_ms: Option<u64>,
    /// The server UUID (MySQL) or server ID (MariaDB) in its GTIDs.
    pub origin: String,
    /// PostgreSQL's system identifier. Empty for other engines.
    pub system_id: String,
    /// Its server's last reported version. Empty if unknown.
    #[serde(default)]
    pub version: String,
    /// The builds of its agent and supervisor. An older agent does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub builds: Option<Box<crate::builds::Builds>>,
    /// Why it is unhealthy or cannot be promoted. Empty if there is no problem.
    pub trouble: String,
    /// Why this primary cannot take a write. An older agent does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_obstacle: Option<crate::serving::WriteBlocker>,
    /// It needs a reclone, which waits until it has left the sync set.
    pub wants_reclone: bool,
    /// The amount of this member's writes that the primary never had and that the reclone discards, in bytes (PostgreSQL) or
    /// transactions. `None` if unknown or there is no reclone.
    #[serde(default)]
    pub discards: Option<u64>,
    /// Its data directory is empty.
    pub empty: bool,
    /// How it last rejoined: `follow`, `rewind` or `reclone`. Empty if it never left. Set by the agent runtime.
    #[serde(default)]
    pub rejoin: String,
    /// Its current maximum Raft election timeout. 0 from an older agent. Set by the agent runtime.
    #[serde(default)]
    pub election_max_ms: u64,
    /// The Unix time of the report, or 0 if unknown. Set by the agent runtime, and used for no decision.
    #[serde(default)]
    pub wall_ms: u64,
    /// How far its clock was ahead of the leader's. Set by the leader's runtime.
    #[serde(default)]
    pub clock_ahead_ms: i64,
    /// Problems that need an operator, although the member works.
    #[serde(default)]
    pub warnings: Vec<String>,
    /// Whether it may have lost acknowledged writes in a reboot.
    #[serde(default)]
    pub memory: AckedWrites,
    /// Whether its agent supports a handover to a standby cluster.
    #[serde(default)]
    pub hands_over: bool,
    /// Whether its agent supports major upgrades ([`crate::state::Command::Upgrade`]).
    #[serde(default)]
    pub upgrades: bool,
    /// Whether its agent supports flow control ([`crate::Settings::max_backlog_ms`]).
    #[serde(default)]
    pub brakes: bool,
    /// Whether its agent knows [`crate::Settings::stall_tolerance_ms`], and takes its Raft timings from the cluster's settings.
    #[serde(default)]
    pub knows_stall_tolerance: bool,
    /// Its data volume did not complete the last probe in time.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub disk_stalled: bool,
    /// Its replication connection was closed rather than timed out, as happens when the primary's server dies.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stream_closed: bool,
    /// When the cluster last took writes; `None` if the member does not know, or its agent is older.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub last_writable: Option<LastWritable>,
    /// The agent is shutting down. From a primary, this requests a switchover.
    pub leaving: bool,
    /// Whether its agent knows [`crate::state::Command::SetStopped`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub supports_stop: bool,
    /// It was recently primary, and still closes client sessions: see [`crate::member::Member::is_draining`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// It is primary on Kubernetes and has not pointed the primary Service at itself yet. Set by the agent runtime.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub service_pending: bool,
    /// The result of comparing its tables with the primary's. Set by the agent runtime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify: Option<Box<crate::verify::VerifyView>>,
    /// Its certificate and trusted CAs. Set by the agent runtime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Box<crate::view::CertificateView>>,
    /// The version of its data, which changes with each in-place restore ([`crate::ClusterState::life`]). `None` from an older
    /// agent, which has no in-place restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<u64>,
    /// The restore that failed on this member ([`crate::state::Restoring::number`]).
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub not_restored: Option<u64>,
    /// Its CDC status. `None` from an older agent. Set by the agent runtime.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capture: Option<Box<crate::capture::ServerCdc>>,
}

/// The last moment at which the cluster is known to have taken writes. It is an age, so clocks need not agree.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LastWritable {
    pub ago_ms: u64,
    /// The epoch in which this agent observed the writes as primary. `None` if the age came from the leader or from disk.
    pub observed_in: Option<Epoch>,
}

/// Whether a member still has every write that it acknowledged ([`crate::settings::Acknowledge::Memory`]).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum AckedWrites {
    /// Not reported by an older agent, whose server acknowledges only what is on disk.
    #[default]
    Untold,
    /// All acknowledged writes are intact.
    Whole,
    /// Its host rebooted, so writes that were only in memory are gone. The number identifies this loss.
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
    /// The server responds.
    Running,
    /// A process that does not answer within the health budget.
    Unhealthy,
    /// The data directory is being replaced by a clone.
    Recloning,
    /// A witness has no server.
    Witness,
}

/// A server's replication role.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    /// Read-only and not replicating.
    #[default]
    Detached,
    /// Has stopped replicating for a failover.
    Frozen,
    Replica,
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
    /// The time since the last transaction or heartbeat arrived.
    pub silent_ms: u64,
    /// Whether it is in the middle of receiving a transaction.
    #[serde(default)]
    pub receives: bool,
}

impl LastWritable {
    /// Adds `elapsed` to the age.
    pub(crate) fn aged_by(self, elapsed: Duration) -> Self {
        Self { ago_ms: self.ago_ms.saturating_add(u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX)), ..self }
    }
}

impl AckedWrites {
    /// Whether no acknowledged write can be missing.
    #[must_use]
    pub fn is_intact(self) -> bool {
        !matches!(self, Self::Lost(_))
    }
}

impl Role {
    /// The name used in tables, metrics and JSON.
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
