//! The path by which a running process starts another `regent` of its own version.

use std::path::PathBuf;

/// Works after a package upgrade too, when `current_exe` names a deleted file.
///
/// The real path comes first, because `ps` calls a child of `/proc/self/exe` only "exe".
#[must_use]
pub fn path() -> PathBuf {
    std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into())
}
