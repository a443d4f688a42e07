//! The interface between the connection pool scenario and the cluster under test.

use std::net::SocketAddr;
use std::time::Duration;

use anyhow::Result;
use regent_core::view::ClusterView;
use regent_core::{Epoch, Settings};

use super::{Fault, Route};
use crate::workload::Targets;

/// Timeout for each step of the scenario. It only guards against a hang, so it allows for a reclone on an overloaded machine.
pub(crate) const STEP_TIMEOUT: Duration = Duration::from_secs(300);

/// A cluster on hosts or on Kubernetes.
pub(crate) trait Platform {
    /// How long the test setup keeps the primary Service pointed at the former primary. No pool can recover in that time.
    const SERVICE_DELAY: Duration;

    fn settings(&self) -> &Settings;

    /// The addresses to which clients connect.
    fn endpoints(&self) -> Vec<(Route, SocketAddr)>;

    /// The application's account and the current addresses of the servers.
    async fn targets(&self) -> Result<Targets>;

    /// Waits until all replicas stream from a serving primary.
    async fn wait_healthy(&self) -> Result<ClusterView>;

    /// Waits until a primary serves in a later epoch.
    async fn wait_primary_after(&self, epoch: Epoch) -> Result<ClusterView>;

    /// Injects a fault into the primary. `before` is the cluster's status before the fault, and identifies that primary.
    async fn inject(&self, fault: Fault, before: &ClusterView) -> Result<()>;

    /// Starts the node that [`Fault::NodeLoss`] stopped. Regent must repair every other fault itself.
    async fn restore_node(&self, before: &ClusterView) -> Result<()>;
}
