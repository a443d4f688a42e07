//! The agent's public status: the JSON of `GET /cluster` and `regentctl --output json`, and the source of the metrics.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{EngineKind, Epoch, MemberId};
use crate::message::{Role, ServerStatus};
use crate::state::{Beginnings, HandedOver, HistoryEntry, Phase, SyncMode};
use crate::versions::left_behind;

/// The cluster as one agent sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterView {
    /// Its name.
    pub name: String,
    /// Its engine.
    pub engine: Option<EngineKind>,
    /// Its random identity.
    pub cluster_id: String,
    /// (generation, epoch) is the fencing token.
    pub generation: u64,
    /// Another number each time a backup has taken the place of the data.
    #[serde(default)]
    pub life: u64,
    /// The member that keeps what the last restore has replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_by: Option<MemberId>,
    /// The newest epoch.
    pub epoch: Epoch,
    /// The appointed member.
    pub primary: Option<MemberId>,
    /// How far the appointment has come.
    pub phase: Option<Phase>,
    /// The Raft leader, as this agent knows it.
    pub leader: Option<MemberId>,
    /// Whether automatic failover is off.
    pub paused: bool,
    /// Whether `regentctl stop` is in force. The servers may still be shutting down.
    #[serde(default)]
    pub stopped: bool,
    /// The sync set.
    pub sync: SyncView,
    /// All members.
    pub members: Vec<MemberView>,
    /// The id that the next new member gets.
    #[serde(default)]
    pub next_id: MemberId,
    /// What the coordinator does or why it does nothing, one sentence.
    pub status: String,
    /// A switchover under way: to whom.
    pub switchover: Option<String>,
    /// Set while another cluster has the writes that this one gave it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handed_over: Option<HandedOver>,
    /// Appointments, oldest first.
    pub history: Vec<HistoryEntry>,
}

// === impl ClusterView ===

impl ClusterView {
    /// The member of this name. One that it has replaced may be listed yet, by the same name: ids only grow.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&MemberView> {
        let members = self.members.iter().filter(|member| member.name == name && !member.id.is_outside());
        members.max_by_key(|member| member.id)
    }

    /// [`MemberView::estimated_failover_ms`] of the quickest candidate.
    #[must_use]
    pub fn estimated_failover_ms(&self) -> Option<u64> {
        self.members.iter().filter_map(|member| member.estimated_failover_ms).min()
    }

    /// Whether this picture is of a later time than `other`, as far as changes of primary go.
    #[must_use]
    pub fn is_newer(&self, other: &Self) -> bool {
        let serves = |view: &Self| view.phase == Some(Phase::Serving);
        let rank = |view: &Self| (view.generation, view.epoch, serves(view));
        rank(self) > rank(other) || (rank(self) == rank(other) && self.remembers_more(other))
    }

    /// Whether its history goes on where that of `other` ends. The length does not tell: it has a bound.
    #[must_use]
    pub fn remembers_more(&self, other: &Self) -> bool {
        let Some(last) = other.history.last() else { return !self.history.is_empty() };
        self.history.iter().rev().position(|entry| entry.is(last)).is_some_and(|later| later > 0)
    }

    /// Who could not follow the new primary after a switchover to `to`, or to the best candidate, for its server is older; with the
    /// remedy. The present primary is not counted: it is the next to be upgraded.
    #[must_use]
    pub fn left_behind(&self, to: Option<MemberId>) -> Option<String> {
        let engine = self.engine?;
        let stays = |member: &&MemberView| {
            member.role != Role::Witness && Some(member.id) != self.primary && member.standing != "leaving"
        };
        let replicas: Vec<&MemberView> = self.members.iter().filter(stays).collect();
        let obstacle = |new: &MemberView| {
            let others = replicas.iter().filter(|other| other.id != new.id).map(|other| (other.id, &*other.version));
            let (older, said) = left_behind(engine, &new.version, others)?;
            Some(format!("{older} runs {said} and could not replicate from {} ({}): upgrade {older} first", new.id, new.version))
        };
        let fits = |member: &&&MemberView| to.map_or(member.role == Role::Replica && member.in_sync_set, |to| member.id == to);
        let obstacles: Vec<Option<String>> = replicas.iter().filter(fits).map(|member| obstacle(member)).collect();
        obstacles.into_iter().min_by_key(Option::is_some).flatten()
    }
}

/// The sync set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncView {
    /// Its version.
    pub version: u64,
    /// Whether commits wait.
    pub mode: SyncMode,
    /// For how many.
    pub required_acks: u32,
    /// Of whom.
    pub members: Vec<MemberId>,
    /// How many of them receive from the primary, as its own member sees it; `None` on the others.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attached: Option<u64>,
    /// What a candidate must hold, as text.
    pub floor: Option<String>,
}

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MemberView {
    /// Its id.
    pub id: MemberId,
    /// Its name.
    pub name: String,
    /// What its server does.
    pub role: Role,
    /// Its server.
    pub server: ServerStatus,
    /// The newest epoch that it followed or served.
    pub epoch: Epoch,
    /// How much history it holds, as text.
    pub position: Option<String>,
    /// The same, for other agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<crate::position::Position>,
    /// When the server was asked for that, ms since 1970 by the member's clock: what was acknowledged before is in it. `None` where an
    /// older agent does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_ms: Option<u64>,
    /// The same as one number: LSN or number of transactions.
    pub position_amount: Option<u64>,
    /// What it lacks of the primary: bytes (PostgreSQL) or transactions.
    pub lag: Option<u64>,
    /// Age of what it applied, ms.
    pub lag_ms: Option<u64>,
    /// Estimated time without writes if the primary crashed now and this member took over, ms. `None` if it is no candidate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub estimated_failover_ms: Option<u64>,
    /// Left of its lease, ms: as it counts itself, or as the leader does, who waits a little longer. `None` for replicas.
    pub lease_ms: Option<u64>,
    /// Whether its database is writable, under a lease.
    pub writable: bool,
    /// Whether its database says that it is writable, with or without a right to it.
    #[serde(default)]
    pub says_writable: bool,
    /// Why this primary cannot take a write. An older agent does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_obstacle: Option<crate::serving::WriteObstacle>,
    /// It was primary a moment ago, and keeps no client session yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// Its agent is shutting down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaving: bool,
    /// Whether its agent knows `regentctl stop`.
    #[serde(default)]
    pub supports_stop: bool,
    /// Whether it is in the sync set.
    pub in_sync_set: bool,
    /// Whether this agent's Raft is leader.
    pub leader: bool,
    /// Age of the leader's last report of it, ms.
    pub age_ms: Option<u64>,
    /// Why it is not healthy or cannot be appointed; empty when all is well.
    pub why_not: String,
    /// What speaks against it though it works: nothing is done about it, and a person should.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The version of its server; empty where it is not known.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// The builds of its agent and supervisor. An older agent does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub builds: Option<Box<crate::builds::Builds>>,
    /// Progress of a reclone, 0..=1.
    pub reclone_progress: Option<f64>,
    /// How it came back last: follow, rewind, reclone; empty if it never left.
    pub rejoin: String,
    /// The longest election time-out that its Raft runs with, ms; 0 where it is not known.
    #[serde(default)]
    pub election_max_ms: u64,
    /// `host:port` of the database.
    pub database_address: String,
    /// `host:port` of the API.
    pub api_address: String,
    /// `host:port` where other agents reach it.
    #[serde(default)]
    pub peer_address: String,
    /// What stands between it and a full member, as the leader knows it: `joining` (no part in Raft yet), `learner` (no vote
    /// yet), `leaving` (to be removed); empty for a full member.
    #[serde(default)]
    pub standing: String,
    /// Whether it knows all that it acknowledged.
    #[serde(default)]
    pub memory: crate::message::Memory,
    /// How its data stand against the primary's; `None` where there are none, or an older agent does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify: Option<Box<crate::verify::VerifyView>>,
    /// Its certificate; `None` where an older agent does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Box<CertificateView>>,
    /// By what its server is verified, for other agents; `None` where an older agent does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_tls: Option<Box<crate::server_tls::ServerTls>>,
    /// How its server stands with readers of changes; `None` where an older agent does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capture: Option<Box<crate::capture::Capture>>,
    /// Whose data it holds: the number changes when a backup has taken their place. `None` where an older agent does not tell.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<u64>,
    /// The same on members that let clients in by the same rules of people's own; empty: whoever has a password gets in.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub client_rules: String,
    /// Whether its agent knows clusters that take each other's place; an older one does not.
    #[serde(default)]
    pub hands_over: bool,
    /// Whose data it holds that follows another site, as its own agent knows it; `None` of other members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub line: Option<Box<crate::line::Line>>,
    /// Whether its agent knows data that come to another major version; an older one does not.
    #[serde(default)]
    pub upgrades: bool,
    /// Whether its agent knows [`crate::Settings::max_backlog_ms`]; an older one does not.
    #[serde(default)]
    pub brakes: bool,
    /// See [`crate::message::Report::knows_stall_tolerance`].
    #[serde(default)]
    pub knows_stall_tolerance: bool,
    /// How long its commits wait so that replicas keep up, µs; `None` of other members, and without that setting.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_delay_us: Option<u64>,
    /// Its data volume, as its own agent knows it; `None` of other members.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeView>,
    /// Results of the probes by name: milliseconds, or the error.
    pub probes: BTreeMap<String, ProbeView>,
}

/// What another site asks that follows this cluster, or is to.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteView {
    /// By what the members' database servers are verified, by their addresses (`host:port`); whoever is not known is left out.
    pub servers: BTreeMap<String, crate::server_tls::ServerTls>,
    /// What each primary held when it took over (MariaDB).
    pub beginnings: Beginnings,
}

/// A volume, bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeView {
    /// All of it.
    pub size_bytes: u64,
    /// What is free of it.
    pub free_bytes: u64,
}

/// A member's certificate, and whom it believes. Keys of CAs have the name that `regentctl certs` shows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateView {
    /// When it ends, or the CA does, Unix time in seconds.
    pub ends: u64,
    /// The CA that signed it.
    pub signed_by: String,
    /// All CAs whose certificates the member believes, the newest first.
    pub believes: Vec<String>,
}

/// The last result of one probe.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProbeView {
    /// Whether it succeeded.
    pub ok: bool,
    /// How long it took, ms.
    pub ms: f64,
    /// What went wrong; empty when ok.
    pub error: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn whoever_has_replaced_a_member_is_found_by_their_name() {
        let member = |id| MemberView { id: MemberId(id), name: "m1".to_owned(), ..MemberView::default() };
        let view = ClusterView { members: vec![member(1), member(4)], ..ClusterView::default() };
        assert_eq!(view.named("m1").map(|found| found.id), Some(MemberId(4)));
        assert!(view.named("m2").is_none());
    }
}
