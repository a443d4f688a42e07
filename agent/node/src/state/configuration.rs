//! A member's copy of the cluster configuration, with one file per secret. The agent writes it, and all commands read it.
//!
//! The archiver cannot read the agent's directory, so the exchange directory has a second copy with only what backups need.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use regent_core::configuration::{Configuration, Values, secret_id, section};
use regent_sys::file::{self, with_suffix};
use regent_sys::fs;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::exchange;

pub const FILE: &str = "configuration.json";
/// `regent upgrade` saves the cluster settings here, for the cluster that is bootstrapped from the upgraded data.
pub const UPGRADE_SETTINGS_FILE: &str = "upgrade-settings.json";
/// The agent asks the archiver to try a configuration: `[ID, values]`.
pub const CHECK_REQUEST_FILE: &str = "backup.check";
/// The archiver's answer: `[ID, error or null]`.
pub const CHECK_REPLY_FILE: &str = "backup.checked";
/// Creating this file makes the archiver restart from the installed binary.
pub const RESTART_ARCHIVER_FILE: &str = "backup.restart";
const SECRET_PREFIX: &str = "secret-";
/// A secret arrives before its change is committed, so a new one must survive without a reference.
const UNUSED_SECRET_AGE: Duration = Duration::from_secs(600);

/// `None` if the file does not exist.
pub fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<Option<T>> {
    match exchange::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        bytes => Ok(Some(serde_json::from_slice(&bytes?)?)),
    }
}

pub fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    write(path, &serde_json::to_vec(value)?)
}

/// Writes durably. The file is private unless its directory is a shared one, whose own mode keeps others out.
pub fn write(path: &Path, contents: &[u8]) -> io::Result<()> {
    let is_shared = fs::metadata(path.with_file_name("."))?.permissions().mode() & 0o020 != 0;
    file::replace(path, file::PRIVATE, |file| {
        file.set_permissions(fs::Permissions::from_mode(if is_shared { 0o640 } else { file::PRIVATE }))?;
        file.write_all(contents)
    })
}

/// Where an offline restore or a major upgrade keeps the agent's previous directory.
pub fn previous_dir(agent_dir: &Path) -> PathBuf {
    with_suffix(agent_dir, regent_supervisor::external_dirs::BEFORE_SUFFIX)
}

/// The directory with the agent's copy. Until an agent has run after a restore or upgrade, that is the previous one.
pub fn source_dir(agent_dir: &Path) -> PathBuf {
    let is_new = [FILE, "raft"].iter().all(|name| agent_dir.join(name).try_exists().is_ok_and(|exists| !exists));
    if is_new { previous_dir(agent_dir) } else { agent_dir.to_owned() }
}

pub fn read(dir: &Path) -> io::Result<Configuration> {
    Ok(read_json(&dir.join(FILE))?.unwrap_or_default())
}

pub fn secret_path(dir: &Path, id: &str) -> PathBuf {
    dir.join(format!("{SECRET_PREFIX}{id}"))
}

/// `value` itself, or the secret that it refers to.
pub fn reveal(dir: &Path, value: &str) -> io::Result<String> {
    let Some(id) = secret_id(value) else { return Ok(value.to_owned()) };
    String::from_utf8(exchange::read(&secret_path(dir, id))?).map_err(io::Error::other)
}

/// Copies those of the secrets that `from` has and `to` lacks.
pub fn copy_secrets<'a>(ids: impl IntoIterator<Item = &'a str>, from: &Path, to: &Path) -> io::Result<()> {
    let paths = ids.into_iter().map(|id| (secret_path(from, id), secret_path(to, id)));
    paths.filter(|(from, to)| from.exists() && !to.exists()).try_for_each(|(from, to)| write(&to, &exchange::read(&from)?))
}

/// Gives the archiver the secrets that it needs, and returns its part of `values`.
pub fn share_with_archiver(values: &Values, agent_dir: &Path, exchange_dir: &Path) -> io::Result<Values> {
    let mut values = values.clone();
    values.retain(|key, _| matches!(section(key), "parameters" | "backup"));
    copy_secrets(values.values().filter_map(|value| secret_id(value)), agent_dir, exchange_dir)?;
    Ok(values)
}

/// Saves both copies. The secrets must be in `agent_dir` already.
pub fn save(configuration: &Configuration, agent_dir: &Path, exchange_dir: &Path) -> io::Result<()> {
    if exchange_dir != agent_dir && exchange_dir.is_dir() {
        let mut shared = Configuration::default();
        (shared.version, shared.values) =
            (configuration.version, share_with_archiver(&configuration.values, agent_dir, exchange_dir)?);
        write_json(&exchange_dir.join(FILE), &shared)?;
    }
    write_json(&agent_dir.join(FILE), configuration)
}

pub fn remove_unused_secrets(dir: &Path, used: &BTreeSet<&str>) -> io::Result<()> {
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let is_unused = entry.file_name().to_string_lossy().strip_prefix(SECRET_PREFIX).is_some_and(|id| !used.contains(id));
        if is_unused && entry.metadata()?.modified()?.elapsed().is_ok_and(|age| age > UNUSED_SECRET_AGE) {
            fs::remove_file(entry.path())?;
        }
    }
    Ok(())
}
