//! Measures another HA product (the "peer") for comparison: same machine, run, servers, writer and faults.
//!
//! Each round kills the primary's server, then kills the primary's agent and server, then switches over. After each fault, it
//! measures the gap between acknowledged writes.
//!
//! A peer has no router, so the writer connects to the servers directly and tries the next one after any error, like a multi-host
//! client. A load balancer in between could only be slower.

mod http;
mod patroni;
mod sandbox;
mod testbed;

use std::collections::BTreeMap;

use anyhow::Result;
use regent_chaos::report::Report;
use regent_core::EngineKind;
use serde::Serialize;

use crate::Options;
use crate::footprint::Footprint;
pub(crate) use sandbox::free_ports;

/// A product to compare with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ComparedProduct {
    /// Patroni with etcd, for PostgreSQL.
    Patroni,
}

#[derive(Debug, Default, Serialize)]
pub(crate) struct ComparisonResults {
    /// Empty if there is no peer for this engine.
    pub(crate) name: String,
    /// The versions of the product and its dependencies, except the database.
    pub(crate) version: String,
    /// The product's settings that determine its failover speed.
    pub(crate) settings: String,
    /// How clients find the primary.
    pub(crate) route: String,
    /// Why results are missing or incomplete. Empty if they are complete.
    #[serde(rename = "missing")]
    pub(crate) error: String,
    /// Faults and write downtime, verified like Regent's.
    #[serde(flatten)]
    pub(crate) report: Report,
    /// Private memory of each of its processes while idle, MiB.
    pub(crate) memory: BTreeMap<String, f64>,
    /// Processor time of each of its processes while idle, % of one core.
    pub(crate) idle_cpu: BTreeMap<String, f64>,
}

/// Measures the requested peer. Errors are stored in the results, so that Regent's own results are not lost.
pub(crate) async fn measure(options: &Options, peer: ComparedProduct) -> ComparisonResults {
    let mut results = ComparisonResults::default();
    results.report.engine = options.engine.to_string();
    if let Some(reason) = peer.unsupported_reason(options.engine) {
        reason.clone_into(&mut results.error);
        println!("peer: none for this engine ({reason})");
        return results;
    }
    println!("{}: peer {peer:?}", options.engine);
    let outcome: Result<()> = match peer {
        ComparedProduct::Patroni => Box::pin(patroni::measure(options, &mut results)).await,
    };
    if let Err(error) = outcome {
        results.error = format!("{error:#}");
        eprintln!("regent-bench: peer: {error:#}");
    }
    results
}

impl ComparedProduct {
    /// Why the peer does not support this engine.
    fn unsupported_reason(self, engine: EngineKind) -> Option<&'static str> {
        match (self, engine) {
            (Self::Patroni, EngineKind::Postgres) => None,
            (Self::Patroni, _) => {
                Some("Patroni manages PostgreSQL only, and Debian has no package of a failover manager for MySQL or MariaDB")
            }
        }
    }
}

impl ComparisonResults {
    /// Whether the peer supports the engine but its measurement failed.
    pub(crate) fn failed(&self) -> bool {
        !self.name.is_empty() && !self.error.is_empty()
    }

    /// The notes printed below the tables.
    pub(crate) fn notes(&self) -> String {
        if self.name.is_empty() {
            return format!("peer: none for this engine ({})\n", self.error);
        }
        let Self { name, version, settings, route, error, report, .. } = self;
        let error = if error.is_empty() { String::new() } else { format!("{name}: not all could be measured: {error}\n") };
        format!("{error}{name}: {version}; {settings}; {route}\n{name}: {}\n", report.summary())
    }

    fn add_footprint(&mut self, footprint: Vec<Footprint>) {
        for process in footprint {
            self.memory.insert(process.process.clone(), process.private_mb);
            self.idle_cpu.insert(process.process, process.cpu_percent);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsupported_engine_has_reason_and_is_not_a_failure() {
        for engine in [EngineKind::Mysql, EngineKind::Mariadb] {
            let reason = ComparedProduct::Patroni.unsupported_reason(engine).expect("no peer");
            let results = ComparisonResults { error: reason.to_owned(), ..ComparisonResults::default() };
            assert!(!results.failed());
        }
        assert_eq!(ComparedProduct::Patroni.unsupported_reason(EngineKind::Postgres), None);
    }

    #[test]
    fn peer_report_is_flattened_in_json() {
        let results = ComparisonResults { name: "patroni".to_owned(), ..ComparisonResults::default() };
        let json = serde_json::to_value(&results).expect("encoded");
        for key in ["name", "version", "events", "gap_ms", "memory", "idle_cpu", "lost", "double_writers", "stuck"] {
            assert!(json.get(key).is_some(), "{key} is missing in {json}");
        }
    }
}
