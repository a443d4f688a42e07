//! Resolves the source of a new database, another database or a backup, to a folder in a backup repository.
//!
//! It is resolved once and stored in the pod template. The source database can then be deleted.

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::ResourceExt;
use regent_core::versions::Version;
use serde::{Deserialize, Serialize};
use serde_json::json;

use crate::cluster::objects::{Kind, Object};
use crate::database::backup::Backup;
use crate::database::kind::{Database, Engine, Origin};
use crate::database::template::{MAKER, owner};
use crate::names;

/// Where it lies, and what opens it, as the pod template says it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Place {
    /// The folder of a cluster, and an instant.
    pub store: String,
    /// Secret with the options of the store.
    pub secret: Option<String>,
    /// Secret with the key of what is encrypted.
    pub key_secret: Option<String>,
    /// The PersistentVolumeClaim that holds the folder.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub claim: Option<String>,
}

/// The same, and what the new one must have to take it.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Found {
    /// See [`Place`].
    pub place: Place,
    /// Version of the other one's servers.
    pub version: String,
    /// Size of its volumes.
    pub storage: String,
    /// Secrets that the new one gets copies of.
    pub keys: Vec<Object>,
    /// What gives its first member a volume with data: each is made once.
    pub volumes: Vec<Object>,
    /// That volume was asked for already.
    pub begun: bool,
}

/// As `other`, which lies in `namespace`, was at the wanted instant, or when `backup` was made. `backups` are those of that namespace.
///
/// # Errors
/// Why that cannot be, and the remedy.
pub fn found(
    new: &Database,
    from: &Origin,
    other: &Database,
    backup: Option<&Backup>,
    backups: &[Backup],
) -> Result<Found, String> {
    let (name, namespace) = (other.name_any(), other.namespace().unwrap_or_default());
    same_engine(new, other)?;
    let status = other.status.clone().unwrap_or_default();
    let store = status.backup.as_ref().or_else(|| other.saves());
    let Some(store) = store else {
        return Err(format!("{name} has no backups to restore from: set `backup: {{store: …}}` on it"));
    };
    if store.claim.is_some() && new.namespace() != other.namespace() {
        return Err(format!("the backups of {name} are on a volume that only pods in {namespace} can mount: restore there"));
    }
    let at = match (backup, &from.at) {
        (Some(backup), _) if backup.state().at.is_empty() => {
            return Err(format!("the backup {} is not ready yet: {}", backup.name_any(), backup.state().says));
        }
        (Some(backup), Some(_)) => {
            let words = "`at` needs `database` or a snapshot";
            return Err(format!("the backup {} restores to a fixed point in time: {words}", backup.name_any()));
        }
        (Some(backup), None) => Some(backup.state().at),
        (None, at) => at.clone(),
    };
    let at = at.map(|at| {
        at.parse::<Timestamp>().map_err(|_| format!("`at: {at}` is not a valid time: use the form 2026-11-21T10:00:00Z"))
    });
    let at = at.transpose()?;
    let wish = at.map(|at| format!("?at={at}")).unwrap_or_default();
    let founding = backup.map(|backup| backup.state().founding).unwrap_or_default();
    // Its instant alone could stand for other data.
    let whose = if founding.is_empty() { String::new() } else { format!("&founding={founding}") };
    let place = Place {
        store: format!("{}/{namespace}/{name}{wish}{whose}", store.store.trim_end_matches('/')),
        secret: store.secret.clone(),
        key_secret: store.key_secret.clone(),
        claim: store.claim.clone(),
    };
    // One replica may try another series.
    let version = status.upgrade.map_or(status.version, |upgrade| upgrade.from);
    let is_of_these = |other: &&Backup| backup.is_none() || other.state().founding == founding;
    let backups = backups.iter().filter(|backup| backup.spec.database == name).filter(is_of_these);
    let version = version_of(other.spec.engine, version, backups, at);
    Ok(Found { place, version, storage: status.storage, ..Found::default() })
}

/// Refuses the data of another engine.
///
/// # Errors
/// The remedy.
pub(crate) fn same_engine(new: &Database, other: &Database) -> Result<(), String> {
    if other.spec.engine == new.spec.engine {
        return Ok(());
    }
    let (name, engine) = (other.name_any(), other.spec.engine.as_str());
    Err(format!("{name} is a {engine} database, and no other engine can read its data: set `engine: {engine}`"))
}

/// The version with which a copy begins: `tag`, as the old one has it, or the series of the backup that it is made of, where that is another:
/// it may be from before an upgrade. Backups of the data that the old one has come first.
#[must_use]
pub fn version_of<'b>(engine: Engine, tag: String, backups: impl Iterator<Item = &'b Backup>, at: Option<Timestamp>) -> String {
    let known = backups.filter_map(|backup| backup.status.as_ref());
    let known = known.filter_map(|state| {
        let made = state.at.parse::<Timestamp>().ok()?;
        Some(((state.founding.is_empty(), made), Version::of(&state.version)?))
    });
    let taken = known.filter(|((is_own, made), _)| at.map_or(*is_own, |at| *made <= at)).max_by_key(|(made, _)| *made);
    series(engine, tag, taken.map(|(_, then)| then))
}

/// `tag`, or the series of `then` where that is another.
pub(crate) fn series(engine: Engine, tag: String, then: Option<Version>) -> String {
    match Version::of(&tag).zip(then) {
        Some((now, then)) if now.outruns(then, engine.kind()) || then.outruns(now, engine.kind()) => {
            if engine == Engine::Postgres { then.0.to_string() } else { format!("{}.{}", then.0, then.1) }
        }
        _ => tag,
    }
}

/// The new database's own copy of a Secret of another namespace. It goes with it.
#[must_use]
pub fn copy(new: &Database, name: &str, secret: &Secret) -> Object {
    let body = json!({
        "apiVersion": "v1", "kind": "Secret", "type": "Opaque", "data": secret.data,
        "metadata": {
            "name": name, "namespace": new.metadata.namespace, "ownerReferences": [owner(new)],
            "labels": { names::MANAGED_BY: MAKER, names::CLUSTER: new.metadata.name },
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
    fn another_database_is_found_with_its_store_and_one_that_cannot_be_says_why() {
        let (new, mut shop) = (database("copy", "mysql"), database("shop", "mysql"));
        let from = |at: &str| Origin { database: Some("shop".to_owned()), at: Some(at.to_owned()), ..Origin::default() };
        assert!(found(&new, &from("now"), &shop, None, &[]).is_err_and(|why| why.contains("no backups")));
        let store = serde_json::from_value(json!({ "store": "s3://b/p/", "secret": "keys" })).unwrap();
        shop.status = Some(DatabaseStatus {
            backup: Some(store),
            version: "8.4".to_owned(),
            storage: "13Gi".to_owned(),
            ..DatabaseStatus::default()
        });
        assert!(found(&new, &from("now"), &shop, None, &[]).is_err_and(|why| why.contains("is not a valid time")));
        let noon = found(&new, &from("2026-11-21T11:00:00+01:00"), &shop, None, &[]).unwrap();
        assert_eq!(noon.place.store, "s3://b/p/prod/shop?at=2026-11-21T10:00:00Z");
        assert_eq!((noon.place.secret.as_deref(), noon.version.as_str(), noon.storage.as_str()), (Some("keys"), "8.4", "13Gi"));
        let mut backup = Backup::new("nightly", BackupSpec { database: "shop".to_owned(), ..BackupSpec::default() });
        let by_backup = Origin { backup: Some("nightly".to_owned()), ..Origin::default() };
        assert!(found(&new, &by_backup, &shop, Some(&backup), &[]).is_err_and(|why| why.contains("not ready yet")));
        backup.status = Some(BackupState { at: "2026-11-20T02:00:00Z".to_owned(), ..BackupState::default() });
        let nightly = found(&new, &by_backup, &shop, Some(&backup), &[]).unwrap();
        assert!(nightly.place.store.ends_with("/shop?at=2026-11-20T02:00:00Z"), "{}", nightly.place.store);
        let both = Origin { at: Some("2026-11-20T02:00:00Z".to_owned()), ..by_backup.clone() };
        assert!(found(&new, &both, &shop, Some(&backup), &[]).is_err_and(|why| why.contains("a fixed point in time")));
        let mut older = backup.clone();
        older.status.as_mut().unwrap().version = "8.0.46".to_owned();
        let mut later = older.clone();
        later.status =
            Some(BackupState { at: "2026-11-21T02:00:00Z".to_owned(), version: "8.4.9".to_owned(), ..BackupState::default() });
        let version = |from: &Origin, backup| found(&new, from, &shop, backup, &[older.clone(), later.clone()]).unwrap().version;
        assert_eq!(version(&by_backup, Some(&backup)), "8.0", "it was made before an upgrade");
        assert_eq!([from("2026-11-20T10:00:00Z"), from("2026-11-21T10:00:00Z")].map(|from| version(&from, None)), ["8.0", "8.4"]);
        let replaced = |backup: &Backup| {
            let status = backup.status.clone().map(|status| BackupState { founding: "4f0c".to_owned(), ..status });
            Backup { status, ..backup.clone() }
        };
        let all = [replaced(&older), later.clone()];
        let named = found(&new, &by_backup, &shop, Some(&all[0]), &all).unwrap();
        assert!(named.place.store.ends_with("/shop?at=2026-11-20T02:00:00Z&founding=4f0c"), "{}", named.place.store);
        assert_eq!(named.version, "8.0");
        let taken_back = [older.clone(), replaced(&later)];
        assert_eq!(found(&new, &from("2026-11-21T10:00:00Z"), &shop, None, &taken_back).unwrap().version, "8.0");
        let tries = Upgrade { from: "8.0".to_owned(), to: "8.4".to_owned(), ..Upgrade::default() };
        shop.status.as_mut().unwrap().upgrade = Some(tries);
        assert_eq!(found(&new, &by_backup, &shop, Some(&backup), &[]).unwrap().version, "8.0");
        assert!(
            found(&database("copy", "postgres"), &by_backup, &shop, None, &[]).is_err_and(|why| why.contains("`engine: mysql`"))
        );
    }
}
