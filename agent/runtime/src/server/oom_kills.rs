//! Tells the kernel's OOM killer from an operator or Regent itself, which send the same signal.

use std::sync::atomic::{AtomicU64, Ordering};

use regent_sys::fs;

/// The host's number of OOM kills. A container sees it too, whereas the server's own cgroup may be out of the agent's reach.
pub(crate) struct OomKills(AtomicU64);

impl OomKills {
    pub(crate) fn new() -> Self {
        Self(AtomicU64::new(count().unwrap_or_default()))
    }

    /// Whether the OOM killer has ended any process since the last call.
    pub(crate) fn have_grown(&self) -> bool {
        count().is_some_and(|now| self.0.swap(now, Ordering::Relaxed) < now)
    }
}

fn count() -> Option<u64> {
    fs::read_to_string("/proc/vmstat").ok()?.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}
