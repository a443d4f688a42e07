//! Finds MySQL's file keyring. A clone of encrypted tables adds a master key to it, so a temporary server must be able to write
//! there.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use regent_core::server_settings::variable_name;
use regent_sys::fs;

use crate::config::Supervisor;

const KEYRING_KINDS: [&str; 2] = ["keyring_file", "keyring_encrypted_file"];
const BASE_DIRS: [&str; 2] = ["/usr", "/usr/local/mysql"];
const PLUGIN_DIRS: [&str; 3] = ["lib/plugin", "lib/mysql/plugin", "lib64/mysql/plugin"];

type Settings<'a> = BTreeMap<String, &'a Path>;

/// The directories of the keyrings that a plugin setting or a component's configuration names, unless they hold the live `data`.
pub(super) fn directories(settings: &[(String, String)], supervisor: &Supervisor, data: &Path) -> Vec<PathBuf> {
    files(settings, supervisor, data).iter().filter_map(|file| file.parent()).map(PathBuf::from).collect()
}

/// The configured keyring files, except those whose directory also holds the live `data`.
pub fn files(settings: &[(String, String)], supervisor: &Supervisor, data: &Path) -> Vec<PathBuf> {
    let settings: Settings<'_> = settings.iter().map(|(name, value)| (variable_name(name), Path::new(value))).collect();
    let (mut dirs, mut files) = (plugin_dirs(&settings, supervisor), Vec::new());
    dirs.push(data.to_owned());
    for kind in KEYRING_KINDS {
        files.extend(settings.get(&format!("{kind}_data")).map(PathBuf::from));
        files.extend(dirs.iter().filter_map(|dir| keyring_path(&dir.join(format!("component_{kind}.cnf")))));
    }
    files.retain(|file| file.parent().is_some_and(|dir| dir.is_absolute() && !data.starts_with(dir)));
    files
}

/// The plugin directories of packages and tarballs, as paths in the agent's file system.
fn plugin_dirs(settings: &Settings<'_>, supervisor: &Supervisor) -> Vec<PathBuf> {
    let install_dir = supervisor.command.first().and_then(|binary| Path::new(binary).ancestors().nth(2));
    let bases = BASE_DIRS.map(Path::new).into_iter().chain(install_dir).chain(settings.get("basedir").copied());
    let dirs = bases.flat_map(|base| PLUGIN_DIRS.map(|dir| base.join(dir)));
    let root = supervisor.root.as_deref().unwrap_or_else(|| Path::new("/"));
    let in_root = |dir: PathBuf| Some(root.join(dir.strip_prefix("/").ok()?));
    dirs.chain(settings.get("plugin_dir").map(PathBuf::from)).filter_map(in_root).collect()
}

fn keyring_path(file: &Path) -> Option<PathBuf> {
    let configuration: serde_json::Value = serde_json::from_slice(&fs::read(file).ok()?).ok()?;
    configuration["path"].as_str().map(PathBuf::from)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keyring_directory_is_writable_unless_it_holds_live_data() {
        let data = tempfile::tempdir().unwrap();
        let plugins = data.path().join("opt/mysql/lib/plugin");
        std::fs::create_dir_all(&plugins).unwrap();
        std::fs::write(plugins.join("component_keyring_file.cnf"), r#"{"path": "/keys/ring"}"#).unwrap();
        let command = vec!["/opt/mysql/bin/mysqld".to_owned()];
        let supervisor = Supervisor { socket: PathBuf::new(), command, user: None, root: Some(data.path().to_owned()) };
        let settings = [("keyring-file-data".to_owned(), data.path().join("ring").display().to_string())];
        assert_eq!(directories(&settings, &supervisor, data.path()), [Path::new("/keys")]);
    }
}
