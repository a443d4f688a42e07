//! Finds the volume of a path in the text of `/proc/self/mountinfo`.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The mount point of the volume that holds `path`, or `/` for the root file system.
///
/// A directory that is bind-mounted onto itself does not count as a volume. systemd creates such mounts for a service's sandbox.
#[must_use]
pub fn mount_point(mountinfo: &str, path: &Path) -> PathBuf {
    // The map sorts mounts outermost first. If two share a mount point, it keeps the later, which hides the earlier.
    let mounts: BTreeMap<_, _> = mountinfo.lines().filter_map(|line| parse_enclosing_mount(line, path)).collect();
    let mut mounts: Vec<_> = mounts.into_iter().collect();
    mounts.dedup_by(|inner, outer| inner.1 == outer.1);
    mounts.pop().map_or_else(|| PathBuf::from("/"), |(point, _)| point)
}

/// For a mount above `path`: its mount point, its device, and where `path` is on that device.
fn parse_enclosing_mount<'a>(line: &'a str, path: &Path) -> Option<(PathBuf, (&'a str, PathBuf))> {
    let mut fields = line.split(' ').skip(2);
    let (device, root, point) = (fields.next()?, unescape(fields.next()?), unescape(fields.next()?));
    let on_device = root.join(path.strip_prefix(&point).ok()?);
    Some((point, (device, on_device)))
}

fn unescape(field: &str) -> PathBuf {
    field.replace(r"\040", " ").replace(r"\011", "\t").replace(r"\012", "\n").replace(r"\134", r"\").into()
}
