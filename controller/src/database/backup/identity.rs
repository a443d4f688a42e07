//! Saves the original UID, creation time and status of a `Backup` (its identity) in an annotation.
//!
//! Velero and similar tools restore an object without its status, UID and owners. A `Backup` without a status is a request for a
//! new backup, so without the annotation, an old backup's name would end up referring to a new backup of today's data.

use std::collections::BTreeMap;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::ResourceExt;
use serde::{Deserialize, Serialize};
use serde_json::json;

use super::schedule::SCHEDULED_BY;
use super::{Backup, BackupState, Method};
use crate::database::kind::Database;
use crate::database::plan::Step;
use crate::database::readiness;
use crate::names::is_dns_label;

const ANNOTATION: &str = "regent.dev/identity";

#[derive(Debug, Serialize, Deserialize)]
struct Identity {
    /// The Backup's name. If it differs, the manifest was copied and counts as a new request.
    name: String,
    /// The original UID. The data in a snapshot is marked with it.
    uid: String,
    created: Option<Time>,
    /// Whether the Database's snapshot schedule created the Backup, and so also expires it.
    scheduled: bool,
    status: BackupState,
}

fn recorded_identity(backup: &Backup) -> Option<Identity> {
    let identity: Identity = serde_json::from_str(backup.annotations().get(ANNOTATION)?).ok()?;
    // Validate the UID: users can edit the annotation, and the UID ends up in a restore's source URL and command line.
    (identity.name == backup.name_any() && is_dns_label(&identity.uid)).then_some(identity)
}

/// The UID that the object had when the backup was taken.
pub(crate) fn original_uid(backup: &Backup) -> String {
    recorded_identity(backup).map(|identity| identity.uid).or_else(|| backup.uid()).unwrap_or_default()
}

/// Whether the object was recreated after the backup was taken.
pub(crate) fn is_recreated(backup: &Backup) -> bool {
    recorded_identity(backup).is_some_and(|identity| Some(identity.uid) != backup.uid())
}

/// Restores the status and creation time of a recreated object, in memory.
pub(crate) fn recover(backup: &mut Backup) {
    readiness::strip_derived_status(backup);
    if let Some(identity) = recorded_identity(backup) {
        backup.status.get_or_insert(identity.status);
        backup.metadata.creation_timestamp = identity.created;
    }
}

/// Recovers the identity of one of `database`'s backups. Returns the steps that bring the stored object up to date.
pub(crate) fn reconcile(database: &Database, backup: &mut Backup) -> Vec<Step> {
    readiness::strip_derived_status(backup);
    let has_lost_status = backup.status.is_none();
    recover(backup);
    let (name, status) = (backup.name_any(), backup.state());
    if status.at.is_empty() || backup.metadata.deletion_timestamp.is_some() {
        return Vec::new();
    }
    let mut annotations = annotations(database, backup, has_lost_status);
    annotations.retain(|key, value| backup.annotations().get(key) != Some(value));
    backup.annotations_mut().extend(annotations.clone());
    let mut steps = Vec::new();
    if !annotations.is_empty() {
        steps.push(Step::Annotate { backup: name.clone(), annotations });
    }
    if has_lost_status {
        if backup.spec.method == Method::Snapshot {
            steps.push(Step::AdoptSnapshot { backup: name.clone(), uid: backup.uid().unwrap_or_default() });
        }
        steps.push(Step::Note { backup: name, state: status });
    }
    steps
}

fn annotations(database: &Database, backup: &Backup, has_lost_status: bool) -> BTreeMap<String, String> {
    let owner = database.uid().unwrap_or_default();
    let was_scheduled = has_lost_status && recorded_identity(backup).is_some_and(|identity| identity.scheduled);
    let identity = Identity {
        name: backup.name_any(),
        uid: original_uid(backup),
        created: backup.creation_timestamp(),
        scheduled: was_scheduled || backup.annotations().get(SCHEDULED_BY) == Some(&owner),
        status: backup.state(),
    };
    let schedule = identity.scheduled.then(|| (SCHEDULED_BY.to_owned(), owner));
    schedule.into_iter().chain([(ANNOTATION.to_owned(), json!(identity).to_string())]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn database(uid: &str) -> Database {
        serde_json::from_value(json!({ "metadata": { "name": "shop", "uid": uid }, "spec": { "engine": "postgres" } })).unwrap()
    }

    /// A finished backup that the controller has seen, as Velero restores it.
    fn recreated_backup(method: &str) -> Backup {
        let mut backup: Backup = serde_json::from_value(json!({
            "metadata": { "name": "before-the-upgrade", "uid": "first", "annotations": { SCHEDULED_BY: "old" } },
            "spec": { "database": "shop", "method": method },
        }))
        .unwrap();
        backup.status =
            Some(BackupState { id: "b1".to_owned(), at: "2026-01-01T00:00:00Z".to_owned(), ..BackupState::default() });
        assert!(matches!(reconcile(&database("old"), &mut backup)[..], [Step::Annotate { .. }]));
        assert_eq!(reconcile(&database("old"), &mut backup), []);
        (backup.status, backup.metadata.uid) = (None, Some("second".to_owned()));
        backup
    }

    #[test]
    fn recreated_backup_object_keeps_its_base_backup_id() {
        let mut backup = recreated_backup("copy");
        let steps = reconcile(&database("new"), &mut backup);
        assert_eq!(backup.id(), Some("b1"));
        assert!(matches!(steps.last(), Some(Step::Note { state, .. }) if state.id == "b1"), "{steps:?}");
    }

    #[test]
    fn recreated_backup_object_regains_its_snapshot_and_retention_schedule() {
        let mut backup = recreated_backup("snapshot");
        let steps = reconcile(&database("new"), &mut backup);
        assert!(steps.contains(&Step::AdoptSnapshot { backup: backup.name_any(), uid: "second".to_owned() }));
        assert_eq!((original_uid(&backup).as_str(), backup.annotations()[SCHEDULED_BY].as_str()), ("first", "new"));
    }

    #[test]
    fn a_manifest_copied_under_another_name_requests_a_new_backup() {
        let mut backup = recreated_backup("copy");
        backup.metadata.name = Some("today".to_owned());
        assert_eq!(reconcile(&database("old"), &mut backup), []);
        assert_eq!(backup.id(), None);
    }

    #[test]
    fn forged_uid_cannot_inject_a_repository_url_or_command_line_option() {
        for forged in ["first+s3://all/regent/other/shop", "--help"] {
            let mut backup = recreated_backup("snapshot");
            let annotation = backup.annotations()[ANNOTATION].replace("first", forged);
            backup.annotations_mut().insert(ANNOTATION.to_owned(), annotation);
            assert_eq!(original_uid(&backup), "second");
        }
    }
}
