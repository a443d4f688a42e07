//! The proxy's Prometheus metrics.

use prometheus::core::Collector;
use prometheus::{IntCounter, IntCounterVec, IntGauge, Opts, Registry, Result, TextEncoder};

use crate::error::Cause;
use crate::route::Route;

pub(crate) struct Metrics {
    registry: Registry,
    pub(crate) sessions: IntGauge,
    pub(crate) held_sessions: IntGauge,
    pub(crate) moved_sessions: IntCounter,
    pub(crate) refused_connections: IntCounter,
    pub(crate) denied_connections: IntCounter,
    closed_sessions: IntCounterVec,
    agents: IntGauge,
    replicas: IntGauge,
    epoch: IntGauge,
}

impl Metrics {
    pub(crate) fn new() -> Result<Self> {
        let registry = Registry::new();
        let gauge = |name: &str, help: &str| register(&registry, IntGauge::new(name, help)?);
        let counter = |name: &str, help: &str| register(&registry, IntCounter::new(name, help)?);
        let closed = Opts::new("regent_proxy_closed_sessions_total", "Connections that the proxy closed.");
        let closed = register(&registry, IntCounterVec::new(closed, &["reason"])?)?;
        for cause in Cause::ALL {
            closed.with_label_values(&[cause.label()]);
        }
        Ok(Self {
            sessions: gauge("regent_proxy_sessions", "Sessions that are logged in.")?,
            held_sessions: gauge("regent_proxy_held_sessions", "Sessions that wait for a primary.")?,
            moved_sessions: counter("regent_proxy_moved_sessions_total", "Sessions that continued on a new connection.")?,
            refused_connections: counter("regent_proxy_refused_connections_total", "Connections beyond --max-connections.")?,
            denied_connections: counter("regent_proxy_denied_connections_total", "Connections from addresses outside --allow.")?,
            agents: gauge("regent_proxy_agents", "Agents that answer.")?,
            replicas: gauge("regent_proxy_replicas", "Replicas that take read-only sessions.")?,
            epoch: gauge("regent_proxy_epoch", "The newest epoch.")?,
            closed_sessions: closed,
            registry,
        })
    }

    pub(crate) fn count_closed(&self, cause: Cause) {
        self.closed_sessions.with_label_values(&[cause.label()]).inc();
    }

    pub(crate) fn record_route(&self, route: &Route) {
        self.agents.set(route.agents.len() as i64);
        self.replicas.set(route.replicas.len() as i64);
        self.epoch.set(route.token.1.0.cast_signed());
    }

    pub(crate) fn text(&self) -> Result<String> {
        TextEncoder::new().encode_to_string(&self.registry.gather())
    }
}

fn register<T: Collector + Clone + 'static>(registry: &Registry, metric: T) -> Result<T> {
    registry.register(Box::new(metric.clone())).map(|()| metric)
}
