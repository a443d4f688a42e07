//! The journal of a bootstrap from a volume snapshot, which lets an interrupted bootstrap resume. Blocking I/O.
//!
//! ```text
//!   validate ─► mark the data unfinished ─► write journal ─► remove leftover copies ─► write journal ─► … ─► finished
//! ```

use std::path::Path;

use anyhow::Context as _;
use regent_core::Position;
use regent_node::state::snapshot_marks;
use regent_node::state::snapshot_marks::Mark;
use regent_sys::file::{with_suffix, write_private};
use regent_sys::fs;
use serde::{Deserialize, Serialize};

/// The journal's file name in the agent's directory. The file is never removed, and is ignored if it belongs to another snapshot.
const FILE: &str = "volume.json";
/// Suffix of the marker that declares the data directory incomplete.
const UNFINISHED_SUFFIX: &str = ".unfinished";
/// Suffix of the lock file of a supervisor that may be running.
const LOCK_SUFFIX: &str = ".supervisor.lock";

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SnapshotJournal {
    /// The marker file that the source member wrote while the snapshot was taken.
    pub(super) mark: Mark,
    /// The source member's temporary and retained copies next to the data have been removed.
    #[serde(rename = "cleared")]
    leftovers_removed: bool,
    /// The position at the end of the replay.
    #[serde(rename = "goal")]
    pub(super) target_position: Option<Position>,
}

impl SnapshotJournal {
    /// Starts or resumes the bootstrap from snapshot `id`. Returns `None` if it has finished.
    ///
    /// # Errors
    /// The snapshot is not atomic, and nothing was changed. Or a file operation failed, which can be retried.
    pub(super) fn open(data: &Path, agent_dir: &Path, id: &str) -> anyhow::Result<Option<Self>> {
        let unfinished = with_suffix(data, UNFINISHED_SUFFIX);
        let mut journal = match Self::read(agent_dir).filter(|journal| journal.mark.id == id) {
            Some(journal) if journal.leftovers_removed && !unfinished.exists() => return Ok(None),
            Some(journal) => journal,
            None => {
                let mark = snapshot_marks::verify(data, id)?;
                let file = fs::create(&unfinished).and_then(|file| file.sync_all());
                file.with_context(|| format!("cannot write {}", unfinished.display()))?;
                let journal = Self { mark, leftovers_removed: false, target_position: None };
                journal.write(agent_dir)?;
                journal
            }
        };
        if !journal.leftovers_removed {
            remove_siblings(data)?;
            journal.leftovers_removed = true;
            journal.write(agent_dir)?;
        }
        Ok(Some(journal))
    }

    pub(super) fn set_target_position(&mut self, agent_dir: &Path, position: &Position) -> anyhow::Result<()> {
        self.target_position = Some(position.clone());
        self.write(agent_dir)
    }

    fn read(agent_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(agent_dir.join(FILE)).ok()?).ok()
    }

    fn write(&self, agent_dir: &Path) -> anyhow::Result<()> {
        let path = agent_dir.join(FILE);
        let written = serde_json::to_vec(self).map_err(std::io::Error::from).and_then(|text| write_private(&path, &text));
        written.with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Removes every `<data>.*` entry except the unfinished marker and the supervisor's lock.
fn remove_siblings(data: &Path) -> anyhow::Result<()> {
    let own = data.file_name().and_then(|name| name.to_str()).context("the data directory has no name")?;
    let dir = data.parent().context("the data directory is a volume's root")?;
    for entry in fs::read_dir(dir).with_context(|| format!("cannot read {}", dir.display()))? {
        let entry = entry?;
        let name = entry.file_name();
        let suffix = name.to_str().and_then(|name| name.strip_prefix(own)).filter(|suffix| suffix.starts_with('.'));
        if suffix.is_some_and(|suffix| suffix != UNFINISHED_SUFFIX && suffix != LOCK_SUFFIX) {
            let path = entry.path();
            let removed = if entry.file_type()?.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) };
            removed.with_context(|| format!("cannot remove {}", path.display()))?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use regent_node::state::snapshot_marks::FILES;

    use super::*;

    #[test]
    fn interrupted_bootstrap_resumes_and_keeps_its_own_files() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, agent_dir) = (dir.path().join("data"), dir.path().join("agent"));
        let mark = r#"{"id":"a","count":3,"at_ms":1,"cluster":"shop","founding":"f","version":"17.6","held":null}"#;
        for path in [&data, &agent_dir, &dir.path().join("data.life-0")] {
            fs::create_dir_all(path).expect("create the directory");
        }
        for name in FILES {
            fs::write(data.join(name), mark).expect("written");
        }
        let journal = SnapshotJournal::open(&data, &agent_dir, "a").expect("open the journal").expect("not finished");
        assert_eq!(journal.mark.cluster, "shop");
        assert!(!dir.path().join("data.life-0").exists() && data.exists());
        // The bootstrap creates this directory, then is killed.
        fs::create_dir(dir.path().join("data.log")).expect("create the directory");
        assert_eq!(SnapshotJournal::open(&data, &agent_dir, "a").expect("resume the bootstrap"), Some(journal));
        assert!(dir.path().join("data.log").exists());
        fs::remove_file(dir.path().join("data.unfinished")).expect("remove the marker");
        assert_eq!(SnapshotJournal::open(&data, &agent_dir, "a").expect("reopen the journal"), None);
        assert!(SnapshotJournal::open(&data, &agent_dir, "b").is_err(), "a volume from another snapshot is rejected");
    }
}
