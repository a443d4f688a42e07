//! Derives events from a member's periodic observation of the cluster.

mod conditions;

use jiff::Timestamp;
use regent_core::backup::{BackupStatus, BaseStatus, RestoreStatus};
use regent_core::member_names::MemberNames;
use regent_core::state::{HistoryEntry, Outcome, Phase, PromotionReason, SyncMode};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Epoch, MemberId};
use serde::{Deserialize, Serialize};

use crate::alerts::{Alerts, Condition};
use crate::{Entry, Event, Promotion, Restore};

/// One call of [`Watch::step`] records at most this many times at which a base backup was due.
const DUE_BACKUPS_MAX: usize = 100;
/// A cluster that is unavailable this long after `regentctl start` raises alerts again.
const START_GRACE_MS: u64 = 60_000;

/// What the journal needs to know about backups. In a pod, only the archiver's container has the rest of their configuration.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
pub struct BackupPlan {
    /// The base backup schedule, or `None` for the default. An invalid one does not stop the agent.
    pub at: Option<String>,
    /// How often the archiver reports, if that is configured.
    #[serde(default)]
    pub interval_s: u64,
}

impl BackupPlan {
    /// The agent's environment variable that holds the plan as JSON.
    pub const VARIABLE: &str = "REGENT_BACKUP_PLAN";
}

/// What a member knows at one moment.
#[derive(Clone, Copy)]
pub struct Status<'a> {
    pub now_ms: u64,
    /// This member.
    pub member: &'a MemberView,
    /// The cluster. Its `history` is not read.
    pub cluster: &'a ClusterView,
    /// The failover history.
    pub history: &'a [&'a HistoryEntry],
    /// Whether this member has had no contact with a majority for a whole lease.
    pub cut_off: bool,
    /// Whether the cluster was recently seen to accept writes.
    pub writable: bool,
    /// The archiver's report.
    pub backups: Option<&'a BackupStatus>,
    /// How often the archiver reports.
    pub archive_interval_ms: u64,
    /// The status of this member's in-place restore.
    pub restore: Option<&'a RestoreStatus>,
    /// The first scheduled base backup after a time.
    pub next_backup_ms: &'a dyn Fn(u64) -> Option<u64>,
}

/// Tracks which events are already recorded. It is persisted, so that a restart records no duplicates.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Watch {
    /// When [`Watch::step`] first saw the cluster. Promotions before that time are recorded without notifications.
    started_ms: Option<u64>,
    /// Whether replication was ever synchronous. A new cluster is degraded until its replicas are cloned, and must not alert.
    was_synchronous: bool,
    alerts: Alerts,
    /// When the cluster was last seen stopped, until it accepts writes again.
    #[serde(skip)]
    stopped_ms: Option<u64>,
    /// The epoch and time of the last recorded promotion.
    promotion: Option<(Epoch, u64)>,
    backup_due_ms: Option<u64>,
    /// The time of the last recorded base backup.
    backup_ms: u64,
    /// The time of the last recorded restore drill.
    drill_ms: u64,
    /// The end time of the last finished restore.
    restore_ms: u64,
    /// The `seq` of the last imported record of a deletion of expired backups.
    disposal_seq: u64,
    /// The ID and start of the running restore.
    restore: Option<(String, u64)>,
}

impl Watch {
    /// Returns the new events, each with its time.
    pub fn step(&mut self, status: Status<'_>) -> Vec<(u64, Event)> {
        if status.cluster.cluster_id.is_empty() {
            return Vec::new();
        }
        self.started_ms.get_or_insert(status.now_ms);
        self.was_synchronous |= status.cluster.sync.mode == SyncMode::Sync && !status.cluster.sync.members.is_empty();
        let mut events = self.promotion_events(status);
        let is_planned = self.is_planned_downtime(status);
        for (condition, finding) in conditions::evaluate(status, self.was_synchronous) {
            let finding = if is_planned { conditions::mute_availability_alerts(condition, finding) } else { finding };
            events.extend(self.alerts.step(status.now_ms, condition, finding).map(|alert| (status.now_ms, Event::Alert(alert))));
        }
        events.extend(std::iter::from_fn(|| self.backup_due(status)).take(DUE_BACKUPS_MAX));
        events.extend(status.backups.into_iter().flat_map(|backups| self.backup_events(backups)));
        events.extend(status.restore.and_then(|restore| self.restore_event(status.now_ms, restore)));
        events
    }

    /// Returns the deletions of expired backups among `records` that are not yet in the journal. The records come from the backup
    /// repository. Other kinds of record are ignored, so that the archiver cannot inject arbitrary events.
    pub fn disposals(&mut self, mut records: Vec<Entry>) -> Vec<(u64, Event)> {
        records.retain(|record| record.seq > self.disposal_seq && matches!(record.event, Event::Disposal(_)));
        self.disposal_seq = records.last().map_or(self.disposal_seq, |record| record.seq);
        records.into_iter().map(|record| (record.at_ms, record.event)).collect()
    }

    /// Whether an alert about unhealthy replicas is firing. Resolving it needs the other members' status from the Raft leader.
    #[must_use]
    pub fn needs_leader_view(&self) -> bool {
        self.alerts.is_firing(Condition::ReplicaUnhealthy)
    }

    fn is_planned_downtime(&mut self, status: Status<'_>) -> bool {
        if status.cluster.stopped {
            self.stopped_ms = Some(status.now_ms);
        } else if status.writable && status.cluster.phase == Some(Phase::Serving) {
            self.stopped_ms = None;
        }
        status.member.leaving || self.stopped_ms.is_some_and(|at_ms| status.now_ms.abs_diff(at_ms) < START_GRACE_MS)
    }

    fn promotion_events(&mut self, status: Status<'_>) -> Vec<(u64, Event)> {
        let key = |entry: &HistoryEntry| Some((entry.epoch, entry.at_ms));
        let recorded = status.history.iter().rposition(|entry| key(entry) == self.promotion);
        let name = |id: MemberId| match status.cluster.members.iter().find(|member| member.id == id) {
            Some(member) => member.name.clone(),
            None if id.is_source() => "the source server".to_owned(),
            None => id.to_string(),
        };
        let newest = status.history.last().map(|entry| entry.epoch);
        let mut events = Vec::new();
        for entry in &status.history[recorded.map_or(0, |index| index + 1)..] {
            if entry.outcome == Outcome::Pending && Some(entry.epoch) == newest {
                break;
            }
            // A restarted agent shows an older history while it replays its Raft log, so skip entries that are already recorded.
            if recorded.is_none() && self.promotion.is_some_and(|(_, at_ms)| entry.at_ms <= at_ms) {
                continue;
            }
            self.promotion = key(entry);
            let HistoryEntry { epoch, member, former, reason, at_ms, outcome, phases_ms, lost, why, .. } = (*entry).clone();
            let notify = Some(at_ms) > self.started_ms
                && member == status.member.id
                && outcome == Outcome::Served
                && !entry.is_planned_start()
                && reason != PromotionReason::Bootstrap;
            let why = MemberNames::from(status.cluster).apply(&why);
            let (primary, former) = (name(member), former.map(name));
            events.push((
                at_ms,
                Event::Promotion(Promotion { epoch, primary, former, reason, outcome, why, phases_ms, lost, notify }),
            ));
        }
        events
    }

    fn backup_due(&mut self, status: Status<'_>) -> Option<(u64, Event)> {
        // Recompute the next due time on each call, so that a changed schedule applies from now on. A due time that passed while
        // the agent was down is still recorded.
        let passed = self.backup_due_ms.filter(|due_ms| *due_ms <= status.now_ms);
        self.backup_due_ms = (status.next_backup_ms)(passed.unwrap_or(status.now_ms));
        Some((passed?, Event::BackupDue { until_ms: self.backup_due_ms? }))
    }

    fn backup_events(&mut self, backups: &BackupStatus) -> Vec<(u64, Event)> {
        let all = backups.bases.iter().map(|base| (taken_ms(base), base));
        let new = all.filter(|(at_ms, _)| *at_ms > self.backup_ms);
        let mut events: Vec<_> = new.map(|(at_ms, base)| (at_ms, Event::Backup { id: base.id.clone() })).collect();
        self.backup_ms = events.iter().map(|(at_ms, _)| *at_ms).max().unwrap_or(self.backup_ms);
        if let Some(drill) = backups.drill.clone().filter(|drill| drill.at_ms != self.drill_ms) {
            self.drill_ms = drill.at_ms;
            let restore = Restore { drill: true, target: drill.base, duration_ms: drill.duration_ms, error: drill.error };
            events.push((drill.at_ms, Event::Restore(restore)));
        }
        events
    }

    fn restore_event(&mut self, now_ms: u64, restore: &RestoreStatus) -> Option<(u64, Event)> {
        let started_ms = self.restore.take().filter(|(id, _)| *id == restore.id).map(|(_, started_ms)| started_ms);
        if !restore.over {
            self.restore = Some((restore.id.clone(), started_ms.unwrap_or(now_ms)));
            return None;
        }
        let is_new = std::mem::replace(&mut self.restore_ms, restore.ended_ms) != restore.ended_ms;
        if !is_new || restore.upgrade.is_some() || Some(restore.ended_ms) < self.started_ms {
            return None;
        }
        // No start time means that the restore began and ended between two steps, so record a duration of 0.
        let duration_ms = started_ms.map_or(0, |started_ms| restore.ended_ms.saturating_sub(started_ms));
        let (target, error) = (restore.wish.clone(), restore.error.clone());
        Some((restore.ended_ms, Event::Restore(Restore { drill: false, target, duration_ms, error })))
    }
}

/// When the backup was taken, from its name. `at_ms` is the time of its last transaction, which can precede the scheduled time.
fn taken_ms(base: &BaseStatus) -> u64 {
    let named = base.id.split_once('-').and_then(|(time, _)| time.parse::<Timestamp>().ok()?.as_millisecond().try_into().ok());
    named.unwrap_or(base.at_ms)
}
