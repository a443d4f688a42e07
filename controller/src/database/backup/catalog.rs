//! Syncs `Backup` objects with the backup repository, and computes the `Recoverable` condition.

use jiff::{SignedDuration, Timestamp, Unit};
use kube::ResourceExt;
use regent_core::backup::{BackupStatus, BaseStatus};
use serde_json::json;

use super::{Backup, BackupState};
use crate::cluster::members::{Member, View};
use crate::cluster::objects::{Kind, Object};
use crate::database::kind::{Database, Recovery};
use crate::database::observed::ObservedState;
use crate::database::plan::{ConditionResult, Step, running_primary, synced_pods};
use crate::database::template::{MANAGER, owner};
use crate::names;

/// An archiver that has not reported for this long counts as stopped.
const REPORT_TIMEOUT: SignedDuration = SignedDuration::from_secs(120);
/// A backup has failed if the member asked to take it is idle this long after the request.
const START_TIMEOUT: SignedDuration = SignedDuration::from_mins(5);
/// WAL or binlog is archived every few seconds. A larger lag than this needs attention.
const MAX_ARCHIVE_LAG: SignedDuration = SignedDuration::from_mins(5);
/// How often the latest restorable time is refreshed. Each refresh is a write to the API server.
const REFRESH_PERIOD: SignedDuration = SignedDuration::from_secs(50);

/// The steps that sync the `Backup` objects with the repository.
pub(crate) fn steps(database: &Database, observed: &ObservedState, now: Timestamp) -> Vec<Step> {
    let report = observed.backups.as_ref().filter(|report| report.archives);
    // Create no objects for base backups from before a restore or upgrade. They belong to an earlier backup history, so restoring
    // them needs the history ID (`--backup-history`) as well as a time.
    let current = report.into_iter().flat_map(|report| &report.bases).filter(|base| base.founding.is_empty());
    let all: Vec<&BaseStatus> = current.collect();
    let mut unmatched = all.clone();
    unmatched.retain(|base| !observed.records.iter().any(|record| record.id() == Some(&base.id)));
    let mut steps = Vec::new();
    // Match requests first, so that a new base backup goes to the object that requested it. Only one backup runs at a time.
    let mut busy = observed.records.iter().any(Backup::is_running);
    for record in observed.records.iter().filter(|record| record.id().is_none()) {
        let step = request_step(database, observed, record, (&mut unmatched, busy), now);
        busy |= matches!(step, Some(Step::Save { .. }));
        steps.extend(step);
    }
    for record in &observed.records {
        let Some((id, report)) = record.id().zip(report) else { continue };
        // Also search the earlier backup histories: a new database can still be restored from their base backups.
        match report.bases.iter().find(|base| base.id == id) {
            Some(base) => steps.extend(status_step(record, BackupState { asked: record.state().asked, ..state_of(base) })),
            // Delete the object only if the listing is reliable: an unread repository lists nothing, and a damaged one may omit
            // backups.
            None if !all.is_empty() && report.restorable_ms.is_some() && report.trouble.is_empty() => {
                steps.push(Step::Forget(record.name_any()));
            }
            None => {}
        }
    }
    for base in unmatched {
        let (name, object) = unrequested_backup_object(database, base);
        steps.push(Step::Apply(object));
        steps.push(Step::Note { backup: name, state: state_of(base) });
    }
    steps
}

/// The next step for a requested backup that is not in the repository yet.
fn request_step(
    database: &Database,
    observed: &ObservedState,
    record: &Backup,
    (unmatched, busy): (&mut Vec<&BaseStatus>, bool),
    now: Timestamp,
) -> Option<Step> {
    let state = record.state();
    let waiting = |message: &str| {
        status_step(record, BackupState { state: "Waiting".to_owned(), says: message.to_owned(), ..state.clone() })
    };
    if database.backup_config().is_none() {
        return waiting("this database has no backup repository: set `backup: {store: …}` in the Database");
    }
    if let Ok(sent_at) = state.asked.parse::<Timestamp>() {
        // Match only base backups taken after the request, because earlier ones would lack commits. The request time is the
        // Backup object's creation time (rounded up to a whole second), or `sent_at` if that is earlier. Retries do not advance
        // it, so a retried backup eventually matches even if the primary's clock is behind.
        let since = record.creation_timestamp().map_or(sent_at, |created| sent_at.min(created.0 + SignedDuration::from_secs(1)));
        let is_newer = |base: &&BaseStatus| timestamp(base.at_ms) >= since;
        if let Some(index) = unmatched.iter().position(is_newer) {
            let base = unmatched.remove(index);
            return status_step(record, BackupState { asked: state.asked, ..state_of(base) });
        }
        let message =
            observed.maker.as_ref().map(|runner| [&runner.trouble, &runner.doing].into_iter().find(|text| !text.is_empty()));
        let message = message.flatten().cloned().unwrap_or_default();
        let is_running = observed.maker.as_ref().is_some_and(|runner| !runner.doing.is_empty());
        if !is_running && now.duration_since(sent_at) > START_TIMEOUT {
            // The backup failed, or its pod is gone. Resetting the status requests it again.
            let message = if message.is_empty() { format!("{} did not complete the backup", state.by) } else { message };
            return status_step(record, BackupState { state: "Waiting".to_owned(), says: message, ..BackupState::default() });
        }
        return status_step(record, BackupState { says: message, ..state });
    }
    if busy {
        return waiting("another backup is running");
    }
    match backup_pod(observed.view.as_ref()?) {
        Some(pod) => Some(Step::Save { backup: record.name_any(), pod: pod.to_owned(), now: now.to_string() }),
        None => waiting("there is no primary"),
    }
}

/// Streaming replicas without any reported problem, such as rows that differ from the primary's.
pub(crate) fn healthy_replicas(view: &View) -> impl Iterator<Item = &Member> {
    view.members.iter().filter(|member| member.is_current_replica() && member.why_not.is_empty())
}

/// The pod that runs backups and restores: always the same healthy replica, or the primary if there is none.
pub(crate) fn backup_pod(view: &View) -> Option<&str> {
    healthy_replicas(view)
        .map(|member| member.name.as_str())
        .max()
        .or_else(|| running_primary(view))
        .or_else(|| synced_pods(view).max())
}

/// A step that writes `state`, if it has changed.
pub(crate) fn status_step(record: &Backup, state: BackupState) -> Option<Step> {
    (record.status.as_ref() != Some(&state)).then(|| Step::Note { backup: record.name_any(), state })
}

/// The `Backup` object for a base backup that no object requested.
fn unrequested_backup_object(database: &Database, base: &BaseStatus) -> (String, Object) {
    let name = format!("{}-{}", database.name_any(), base.id.to_ascii_lowercase());
    (name.clone(), backup_object(database, &name))
}

/// A `Backup` object with this name. Unless a base backup is assigned to it, it requests a new one.
pub(crate) fn backup_object(database: &Database, name: &str) -> Object {
    let cluster = database.name_any();
    let body = json!({
        "apiVersion": Kind::Backup.api_version(), "kind": Kind::Backup.as_str(),
        "metadata": {
            "name": name, "namespace": database.metadata.namespace, "ownerReferences": [owner(database)],
            "labels": { names::MANAGED_BY: MANAGER, names::CLUSTER: cluster },
        },
        "spec": { "database": cluster },
    });
    Object { kind: Kind::Backup, name: name.to_owned(), body }
}

fn state_of(base: &BaseStatus) -> BackupState {
    BackupState {
        state: match (base.unusable.is_empty(), base.verified) {
            (false, _) => "Unusable",
            (true, true) => "Verified",
            (true, false) => "Ready",
        }
        .to_owned(),
        says: base.unusable.clone(),
        id: base.id.clone(),
        at: format_time(base.at_ms.div_ceil(1000) * 1000),
        stored: format_size(base.stored),
        by: base.member.clone(),
        version: base.version.clone(),
        founding: base.founding.clone(),
        ..BackupState::default()
    }
}

/// The `Recoverable` condition.
pub(crate) fn recoverable(database: &Database, observed: &ObservedState, now: Timestamp) -> ConditionResult {
    if database.backups_disabled() {
        return Err(("NoStore", "backups are turned off".to_owned()));
    }
    if database.backup_config().is_none() {
        let message = "backups are not configured: set `backup: {store: …}`, or `backup: {store: none}` if that is intended";
        return Err(("NoStore", message.to_owned()));
    }
    if !database.spec.running {
        return Err(("Sleeping", "the database is stopped: its backups are unchanged".to_owned()));
    }
    if observed.view.as_ref().is_some_and(View::is_standby) {
        return Err(("Standby", "a standby takes backups after its promotion".to_owned()));
    }
    let Some(report) = &observed.backups else {
        return Err(("Unknown", "the primary does not report its backup status".to_owned()));
    };
    if now.duration_since(timestamp(report.at_ms)) > REPORT_TIMEOUT {
        let pod = observed.view.as_ref().and_then(running_primary).unwrap_or("the primary's pod");
        return Err(("Silent", format!("backups are stalled: see kubectl logs {pod} -c regent-archive")));
    }
    if !report.trouble.is_empty() {
        return Err(("BackupsFail", format!("backups: {}", report.trouble)));
    }
    match report.restorable_ms.map(timestamp) {
        None => Err(("FirstBackupRuns", "the first backup is not complete yet".to_owned())),
        Some(newest) if now.duration_since(newest) > MAX_ARCHIVE_LAG => {
            Err(("Behind", format!("nothing newer than {} can be restored", format_time(report.restorable_ms.unwrap_or(0)))))
        }
        Some(_) => Ok(()),
    }
}

/// The point-in-time recovery window. To save writes, the stored window is kept if its end has merely advanced by less than
/// `REFRESH_PERIOD`.
pub(crate) fn recovery_window(database: &Database, observed: &ObservedState) -> Option<Recovery> {
    let stored = database.status.as_ref().and_then(|status| status.recovery.clone());
    let Some(report) = observed
        .backups
        .as_ref()
        .filter(|report| report.archives && (report.restorable_ms.is_some() || report.trouble.is_empty()))
    else {
        return stored.filter(|_| database.backup_config().is_some());
    };
    let (newest, earliest) = (report.restorable_ms?, format_time(report.window.first()?.0.div_ceil(1000) * 1000));
    if let Some(stored) = stored {
        let before = stored.latest.parse::<Timestamp>().unwrap_or(Timestamp::UNIX_EPOCH);
        let advance = timestamp(newest).duration_since(before);
        if stored.earliest == earliest
            && stored.gaps == gap_count(report)
            && advance >= SignedDuration::ZERO
            && advance < REFRESH_PERIOD
        {
            return Some(stored);
        }
    }
    Some(Recovery { earliest, latest: format_time(newest), gaps: gap_count(report) })
}

fn gap_count(report: &BackupStatus) -> i32 {
    i32::try_from(report.gaps).unwrap_or(i32::MAX)
}

fn timestamp(ms: u64) -> Timestamp {
    i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::UNIX_EPOCH)
}

/// Rounds to whole seconds, because Kubernetes accepts no finer precision.
fn format_time(ms: u64) -> String {
    let at = timestamp(ms);
    at.round(Unit::Second).unwrap_or(at).to_string()
}

fn format_size(bytes: u64) -> String {
    let units = [(40, "Ti"), (30, "Gi"), (20, "Mi")];
    let largest = units.into_iter().find(|(shift, _)| bytes >> shift > 0);
    largest.map_or_else(|| format!("{}Ki", bytes >> 10), |(shift, unit)| format!("{}{unit}", bytes >> shift))
}

#[cfg(test)]
mod tests;
