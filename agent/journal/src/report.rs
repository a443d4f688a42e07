//! The SLA report. Time counts as available only if a member's journal records that the cluster accepted writes then.

use std::collections::BTreeMap;
use std::ops::Range;

use regent_core::Epoch;
use regent_core::state::PromotionReason;
use serde::Serialize;

use crate::alerts::Condition;
use crate::disposal::Disposal;
use crate::uptime::Span;
use crate::{Entry, Event, Restore};

/// Tolerance for clock skew between members, and for imprecise event times.
const CLOCK_TOLERANCE_MS: u64 = 1000;
/// The journal may learn this late that the cluster accepted writes.
const EVIDENCE_DELAY_MS: u64 = 3000;
/// After a failover, commits may wait this long for a replica.
const FAILOVER_RECOVERY_MS: u64 = 60_000;
/// A new cluster may take this long to accept its first write.
const BOOTSTRAP_GRACE_MS: u64 = 600_000;

/// What the service level agreement promises.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct Targets {
    /// The longest acceptable restore time.
    pub restore_ms: u64,
    /// The share of scheduled base backups that must be taken.
    pub backup_percent: f64,
}

/// The report for one period.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub struct Report {
    /// The start of the period, or the first write of a cluster that was bootstrapped in it.
    pub from_ms: u64,
    /// The end of the period, at most the present.
    pub to_ms: u64,
    /// `None` for an empty period.
    pub availability_percent: Option<f64>,
    /// The total of all outages.
    pub downtime_ms: u64,
    /// The part of `downtime_ms` that switchovers and restores caused.
    pub planned_downtime_ms: u64,
    /// Oldest first.
    pub outages: Vec<Outage>,
    /// Restores and drills, oldest first.
    pub restores: Vec<TimedRestore>,
    /// Whether all restores succeeded within the target time. `None` if there was none.
    pub restore_target_met: Option<bool>,
    /// The number of scheduled base backups, excluding any that is still pending and not yet late.
    pub backups_due: usize,
    /// The scheduled times of missed base backups: none was taken before the next scheduled time.
    pub backups_missed_ms: Vec<u64>,
    /// The share of due base backups that were taken. `None` if none was due.
    pub backup_percent: Option<f64>,
    /// Whether `backup_percent` meets the target. `None` if no backup was due.
    pub backup_target_met: Option<bool>,
    /// The deletions of backups that exceeded the maximum age, oldest first.
    pub disposals: Vec<TimedDisposal>,
    pub targets: Targets,
}

/// A period for which no journal records that the cluster accepted writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Outage {
    pub from_ms: u64,
    pub duration_ms: u64,
    /// The most severe cause that was recorded during the outage.
    pub cause: Cause,
    /// The summary of the journal entry that gave the cause.
    pub detail: String,
}

/// Why the cluster accepted no writes, in increasing order of severity.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// No journal says why.
    #[default]
    NoEvidence,
    /// Commits stalled, or no member could be promoted.
    NotWritable,
    /// A switchover, which is planned.
    Switchover,
    /// The primary failed.
    Failover,
    /// A restore in place, which is planned.
    Restore,
    /// A majority of the members was unreachable.
    NoQuorum,
}

/// A restore, compared with the SLA's restore time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TimedRestore {
    /// When it ended.
    pub at_ms: u64,
    /// What was restored, and how long it took.
    #[serde(flatten)]
    pub restore: Restore,
    /// Whether it succeeded in time.
    pub target_met: bool,
}

/// A deletion of expired backups, with its time.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct TimedDisposal {
    /// When it began.
    pub at_ms: u64,
    /// The affected backups and the outcome.
    #[serde(flatten)]
    pub disposal: Disposal,
}

impl Default for Targets {
    fn default() -> Self {
        Self { restore_ms: 600_000, backup_percent: 99.0 }
    }
}

impl Report {
    /// `entries` are [merged](crate::merge), and include everything recorded since the start of `period`.
    #[must_use]
    pub fn new(entries: &[Entry], period: Range<u64>, now_ms: u64, targets: Targets) -> Self {
        let spans = writable_ranges(entries);
        let disposals = disposals(entries, &period);
        let period = measured_period(entries, &spans, period, now_ms);
        let outages: Vec<Outage> = gaps(&spans, &period).into_iter().map(|gap| outage(entries, &gap)).collect();
        let downtime_ms: u64 = outages.iter().map(|outage| outage.duration_ms).sum();
        let planned = outages.iter().filter(|outage| matches!(outage.cause, Cause::Switchover | Cause::Restore));
        let restores = restores(entries, &period, targets);
        let (backups_due, backups_missed_ms) = backup_compliance(entries, &period, now_ms);
        let backup_percent = remaining_percent(backups_missed_ms.len() as u64, backups_due as u64);
        Self {
            from_ms: period.start,
            to_ms: period.end,
            availability_percent: remaining_percent(downtime_ms, period.end - period.start),
            downtime_ms,
            planned_downtime_ms: planned.map(|outage| outage.duration_ms).sum(),
            outages,
            restore_target_met: restores.iter().map(|restore| restore.target_met).min(),
            restores,
            backups_due,
            backups_missed_ms,
            backup_percent,
            backup_target_met: backup_percent.map(|percent| percent >= targets.backup_percent),
            disposals,
            targets,
        }
    }
}

fn remaining_percent(part: u64, whole: u64) -> Option<f64> {
    (whole > 0).then(|| (whole - part) as f64 * 100.0 / whole as f64)
}

/// The periods in which the cluster accepted writes, sorted. The spans that the primary recorded (`direct`) take precedence,
/// because the other members miss short commit stalls. In each epoch, the other members' spans count only before the primary's
/// first span and after its last.
fn writable_ranges(entries: &[Entry]) -> Vec<Range<u64>> {
    let spans = entries.iter().filter_map(|entry| if let Event::Writable(span) = entry.event { Some(span) } else { None });
    let (direct, indirect): (Vec<Span>, Vec<Span>) = spans.partition(|span| span.direct);
    let mut covered: BTreeMap<Epoch, Range<u64>> = BTreeMap::new();
    for span in &direct {
        let known = covered.entry(span.epoch).or_insert(span.from_ms..span.to_ms);
        *known = known.start.min(span.from_ms)..known.end.max(span.to_ms);
    }
    let mut times: Vec<Range<u64>> = direct.iter().map(|span| span.from_ms..span.to_ms).collect();
    for Span { from_ms, to_ms, epoch, .. } in indirect {
        let known = covered.get(&epoch).cloned().unwrap_or_default();
        times.extend([from_ms..to_ms.min(known.start), from_ms.max(known.end)..to_ms]);
    }
    times.retain(|time| !time.is_empty());
    times.sort_by_key(|time| time.start);
    times
}

fn measured_period(entries: &[Entry], spans: &[Range<u64>], period: Range<u64>, now_ms: u64) -> Range<u64> {
    let newest_ms = spans.iter().map(|span| span.end).max().filter(|end| end.abs_diff(now_ms) < EVIDENCE_DELAY_MS);
    let end = period.end.min(newest_ms.unwrap_or(now_ms));
    let bootstrap_ms = entries.iter().find_map(|entry| match &entry.event {
        Event::Promotion(promotion) if promotion.reason == PromotionReason::Bootstrap => Some(entry.at_ms),
        _ => None,
    });
    let start = match (bootstrap_ms, spans.first()) {
        // Writes before the bootstrap mean that the cluster was bootstrapped again, so measure the whole period.
        (Some(at_ms), Some(first)) if first.start + CLOCK_TOLERANCE_MS < at_ms => 0,
        (Some(at_ms), Some(first)) if first.start < at_ms + BOOTSTRAP_GRACE_MS => first.start,
        (at_ms, _) => at_ms.unwrap_or(0),
    };
    period.start.max(start).min(end)..end
}

fn gaps(spans: &[Range<u64>], period: &Range<u64>) -> Vec<Range<u64>> {
    let (mut gaps, mut covered_ms) = (Vec::new(), period.start);
    for span in spans {
        gaps.push(covered_ms..span.start.min(period.end));
        covered_ms = covered_ms.max(span.end);
    }
    gaps.push(covered_ms..period.end);
    gaps.retain(|gap| !gap.is_empty());
    gaps
}

fn outage(entries: &[Entry], gap: &Range<u64>) -> Outage {
    let first = entries.partition_point(|entry| entry.at_ms + CLOCK_TOLERANCE_MS < gap.start);
    let during = entries[first..].iter().take_while(|entry| entry.at_ms <= gap.end + CLOCK_TOLERANCE_MS);
    let causes = during.filter_map(|entry| Some((cause(entry, gap)?, entry.summary.clone())));
    let stall = || is_stall(&entries[first..], gap).then(|| (Cause::NotWritable, "Commits stalled".to_owned()));
    let (cause, detail) = causes.max_by_key(|(cause, _)| *cause).or_else(stall).unwrap_or_default();
    Outage { from_ms: gap.start, duration_ms: gap.end - gap.start, cause, detail }
}

/// Whether one primary recorded both ends of the gap, and a stall between them.
fn is_stall(entries: &[Entry], gap: &Range<u64>) -> bool {
    let spans = entries.iter().filter_map(|entry| if let Event::Writable(span) = entry.event { Some(span) } else { None });
    let mut spans = spans.filter(|span| span.direct && span.to_ms >= gap.start);
    let Some(before) = spans.next() else { return false };
    // A new member may have inherited a span twice.
    let Some(after) = spans.find(|span| span.from_ms != before.from_ms) else { return false };
    (before.to_ms..after.from_ms) == *gap && before.epoch == after.epoch && after.after_stall
}

fn cause(entry: &Entry, gap: &Range<u64>) -> Option<Cause> {
    // A promotion or restore explains only a gap of about its own length. Otherwise a brief one could be reported as the cause of
    // a gap of weeks, for which the journal is merely missing.
    let explains =
        |duration_ms: u64| [gap.start, gap.end].iter().all(|edge| edge.abs_diff(entry.at_ms) <= duration_ms + EVIDENCE_DELAY_MS);
    match &entry.event {
        Event::Promotion(promotion) => {
            let duration_ms = promotion.phases_ms.values().sum::<f64>() as u64;
            match promotion.reason {
                PromotionReason::Bootstrap => None,
                _ if promotion.is_restore() => explains(duration_ms).then_some(Cause::Restore),
                PromotionReason::Switchover => explains(duration_ms).then_some(Cause::Switchover),
                _ => explains(duration_ms + FAILOVER_RECOVERY_MS).then_some(Cause::Failover),
            }
        }
        Event::Restore(restore) if !restore.drill && !restore.is_cancelled() && explains(restore.duration_ms) => {
            Some(Cause::Restore)
        }
        Event::Alert(alert) if alert.firing && alert.condition == Condition::NoQuorum => Some(Cause::NoQuorum),
        Event::Alert(alert) if alert.firing && alert.condition == Condition::NotWritable => Some(Cause::NotWritable),
        _ => None,
    }
}

fn restores(entries: &[Entry], period: &Range<u64>, targets: Targets) -> Vec<TimedRestore> {
    let timed = |entry: &Entry| {
        let Event::Restore(restore) = &entry.event else { return None };
        let target_met = restore.error.is_empty() && restore.duration_ms <= targets.restore_ms;
        (!restore.is_cancelled()).then(|| TimedRestore { at_ms: entry.at_ms, restore: restore.clone(), target_met })
    };
    entries.iter().filter(|entry| period.contains(&entry.at_ms)).filter_map(timed).collect()
}

fn disposals(entries: &[Entry], period: &Range<u64>) -> Vec<TimedDisposal> {
    let timed = |entry: &Entry| {
        let Event::Disposal(disposal) = &entry.event else { return None };
        Some(TimedDisposal { at_ms: entry.at_ms, disposal: disposal.clone() })
    };
    entries.iter().filter(|entry| period.contains(&entry.at_ms)).filter_map(timed).collect()
}

/// Returns the number of base backups that were due, and the scheduled times of the missed ones.
fn backup_compliance(entries: &[Entry], period: &Range<u64>, now_ms: u64) -> (usize, Vec<u64>) {
    let taken: Vec<u64> =
        entries.iter().filter(|entry| matches!(entry.event, Event::Backup { .. })).map(|entry| entry.at_ms).collect();
    let (mut met, mut missed) = (0, Vec::new());
    for entry in entries.iter().filter(|entry| period.contains(&entry.at_ms)) {
        let Event::BackupDue { until_ms } = entry.event else { continue };
        if taken.iter().any(|at_ms| (entry.at_ms..until_ms).contains(at_ms)) {
            met += 1;
        } else if until_ms <= now_ms {
            missed.push(entry.at_ms);
        }
    }
    (met + missed.len(), missed)
}
