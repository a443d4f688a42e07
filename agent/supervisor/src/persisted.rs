//! Parameters set with MySQL's `SET PERSIST`: `mysqld-auto.cnf` in the data directory.
//!
//! If the server loaded them, they would override its command line and the parameters that high availability depends on. So
//! loading is disabled (`--persisted-globals-load=OFF`), and the permitted ones are put on the command line, where they override
//! the user's other parameters as usual. The file is not changed.

use std::io;
use std::path::Path;

use regent_sys::fs;
use serde_json::Value;

/// In the data directory.
pub(crate) const FILE: &str = "mysqld-auto.cnf";

/// Returns the command-line arguments for the parameters persisted in `data_dir`, and an optional warning. Names in `managed` are
/// left out. A trailing `*` matches any suffix.
#[must_use]
pub fn arguments(data_dir: &Path, managed: &[String]) -> (Vec<String>, Option<String>) {
    let text = match fs::read_to_string(data_dir.join(FILE)) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return (Vec::new(), None),
        Err(error) => return (Vec::new(), Some(format!("the persisted settings are ignored: cannot read {FILE}: {error}"))),
    };
    let file = match serde_json::from_str(&text) {
        Ok(file) => file,
        Err(error) => return (Vec::new(), Some(format!("the persisted settings are ignored: {FILE}: {error}"))),
    };
    let mut all = Vec::new();
    collect(&file, &mut all);
    let is_managed = |name: &str| {
        managed.iter().any(|managed| managed.strip_suffix('*').map_or(managed == name, |prefix| name.starts_with(prefix)))
    };
    let (ignored, allowed): (Vec<_>, Vec<_>) = all.into_iter().partition(|(name, _)| is_managed(name));
    let names: Vec<&str> = ignored.iter().map(|(name, _)| *name).collect();
    let warning = (!names.is_empty()).then(|| {
        let names = names.join(", ");
        format!("persisted settings that Regent manages are ignored ({names}): RESET PERSIST removes them")
    });
    // `--loose`, because some persisted variables are not command-line options, or belong to a removed plugin.
    (allowed.iter().map(|(name, value)| format!("--loose-{name}={value}")).collect(), warning)
}

/// Collects the (name, value) pairs. The JSON nesting differs between versions, so any object with a `Value` is a parameter.
fn collect<'a>(group: &'a Value, all: &mut Vec<(&'a str, &'a str)>) {
    for (name, inner) in group.as_object().into_iter().flatten() {
        match inner.get("Value").and_then(Value::as_str) {
            // Skip invalid names, and values with a NUL byte, which an argument cannot contain.
            Some(value)
                if name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_.".contains(&byte)) && !value.contains('\0') =>
            {
                all.push((name, value));
            }
            Some(_) => {}
            None => collect(inner, all),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// As MySQL 9.7 and 8.0 write it.
    const PERSISTED: &str = r#"{"Version": 2, "mysql_dynamic_variables": {"sync_relay_log": {"Value": "10000", "Metadata":
        {"Host": "localhost", "User": "root", "Timestamp": 1}}, "long_query_time": {"Value": "3.5", "Metadata": {}}},
        "mysql_server": {"rpl_semi_sync_source_timeout": {"Value": "10"}, "mysql_server_static_options":
        {"innodb_log_buffer_size": {"Value": "8388608"}}}}"#;

    #[test]
    fn persisted_parameters_apply_unless_regent_manages_them() {
        let dir = tempfile::tempdir().unwrap();
        let managed = ["sync_relay_log", "rpl_semi_sync*"].map(str::to_owned);
        assert_eq!(arguments(dir.path(), &managed), (Vec::new(), None), "nothing was persisted");
        std::fs::write(dir.path().join(FILE), PERSISTED).unwrap();
        let (mut arguments, warning) = arguments(dir.path(), &managed);
        arguments.sort();
        assert_eq!(arguments, ["--loose-innodb_log_buffer_size=8388608", "--loose-long_query_time=3.5"]);
        let warning = warning.unwrap();
        assert!(warning.contains("rpl_semi_sync_source_timeout") && warning.contains("sync_relay_log"), "{warning}");
    }

    #[test]
    fn corrupt_file_does_not_prevent_the_start() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), "{").unwrap();
        let (arguments, warning) = arguments(dir.path(), &[]);
        assert!(arguments.is_empty() && warning.is_some_and(|warning| warning.contains(FILE)));
    }
}
