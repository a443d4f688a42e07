//! Decides when a condition becomes an alert, and suppresses the notifications of flapping alerts.

use std::collections::{BTreeMap, BTreeSet};

use regent_core::{Reason, Reasons};
use serde::{Deserialize, Serialize};

/// An alert is flapping if it fires again within this time after it ended. The notification that a flapping alert is resolved is
/// sent only after the alert has stayed clear for this long.
const FLAP_WINDOW_MS: u64 = 300_000;
/// These mean that something cannot be restored, which a notification about an earlier backup error does not tell.
const LOSSES: [Reason; 4] = [Reason::ArchiveGap, Reason::BackupDamaged, Reason::BackupForked, Reason::NoBaseBackup];

/// A problem that triggers a notification.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Condition {
    /// This member reaches no majority.
    NoQuorum,
    /// There is a quorum, but no primary accepts writes.
    NotWritable,
    /// Commits wait for no replica.
    ReplicationDegraded,
    /// A replica is down or cannot be promoted.
    ReplicaUnhealthy,
    /// Archiving, a base backup or a restore drill fails.
    BackupFailing,
    /// This member's data volume is nearly full.
    VolumeFull,
    /// This member's certificate or its CA expires soon.
    CertificateExpiring,
}

/// The start or end of a problem.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alert {
    pub condition: Condition,
    /// `true` when the problem starts, `false` when it is resolved.
    pub firing: bool,
    /// A description of the problem and the remedy.
    pub detail: String,
    /// Whether the notification is suppressed because the alert is flapping. The alert is still recorded.
    pub folded: bool,
}

/// The delivery status of one notification target: an item of the reply to `GET /notifications`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// The target's name.
    pub target: String,
    /// When the target last accepted a message from this agent.
    pub delivered_ms: Option<u64>,
    /// Why the last attempt failed. Empty if it succeeded.
    pub error: String,
}

/// The result of evaluating a condition on this member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The condition holds. The text describes the problem.
    Present(String),
    /// The condition does not hold.
    Absent,
    /// This member cannot tell, or another member reports the condition. The alert's state does not change.
    Unknown,
}

/// The state of all alerts.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Alerts(BTreeMap<Condition, State>);

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct State {
    #[serde(skip)]
    present_since_ms: Option<u64>,
    firing: bool,
    /// When the alert last ended. Cleared once it has stayed clear long enough not to count as flapping.
    ended_ms: Option<u64>,
    recurrences: u32,
    /// The codes of the [`LOSSES`] that were notified since the alert was last stable.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    losses: BTreeSet<String>,
}

impl State {
    /// Returns whether `detail` has a loss that was not notified yet.
    fn add_losses(&mut self, detail: &str) -> bool {
        let known = self.losses.len();
        let losses = Reasons::parse(detail).iter().filter(|reason| LOSSES.contains(reason));
        self.losses.extend(losses.map(|reason| reason.code().to_owned()));
        self.losses.len() > known
    }
}

impl Condition {
    /// How long the condition must hold before its alert fires. Some conditions hold briefly during an ordinary failover or
    /// restart, which should not raise an alert.
    fn min_duration_ms(self) -> u64 {
        match self {
            Self::NotWritable => 2_000,
            Self::BackupFailing => 10_000,
            Self::ReplicaUnhealthy => 30_000,
            _ => 0,
        }
    }
}

impl Alert {
    pub(crate) fn summary(&self) -> String {
        let (problem, resolved) = match self.condition {
            Condition::NoQuorum => ("Quorum lost", "Quorum regained"),
            Condition::NotWritable => ("No writable primary", "The primary is writable again"),
            Condition::ReplicationDegraded => ("Replication degraded", "Replication is no longer degraded"),
            Condition::ReplicaUnhealthy => ("Replica unhealthy", "All replicas are healthy again"),
            Condition::BackupFailing => ("Backups are failing", "This member reports no more backup errors"),
            Condition::VolumeFull => ("Data volume nearly full", "The data volume has space again"),
            Condition::CertificateExpiring => ("Certificate expiring", "Certificate renewed"),
        };
        let title = if self.firing { problem } else { resolved };
        if self.detail.is_empty() { title.to_owned() } else { format!("{title}: {}", self.detail) }
    }
}

impl Alerts {
    /// Whether `condition` has an alert that has not ended.
    #[must_use]
    pub fn is_firing(&self, condition: Condition) -> bool {
        self.0.get(&condition).is_some_and(|state| state.firing)
    }

    /// Returns the alert that begins, gets worse or ends now.
    pub fn step(&mut self, now_ms: u64, condition: Condition, finding: Finding) -> Option<Alert> {
        let state = self.0.entry(condition).or_default();
        let since_ms = state.present_since_ms.take().unwrap_or(now_ms).min(now_ms);
        let alert = |firing, detail, folded| Some(Alert { condition, firing, detail, folded });
        match finding {
            Finding::Present(detail) => {
                state.present_since_ms = Some(since_ms);
                if !state.firing && now_ms - since_ms < condition.min_duration_ms() {
                    return None;
                }
                let is_worse = condition == Condition::BackupFailing && state.add_losses(&detail);
                if std::mem::replace(&mut state.firing, true) && !is_worse {
                    return None;
                }
                state.recurrences += u32::from(state.ended_ms.take().is_some());
                alert(true, detail, state.recurrences > 1 && !is_worse)
            }
            Finding::Absent if state.firing => {
                (state.firing, state.ended_ms) = (false, Some(now_ms));
                alert(false, String::new(), state.recurrences > 0)
            }
            Finding::Absent | Finding::Unknown => {
                state.ended_ms.take_if(|ended_ms| now_ms.abs_diff(*ended_ms) >= FLAP_WINDOW_MS)?;
                state.losses.clear();
                let recurrences = Some(std::mem::take(&mut state.recurrences)).filter(|count| *count > 0)?;
                alert(false, format!("stable for {} min after {} occurrences", FLAP_WINDOW_MS / 60_000, recurrences + 1), false)
            }
        }
    }
}
