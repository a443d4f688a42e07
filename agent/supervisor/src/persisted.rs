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
const FILE: &str = "mysqld-auto.cnf";

/// The arguments for what people have persisted in `data_dir`, without names that are in `owned` (one that ends in `*` stands for all
/// that begin so); and what there is to say of it.
#[must_use]
pub fn arguments(data_dir: &Path, owned: &[String]) -> (Vec<String>, Option<String>) {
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
    let is_owned = |name: &str| {
        owned.iter().any(|owned| owned.strip_suffix('*').map_or(owned == name, |beginning| name.starts_with(beginning)))
    };
    let (ours, theirs): (Vec<_>, Vec<_>) = all.into_iter().partition(|(name, _)| is_owned(name));
    let names: Vec<&str> = ours.iter().map(|(name, _)| *name).collect();
    let said = (!names.is_empty()).then(|| {
        let names = names.join(", ");
        format!("persisted settings that Regent manages are ignored ({names}): RESET PERSIST removes them")
    });
    // Some can be persisted and are no options, or belong to a plugin that has gone.
    (theirs.iter().map(|(name, value)| format!("--loose-{name}={value}")).collect(), said)
}

/// Groups differ between versions; a setting is whatever has a value.
fn collect<'a>(group: &'a Value, all: &mut Vec<(&'a str, &'a str)>) {
    for (name, inner) in group.as_object().into_iter().flatten() {
        match inner.get("Value").and_then(Value::as_str) {
            // Nothing else is a name, and no program takes a zero.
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
    fn what_people_persist_counts_unless_it_is_owned() {
        let dir = tempfile::tempdir().unwrap();
        let owned = ["sync_relay_log", "rpl_semi_sync*"].map(str::to_owned);
        assert_eq!(arguments(dir.path(), &owned), (Vec::new(), None), "nothing was persisted");
        std::fs::write(dir.path().join(FILE), PERSISTED).unwrap();
        let (mut arguments, said) = arguments(dir.path(), &owned);
        arguments.sort();
        assert_eq!(arguments, ["--loose-innodb_log_buffer_size=8388608", "--loose-long_query_time=3.5"]);
        let said = said.unwrap();
        assert!(said.contains("rpl_semi_sync_source_timeout") && said.contains("sync_relay_log"), "{said}");
    }

    #[test]
    fn a_broken_file_keeps_no_server_from_starting() {
        let dir = tempfile::tempdir().unwrap();
        std::fs::write(dir.path().join(FILE), "{").unwrap();
        let (arguments, said) = arguments(dir.path(), &[]);
        assert!(arguments.is_empty() && said.is_some_and(|said| said.contains(FILE)));
    }
}
