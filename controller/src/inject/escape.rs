//! Keeps the kubelet from expanding `$(NAME)` in text that Regent puts into a pod.
//!
//! The code that builds containers uses unescaped text. Only [`escape_added`] escapes it, in one pass over the finished pod.

use std::collections::HashSet;

use serde_json::Value;

const CONTAINER_LISTS: [&str; 2] = ["initContainers", "containers"];

/// Escapes every variable, command and argument of the pod `spec` that was not copied from the pod spec `original`.
pub(crate) fn escape_added(spec: &mut Value, original: &Value) {
    let originals: Vec<&Value> = CONTAINER_LISTS.iter().flat_map(|list| items(original, list)).collect();
    let copied: HashSet<&Value> = originals.iter().flat_map(|container| items(container, "env")).collect();
    for list in CONTAINER_LISTS {
        for container in items_mut(spec, list) {
            let added = items_mut(container, "env").filter(|entry| !copied.contains(&**entry));
            added.filter_map(|entry| entry.get_mut("value")).for_each(escape);
            let before = originals.iter().find(|before| before["name"] == container["name"]);
            for field in ["command", "args"] {
                if before.is_none_or(|before| before[field] != container[field]) {
                    // In the database container, stop at the supervisor's `--`: the user's own entrypoint follows, and stays
                    // unescaped.
                    items_mut(container, field).take_while(|word| before.is_none() || **word != "--").for_each(escape);
                }
            }
        }
    }
}

/// The plain text of a variable's value that refers to no other variable.
pub(super) fn unescape(value: &str) -> String {
    value.replace("$$", "$")
}

fn escape(value: &mut Value) {
    if let Value::String(text) = value {
        *text = text.replace('$', "$$");
    }
}

fn items<'v>(parent: &'v Value, list: &str) -> std::slice::Iter<'v, Value> {
    parent[list].as_array().map(|items| items.iter()).unwrap_or_default()
}

fn items_mut<'v>(parent: &'v mut Value, list: &str) -> std::slice::IterMut<'v, Value> {
    parent.get_mut(list).and_then(Value::as_array_mut).map(|items| items.iter_mut()).unwrap_or_default()
}
