//! Connections to the API port.

use prometheus::{Error, IntCounter, IntGauge, Registry};

use super::register::{counter, int_gauge};

#[derive(Clone, Debug)]
pub struct PortMetrics {
    pub open: IntGauge,
    /// Idle connections that were evicted to admit new ones.
    pub sent_away: IntCounter,
    /// Connections that were rejected because every slot was busy with a request.
    pub refused: IntCounter,
}

impl PortMetrics {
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
