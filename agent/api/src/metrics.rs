//! Prometheus metrics: one struct per subsystem, none global. `docs/reference/metrics.md` lists them.
//!
//! ```text
//!   views, at each scrape ──► MemberMetrics, SyncMetrics           gauges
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

/// All figures of an agent, and the registry that they are in.
#[derive(Clone, Debug)]
pub struct Metrics {
    registry: Registry,
    /// Server, role, position, sync set: from the views.
    pub member: MemberMetrics,
    /// Health probes.
    pub probes: ProbeMetrics,
    /// Renewals and fences.
    pub lease: LeaseMetrics,
    /// Failovers and switchovers.
    pub failover: FailoverMetrics,
    /// Former primaries that come back.
    pub rejoin: RejoinMetrics,
    /// Operations on the local server.
    pub operations: OperationMetrics,
    /// Comparison with the primary's data.
    pub verify: VerifyMetrics,
    /// Backups.
    pub backup: BackupMetrics,
    /// The member's own certificate.
    pub certificate: CertificateMetrics,
    /// What the database server counts.
    pub database: DatabaseMetrics,
    /// Consensus.
    pub raft: RaftMetrics,
    /// The API port.
    pub port: PortMetrics,
    /// This process.
    pub process: ProcessMetrics,
}

// === impl Metrics ===

impl Metrics {
    /// A registry whose every series says which cluster and member it is of.
    ///
    /// # Errors
    /// When a label is malformed.
    pub fn registry(cluster: &str, member: &str) -> Result<Registry, prometheus::Error> {
        let labels = [("cluster", cluster), ("member", member)];
        let labels: HashMap<_, _> = labels.into_iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect();
        Registry::new_custom(None, Some(labels))
    }

    /// Makes all figures and registers them.
    ///
    /// # Errors
    /// When one of the names is registered already.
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

    /// Takes the gauges from the views; the API does so at each scrape.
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
    ///
    /// # Errors
    /// When a family cannot be encoded.
    pub fn encode(&self) -> Result<Vec<u8>, prometheus::Error> {
        let mut text = Vec::new();
        TextEncoder::new().encode(&self.registry.gather(), &mut text)?;
        Ok(text)
    }
}
