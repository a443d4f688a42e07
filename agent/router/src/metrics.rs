//! Router metrics by port (`read_write`, `read_only`).

use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};

/// Figures of the router; see `docs/reference/metrics.md`.
#[derive(Clone, Debug)]
pub struct RouterMetrics {
    open: IntGaugeVec,
    total: IntCounterVec,
    held: IntGaugeVec,
    held_total: IntCounterVec,
    queued: IntGaugeVec,
    refused: IntCounterVec,
    cut: IntCounterVec,
    connect_failures: IntCounterVec,
    bytes: IntCounterVec,
}

/// The figures of one port.
#[derive(Clone, Debug)]
pub(crate) struct PortMetrics {
    port: &'static str,
    all: RouterMetrics,
    /// Connections forwarded now.
    pub(crate) open: IntGauge,
    /// Connections accepted.
    pub(crate) total: IntCounter,
    /// Connections held now.
    pub(crate) held: IntGauge,
    /// Connections that were held.
    pub(crate) held_total: IntCounter,
    /// Connections that wait for their turn to log in.
    pub(crate) queued: IntGauge,
    /// Connections cut.
    pub(crate) cut: IntCounter,
    /// Attempts to connect to a server that failed.
    pub(crate) connect_failures: IntCounter,
    /// Bytes from clients.
    pub(crate) bytes_in: IntCounter,
    /// Bytes to clients.
    pub(crate) bytes_out: IntCounter,
}

/// Why a connection was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// No confirmation of a majority.
    NoQuorum,
    /// Too many connections.
    TooMany,
    /// Too many held.
    TooManyHeld,
    /// Held for as long as allowed.
    HoldOver,
    /// It did not say who it is in time.
    Silent,
    /// It stood in line behind others who had not said so either, for as long as allowed.
    NoTurn,
    /// It said itself from where it comes, which is the router's to say.
    OwnHeader,
    /// Its address is outside the allow list.
    NotAllowed,
}

// === impl RouterMetrics ===

impl RouterMetrics {
    /// Makes the figures and registers them.
    ///
    /// # Errors
    /// When one of the names is registered already.
    pub fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        let gauge = |name: &str, help: &str| -> Result<IntGaugeVec, prometheus::Error> {
            let gauge = IntGaugeVec::new(Opts::new(name, help), &["port"])?;
            registry.register(Box::new(gauge.clone()))?;
            Ok(gauge)
        };
        let counter = |name: &str, help: &str, labels: &[&str]| -> Result<IntCounterVec, prometheus::Error> {
            let counter = IntCounterVec::new(Opts::new(name, help), labels)?;
            registry.register(Box::new(counter.clone()))?;
            Ok(counter)
        };
        Ok(Self {
            open: gauge("regent_router_connections", "Connections forwarded now.")?,
            total: counter("regent_router_connections_total", "Connections accepted.", &["port"])?,
            held: gauge("regent_router_held_connections", "Connections currently held until a server is available.")?,
            held_total: counter("regent_router_held_connections_total", "Connections that were held.", &["port"])?,
            queued: gauge("regent_router_queued_connections", "Connections currently queued to log in.")?,
            refused: counter("regent_router_refused_connections_total", "Connections refused.", &["port", "reason"])?,
            cut: counter("regent_router_cut_connections_total", "Connections closed because the route changed.", &["port"])?,
            connect_failures: counter(
                "regent_router_connect_failures_total",
                "Failed attempts to connect to a server.",
                &["port"],
            )?,
            bytes: counter(
                "regent_router_bytes_total",
                "Bytes forwarded, in from clients, out to clients.",
                &["port", "direction"],
            )?,
        })
    }

    /// The figures of one port, made at once so that they are zero rather than absent.
    pub(crate) fn port(&self, port: &'static str) -> PortMetrics {
        let clients = [Refusal::Silent, Refusal::NoTurn, Refusal::OwnHeader, Refusal::NotAllowed];
        for refusal in [Refusal::NoQuorum, Refusal::TooMany, Refusal::TooManyHeld, Refusal::HoldOver].into_iter().chain(clients) {
            self.refused.with_label_values(&[port, refusal.as_str()]);
        }
        PortMetrics {
            port,
            all: self.clone(),
            open: self.open.with_label_values(&[port]),
            total: self.total.with_label_values(&[port]),
            held: self.held.with_label_values(&[port]),
            held_total: self.held_total.with_label_values(&[port]),
            queued: self.queued.with_label_values(&[port]),
            cut: self.cut.with_label_values(&[port]),
            connect_failures: self.connect_failures.with_label_values(&[port]),
            bytes_in: self.bytes.with_label_values(&[port, "in"]),
            bytes_out: self.bytes.with_label_values(&[port, "out"]),
        }
    }
}

// === impl PortMetrics ===

impl PortMetrics {
    /// Counts a refused connection.
    pub(crate) fn refused(&self, why: Refusal) {
        self.all.refused.with_label_values(&[self.port, why.as_str()]).inc();
        tracing::debug!(port = self.port, reason = why.as_str(), "connection refused");
    }
}

// === impl Refusal ===

impl Refusal {
    fn as_str(self) -> &'static str {
        match self {
            Self::NoQuorum => "no_quorum",
            Self::TooMany => "too_many",
            Self::TooManyHeld => "too_many_held",
            Self::HoldOver => "hold_over",
            Self::Silent => "silent",
            Self::NoTurn => "no_turn",
            Self::OwnHeader => "own_header",
            Self::NotAllowed => "not_allowed",
        }
    }
}
