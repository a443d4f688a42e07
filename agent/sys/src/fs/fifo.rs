//! Named pipes to and from the database's tools. The server's user owns their directory and can replace them.

use std::fs::{File, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _, PermissionsExt as _};
use std::path::Path;

use rustix::fs::{CWD, FileType, Mode, OFlags};

use super::resolve::{Pinned, pin_link, pin_name};
use super::{OpenOptions, metadata, trust};

/// Creates a FIFO that only this user and the owner of its directory can open. If this process is not root, the two users share
/// the FIFO through its group.
pub fn create_fifo(path: &Path) -> io::Result<()> {
    let name = pin_name(path)?;
    let directory = metadata(name.as_ref().with_file_name("."))?;
    rustix::fs::mknodat(CWD, name.as_ref(), FileType::Fifo, Mode::from_raw_mode(0o600), 0)?;
    match rustix::process::geteuid().as_raw() {
        uid if uid == directory.uid() => Ok(()),
        0 => std::os::unix::fs::chown(pin_fifo(path)?, Some(directory.uid()), Some(directory.gid())),
        _ => std::fs::set_permissions(pin_fifo(path)?, Permissions::from_mode(0o660)),
    }
}

/// Opens a FIFO in non-blocking mode. Refuses any other file type, including a symlink.
pub fn open_fifo(path: &Path, options: &mut OpenOptions) -> io::Result<File> {
    options.custom_flags(OFlags::NONBLOCK.bits().cast_signed()).open(pin_fifo(path)?)
}

fn pin_fifo(path: &Path) -> io::Result<Pinned> {
    let pinned = pin_link(path)?;
    if metadata(&pinned)?.file_type().is_fifo() { Ok(pinned) } else { Err(trust::permission_denied("it is not a named pipe")) }
}
