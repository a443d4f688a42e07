//! Redo logs, undo logs and system tablespaces outside the data directory. The retained data cannot start without them.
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

const RETAINED: &str = ".regent-before";
/// While this directory exists, the files next to it also predate the restore.
const MOVING: &str = ".regent-moving";

#[derive(Debug, Default)]
pub(super) struct ExternalDirs {
    data: PathBuf,
    root: Option<PathBuf>,
    all: Vec<ExternalDir>,
}

impl ExternalDirs {
    pub(super) fn of(config: &Config) -> anyhow::Result<Self> {
        let server = config.engine_config(MemberId(1)).map_err(anyhow::Error::msg)?.context("a witness has no database")?;
        let root = config.supervisor.as_ref().and_then(|supervisor| supervisor.root.clone());
        Ok(Self { all: regent_engine::external_dirs(&server), data: server.data_dir, root })
    }

    fn contents(&self) -> anyhow::Result<Vec<(PathBuf, Vec<String>)>> {
        Ok(regent_supervisor::external_dirs::contents(&self.data, self.root.as_deref(), &self.all)?)
    }

    pub(super) fn set_aside(&self) -> anyhow::Result<()> {
        for (dir, files) in self.contents()?.into_iter().filter(|(dir, _)| !dir.join(RETAINED).exists()) {
            let moving = dir.join(MOVING);
            fs::create_dir_all(&moving).with_context(|| format!("cannot create {}", moving.display()))?;
            files.iter().try_for_each(|file| rename(&dir.join(file), &moving.join(file)))?;
            sync(&moving)?;
            rename(&moving, &dir.join(RETAINED))?;
            sync(&dir)?;
        }
        Ok(())
    }

    pub(super) fn roll_back(&self) -> anyhow::Result<()> {
        for (dir, files) in self.contents()? {
            let moving = dir.join(MOVING);
            if dir.join(RETAINED).exists() {
                for path in files.iter().map(|file| dir.join(file)) {
                    crate::scratch::remove_all(&path).with_context(|| format!("cannot remove {}", path.display()))?;
                }
                rename(&dir.join(RETAINED), &moving)?;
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

    pub(super) fn remove_retained(&self) -> anyhow::Result<()> {
        self.contents()?.iter().try_for_each(|(dir, _)| remove(&dir.join(RETAINED)))
    }
}

fn sync(directory: &Path) -> anyhow::Result<()> {
    fs::open(directory).and_then(|open| open.sync_all()).with_context(|| format!("cannot sync {}", directory.display()))
}
