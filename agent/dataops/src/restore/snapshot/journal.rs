//! The journal of a bootstrap from a volume snapshot, which lets an interrupted bootstrap resume. Blocks.
//!
//! ```text
//!   validate ─► mark the data unfinished ─► record ─► remove leftover copies ─► record ─► … ─► finished
//! ```

use std::path::Path;

use anyhow::Context as _;
use regent_core::Position;
use regent_node::state::snapshot_marks;
use regent_node::state::snapshot_marks::Mark;
use regent_sys::file::{with_suffix, write_private};
use regent_sys::fs;
use serde::{Deserialize, Serialize};

/// In the agent's folder. It stays: another snapshot's counts for nothing.
const FILE: &str = "volume.json";
/// Beside the data directory: what is there counts for nothing yet.
const UNFINISHED: &str = ".unfinished";
/// Beside it, too: of a supervisor that may run.
const LOCK: &str = ".supervisor.lock";

/// One that has begun.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(super) struct SnapshotJournal {
    /// What the volume said of itself.
    pub(super) mark: Mark,
    /// Nothing lies beside the data that the other cluster's member had begun or kept.
    cleared: bool,
    /// What the server holds when the log was applied.
    pub(super) goal: Option<Position>,
}

// === impl SnapshotJournal ===

impl SnapshotJournal {
    /// Begins, or goes on; `None`: it has come to its end. The volume is a copy by snapshot `id`.
    ///
    /// # Errors
    /// The copy was not made at one instant: nothing was changed. Or a file cannot be written or removed: to be repeated.
    pub(super) fn with(data: &Path, home: &Path, id: &str) -> anyhow::Result<Option<Self>> {
        let unfinished = with_suffix(data, UNFINISHED);
        let mut begun = match Self::read(home).filter(|begun| begun.mark.id == id) {
            Some(begun) if begun.cleared && !unfinished.exists() => return Ok(None),
            Some(begun) => begun,
            None => {
                let mark = snapshot_marks::judge(data, id)?;
                let file = fs::create(&unfinished).and_then(|file| file.sync_all());
                file.with_context(|| format!("cannot write {}", unfinished.display()))?;
                let begun = Self { mark, cleared: false, goal: None };
                begun.write(home)?;
                begun
            }
        };
        if !begun.cleared {
            clear(data)?;
            begun.cleared = true;
            begun.write(home)?;
        }
        Ok(Some(begun))
    }

    /// Writes down how far the log leads.
    pub(super) fn aim(&mut self, home: &Path, goal: &Position) -> anyhow::Result<()> {
        self.goal = Some(goal.clone());
        self.write(home)
    }

    fn read(home: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(home.join(FILE)).ok()?).ok()
    }

    fn write(&self, home: &Path) -> anyhow::Result<()> {
        let path = home.join(FILE);
        let written = serde_json::to_vec(self).map_err(std::io::Error::from).and_then(|text| write_private(&path, &text));
        written.with_context(|| format!("cannot write {}", path.display()))
    }
}

/// Removes `<data>.…`.
fn clear(data: &Path) -> anyhow::Result<()> {
    let own = data.file_name().and_then(|name| name.to_str()).context("the data directory has no name")?;
    let folder = data.parent().context("the data directory is a volume's root")?;
    for entry in fs::read_dir(folder).with_context(|| format!("cannot read {}", folder.display()))? {
        let entry = entry?;
        let name = entry.file_name();
        let end = name.to_str().and_then(|name| name.strip_prefix(own)).filter(|end| end.starts_with('.'));
        if end.is_some_and(|end| end != UNFINISHED && end != LOCK) {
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
    fn a_founding_goes_on_from_wherever_it_was_interrupted_and_keeps_what_it_has_made() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, home) = (dir.path().join("data"), dir.path().join("agent"));
        let mark = r#"{"id":"a","count":3,"at_ms":1,"cluster":"shop","founding":"f","version":"17.6","held":null}"#;
        for path in [&data, &home, &dir.path().join("data.life-0")] {
            fs::create_dir_all(path).expect("made");
        }
        for name in FILES {
            fs::write(data.join(name), mark).expect("written");
        }
        let begun = SnapshotJournal::with(&data, &home, "a").expect("begun").expect("not finished");
        assert_eq!(begun.mark.cluster, "shop");
        assert!(!dir.path().join("data.life-0").exists() && data.exists());
        // It has made this; then it is killed.
        fs::create_dir(dir.path().join("data.log")).expect("made");
        assert_eq!(SnapshotJournal::with(&data, &home, "a").expect("goes on"), Some(begun));
        assert!(dir.path().join("data.log").exists());
        fs::remove_file(dir.path().join("data.unfinished")).expect("finished");
        assert_eq!(SnapshotJournal::with(&data, &home, "a").expect("finished"), None);
        assert!(SnapshotJournal::with(&data, &home, "b").is_err(), "another snapshot's volume");
    }
}
