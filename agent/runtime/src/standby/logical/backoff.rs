//! Backoff for a failing initial copy, because each attempt locks and reads tables on a production server.

use std::time::Duration;

use tokio::time::Instant;

/// Doubled each time, up to five minutes.
const FIRST: Duration = Duration::from_secs(2);
const LONGEST: Duration = Duration::from_secs(300);

#[derive(Default)]
pub(super) struct CopyBackoff {
    /// The last one, and its end.
    last: Option<(Duration, Instant)>,
}

// === impl CopyBackoff ===

impl CopyBackoff {
    pub(super) fn begin(&mut self) {
        let length = self.last.map_or(FIRST, |(length, _)| LONGEST.min(length * 2));
        self.last = Some((length, Instant::now() + length));
    }

    pub(super) fn lasts(&self) -> bool {
        self.last.is_some_and(|(_, end)| Instant::now() < end)
    }
}
