//! The adoption journal, `adoption.json` in the agent's directory. It records the progress and what a rollback needs.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fmt, io};

use anyhow::Context;
use regent_core::EngineKind;
use regent_engine::SourceProfile;
use regent_node::config::Config;
use regent_sys::file::write_private;
use regent_sys::fs;
use serde::{Deserialize, Serialize};

use super::rules::ClientAuthFiles;

const FILE: &str = "adoption.json";

/// PostgreSQL files that Regent rewrites at every start.
const OVERWRITTEN_FILES: [&str; 4] = ["pg_hba.conf", "pg_ident.conf", "postgresql.auto.conf", "postgresql.conf"];
/// MySQL's `SET PERSIST` values. They become parameters of all members, which this file would override on one.
pub(super) const PERSISTED_FILE: &str = "mysqld-auto.cnf";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Step {
    /// The inspection has passed. The old server may still run.
    #[serde(rename = "begun")]
    Inspected,
    /// The old server was shut down cleanly.
    Stopped,
    /// The data directory is in its new location, unmodified.
    Moved,
    /// Regent's accounts are being created.
    #[serde(rename = "claiming")]
    CreatingAccounts,
    /// The cluster can start.
    Adopted,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Journal {
    pub(super) step: Step,
    pub(super) cluster: String,
    /// The old server's data directory.
    pub(super) from: PathBuf,
    /// The data directory after the adoption.
    pub(super) to: PathBuf,
    /// The old server's systemd unit, which was disabled.
    pub(super) unit: Option<String>,
    #[serde(rename = "old")]
    pub(super) source_profile: SourceProfile,
    /// The user's client authentication rules, as written for all members.
    #[serde(default)]
    #[serde(rename = "doors")]
    pub(super) client_auth: ClientAuthFiles,
    /// Original contents of the data directory files that Regent overwrites.
    #[serde(rename = "kept")]
    pub(super) saved_files: BTreeMap<String, Option<SavedFile>>,
}

/// File contents. Stored as bytes if they are not UTF-8, because a user's comments may be in any encoding.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(untagged)]
pub(super) enum SavedFile {
    Text(String),
    Bytes(Vec<u8>),
}

impl Journal {
    pub(super) fn new(config: &Config, from: PathBuf, to: PathBuf, source_profile: SourceProfile, unit: Option<String>) -> Self {
        Self {
            step: Step::Inspected,
            cluster: config.cluster.clone(),
            from,
            to,
            unit,
            source_profile,
            client_auth: ClientAuthFiles::default(),
            saved_files: BTreeMap::new(),
        }
    }

    pub(super) fn read(directory: &Path) -> anyhow::Result<Option<Self>> {
        let path = directory.join(FILE);
        match read_untampered(directory) {
            Ok(text) => Ok(Some(serde_json::from_slice(&text).with_context(|| format!("{} is damaged", path.display()))?)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
        }
    }

    pub(super) fn write(&self, directory: &Path) -> anyhow::Result<()> {
        fs::create_dir_all(directory).with_context(|| format!("cannot create {}", directory.display()))?;
        let path = directory.join(FILE);
        let text = serde_json::to_vec_pretty(self)?;
        write_private(&path, &text).with_context(|| format!("cannot write {}", path.display()))?;
        if fs::is_root()
            && let Err(error) = write_private(&root_copy_path(directory), &text)
        {
            eprintln!(
                "warning: cannot write {}, so --undo may ask you to check the journal: {error}",
                root_copy_path(directory).display()
            );
        }
        Ok(())
    }

    /// Whether the journal is so old that its facts about a running server may be outdated.
    pub(super) fn is_stale(directory: &Path) -> bool {
        let written = fs::metadata(directory.join(FILE)).and_then(|file| file.modified());
        written.ok().and_then(|written| written.elapsed().ok()).is_none_or(|age| age.as_secs() > 60)
    }

    /// Whether the old server runs on data that Regent has not touched yet.
    pub(super) fn is_old_server_running(&self) -> bool {
        let is_unmoved = self.from == self.to || fs::read_dir(&self.to).map_or(true, |mut entries| entries.next().is_none());
        self.step < Step::CreatingAccounts && is_unmoved && super::old_server::find(&self.from).is_some()
    }

    /// Records a step durably.
    pub(super) fn advance(&mut self, step: Step, directory: &Path) -> anyhow::Result<()> {
        self.step = step;
        self.write(directory)
    }

    pub(super) fn save_config_files(&mut self, engine: EngineKind) -> anyhow::Result<()> {
        let names: &[&str] = match engine {
            EngineKind::Postgres => &OVERWRITTEN_FILES,
            EngineKind::Mysql => &[PERSISTED_FILE],
            EngineKind::Mariadb => &[],
        };
        for &name in names {
            let path = self.from.join(name);
            let text = match read_config_file(&self.from, name) {
                Ok(bytes) => Some(SavedFile::from(bytes)),
                Err(error) if error.kind() == io::ErrorKind::NotFound => None,
                Err(error) => return Err(error).with_context(|| format!("cannot read {}", path.display())),
            };
            self.saved_files.insert(name.to_owned(), text);
        }
        Ok(())
    }

    pub(super) fn remove(directory: &Path) -> anyhow::Result<()> {
        let path = directory.join(FILE);
        let _only_root_has_one = fs::remove_file(root_copy_path(directory));
        fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))
    }
}

/// Reads a configuration file. A symlink, which may point to a file of root's, is followed as the server's user.
pub(super) fn read_config_file(data: &Path, name: &str) -> io::Result<Vec<u8>> {
    let path = data.join(name);
    if path.is_symlink() && path.is_file() {
        fs::as_owner_of(&fs::metadata(fs::pin(data)?)?, || fs::read(&path))?
    } else {
        fs::read(path)
    }
}

/// Reads the journal and, when run as root, checks that no other user has changed it. The journal names paths that root renames
/// and writes, but systemd makes the agent's user its owner. Root therefore accepts it only if root owns it, or if it equals the
/// root-owned copy at [`root_copy_path`].
fn read_untampered(directory: &Path) -> io::Result<Vec<u8>> {
    let read = |path: PathBuf| {
        let file = fs::open(path)?;
        io::Result::Ok((file.metadata()?.uid(), io::read_to_string(file)?.into_bytes()))
    };
    let (owner, text) = read(directory.join(FILE))?;
    if !fs::is_root() || owner == 0 || read(root_copy_path(directory)).is_ok_and(|(owner, copy)| owner == 0 && copy == text) {
        return Ok(text);
    }
    Err(io::Error::other("another user may have changed it: check the paths in it, then make root its owner (chown)"))
}

fn root_copy_path(directory: &Path) -> PathBuf {
    directory.with_added_extension(FILE)
}

impl From<Vec<u8>> for SavedFile {
    fn from(bytes: Vec<u8>) -> Self {
        String::from_utf8(bytes).map_or_else(|error| Self::Bytes(error.into_bytes()), Self::Text)
    }
}

impl AsRef<[u8]> for SavedFile {
    fn as_ref(&self) -> &[u8] {
        match self {
            Self::Text(text) => text.as_bytes(),
            Self::Bytes(bytes) => bytes,
        }
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Inspected => "the old server may still run",
            Self::Stopped => "the old server is stopped",
            Self::Moved => "the data have been moved",
            Self::CreatingAccounts => "Regent's accounts are being created",
            Self::Adopted => "it is complete",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn journal_saves_the_files_that_regent_overwrites() {
        let (old, agent) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        fs::write(old.path().join("pg_hba.conf"), "local all all peer\n").unwrap();
        let latin1 = b"# gepr\xfcft\nport = 5432\n";
        fs::write(old.path().join("postgresql.conf"), latin1).unwrap();
        let mut journal = Journal {
            step: Step::Inspected,
            cluster: "c".to_owned(),
            from: old.path().to_owned(),
            to: "/d/data".into(),
            unit: None,
            source_profile: SourceProfile::default(),
            client_auth: ClientAuthFiles::default(),
            saved_files: BTreeMap::new(),
        };
        journal.save_config_files(EngineKind::Postgres).unwrap();
        journal.advance(Step::Stopped, agent.path()).unwrap();
        let read = Journal::read(agent.path()).unwrap().unwrap();
        assert_eq!(read.step, Step::Stopped);
        assert_eq!(read.saved_files["pg_hba.conf"], Some(SavedFile::Text("local all all peer\n".to_owned())));
        assert_eq!(read.saved_files["postgresql.conf"], Some(SavedFile::Bytes(latin1.to_vec())));
        assert_eq!(read.saved_files["pg_ident.conf"], None);
        assert!(Journal::read(old.path()).unwrap().is_none());
    }
}
