//! Keeps secret parameters off the server's command line, which every user of the host can read.

use std::path::Path;

use regent_core::configuration::is_secret_parameter;
use regent_supervisor::protocol::{FileContent, Start};

const FILE: &str = "regent-private.cnf";
const NO_DEFAULTS: &str = "--no-defaults";

fn secret_in(argument: &str) -> Option<(&str, &str)> {
    argument.strip_prefix("--")?.split_once('=').filter(|(name, value)| is_secret_parameter(name, value))
}

/// Moves them into an option file in the data directory. With `--defaults-file`, the server reads no other.
pub(crate) fn move_to_file(mut start: Start, data_dir: &Path) -> Start {
    let quoted = |value: &str| value.replace('\\', r"\\").replace('"', "\\\"").replace('\n', r"\n");
    let secrets = start.args.iter().filter_map(|argument| secret_in(argument));
    let lines: String = secrets.map(|(name, value)| format!("{name}=\"{}\"\n", quoted(value))).collect();
    match start.args.iter_mut().find(|argument| *argument == NO_DEFAULTS).filter(|_| !lines.is_empty()) {
        Some(first) => {
            *first = format!("--defaults-file={}", data_dir.join(FILE).display());
            start.args.retain(|argument| secret_in(argument).is_none());
            start.files.push(FileContent { path: FILE.into(), text: format!("[mysqld]\n{lines}") });
        }
        None => start.remove.push(FILE.into()),
    }
    start
}

/// For a server that only prepares a data directory. It keeps those of a key store, without which it could not open the files.
pub(crate) fn remove(mut arguments: Vec<String>) -> Vec<String> {
    let is_key_store = |name: &str| name.contains("keyring") || name.replace('-', "_").contains("key_management");
    arguments.retain(|argument| secret_in(argument).is_none_or(|(name, _)| is_key_store(name)));
    arguments
}
