//! Checks free disk space before downloading WAL or binlog, because each retry would download all of it again. Blocks.

use std::path::Path;

use anyhow::{Context as _, ensure};
use regent_core::Reason;
use regent_node::disk_reserve;

/// Beside the log: what a replay writes itself, bytes.
const SPARE: u64 = 256 << 20;

/// Refuses a log of so many bytes for which the volume of `data` has no room.
///
/// # Errors
/// How much is free, how much is needed, and the remedy.
pub(super) fn see(data: &Path, log: u64) -> anyhow::Result<()> {
    let free = disk_reserve::free(data).with_context(|| format!("cannot measure {}", data.display()))?;
    let needed = log.saturating_add(SPARE);
    ensure!(
        free >= needed,
        Reason::NotEnoughSpace.tag(format!(
            "the volume has {} MiB free, and the WAL or binlog since the snapshot needs {} MiB: raise `storage` of the \
             Database, or the claim's size",
            free >> 20,
            needed >> 20
        ))
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_does_not_fit_is_refused_with_the_remedy() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(see(dir.path(), u64::MAX).expect_err("too much").to_string().contains("raise `storage`"));
    }
}
