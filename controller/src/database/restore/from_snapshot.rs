//! Bootstraps a new database from a volume snapshot.
//!
//! ```text
//!   [ VolumeSnapshotContent ─► VolumeSnapshot, for another namespace ] ─► claim of the first member ─► StatefulSet
//! ```
//!
//! The claim is created before the pods. An annotation on it records the restore source, for later reconciles to read.

use jiff::{SignedDuration, Timestamp};
use k8s_openapi::api::core::v1::PersistentVolumeClaim;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIGroupList;
use kube::ResourceExt;
use kube::api::DynamicObject;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::origin::{ResolvedOrigin, SourceLocation, check_engine};
use crate::cluster::objects::{Kind, Object};
use crate::database::backup::Backup;
use crate::database::backup::snapshots::{SnapshotInfo, claim_spec};
use crate::database::kind::{Database, Engine, Origin};
use crate::database::observed::Claim;
use crate::database::storage::size;
use crate::database::template::{MANAGER, owner, selector};
use crate::inject::{SNAPSHOT_PREFIX, parse_bytes};
use crate::names;

/// Annotation of the first member's claim: the snapshot that it was created from.
const ORIGIN_ANNOTATION: &str = "regent.dev/begins";
/// A recovery target must be at least this long after the snapshot, whose time comes from the storage's own clock.
const CLOCK_MARGIN: SignedDuration = SignedDuration::from_secs(20);

/// The value of [`ORIGIN_ANNOTATION`].
#[derive(Serialize, Deserialize)]
struct SnapshotOrigin {
    /// The UID of the Database that the claim was created for.
    database: String,
    /// What the pods restore from. It is passed to them in their template.
    #[serde(rename = "place")]
    location: SourceLocation,
    /// The server version of the snapshot's data.
    version: String,
}

/// Resolves the snapshot `backup` as the origin of `new`. `volume` is its VolumeSnapshot and `source` its database, if they still
/// exist. An error gives the cause and the remedy.
pub(crate) fn resolve(
    new: &Database,
    from: &Origin,
    backup: &Backup,
    volume: Option<&SnapshotInfo>,
    source: Option<&Database>,
) -> Result<ResolvedOrigin, String> {
    let (name, state) = (backup.name_any(), backup.state());
    if state.state == "Failed" {
        return Err(format!("the snapshot {name} cannot be used: {}", state.says));
    }
    let Some(volume) = volume.filter(|volume| volume.ready && !volume.foreign) else {
        return Err(format!("the snapshot {name} is not ready yet: {}", state.says));
    };
    source.map_or(Ok(()), |source| check_engine(new, source))?;
    let at = from.at.as_deref().and_then(|at| at.parse::<Timestamp>().ok());
    let taken_at = volume.cut.as_deref().and_then(|taken_at| taken_at.parse::<Timestamp>().ok());
    if at.zip(taken_at).is_some_and(|(at, taken_at)| at.duration_since(taken_at) < CLOCK_MARGIN) {
        let margin = CLOCK_MARGIN.as_secs();
        return Err(format!(
            "the snapshot {name} was taken at {}: set `at` at least {margin} s later, omit it to restore the snapshot as it is, \
             or use an older backup",
            state.at
        ));
    }
    let location = SourceLocation {
        store: format!("{SNAPSHOT_PREFIX}{}", crate::database::backup::identity::original_uid(backup)),
        ..SourceLocation::default()
    };
    let status = source.and_then(|source| source.status.clone()).unwrap_or_default();
    let version = if volume.version.is_empty() { status.version } else { volume.version.clone() };
    // Not every storage driver reports the size, so fall back to that of the source database.
    let storage = parse_bytes(&volume.size).filter(|size| *size > 0).map_or(status.storage, size::quantity);
    Ok(ResolvedOrigin { place: location, version, storage, ..ResolvedOrigin::default() })
}

/// Refuses a snapshot of the database `source` in `namespace` if the pods of `new` could not use its data. OpenShift, detected by
/// its API `groups`, assigns each namespace its own user.
pub(crate) fn check_file_ownership(new: &Database, namespace: &str, source: &str, groups: &APIGroupList) -> Result<(), String> {
    if !crate::client::is_openshift(groups) || new.spec.engine != Engine::Postgres {
        return Ok(());
    }
    Err(format!(
        "OpenShift assigns each namespace its own user, and PostgreSQL does not start on another user's data: create the \
         database in {namespace}, or set `from: {{database: {source}, namespace: {namespace}}}` to restore from its backups"
    ))
}

/// Adds the archived WAL or binlog to replay on the snapshot, up to the recovery target in `archive`.
pub(crate) fn add_archive(origin: &mut ResolvedOrigin, archive: ResolvedOrigin) {
    let snapshot = std::mem::replace(&mut origin.place, archive.place);
    origin.place.store = format!("{}+{}", snapshot.store, origin.place.store);
    origin.keys = archive.keys;
}

/// The first member's claim, created from the VolumeSnapshot `snapshot`. It has no owner, so the data outlives the Database.
pub(crate) fn first_member_claim(new: &Database, origin: &ResolvedOrigin, snapshot: &str) -> Object {
    let name = first_claim_name(new);
    let database = new.uid().unwrap_or_default();
    let record = json!(SnapshotOrigin { database, location: origin.place.clone(), version: origin.version.clone() });
    let body = json!({
        "apiVersion": Kind::PersistentVolumeClaim.api_version(), "kind": Kind::PersistentVolumeClaim.as_str(),
        "metadata": {
            "name": name, "namespace": new.metadata.namespace,
            "labels": selector(&new.name_any())["matchLabels"], "annotations": { ORIGIN_ANNOTATION: record.to_string() },
        },
        "spec": claim_spec(snapshot, &size::initial_size(new, Some(origin)), new.spec.storage_class.as_deref()),
    });
    Object { kind: Kind::PersistentVolumeClaim, name, body }
}

/// Reads the origin back from the first member's claim, if that was already created for `new`.
pub(crate) fn recorded_origin(new: &Database, claims: &[PersistentVolumeClaim]) -> Option<ResolvedOrigin> {
    let name = first_claim_name(new);
    let first = claims.iter().find(|claim| claim.name_any() == name)?;
    let record: SnapshotOrigin = serde_json::from_str(first.annotations().get(ORIGIN_ANNOTATION)?).ok()?;
    let storage = size::quantity(Claim::of(first, &new.name_any())?.wanted);
    let is_own = new.uid().is_some_and(|uid| uid == record.database);
    is_own.then(|| ResolvedOrigin {
        place: record.location,
        version: record.version,
        storage,
        begun: true,
        ..ResolvedOrigin::default()
    })
}

fn first_claim_name(new: &Database) -> String {
    format!("data-{}-0", new.name_any())
}

/// Imports the VolumeSnapshotContent `original` into the namespace of `new`. Returns the VolumeSnapshot's name and the objects to
/// create. Kubernetes deletes the new VolumeSnapshotContent together with `original`, and the VolumeSnapshot together with `new`.
/// Deleting these two objects leaves the snapshot in the storage system. Fails until `original` has a snapshot handle.
pub(crate) fn import_snapshot(new: &Database, original: &DynamicObject) -> Result<(String, Vec<Object>), String> {
    let (spec, handle) = (&original.data["spec"], &original.data["status"]["snapshotHandle"]);
    if !handle.is_string() || !spec["driver"].is_string() {
        return Err(format!("VolumeSnapshotContent {} has no snapshot handle yet", original.name_any()));
    }
    let name = format!("regent-{}", new.uid().unwrap_or_default());
    let labels = json!({ names::MANAGED_BY: MANAGER });
    let content = json!({
        "apiVersion": Kind::VolumeSnapshotContent.api_version(), "kind": Kind::VolumeSnapshotContent.as_str(),
        "metadata": { "name": name, "labels": labels, "ownerReferences": [{
            "apiVersion": Kind::VolumeSnapshotContent.api_version(), "kind": Kind::VolumeSnapshotContent.as_str(),
            "name": original.name_any(), "uid": original.uid(),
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
    fn postgres_snapshot_from_another_namespace_is_refused_on_openshift() {
        let groups =
            |name: &str| serde_json::from_value::<APIGroupList>(json!({ "groups": [{ "name": name, "versions": [] }] })).unwrap();
        let is_refused = |engine: &str, group: &str| {
            let new = Database::new("copy", serde_json::from_value(json!({ "engine": engine })).unwrap());
            check_file_ownership(&new, "prod", "shop", &groups(group))
                .is_err_and(|error| error.contains("{database: shop, namespace: prod}"))
        };
        assert!(is_refused("postgres", "security.openshift.io"));
        assert!(!is_refused("mysql", "security.openshift.io") && !is_refused("postgres", "apps"));
    }

    #[test]
    fn restore_source_recorded_on_a_volume_claim_applies_only_to_its_own_database() {
        let mut new = Database::new("copy", serde_json::from_value(json!({ "engine": "mysql", "storage": "1Gi" })).unwrap());
        new.metadata.uid = Some("n".to_owned());
        let mut backup = Backup::new("noon", BackupSpec { database: "shop".to_owned(), ..BackupSpec::default() });
        backup.metadata.uid = Some("b".to_owned());
        backup.status = Some(BackupState { at: "2026-01-01T12:00:00Z".to_owned(), ..BackupState::default() });
        let volume = SnapshotInfo {
            ready: true,
            cut: Some("2026-01-01T12:00:00Z".to_owned()),
            size: "13Gi".to_owned(),
            ..SnapshotInfo::default()
        };
        let from = |at: &str| Origin { backup: Some("noon".to_owned()), at: Some(at.to_owned()), ..Origin::default() };
        for early in ["2026-01-01T11:59:59Z", "2026-01-01T12:00:10Z"] {
            assert!(resolve(&new, &from(early), &backup, Some(&volume), None).is_err_and(|error| error.contains("later")));
        }
        assert!(resolve(&new, &Origin::default(), &backup, None, None).is_err_and(|error| error.contains("not ready yet")));
        let mut origin = resolve(&new, &from("2026-01-01T12:30:00Z"), &backup, Some(&volume), None).unwrap();
        let archive = SourceLocation {
            store: "s3://b/prod/shop?at=2026-01-01T12:30:00Z".to_owned(),
            secret: Some("keys".to_owned()),
            ..SourceLocation::default()
        };
        add_archive(&mut origin, ResolvedOrigin { place: archive, ..ResolvedOrigin::default() });
        assert_eq!(origin.place.store, "snapshot:b+s3://b/prod/shop?at=2026-01-01T12:30:00Z");
        let claim: PersistentVolumeClaim = serde_json::from_value(first_member_claim(&new, &origin, "noon").body).unwrap();
        let recorded = recorded_origin(&new, std::slice::from_ref(&claim)).unwrap();
        assert_eq!((&recorded.place, recorded.storage.as_str()), (&origin.place, "13Gi"));
        new.metadata.uid = Some("another of this name".to_owned());
        assert_eq!(recorded_origin(&new, &[claim]), None);
    }
}
