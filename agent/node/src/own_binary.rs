//! The path by which a running process starts another `regent` of its own version.

use std::path::PathBuf;

/// Falls back to `/proc/self/exe` after a package upgrade, when `current_exe` names a deleted file.
///
/// The real path is preferred, because `ps` shows a process started from `/proc/self/exe` as just "exe".
#[must_use]
pub fn path() -> PathBuf {
    std::env::current_exe().ok().filter(|path| path.exists()).unwrap_or_else(|| "/proc/self/exe".into())
}
