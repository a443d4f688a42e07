//! Volume snapshots for `Backup` objects.
//!
//! ```text
//!   request ─► snapshot barrier ─► VolumeSnapshot taken, saved ─► Taken ─► a Job tests a copy ─► Verified or Failed
//! ```
//!
//! For the barrier, a member ensures that it has all acknowledged writes, then marks its volume with the Backup's UID. All state
//! is in Kubernetes objects, so any reconcile can resume.

use std::cmp::Reverse;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::OwnerReference;
use kube::ResourceExt;
use kube::api::DynamicObject;
use regent_core::versions::Version;
use serde_json::{Value, json};

use super::catalog::{backup_pod, healthy_replicas, status_step};
use super::{Backup, BackupState, identity};
use crate::cluster::members::{Member, View};
use crate::cluster::objects::{Kind, Object};
pub use crate::compat::database_backup_snapshots::*;
use crate::database::kind::Database;
use crate::database::observed::ObservedState;
use crate::database::plan::{FAST_REQUEUE, Step};
use crate::database::restore::origin::tag_for_data;
use crate::database::template::MANAGER;
use crate::names;

/// A snapshot fails if the storage has not started it after this long. The snapshot barrier expires then.
const START_TIMEOUT: SignedDuration = SignedDuration::from_mins(5);
/// Verification reads all data, which can be slow.
const VERIFY_TIMEOUT_S: u32 = 12 * 3600;
/// Annotation of a VolumeSnapshot: the server image tag when it was taken. The database may be upgraded before a restore.
const VERSION_ANNOTATION: &str = "regent.dev/version";
/// Requeue delay while a snapshot is being taken.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A requested snapshot that has not finished.
#[derive(Clone, Debug, PartialEq)]
pub struct PendingSnapshot {
    pub backup: Backup,
    /// Its VolumeSnapshot, or the error from reading it.
    pub volume: Result<Option<SnapshotInfo>, String>,
    /// The state of its verification.
    pub trial: Verification,
}

/// The observed state of a VolumeSnapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotInfo {
    /// Whether the VolumeSnapshot was created for something other than this Backup.
    pub foreign: bool,
    /// When the object was created.
    pub made: Timestamp,
    /// The point in time of its data, RFC 3339. `None` until it is taken.
    pub cut: Option<String>,
    /// Whether volumes can be created from it.
    pub ready: bool,
    /// The minimum size of a volume created from it.
    pub size: String,
    /// The last error.
    pub error: String,
    /// The server version when the snapshot was taken; empty if not recorded.
    pub version: String,
}

/// The state of the Job that verifies a snapshot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Verification {
    /// There is no Job.
    #[default]
    None,
    /// The Job has not finished. Contains what blocks its pod, if anything.
    Runs(String),
    /// A server was started on a volume created from the snapshot, and could read and write.
    Good,
    /// Verification failed, with this last line of output.
    Bad(String),
    /// Inconclusive: the pod was killed or lacked resources.
    Untold(String),
}

/// One action in taking or verifying a snapshot.
#[derive(Clone, Debug, PartialEq)]
pub enum SnapshotStep {
    /// Starts the snapshot barrier on a member, and creates the VolumeSnapshot.
    Cut {
        backup: String,
        /// The Backup's original UID.
        id: String,
        pod: String,
        /// RFC 3339.
        now: String,
        /// The VolumeSnapshot to create.
        snapshot: Object,
    },
    /// Ends the snapshot barrier.
    End {
        /// The Backup's original UID.
        id: String,
        pod: String,
    },
    /// Starts the Job that verifies a copy of the snapshot.
    TryOut {
        backup: String,
        /// The Backup's original UID.
        id: String,
        /// The member's pod that the Job's pod is modelled on.
        pod: String,
        /// The spec of the claim that is created from the snapshot.
        claim: Value,
        /// The Backup's next status.
        state: BackupState,
    },
}

/// The steps for all pending snapshots. Only one is taken at a time.
pub(crate) fn steps(database: &Database, observed: &ObservedState, now: Timestamp) -> Vec<Step> {
    let mut busy = observed.snapshots.iter().any(PendingSnapshot::is_being_taken);
    let mut steps = Vec::new();
    for pending in &observed.snapshots {
        let next = pending.next_steps(database, observed, busy, now);
        busy |= next.iter().any(|step| matches!(step, Step::Snapshot(SnapshotStep::Cut { .. })));
        steps.extend(next);
    }
    steps
}

pub(crate) fn max_requeue_delay(observed: &ObservedState) -> Duration {
    let has_started = |pending: &PendingSnapshot| matches!(&pending.volume, Ok(Some(volume)) if !volume.foreign);
    match () {
        () if observed.snapshots.iter().any(PendingSnapshot::is_being_taken) => POLL_INTERVAL,
        () if observed.snapshots.iter().any(has_started) => FAST_REQUEUE,
        () => Duration::MAX,
    }
}

/// The pod to snapshot. It must have all writes acknowledged before the request, so this picks the replica with the least lag, in
/// whole seconds.
fn snapshot_pod(view: &View) -> Option<&str> {
    let lag_s = |member: &Member| member.lag_ms.unwrap_or(0) / 1000;
    let best = healthy_replicas(view).max_by_key(|member| (Reverse(lag_s(member)), &member.name));
    best.map(|member| member.name.as_str()).or_else(|| backup_pod(view))
}

pub(crate) fn is_finished(backup: &Backup) -> bool {
    matches!(backup.state().state.as_str(), "Verified" | "Ready" | "Failed")
}

pub(crate) fn verify_job_name(id: &str) -> String {
    format!("regent-check-{id}")
}

/// The Job that verifies the snapshot `id`. Kubernetes deletes it after it finishes.
pub(crate) fn verify_job(namespace: &str, id: &str, template: &Value) -> Object {
    let name = verify_job_name(id);
    let body = json!({
        "apiVersion": Kind::Job.api_version(), "kind": Kind::Job.as_str(),
        "metadata": { "name": name, "namespace": namespace, "labels": { names::MANAGED_BY: MANAGER } },
        "spec": {
            "backoffLimit": 1, "activeDeadlineSeconds": VERIFY_TIMEOUT_S, "ttlSecondsAfterFinished": 3600, "template": template,
        },
    });
    Object { kind: Kind::Job, name, body }
}

/// The claim spec for a volume created from a snapshot.
pub(crate) fn claim_spec(snapshot: &str, size: &str, class: Option<&str>) -> Value {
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

/// An owner reference, so that a snapshot is deleted with its `Backup`.
pub(crate) fn owner_reference(backup: &str, uid: &str) -> OwnerReference {
    OwnerReference {
        api_version: Kind::Backup.api_version().to_owned(),
        kind: Kind::Backup.as_str().to_owned(),
        name: backup.to_owned(),
        uid: uid.to_owned(),
        controller: Some(true),
        block_owner_deletion: None,
    }
}

/// A VolumeSnapshot of the volume of `pod`, whose server has `version`. `backup` owns it.
fn volume_snapshot(backup: &Backup, pod: &str, version: &str) -> Object {
    let name = backup.name_any();
    let owner = owner_reference(&name, &backup.uid().unwrap_or_default());
    let mut body = json!({
        "apiVersion": Kind::VolumeSnapshot.api_version(), "kind": Kind::VolumeSnapshot.as_str(),
        "metadata": {
            "name": name, "namespace": backup.metadata.namespace, "ownerReferences": [owner],
            "labels": { names::MANAGED_BY: MANAGER, names::CLUSTER: backup.spec.database }, "annotations": { VERSION_ANNOTATION: version },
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
    snapshot.owner_references().is_empty() && snapshot.annotations().contains_key(VERSION_ANNOTATION)
}

impl PendingSnapshot {
    fn is_being_taken(&self) -> bool {
        matches!(&self.volume, Ok(Some(volume)) if volume.cut.is_none() && !volume.foreign)
    }

    fn next_steps(&self, database: &Database, observed: &ObservedState, busy: bool, now: Timestamp) -> Vec<Step> {
        let (backup, name, before) = (&self.backup, self.backup.name_any(), self.backup.state());
        let id = identity::original_uid(backup);
        let report = |state: &str, message: &str| {
            let state = BackupState { state: state.to_owned(), says: message.to_owned(), ..before.clone() };
            status_step(backup, state).into_iter().collect::<Vec<Step>>()
        };
        let member = observed.view.as_ref().and_then(snapshot_pod).map(str::to_owned);
        let volume = match &self.volume {
            Ok(Some(volume)) if volume.foreign => {
                return report(
                    "Failed",
                    &format!("VolumeSnapshot {name} exists and was not created for this Backup: choose another name"),
                );
            }
            Ok(Some(volume)) => volume,
            Ok(None) if !before.at.is_empty() => return report("Failed", "its VolumeSnapshot is gone: create another Backup"),
            Ok(None) if busy => return report("Waiting", "another snapshot is being taken"),
            Ok(None) => {
                let Some(pod) = member else { return report("Waiting", "there is no primary") };
                let tag = observed.set.as_ref().map(|set| set.version.clone()).unwrap_or_default();
                // Record the member's own version: during an upgrade, it can differ from the pod template's.
                let source = observed.view.iter().flat_map(|view| &view.members).find(|member| member.name == pod);
                let version = tag_for_data(database.spec.engine, tag, source.and_then(|source| Version::of(&source.version)));
                let snapshot = volume_snapshot(backup, &pod, &version);
                return vec![Step::Snapshot(SnapshotStep::Cut { backup: name, id, pod, now: now.to_string(), snapshot })];
            }
            Err(reason) => return report(if before.state.is_empty() { "Waiting" } else { &before.state }, reason),
        };
        let Some(taken_at) = &volume.cut else {
            let timed_out = now.duration_since(volume.made) > START_TIMEOUT;
            if timed_out && volume.error.is_empty() {
                return report(
                    "Failed",
                    &format!("the storage did not start the snapshot: see kubectl describe volumesnapshot {name}"),
                );
            }
            return report(if timed_out { "Failed" } else { "Making" }, &volume.error);
        };
        if before.at.is_empty() {
            let state =
                BackupState { state: "Making".to_owned(), at: taken_at.clone(), stored: volume.size.clone(), ..before.clone() };
            let end = Step::Snapshot(SnapshotStep::End { id, pod: before.by });
            return vec![end, Step::Note { backup: name, state }];
        }
        if !volume.ready {
            return report(
                "Making",
                if volume.error.is_empty() { "the storage has taken the snapshot and is saving it" } else { &volume.error },
            );
        }
        match (&self.trial, member) {
            (Verification::None, None) => report("Taken", "verification starts when there is a primary"),
            (Verification::None, Some(pod)) => {
                let claim = claim_spec(&name, &self.restore_size(database), database.spec.storage_class.as_deref());
                let message = "usable; verification is running".to_owned();
                let state =
                    BackupState { state: "Taken".to_owned(), stored: volume.size.clone(), says: message, ..before.clone() };
                vec![Step::Snapshot(SnapshotStep::TryOut { backup: name, id, pod, claim, state })]
            }
            (Verification::Runs(reason), _) if reason.is_empty() => report("Taken", "usable; verification is running"),
            (Verification::Runs(reason), _) => report("Taken", reason),
            (Verification::Good, _) => report("Verified", ""),
            (Verification::Bad(reason), _) => report("Failed", reason),
            (Verification::Untold(reason), _) => report("Ready", &format!("usable, but could not be verified: {reason}")),
        }
    }

    /// The size of a volume created from the snapshot.
    fn restore_size(&self, database: &Database) -> String {
        let reported =
            self.volume.iter().flatten().map(|volume| volume.size.clone()).find(|size| !size.is_empty() && size != "0");
        reported.unwrap_or_else(|| database.status.as_ref().map_or(&database.spec.storage, |status| &status.storage).clone())
    }
}

impl SnapshotInfo {
    /// Parses the VolumeSnapshot that has the name of `backup`.
    #[must_use]
    pub fn of(backup: &Backup, object: &DynamicObject) -> Self {
        let status = &object.data["status"];
        let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
        let owners = object.metadata.owner_references.as_deref().unwrap_or_default();
        let is_owned = owners.iter().any(|owner| Some(&owner.uid) == backup.metadata.uid.as_ref());
        Self {
            foreign: !(is_owned || (identity::is_recreated(backup) && is_orphan(object))),
            made: object.metadata.creation_timestamp.as_ref().map_or(Timestamp::UNIX_EPOCH, |time| time.0),
            cut: status["creationTime"].as_str().map(str::to_owned),
            ready: status["readyToUse"] == true,
            size: text(&status["restoreSize"]),
            error: text(&status["error"]["message"]),
            version: object.annotations().get(VERSION_ANNOTATION).cloned().unwrap_or_default(),
        }
    }
}

#[cfg(test)]
mod tests;
