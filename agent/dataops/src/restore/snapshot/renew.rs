//! Replaces the agent directory on a volume created from a snapshot. Blocks.
//!
//! The directory holds the source cluster's state, which does not apply here, and another user may own it. It is moved aside as a
//! whole, once, before anything needs the new one.
//!
//! ```text
//!   regent-agent ─► regent-agent.ID (then removed, as far as this user owns it)
//!   regent-agent.new, with the file `copied` ─► regent-agent
//! ```

use std::io::{self, ErrorKind};
use std::path::Path;

use anyhow::Context as _;
use regent_node::pod::ownership::COPIED;
use regent_node::state::snapshot_marks;
use regent_sys::file::with_suffix;
use regent_sys::fs;

use crate::restore::rollback;

/// Makes `folder` new, unless that was done already, or `data` are no fresh copy by snapshot `id`.
///
/// # Errors
/// This user may not change the volume: to be repeated.
pub(super) fn renew(folder: &Path, data: &Path, id: &str) -> anyhow::Result<()> {
    let is_new = fs::read_to_string(folder.join(COPIED)).is_ok_and(|made| made == id);
    if is_new || !snapshot_marks::is_of(data, id) {
        println!("Nothing to do: the agent's directory belongs to this cluster.");
        return Ok(());
    }
    let (old, new) = (with_suffix(folder, &format!(".{id}")), with_suffix(folder, ".new"));
    if old.exists() {
        // An attempt was interrupted, and somebody may have made an empty one.
        rollback::remove(folder)?;
    } else {
        let moved =
            fs::rename(folder, &old).or_else(|error| if error.kind() == ErrorKind::NotFound { Ok(()) } else { Err(error) });
        moved.with_context(|| format!("cannot put {} aside", folder.display()))?;
    }
    rollback::remove(&new)?;
    make(&new, id).and_then(|()| fs::rename(&new, folder)).with_context(|| format!("cannot create {}", folder.display()))?;
    // What another user has closed stays until that one comes (`regent folder`).
    if fs::remove_dir_all(&old).is_err_and(|error| error.kind() != ErrorKind::NotFound) {
        println!("{} belongs to another user, who may remove it.", old.display());
    }
    println!("Reset the agent's directory.");
    Ok(())
}

fn make(folder: &Path, id: &str) -> io::Result<()> {
    fs::create_dir(folder)?;
    fs::write(folder.join(COPIED), id)?;
    fs::open(folder.join(COPIED))?.sync_all()?;
    fs::open(folder)?.sync_all()
}

#[cfg(test)]
mod tests {
    use regent_node::state::snapshot_marks::FILES;

    use super::*;

    #[test]
    fn another_clusters_folder_is_put_aside_once_and_what_is_made_then_stays() {
        let dir = tempfile::tempdir().expect("a directory");
        let (data, folder) = (dir.path().join("data"), dir.path().join("regent-agent"));
        fs::create_dir_all(&data).expect("made");
        fs::create_dir_all(folder.join("raft")).expect("made");
        renew(&folder, &data, "a").expect("no copy");
        assert!(folder.join("raft").exists());
        let mark = r#"{"id":"a","count":3,"at_ms":1,"cluster":"shop","founding":"f","version":"17.6","held":null}"#;
        fs::write(data.join(FILES[0]), mark).expect("written");
        // Interrupted after the first step.
        fs::rename(&folder, dir.path().join("regent-agent.a")).expect("put aside");
        fs::create_dir(&folder).expect("made by somebody");
        renew(&folder, &data, "a").expect("renewed");
        assert!(!folder.join("raft").exists() && !dir.path().join("regent-agent.a").exists());
        fs::write(folder.join("founding"), "nonce").expect("written");
        renew(&folder, &data, "a").expect("nothing to do");
        assert!(folder.join("founding").exists());
    }
}
