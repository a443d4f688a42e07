//! Journal entries, as they are stored and served. Times are Unix milliseconds by the recording member's clock.

use std::collections::{BTreeMap, BTreeSet};

use regent_core::Epoch;
use regent_core::requests::PATHS_WITH_DRY_RUN;
use regent_core::state::{Outcome, PromotionReason};
use serde::{Deserialize, Serialize};

use crate::alerts::Alert;
use crate::disposal::Disposal;
use crate::export::{duration, time};
use crate::uptime::Span;

/// One line of a member's journal.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Entry {
    /// The member that recorded it.
    pub member: String,
    /// The sequence number. At least the Unix time of writing in µs, so numbers do not repeat after a disk is replaced.
    pub seq: u64,
    /// When it happened.
    pub at_ms: u64,
    /// The event as a sentence.
    pub summary: String,
    #[serde(flatten)]
    pub event: Event,
}

/// What the journal records.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub enum Event {
    /// An API request that changes something, or that was refused.
    Request(Request),
    /// A bootstrap, failover or switchover.
    Promotion(Promotion),
    /// A problem began or ended.
    Alert(Alert),
    /// A time span in which the cluster was observed to accept writes.
    Writable(Span),
    /// A scheduled base backup became due.
    BackupDue {
        /// When the next base backup is due.
        until_ms: u64,
    },
    /// A base backup is in the repository.
    Backup {
        /// Its name in the repository.
        id: String,
    },
    /// A restore or restore drill ended.
    Restore(Restore),
    /// Backups were deleted because they exceeded the maximum age.
    Disposal(Disposal),
    /// Events were counted and not recorded, because of the rate limit, a full queue or a failing disk.
    Dropped { count: u64 },
    /// A kind from a newer release, or an incident that has only a summary, such as a crash.
    #[serde(other)]
    Other,
}

/// An audited API request. The agent records an accepted one twice: before it acts, and with the result.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// The request ID, which links the request's two entries.
    pub id: String,
    /// The name of the token or certificate. `None` if the caller did not authenticate.
    pub actor: Option<String>,
    /// The caller's IP address.
    pub address: String,
    /// The HTTP method, path and query.
    pub action: String,
    /// The body, without secrets.
    pub parameters: String,
    /// The HTTP status. `None` while the outcome is unknown.
    pub status: Option<u16>,
    /// The error message, if any.
    pub error: String,
}

/// The body of `POST /journal`: a request that did not reach an agent, such as a change of a Kubernetes object.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reported {
    /// When it was made.
    pub at_ms: u64,
    /// The request itself. The audit log shows it once, however often it is reported.
    #[serde(flatten)]
    pub request: Request,
}

/// A finished entry of the failover history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Promotion {
    /// The new epoch.
    pub epoch: Epoch,
    /// The promoted member.
    pub primary: String,
    /// The former primary.
    pub former: Option<String>,
    /// The kind of promotion.
    pub reason: PromotionReason,
    /// How it ended.
    pub outcome: Outcome,
    /// A description of the cause.
    pub why: String,
    /// The duration of each phase.
    pub phases_ms: BTreeMap<String, f64>,
    /// Estimated loss, in bytes of WAL or in transactions.
    pub lost: u64,
    /// Whether this member sends the notification.
    pub notify: bool,
}

/// A timed restore.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Restore {
    /// Whether it restored a temporary copy only.
    pub drill: bool,
    /// The recovery target, or the base backup of a drill.
    pub target: String,
    /// How long it took.
    pub duration_ms: u64,
    /// Why it failed. Empty if it succeeded.
    pub error: String,
}

/// The reply to `GET /journal`.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Page {
    /// In the order of writing.
    pub entries: Vec<Entry>,
    /// The value of the `after` query parameter that fetches the next page, if there is one.
    pub next: Option<u64>,
}

impl Page {
    /// Ends the page after `count` entries. More stay if they have the `seq` of the last, because the next page would skip them.
    #[must_use]
    pub fn limited_to(mut self, count: usize) -> Self {
        if self.entries.len() > count
            && let Some(last) = self.entries[..count].last().map(|entry| entry.seq)
        {
            self.entries.truncate(count + self.entries[count..].iter().take_while(|entry| entry.seq == last).count());
            self.next = Some(last);
        }
        self
    }
}

impl Event {
    /// Whether the recording member sends this event to its notification targets.
    #[must_use]
    pub fn notifies(&self) -> bool {
        match self {
            Self::Promotion(promotion) => promotion.notify,
            Self::Alert(alert) => !alert.folded,
            Self::Restore(restore) => !restore.drill,
            _ => false,
        }
    }

    /// The event as a sentence.
    #[must_use]
    pub fn summary(&self) -> String {
        match self {
            Self::Request(request) => request.summary(),
            Self::Promotion(promotion) => promotion.summary(),
            Self::Alert(alert) => alert.summary(),
            Self::Writable(span) => format!("Writable from {} to {}", time(span.from_ms), time(span.to_ms)),
            Self::BackupDue { .. } => "A base backup is due".to_owned(),
            Self::Backup { id } => format!("Base backup {id} is complete"),
            Self::Restore(restore) if restore.is_cancelled() => format!("Restore of {} was cancelled", restore.target),
            Self::Restore(Restore { drill, target, duration_ms, error }) => {
                let title = if *drill { "Restore drill".to_owned() } else { format!("Restore of {target}") };
                if error.is_empty() {
                    format!("{title} took {}", duration(*duration_ms))
                } else {
                    format!("{title} failed: {error}")
                }
            }
            Self::Disposal(disposal) => {
                format!("{} of {}", if disposal.finished { "Disposal" } else { "Unfinished disposal" }, disposal.scope())
            }
            Self::Dropped { count } => format!("Events left out by the rate limit or a failing disk: {count}"),
            Self::Other => String::new(),
        }
    }
}

impl Request {
    /// Whether the request was a dry run. `dry_run` in the body counts only for `PATHS_WITH_DRY_RUN`, because older agents ignore
    /// it on other paths and execute the request.
    fn is_dry_run(&self) -> bool {
        let (request, flags) = self.action.split_once('?').unwrap_or((&self.action, ""));
        let reads_body = PATHS_WITH_DRY_RUN.iter().any(|path| request.ends_with(path));
        let body = serde_json::from_str::<serde_json::Value>(&self.parameters).unwrap_or_default();
        flags.contains("dry_run") || (reads_body && body["dry_run"] == true)
    }

    fn summary(&self) -> String {
        let result = match self.status {
            Some(200..=299) if self.is_dry_run() => "dry run, nothing changed".to_owned(),
            Some(101 | 200..=299) => "accepted".to_owned(),
            None | Some(504) => "outcome unknown".to_owned(),
            Some(status) => format!("refused ({status}): {}", self.error),
        };
        format!("{}: {result}", format!("{} {}", self.action, self.parameters).trim_end())
    }
}

impl Restore {
    /// The error of a restore that an operator cancelled.
    pub const CANCELLED: &str = "cancelled: the cluster's data are unchanged";

    pub(crate) fn is_cancelled(&self) -> bool {
        self.error == Self::CANCELLED
    }
}

impl Promotion {
    pub(crate) fn is_restore(&self) -> bool {
        regent_core::compat::is_restore(&self.why)
    }

    fn summary(&self) -> String {
        let Self { primary, why, .. } = self;
        let title = match self.reason {
            _ if self.is_restore() => "Restore",
            PromotionReason::Bootstrap => "Bootstrap",
            PromotionReason::Switchover => "Switchover",
            PromotionReason::Restart => "Restart in place",
            _ => "Failover",
        };
        let result = match (self.outcome, self.former.as_ref().filter(|former| *former != primary)) {
            (Outcome::Served, Some(former)) => format!("{primary} replaced {former} as primary"),
            (Outcome::Served, None) => format!("{primary} is primary"),
            (Outcome::GivenUp, _) => format!("aborted, {primary} stays primary"),
            (Outcome::Pending | Outcome::Failed, _) => format!("{primary} did not become writable"),
        };
        let cause = if why.is_empty() { String::new() } else { format!(" ({why})") };
        let loss = if self.lost > 0 { ". Acknowledged writes were lost" } else { "" };
        format!("{title}: {result}{cause}{loss}")
    }
}

impl Entry {
    /// Equal for entries that describe one event.
    fn dedup_key(&self) -> String {
        let Self { member, seq, at_ms, .. } = self;
        match &self.event {
            Event::Request(Request { id, actor, action, parameters, .. }) => {
                format!("request {id} {actor:?} {action} {parameters}")
            }
            Event::Promotion(promotion) => format!("promotion {} {at_ms}", promotion.epoch),
            Event::BackupDue { .. } => format!("due {at_ms}"),
            Event::Backup { id } => format!("backup {id}"),
            Event::Restore(_) => format!("restore {at_ms}"),
            Event::Disposal(disposal) => format!("disposal {} {at_ms}", disposal.history),
            _ => format!("entry {member} {seq}"),
        }
    }
}

/// Sorts the entries of all members by time. Of those that describe one event, it keeps the last written.
#[must_use]
pub fn merge(mut entries: Vec<Entry>) -> Vec<Entry> {
    let mut seen = BTreeSet::new();
    // A deletion of expired backups has a start record and an end record. Keep the end record regardless of `seq`. The start
    // record has the higher `seq` if it was copied from the backup repository later.
    let is_unfinished = |entry: &Entry| matches!(&entry.event, Event::Disposal(disposal) if !disposal.finished);
    entries.sort_by_key(|entry| (is_unfinished(entry), std::cmp::Reverse(entry.seq)));
    entries.retain(|entry| seen.insert(entry.dedup_key()));
    entries.sort_by_key(|entry| (entry.at_ms, entry.seq));
    entries
}
