//! The kernel's counters for the data volume. They tell a slow disk from a stuck one, and reading them does not touch the disk.

use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use regent_sys::fs;
use rustix::fs::{major, minor};

/// The position of "write I/Os" in a block device's `stat` file.
const WRITES_FIELD: usize = 4;

#[derive(Debug)]
pub(crate) struct BlockDevice {
    stat_path: PathBuf,
}

impl BlockDevice {
    pub(crate) fn of(directory: &Path) -> Option<Self> {
        let device = fs::metadata(directory).ok()?.dev();
        Some(Self { stat_path: format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)).into() })
    }

    /// `None` for a file system without a block device of its own, such as NFS or ZFS.
    pub(crate) fn completed_writes(&self) -> Option<u64> {
        fs::read_to_string(&self.stat_path).ok()?.split_ascii_whitespace().nth(WRITES_FIELD)?.parse().ok()
    }
}
