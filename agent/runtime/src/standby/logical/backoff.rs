//! Backoff for a failing initial copy, because each attempt locks and reads tables on a production server.

use std::time::Duration;

use tokio::time::Instant;

const INITIAL_DELAY: Duration = Duration::from_secs(2);
const MAX_DELAY: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct CopyBackoff {
    /// The last delay and when it ends.
    last: Option<(Duration, Instant)>,
}

impl CopyBackoff {
    pub(super) fn begin(&mut self) {
        let delay = self.last.map_or(INITIAL_DELAY, |(delay, _)| MAX_DELAY.min(delay * 2));
        self.last = Some((delay, Instant::now() + delay));
    }

    pub(super) fn is_active(&self) -> bool {
        self.last.is_some_and(|(_, end)| Instant::now() < end)
    }
}
