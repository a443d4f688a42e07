//! Finds MySQL's file keyring. A clone of encrypted tables adds a master key to it, so a temporary server must be able to write there.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use regent_core::server_settings::plain_name;

const KINDS: [&str; 2] = ["keyring_file", "keyring_encrypted_file"];
const PLUGIN_DIRS: [&str; 2] = ["/usr/lib/mysql/plugin", "/usr/lib64/mysql/plugin"];

/// The directories of the keyrings that a plugin setting or a component's configuration names, unless they hold the live `data`.
pub(super) fn directories(settings: &[(String, String)], data: &Path) -> Vec<PathBuf> {
    let plain = |name: &str| plain_name(name).trim_start_matches("loose_").to_owned();
    let settings: BTreeMap<String, &Path> = settings.iter().map(|(name, value)| (plain(name), Path::new(value))).collect();
    let mut files = Vec::new();
    for kind in KINDS {
        files.extend(settings.get(&format!("{kind}_data")).map(PathBuf::from));
        let folders = PLUGIN_DIRS.map(Path::new).into_iter().chain(settings.get("plugin_dir").copied()).chain([data]);
        files.extend(folders.filter_map(|folder| configured(&folder.join(format!("component_{kind}.cnf")))));
    }
    let folders = files.iter().filter_map(|file| file.parent());
    folders.filter(|folder| folder.is_absolute() && !data.starts_with(folder)).map(PathBuf::from).collect()
}

fn configured(file: &Path) -> Option<PathBuf> {
    let configuration: serde_json::Value = serde_json::from_slice(&std::fs::read(file).ok()?).ok()?;
    configuration["path"].as_str().map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_keyring_is_writable_and_the_live_data_never() {
        let data = tempfile::tempdir().unwrap();
        std::fs::write(data.path().join("component_keyring_file.cnf"), r#"{"path": "/keys/ring"}"#).unwrap();
        let settings = [("keyring-file-data".to_owned(), data.path().join("ring").display().to_string())];
        assert_eq!(directories(&settings, data.path()), [Path::new("/keys")]);
    }
}
