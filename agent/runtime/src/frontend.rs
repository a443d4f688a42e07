//! The agent's interface to the HTTP API, the metrics and the router.

pub(crate) mod api_bridge;
pub(crate) mod api_certificates;
pub(crate) mod backend;
pub(crate) mod conditions;
pub(crate) mod diagnostics;
pub(crate) mod exporter;
pub(crate) mod metrics;
pub(crate) mod proxy_protocol;
