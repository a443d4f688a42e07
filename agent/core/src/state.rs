//! The state that Raft replicates. Only [`Command`]s change it, each as a compare-and-swap.
//!
//! No decision here uses wall-clock time: `at_ms` in the history is informational.

mod apply;
mod beginnings;
mod command;
mod history;
mod members;
mod outside;
mod restoring;
mod stop;

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

pub use beginnings::Beginnings;
pub use command::{Applied, Appointment, Command, Rejection, SyncChange};
pub use members::LEFT_OUT;
pub use outside::{HandedOver, taken_over};
pub use restoring::{Before, Restoring};
use serde::{Deserialize, Serialize};

use crate::Reason;
use crate::ids::{EngineKind, Epoch, MemberId};
use crate::position::Position;
use crate::settings::{Durability, Settings};

/// How many failovers and switchovers are remembered.
pub const HISTORY_MAX: usize = 200;
/// A primary is new for so many health budgets.
const NEW: u32 = 10;

/// The replicated state of one cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ClusterState {
    /// `None` until the one `Create` command was applied.
    pub created: Option<Created>,
    /// What all members share.
    pub settings: Settings,
    /// All members, witnesses included.
    pub members: BTreeMap<MemberId, MemberInfo>,
    /// The highest id that any member ever had: no id is given twice.
    #[serde(default)]
    pub highest_id: MemberId,
    /// The Raft directory (its random number) to which a member's id is bound, for good: an emptied directory never votes
    /// under the id of the lost one. Missing while the member has not been taken in.
    #[serde(default)]
    pub directories: BTreeMap<MemberId, u64>,
    /// Members that leave: they are given nothing new, and are removed once nothing depends on them.
    #[serde(default)]
    pub retiring: BTreeSet<MemberId>,
    /// The newest epoch; equal to `primary.epoch` where there is a primary.
    pub epoch: Epoch,
    /// Who may have a writable server, if anybody was ever appointed.
    pub primary: Option<Primary>,
    /// Everybody who was ever appointed: a receiver somewhere may still point at its server.
    #[serde(default)]
    pub ever_primary: BTreeSet<MemberId>,
    /// Identity of the database (PostgreSQL's system identifier), once known; a member with another one is refused.
    pub system_id: String,
    /// Those that it had in other major versions, each with the last life that had it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub systems: BTreeMap<u64, String>,
    /// Whose acknowledgements count.
    pub sync: SyncSet,
    /// No automatic failover while set.
    pub paused: bool,
    /// All servers shut down and stay down while set.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stopped: bool,
    /// A switchover that was asked for and has not ended.
    pub switchover: Option<Switchover>,
    /// How many were ever asked for.
    #[serde(default)]
    pub switchovers: u64,
    /// PostgreSQL: a timeline's number less its epoch. Each epoch has one of its own, so servers that were promoted apart never make
    /// two of one number, which nobody could tell apart.
    #[serde(default)]
    pub timeline_base: Option<i64>,
    /// MariaDB: see [`Beginnings`].
    #[serde(default)]
    pub beginnings: Beginnings,
    /// Whose data count: the number is a new one each time a backup has taken their place. Whoever holds others is copied anew.
    #[serde(default, skip_serializing_if = "is_first")]
    pub life: u64,
    /// How often an exchange was agreed on: the highest such number that was ever given.
    #[serde(default, skip_serializing_if = "is_first")]
    pub lives: u64,
    /// The value of `lives` at the last completed rollback.
    #[serde(default, skip_serializing_if = "is_first")]
    pub rolled_back: u64,
    /// A restore in place that was agreed on, and has not ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restoring: Option<Restoring>,
    /// In this epoch both clusters knew which of them serves: who was given up for lost before is not closed again.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub settled: Option<Epoch>,
    /// The data that the last one has replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub before: Option<Before>,
    /// Appointments, and switchovers that were given up; oldest first, at most [`HISTORY_MAX`].
    pub history: VecDeque<HistoryEntry>,
}

/// What never changes in the life of a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Created {
    /// The name in the settings file.
    pub name: String,
    /// Random identity, drawn when the cluster was created.
    pub cluster_id: String,
    /// Raised only by a forced new cluster; the fencing token is (generation, epoch).
    pub generation: u64,
    /// The kind of its servers.
    pub engine: EngineKind,
}

/// One member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberInfo {
    /// Name for people and certificates.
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
    /// What it may and may not become.
    #[serde(default)]
    pub tags: Tags,
}

/// Tags of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Tags {
    /// Never appointed.
    pub nofailover: bool,
    /// Never in the sync set.
    pub nosync: bool,
    /// Higher is preferred among equals.
    pub priority: i32,
}

/// The appointed member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Primary {
    /// Whom.
    pub member: MemberId,
    /// In which epoch.
    pub epoch: Epoch,
    /// How far it has come.
    pub phase: Phase,
    /// What its transactions carry: server UUID (MySQL), server id (MariaDB), empty (PostgreSQL).
    pub origin: String,
    /// Nobody else answered the freeze: the member may degrade at once.
    pub alone: bool,
    /// The longest lease that was in the settings at any time in this epoch, ms: what a new leader waits out.
    pub longest_lease_ms: u64,
    /// What it held when it was appointed: what its predecessor held beyond that is lost. Unknown where an older agent appointed it.
    #[serde(default)]
    pub began_at: Option<Position>,
    /// Set while another cluster has the writes that this one gave it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub handed_over: Option<HandedOver>,
}

/// How far an appointment has come.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Phase {
    /// Committed; the member may not have promoted yet.
    Appointed,
    /// The member reported itself writable.
    Serving,
    /// Its supervisor confirmed the server stopped or fenced. Final: nobody becomes writable in this epoch again.
    Vacated {
        /// Why, for people.
        reason: String,
        /// The final position where it is known.
        position: Option<Position>,
    },
}

/// Whose acknowledgements a commit waits for, and what a candidate must hold.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncSet {
    /// +1 at each `SetSync` and `Appoint`.
    pub version: u64,
    /// The replicas that may be able to acknowledge.
    pub members: BTreeSet<MemberId>,
    /// How many of them a commit waits for.
    pub required_acks: u32,
    /// Whether commits wait at all.
    pub mode: SyncMode,
    /// Nobody who lacks this is appointed.
    pub floor: Option<Position>,
    /// Losses of memory that the floor makes good ([`crate::message::Memory::Lost`]): it was read after they were told.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub recalled: BTreeMap<MemberId, u64>,
}

/// Whether commits wait for replicas.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SyncMode {
    /// They do.
    #[default]
    Sync,
    /// They may have been released: only the member that serves may be appointed.
    Degraded,
    /// They never do.
    Async,
    /// No member has a writable server: one outside takes the writes, and until it has stopped nobody is appointed.
    Outside,
}

/// A switchover that was asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switchover {
    /// Unique among the requests of this cluster.
    pub id: u64,
    /// In which epoch it was asked for; void in any other.
    pub epoch: Epoch,
    /// To whom; the best candidate where nobody is named.
    pub to: Option<MemberId>,
    /// Accept the loss of acknowledged writes: nothing is required of the candidate.
    #[serde(default)]
    pub allow_data_loss: bool,
    /// Who asked, for people.
    pub reason: String,
    /// The identity of the cluster that is to take the writes; empty where a member is.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub heir: String,
}

/// One appointment, or a switchover that was given up before anybody was appointed; for people.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct HistoryEntry {
    /// The epoch that began; of a switchover that was given up, the epoch that goes on.
    pub epoch: Epoch,
    /// Who was appointed, or stayed primary.
    pub member: MemberId,
    /// Who was primary before.
    pub former: Option<MemberId>,
    /// Why.
    pub reason: AppointReason,
    /// Unix time of the proposal in ms; decides nothing here. Of two sites that serve, the one that took over last counts.
    pub at_ms: u64,
    /// How it ended.
    pub outcome: Outcome,
    /// Milliseconds of each phase, by its name: detect, fence, freeze, choose, promote, publish. Each is counted from the end of
    /// the one that ended before it.
    pub phases_ms: BTreeMap<String, f64>,
    /// What was lost, bytes (PostgreSQL) or transactions; 0 in `sync`. An estimate from the former primary's last reports
    /// and its pace; at least what was really lost once that member has come back ([`Command::CorrectLoss`]).
    pub lost: u64,
    /// Why, in words: what happened, and what stood against it. Empty where an older agent wrote it.
    #[serde(default)]
    pub why: String,
    /// How many appointments in a row, this one included, replaced a server that was sick when it had only just taken over. See
    /// [`ClusterState::health_patience`].
    #[serde(default)]
    pub in_vain: u32,
}

/// Why a member was appointed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AppointReason {
    /// The first primary of the cluster.
    Bootstrap,
    /// The server process ended.
    Crash,
    /// The server lives but its health checks failed.
    Unhealthy,
    /// The member was silent.
    Silent,
    /// An appointed member did not serve in time.
    NotServing,
    /// Asked for.
    Switchover,
    /// Asked for, with loss of data accepted.
    Forced,
    /// The same member again, in a new epoch: restart in place or rollback.
    Restart,
}

/// How an appointment ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Outcome {
    /// Not known yet.
    Pending,
    /// The member served.
    Served,
    /// It never served.
    Failed,
    /// A switchover that changed nothing.
    #[serde(rename = "given_up")]
    GivenUp,
}

/// Where nothing was ever restored in place the state looks as older agents write it.
#[allow(clippy::trivially_copy_pass_by_ref)]
fn is_first(life: &u64) -> bool {
    *life == 0
}

// === impl HistoryEntry ===

impl HistoryEntry {
    /// From the last moment known to be writable until the member was writable, ms.
    #[must_use]
    pub fn until_writable_ms(&self) -> f64 {
        self.phases_ms.iter().filter(|(phase, _)| *phase != "publish").map(|(_, ms)| ms).sum()
    }
}

// === impl MemberInfo ===

impl MemberInfo {
    /// Whether both have the same name or are reached at the same address: one of them stands for the other.
    #[must_use]
    pub fn is_same_place(&self, other: &Self) -> bool {
        let same = |mine: &str, theirs: &str| !mine.is_empty() && mine == theirs;
        same(&self.name, &other.name) || same(&self.peer_address, &other.peer_address)
    }
}

// === impl ClusterState ===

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

    /// Members that have a database and stay.
    pub fn staying_databases(&self) -> impl Iterator<Item = (MemberId, &MemberInfo)> {
        self.databases().filter(|(id, _)| !self.retiring.contains(id))
    }

    /// The highest id that is or was in use.
    #[must_use]
    pub fn highest_id(&self) -> MemberId {
        self.members.keys().next_back().copied().unwrap_or_default().max(self.highest_id)
    }

    /// Whether `member` was removed, or its id never can be given again.
    #[must_use]
    pub fn is_spent(&self, member: MemberId) -> bool {
        self.created.is_some() && !member.is_outside() && member <= self.highest_id() && !self.members.contains_key(&member)
    }

    /// How many acknowledgements the settings ask for: `required_acks`, or half the database members that stay, rounded down;
    /// MariaDB's servers cannot wait for more than one.
    #[must_use]
    pub fn wanted_acks(&self) -> u32 {
        if self.settings.durability == Durability::Async {
            return 0;
        }
        let databases = u32::try_from(self.staying_databases().count()).unwrap_or(u32::MAX);
        let wanted = if self.settings.required_acks == 0 { databases / 2 } else { self.settings.required_acks };
        let limit = if self.engine() == Some(EngineKind::Mariadb) { 1 } else { databases.saturating_sub(1) };
        wanted.min(limit)
    }

    /// Whether the tags and the sync set allow `member` to succeed the primary.
    #[must_use]
    pub fn is_candidate(&self, member: MemberId) -> bool {
        let counts =
            self.sync.mode == SyncMode::Async || (self.sync.mode == SyncMode::Sync && self.sync.members.contains(&member));
        let is_primary = self.primary.as_ref().is_some_and(|primary| primary.member == member);
        let allowed = self.staying_databases().any(|(id, info)| id == member && !info.tags.nofailover);
        counts && allowed && !is_primary
    }

    /// How long a primary's health probes may fail in a row before its server is ended, `age` after it was appointed: the health
    /// budget, but where another change would only give a machine that has too much to do even more.
    /// * Nobody could take over, so that nothing but a restart would follow: four times as long, and twice that after each restart that
    ///   did not help, up to sixteen times.
    /// * The last one to take over was sick soon as well ([`HistoryEntry::in_vain`]): the same, while this one is new.
    #[must_use]
    pub fn health_patience(&self, age: Duration) -> Duration {
        let budget = Duration::from_millis(self.settings.health_budget_ms);
        if self.can_fail_over() {
            let in_vain = self.newest_appointment().map_or(0, |entry| entry.in_vain);
            let patience = budget * (2 << in_vain.min(3));
            let new = in_vain > 0 && age <= budget * NEW + patience;
            return if new { patience } else { budget };
        }
        budget * (4 << self.unhealthy_streak().min(2))
    }

    /// How many of the latest promotions in a row replaced an unhealthy server.
    pub(crate) fn unhealthy_streak(&self) -> u32 {
        self.history.iter().rev().take_while(|entry| Reason::ServerUnhealthy.is_in(&entry.why)).map(|_| 1).sum()
    }

    /// [`Self::health_patience`] without the back-off, which is meant for overload: for a server that makes no progress at all.
    pub(crate) fn stall_patience(&self) -> Duration {
        Duration::from_millis(self.settings.health_budget_ms) * if self.can_fail_over() { 1 } else { 4 }
    }

    /// How long the newest promotion may take. It doubles after each failed promotion in a row, up to sixteen times the setting.
    /// With a fixed limit, overloaded members would be killed during promotion one after another, and none would ever serve.
    #[must_use]
    pub fn promotion_timeout(&self) -> Duration {
        let since_last_primary = self.history.iter().rev().take_while(|entry| entry.outcome != Outcome::Served);
        let failures = since_last_primary.filter(|entry| entry.outcome == Outcome::Failed).count();
        Duration::from_millis(self.settings.failover.serving_timeout_ms) * (1 << failures.min(4))
    }

    fn can_fail_over(&self) -> bool {
        self.sync.mode != SyncMode::Degraded && self.databases().count() > 1
    }

    /// What [`HistoryEntry::in_vain`] will be if the primary ends `age` after its appointment. Only a sick one counts; a busy machine has
    /// other ends as well, and they change nothing.
    #[must_use]
    pub fn in_vain(&self, age: Duration, sick: bool) -> u32 {
        let budget = Duration::from_millis(self.settings.health_budget_ms);
        let before = self.newest_appointment().map_or(0, |entry| entry.in_vain);
        if age <= budget * NEW + self.health_patience(age) { before + u32::from(sick) } else { 0 }
    }

    /// The newest appointment: switchovers that were given up since may stand behind it.
    #[must_use]
    pub fn newest_appointment(&self) -> Option<&HistoryEntry> {
        self.history.iter().rfind(|entry| entry.outcome != Outcome::GivenUp)
    }

    /// The phase of `epoch`, if it is the newest.
    #[must_use]
    pub fn phase_of(&self, epoch: Epoch) -> Option<&Phase> {
        self.primary.as_ref().filter(|primary| primary.epoch == epoch).map(|primary| &primary.phase)
    }

    /// PostgreSQL: the number of the newest epoch's timeline. Whatever its primary acknowledged is on that one; what lies on a lower
    /// one, beyond where the epoch began, was never acknowledged.
    #[must_use]
    pub fn timeline(&self) -> Option<u32> {
        u32::try_from(self.timeline_base?.checked_add_unsigned(self.epoch.0)?).ok()
    }

    /// PostgreSQL: the number that the timeline of the newest epoch must get, where it is not simply the next one: an epoch before it
    /// has made no timeline, or one that this primary does not know.
    #[must_use]
    pub fn timeline_ahead(&self) -> Option<u32> {
        let held = self.primary.as_ref()?.began_at.as_ref()?.timeline()?;
        let wanted = self.timeline()?;
        (wanted > held.saturating_add(1)).then_some(wanted)
    }

    /// Whether `member` is the primary of the newest epoch and has not vacated it.
    #[must_use]
    pub fn names(&self, member: MemberId, epoch: Epoch) -> bool {
        self.primary.as_ref().is_some_and(|primary| {
            primary.member == member && primary.epoch == epoch && !matches!(primary.phase, Phase::Vacated { .. })
        })
    }
}
