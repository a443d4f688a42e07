//! Stores MySQL's file keyring in an encrypted base backup. The `CLONE` that takes the backup adds a master key to the keyring,
//! and the backup's encrypted tables need that key. Blocking I/O.

use std::io::ErrorKind;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use regent_core::EngineKind;
use regent_node::config::Config;
use regent_node::server::temporary::keyring;
use regent_sys::file::write_private;
use regent_sys::fs;

const STORED_NAME: &str = ".regent-keyring";

fn keyring_path(config: &Config) -> Option<PathBuf> {
    let database = config.database.as_ref().filter(|_| config.engine == EngineKind::Mysql)?;
    let settings: Vec<(String, String)> = database.server_settings.clone().into_iter().collect();
    keyring::files(&settings, config.supervisor.as_ref()?, &database.data_dir).into_iter().next()
}

/// Runs `work` as the data directory's owner. That user can choose the keyring's path, so root must not open it.
fn as_server_user<T: Send>(data: &Path, work: impl FnOnce() -> std::io::Result<T> + Send) -> std::io::Result<T> {
    let owner = fs::metadata(data)?;
    if rustix::process::geteuid().is_root() && owner.uid() != 0 { fs::as_owner_of(&owner, work)? } else { work() }
}

/// Adds the keyring to the `copy`. In an unencrypted repository it would expose the tables, so it is left out there.
pub(super) fn add_to_backup(config: &Config, copy: &Path, is_encrypted: bool) -> anyhow::Result<()> {
    let Some(keyring) = keyring_path(config).filter(|keyring| keyring.exists()) else { return Ok(()) };
    if !is_encrypted {
        eprintln!("Warning: encrypted tables need {} as it is now. Set backup.key_file to back it up.", keyring.display());
        return Ok(());
    }
    let added = as_server_user(copy, || write_private(&copy.join(STORED_NAME), fs::read(&keyring)?));
    added.with_context(|| format!("cannot add the keyring {} to the backup", keyring.display()))
}

/// Moves the keyring out of restored `data`. An existing keyring is never replaced, because a live server may need it.
pub(crate) fn install(config: &Config, data: &Path) -> anyhow::Result<()> {
    let keys = match fs::read(data.join(STORED_NAME)) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        keys => keys?,
    };
    fs::remove_file(data.join(STORED_NAME))?;
    match keyring_path(config) {
        None => eprintln!("Note: the backup has a keyring, but this server has no file keyring configured."),
        Some(keyring) if keyring.exists() => {
            eprintln!("Note: {} exists, so the backup's own keyring is not used.", keyring.display());
        }
        Some(keyring) => {
            let written = as_server_user(data, || write_private(&keyring, keys));
            written.with_context(|| format!("cannot restore the keyring to {}", keyring.display()))?;
            eprintln!("Restored the keyring to {}.", keyring.display());
        }
    }
    Ok(())
}
