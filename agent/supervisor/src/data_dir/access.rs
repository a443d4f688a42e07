//! Permissions of the data directory and the run directory.

use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};

use regent_sys::fs::{self, OpenOptions, Permissions};

use super::exists;
use crate::account::Account;
use crate::error::Error;
use crate::options::Options;

/// Write access for the group, or any access for others.
const FORBIDDEN_MODE_BITS: u32 = 0o027;

/// Removes group write access and all access for others from the data directory. PostgreSQL refuses to start if either is
/// granted. Kubernetes can leave such a mode when it applies a pod's `fsGroup` to the volume.
pub(crate) fn restrict_mode(options: &Options) -> Result<(), Error> {
    let data = &options.data_dir;
    if !exists(data)? {
        return Ok(());
    }
    let mode = fs::metadata(data).map_err(Error::path("inspect", data))?.permissions().mode();
    if mode & FORBIDDEN_MODE_BITS == 0 {
        return Ok(());
    }
    fs::set_permissions(data, Permissions::from_mode(mode & !FORBIDDEN_MODE_BITS))
        .map_err(Error::path("remove group access from", data))
}

/// Lets the agent's user create FIFOs beside the server's sockets. The server's user owns the directory, so its mode is changed
/// through a descriptor opened without following links.
pub(crate) fn share_run_dir(options: &Options, agent: &Account) -> Result<(), Error> {
    let path = &options.run_dir;
    let mut opener = OpenOptions::new();
    let dir = opener.read(true).custom_flags(crate::files::no_follow()).open(path).map_err(Error::path("open", path))?;
    let is_root = rustix::process::geteuid().is_root();
    if is_root {
        rustix::fs::fchown(&dir, None, Some(agent.gid())).map_err(Error::path("set the agent's group on", path))?;
    }
    // Without root, the directory already has the shared group, and setgid passes it on to new files.
    dir.set_permissions(Permissions::from_mode(if is_root { 0o775 } else { 0o2775 }))
        .map_err(Error::path("grant the agent's group access to", path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::fixtures::data_dirs;

    /// A volume's `fsGroup` makes the directory group-writable.
    #[test]
    fn group_write_access_is_removed_from_the_data_directory() {
        let (_dir, options) = data_dirs(&[("", "data")], false);
        for (before, after) in [(0o2777, 0o2750), (0o2770, 0o2750), (0o750, 0o750), (0o700, 0o700)] {
            fs::set_permissions(&options.data_dir, Permissions::from_mode(before)).unwrap();
            restrict_mode(&options).unwrap();
            let mode = fs::metadata(&options.data_dir).unwrap().permissions().mode() & 0o7777;
            assert_eq!(format!("{mode:o}"), format!("{after:o}"));
        }
    }
}
