//! Identifies running binaries. `main` passes the commit in, so that a new commit recompiles no library.

use std::sync::OnceLock;

pub const VERSION: &str = env!("CARGO_PKG_VERSION");

static COMMIT: OnceLock<&str> = OnceLock::new();

/// Sets the commit of this process. Only the first call counts.
pub fn set_commit(commit: &'static str) {
    COMMIT.get_or_init(|| commit);
}

/// The abbreviated commit, or `unknown`.
#[must_use]
pub fn commit() -> &'static str {
    COMMIT.get().copied().unwrap_or("unknown")
}

/// Whether the binary of process `pid` was replaced or removed since its start. False if `/proc` cannot be read.
#[must_use]
pub fn is_replaced(pid: u32) -> bool {
    crate::fs::read_link(format!("/proc/{pid}/exe")).is_ok_and(|path| path.to_string_lossy().ends_with(" (deleted)"))
}

/// Makes a panic end the process in every Cargo profile, as it does in the packages. Tokio would otherwise end only one task.
pub fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}
