//! Capped exponential backoff. It needs no jitter, because each cluster has only one primary.

use std::time::Duration;

/// The next pause, and the longest.
#[derive(Clone, Debug)]
pub(crate) struct Pause {
    first: Duration,
    next: Duration,
    longest: Duration,
}

// === impl Pause ===

impl Pause {
    pub(crate) const fn new(first: Duration, longest: Duration) -> Self {
        Self { first, next: first, longest }
    }

    /// How long to wait now.
    pub(crate) fn take(&mut self) -> Duration {
        let now = self.next;
        self.next = (self.next * 2).min(self.longest);
        now
    }

    /// The last attempt was good.
    pub(crate) fn reset(&mut self) {
        self.next = self.first;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_the_longest_and_begin_anew_after_success() {
        let mut pause = Pause::new(Duration::from_millis(20), Duration::from_millis(50));
        let taken: Vec<u128> = (0..3).map(|_| pause.take().as_millis()).collect();
        pause.reset();
        assert_eq!((taken, pause.take().as_millis()), (vec![20, 40, 50], 20));
    }
}
