//! Router metrics by port (`read_write`, `read_only`).

use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};

/// See `docs/reference/metrics.md`.
#[derive(Clone, Debug)]
pub struct RouterMetrics {
    open: IntGaugeVec,
    accepted: IntCounterVec,
    held: IntGaugeVec,
    held_total: IntCounterVec,
    queued: IntGaugeVec,
    refused: IntCounterVec,
    closed_by_route: IntCounterVec,
    connect_failures: IntCounterVec,
    bytes: IntCounterVec,
}

#[derive(Clone, Debug)]
pub(crate) struct PortMetrics {
    port: &'static str,
    all: RouterMetrics,
    /// Connections currently forwarded.
    pub(crate) open: IntGauge,
    /// Connections accepted.
    pub(crate) accepted: IntCounter,
    /// Connections currently held.
    pub(crate) held: IntGauge,
    /// Connections that were held.
    pub(crate) held_total: IntCounter,
    /// Connections queued for a login slot.
    pub(crate) queued: IntGauge,
    /// Connections closed because the route changed.
    pub(crate) closed_by_route: IntCounter,
    /// Failed attempts to connect to a server.
    pub(crate) connect_failures: IntCounter,
    /// Bytes from clients.
    pub(crate) bytes_in: IntCounter,
    /// Bytes to clients.
    pub(crate) bytes_out: IntCounter,
}

/// Why a connection was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// The agent cannot confirm a quorum.
    NoQuorum,
    /// The connection limit is reached.
    TooMany,
    /// The limit on held connections is reached.
    TooManyHeld,
    /// No server became available within the hold timeout.
    HoldTimeout,
    /// The client did not start to log in in time.
    LoginTimeout,
    /// No login slot became free within the hold timeout.
    QueueTimeout,
    /// The client sent a PROXY header, which only the router may send.
    ProxyHeader,
    /// The client's address is not in the allow list.
    NotAllowed,
}

impl RouterMetrics {
    /// Creates and registers the metrics. Fails if one of the names is already registered.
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
            accepted: counter("regent_router_connections_total", "Connections accepted.", &["port"])?,
            held: gauge("regent_router_held_connections", "Connections currently held until a server is available.")?,
            held_total: counter("regent_router_held_connections_total", "Connections that were held.", &["port"])?,
            queued: gauge("regent_router_queued_connections", "Connections currently queued to log in.")?,
            refused: counter("regent_router_refused_connections_total", "Connections refused.", &["port", "reason"])?,
            closed_by_route: counter(
                "regent_router_cut_connections_total",
                "Connections closed because the route changed.",
                &["port"],
            )?,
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

    /// Creates all series of one port up front, so that they are zero rather than absent.
    pub(crate) fn port(&self, port: &'static str) -> PortMetrics {
        let clients = [Refusal::LoginTimeout, Refusal::QueueTimeout, Refusal::ProxyHeader, Refusal::NotAllowed];
        for refusal in
            [Refusal::NoQuorum, Refusal::TooMany, Refusal::TooManyHeld, Refusal::HoldTimeout].into_iter().chain(clients)
        {
            self.refused.with_label_values(&[port, refusal.as_str()]);
        }
        PortMetrics {
            port,
            all: self.clone(),
            open: self.open.with_label_values(&[port]),
            accepted: self.accepted.with_label_values(&[port]),
            held: self.held.with_label_values(&[port]),
            held_total: self.held_total.with_label_values(&[port]),
            queued: self.queued.with_label_values(&[port]),
            closed_by_route: self.closed_by_route.with_label_values(&[port]),
            connect_failures: self.connect_failures.with_label_values(&[port]),
            bytes_in: self.bytes.with_label_values(&[port, "in"]),
            bytes_out: self.bytes.with_label_values(&[port, "out"]),
        }
    }
}

impl PortMetrics {
    pub(crate) fn count_refused(&self, reason: Refusal) {
        self.all.refused.with_label_values(&[self.port, reason.as_str()]).inc();
        tracing::debug!(port = self.port, reason = reason.as_str(), "connection refused");
    }
}

impl Refusal {
    fn as_str(self) -> &'static str {
        match self {
            Self::NoQuorum => "no_quorum",
            Self::TooMany => "too_many",
            Self::TooManyHeld => "too_many_held",
            Self::HoldTimeout => "hold_over",
            Self::LoginTimeout => "silent",
            Self::QueueTimeout => "no_turn",
            Self::ProxyHeader => "own_header",
            Self::NotAllowed => "not_allowed",
        }
    }
}
