//! Snapshots of volumes, which the storage makes for objects of kind `Backup`.
//!
//! ```text
//!   request ─► a member marks its volume ─► VolumeSnapshot: cut, stored ─► Taken ─► a pod starts a copy, reads and writes ─► Verified, or Failed
//! ```
//!
//! All state is in these objects, so any later reconcile can resume.

use std::cmp::Reverse;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt;
use kube::api::DynamicObject;
use regent_core::versions::Version;
use serde_json::{Value, json};

use super::catalog::{healthy_replicas, maker, note};
use super::{Backup, BackupState, identity};
use crate::cluster::members::{Member, View};
use crate::cluster::objects::{Kind, Object};
use crate::database::kind::Database;
use crate::database::observed::ObservedState;
use crate::database::plan::{SOON, Step};
use crate::database::restore::origin::series;
use crate::database::template::MAKER;
use crate::names;

/// The storage has not begun a snapshot after this long, and the marks on the volume end.
const GIVEN_UP: SignedDuration = SignedDuration::from_mins(5);
/// Reading everything may take long, s.
const LONGEST_TRIAL: u32 = 12 * 3600;
/// Annotation of a VolumeSnapshot: the tag of the servers' image then. They may be upgraded before somebody begins with it.
const VERSION: &str = "regent.dev/version";
/// The next look while one is being cut.
const AT_ONCE: Duration = Duration::from_secs(1);

/// A snapshot that is asked for, and not finished.
#[derive(Clone, Debug, PartialEq)]
pub struct Wish {
    /// The object that asks for it.
    pub backup: Backup,
    /// Its VolumeSnapshot, or why that cannot be seen.
    pub volume: Result<Option<Taken>, String>,
    /// Whether a copy of it works.
    pub trial: Trial,
}

/// What a VolumeSnapshot says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Taken {
    /// Somebody else made it.
    pub foreign: bool,
    /// When it was asked for.
    pub made: Timestamp,
    /// The instant that it holds, RFC 3339.
    pub cut: Option<String>,
    /// Whether volumes can be made of it.
    pub ready: bool,
    /// The least size of these.
    pub size: String,
    /// What went wrong last.
    pub error: String,
    /// Version of the servers then; empty where nobody has written it down.
    pub version: String,
}

/// The pod that tries a snapshot out.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Trial {
    /// There is none.
    #[default]
    None,
    /// It has not ended; with what keeps it from running.
    Runs(String),
    /// The copy was started, read, and written to.
    Good,
    /// It was not; in its last words.
    Bad(String),
    /// Nobody knows: it was killed, or found no room.
    Untold(String),
}

/// What is to be done for a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub enum Order {
    /// Have a member mark its volume, and the storage take a snapshot of it.
    Cut {
        /// The object that asks for it.
        backup: String,
        /// Its identity.
        id: String,
        /// The member's pod.
        pod: String,
        /// RFC 3339.
        now: String,
        /// What asks the storage.
        snapshot: Object,
    },
    /// The member need not mark its volume any more.
    End {
        /// As before.
        id: String,
        /// The member's pod.
        pod: String,
    },
    /// Have a copy tried out, by a pod that is made like another.
    TryOut {
        /// The object that asks for it.
        backup: String,
        /// Its identity.
        id: String,
        /// The other pod.
        pod: String,
        /// Specification of the copy's claim.
        claim: Value,
        /// What the object says then.
        state: BackupState,
    },
}

/// What is to be done for all that are asked for. One is cut at a time.
pub(crate) fn steps(database: &Database, seen: &ObservedState, now: Timestamp) -> Vec<Step> {
    let mut busy = seen.snapshots.iter().any(Wish::is_being_cut);
    let mut steps = Vec::new();
    for wish in &seen.snapshots {
        let next = wish.next(database, seen, busy, now);
        busy |= next.iter().any(|step| matches!(step, Step::Snapshot(Order::Cut { .. })));
        steps.extend(next);
    }
    steps
}

/// The longest pause before the next look.
pub(crate) fn pause(seen: &ObservedState) -> Duration {
    let waits = |wish: &Wish| matches!(&wish.volume, Ok(Some(volume)) if !volume.foreign);
    match () {
        () if seen.snapshots.iter().any(Wish::is_being_cut) => AT_ONCE,
        () if seen.snapshots.iter().any(waits) => SOON,
        () => Duration::MAX,
    }
}

/// Whose volume is taken: it must hold what was acknowledged before the wish, so the replica that lags least, by whole seconds.
fn freshest(view: &View) -> Option<&str> {
    let seconds = |member: &Member| member.lag_ms.unwrap_or(0) / 1000;
    let best = healthy_replicas(view).max_by_key(|member| (Reverse(seconds(member)), &member.name));
    best.map(|member| member.name.as_str()).or_else(|| maker(view))
}

/// Whether nothing more will become of it.
pub(crate) fn is_over(backup: &Backup) -> bool {
    matches!(backup.state().state.as_str(), "Verified" | "Ready" | "Failed")
}

/// Name of the Job that tries out the snapshot `id`.
pub(crate) fn check(id: &str) -> String {
    format!("regent-check-{id}")
}

/// That Job, by the template of its pod. It goes by itself.
pub(crate) fn job(namespace: &str, id: &str, template: &Value) -> Object {
    let name = check(id);
    let body = json!({
        "apiVersion": Kind::Job.api_version(), "kind": Kind::Job.as_str(),
        "metadata": { "name": name, "namespace": namespace, "labels": { names::MANAGED_BY: MAKER } },
        "spec": {
            "backoffLimit": 1, "activeDeadlineSeconds": LONGEST_TRIAL, "ttlSecondsAfterFinished": 3600, "template": template,
        },
    });
    Object { kind: Kind::Job, name, body }
}

/// A claim for a volume that is made of a snapshot.
pub(crate) fn claim(snapshot: &str, size: &str, class: Option<&str>) -> Value {
    let mut claim = json!({
        "accessModes": ["ReadWriteOnce"],
        "dataSource": { "apiGroup": "snapshot.storage.k8s.io", "kind": Kind::VolumeSnapshot.as_str(), "name": snapshot },
        "resources": { "requests": { "storage": size } },
    });
    if let Some(class) = class {
        claim["storageClassName"] = json!(class);
    }
    claim
}

/// Makes a snapshot go with its `Backup`.
pub(crate) fn owned_by(backup: &str, uid: &str) -> OwnerReference {
    OwnerReference {
        api_version: Kind::Backup.api_version().to_owned(),
        kind: Kind::Backup.as_str().to_owned(),
        name: backup.to_owned(),
        uid: uid.to_owned(),
        controller: Some(true),
        block_owner_deletion: None,
    }
}

/// What asks the storage for a snapshot of the volume of `pod`, whose server is of `version`. It goes with `backup`.
fn snapshot(backup: &Backup, pod: &str, version: &str) -> Object {
    let name = backup.name_any();
    let owner = owned_by(&name, &backup.uid().unwrap_or_default());
    let mut body = json!({
        "apiVersion": Kind::VolumeSnapshot.api_version(), "kind": Kind::VolumeSnapshot.as_str(),
        "metadata": {
            "name": name, "namespace": backup.metadata.namespace, "ownerReferences": [owner],
            "labels": { names::MANAGED_BY: MAKER, names::CLUSTER: backup.spec.database }, "annotations": { VERSION: version },
        },
        "spec": { "source": { "persistentVolumeClaimName": format!("data-{pod}") } },
    });
    if let Some(class) = &backup.spec.snapshot_class {
        body["spec"]["volumeSnapshotClassName"] = json!(class);
    }
    Object { kind: Kind::VolumeSnapshot, name, body }
}

/// Whether Regent created this `VolumeSnapshot`, and it has lost its owner.
pub(crate) fn is_orphan(snapshot: &DynamicObject) -> bool {
    snapshot.owner_references().is_empty() && snapshot.annotations().contains_key(VERSION)
}

// === impl Wish ===

impl Wish {
    fn is_being_cut(&self) -> bool {
        matches!(&self.volume, Ok(Some(volume)) if volume.cut.is_none() && !volume.foreign)
    }

    fn next(&self, database: &Database, seen: &ObservedState, busy: bool, now: Timestamp) -> Vec<Step> {
        let (backup, name, before) = (&self.backup, self.backup.name_any(), self.backup.state());
        let id = identity::first_uid(backup);
        let is = |state: &str, says: &str| {
            let state = BackupState { state: state.to_owned(), says: says.to_owned(), ..before.clone() };
            note(backup, state).into_iter().collect::<Vec<Step>>()
        };
        let member = seen.view.as_ref().and_then(freshest).map(str::to_owned);
        let volume = match &self.volume {
            Ok(Some(volume)) if volume.foreign => {
                return is(
                    "Failed",
                    &format!("VolumeSnapshot {name} exists and was not created for this Backup: choose another name"),
                );
            }
            Ok(Some(volume)) => volume,
            Ok(None) if !before.at.is_empty() => return is("Failed", "its VolumeSnapshot is gone: create another Backup"),
            Ok(None) if busy => return is("Waiting", "another snapshot is being taken"),
            Ok(None) => {
                let Some(pod) = member else { return is("Waiting", "there is no primary") };
                let tag = seen.set.as_ref().map(|set| set.version.clone()).unwrap_or_default();
                // During an upgrade not all have what the next pods get.
                let own = seen.view.iter().flat_map(|view| &view.members).find(|member| member.name == pod);
                let version = series(database.spec.engine, tag, own.and_then(|own| Version::of(&own.version)));
                let snapshot = snapshot(backup, &pod, &version);
                return vec![Step::Snapshot(Order::Cut { backup: name, id, pod, now: now.to_string(), snapshot })];
            }
            Err(why) => return is(if before.state.is_empty() { "Waiting" } else { &before.state }, why),
        };
        let Some(cut) = &volume.cut else {
            let late = now.duration_since(volume.made) > GIVEN_UP;
            if late && volume.error.is_empty() {
                return is(
                    "Failed",
                    &format!("the storage did not start the snapshot: see kubectl describe volumesnapshot {name}"),
                );
            }
            return is(if late { "Failed" } else { "Making" }, &volume.error);
        };
        if before.at.is_empty() {
            let state =
                BackupState { state: "Making".to_owned(), at: cut.clone(), stored: volume.size.clone(), ..before.clone() };
            let end = Step::Snapshot(Order::End { id, pod: before.by });
            return vec![end, Step::Note { backup: name, state }];
        }
        if !volume.ready {
            return is(
                "Making",
                if volume.error.is_empty() { "the storage has taken the snapshot and is saving it" } else { &volume.error },
            );
        }
        match (&self.trial, member) {
            (Trial::None, None) => is("Taken", "verification starts when there is a primary"),
            (Trial::None, Some(pod)) => {
                let claim = claim(&name, &self.size(database), database.spec.storage_class.as_deref());
                let says = "usable; verification is running".to_owned();
                let state = BackupState { state: "Taken".to_owned(), stored: volume.size.clone(), says, ..before.clone() };
                vec![Step::Snapshot(Order::TryOut { backup: name, id, pod, claim, state })]
            }
            (Trial::Runs(why), _) if why.is_empty() => is("Taken", "usable; verification is running"),
            (Trial::Runs(why), _) => is("Taken", why),
            (Trial::Good, _) => is("Verified", ""),
            (Trial::Bad(why), _) => is("Failed", why),
            (Trial::Untold(why), _) => is("Ready", &format!("usable, but could not be verified: {why}")),
        }
    }

    /// Of a volume that is made of it.
    fn size(&self, database: &Database) -> String {
        let told = self.volume.iter().flatten().map(|volume| volume.size.clone()).find(|size| !size.is_empty() && size != "0");
        told.unwrap_or_else(|| database.status.as_ref().map_or(&database.spec.storage, |status| &status.storage).clone())
    }
}

// === impl Taken ===

impl Taken {
    /// What a VolumeSnapshot says that stands in the place of that of `backup`.
    #[must_use]
    pub fn of(backup: &Backup, found: &DynamicObject) -> Self {
        let status = &found.data["status"];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let owners = found.metadata.owner_references.as_deref().unwrap_or_default();
        let is_owned = owners.iter().any(|owner| Some(&owner.uid) == backup.metadata.uid.as_ref());
        Self {
            foreign: !(is_owned || (identity::is_recreated(backup) && is_orphan(found))),
            made: found.metadata.creation_timestamp.as_ref().map_or(Timestamp::UNIX_EPOCH, |made| made.0),
            cut: status["creationTime"].as_str().map(str::to_owned),
            ready: status["readyToUse"] == true,
            size: text(&status["restoreSize"]),
            error: text(&status["error"]["message"]),
            version: found.annotations().get(VERSION).cloned().unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests;
