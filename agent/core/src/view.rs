//! The agent's public status: the JSON of `GET /cluster` and `regentctl --output json`, and the source of the metrics.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::ids::{EngineKind, Epoch, MemberId};
use crate::message::{Role, ServerStatus};
use crate::state::{BranchPoints, HandedOver, HistoryEntry, Phase, SyncMode};
use crate::versions::outdated_replica;

/// The cluster as one agent sees it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterView {
    pub name: String,
    pub engine: Option<EngineKind>,
    pub cluster_id: String,
    /// (generation, epoch) is the fencing token.
    pub generation: u64,
    /// The version of the cluster's data, which changes with each in-place restore.
    #[serde(default)]
    pub life: u64,
    /// The member that retains the pre-restore data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub kept_by: Option<MemberId>,
    /// The newest epoch.
    pub epoch: Epoch,
    pub primary: Option<MemberId>,
    /// The progress of the primary's promotion.
    pub phase: Option<Phase>,
    /// The Raft leader, as this agent knows it.
    pub leader: Option<MemberId>,
    /// Whether automatic failover is off.
    pub paused: bool,
    /// Whether `regentctl stop` is in force. The servers may still be shutting down.
    #[serde(default)]
    pub stopped: bool,
    pub sync: SyncView,
    pub members: Vec<MemberView>,
    /// The id that the next new member gets.
    #[serde(default)]
    pub next_id: MemberId,
    /// What the coordinator does or why it does nothing, one sentence.
    pub status: String,
    /// The target of the switchover in progress.
    pub switchover: Option<String>,
    /// Set after this cluster has stopped its writes for a site switchover, until the other cluster is confirmed to serve.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handed_over: Option<HandedOver>,
    /// Promotions, oldest first.
    pub history: Vec<HistoryEntry>,
}

impl ClusterView {
    /// Finds a member by name. A replaced member may still be listed under the same name, so the highest id wins.
    #[must_use]
    pub fn named(&self, name: &str) -> Option<&MemberView> {
        let members = self.members.iter().filter(|member| member.name == name && !member.id.is_source());
        members.max_by_key(|member| member.id)
    }

    /// Whether commits count the acknowledgements of `member` now.
    #[must_use]
    pub fn is_synchronous(&self, member: &MemberView) -> bool {
        member.in_sync_set && self.sync.mode == crate::state::SyncMode::Sync
    }

    /// [`MemberView::estimated_failover_ms`] of the quickest candidate.
    #[must_use]
    pub fn estimated_failover_ms(&self) -> Option<u64> {
        self.members.iter().filter_map(|member| member.estimated_failover_ms).min()
    }

    /// Whether this view is more recent than `other`, judged by changes of primary.
    #[must_use]
    pub fn is_newer(&self, other: &Self) -> bool {
        let serves = |view: &Self| view.phase == Some(Phase::Serving);
        let rank = |view: &Self| (view.generation, view.epoch, serves(view));
        rank(self) > rank(other) || (rank(self) == rank(other) && self.has_later_history(other))
    }

    /// Whether this history continues past the end of `other`'s. Compares entries, because a full history no longer grows in
    /// length.
    #[must_use]
    pub fn has_later_history(&self, other: &Self) -> bool {
        let Some(last) = other.history.last() else { return !self.history.is_empty() };
        self.history.iter().rev().position(|entry| entry.is_same_event(last)).is_some_and(|later| later > 0)
    }

    /// Describes a replica whose server version is too old to replicate from `to` after a switchover, and gives the remedy.
    /// Without `to`, there is a conflict only if every candidate has one. The current primary is ignored, because it is upgraded
    /// next.
    #[must_use]
    pub fn version_conflict(&self, to: Option<MemberId>) -> Option<String> {
        let engine = self.engine?;
        let is_replica = |member: &&MemberView| {
            member.role != Role::Witness && Some(member.id) != self.primary && member.standing != "leaving"
        };
        let replicas: Vec<&MemberView> = self.members.iter().filter(is_replica).collect();
        let obstacle = |new: &MemberView| {
            let others = replicas.iter().filter(|other| other.id != new.id).map(|other| (other.id, &*other.version));
            let (older, version) = outdated_replica(engine, &new.version, others)?;
            Some(format!(
                "{older} runs {version} and could not replicate from {} ({}): upgrade {older} first",
                new.id, new.version
            ))
        };
        let eligible =
            |member: &&&MemberView| to.map_or(member.role == Role::Replica && member.in_sync_set, |to| member.id == to);
        let obstacles: Vec<Option<String>> = replicas.iter().filter(eligible).map(|member| obstacle(member)).collect();
        obstacles.into_iter().min_by_key(Option::is_some).flatten()
    }
}

/// The state of synchronous replication.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncView {
    pub version: u64,
    pub mode: SyncMode,
    /// How many acknowledgements a commit waits for.
    pub required_acks: u32,
    /// The synchronous replicas, which may acknowledge commits.
    pub members: Vec<MemberId>,
    /// How many of them are connected to the primary. Only the primary's agent reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attached: Option<u64>,
    /// The position that a member must have reached to be promoted, as text.
    pub floor: Option<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct MemberView {
    pub id: MemberId,
    pub name: String,
    pub role: Role,
    pub server: ServerStatus,
    /// The newest epoch in which the member was a replica or the primary.
    pub epoch: Epoch,
    /// Its GTIDs or LSN, as text.
    pub position: Option<String>,
    /// The position in structured form, for other agents.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held: Option<crate::position::Position>,
    /// When the position was queried, in Unix time by the member's clock. It contains every write acknowledged before then. An
    /// older agent does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_ms: Option<u64>,
    /// The position as one number: the LSN or the transaction count.
    pub position_amount: Option<u64>,
    /// Lag behind the primary, in bytes (PostgreSQL) or transactions.
    pub lag: Option<u64>,
    /// The age of the last applied transaction.
    pub lag_ms: Option<u64>,
    /// Estimated time without writes if the primary crashed now and this member took over, ms. `None` if it is no candidate.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub estimated_failover_ms: Option<u64>,
    /// The remaining lease, as counted by the member or by the Raft leader, which waits slightly longer. `None` for replicas.
    pub lease_ms: Option<u64>,
    /// Whether its database is writable, under a lease.
    pub writable: bool,
    /// Whether its server reports being writable, with or without a lease.
    #[serde(default)]
    pub says_writable: bool,
    /// Why this primary cannot take a write. An older agent does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_obstacle: Option<crate::serving::WriteBlocker>,
    /// It was recently primary, and still closes client sessions that may be meant for the primary.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// Its agent is shutting down.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaving: bool,
    /// Whether its agent supports `regentctl stop`.
    #[serde(default)]
    pub supports_stop: bool,
    pub in_sync_set: bool,
    /// Whether it is the Raft leader.
    pub leader: bool,
    /// The age of its last report to the Raft leader.
    pub age_ms: Option<u64>,
    /// Why it is unhealthy or cannot be promoted. Otherwise empty.
    pub why_not: String,
    /// Problems that do not stop it from working. Regent takes no action on them, but an operator should.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
    /// The server version, or empty if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub version: String,
    /// The builds of its agent and supervisor. An older agent does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub builds: Option<Box<crate::builds::Builds>>,
    /// Progress of a reclone, 0..=1.
    pub reclone_progress: Option<f64>,
    /// How it last rejoined: follow, rewind or reclone. Empty if it never left.
    pub rejoin: String,
    /// Its maximum Raft election timeout, or 0 if unknown.
    #[serde(default)]
    pub election_max_ms: u64,
    /// `host:port` of the database.
    pub database_address: String,
    /// `host:port` of the API.
    pub api_address: String,
    /// `host:port` where other agents reach it.
    #[serde(default)]
    pub peer_address: String,
    /// The membership state according to the Raft leader: `joining` (not in Raft yet), `learner` (no vote yet) or `leaving` (to
    /// be removed). Empty for a full member.
    #[serde(default)]
    pub standing: String,
    /// Whether a reboot may have lost writes that it acknowledged from memory.
    #[serde(default)]
    pub memory: crate::message::AckedWrites,
    /// The consistency check status. `None` if it has no data, or its agent is too old.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub verify: Option<Box<crate::verify::VerifyView>>,
    /// Its certificate and trusted CAs. An older agent does not report them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub certificate: Option<Box<CertificateView>>,
    /// How other agents verify its server's TLS certificate. An older agent does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub server_tls: Option<Box<crate::server_tls::ServerTls>>,
    /// Its server's CDC status. An older agent does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub capture: Option<Box<crate::capture::ServerCdc>>,
    /// The version of its data, which changes with each in-place restore. An older agent does not report it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub life: Option<u64>,
    /// A fingerprint of its custom client authentication rules, for comparing members. Empty: any client with a password may
    /// connect.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub client_rules: String,
    /// Whether its agent supports site switchovers.
    #[serde(default)]
    pub hands_over: bool,
    /// For a member that follows another site: the cluster and data version that its data come from. Only its own agent reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub line: Option<Box<crate::lineage::Lineage>>,
    /// Whether its agent supports major upgrades.
    #[serde(default)]
    pub upgrades: bool,
    /// Whether its agent supports commit throttling ([`crate::Settings::max_backlog_ms`]).
    #[serde(default)]
    pub brakes: bool,
    /// Whether its agent supports `stall_tolerance_ms`, see [`crate::message::Report::knows_stall_tolerance`].
    #[serde(default)]
    pub knows_stall_tolerance: bool,
    /// The delay added to commits so that replicas keep up. Only its own agent reports it, and only with `max_backlog_ms`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit_delay_us: Option<u64>,
    /// Its data volume. Only its own agent reports it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub volume: Option<VolumeView>,
    /// Results of the probes by name: milliseconds, or the error.
    pub probes: BTreeMap<String, ProbeView>,
}

/// What a current or future standby cluster needs to know about this cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteView {
    /// How to verify each database server's TLS certificate, by `host:port`. Unknown servers are omitted.
    pub servers: BTreeMap<String, crate::server_tls::ServerTls>,
    /// MariaDB: the starting position of each new primary.
    pub beginnings: BranchPoints,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeView {
    pub size_bytes: u64,
    pub free_bytes: u64,
}

/// A member's certificate and trusted CAs. CA keys are named as in `regentctl certs`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CertificateView {
    /// When the certificate or its CA expires, Unix time in seconds.
    pub ends: u64,
    /// The CA that signed it.
    pub signed_by: String,
    /// The trusted CAs, newest first.
    pub believes: Vec<String>,
}

/// The last result of one probe.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ProbeView {
    pub ok: bool,
    pub ms: f64,
    /// What went wrong; empty when ok.
    pub error: String,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lookup_by_name_finds_the_replacement_member() {
        let member = |id| MemberView { id: MemberId(id), name: "m1".to_owned(), ..MemberView::default() };
        let view = ClusterView { members: vec![member(1), member(4)], ..ClusterView::default() };
        assert_eq!(view.named("m1").map(|found| found.id), Some(MemberId(4)));
        assert!(view.named("m2").is_none());
    }
}
