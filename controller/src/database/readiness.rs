//! The conditions Ready, Reconciling and Stalled, from which kstatus (Flux, Helm) and Argo CD derive an object's health.
//!
//! kstatus treats an object without a status as healthy. So Database and Backup have a default status that means "not reconciled
//! yet".

use serde_json::{Value, json};

use super::backup::{Backup, BackupState};
use super::kind::{Condition, DatabaseStatus};
use super::plan::{BLOCKING_REASONS, Step, condition};

/// The `observedGeneration` of a Database that the controller has not seen.
pub(crate) const UNOBSERVED: i64 = -1;
const PENDING_MESSAGE: &str = "waiting for the Database named in spec.database to run";
const SUMMARY_TYPES: [&str; 3] = ["Ready", "Reconciling", "Stalled"];
/// Reasons for waits that the user chose. They can last for days, so they count as Ready and do not hold up a deployment.
const USER_WAIT_REASONS: [&str; 4] = ["Suspended", "WaitsForWindow", "WaitsForWord", "UpgradeWaits"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Health {
    Ready,
    Reconciling,
    Stalled,
}

/// The default statuses of a Database and of a Backup.
pub(super) fn default_statuses() -> [Value; 2] {
    let pending = backup_conditions(&BackupState::default(), "1970-01-01T00:00:00Z");
    [json!({ "observedGeneration": UNOBSERVED, "says": "" }), json!({ "says": PENDING_MESSAGE, "conditions": pending })]
}

/// Derives Ready, Reconciling and Stalled from the rest of `status`. `stored` supplies the transition times.
pub(super) fn summarize(status: &mut DatabaseStatus, stored: Option<&DatabaseStatus>, now: &str) {
    status.conditions.retain(|condition| !SUMMARY_TYPES.contains(&condition.type_.as_str()));
    // A failed step changes a condition after planning. With a new time, each write would trigger the next reconcile.
    for before in stored.iter().flat_map(|stored| &stored.conditions) {
        for same in status.conditions.iter_mut().filter(|each| each.type_ == before.type_ && each.status == before.status) {
            same.last_transition_time.clone_from(&before.last_transition_time);
        }
    }
    let summary = conditions(overall_health(status), stored.map_or(&[], |stored| &stored.conditions), now);
    status.conditions.extend(summary);
}

fn overall_health(status: &DatabaseStatus) -> (Health, &str, &str) {
    let failing = status.conditions.iter().filter(|condition| condition.status != "True");
    let mut verdicts: Vec<_> =
        failing.filter_map(|each| Some((health_impact(each)?, each.reason.as_str(), each.message.as_str()))).collect();
    let restore = status.restore.as_ref().filter(|restore| !restore.over);
    verdicts.extend(restore.map(|restore| (Health::Reconciling, "Restoring", restore.says.as_str())));
    let first = |health| verdicts.iter().find(|verdict| verdict.0 == health).copied();
    [Health::Stalled, Health::Reconciling, Health::Ready].into_iter().find_map(first).unwrap_or((Health::Ready, "AsWanted", ""))
}

/// Whether only the user can resolve this reason of a false `Settled`.
pub(super) fn is_stalled(reason: &str) -> bool {
    BLOCKING_REASONS.contains(&reason)
        || matches!(reason, "QuotaExceeded" | "InvalidSpec" | "EntryFailed" | "SecretUnusable" | "PodStuck" | "ServerFails")
}

/// How a false condition affects overall health. A failing backup is left to alerts: applications can still be deployed.
fn health_impact(condition: &Condition) -> Option<Health> {
    match (condition.type_.as_str(), condition.reason.as_str()) {
        ("Settled", reason) if is_stalled(reason) => Some(Health::Stalled),
        ("Settled", reason) if USER_WAIT_REASONS.contains(&reason) => Some(Health::Ready),
        ("Serving", "Sleeping" | "Standby") => Some(Health::Ready),
        ("Serving" | "Settled", _) | ("Redundant", "MemberMissing" | "WitnessMissing") => Some(Health::Reconciling),
        _ => None,
    }
}

pub(super) fn backup_conditions(state: &BackupState, now: &str) -> Vec<Condition> {
    let verdict = match state.state.as_str() {
        "" => (Health::Reconciling, "Pending", PENDING_MESSAGE),
        done @ ("Ready" | "Verified") => (Health::Ready, done, state.says.as_str()),
        failed @ ("Failed" | "Unusable") => (Health::Stalled, failed, state.says.as_str()),
        other => (Health::Reconciling, other, state.says.as_str()),
    };
    conditions(verdict, &state.conditions, now)
}

/// Rewrites a status that an earlier release left without its conditions.
pub(super) fn backfill_conditions(backup: &Backup) -> Option<Step> {
    let state =
        backup.status.clone().filter(|state| !state.state.is_empty() && backup_conditions(state, "") != state.conditions)?;
    Some(Step::Note { backup: backup.metadata.name.clone()?, state })
}

/// Removes the derived conditions and the default status from a Backup in memory, because planning must see neither.
pub(super) fn strip_derived_status(backup: &mut Backup) {
    if let Some(status) = &mut backup.status {
        status.conditions.clear();
        if status.says == PENDING_MESSAGE {
            status.says.clear();
        }
    }
    backup.status.take_if(|status| *status == BackupState::default());
}

/// Builds the summary conditions for `health`. Ready is always present, and Reconciling and Stalled only while they are true.
fn conditions((health, reason, message): (Health, &str, &str), stored: &[Condition], now: &str) -> Vec<Condition> {
    let build = |type_, is_true: bool| {
        let result = if is_true { Ok(()) } else { Err(("", String::new())) };
        Condition { reason: reason.to_owned(), message: message.to_owned(), ..condition(type_, result, stored, now) }
    };
    match health {
        Health::Ready => vec![build("Ready", true)],
        Health::Reconciling => vec![build("Ready", false), build("Reconciling", true)],
        Health::Stalled => vec![build("Ready", false), build("Stalled", true)],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn worst_condition_determines_overall_health() {
        for (failing, expected) in [
            (&[("Redundant", "OneMember"), ("Recoverable", "NoStore")][..], "Ready AsWanted"),
            (&[("Settled", "WaitsForWindow")], "Ready WaitsForWindow"),
            (&[("Serving", "NoPrimary"), ("Settled", "WaitsForWindow")], "Reconciling NoPrimary"),
            (&[("Serving", "Sleeping"), ("Settled", "RollingOut")], "Reconciling RollingOut"),
            (&[("Serving", "Starting"), ("Settled", "NameTaken")], "Stalled NameTaken"),
        ] {
            let conditions = failing.iter().map(|(type_, reason)| condition(type_, Err((reason, String::new())), &[], "then"));
            let mut status = DatabaseStatus { conditions: conditions.collect(), ..DatabaseStatus::default() };
            summarize(&mut status, None, "then");
            let stored = status.clone();
            summarize(&mut status, Some(&stored), "now");
            assert_eq!(status, stored, "a status that changes by itself would be written in a loop");
            let active = status.conditions.iter().find(|condition| condition.status == "True").unwrap();
            assert_eq!(format!("{} {}", active.type_, active.reason), expected);
        }
    }
}
