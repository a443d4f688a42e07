//! Sets aside the redo logs, undo logs and system tablespaces that are stored outside the data directory. After a rollback, the
//! server needs them to start on the pre-restore data.
//!
//! ```text
//!   <dir>/ib_…  ◄──►  <dir>/.regent-moving/  ◄── one rename ──►  <dir>/.regent-before/
//! ```

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use regent_core::MemberId;
use regent_node::config::Config;
use regent_supervisor::protocol::ExternalDir;
use regent_sys::fs;

use super::{remove, rename};

const RETAINED_DIR: &str = ".regent-before";
/// Collects the files during a move. While it exists, the files next to it are pre-restore files too.
const STAGING_DIR: &str = ".regent-moving";

#[derive(Debug, Default)]
pub(super) struct ExternalDirs {
    data_dir: PathBuf,
    server_root: Option<PathBuf>,
    dirs: Vec<ExternalDir>,
}

impl ExternalDirs {
    pub(super) fn from_config(config: &Config) -> anyhow::Result<Self> {
        let server = config.engine_config(MemberId(1)).map_err(anyhow::Error::msg)?.context("a witness has no database")?;
        let root = config.supervisor.as_ref().and_then(|supervisor| supervisor.root.clone());
        Ok(Self { dirs: regent_engine::external_dirs(&server), data_dir: server.data_dir, server_root: root })
    }

    fn contents(&self) -> anyhow::Result<Vec<(PathBuf, Vec<String>)>> {
        Ok(regent_supervisor::external_dirs::contents(&self.data_dir, self.server_root.as_deref(), &self.dirs)?)
    }

    pub(super) fn set_aside(&self) -> anyhow::Result<()> {
        for (dir, files) in self.contents()?.into_iter().filter(|(dir, _)| !dir.join(RETAINED_DIR).exists()) {
            let moving = dir.join(STAGING_DIR);
            fs::create_dir_all(&moving).with_context(|| format!("cannot create {}", moving.display()))?;
            files.iter().try_for_each(|file| rename(&dir.join(file), &moving.join(file)))?;
            sync(&moving)?;
            rename(&moving, &dir.join(RETAINED_DIR))?;
            sync(&dir)?;
        }
        Ok(())
    }

    pub(super) fn roll_back(&self) -> anyhow::Result<()> {
        for (dir, files) in self.contents()? {
            let moving = dir.join(STAGING_DIR);
            if dir.join(RETAINED_DIR).exists() {
                for path in files.iter().map(|file| dir.join(file)) {
                    crate::scratch::remove_all(&path).with_context(|| format!("cannot remove {}", path.display()))?;
                }
                rename(&dir.join(RETAINED_DIR), &moving)?;
            }
            if moving.exists() {
                for entry in fs::read_dir(&moving)?.collect::<Result<Vec<_>, _>>()? {
                    rename(&entry.path(), &dir.join(entry.file_name()))?;
                }
                fs::remove_dir(&moving)?;
                sync(&dir)?;
            }
        }
        Ok(())
    }

    /// `old` is the pre-restore data directory.
    pub(super) fn remove_retained(&self, old: &Path) -> anyhow::Result<()> {
        if let Err(error) =
            regent_supervisor::external_dirs::remove_linked_files(old, &self.data_dir, self.server_root.as_deref())
        {
            println!("  WARNING  remove the old WAL and tablespaces outside the data directory by hand: {error}");
        }
        self.contents()?.iter().try_for_each(|(dir, _)| remove(&dir.join(RETAINED_DIR)))
    }
}

fn sync(directory: &Path) -> anyhow::Result<()> {
    fs::open(directory).and_then(|open| open.sync_all()).with_context(|| format!("cannot sync {}", directory.display()))
}
