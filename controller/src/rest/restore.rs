//! Point-in-time restore into a new database: the source's fields, the request's overrides, and `from`.

use hyper::StatusCode;
use jiff::Timestamp;
use serde_json::{Map, Value, json};

use super::answer::database;
use super::problem::Problem;
use super::route::{self, NamespacedName};
use super::upstream::{Kind, Upstream};
use crate::database::backup::Backup;
use crate::database::kind::Engine;
use crate::database::restore::origin::version_of;
use crate::http::Reply;
use crate::inject::bytes;

/// Fields of the old one that the new one begins with.
const SAME: [&str; 12] = [
    "engine",
    "image",
    "members",
    "witness",
    "storage",
    "storageLimit",
    "storageClass",
    "cpu",
    "memory",
    "durability",
    "settings",
    "pod",
];

/// `body` names the new one, and may say `at` and any field of a Database.
pub(super) async fn restore(upstream: &Upstream, old: &NamespacedName, mut body: Map<String, Value>) -> Result<Reply, Problem> {
    let new = route::place_in(&mut body, Some(&old.namespace))?;
    let at = body.remove("at").map(|at| instant(&at)).transpose()?;
    let found = upstream.get(Kind::Database, old).await?;
    let mut spec = fields(&found, old, &new, at)?;
    let mut keys = Vec::new();
    if new.namespace != old.namespace {
        // Who may not see them can say the version himself.
        let backups = upstream.all(Kind::Backup, &old.namespace).await.map(Value::Array).unwrap_or_default();
        date_back(&mut spec, &old.name, &serde_json::from_value::<Vec<Backup>>(backups).unwrap_or_default(), at);
        // The keys of the store go along, read and written as the caller.
        for field in ["secret", "keySecret"] {
            let Some(name) = spec["from"][field].as_str() else { continue };
            let source = NamespacedName { name: route::object_name(name)?, ..old.clone() };
            let name = format!("{}-from{}", new.name, if field == "secret" { "" } else { "-key" });
            keys.push((
                NamespacedName { namespace: new.namespace.clone(), name: name.clone() },
                upstream.get(Kind::Secret, &source).await?["data"].take(),
            ));
            spec["from"][field] = json!(name);
        }
    }
    for (field, value) in body {
        spec[field] = value;
    }
    let (status, made) = super::make(upstream, Kind::Database, &new, spec).await?;
    // They go with it; its pods wait for them.
    for (place, data) in keys {
        give(upstream, &place, data, &made).await?;
    }
    Ok(super::at(super::json_reply(status, &database(made)), &new, ""))
}

fn instant(text: &Value) -> Result<Timestamp, Problem> {
    let wrong = || Problem::new(StatusCode::BAD_REQUEST, "`at` is not a valid time", "use the form 2026-11-21T10:00:00Z");
    text.as_str().and_then(|text| text.parse().ok()).ok_or_else(wrong)
}

fn fields(found: &Value, old: &NamespacedName, new: &NamespacedName, at: Option<Timestamp>) -> Result<Value, Problem> {
    // The status knows the installation's, too.
    let told = [&found["status"]["backup"], &found["spec"]["backup"]].into_iter().find(|told| !told.is_null());
    let told = told.cloned().unwrap_or_default();
    let Some(store) = told["store"].as_str().filter(|store| !matches!(*store, "" | "none")) else {
        let words = format!("{} has no backups", old.name);
        return Err(Problem::new(
            StatusCode::CONFLICT,
            &words,
            "a restore needs backups: PATCH the database with {\"backup\": {\"store\": …}}",
        ));
    };
    let mut spec: Map<String, Value> = SAME
        .iter()
        .filter(|field| !found["spec"][**field].is_null())
        .map(|field| ((*field).to_owned(), found["spec"][*field].clone()))
        .collect();
    // Volumes that have grown by themselves hold more than was asked for once.
    let grown = found["status"]["storage"].as_str().and_then(bytes);
    if grown > found["spec"]["storage"].as_str().and_then(bytes) {
        spec.insert("storage".to_owned(), found["status"]["storage"].clone());
    }
    if new.namespace == old.namespace {
        // Regent finds the store, its keys and the version: the caller may not read the installation's.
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
    if !told["claim"].is_null() {
        let message = format!("the backups of {} are on a volume, which no other namespace can mount", old.name);
        return Err(Problem::new(StatusCode::CONFLICT, &message, "restore into the same namespace"));
    }
    // What runs, not what was asked for long ago: data go to no lower version. One replica may try another series; the backups are of the
    // others'.
    let tries = &found["status"]["upgrade"]["from"];
    spec.insert("version".to_owned(), if tries.is_null() { &found["status"]["version"] } else { tries }.clone());
    spec.retain(|_, value| !value.is_null() && *value != "");
    let wish = at.map(|at| format!("?at={at}")).unwrap_or_default();
    let folder = format!("{}/{}/{}{wish}", store.trim_end_matches('/'), old.namespace, old.name);
    let mut from = json!({ "store": folder });
    for field in ["secret", "keySecret"] {
        if !told[field].is_null() {
            from[field] = told[field].clone();
        }
    }
    spec.insert("from".to_owned(), from);
    Ok(Value::Object(spec))
}

/// The copy gets the version of the backup that is taken, where that is from before an upgrade.
fn date_back(spec: &mut Value, old: &str, backups: &[Backup], at: Option<Timestamp>) {
    let engine = serde_json::from_value::<Engine>(spec["engine"].clone()).ok();
    if let Some((engine, tag)) = engine.zip(spec["version"].as_str().map(str::to_owned)) {
        spec["version"] = json!(version_of(engine, tag, backups.iter().filter(|backup| backup.spec.database == old), at));
    }
}

/// Makes the new database's own copy of a Secret.
async fn give(upstream: &Upstream, place: &NamespacedName, data: Value, owner: &Value) -> Result<(), Problem> {
    let owner = json!({
        "apiVersion": "regent.dev/v1alpha1", "kind": "Database", "name": owner["metadata"]["name"], "uid": owner["metadata"]["uid"],
    });
    let body = json!({ "metadata": { "ownerReferences": [owner] }, "type": "Opaque", "data": data });
    match upstream.create(Kind::Secret, place, body).await {
        // The same request, sent twice.
        Err(taken) if taken.status() == StatusCode::CONFLICT && upstream.get(Kind::Secret, place).await?["data"] == data => {
            Ok(())
        }
        done => done.map(drop),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_is_as_the_old_one_was_and_begins_with_its_backup() {
        let place = |namespace: &str, name: &str| NamespacedName { namespace: namespace.to_owned(), name: name.to_owned() };
        let old = json!({
            "spec": { "engine": "mysql", "members": 3, "storage": "10Gi", "protected": true, "backup": { "store": "s3://b/p/", "secret": "keys" } },
            "status": { "version": "8.4", "storage": "13Gi" },
        });
        let at = instant(&json!("2026-11-21T11:00:00+01:00")).unwrap();
        let spec = fields(&old, &place("prod", "shop"), &place("test", "copy"), Some(at)).unwrap();
        let from = json!({ "store": "s3://b/p/prod/shop?at=2026-11-21T10:00:00Z", "secret": "keys" });
        assert_eq!(spec, json!({ "engine": "mysql", "members": 3, "storage": "13Gi", "version": "8.4", "from": from }));
        let backup = json!({
            "metadata": { "name": "nightly" }, "spec": { "database": "shop" }, "status": { "at": "2026-11-20T02:00:00Z", "version": "8.0.46" },
        });
        let mut older = spec;
        date_back(&mut older, "shop", &[serde_json::from_value(backup).unwrap()], Some(at));
        assert_eq!(older["version"], "8.0", "it was made before an upgrade");
        let beside = fields(&old, &place("prod", "shop"), &place("prod", "copy"), Some(at)).unwrap();
        assert_eq!((&beside["backup"]["secret"], &beside["version"]), (&json!("keys"), &Value::Null));
        assert_eq!(beside["from"], json!({ "database": "shop", "at": "2026-11-21T10:00:00Z" }));
        let installed =
            json!({ "spec": { "engine": "mysql" }, "status": { "backup": { "store": "s3://all", "secret": "keys" } } });
        let copy = fields(&installed, &place("prod", "shop"), &place("prod", "copy"), None).unwrap();
        assert_eq!(
            (&copy["from"], &copy["backup"]),
            (&json!({ "database": "shop" }), &Value::Null),
            "whose keys are not the caller's"
        );
        assert!(instant(&json!("yesterday&x=1")).is_err());
        assert!(fields(&json!({ "spec": {} }), &place("a", "b"), &place("a", "c"), None).is_err());
    }
}
