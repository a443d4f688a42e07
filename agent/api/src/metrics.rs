//! Prometheus metrics: one struct per subsystem, none global. `docs/reference/metrics.md` lists them.
//!
//! ```text
//!   views, at each scrape ──► MemberMetrics                        gauges
//!   the agent, as it happens ──► ProbeMetrics, LeaseMetrics, FailoverMetrics, RejoinMetrics, OperationMetrics,
//!                               RaftMetrics
//!   /proc/self, at each scrape ──► ProcessMetrics
//! ```

mod backup;
mod certificate;
mod database;
mod failover;
mod lease;
mod member;
mod operations;
mod port;
mod process;
mod raft;
mod register;
mod rejoin;
mod verify;

use std::collections::HashMap;

use prometheus::{Encoder, Registry, TextEncoder};
use regent_core::view::{ClusterView, MemberView};

pub use backup::BackupMetrics;
pub use certificate::CertificateMetrics;
pub use database::DatabaseMetrics;
pub use failover::{FailoverMetrics, LastFailover, Phase, PhaseTimer};
pub use lease::{LeaseMetrics, ProbeMetrics};
pub use member::MemberMetrics;
pub use operations::{ARCHIVE_HISTORY, OperationMetrics};
pub use port::PortMetrics;
pub use process::ProcessMetrics;
pub use raft::{RaftMetrics, RaftState};
pub use rejoin::RejoinMetrics;
pub use verify::VerifyMetrics;

/// All metrics of an agent, and their registry.
#[derive(Clone, Debug)]
pub struct Metrics {
    registry: Registry,
    /// Server, role, position and sync set, derived from the status.
    pub member: MemberMetrics,
    pub probes: ProbeMetrics,
    pub lease: LeaseMetrics,
    pub failover: FailoverMetrics,
    pub rejoin: RejoinMetrics,
    /// Operations on the local server.
    pub operations: OperationMetrics,
    /// Consistency checks against the primary.
    pub verify: VerifyMetrics,
    pub backup: BackupMetrics,
    pub certificate: CertificateMetrics,
    pub database: DatabaseMetrics,
    pub raft: RaftMetrics,
    /// The API port.
    pub port: PortMetrics,
    pub process: ProcessMetrics,
}

impl Metrics {
    /// Creates a registry that adds the labels `cluster` and `member` to every series.
    pub fn registry(cluster: &str, member: &str) -> Result<Registry, prometheus::Error> {
        let labels = [("cluster", cluster), ("member", member)];
        let labels: HashMap<_, _> = labels.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Registry::new_custom(None, Some(labels))
    }

    pub fn register(registry: &Registry) -> Result<Self, prometheus::Error> {
        Ok(Self {
            registry: registry.clone(),
            member: MemberMetrics::register(registry)?,
            probes: ProbeMetrics::register(registry)?,
            lease: LeaseMetrics::register(registry)?,
            failover: FailoverMetrics::register(registry)?,
            rejoin: RejoinMetrics::register(registry)?,
            operations: OperationMetrics::register(registry)?,
            verify: VerifyMetrics::register(registry)?,
            backup: BackupMetrics::register(registry)?,
            certificate: CertificateMetrics::register(registry)?,
            database: DatabaseMetrics::register(registry)?,
            raft: RaftMetrics::register(registry)?,
            port: PortMetrics::register(registry)?,
            process: ProcessMetrics::register(registry)?,
        })
    }

    /// Updates the gauges from the status. The API calls it at each scrape.
    pub fn observe(&self, member: &MemberView, cluster: &ClusterView) {
        self.member.observe(member, cluster);
        self.verify.observe(member);
        self.certificate.observe(member);
        self.database.observe(member);
        self.process.observe();
    }

    pub(crate) fn gather(&self) -> Vec<prometheus::proto::MetricFamily> {
        self.registry.gather()
    }

    /// The text that Prometheus scrapes.
    pub fn encode(&self) -> Result<Vec<u8>, prometheus::Error> {
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        Ok(text)
    }
}
