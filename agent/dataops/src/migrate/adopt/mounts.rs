//! Predicts whether a directory can be renamed, so that an adoption fails before it stops the server.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use regent_engine::Finding;
use regent_sys::fs;
use rustix::fs::{AtFlags, CWD, StatxFlags, statfs, statx};

/// Whether a rename between these existing paths fails. Bind mounts share a device, and Btrfs subvolumes share a mount.
pub(super) fn differ(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| {
        let mount = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok().map(|status| status.stx_mnt_id);
        Some((fs::metadata(path).ok()?.dev(), mount))
    };
    identity(one).zip(identity(other)).is_some_and(|(one, other)| one != other)
}

pub(super) fn is_mount_point(directory: &Path) -> bool {
    directory.parent().is_some_and(|parent| differ(parent, directory))
}

/// Overlayfs cannot rename a directory that it merges from several layers. It reports one link for such a directory.
pub(super) fn image_layer(directory: &Path) -> Option<Finding> {
    let is_overlay = statfs(directory).ok()?.f_type == 0x794c_7630;
    (is_overlay && fs::metadata(directory).ok()?.nlink() == 1).then(|| {
        Finding::blocker(
            format!("{} is part of an overlayfs image and cannot be renamed", directory.display()),
            "stop the server, move the directory to a volume with `mv`, and start the server there",
        )
    })
}
