//! Bootstraps a new database from a volume snapshot.
//!
//! ```text
//!   [ VolumeSnapshotContent ─► VolumeSnapshot, for another namespace ] ─► claim of the first member ─► StatefulSet
//! ```
//!
//! The claim is created before the pods and records its source, so a later reconcile finds it there.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIGroupList;
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::origin::{Found, Place, same_engine};
use crate::cluster::objects::{Kind, Object};
use crate::database::backup::Backup;
use crate::database::backup::snapshots::{Taken, claim};
use crate::database::kind::{Database, Engine, Origin};
use crate::database::observed::Claim;
use crate::database::storage::size;
use crate::database::template::{MAKER, owner, selector};
use crate::inject::{SNAPSHOT, bytes};
use crate::names;

/// Annotation of the first member's claim.
const BEGINS: &str = "regent.dev/begins";
/// The log is added from so long after the cut on: when exactly that was the storage says by its own clock.
const SURELY: SignedDuration = SignedDuration::from_secs(20);

/// What it says.
#[derive(Serialize, Deserialize)]
struct SnapshotOrigin {
    /// The Database that it was made for.
    database: String,
    /// What stands in the pod template.
    place: Place,
    /// Version of the servers whose data it has.
    version: String,
}

/// What the snapshot `backup` is for `new`. `volume` is its VolumeSnapshot, and `other` the database that it is of, while there are any.
///
/// # Errors
/// Why it cannot be used, and the remedy.
pub(crate) fn found(
    new: &Database,
    from: &Origin,
    backup: &Backup,
    volume: Option<&Taken>,
    other: Option<&Database>,
) -> Result<Found, String> {
    let (name, state) = (backup.name_any(), backup.state());
    if state.state == "Failed" {
        return Err(format!("the snapshot {name} cannot be used: {}", state.says));
    }
    let Some(volume) = volume.filter(|volume| volume.ready && !volume.foreign) else {
        return Err(format!("the snapshot {name} is not ready yet: {}", state.says));
    };
    other.map_or(Ok(()), |other| same_engine(new, other))?;
    let at = from.at.as_deref().and_then(|at| at.parse::<Timestamp>().ok());
    let cut = volume.cut.as_deref().and_then(|cut| cut.parse::<Timestamp>().ok());
    if at.zip(cut).is_some_and(|(at, cut)| at.duration_since(cut) < SURELY) {
        let least = SURELY.as_secs();
        return Err(format!(
            "the snapshot {name} was taken at {}: set `at` at least {least} s later, omit it to restore the snapshot as it is, \
             or use an older backup",
            state.at
        ));
    }
    let place =
        Place { store: format!("{SNAPSHOT}{}", crate::database::backup::identity::first_uid(backup)), ..Place::default() };
    let now = other.and_then(|other| other.status.clone()).unwrap_or_default();
    let version = if volume.version.is_empty() { now.version } else { volume.version.clone() };
    // Not every storage tells it.
    let storage = bytes(&volume.size).filter(|size| *size > 0).map_or(now.storage, size::written);
    Ok(Found { place, version, storage, ..Found::default() })
}

/// Refuses a snapshot of the database `other` in `namespace` whose data the pods of `new` could not use: OpenShift, which is known by the
/// `groups` of its API, gives each namespace a user of its own.
///
/// # Errors
/// The remedy.
pub(crate) fn same_user(new: &Database, namespace: &str, other: &str, groups: &APIGroupList) -> Result<(), String> {
    let is_given = groups.groups.iter().any(|group| group.name == "security.openshift.io");
    if !is_given || new.spec.engine != Engine::Postgres {
        return Ok(());
    }
    Err(format!(
        "OpenShift assigns each namespace its own user, and PostgreSQL does not start on another user's data: create the \
         database in {namespace}, or set `from: {{database: {other}, namespace: {namespace}}}` to restore from its backups"
    ))
}

/// The log behind the snapshot is added, as far as `log` says.
pub(crate) fn add(found: &mut Found, log: Found) {
    let snapshot = std::mem::replace(&mut found.place, log.place);
    found.place.store = format!("{}+{}", snapshot.store, found.place.store);
    found.keys = log.keys;
}

/// The claim of the first member, made of VolumeSnapshot `snapshot`. It has no owner: data outlive what asks for them.
pub(crate) fn first(new: &Database, found: &Found, snapshot: &str) -> Object {
    let name = name_of_first(new);
    let database = new.uid().unwrap_or_default();
    let begins = json!(SnapshotOrigin { database, place: found.place.clone(), version: found.version.clone() });
    let body = json!({
        "apiVersion": Kind::PersistentVolumeClaim.api_version(), "kind": Kind::PersistentVolumeClaim.as_str(),
        "metadata": {
            "name": name, "namespace": new.metadata.namespace,
            "labels": selector(&new.name_any())["matchLabels"], "annotations": { BEGINS: begins.to_string() },
        },
        "spec": claim(snapshot, &size::first(new, Some(found)), new.spec.storage_class.as_deref()),
    });
    Object { kind: Kind::PersistentVolumeClaim, name, body }
}

/// What `new` has begun with already, by the claims that there are.
pub(crate) fn begun(new: &Database, claims: &[PersistentVolumeClaim]) -> Option<Found> {
    let name = name_of_first(new);
    let first = claims.iter().find(|claim| claim.name_any() == name)?;
    let begins: SnapshotOrigin = serde_json::from_str(first.annotations().get(BEGINS)?).ok()?;
    let storage = size::written(Claim::of(first, &new.name_any())?.wanted);
    let is_own = new.uid().is_some_and(|own| own == begins.database);
    is_own.then(|| Found { place: begins.place, version: begins.version, storage, begun: true, ..Found::default() })
}

fn name_of_first(new: &Database) -> String {
    format!("data-{}-0", new.name_any())
}

/// What makes the snapshot that `theirs` stands for known in the namespace of `new`, under the name that is returned. It stays the other
/// one's: what is made goes when that or `new` goes, and the storage keeps the snapshot.
///
/// # Errors
/// The storage has not told enough of it.
pub(crate) fn import(new: &Database, theirs: &DynamicObject) -> Result<(String, Vec<Object>), String> {
    let (spec, handle) = (&theirs.data["spec"], &theirs.data["status"]["snapshotHandle"]);
    if !handle.is_string() || !spec["driver"].is_string() {
        return Err(format!("VolumeSnapshotContent {} has no snapshot handle yet", theirs.name_any()));
    }
    let name = format!("regent-{}", new.uid().unwrap_or_default());
    let labels = json!({ names::MANAGED_BY: MAKER });
    let content = json!({
        "apiVersion": Kind::VolumeSnapshotContent.api_version(), "kind": Kind::VolumeSnapshotContent.as_str(),
        "metadata": { "name": name, "labels": labels, "ownerReferences": [{
            "apiVersion": Kind::VolumeSnapshotContent.api_version(), "kind": Kind::VolumeSnapshotContent.as_str(),
            "name": theirs.name_any(), "uid": theirs.uid(),
        }] },
        "spec": {
            "deletionPolicy": "Retain", "driver": spec["driver"], "source": { "snapshotHandle": handle },
            "sourceVolumeMode": spec["sourceVolumeMode"],
            "volumeSnapshotRef": { "name": name, "namespace": new.metadata.namespace },
        },
    });
    let snapshot = json!({
        "apiVersion": Kind::VolumeSnapshot.api_version(), "kind": Kind::VolumeSnapshot.as_str(),
        "metadata": { "name": name, "namespace": new.metadata.namespace, "labels": labels, "ownerReferences": [owner(new)] },
        "spec": { "source": { "volumeSnapshotContentName": name } },
    });
    let objects = [(Kind::VolumeSnapshotContent, content), (Kind::VolumeSnapshot, snapshot)];
    Ok((name.clone(), objects.map(|(kind, body)| Object { kind, name: name.clone(), body }).into()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::backup::{BackupSpec, BackupState};

    #[test]
    fn data_of_another_user_are_refused_where_that_is_known_before() {
        let groups =
            |name: &str| serde_json::from_value::<APIGroupList>(json!({ "groups": [{ "name": name, "versions": [] }] })).unwrap();
        let is_refused = |engine: &str, group: &str| {
            let new = Database::new("copy", serde_json::from_value(json!({ "engine": engine })).unwrap());
            same_user(&new, "prod", "shop", &groups(group)).is_err_and(|why| why.contains("{database: shop, namespace: prod}"))
        };
        assert!(is_refused("postgres", "security.openshift.io"));
        assert!(!is_refused("mysql", "security.openshift.io") && !is_refused("postgres", "apps"));
    }

    #[test]
    fn a_claim_says_to_its_own_database_alone_what_it_begins_with() {
        let mut new = Database::new("copy", serde_json::from_value(json!({ "engine": "mysql", "storage": "1Gi" })).unwrap());
        new.metadata.uid = Some("n".to_owned());
        let mut backup = Backup::new("noon", BackupSpec { database: "shop".to_owned(), ..BackupSpec::default() });
        backup.metadata.uid = Some("b".to_owned());
        backup.status = Some(BackupState { at: "2026-01-01T12:00:00Z".to_owned(), ..BackupState::default() });
        let volume =
            Taken { ready: true, cut: Some("2026-01-01T12:00:00Z".to_owned()), size: "13Gi".to_owned(), ..Taken::default() };
        let from = |at: &str| Origin { backup: Some("noon".to_owned()), at: Some(at.to_owned()), ..Origin::default() };
        for early in ["2026-01-01T11:59:59Z", "2026-01-01T12:00:10Z"] {
            assert!(found(&new, &from(early), &backup, Some(&volume), None).is_err_and(|why| why.contains("later")));
        }
        assert!(found(&new, &Origin::default(), &backup, None, None).is_err_and(|why| why.contains("not ready yet")));
        let mut noon = found(&new, &from("2026-01-01T12:30:00Z"), &backup, Some(&volume), None).unwrap();
        let log = Place {
            store: "s3://b/prod/shop?at=2026-01-01T12:30:00Z".to_owned(),
            secret: Some("keys".to_owned()),
            ..Place::default()
        };
        add(&mut noon, Found { place: log, ..Found::default() });
        assert_eq!(noon.place.store, "snapshot:b+s3://b/prod/shop?at=2026-01-01T12:30:00Z");
        let claim: PersistentVolumeClaim = serde_json::from_value(first(&new, &noon, "noon").body).unwrap();
        let told = begun(&new, std::slice::from_ref(&claim)).unwrap();
        assert_eq!((&told.place, told.storage.as_str()), (&noon.place, "13Gi"));
        new.metadata.uid = Some("another of this name".to_owned());
        assert_eq!(begun(&new, &[claim]), None);
    }
}
