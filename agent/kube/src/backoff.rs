//! Capped exponential backoff. It needs no jitter, because each cluster has only one primary.

use std::time::Duration;

#[derive(Clone, Debug)]
pub(crate) struct Backoff {
    initial: Duration,
    next: Duration,
    max: Duration,
}

impl Backoff {
    pub(crate) const fn new(initial: Duration, max: Duration) -> Self {
        Self { initial, next: initial, max }
    }

    pub(crate) fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = (self.next * 2).min(self.max);
        delay
    }

    /// Returns to the initial delay. Call it after a successful attempt.
    pub(crate) fn reset(&mut self) {
        self.next = self.initial;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_doubles_up_to_the_maximum_and_resets() {
        let mut backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(50));
        let delays: Vec<u128> = (0..3).map(|_| backoff.next_delay().as_millis()).collect();
        backoff.reset();
        assert_eq!((delays, backoff.next_delay().as_millis()), (vec![20, 40, 50], 20));
    }
}
