//! `regent install`: copies this binary to a volume in an init container. It runs as any user and writes only to that volume.

use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use anyhow::Context;
use regent_sys::fs::{self, Permissions};

use super::ownership;
pub use crate::compat::pod_install::*;
use crate::state::exchange;

// Which user gets the agent's directory.
#[derive(Clone, Copy, clap::Args)]
pub struct OwnershipArgs {
    /// Make the directory accessible to an agent that runs as a separate user.
    #[arg(long, hide = true, requires = "make")]
    share: bool,
    /// Take the directory back after the agent ran as a separate user.
    #[arg(long, hide = true, requires = "make", conflicts_with = "share")]
    take: bool,
}

/// The binary's name in a directory.
const BINARY_NAME: &str = "regent";

/// Atomically copies this binary to `target`, or into it if it is a directory.
pub fn install(target: &Path) -> anyhow::Result<PathBuf> {
    let source = std::env::current_exe().context("cannot find this binary")?;
    let target = if target.is_dir() { target.join(BINARY_NAME) } else { target.to_owned() };
    copy(&source, &target).with_context(|| format!("cannot install {}", target.display()))?;
    Ok(target)
}

/// Creates the agent's directory on a volume, accessible to the agent. If this user cannot create it, the kubelet does.
///
/// # Errors
/// The directory belongs to an agent with another user, or its ownership cannot be changed.
pub fn create_agent_dir(path: &Path, args: OwnershipArgs) -> anyhow::Result<()> {
    let warn = |error: io::Error| eprintln!("regent: cannot create {}: {error}; it is left to the kubelet", path.display());
    match fs::create_dir(path) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => {
            warn(error);
            return Ok(());
        }
        _ => {}
    }
    if args.take {
        ownership::take(path, "own", false)?;
    }
    let is_denied = fs::read_dir(path).is_err_and(|error| error.kind() == io::ErrorKind::PermissionDenied);
    // Also check for an interrupted ownership transfer: Kubernetes may have made that directory readable when it mounted the
    // volume.
    if is_denied || ownership::is_incomplete(path) {
        anyhow::ensure!(
            args.share,
            "the agent ran as its own user, so this user cannot access its directory {}: set the annotation \
             regent.dev/agent-user on the pod template to own, as before, or to database, which transfers the directory back",
            path.display()
        );
        return Ok(());
    }
    if let Err(error) = exchange::create(path) {
        warn(error);
    }
    if args.share {
        ownership::share(path).with_context(|| format!("cannot give the agent access to {}", path.display()))?;
    }
    Ok(())
}

fn copy(source: &Path, target: &Path) -> io::Result<()> {
    regent_sys::file::replace(target, 0o755, |file| {
        io::copy(&mut fs::open(source)?, file)?;
        // Make it executable by all, because the database's container may run as another user.
        file.set_permissions(Permissions::from_mode(0o755))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installed_binary_is_world_executable_and_replaces_an_older_one() {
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
    fn directory_target_gets_the_default_file_name() {
        let dir = tempfile::tempdir().unwrap();
        assert_eq!(install(dir.path()).unwrap(), dir.path().join("regent"));
        assert!(dir.path().join("regent").is_file());
    }

    #[test]
    fn unwritable_target_is_named_in_the_error() {
        let error = format!("{:#}", install(Path::new("/proc/regent-bin/regent")).unwrap_err());
        assert!(error.contains("cannot install /proc/regent-bin/regent"), "{error}");
    }
}
