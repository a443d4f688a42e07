//! Records the cases that have passed, so that an interrupted run can resume.

use std::fs::File;
use std::io::{Write as _, read_to_string};
use std::path::Path;

use anyhow::{Context as _, Result};

use super::table::Case;

/// A file with one line for each passed case.
pub(super) struct Progress {
    file: File,
    previously_passed: String,
}

impl Progress {
    pub(super) fn open(path: &Path) -> Result<Self> {
        let file = File::options().read(true).append(true).create(true).open(path);
        let file = file.with_context(|| format!("open {}", path.display()))?;
        Ok(Self { previously_passed: read_to_string(&file)?, file })
    }

    pub(super) fn has_passed(&self, case: Case<'_>) -> bool {
        self.previously_passed.lines().any(|line| line == case.to_string())
    }

    pub(super) fn record(&self, case: Case<'_>) -> Result<()> {
        (&self.file).write_all(format!("{case}\n").as_bytes()).context("record the passed scenario")
    }
}
