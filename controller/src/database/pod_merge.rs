//! Merges `spec.pod` into the pod template. Containers, variables, volumes, mounts and ports merge by their keys, as in a
//! strategic merge patch. Everything else is a JSON merge patch.

use serde_json::{Value, json};

/// What a null in the patch does.
#[derive(Clone, Copy, PartialEq)]
enum Null {
    Removes,
    Stays,
}

pub(super) fn apply(template: &mut Value, patch: &Value) {
    let complete = complete_lists(&template["spec"], &patch["spec"]);
    merge(template, patch, "", Null::Removes);
    for list in complete {
        template["spec"][list] = patch["spec"][list].clone();
    }
}

/// One patch with the effect of both.
pub(super) fn compose(mut first: Value, second: Value) -> Value {
    merge(&mut first, &second, "", Null::Stays);
    first
}

fn items(list: &Value) -> impl Iterator<Item = &Value> {
    list.as_array().into_iter().flatten()
}

/// The lists that replace those of the template. Earlier releases replaced every list, so a patch that worked with them repeats
/// the server's container or all volumes. Such a patch must render the same pods as before.
fn complete_lists(template: &Value, patch: &Value) -> Vec<&'static str> {
    let mounts_data = |container: &Value| items(&container["volumeMounts"]).any(|mount| mount["name"] == "data");
    let has_server =
        items(&patch["containers"]).any(|each| each["name"] == "database" && each["image"].is_string() && mounts_data(each));
    let repeats_volumes = items(&template["volumes"]).all(|own| items(&patch["volumes"]).any(|each| each["name"] == own["name"]));
    let lists = [("containers", has_server), ("volumes", has_server || repeats_volumes), ("initContainers", true)];
    lists.into_iter().filter(|(list, is_complete)| *is_complete && patch[list].is_array()).map(|(list, _)| list).collect()
}

fn merge(target: &mut Value, patch: &Value, field: &str, null: Null) {
    let key = match field {
        "containers" | "env" | "volumes" => Some("name"),
        "volumeMounts" => Some("mountPath"),
        "ports" => Some("containerPort"),
        _ => None,
    };
    if patch.is_object() && !target.is_object() {
        *target = json!({});
    }
    match (target, patch, key) {
        (Value::Object(target), Value::Object(patch), _) => {
            for (name, value) in patch {
                if value.is_null() && null == Null::Removes {
                    target.remove(name);
                } else {
                    merge(target.entry(name).or_insert(Value::Null), value, name, null);
                }
            }
        }
        (Value::Array(target), Value::Array(patch), Some(key)) => {
            for item in patch {
                let index = target.iter().position(|own| own[key] == item[key]).unwrap_or(target.len());
                target.resize(target.len().max(index + 1), Value::Null);
                // A volume or variable has exactly one source, so two definitions cannot be mixed.
                if matches!(field, "env" | "volumes") {
                    target[index] = Value::Null;
                }
                merge(&mut target[index], item, "", null);
            }
        }
        (target, ..) => target.clone_from(patch),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template() -> Value {
        let server = json!({ "name": "database", "image": "mysql", "env": [{ "name": "A", "valueFrom": {} }] });
        json!({ "spec": { "containers": [server], "volumes": [{ "name": "tmp" }] } })
    }

    #[test]
    fn lists_merge_by_name() {
        let exporter = json!({ "spec": { "containers": [{ "name": "exporter", "user": 1 }] } });
        let env = json!([{ "name": "A", "value": "1" }, { "name": "B" }]);
        let containers = json!([{ "name": "exporter", "user": null }, { "name": "database", "env": env }]);
        let mut merged = template();
        apply(&mut merged, &compose(exporter, json!({ "spec": { "containers": containers, "volumes": [{ "name": "x" }] } })));
        let containers = json!([{ "name": "database", "image": "mysql", "env": env }, { "name": "exporter" }]);
        assert_eq!(merged["spec"], json!({ "containers": containers, "volumes": [{ "name": "tmp" }, { "name": "x" }] }));
    }

    #[test]
    fn patch_that_worked_with_earlier_releases_renders_the_same() {
        let server = json!({ "name": "database", "image": "mysql:8.4", "volumeMounts": [{ "name": "data" }] });
        for spec in [
            json!({ "containers": [{ "name": "sidecar" }, server], "volumes": [{ "name": "x" }] }),
            json!({ "volumes": [{ "name": "x" }, { "name": "tmp" }], "tolerations": [{}], "affinity": { "a": null } }),
        ] {
            let (patch, mut old, mut new) = (json!({ "spec": spec }), template(), template());
            json_patch::merge(&mut old, &patch);
            apply(&mut new, &patch);
            assert_eq!(new.to_string(), old.to_string());
        }
    }
}
