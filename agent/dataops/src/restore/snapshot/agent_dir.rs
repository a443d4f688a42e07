//! Replaces the agent directory on a volume created from a snapshot. Blocking I/O.
//!
//! The directory holds the source cluster's state, and another user may own it. It is therefore renamed as a whole, once, before
//! anything uses the new directory.
//!
//! ```text
//!   regent-agent ─► regent-agent.ID (then removed, as far as this user owns it)
//!   regent-agent.new, with the snapshot ID in the file `copied` ─► regent-agent
//! ```

use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::Context as _;
use regent_node::pod::ownership::SNAPSHOT_ID_FILE;
use regent_node::state::snapshot_marks;
use regent_sys::file::with_suffix;
use regent_sys::fs;

use crate::restore::rollback;

/// Resets `agent_dir` if `data` is a fresh copy of snapshot `id`. Does nothing if the directory was already reset.
///
/// # Errors
/// This user cannot modify the volume. The call can be retried.
pub(super) fn reset(agent_dir: &Path, data: &Path, id: &str) -> anyhow::Result<()> {
    let is_new = fs::read_to_string(agent_dir.join(SNAPSHOT_ID_FILE)).is_ok_and(|stored| stored == id);
    if is_new || !snapshot_marks::is_from_snapshot(data, id) {
        println!("Nothing to do: the agent's directory belongs to this cluster.");
        return Ok(());
    }
    let (old, new) = (with_suffix(agent_dir, &format!(".{id}")), with_suffix(agent_dir, ".new"));
    if old.exists() {
        // An earlier attempt was interrupted after the rename. Remove the empty directory that may have been created since.
        rollback::remove(agent_dir)?;
    } else {
        let moved =
            fs::rename(agent_dir, &old).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) });
        moved.with_context(|| format!("cannot put {} aside", agent_dir.display()))?;
    }
    rollback::remove(&new)?;
    create(&new, id)
        .and_then(|()| fs::rename(&new, agent_dir))
        .with_context(|| format!("cannot create {}", agent_dir.display()))?;
    // Another user's private files remain until an init container of that user removes them (`regent folder`).
    if fs::remove_dir_all(&old).is_err_and(|error| error.kind() != ErrorKind::NotFound) {
        println!("{} belongs to another user, who may remove it.", old.display());
    }
    println!("Reset the agent's directory.");
    Ok(())
}

fn create(agent_dir: &Path, id: &str) -> io::Result<()> {
    fs::create_dir(agent_dir)?;
    fs::write(agent_dir.join(SNAPSHOT_ID_FILE), id)?;
    fs::open(agent_dir.join(SNAPSHOT_ID_FILE))?.sync_all()?;
    fs::open(agent_dir)?.sync_all()
}

#[cfg(test)]
mod tests {
    use regent_node::state::snapshot_marks::FILES;

    use super::*;

    #[test]
    fn source_clusters_agent_directory_is_reset_only_once() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, agent_dir) = (dir.path().join("data"), dir.path().join("regent-agent"));
        fs::create_dir_all(&data).expect("create the data directory");
        fs::create_dir_all(agent_dir.join("raft")).expect("create the Raft directory");
        reset(&agent_dir, &data, "a").expect("skip a volume that is not from a snapshot");
        assert!(agent_dir.join("raft").exists());
        let mark = r#"{"id":"a","count":3,"at_ms":1,"cluster":"shop","founding":"f","version":"17.6","held":null}"#;
        fs::write(data.join(FILES[0]), mark).expect("written");
        // Simulate an attempt that was interrupted after renaming the old directory.
        fs::rename(&agent_dir, dir.path().join("regent-agent.a")).expect("rename the directory");
        fs::create_dir(&agent_dir).expect("recreate the agent directory");
        reset(&agent_dir, &data, "a").expect("reset the directory");
        assert!(!agent_dir.join("raft").exists() && !dir.path().join("regent-agent.a").exists());
        fs::write(agent_dir.join("founding"), "nonce").expect("written");
        reset(&agent_dir, &data, "a").expect("repeat the reset");
        assert!(agent_dir.join("founding").exists());
    }
}
