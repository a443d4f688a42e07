//! The state that Raft replicates. Only [`Command`]s change it, each as a compare-and-swap.
//!
//! No decision here uses wall-clock time: `at_ms` in the history is informational.

mod apply;
mod branch_points;
mod command;
mod history;
mod members;
mod operations;
mod restoring;
mod standby;
mod stop;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

pub use branch_points::BranchPoints;
pub use command::{Applied, Command, PromotionDecision, Rejection, SyncChange};
pub use members::QUORUM_LOSS_GAP;
pub use operations::{MemberRestart, Operations, OperationsUpdate, RollingRestart};
pub use restoring::{PreRestoreData, Restoring};
use serde::{Deserialize, Serialize};
pub use standby::{HandedOver, last_cutover};

use crate::Reason;
pub use crate::compat::names::state::*;
use crate::ids::{EngineKind, Epoch, MemberId};
use crate::position::Position;
use crate::settings::{Durability, Settings};

/// Maximum number of failovers and switchovers in the history.
pub const HISTORY_MAX: usize = 200;
/// A primary counts as newly promoted for this many times `health_budget_ms`.
const NEW_PRIMARY_BUDGETS: u32 = 10;

/// The replicated state of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterState {
    /// `None` until the one `Create` command was applied.
    pub created: Option<ClusterIdentity>,
    /// The cluster-wide settings.
    pub settings: Settings,
    /// All members, witnesses included.
    pub members: BTreeMap<MemberId, MemberInfo>,
    /// The highest id ever assigned. Ids are never reused.
    #[serde(default)]
    pub highest_id: MemberId,
    /// The random id of the Raft directory that each member is permanently bound to, so that an emptied directory never votes
    /// under the old member id. Absent until the member is admitted.
    #[serde(default)]
    pub directories: BTreeMap<MemberId, u64>,
    /// Members being removed. They get no new role, and are removed once nothing depends on them.
    #[serde(default)]
    pub retiring: BTreeSet<MemberId>,
    /// The newest epoch; equal to `primary.epoch` where there is a primary.
    pub epoch: Epoch,
    /// The member whose server may be writable. `None` before the first promotion.
    pub primary: Option<Primary>,
    /// All members that were ever promoted. A replica's receiver may still point at any of them.
    #[serde(default)]
    pub ever_primary: BTreeSet<MemberId>,
    /// Identity of the database (PostgreSQL's system identifier), once known; a member with another one is refused.
    pub system_id: String,
    /// The PostgreSQL system identifiers that the data had under other major versions, keyed by the last data version (`life`)
    /// that used each.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub systems: BTreeMap<u64, String>,
    pub sync: SyncSet,
    /// No automatic failover while set.
    pub paused: bool,
    /// All servers shut down and stay down while set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// The pending switchover.
    pub switchover: Option<Switchover>,
    /// The total number of switchover requests.
    #[serde(default)]
    pub switchovers: u64,
    /// PostgreSQL: the timeline ID minus the epoch. Each epoch gets its own timeline, so that servers promoted independently
    /// never create two timelines with the same ID.
    #[serde(default)]
    pub timeline_base: Option<i64>,
    /// MariaDB: the starting position of each new primary.
    #[serde(default)]
    pub beginnings: BranchPoints,
    /// The current data version ("incarnation"). It changes with each in-place restore. Members with another version are recloned.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub life: u64,
    /// The number of data directory swaps ever committed, which is also the highest data version ever assigned.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub lives: u64,
    /// The value of `lives` when a restore or upgrade was last rolled back.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub rolled_back: u64,
    /// The in-place restore in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restoring: Option<Restoring>,
    /// The last epoch in which both sites confirmed which of them serves. A site declared lost before that epoch is not fenced
    /// again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settled: Option<Epoch>,
    /// The pre-restore data retained by the last restore.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<PreRestoreData>,
    /// Promotions and abandoned switchovers, oldest first, at most [`HISTORY_MAX`].
    pub history: VecDeque<HistoryEntry>,
    /// The cluster configuration, the rolling restart and the log of long operations.
    #[serde(default, skip_serializing_if = "Operations::is_unused")]
    pub operations: Operations,
}

/// The identity of a cluster, set at bootstrap.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterIdentity {
    /// The name in the configuration file.
    pub name: String,
    /// Randomly generated at bootstrap.
    pub cluster_id: String,
    /// Increases only on recovery from quorum loss. The fencing token is (generation, epoch).
    pub generation: u64,
    pub engine: EngineKind,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    /// The display name, also used in certificates.
    pub name: String,
    /// Votes only, has no database.
    #[serde(default)]
    pub witness: bool,
    /// `host:port` where the other agents reach this one.
    pub peer_address: String,
    /// `host:port` of the API.
    pub api_address: String,
    /// `host:port` where replicas and routers reach the database server.
    pub database_address: String,
    #[serde(default)]
    pub tags: Tags,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tags {
    /// Never promoted.
    pub nofailover: bool,
    /// Never in the sync set.
    pub nosync: bool,
    /// Among otherwise equal failover candidates, the one with the highest priority is promoted.
    pub priority: i32,
}

/// The member selected as primary.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primary {
    pub member: MemberId,
    pub epoch: Epoch,
    pub phase: Phase,
    /// The ID that marks this primary's transactions in GTIDs: server UUID (MySQL), server id (MariaDB), empty (PostgreSQL).
    pub origin: String,
    /// No other member answered during the promotion, so the primary may degrade to asynchronous replication at once.
    pub alone: bool,
    /// The longest lease configured at any time in this epoch. A new Raft leader waits for it to expire.
    pub longest_lease_ms: u64,
    /// Its position at promotion. Anything the former primary had beyond it is lost. `None` if an older agent promoted it.
    #[serde(default)]
    pub began_at: Option<Position>,
    /// Set after this cluster has stopped its writes for a site switchover, until the other cluster is confirmed to serve.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handed_over: Option<HandedOver>,
}

/// The progress of a promotion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// The selection is committed, but the server may not be promoted yet.
    Appointed,
    /// The member reported itself writable.
    Serving,
    /// The supervisor confirmed that the server is stopped or fenced. No server becomes writable in this epoch again.
    Vacated {
        reason: String,
        /// The final position, if known.
        position: Option<Position>,
    },
}

/// The synchronous replicas (the "sync set"), and the position that a member must have reached to be promoted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncSet {
    /// Incremented by each sync set change and each promotion.
    pub version: u64,
    /// The replicas that may be able to acknowledge.
    pub members: BTreeSet<MemberId>,
    /// How many of them a commit waits for.
    pub required_acks: u32,
    /// Whether commits wait at all.
    pub mode: SyncMode,
    /// The position that a candidate must have reached to be promoted.
    pub floor: Option<Position>,
    /// The replicas that may have lost acknowledged writes in a reboot, each with the ID of its loss
    /// ([`crate::message::AckedWrites::Lost`]). They reported it before `floor` was read, so a replica that reaches `floor` has
    /// recovered those writes.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub recalled: BTreeMap<MemberId, u64>,
}

/// Whether commits wait for replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SyncMode {
    /// Commits wait for replicas.
    #[default]
    Sync,
    /// Commits may have returned without acknowledgement. Only the current primary may be promoted again.
    Degraded,
    /// Commits never wait.
    Async,
    /// Standby cluster: an external primary takes the writes. No member is promoted until it has stopped.
    Outside,
}

/// A requested switchover.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switchover {
    /// Unique among the requests of this cluster.
    pub id: u64,
    /// The request is valid only in this epoch.
    pub epoch: Epoch,
    /// The target. `None` selects the best candidate.
    pub to: Option<MemberId>,
    /// Accept the loss of acknowledged writes: nothing is required of the candidate.
    #[serde(default)]
    pub allow_data_loss: bool,
    /// Free text that identifies the requester.
    pub reason: String,
    /// The id of the successor cluster in a site switchover. Empty if the target is a member.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub heir: String,
}

/// A record for operators of one promotion, or of a switchover that was abandoned before any promotion.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The new epoch. For an abandoned switchover, the epoch that continues.
    pub epoch: Epoch,
    /// The member that was promoted, or stayed primary.
    pub member: MemberId,
    /// The previous primary.
    pub former: Option<MemberId>,
    pub reason: PromotionReason,
    /// Unix time of the proposal. The state machine ignores it. If two sites both serve, the one promoted last wins.
    pub at_ms: u64,
    pub outcome: Outcome,
    /// The duration of each phase: detect, fence, freeze, choose, promote, publish. Each counts from the end of the previous one.
    /// In `freeze`, the replicas stop replicating. In `publish`, the new primary is published to clients.
    pub phases_ms: BTreeMap<String, f64>,
    /// Data loss in bytes (PostgreSQL) or transactions, 0 in `sync` mode. Estimated from the former primary's last reports and
    /// write rate. If that member returns and the actual loss is higher, the value is raised ([`Command::CorrectLoss`]).
    pub lost: u64,
    /// Describes the cause, and why any candidates were rejected. Empty if an older agent wrote the entry.
    #[serde(default)]
    pub why: String,
    /// Consecutive promotions, including this one, that replaced a newly promoted but unhealthy primary. See
    /// [`ClusterState::health_timeout`].
    #[serde(default)]
    pub in_vain: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PromotionReason {
    /// The first primary of the cluster.
    Bootstrap,
    /// The server process ended.
    Crash,
    /// The server was running but failed its health checks.
    Unhealthy,
    /// The primary's agent was unreachable.
    Silent,
    /// The selected member did not become writable in time.
    NotServing,
    /// A requested switchover.
    Switchover,
    /// A requested failover that accepts data loss.
    Forced,
    /// The same member again, in a new epoch: restart in place or rollback.
    Restart,
}

/// The result of a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    Pending,
    /// The member became writable.
    Served,
    /// The member never became writable.
    Failed,
    /// An abandoned switchover.
    #[serde(rename = "given_up")]
    GivenUp,
}

/// Lets serde omit the restore counters while they are zero. The state thus keeps the format of older agents until the first
/// in-place restore.
#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_zero(value: &u64) -> bool {
    *value == 0
}

impl HistoryEntry {
    /// The write downtime: from when the former primary was last known to be writable until the new one was.
    #[must_use]
    pub fn until_writable_ms(&self) -> f64 {
        self.phases_ms.iter().filter(|(phase, _)| *phase != "publish").map(|(_, ms)| ms).sum()
    }

    /// The primary that clients had before this entry of `history`. After a failed promotion, [`Self::former`] names a member that
    /// never served, so it cannot tell a change of primary from a rollback.
    #[must_use]
    pub fn served_before<'a>(
        &self,
        history: impl IntoIterator<Item = &'a Self, IntoIter: DoubleEndedIterator>,
    ) -> Option<MemberId> {
        let earlier = history.into_iter().rev().filter(|earlier| earlier.epoch < self.epoch);
        let first_attempt = earlier.take_while(|earlier| matches!(earlier.outcome, Outcome::Failed | Outcome::Pending)).last();
        first_attempt.filter(|_| self.outcome != Outcome::GivenUp).unwrap_or(self).former
    }
}

impl MemberInfo {
    /// Whether the two members have the same name or peer address, in which case the newer replaces the older.
    #[must_use]
    pub fn is_same_node(&self, other: &Self) -> bool {
        let same = |left: &str, right: &str| !left.is_empty() && left == right;
        same(&self.name, &other.name) || same(&self.peer_address, &other.peer_address)
    }
}

impl ClusterState {
    /// The engine, once created.
    #[must_use]
    pub fn engine(&self) -> Option<EngineKind> {
        self.created.as_ref().map(|created| created.engine)
    }

    /// Members that have a database.
    pub fn databases(&self) -> impl Iterator<Item = (MemberId, &MemberInfo)> {
        self.members.iter().filter(|(_, info)| !info.witness).map(|(id, info)| (*id, info))
    }

    /// Database members that are not retiring.
    pub fn active_databases(&self) -> impl Iterator<Item = (MemberId, &MemberInfo)> {
        self.databases().filter(|(id, _)| !self.retiring.contains(id))
    }

    /// The highest id that is or was in use.
    #[must_use]
    pub fn highest_id(&self) -> MemberId {
        self.members.keys().next_back().copied().unwrap_or_default().max(self.highest_id)
    }

    /// Whether `member` was removed, or its id can otherwise never be assigned again.
    #[must_use]
    pub fn is_removed(&self, member: MemberId) -> bool {
        self.created.is_some() && !member.is_source() && member <= self.highest_id() && !self.members.contains_key(&member)
    }

    /// The configured number of acknowledgements: `required_acks`, or else half the active database members, rounded down.
    /// MariaDB cannot wait for more than one.
    #[must_use]
    pub fn wanted_acks(&self) -> u32 {
        if self.settings.durability == Durability::Async {
            return 0;
        }
        let databases = u32::try_from(self.active_databases().count()).unwrap_or(u32::MAX);
        let wanted = if self.settings.required_acks == 0 { databases / 2 } else { self.settings.required_acks };
        let limit = if self.engine() == Some(EngineKind::Mariadb) { 1 } else { databases.saturating_sub(1) };
        wanted.min(limit)
    }

    /// Whether the tags and the sync set allow `member` to succeed the primary.
    #[must_use]
    pub fn is_candidate(&self, member: MemberId) -> bool {
        let eligible =
            self.sync.mode == SyncMode::Async || (self.sync.mode == SyncMode::Sync && self.sync.members.contains(&member));
        let is_primary = self.primary.as_ref().is_some_and(|primary| primary.member == member);
        let allowed = self.active_databases().any(|(id, info)| id == member && !info.tags.nofailover);
        eligible && allowed && !is_primary
    }

    /// How long health probes may keep failing before the primary is killed, `age` after its promotion. This is the health
    /// budget, except where another failover would only add load to an overloaded machine:
    /// * If only a restart is possible: 4 times the budget, doubled after each restart that did not help, up to 16 times.
    /// * If the previous primary also failed early ([`HistoryEntry::in_vain`]): the same multiples, while this primary is new.
    #[must_use]
    pub fn health_timeout(&self, age: Duration) -> Duration {
        let budget = Duration::from_millis(self.settings.health_budget_ms);
        if self.can_fail_over() {
            let failures = self.last_promotion().map_or(0, |entry| entry.in_vain);
            let extended = budget * (2 << failures.min(3));
            let is_new = failures > 0 && age <= budget * NEW_PRIMARY_BUDGETS + extended;
            return if is_new { extended } else { budget };
        }
        budget * (4 << self.unhealthy_streak().min(2))
    }

    /// How many of the latest promotions in a row replaced an unhealthy server.
    pub(crate) fn unhealthy_streak(&self) -> u32 {
        self.history.iter().rev().take_while(|entry| entry.causes().has(Reason::ServerUnhealthy)).map(|_| 1).sum()
    }

    /// The health timeout for a server that makes no progress at all. Unlike [`Self::health_timeout`], it does not grow after
    /// repeated failures.
    pub(crate) fn stall_timeout(&self) -> Duration {
        Duration::from_millis(self.settings.health_budget_ms) * if self.can_fail_over() { 1 } else { 4 }
    }

    /// How long the newest promotion may take. It doubles after each failed promotion in a row, up to sixteen times the setting.
    /// With a fixed limit, overloaded members would be killed during promotion one after another, and none would ever serve.
    #[must_use]
    pub fn promotion_timeout(&self) -> Duration {
        let since_last_primary = self.history.iter().rev().take_while(|entry| entry.outcome != Outcome::Served);
        let failures = since_last_primary.filter(|entry| entry.outcome == Outcome::Failed).count();
        self.settings.serving_timeout() * (1 << failures.min(4))
    }

    /// The [`Self::promotion_timeout`] of a member that is slow, or whose server keeps answering.
    #[must_use]
    pub fn slow_promotion_timeout(&self) -> Duration {
        self.promotion_timeout() * crate::settings::SLOW_FACTOR
    }

    fn can_fail_over(&self) -> bool {
        self.sync.mode != SyncMode::Degraded && self.databases().count() > 1
    }

    /// The count of consecutive early failures ([`HistoryEntry::in_vain`]) if the primary fails `age` after its promotion. A
    /// failure is early if the primary still counts as newly promoted. Only failed health checks increase the count. Other early
    /// failures do not reset the count, because an overloaded machine has those too.
    #[must_use]
    pub fn early_failures(&self, age: Duration, unhealthy: bool) -> u32 {
        let budget = Duration::from_millis(self.settings.health_budget_ms);
        let previous = self.last_promotion().map_or(0, |entry| entry.in_vain);
        if age <= budget * NEW_PRIMARY_BUDGETS + self.health_timeout(age) { previous + u32::from(unhealthy) } else { 0 }
    }

    /// The latest promotion, skipping abandoned switchovers.
    #[must_use]
    pub fn last_promotion(&self) -> Option<&HistoryEntry> {
        self.history.iter().rfind(|entry| entry.outcome != Outcome::GivenUp)
    }

    /// The phase of `epoch`, if it is the newest.
    #[must_use]
    pub fn phase_of(&self, epoch: Epoch) -> Option<&Phase> {
        self.primary.as_ref().filter(|primary| primary.epoch == epoch).map(|primary| &primary.phase)
    }

    /// PostgreSQL: the timeline ID of the newest epoch. All writes that its primary acknowledged are on it. WAL on a lower
    /// timeline beyond the epoch's start was never acknowledged.
    #[must_use]
    pub fn timeline(&self) -> Option<u32> {
        u32::try_from(self.timeline_base?.checked_add_unsigned(self.epoch.0)?).ok()
    }

    /// PostgreSQL: the timeline ID that the new primary must use, if it is not simply the next one. That happens when an earlier
    /// epoch created no timeline, or one unknown to this primary.
    #[must_use]
    pub fn timeline_ahead(&self) -> Option<u32> {
        let current = self.primary.as_ref()?.began_at.as_ref()?.timeline()?;
        let wanted = self.timeline()?;
        (wanted > current.saturating_add(1)).then_some(wanted)
    }

    /// Whether `member` is the primary of `epoch`, that epoch is the newest, and the member has not stepped down.
    #[must_use]
    pub fn is_primary_in(&self, member: MemberId, epoch: Epoch) -> bool {
        self.primary.as_ref().is_some_and(|primary| {
            primary.member == member && primary.epoch == epoch && !matches!(primary.phase, Phase::Vacated { .. })
        })
    }
}
