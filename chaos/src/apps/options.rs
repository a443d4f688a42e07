//! The command line of `regent-chaos apps`.

use std::fmt;
use std::path::PathBuf;

use anyhow::{Result, ensure};
use clap::ValueEnum;
use regent_core::EngineKind;
use serde::Serialize;

use crate::cluster::Profile;

const EXAMPLES: &str = "\
Examples:
  Run every client through every fault, on every path:
    regent-chaos apps --engine postgres
  Repeat one case and save the results:
    regent-chaos apps --engine mysql --clients hikari --paths service --faults switchover --rounds 20 --report apps.json
  Start a local Kubernetes cluster and connect through the primary Service:
    chaos/kube/demo.sh --apps --engine mariadb --faults switchover,node-loss

Exit status: 0 passed, 1 failed, 75 too slow, 77 skipped (needs root).";

/// Options of the scenario.
#[derive(Clone, Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Options {
    /// Database engine: mysql, mariadb or postgres.
    #[arg(long, default_value = "mysql")]
    pub(super) engine: EngineKind,
    /// Number of times to inject each fault.
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    pub(super) rounds: u32,
    /// Faults to inject, separated by commas. Default: all.
    #[arg(long, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Clients to run, separated by commas. Default: all that support the engine.
    #[arg(long, value_delimiter = ',')]
    clients: Vec<Client>,
    /// Paths from the clients to the primary, separated by commas. Default: all.
    #[arg(long, value_delimiter = ',')]
    paths: Vec<Route>,
    /// Test the paths at the same time instead of in turn. This is quicker, but that many clients saturate two cores.
    #[arg(long)]
    pub(super) concurrent: bool,
    /// Lease of the cluster: default (3 s), fast (1 s) or slow (10 s).
    #[arg(long, default_value = "default")]
    pub(super) profile: Profile,
    /// Use the StatefulSet that `chaos/kube/demo.sh --apps` has installed, through its primary Service.
    #[arg(long, conflicts_with_all = ["paths", "profile", "keep"])]
    pub(super) kubernetes: bool,
    /// Require only that pools recover and lose nothing. Use this on an overloaded machine, where recovery is late and a
    /// switchover can run out of time to answer commits.
    #[arg(long)]
    pub(super) no_time_limits: bool,
    /// Write the results of each round and pool to this JSON file.
    #[arg(long, value_name = "FILE")]
    pub(super) report: Option<PathBuf>,
    /// Keep the cluster's data and logs.
    #[arg(long)]
    pub(super) keep: bool,
}

/// An event that changes the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Fault {
    /// Request a switchover.
    Switchover,
    /// Send SIGKILL to the primary's server.
    Crash,
    /// Send SIGSTOP to the primary's server.
    Freeze,
    /// Restart each database member gracefully, one at a time.
    RollingRestart,
    /// Drop all packets of the primary's node and kill its processes. Clients use the documented driver timeouts.
    NodeLoss,
}

/// A connection pool with its driver.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(super) enum Client {
    /// HikariCP with the engine's JDBC driver.
    Hikari,
    /// SQLAlchemy with psycopg or PyMySQL.
    Sqlalchemy,
    /// Node.js with pg or mysql2.
    Node,
    /// Go's database/sql with pgx or go-sql-driver.
    Go,
    /// The Node.js client behind PgBouncer (PostgreSQL only).
    Pgbouncer,
}

/// The network path from a client to the primary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Route {
    /// The router of a witness.
    Router,
    /// HAProxy with the manual's configuration.
    Haproxy,
    /// Address translation to the primary's database port, as in a Kubernetes Service.
    Service,
}

impl Options {
    pub(super) fn check(&self) -> Result<()> {
        ensure!(self.clients.iter().all(|client| self.supports(*client)), "the client pgbouncer needs --engine postgres");
        Ok(())
    }

    pub(super) fn faults(&self) -> Vec<Fault> {
        chosen_or_all(&self.faults)
    }

    pub(super) fn clients(&self) -> Vec<Client> {
        chosen_or_all(&self.clients).into_iter().filter(|client| self.supports(*client)).collect()
    }

    pub(super) fn routes(&self) -> Vec<Route> {
        chosen_or_all(&self.paths)
    }

    fn supports(&self, client: Client) -> bool {
        client != Client::Pgbouncer || self.engine == EngineKind::Postgres
    }
}

fn chosen_or_all<T: ValueEnum + PartialEq>(chosen: &[T]) -> Vec<T> {
    T::value_variants().iter().filter(|value| chosen.is_empty() || chosen.contains(value)).cloned().collect()
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_name(self, f)
    }
}

impl fmt::Display for Client {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_name(self, f)
    }
}

impl fmt::Display for Route {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_name(self, f)
    }
}

fn write_name(value: &impl ValueEnum, f: &mut fmt::Formatter<'_>) -> fmt::Result {
    f.pad(value.to_possible_value().ok_or(fmt::Error)?.get_name())
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Cli {
        #[command(flatten)]
        options: Options,
    }

    fn parse(arguments: &str) -> Result<Options> {
        let Cli { options } = Cli::try_parse_from(["apps"].into_iter().chain(arguments.split_whitespace()))?;
        options.check().map(|()| options)
    }

    #[test]
    fn the_examples_in_the_help_are_accepted() {
        let examples = EXAMPLES.lines().filter_map(|line| line.split_once("apps "));
        assert_eq!(examples.map(|(_, arguments)| parse(arguments).is_ok()).collect::<Vec<_>>(), [true; 3]);
    }

    #[test]
    fn a_run_that_would_test_nothing_is_refused() {
        for arguments in ["--rounds 0", "--engine mysql --clients pgbouncer", "--kubernetes --paths router"] {
            assert!(parse(arguments).is_err(), "{arguments}");
        }
    }
}
