//! The YAML form of the cluster configuration, for `config apply` and `config export`.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::path::Path;

use regent_core::configuration::{SETTINGS, Values, section};
use serde::Deserialize;
use serde_json::{Value, json};

use crate::failure::Failure;
use crate::terminal;

/// Below the API's limit for a request.
const FILE_MAX: u64 = 60 << 10;

/// Parameters are read as text, so that `off` or `0600` reach the server as written.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Document {
    parameters: Option<Values>,
    client_rules: Option<String>,
    client_maps: Option<String>,
    backup: Option<BTreeMap<String, Value>>,
    notifications: Option<BTreeMap<String, Values>>,
    switchover: Option<Values>,
    warming: Option<Values>,
    settings: Option<BTreeMap<String, Value>>,
}

/// Reads a file or standard input, without a byte order mark and with Unix line endings.
#[allow(clippy::disallowed_methods, reason = "the user names this file, which may be a pipe")]
pub(super) fn read_text(path: &Path) -> Result<String, Failure> {
    let mut text = String::new();
    let read = match path.to_str() {
        Some("-") => std::io::stdin().take(FILE_MAX).read_to_string(&mut text),
        _ => std::fs::File::open(path).and_then(|file| file.take(FILE_MAX).read_to_string(&mut text)),
    };
    if read.map_err(|error| Failure::Usage(format!("cannot read {}: {error}", path.display())))? as u64 == FILE_MAX {
        return Err(Failure::Usage(format!("{} is larger than {} KiB", path.display(), FILE_MAX >> 10)));
    }
    Ok(text.trim_start_matches('\u{feff}').replace("\r\n", "\n"))
}

pub(super) fn request(path: &Path) -> Result<Value, Failure> {
    parse(&read_text(path)?).map_err(|error| Failure::Usage(format!("{}: {error}", path.display())))
}

fn parse(text: &str) -> Result<Value, String> {
    // The rest of the parser's message quotes the file, which may hold secrets.
    let first_line = |error: serde_saphyr::Error| {
        let text = error.to_string();
        let line = text.lines().next().unwrap_or_default().trim_start_matches("error: ");
        let cause = line.split(", set DuplicateKeyPolicy").next().unwrap_or(line);
        let cause = cause.replace("cannot deserialize null into string; use Option<String>", "a key has no value");
        format!("{cause}. Write YAML such as `parameters: {{work_mem: 16MB, search_path: 'app, public'}}`")
    };
    let Document { parameters, client_rules, client_maps, backup, notifications, switchover, warming, settings } =
        serde_saphyr::from_str(text).map_err(first_line)?;
    let sections = [
        ("parameters", json!(parameters)),
        ("client_rules", json!(client_rules)),
        ("client_maps", json!(client_maps)),
        ("backup", json!(backup)),
        ("notifications", json!(notifications)),
        ("switchover", json!(switchover)),
        ("warming", json!(warming)),
        (SETTINGS, json!(settings)),
    ];
    let (mut set, mut unset) = (Values::new(), Vec::new());
    for (name, value) in sections.into_iter().filter(|(_, value)| !value.is_null()) {
        unset.push(name);
        if value != "" {
            flatten(name.to_owned(), value, &mut set);
        }
    }
    if unset.is_empty() {
        Err("it has no section: write `parameters: {}` to empty one".to_owned())
    } else {
        Ok(json!({ "set": set, "unset": unset }))
    }
}

fn flatten(key: String, value: Value, values: &mut Values) {
    let text = match value {
        Value::Object(fields) => {
            return fields.into_iter().for_each(|(name, value)| flatten(format!("{key}.{name}"), value, values));
        }
        Value::Null => return,
        Value::String(text) => text.trim_end_matches('\n').to_owned(),
        // YAML reads the schedule `off` as a boolean.
        Value::Bool(false) if section(&key) != SETTINGS => "off".to_owned(),
        other => other.to_string(),
    };
    values.insert(key, text);
}

pub(super) fn nest(values: &Values) -> Value {
    let mut document = json!({ "parameters": {} });
    for (key, value) in values.iter().filter(|(key, _)| section(key) != "tokens") {
        // A parameter's own name may contain dots.
        let depth = if section(key) == "parameters" { 2 } else { 3 };
        *key.splitn(depth, '.').fold(&mut document, |node, name| &mut node[name]) = json!(value);
    }
    document
}

pub(super) fn to_yaml(document: &Value) -> String {
    // JSON is YAML too.
    let text = serde_saphyr::to_string(document).ok().filter(|text| terminal::clean_lines(text) == *text);
    text.unwrap_or_else(|| terminal::escape_json(&format!("{document:#}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_reach_the_request_as_written_and_survive_an_export() {
        let text = "parameters:\n  jit: off\n  log_file_mode: 0600\n  cron.timezone: ''\nbackup: {dump_at: off, keep: {days: 3}}\n\
            client_rules: |\n  host all all all md5\n  local\tall all md5\n";
        let set = json!({
            "parameters.jit": "off", "parameters.log_file_mode": "0600", "parameters.cron.timezone": "",
            "backup.dump_at": "off", "backup.keep.days": "3", "client_rules": "host all all all md5\nlocal\tall all md5",
        });
        let expected = json!({ "set": set, "unset": ["parameters", "client_rules", "backup"] });
        assert_eq!(parse(text).unwrap(), expected);
        assert_eq!(parse(&to_yaml(&nest(&serde_json::from_value(set).unwrap()))).unwrap(), expected);
    }

    #[test]
    fn empty_or_misspelt_file_is_refused_without_quoting_it() {
        for text in ["", "parameters:\n", "backups: {options: hunter2}"] {
            assert!(!parse(text).unwrap_err().contains("hunter2"));
        }
    }
}
