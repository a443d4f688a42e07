//! A temporary directory for servers outside any cluster. It and its processes are removed however the run ends.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::{Context, Result};
use rand::distr::{Alphanumeric, SampleString as _};

use super::cleanup::Teardown;
use super::slot::{Resources, Slot, runtime_dir};

/// The environment variable that marks the processes to kill at teardown.
pub(super) const MARKER_VAR: &str = "REGENT_CHAOS_MARK";

/// A temporary directory. On drop or on a signal, it is removed and all processes with its marker variable are killed. After a
/// SIGKILL, the next run cleans up.
pub struct ScratchDir {
    dir: PathBuf,
    marker: String,
    _teardown: Arc<Teardown>,
}

impl ScratchDir {
    /// Creates the directory. It has a short path, and is accessible to every user.
    pub fn new() -> Result<Self> {
        let runtime = runtime_dir();
        let slot = Slot::acquire(&runtime, &runtime)?;
        let (dir, marker) = (slot.base_dir.clone(), random_marker());
        let resources = Resources { env_marker: format!("{MARKER_VAR}={marker}"), base: dir.clone(), ..Resources::default() };
        let teardown = Teardown::prepare(slot, resources, false)?;
        fs::create_dir_all(&dir).with_context(|| format!("make {}", dir.display()))?;
        Ok(Self { dir, marker, _teardown: teardown })
    }

    #[must_use]
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The environment variable to set on every process that belongs to this directory.
    #[must_use]
    pub fn marker_env(&self) -> (String, String) {
        (MARKER_VAR.to_owned(), self.marker.clone())
    }
}

pub(super) fn random_marker() -> String {
    Alphanumeric.sample_string(&mut rand::rng(), 16)
}
