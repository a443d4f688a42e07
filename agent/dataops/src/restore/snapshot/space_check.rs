//! Checks free disk space before downloading WAL or binlog, because each retry would download all of it again. Blocking I/O.

use std::path::Path;

use anyhow::{Context as _, ensure};
use regent_core::Reason;
use regent_node::disk_reserve;

/// Bytes that the replay itself writes.
const HEADROOM: u64 = 256 << 20;

/// Fails unless the volume of `data` has space for `log_bytes`.
pub(super) fn check(data: &Path, log_bytes: u64) -> anyhow::Result<()> {
    let free = disk_reserve::free(data).with_context(|| format!("cannot measure {}", data.display()))?;
    let needed = log_bytes.saturating_add(HEADROOM);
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
    fn log_larger_than_free_disk_space_is_rejected_with_a_hint_to_raise_storage() {
        let dir = tempfile::tempdir().expect("a directory");
        assert!(check(dir.path(), u64::MAX).expect_err("not enough space").to_string().contains("raise `storage`"));
    }
}
