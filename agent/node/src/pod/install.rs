//! `regent install`: copies this binary to a volume in an init container. It runs as any user and writes only to that volume.

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context;
use regent_sys::fs::{self, Permissions};

use super::ownership;
use crate::state::exchange;

// Whose the agent's folder becomes.
#[derive(Clone, Copy, clap::Args)]
pub struct Handover {
    /// Make the directory accessible to an agent that runs as a separate user.
    #[arg(long, hide = true, requires = "make")]
    share: bool,
    /// Take the directory back after the agent ran as a separate user.
    #[arg(long, hide = true, requires = "make", conflicts_with = "share")]
    take: bool,
}

/// The binary's name in a directory.
const NAME: &str = "regent";

/// Copies this binary to `target`, or into it if it is a directory; there is never half a binary at the place.
pub fn install(target: &Path) -> anyhow::Result<PathBuf> {
    let source = std::env::current_exe().context("cannot find this binary")?;
    let target = if target.is_dir() { target.join(NAME) } else { target.to_owned() };
    copy(&source, &target).with_context(|| format!("cannot install {}", target.display()))?;
    Ok(target)
}

/// Makes the agent's folder on a volume, and sees to it that the agent can use it. Where this user may make none, the kubelet does.
///
/// # Errors
/// It belongs to another user's agent, or does not become this one's.
pub fn make_folder(path: &Path, handover: Handover) -> anyhow::Result<()> {
    let cannot = |error: io::Error| eprintln!("regent: cannot create {}: {error}; it is left to the kubelet", path.display());
    match fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            cannot(error);
            return Ok(());
        }
        _ => {}
    }
    if handover.take {
        ownership::take(path, "own", false)?;
    }
    let is_closed = fs::read_dir(path).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
    // Where Kubernetes opens all that is on a volume, one that was interrupted on its way to the agent's user may be looked into.
    if is_closed || ownership::is_in_part(path) {
        anyhow::ensure!(
            handover.share,
            "the agent ran as its own user, so this user cannot access its directory {}: set the annotation \
             regent.dev/agent-user on the pod template to own, as before, or to database, which transfers the directory back",
            path.display()
        );
        return Ok(());
    }
    if let Err(error) = exchange::make(path) {
        cannot(error);
    }
    if handover.share {
        ownership::share(path).with_context(|| format!("cannot give the agent access to {}", path.display()))?;
    }
    Ok(())
}

fn copy(source: &Path, target: &Path) -> io::Result<()> {
    regent_sys::file::replace(target, 0o755, |file| {
        io::copy(&mut fs::open(source)?, file)?;
        // The database's container may run as another user than this one.
        file.set_permissions(Permissions::from_mode(0o755))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_copy_runs_for_everybody_and_replaces_an_older_one() {
        let dir = tempfile::tempdir().unwrap();
        let (source, target) = (dir.path().join("source"), dir.path().join("target"));
        fs::write(&source, "new").unwrap();
        fs::set_permissions(&source, Permissions::from_mode(0o500)).unwrap();
        fs::write(&target, "old").unwrap();
        fs::write(dir.path().join("target.part"), "left over").unwrap();
        copy(&source, &target).unwrap();
        assert_eq!(fs::read_to_string(&target).unwrap(), "new");
        assert_eq!(fs::metadata(&target).unwrap().permissions().mode() & 0o777, 0o755);
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 2, "nothing is left over");
    }

    #[test]
    fn a_directory_gets_the_binary_by_its_name() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(install(dir.path()).unwrap(), dir.path().join("regent"));
        assert!(dir.path().join("regent").is_file());
    }

    #[test]
    fn a_place_that_cannot_be_written_is_named() {
        let error = format!("{:#}", install(Path::new("/proc/regent-bin/regent")).unwrap_err());
        assert!(error.contains("cannot install /proc/regent-bin/regent"), "{error}");
    }
}
