//! Another product on the same machine, in the same run, with the same servers, writer and faults: what a figure is worth.
//!
//! ```text
//!   peer's cluster ── server killed | agent and server killed | switchover ── gap between acknowledgements, n times
//! ```
//!
//! The writer is that of Regent's own figures, with one difference: a peer has no router, so it tries the servers themselves,
//! the next one upon any error, as a client with several hosts does. A load balancer in between could only be slower.

mod http;
mod patroni;
mod room;
mod stage;

use std::collections::BTreeMap;

use anyhow::Result;
use regent_chaos::report::Report;
use regent_core::EngineKind;
use serde::Serialize;

use crate::Options;
use crate::footprint::Footprint;
pub(crate) use room::ports;

/// A product to compare with.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum Peer {
    /// Patroni with etcd, for PostgreSQL.
    Patroni,
}

/// What was measured of it.
#[derive(Debug, Default, Serialize)]
pub(crate) struct PeerFigures {
    /// Its name; empty when this engine has none.
    pub(crate) name: String,
    /// Its version, and that of what it needs besides the servers.
    pub(crate) version: String,
    /// The settings that decide how fast it is.
    pub(crate) settings: String,
    /// How clients find the primary.
    pub(crate) route: String,
    /// Why there are no figures, or fewer than were asked for; empty if all is there.
    pub(crate) missing: String,
    /// Events and gaps, judged as Regent's own.
    #[serde(flatten)]
    pub(crate) report: Report,
    /// Private memory of each of its processes while idle, MiB.
    pub(crate) memory: BTreeMap<String, f64>,
    /// Processor time of each of its processes while idle, % of one core.
    pub(crate) idle_cpu: BTreeMap<String, f64>,
}

/// Measures the peer that was asked for. What fails is in the figures: Regent's own are not to be lost by it.
pub(crate) async fn measure(options: &Options, peer: Peer) -> PeerFigures {
    let mut figures = PeerFigures::default();
    figures.report.engine = options.engine.to_string();
    if let Some(reason) = peer.misfit(options.engine) {
        reason.clone_into(&mut figures.missing);
        println!("peer: none for this engine ({reason})");
        return figures;
    }
    println!("{}: peer {peer:?}", options.engine);
    let measured: Result<()> = match peer {
        Peer::Patroni => Box::pin(patroni::measure(options, &mut figures)).await,
    };
    if let Err(error) = measured {
        figures.missing = format!("{error:#}");
        eprintln!("regent-bench: peer: {error:#}");
    }
    figures
}

// === impl Peer ===

impl Peer {
    /// Why it does not fit an engine.
    fn misfit(self, engine: EngineKind) -> Option<&'static str> {
        match (self, engine) {
            (Self::Patroni, EngineKind::Postgres) => None,
            (Self::Patroni, _) => {
                Some("Patroni manages PostgreSQL only, and Debian has no package of a failover manager for MySQL or MariaDB")
            }
        }
    }
}

// === impl PeerFigures ===

impl PeerFigures {
    /// Whether it was asked for, could be measured, and was not.
    pub(crate) fn failed(&self) -> bool {
        !self.name.is_empty() && !self.missing.is_empty()
    }

    /// What belongs to its rows in the tables.
    pub(crate) fn lines(&self) -> String {
        if self.name.is_empty() {
            return format!("peer: none for this engine ({})\n", self.missing);
        }
        let Self { name, version, settings, route, missing, report, .. } = self;
        let missing = if missing.is_empty() { String::new() } else { format!("{name}: not all could be measured: {missing}\n") };
        format!("{missing}{name}: {version}; {settings}; {route}\n{name}: {}\n", report.summary())
    }

    fn cost(&mut self, footprint: Vec<Footprint>) {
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
    fn an_engine_without_a_peer_is_said_with_the_reason_and_is_no_failure() {
        for engine in [EngineKind::Mysql, EngineKind::Mariadb] {
            let reason = Peer::Patroni.misfit(engine).expect("no peer");
            let figures = PeerFigures { missing: reason.to_owned(), ..PeerFigures::default() };
            assert!(!figures.failed());
        }
        assert_eq!(Peer::Patroni.misfit(EngineKind::Postgres), None);
    }

    #[test]
    fn the_figures_of_a_peer_stand_at_its_top_level() {
        let figures = PeerFigures { name: "patroni".to_owned(), ..PeerFigures::default() };
        let json = serde_json::to_value(&figures).expect("encoded");
        for key in ["name", "version", "events", "gap_ms", "memory", "idle_cpu", "lost", "double_writers", "stuck"] {
            assert!(json.get(key).is_some(), "{key} is missing in {json}");
        }
    }
}
