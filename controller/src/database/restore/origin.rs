//! Resolves a new database's source (another database or a backup) to a directory in a backup repository.
//!
//! It is resolved once and stored in the pod template. The source database can then be deleted.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use regent_core::versions::Version;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::cluster::objects::{Kind, Object};
pub use crate::compat::database_restore_origin::*;
use crate::database::backup::Backup;
use crate::database::kind::{Database, Engine, Origin};
use crate::database::template::{MANAGER, owner};
use crate::names;

/// The location and credentials of a restore source, as stored in the pod template.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceLocation {
    /// The URL of a cluster's backup directory, with the recovery target.
    pub store: String,
    /// Secret with the repository's options.
    pub secret: Option<String>,
    /// Secret with the encryption key.
    pub key_secret: Option<String>,
    /// The PersistentVolumeClaim that holds the directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
}

/// A restore source, and what the new database needs to restore from it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct ResolvedOrigin {
    /// The source's location and credentials.
    pub place: SourceLocation,
    /// The source's server version.
    pub version: String,
    /// The source's volume size.
    pub storage: String,
    /// Copies of the source's Secrets, for the new database.
    pub keys: Vec<Object>,
    /// The objects that give the first member a volume with data. Each is created once.
    pub volumes: Vec<Object>,
    /// Whether the first member's claim exists already.
    pub begun: bool,
}

/// Resolves the backups of `source` at the requested time, or at the time of `backup`. `backups` lists every Backup in the
/// source's namespace. An error gives the cause and the remedy.
pub fn resolve(
    new: &Database,
    from: &Origin,
    source: &Database,
    backup: Option<&Backup>,
    backups: &[Backup],
) -> Result<ResolvedOrigin, String> {
    let (name, namespace) = (source.name_any(), source.namespace().unwrap_or_default());
    check_engine(new, source)?;
    let status = source.status.clone().unwrap_or_default();
    let repo = status.backup.as_ref().or_else(|| source.backup_config());
    let Some(repo) = repo else {
        return Err(format!("{name} has no backups to restore from: set `backup: {{store: …}}` on it"));
    };
    if repo.claim.is_some() && new.namespace() != source.namespace() {
        return Err(format!("the backups of {name} are on a volume that only pods in {namespace} can mount: restore there"));
    }
    let at = match (backup, &from.at) {
        (Some(backup), _) if backup.state().at.is_empty() => {
            return Err(format!("the backup {} is not ready yet: {}", backup.name_any(), backup.state().says));
        }
        (Some(backup), Some(_)) => {
            let remedy = "`at` needs `database` or a snapshot";
            return Err(format!("the backup {} restores to a fixed point in time: {remedy}", backup.name_any()));
        }
        (Some(backup), None) => Some(backup.state().at),
        (None, at) => at.clone(),
    };
    let at = at.map(|at| {
        at.parse::<Timestamp>().map_err(|_| format!("`at: {at}` is not a valid time: use the form 2026-11-21T10:00:00Z"))
    });
    let at = at.transpose()?;
    let at_param = at.map(|at| format!("?at={at}")).unwrap_or_default();
    let history_id = backup.map(|backup| backup.state().founding).unwrap_or_default();
    // A restore or upgrade starts a new backup history. If the backup belongs to an earlier history, add that history's ID
    // (`founding`) to the URL, because a time alone could select another history.
    let history_param = if history_id.is_empty() { String::new() } else { format!("&founding={history_id}") };
    let location = SourceLocation {
        store: format!("{}/{namespace}/{name}{at_param}{history_param}", repo.store.trim_end_matches('/')),
        secret: repo.secret.clone(),
        key_secret: repo.key_secret.clone(),
        claim: repo.claim.clone(),
    };
    // During an upgrade, use the previous version: the new one may be running only on a canary replica.
    let version = status.upgrade.map_or(status.version, |upgrade| upgrade.from);
    let in_history = |other: &&Backup| backup.is_none() || other.state().founding == history_id;
    let backups = backups.iter().filter(|backup| backup.spec.database == name).filter(in_history);
    let version = version_of(source.spec.engine, version, backups, at);
    Ok(ResolvedOrigin { place: location, version, storage: status.storage, ..ResolvedOrigin::default() })
}

pub(crate) fn check_engine(new: &Database, source: &Database) -> Result<(), String> {
    if source.spec.engine == new.spec.engine {
        return Ok(());
    }
    let (name, engine) = (source.name_any(), source.spec.engine.as_str());
    Err(format!("{name} is a {engine} database, and no other engine can read its data: set `engine: {engine}`"))
}

/// The initial version of a clone: the source's `tag`, or the backup's major version if that differs, as it does for a backup
/// from before an upgrade. Backups of the current history are preferred.
#[must_use]
pub fn version_of<'b>(engine: Engine, tag: String, backups: impl Iterator<Item = &'b Backup>, at: Option<Timestamp>) -> String {
    let versions = backups.filter_map(|backup| backup.status.as_ref());
    let versions = versions.filter_map(|state| {
        let time = state.at.parse::<Timestamp>().ok()?;
        Some(((state.founding.is_empty(), time), Version::of(&state.version)?))
    });
    let newest =
        versions.filter(|((is_current, time), _)| at.map_or(*is_current, |at| *time <= at)).max_by_key(|(rank, _)| *rank);
    tag_for_data(engine, tag, newest.map(|(_, data)| data))
}

/// Returns `tag`, or the major version of `data` if that differs.
pub(crate) fn tag_for_data(engine: Engine, tag: String, data: Option<Version>) -> String {
    match Version::of(&tag).zip(data) {
        Some((image, data)) if image.is_newer_major(data, engine.kind()) || data.is_newer_major(image, engine.kind()) => {
            if engine == Engine::Postgres { data.0.to_string() } else { format!("{}.{}", data.0, data.1) }
        }
        _ => tag,
    }
}

/// A copy of a Secret from another namespace, owned by the new database.
#[must_use]
pub fn copy_secret(new: &Database, name: &str, secret: &Secret) -> Object {
    let body = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "Opaque", "data": secret.data,
        "metadata": {
            "name": name, "namespace": new.metadata.namespace, "ownerReferences": [owner(new)],
            "labels": { names::MANAGED_BY: MANAGER, names::CLUSTER: new.metadata.name },
        },
    });
    Object { kind: Kind::Secret, name: name.to_owned(), body }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::database::backup::{BackupSpec, BackupState};
    use crate::database::kind::{DatabaseStatus, Upgrade};

    fn database(name: &str, engine: &str) -> Database {
        let mut database = Database::new(name, serde_json::from_value(json!({ "engine": engine })).unwrap());
        database.metadata.namespace = Some("prod".to_owned());
        database
    }

    #[test]
    fn source_database_resolves_to_its_backup_repository_or_a_descriptive_error() {
        let (new, mut shop) = (database("copy", "mysql"), database("shop", "mysql"));
        let from = |at: &str| Origin { database: Some("shop".to_owned()), at: Some(at.to_owned()), ..Origin::default() };
        assert!(resolve(&new, &from("now"), &shop, None, &[]).is_err_and(|error| error.contains("no backups")));
        let repo = serde_json::from_value(json!({ "store": "s3://b/p/", "secret": "keys" })).unwrap();
        shop.status = Some(DatabaseStatus {
            backup: Some(repo),
            version: "8.4".to_owned(),
            storage: "13Gi".to_owned(),
            ..DatabaseStatus::default()
        });
        assert!(resolve(&new, &from("now"), &shop, None, &[]).is_err_and(|error| error.contains("is not a valid time")));
        let pitr = resolve(&new, &from("2026-11-21T11:00:00+01:00"), &shop, None, &[]).unwrap();
        assert_eq!(pitr.place.store, "s3://b/p/prod/shop?at=2026-11-21T10:00:00Z");
        assert_eq!((pitr.place.secret.as_deref(), pitr.version.as_str(), pitr.storage.as_str()), (Some("keys"), "8.4", "13Gi"));
        let mut backup = Backup::new("nightly", BackupSpec { database: "shop".to_owned(), ..BackupSpec::default() });
        let by_backup = Origin { backup: Some("nightly".to_owned()), ..Origin::default() };
        assert!(resolve(&new, &by_backup, &shop, Some(&backup), &[]).is_err_and(|error| error.contains("not ready yet")));
        backup.status = Some(BackupState { at: "2026-11-20T02:00:00Z".to_owned(), ..BackupState::default() });
        let nightly = resolve(&new, &by_backup, &shop, Some(&backup), &[]).unwrap();
        assert!(nightly.place.store.ends_with("/shop?at=2026-11-20T02:00:00Z"), "{}", nightly.place.store);
        let both = Origin { at: Some("2026-11-20T02:00:00Z".to_owned()), ..by_backup.clone() };
        assert!(resolve(&new, &both, &shop, Some(&backup), &[]).is_err_and(|error| error.contains("a fixed point in time")));
        let mut older = backup.clone();
        older.status.as_mut().unwrap().version = "8.0.46".to_owned();
        let mut later = older.clone();
        later.status =
            Some(BackupState { at: "2026-11-21T02:00:00Z".to_owned(), version: "8.4.9".to_owned(), ..BackupState::default() });
        let version =
            |from: &Origin, backup| resolve(&new, from, &shop, backup, &[older.clone(), later.clone()]).unwrap().version;
        assert_eq!(version(&by_backup, Some(&backup)), "8.0", "the backup predates an upgrade");
        assert_eq!([from("2026-11-20T10:00:00Z"), from("2026-11-21T10:00:00Z")].map(|from| version(&from, None)), ["8.0", "8.4"]);
        let replaced = |backup: &Backup| {
            let status = backup.status.clone().map(|status| BackupState { founding: "4f0c".to_owned(), ..status });
            Backup { status, ..backup.clone() }
        };
        let all = [replaced(&older), later.clone()];
        let by_id = resolve(&new, &by_backup, &shop, Some(&all[0]), &all).unwrap();
        assert!(by_id.place.store.ends_with("/shop?at=2026-11-20T02:00:00Z&founding=4f0c"), "{}", by_id.place.store);
        assert_eq!(by_id.version, "8.0");
        let undone = [older.clone(), replaced(&later)];
        assert_eq!(resolve(&new, &from("2026-11-21T10:00:00Z"), &shop, None, &undone).unwrap().version, "8.0");
        let upgrade = Upgrade { from: "8.0".to_owned(), to: "8.4".to_owned(), ..Upgrade::default() };
        shop.status.as_mut().unwrap().upgrade = Some(upgrade);
        assert_eq!(resolve(&new, &by_backup, &shop, Some(&backup), &[]).unwrap().version, "8.0");
        assert!(
            resolve(&database("copy", "postgres"), &by_backup, &shop, None, &[])
                .is_err_and(|error| error.contains("`engine: mysql`"))
        );
    }
}
