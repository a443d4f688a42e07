//! Tells the kernel's OOM killer from an operator or Regent itself, which send the same signal.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use regent_sys::fs;

/// A kill counts for at least this long, because a large server takes a while to exit.
const SAMPLE_INTERVAL: Duration = Duration::from_secs(30);

/// The host's number of OOM kills at the last two samples. A container sees it too, whereas the server's own cgroup may be out of
/// the agent's reach.
#[derive(Clone)]
pub(crate) struct OomKills(Arc<Mutex<[u64; 2]>>);

impl OomKills {
    pub(crate) fn watch() -> Self {
        let kills = Self(Arc::new(Mutex::new([count().unwrap_or_default(); 2])));
        let sampler = kills.clone();
        crate::task::spawn(async move {
            while let Some(now) = count() {
                sampler.shift(now);
                crate::tick::sleep(SAMPLE_INTERVAL).await;
            }
        });
        kills
    }

    /// Whether the OOM killer has ended any process recently, and since the last call.
    pub(crate) fn have_grown(&self) -> bool {
        // Both samples are replaced, so that one kill explains only one exit.
        count().is_some_and(|now| self.shift(now).min(self.shift(now)) < now)
    }

    /// Returns the sample that `now` displaces.
    fn shift(&self, now: u64) -> u64 {
        let mut samples = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let [older, newer] = *samples;
        *samples = [newer, now];
        older
    }
}

fn count() -> Option<u64> {
    fs::read_to_string("/proc/vmstat").ok()?.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}
