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
use crate::database::plan::{Finding, Step, copies_of, server};
use crate::database::template::{MAKER, owner};
use crate::names;

/// An archive process that has told nothing for so long does not run.
const SILENT: SignedDuration = SignedDuration::from_secs(120);
/// A member that has not begun after this long, and does nothing, has failed.
const GIVEN_UP: SignedDuration = SignedDuration::from_mins(5);
/// The log is stored every few seconds: older than this somebody must look.
const BEHIND: SignedDuration = SignedDuration::from_mins(5);
/// What is said of the newest instant is renewed this often: each time is a write to the API server.
const TOLD_AGAIN: SignedDuration = SignedDuration::from_secs(50);

/// What is to be done for the objects of kind `Backup`.
pub(crate) fn steps(database: &Database, seen: &ObservedState, now: Timestamp) -> Vec<Step> {
    let told = seen.backups.as_ref().filter(|told| told.archives);
    // Those of data that a restore has replaced are found by `--founding`: by its instant alone one could stand for other data.
    let own = told.into_iter().flat_map(|told| &told.bases).filter(|base| base.founding.is_empty());
    let all: Vec<&BaseStatus> = own.collect();
    let mut free = all.clone();
    free.retain(|base| !seen.records.iter().any(|record| record.id() == Some(&base.id)));
    let mut steps = Vec::new();
    // What people have asked for comes first: of two bases one is theirs. One at a time: a member makes one.
    let mut busy = seen.records.iter().any(Backup::is_being_made);
    for record in seen.records.iter().filter(|record| record.id().is_none()) {
        let step = wanted(database, seen, record, (&mut free, busy), now);
        busy |= matches!(step, Some(Step::Save { .. }));
        steps.extend(step);
    }
    for record in &seen.records {
        let Some((id, told)) = record.id().zip(told) else { continue };
        // Also of data that a restore or an upgrade has replaced: a new database can begin with those.
        match told.bases.iter().find(|base| base.id == id) {
            Some(base) => steps.extend(note(record, BackupState { asked: record.state().asked, ..state_of(base) })),
            // A store that was not read yet lists nothing, and one that is damaged not all.
            None if !all.is_empty() && told.restorable_ms.is_some() && told.trouble.is_empty() => {
                steps.push(Step::Forget(record.name_any()));
            }
            None => {}
        }
    }
    for base in free {
        let (name, object) = mirror(database, base);
        steps.push(Step::Apply(object));
        steps.push(Step::Note { backup: name, state: state_of(base) });
    }
    steps
}

/// One that somebody has asked for and that is not there yet.
fn wanted(
    database: &Database,
    seen: &ObservedState,
    record: &Backup,
    (free, busy): (&mut Vec<&BaseStatus>, bool),
    now: Timestamp,
) -> Option<Step> {
    let state = record.state();
    let waits = |says: &str| note(record, BackupState { state: "Waiting".to_owned(), says: says.to_owned(), ..state.clone() });
    if database.saves().is_none() {
        return waits("this database has no backup repository: set `backup: {store: …}` in the Database");
    }
    if let Ok(asked) = state.asked.parse::<Timestamp>() {
        // An earlier base backup would lack commits. A repeated request still counts from the object's creation, which is in
        // whole seconds, so that it succeeds on a primary with a slow clock.
        let since = record.creation_timestamp().map_or(asked, |created| asked.min(created.0 + SignedDuration::from_secs(1)));
        let fits = |base: &&BaseStatus| instant(base.at_ms) >= since;
        if let Some(place) = free.iter().position(fits) {
            let base = free.remove(place);
            return note(record, BackupState { asked: state.asked, ..state_of(base) });
        }
        let says = seen.maker.as_ref().map(|maker| [&maker.trouble, &maker.doing].into_iter().find(|words| !words.is_empty()));
        let says = says.flatten().cloned().unwrap_or_default();
        let goes_on = seen.maker.as_ref().is_some_and(|maker| !maker.doing.is_empty());
        if !goes_on && now.duration_since(asked) > GIVEN_UP {
            // It has failed, or its pod is gone: it is asked for anew.
            let says = if says.is_empty() { format!("{} did not complete the backup", state.by) } else { says };
            return note(record, BackupState { state: "Waiting".to_owned(), says, ..BackupState::default() });
        }
        return note(record, BackupState { says, ..state });
    }
    if busy {
        return waits("another backup is running");
    }
    match maker(seen.view.as_ref()?) {
        Some(pod) => Some(Step::Save { backup: record.name_any(), pod: pod.to_owned(), now: now.to_string() }),
        None => waits("there is no primary"),
    }
}

/// Replicas that stream, and against which nothing speaks: rows that are known to be wrong do, too.
pub(crate) fn healthy_replicas(view: &View) -> impl Iterator<Item = &Member> {
    view.members.iter().filter(|member| member.state == "streaming" && member.why_not.is_empty())
}

/// The pod whose member makes backups and restores: a healthy replica, always the same one; the primary where there is none.
pub(crate) fn maker(view: &View) -> Option<&str> {
    healthy_replicas(view).map(|member| member.name.as_str()).max().or_else(|| server(view)).or_else(|| copies_of(view).max())
}

/// Writes the state down where it is another than before.
pub(crate) fn note(record: &Backup, state: BackupState) -> Option<Step> {
    (record.status.as_ref() != Some(&state)).then(|| Step::Note { backup: record.name_any(), state })
}

/// The object for a base that nobody has asked for by one.
fn mirror(database: &Database, base: &BaseStatus) -> (String, Object) {
    let name = format!("{}-{}", database.name_any(), base.id.to_ascii_lowercase());
    (name.clone(), record(database, &name))
}

/// An object of that name; where no base belongs to it, it asks for one.
pub(crate) fn record(database: &Database, name: &str) -> Object {
    let own = database.name_any();
    let body = json!({
        "apiVersion": Kind::Backup.api_version(), "kind": Kind::Backup.as_str(),
        "metadata": {
            "name": name, "namespace": database.metadata.namespace, "ownerReferences": [owner(database)],
            "labels": { names::MANAGED_BY: MAKER, names::CLUSTER: own },
        },
        "spec": { "database": own },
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
        at: written(base.at_ms.div_ceil(1000) * 1000),
        stored: size(base.stored),
        by: base.member.clone(),
        version: base.version.clone(),
        founding: base.founding.clone(),
        ..BackupState::default()
    }
}

/// Whether a mistake can be undone.
pub(crate) fn recoverable(database: &Database, seen: &ObservedState, now: Timestamp) -> Finding {
    if database.saves().is_none() {
        let words = "backups are not configured: set `backup: {store: …}`, or `backup: {store: none}` if that is intended";
        return Err(("NoStore", words.to_owned()));
    }
    if !database.spec.running {
        return Err(("Sleeping", "the database is stopped: its backups are unchanged".to_owned()));
    }
    let Some(told) = &seen.backups else {
        return Err(("Unknown", "the primary does not report its backup status".to_owned()));
    };
    if now.duration_since(instant(told.at_ms)) > SILENT {
        let pod = seen.view.as_ref().and_then(server).unwrap_or("the primary's pod");
        return Err(("Silent", format!("backups are stalled: see kubectl logs {pod} -c regent-archive")));
    }
    if !told.trouble.is_empty() {
        return Err(("BackupsFail", format!("backups: {}", told.trouble)));
    }
    match told.restorable_ms.map(instant) {
        None => Err(("FirstBackupRuns", "the first backup is not complete yet".to_owned())),
        Some(newest) if now.duration_since(newest) > BEHIND => {
            Err(("Behind", format!("nothing newer than {} can be restored", written(told.restorable_ms.unwrap_or(0)))))
        }
        Some(_) => Ok(()),
    }
}

/// The span of instants that can be had. Only what is news is told.
pub(crate) fn span(database: &Database, seen: &ObservedState) -> Option<Recovery> {
    let known = database.status.as_ref().and_then(|status| status.recovery.clone());
    let Some(told) =
        seen.backups.as_ref().filter(|told| told.archives && (told.restorable_ms.is_some() || told.trouble.is_empty()))
    else {
        return known.filter(|_| database.saves().is_some());
    };
    let (newest, earliest) = (told.restorable_ms?, written(told.window.first()?.0.div_ceil(1000) * 1000));
    if let Some(known) = known {
        let before = known.latest.parse::<Timestamp>().unwrap_or(Timestamp::UNIX_EPOCH);
        let newer = instant(newest).duration_since(before);
        if known.earliest == earliest && known.gaps == gaps(told) && newer >= SignedDuration::ZERO && newer < TOLD_AGAIN {
            return Some(known);
        }
    }
    Some(Recovery { earliest, latest: written(newest), gaps: gaps(told) })
}

fn gaps(told: &BackupStatus) -> i32 {
    i32::try_from(told.gaps).unwrap_or(i32::MAX)
}

fn instant(ms: u64) -> Timestamp {
    i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or(Timestamp::UNIX_EPOCH)
}

/// Whole seconds: Kubernetes reads no finer ones.
fn written(ms: u64) -> String {
    let at = instant(ms);
    at.round(Unit::Second).unwrap_or(at).to_string()
}

fn size(bytes: u64) -> String {
    let units = [(40, "Ti"), (30, "Gi"), (20, "Mi")];
    let fits = units.into_iter().find(|(shift, _)| bytes >> shift > 0);
    fits.map_or_else(|| format!("{}Ki", bytes >> 10), |(shift, unit)| format!("{}{unit}", bytes >> shift))
}

#[cfg(test)]
mod tests;
