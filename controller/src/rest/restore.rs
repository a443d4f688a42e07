//! Point-in-time restore into a new database. Its spec combines fields of the source Database, the request's overrides, and a
//! `from` field that points to the source's backups.

use hyper::StatusCode;
use jiff::Timestamp;
use serde_json::{Map, Value, json};

use super::problem::Problem;
use super::render::database;
use super::route::{self, NamespacedName};
use super::upstream::{Kind, Upstream};
use crate::database::backup::Backup;
use crate::database::kind::Engine;
use crate::database::restore::origin::version_of;
use crate::http::Reply;
use crate::inject::parse_bytes;

/// The fields that the new database inherits from the source.
const COPIED_FIELDS: [&str; 13] = [
    "engine",
    "image",
    "members",
    "witness",
    "storage",
    "storageLimit",
    "storageClass",
    "cpu",
    "cpuLimit",
    "memory",
    "durability",
    "settings",
    "pod",
];

/// Creates a Database from the backups of `old`. `body` names the new database, and may set the recovery time `at` and any field
/// of a Database.
pub(super) async fn restore(upstream: &Upstream, old: &NamespacedName, mut body: Map<String, Value>) -> Result<Reply, Problem> {
    let new = route::take_name(&mut body, Some(&old.namespace))?;
    let at = body.remove("at").map(|at| parse_time(&at)).transpose()?;
    let found = upstream.get(Kind::Database, old).await?;
    let mut spec = restore_spec(&found, old, &new, at)?;
    let mut secret_copies = Vec::new();
    if new.namespace != old.namespace {
        // Ignore listing errors: a caller who may not list backups can set the version explicitly.
        let backups = upstream.list_all(Kind::Backup, &old.namespace).await.map(Value::Array).unwrap_or_default();
        use_backup_version(&mut spec, &old.name, &serde_json::from_value::<Vec<Backup>>(backups).unwrap_or_default(), at);
        // The repository's Secrets are copied with the caller's permissions.
        for field in ["secret", "keySecret"] {
            let Some(name) = spec["from"][field].as_str() else { continue };
            let source = NamespacedName { name: route::parse_object_name(name)?, ..old.clone() };
            let name = format!("{}-from{}", new.name, if field == "secret" { "" } else { "-key" });
            secret_copies.push((
                NamespacedName { namespace: new.namespace.clone(), name: name.clone() },
                upstream.get(Kind::Secret, &source).await?["data"].take(),
            ));
            spec["from"][field] = json!(name);
        }
    }
    for (field, value) in body {
        spec[field] = value;
    }
    let (status, created) = super::create(upstream, Kind::Database, &new, spec).await?;
    // Create the Secret copies after the Database, because it owns them. Its pods wait for them.
    for (id, data) in secret_copies {
        copy_secret(upstream, &id, data, &created).await?;
    }
    Ok(super::with_location(super::json_reply(status, &database(created)), &new, ""))
}

fn parse_time(text: &Value) -> Result<Timestamp, Problem> {
    let invalid = || Problem::new(StatusCode::BAD_REQUEST, "`at` is not a valid time", "use the form 2026-11-21T10:00:00Z");
    text.as_str().and_then(|text| text.parse().ok()).ok_or_else(invalid)
}

fn restore_spec(found: &Value, old: &NamespacedName, new: &NamespacedName, at: Option<Timestamp>) -> Result<Value, Problem> {
    // Prefer the backup configuration in the status, which includes the installation's defaults.
    let backup = [&found["status"]["backup"], &found["spec"]["backup"]].into_iter().find(|backup| !backup.is_null());
    let backup = backup.cloned().unwrap_or_default();
    let Some(repo) = backup["store"].as_str().filter(|repo| !matches!(*repo, "" | "none")) else {
        let detail = format!("{} has no backups", old.name);
        return Err(Problem::new(
            StatusCode::CONFLICT,
            &detail,
            "a restore needs backups: PATCH the database with {\"backup\": {\"store\": …}}",
        ));
    };
    let mut spec: Map<String, Value> = COPIED_FIELDS
        .iter()
        .filter(|field| !found["spec"][**field].is_null())
        .map(|field| ((*field).to_owned(), found["spec"][*field].clone()))
        .collect();
    // Automatic expansion may have made the volumes larger than the spec says.
    let grown = found["status"]["storage"].as_str().and_then(parse_bytes);
    if grown > found["spec"]["storage"].as_str().and_then(parse_bytes) {
        spec.insert("storage".to_owned(), found["status"]["storage"].clone());
    }
    if new.namespace == old.namespace {
        // Let the controller resolve the repository, keys and version, because the caller may not read the installation's Secrets.
        let mut from = json!({ "database": old.name });
        if let Some(at) = at {
            from["at"] = json!(at.to_string());
        }
        spec.insert("from".to_owned(), from);
        for field in ["backup", "serviceAccount"].into_iter().filter(|field| !found["spec"][*field].is_null()) {
            spec.insert(field.to_owned(), found["spec"][field].clone());
        }
        return Ok(Value::Object(spec));
    }
    if !backup["claim"].is_null() {
        let message = format!("the backups of {} are on a volume, which no other namespace can mount", old.name);
        return Err(Problem::new(StatusCode::CONFLICT, &message, "restore into the same namespace"));
    }
    // Use the running version, not the spec's, because data cannot be downgraded. While a canary replica tests an upgrade, the
    // backups still have the previous version.
    let previous = &found["status"]["upgrade"]["from"];
    spec.insert("version".to_owned(), if previous.is_null() { &found["status"]["version"] } else { previous }.clone());
    spec.retain(|_, value| !value.is_null() && *value != "");
    let query = at.map(|at| format!("?at={at}")).unwrap_or_default();
    let url = format!("{}/{}/{}{query}", repo.trim_end_matches('/'), old.namespace, old.name);
    let mut from = json!({ "store": url });
    for field in ["secret", "keySecret"] {
        if !backup[field].is_null() {
            from[field] = backup[field].clone();
        }
    }
    spec.insert("from".to_owned(), from);
    Ok(Value::Object(spec))
}

/// Gives the new database the version of the backup to restore, if that predates an upgrade.
fn use_backup_version(spec: &mut Value, old: &str, backups: &[Backup], at: Option<Timestamp>) {
    let engine = serde_json::from_value::<Engine>(spec["engine"].clone()).ok();
    if let Some((engine, tag)) = engine.zip(spec["version"].as_str().map(str::to_owned)) {
        spec["version"] = json!(version_of(engine, tag, backups.iter().filter(|backup| backup.spec.database == old), at));
    }
}

/// Creates a copy of a Secret that the new database owns.
async fn copy_secret(upstream: &Upstream, id: &NamespacedName, data: Value, owner: &Value) -> Result<(), Problem> {
    let owner = json!({
        "apiVersion": "regent.dev/v1alpha1", "kind": "Database", "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"],
    });
    let body = json!({ "metadata": { "ownerReferences": [owner] }, "type": "Opaque", "data": data });
    match upstream.create(Kind::Secret, id, body).await {
        // An identical Secret means that the request was repeated, which counts as success.
        Err(error) if error.status() == StatusCode::CONFLICT && upstream.get(Kind::Secret, id).await?["data"] == data => Ok(()),
        result => result.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restored_database_inherits_the_spec_and_starts_from_the_backup() {
        let id = |namespace: &str, name: &str| NamespacedName { namespace: namespace.to_owned(), name: name.to_owned() };
        let old = json!({
            "spec": { "engine": "mysql", "members": 3, "storage": "10Gi", "protected": true, "backup": { "store": "s3://b/p/", "secret": "keys" } },
            "status": { "version": "8.4", "storage": "13Gi" },
        });
        let at = parse_time(&json!("2026-11-21T11:00:00+01:00")).unwrap();
        let spec = restore_spec(&old, &id("prod", "shop"), &id("test", "copy"), Some(at)).unwrap();
        let from = json!({ "store": "s3://b/p/prod/shop?at=2026-11-21T10:00:00Z", "secret": "keys" });
        assert_eq!(spec, json!({ "engine": "mysql", "members": 3, "storage": "13Gi", "version": "8.4", "from": from }));
        let backup = json!({
            "metadata": { "name": "nightly" }, "spec": { "database": "shop" }, "status": { "at": "2026-11-20T02:00:00Z", "version": "8.0.46" },
        });
        let mut older = spec;
        use_backup_version(&mut older, "shop", &[serde_json::from_value(backup).unwrap()], Some(at));
        assert_eq!(older["version"], "8.0", "the backup predates an upgrade");
        let local = restore_spec(&old, &id("prod", "shop"), &id("prod", "copy"), Some(at)).unwrap();
        assert_eq!((&local["backup"]["secret"], &local["version"]), (&json!("keys"), &Value::Null));
        assert_eq!(local["from"], json!({ "database": "shop", "at": "2026-11-21T10:00:00Z" }));
        let defaulted =
            json!({ "spec": { "engine": "mysql" }, "status": { "backup": { "store": "s3://all", "secret": "keys" } } });
        let copy = restore_spec(&defaulted, &id("prod", "shop"), &id("prod", "copy"), None).unwrap();
        assert_eq!(
            (&copy["from"], &copy["backup"]),
            (&json!({ "database": "shop" }), &Value::Null),
            "the repository's keys do not belong to the caller"
        );
        assert!(parse_time(&json!("yesterday&x=1")).is_err());
        assert!(restore_spec(&json!({ "spec": {} }), &id("a", "b"), &id("a", "c"), None).is_err());
    }
}
