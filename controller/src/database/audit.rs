//! Puts changes of `Database` and `Backup` objects into the audit log, with their authors.
//!
//! Only admission knows the user. So the webhook appends each change to an annotation, which Kubernetes stores with the change or
//! not at all. The reconciler reports the entries to the agents, also if the database was stopped at the time.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use kube::ResourceExt as _;
use regent_journal::{Reported, Request};
use serde_json::{Map, Value, json};

use super::backup::Backup;
use super::kind::Database;
use super::observe::AgentClient;

const CHANGES: &str = "regent.dev/changes";
const CHANGES_MAX: usize = 20;
const PARAMETERS_MAX: usize = 1000;
/// These fields can hold passwords, so only their names are recorded.
const OPAQUE: [&str; 2] = ["pod", "settings"];

pub(crate) fn now_ms() -> u64 {
    Timestamp::now().as_millisecond().try_into().unwrap_or(0)
}

fn parse(annotation: Option<&str>) -> Vec<Reported> {
    serde_json::from_str(annotation.unwrap_or_default()).unwrap_or_default()
}

/// The JSON patch for an admission request. It continues the stored object's list, so a user can neither edit nor remove it.
pub(crate) fn stamp(request: &Value, now_ms: u64) -> Value {
    let mut changes = parse(request["oldObject"]["metadata"]["annotations"][CHANGES].as_str());
    // In a dry run, a new entry would only clutter `kubectl diff`.
    changes.extend(describe(request).filter(|_| request["dryRun"] != true).map(|request| Reported { at_ms: now_ms, request }));
    let mut annotations = request["object"]["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
    annotations.remove(CHANGES);
    if !changes.is_empty() {
        annotations.insert(CHANGES.to_owned(), json!(changes[changes.len().saturating_sub(CHANGES_MAX)..]).to_string().into());
    }
    json!([{ "op": "add", "path": "/metadata/annotations", "value": annotations }])
}

/// `None` if nothing changes that Regent acts on.
fn describe(request: &Value) -> Option<Request> {
    let (old, new) = (inputs(&request["oldObject"]), inputs(&request["object"]));
    let names: BTreeSet<&str> = old.keys().chain(new.keys()).copied().filter(|name| old.get(name) != new.get(name)).collect();
    let shown = |name: &str| if OPAQUE.contains(&name) { json!("changed") } else { json!(new.get(name)) };
    let changed: Map<String, Value> = names.into_iter().map(|name| (name.to_owned(), shown(name))).collect();
    let text = |pointer: &str| request.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    (!changed.is_empty()).then(|| Request {
        id: text("/uid").to_owned(),
        actor: Some(text("/userInfo/username").to_owned()),
        address: format!("Kubernetes API {}", text("/options/fieldManager")).trim_end().to_owned(),
        action: format!("{} {} {}", text("/operation"), text("/kind/kind"), text("/name")),
        parameters: Value::Object(changed).to_string().chars().take(PARAMETERS_MAX).collect(),
        status: Some(200),
        error: String::new(),
    })
}

/// The fields of the spec, and the annotations that request an action.
fn inputs(object: &Value) -> BTreeMap<&str, &Value> {
    let annotations = object["metadata"]["annotations"].as_object().into_iter().flatten();
    let requests = annotations.filter(|(name, _)| name.starts_with("regent.dev/") && *name != CHANGES);
    object["spec"].as_object().into_iter().flatten().chain(requests).map(|(name, value)| (name.as_str(), value)).collect()
}

/// The recent changes of a database and its backups, newest first.
pub(super) fn changes(database: &Database, backups: &[Backup]) -> Vec<Reported> {
    let annotations = backups.iter().map(Backup::annotations).chain([database.annotations()]);
    let mut changes: Vec<Reported> = annotations.flat_map(|all| parse(all.get(CHANGES).map(String::as_str))).collect();
    changes.sort_by_key(|change| std::cmp::Reverse(change.at_ms));
    changes.truncate(2 * CHANGES_MAX);
    changes
}

/// Reports the changes that are not in `audited` to the agents, and returns the new `status.audited`.
pub(super) async fn report(changes: Vec<Reported>, audited: &[String], agents: &AgentClient) -> Vec<String> {
    let (mut done, pending): (Vec<_>, Vec<_>) = changes.into_iter().partition(|change| audited.contains(&change.request.id));
    for change in pending.into_iter().rev() {
        if !agents.record(&change).await {
            break;
        }
        done.insert(0, change);
    }
    done.into_iter().map(|change| change.request.id).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn admit(old: &Value, mut new: Value) -> Value {
        let request = json!({ "oldObject": old, "object": new, "userInfo": { "username": "dba" } });
        new["metadata"]["annotations"] = stamp(&request, 0)[0]["value"].take();
        new
    }

    fn recorded(object: &Value) -> Vec<String> {
        parse(object["metadata"]["annotations"][CHANGES].as_str()).into_iter().map(|change| change.request.parameters).collect()
    }

    #[test]
    fn only_the_difference_is_recorded_and_no_setting() {
        let old = json!({ "spec": { "cpu": "1", "members": 3, "restarts": "02:00-03:00" } });
        let new = admit(&old, json!({ "spec": { "cpu": "2", "members": 3, "settings": { "ldap_password": "secret" } } }));
        assert_eq!(recorded(&new), [r#"{"cpu":"2","restarts":null,"settings":"changed"}"#]);
    }

    #[test]
    fn a_user_cannot_edit_the_list_and_it_is_bounded() {
        let stored = (0..30).fold(Value::Null, |old, cpu| admit(&old, json!({ "spec": { "cpu": cpu } })));
        assert_eq!(recorded(&stored).len(), CHANGES_MAX);
        let edited = json!({ "metadata": { "annotations": { CHANGES: "[]" } }, "spec": stored["spec"] });
        assert_eq!(admit(&stored, edited), stored);
        assert_eq!(recorded(&admit(&Value::Null, stored)).len(), 1, "a copied manifest brings no history");
    }
}
