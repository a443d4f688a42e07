//! `config show` and `config set` for the cluster settings, such as `durability`.

use std::collections::BTreeMap;

use regent_client::Method;
use regent_core::configuration;
use serde_json::{Map, Value};

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;

/// Prints the settings, one `name = value` per line.
pub(crate) async fn show(client: &Client, output: Output) -> Result<(), Failure> {
    let settings: Value = client.get("/config").await?;
    crate::print(output, &settings, || flatten(&settings).iter().map(|(name, value)| format!("{name} = {value}\n")).collect())
}

/// Applies all assignments in one request. A dry run only prints the changes.
pub(crate) async fn set(client: &Client, assignments: &[String], dry_run: bool, output: Output) -> Result<(), Failure> {
    let patch = build_patch(assignments)?;
    let before: Value = client.get("/config").await?;
    let preview = client.send_change(Method::PATCH, "/config?dry_run=true", &patch).await.map_err(|failure| match failure {
        Failure::Refused(reason) if reason.contains("unknown") => {
            Failure::Refused(format!("{reason}\nhint: write a database parameter as parameters.NAME=VALUE"))
        }
        other => other,
    })?;
    if dry_run {
        return crate::print(output, &preview, || {
            let changes = format_changes(&before, &preview["settings"]);
            if changes.is_empty() { "nothing would change".to_owned() } else { format!("would change:\n{changes}") }
        });
    }
    client.send_change(Method::PATCH, "/config", &patch).await?;
    // Show the dry run's result: the answering member may not have applied the change yet, so a new read could be stale.
    let after = &preview["settings"];
    crate::print(output, after, || {
        let changes = format_changes(&before, after);
        if changes.is_empty() { "nothing changed".to_owned() } else { changes }
    })
}

/// `failover.max_lag=7` as `{"failover":{"max_lag":7}}`.
fn build_patch(assignments: &[String]) -> Result<Value, Failure> {
    let mut root = Map::new();
    for assignment in assignments {
        let invalid = || {
            Failure::Usage(format!("'{assignment}' is not a setting: write name=value, 'regentctl config show' lists the names"))
        };
        let (name, text) = assignment.split_once('=').ok_or_else(invalid)?;
        // The history and an export have this prefix.
        let name = name.strip_prefix("settings.").unwrap_or(name);
        let value = serde_json::from_str(text).unwrap_or_else(|_| Value::String(text.to_owned()));
        let (sections, key) = name.rsplit_once('.').map_or(("", name), |(sections, key)| (sections, key));
        if name.split('.').any(str::is_empty) {
            return Err(invalid());
        }
        let mut object = &mut root;
        for section in sections.split('.').filter(|section| !section.is_empty()) {
            let next = object.entry(section).or_insert_with(|| Value::Object(Map::new()));
            object = next.as_object_mut().ok_or_else(invalid)?;
        }
        object.insert(key.to_owned(), value);
    }
    Ok(Value::Object(root))
}

fn flatten(settings: &Value) -> BTreeMap<String, String> {
    // The API omits `stall_tolerance_ms` while it is 0, so start with that default.
    let mut found = BTreeMap::from([("stall_tolerance_ms".to_owned(), "0".to_owned())]);
    configuration::flatten("", settings, &mut found);
    found
}

fn format_changes(before: &Value, after: &Value) -> String {
    let (before, after) = (flatten(before), flatten(after));
    let changed = after.iter().filter(|(name, value)| before.get(*name) != Some(*value));
    changed.map(|(name, value)| format!("{name}: {} -> {value}\n", before.get(name).map_or("unset", String::as_str))).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn key_value_arguments_are_merged_into_one_json_patch() {
        let texts = ["durability=strict", "settings.failover.max_lag=7", "failover.min_interval_ms=null"].map(str::to_owned);
        let expected = json!({ "durability": "strict", "failover": { "max_lag": 7, "min_interval_ms": null } });
        assert_eq!(build_patch(&texts).expect("a patch"), expected);
        for invalid in ["durability", "=1", "failover..x=1", ".x=1"] {
            assert!(matches!(build_patch(&[invalid.to_owned()]), Err(Failure::Usage(_))), "{invalid}");
        }
    }
}
