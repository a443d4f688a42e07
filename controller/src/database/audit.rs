//! Puts changes of `Database` and `Backup` objects into the audit log, with their authors.
//!
//! Only the admission webhook knows the user. So it appends each change to an annotation, which Kubernetes stores atomically with
//! the change. The reconciler later reports the entries to the agents, including those made while the database was stopped.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use kube::ResourceExt as _;
use regent_journal::{Reported, Request};
use serde_json::{Map, Value, json};

use super::backup::Backup;
use super::kind::Database;
use super::observe::AgentClient;

const CHANGES_ANNOTATION: &str = "regent.dev/changes";
const CHANGES_MAX: usize = 20;
const MAX_PARAMETER_CHARS: usize = 1000;
/// These fields can hold passwords, so only their names are recorded.
const REDACTED_FIELDS: [&str; 2] = ["pod", "settings"];

pub(crate) fn now_ms() -> u64 {
    Timestamp::now().as_millisecond().try_into().unwrap_or(0)
}

fn parse_changes(annotation: Option<&str>) -> Vec<Reported> {
    serde_json::from_str(annotation.unwrap_or_default()).unwrap_or_default()
}

/// The JSON patch that records the request's change. Earlier entries come from the stored object, so users cannot edit or remove
/// them.
pub(crate) fn annotation_patch(request: &Value, now_ms: u64) -> Value {
    let mut changes = parse_changes(request["oldObject"]["metadata"]["annotations"][CHANGES_ANNOTATION].as_str());
    // Dry runs add no entry, because it would only clutter `kubectl diff`.
    changes.extend(audit_entry(request).filter(|_| request["dryRun"] != true).map(|request| Reported { at_ms: now_ms, request }));
    let mut annotations = request["object"]["metadata"]["annotations"].as_object().cloned().unwrap_or_default();
    annotations.remove(CHANGES_ANNOTATION);
    if !changes.is_empty() {
        annotations.insert(
            CHANGES_ANNOTATION.to_owned(),
            json!(changes[changes.len().saturating_sub(CHANGES_MAX)..]).to_string().into(),
        );
    }
    json!([{ "op": "add", "path": "/metadata/annotations", "value": annotations }])
}

/// The audit entry for an admission request. `None` if nothing changes that Regent acts on.
fn audit_entry(request: &Value) -> Option<Request> {
    let (old, new) = (audited_fields(&request["oldObject"]), audited_fields(&request["object"]));
    let names: BTreeSet<&str> = old.keys().chain(new.keys()).copied().filter(|name| old.get(name) != new.get(name)).collect();
    let shown = |name: &str| if REDACTED_FIELDS.contains(&name) { json!("changed") } else { json!(new.get(name)) };
    let changed: Map<String, Value> = names.into_iter().map(|name| (name.to_owned(), shown(name))).collect();
    let text = |pointer: &str| request.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
    (!changed.is_empty()).then(|| Request {
        id: text("/uid").to_owned(),
        actor: Some(text("/userInfo/username").to_owned()),
        address: format!("Kubernetes API {}", text("/options/fieldManager")).trim_end().to_owned(),
        action: format!("{} {} {}", text("/operation"), text("/kind/kind"), text("/name")),
        parameters: Value::Object(changed).to_string().chars().take(MAX_PARAMETER_CHARS).collect(),
        status: Some(200),
        error: String::new(),
    })
}

/// The fields of the spec, and the annotations that request an action.
fn audited_fields(object: &Value) -> BTreeMap<&str, &Value> {
    let annotations = object["metadata"]["annotations"].as_object().into_iter().flatten();
    let requests = annotations.filter(|(name, _)| name.starts_with("regent.dev/") && *name != CHANGES_ANNOTATION);
    object["spec"].as_object().into_iter().flatten().chain(requests).map(|(name, value)| (name.as_str(), value)).collect()
}

/// The recent changes of a database and its backups, newest first.
pub(super) fn recent_changes(database: &Database, backups: &[Backup]) -> Vec<Reported> {
    let annotations = backups.iter().map(Backup::annotations).chain([database.annotations()]);
    let mut changes: Vec<Reported> =
        annotations.flat_map(|all| parse_changes(all.get(CHANGES_ANNOTATION).map(String::as_str))).collect();
    changes.sort_by_key(|change| std::cmp::Reverse(change.at_ms));
    changes.truncate(2 * CHANGES_MAX);
    changes
}

/// Reports the changes that are not in `audited` to the agents, and returns the new `status.audited`.
pub(super) async fn report(changes: Vec<Reported>, audited: &[String], agents: &AgentClient) -> Vec<String> {
    let (mut done, pending): (Vec<_>, Vec<_>) = changes.into_iter().partition(|change| audited.contains(&change.request.id));
    for change in pending.into_iter().rev() {
        if !agents.record_audit_entry(&change).await {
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
        new["metadata"]["annotations"] = annotation_patch(&request, 0)[0]["value"].take();
        new
    }

    fn recorded_changes(object: &Value) -> Vec<String> {
        parse_changes(object["metadata"]["annotations"][CHANGES_ANNOTATION].as_str())
            .into_iter()
            .map(|change| change.request.parameters)
            .collect()
    }

    #[test]
    fn audit_entry_lists_only_changed_fields_and_redacts_settings() {
        let old = json!({ "spec": { "cpu": "1", "members": 3, "restarts": "02:00-03:00" } });
        let new = admit(&old, json!({ "spec": { "cpu": "2", "members": 3, "settings": { "ldap_password": "secret" } } }));
        assert_eq!(recorded_changes(&new), [r#"{"cpu":"2","restarts":null,"settings":"changed"}"#]);
    }

    #[test]
    fn change_history_is_bounded_and_users_cannot_edit_it() {
        let stored = (0..30).fold(Value::Null, |old, cpu| admit(&old, json!({ "spec": { "cpu": cpu } })));
        assert_eq!(recorded_changes(&stored).len(), CHANGES_MAX);
        let edited = json!({ "metadata": { "annotations": { CHANGES_ANNOTATION: "[]" } }, "spec": stored["spec"] });
        assert_eq!(admit(&stored, edited), stored);
        assert_eq!(recorded_changes(&admit(&Value::Null, stored)).len(), 1, "a copied manifest brings no history");
    }
}
