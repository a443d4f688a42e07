//! Which groups may use the directories.

use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};

use regent_sys::fs::{self, OpenOptions, Permissions};

use super::exists;
use crate::account::Account;
use crate::error::Error;
use crate::options::Options;

/// Group may write, others may do anything.
const TOO_OPEN: u32 = 0o027;

/// PostgreSQL starts in no directory that its group may write or that others may read, and a volume's change of `fsGroup` leaves
/// it so.
pub(crate) fn shut_out_group(options: &Options) -> Result<(), Error> {
    let data = &options.data_dir;
    if !exists(data)? {
        return Ok(());
    }
    let mode = fs::metadata(data).map_err(Error::path("look at", data))?.permissions().mode();
    if mode & TOO_OPEN == 0 {
        return Ok(());
    }
    fs::set_permissions(data, Permissions::from_mode(mode & !TOO_OPEN)).map_err(Error::path("remove group access from", data))
}

/// Lets the agent's user put its FIFOs beside the server's sockets. The directory is the server's user's: it is held while it is changed.
pub(crate) fn share_run_dir(options: &Options, agent: &Account) -> Result<(), Error> {
    let path = &options.run_dir;
    let mut how = OpenOptions::new();
    let dir = how.read(true).custom_flags(crate::files::no_follow()).open(path).map_err(Error::path("open", path))?;
    let is_root = rustix::process::geteuid().is_root();
    if is_root {
        rustix::fs::fchown(&dir, None, Some(agent.gid())).map_err(Error::path("set the agent's group on", path))?;
    }
    // Without root's rights the directory has the group that both are in, and so has what is made there.
    dir.set_permissions(Permissions::from_mode(if is_root { 0o775 } else { 0o2775 }))
        .map_err(Error::path("grant the agent's group access to", path))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::data_dir::world::world;

    /// As a volume's `fsGroup` leaves it.
    #[test]
    fn a_data_directory_that_its_group_may_write_is_closed_to_it() {
        let (_dir, options) = world(&[("", "data")], false);
        for (before, after) in [(0o2777, 0o2750), (0o2770, 0o2750), (0o750, 0o750), (0o700, 0o700)] {
            fs::set_permissions(&options.data_dir, Permissions::from_mode(before)).unwrap();
            shut_out_group(&options).unwrap();
            let mode = fs::metadata(&options.data_dir).unwrap().permissions().mode() & 0o7777;
            assert_eq!(format!("{mode:o}"), format!("{after:o}"));
        }
    }
}
