//! Redo logs, undo logs and system tablespaces outside the data directory. The kept data cannot start without them.
//!
//! ```text
//!   <home>/ib_…  ◄──►  <home>/.regent-moving/  ◄── one rename ──►  <home>/.regent-before/
//! ```

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use regent_core::MemberId;
use regent_node::config::Config;
use regent_supervisor::protocol::Home;
use regent_sys::fs;

use super::{remove, rename};

const KEPT: &str = ".regent-before";
/// While this exists, the files beside it are old ones too.
const MOVING: &str = ".regent-moving";

#[derive(Debug, Default)]
pub(super) struct Homes {
    data: PathBuf,
    root: Option<PathBuf>,
    all: Vec<Home>,
}

impl Homes {
    pub(super) fn of(config: &Config) -> anyhow::Result<Self> {
        let server = config.engine_config(MemberId(1)).map_err(anyhow::Error::msg)?.context("a witness has no database")?;
        let root = config.supervisor.as_ref().and_then(|supervisor| supervisor.root.clone());
        Ok(Self { all: regent_engine::homes(&server), data: server.data_dir, root })
    }

    fn contents(&self) -> anyhow::Result<Vec<(PathBuf, Vec<String>)>> {
        Ok(regent_supervisor::homes::contents(&self.data, self.root.as_deref(), &self.all)?)
    }

    pub(super) fn set_aside(&self) -> anyhow::Result<()> {
        for (home, files) in self.contents()?.into_iter().filter(|(home, _)| !home.join(KEPT).exists()) {
            let moving = home.join(MOVING);
            fs::create_dir_all(&moving).with_context(|| format!("cannot create {}", moving.display()))?;
            files.iter().try_for_each(|file| rename(&home.join(file), &moving.join(file)))?;
            sync(&moving)?;
            rename(&moving, &home.join(KEPT))?;
            sync(&home)?;
        }
        Ok(())
    }

    pub(super) fn put_back(&self) -> anyhow::Result<()> {
        for (home, files) in self.contents()? {
            let moving = home.join(MOVING);
            if home.join(KEPT).exists() {
                for path in files.iter().map(|file| home.join(file)) {
                    crate::scratch::remove_all(&path).with_context(|| format!("cannot remove {}", path.display()))?;
                }
                rename(&home.join(KEPT), &moving)?;
            }
            if moving.exists() {
                for entry in fs::read_dir(&moving)?.collect::<Result<Vec<_>, _>>()? {
                    rename(&entry.path(), &home.join(entry.file_name()))?;
                }
                fs::remove_dir(&moving)?;
                sync(&home)?;
            }
        }
        Ok(())
    }

    pub(super) fn remove_kept(&self) -> anyhow::Result<()> {
        self.contents()?.iter().try_for_each(|(home, _)| remove(&home.join(KEPT)))
    }
}

fn sync(directory: &Path) -> anyhow::Result<()> {
    fs::open(directory).and_then(|open| open.sync_all()).with_context(|| format!("cannot sync {}", directory.display()))
}
