//! Namespaces and mounts that isolate the server and guarantee that it can be killed.
//!
//! ```text
//!   --root DIR    DIR/<parent of the data directory>   bound to the same path outside: paths mean the same on both sides
//!                 DIR/<run directory>                  the same
//!                 DIR/proc  DIR/dev  DIR/dev/shm       this PID namespace's /proc, the host's /dev, a private tmpfs
//! ```
//!
//! All mounts are private to a mount namespace and vanish with its last process.

use std::path::Path;

use regent_sys::fs;
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind_recursive, mount_change};
use rustix::thread::UnshareFlags;

use crate::error::Error;
use crate::options::Options;

/// Calls `unshare(2)`. The caller must be the only thread of its process.
#[allow(deprecated, reason = "the new name is an unsafe fn because of CLONE_FILES, which is never passed here")]
pub(crate) fn unshare(flags: UnshareFlags) -> rustix::io::Result<()> {
    assert!(!flags.contains(UnshareFlags::FILES), "descriptors stay shared");
    rustix::thread::unshare(flags)
}

/// Creates a PID namespace for the next child, inside a user namespace that maps only the current user.
pub(crate) fn unshare_as_user() -> Result<(), Error> {
    let (uid, gid) = (rustix::process::geteuid().as_raw(), rustix::process::getegid().as_raw());
    unshare(UnshareFlags::NEWUSER | UnshareFlags::NEWPID).map_err(Error::system("create a user namespace"))?;
    let maps = [("setgroups", "deny".to_owned()), ("uid_map", format!("{uid} {uid} 1")), ("gid_map", format!("{gid} {gid} 1"))];
    for (file, text) in maps {
        fs::write(format!("/proc/self/{file}"), text).map_err(Error::system("map our user into its namespace"))?;
    }
    Ok(())
}

/// Sets up the server's mounts in a private mount namespace.
pub(crate) fn set_up_mounts(options: &Options, is_own_namespace: bool, denied_features: &mut Vec<String>) -> Result<(), Error> {
    let is_root = rustix::process::geteuid().is_root();
    if options.root.is_none() && !(is_own_namespace && is_root) {
        return Ok(());
    }
    let separate = || -> rustix::io::Result<()> {
        unshare(UnshareFlags::NEWNS)?;
        mount_change("/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)
    };
    match (separate(), &options.root) {
        (Ok(()), _) => {}
        (Err(error), Some(_)) => return Err(Error::system("create a mount namespace for --root")(error)),
        (Err(error), None) => {
            denied_features.push(format!("a mount namespace: {error}"));
            return Ok(());
        }
    }
    if is_own_namespace && let Err(error) = mount_proc(Path::new("/proc")) {
        denied_features.push(format!("a /proc of the PID namespace: {error}"));
    }
    match &options.root {
        Some(root) => mount_in_root(options, root),
        None => Ok(()),
    }
}

fn mount_in_root(options: &Options, root: &Path) -> Result<(), Error> {
    for dir in [options.data_parent(), &options.run_dir] {
        let target = options.host_path(dir);
        fs::create_dir_all(&target).map_err(Error::path("create the mount point", &target))?;
        let (from, to) =
            (fs::pin(dir).map_err(Error::path("open", dir))?, fs::pin(&target).map_err(Error::path("open", &target))?);
        mount_bind_recursive(from.as_ref(), to.as_ref()).map_err(Error::path("bind to", &target))?;
    }
    let mount_point = |name: &str| -> Result<_, Error> {
        let target = root.join(name);
        fs::create_dir_all(&target).map_err(Error::path("create the mount point", &target))?;
        Ok(target)
    };
    let proc = mount_point("proc")?;
    mount_proc(&proc).map_err(Error::path("mount", &proc))?;
    let dev = mount_point("dev")?;
    mount_bind_recursive("/dev", &dev).map_err(Error::path("bind the devices to", &dev))?;
    // A private tmpfs, so that the shared memory of a killed server vanishes with the namespace.
    let shm = dev.join("shm");
    if shm.is_dir() {
        let flags = MountFlags::NOSUID | MountFlags::NODEV;
        mount("tmpfs", &shm, "tmpfs", flags, Some(c"mode=1777")).map_err(Error::path("mount", &shm))?;
    }
    Ok(())
}

fn mount_proc(target: &Path) -> rustix::io::Result<()> {
    mount("proc", target, "proc", MountFlags::NOSUID | MountFlags::NODEV | MountFlags::NOEXEC, None)
}
