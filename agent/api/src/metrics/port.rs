//! Connections to the API port.

use prometheus::{Error, IntCounter, IntGauge, Registry};

use super::register::{counter, int_gauge};

/// The API port.
#[derive(Clone, Debug)]
pub struct PortMetrics {
    /// Connections open now.
    pub open: IntGauge,
    /// Idle connections that were closed for new ones.
    pub sent_away: IntCounter,
    /// Connections that were closed at once: all places were taken by requests under way.
    pub refused: IntCounter,
}

// === impl PortMetrics ===

impl PortMetrics {
    /// Makes the figures and registers them.
    ///
    /// # Errors
    /// When one of the names is registered already.
    pub fn register(registry: &Registry) -> Result<Self, Error> {
        Ok(Self {
            open: int_gauge(registry, "regent_api_connections", "Connections to the API port.")?,
            sent_away: counter(registry, "regent_api_connections_sent_away_total", "Idle connections closed for new ones.")?,
            refused: counter(
                registry,
                "regent_api_connections_refused_total",
                "Connections rejected because all slots were busy with requests.",
            )?,
        })
    }
}
