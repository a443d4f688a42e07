//! Predicts whether a directory can be renamed, so that an adoption fails before it stops the server.

use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use regent_engine::Finding;
use regent_sys::fs;
use rustix::fs::{AtFlags, CWD, StatxFlags, statfs, statx};

/// Whether a rename between these existing paths fails. Compares device and mount ID, because bind mounts share a device and
/// Btrfs subvolumes share a mount.
pub(super) fn on_different_volumes(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| {
        let mount = statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok().map(|status| status.stx_mnt_id);
        Some((fs::metadata(path).ok()?.dev(), mount))
    };
    identity(one).zip(identity(other)).is_some_and(|(one, other)| one != other)
}

pub(super) fn is_mount_point(directory: &Path) -> bool {
    directory.parent().is_some_and(|parent| on_different_volumes(parent, directory))
}

/// Reports a directory that overlayfs merges from several layers, and so cannot rename. Such a directory has a link count of 1.
pub(super) fn check_overlayfs(directory: &Path) -> Option<Finding> {
    let is_overlay = statfs(directory).ok()?.f_type == 0x794c_7630;
    (is_overlay && fs::metadata(directory).ok()?.nlink() == 1).then(|| {
        Finding::blocker(
            format!("{} is part of an overlayfs image and cannot be renamed", directory.display()),
            "stop the server, move the directory to a volume with `mv`, and start the server there",
        )
    })
}
