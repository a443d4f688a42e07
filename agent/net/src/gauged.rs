//! Counts connections in a gauge.

use prometheus::IntGauge;

/// Adds one to a gauge until it is dropped.
#[derive(Debug)]
pub struct Gauged(IntGauge);

impl Gauged {
    /// Increments `gauge`.
    #[must_use]
    pub fn new(gauge: &IntGauge) -> Self {
        gauge.inc();
        Self(gauge.clone())
    }
}

impl Drop for Gauged {
    fn drop(&mut self) {
        self.0.dec();
    }
}
