//! Backoff for a failing initial copy, because each attempt locks and reads tables on a production server.

use std::time::Duration;

use tokio::time::Instant;

const INITIAL_DELAY: Duration = Duration::from_secs(2);
const MAX_DELAY: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct CopyBackoff {
    /// The last delay and when it ends.
    last_delay: Option<(Duration, Instant)>,
}

impl CopyBackoff {
    pub(super) fn start_next_delay(&mut self) {
        let delay = self.last_delay.map_or(INITIAL_DELAY, |(delay, _)| MAX_DELAY.min(delay * 2));
        self.last_delay = Some((delay, Instant::now() + delay));
    }

    pub(super) fn is_active(&self) -> bool {
        self.last_delay.is_some_and(|(_, end)| Instant::now() < end)
    }
}
