//! Chaos tests on Kubernetes: a writer uses the primary Service while the primary suffers one fault after another.
//!
//! ```text
//!   writer ──► ClusterIP of <cluster>-primary ──► pod of the primary ✗ process, container, pod, node, API server …
//!                                                 pod of a replica ─► primary
//!   at the end: every acknowledged write in every member's database
//! ```
//!
//! `power-off` and `webhook-down` last until writes resume, and `api-down-kill` until a new primary serves. `drain` evicts
//! controllers too. `chaos/src/kube/fault.rs` says whether each fault must, may or must not change the epoch. A stuck round
//! ends the run and keeps all container logs.
//!
//! The gaps of `api-down-kill` and `sleep` include the API server's outage and the stop. Three phases follow those of the
//! cluster's history: `publish` from the promotion to the EndpointSlice update, `connect` until the new primary replies on a
//! new connection through the ClusterIP, and `arrive` until the first write.
//!
//! The JSON report, written after each round, has the demo's fields. It adds `phases_ms`, with quantiles by fault (or `all`)
//! and phase, and finally `agent_memory_mib`, each agent's working set as the kubelet reports it.

mod addresses;
mod apply;
mod apps;
mod confirmation;
mod controller_killer;
mod demo;
mod endpoint_slice;
mod fault;
mod injection;
mod kubectl;
mod login;
mod memory;
mod metrics;
mod node_shell;
mod power;
mod processes;
mod proxy;
mod round;
mod service_probe;
mod spec_change;
mod testbed;

use std::path::PathBuf;
use std::time::Duration;

use regent_core::EngineKind;

pub(crate) use apps::Kubernetes;
pub use demo::run;
pub use fault::{Fault, Faults};

/// Options of `regent-chaos kube`.
#[derive(Clone, Debug, clap::Args)]
pub struct Options {
    /// mysql, mariadb or postgres: the engine of the StatefulSet.
    #[arg(long, default_value = "postgres")]
    pub engine: EngineKind,
    /// Namespace of the StatefulSet.
    #[arg(long, default_value = "regent-demo")]
    pub namespace: String,
    /// Name of the StatefulSet and of Regent's cluster.
    #[arg(long, default_value = "demo")]
    pub cluster: String,
    /// The writer's account. Default: the application account in the pod template.
    #[arg(long)]
    pub user: Option<String>,
    /// File with the account's password.
    #[arg(long)]
    pub password_file: Option<PathBuf>,
    /// Database in which to create the test table.
    #[arg(long)]
    pub database: Option<String>,
    /// Faults to inject, separated by commas: kill-server, kill-container, kill-agent, upgrade-agent, delete-pod, force-delete,
    /// lose-volume, power-off, power-cut, drain, rolling-update, scale, api-down, api-down-kill, webhook-down. Use all for all of
    /// them, and odd or even for every second one. A Database resource also allows change-settings, change-resources,
    /// new-version, window, grow, more-members and sleep.
    #[arg(long, default_value = "kill-server,delete-pod,force-delete,power-off")]
    pub faults: Faults,
    /// Apply this Database manifest first, and wait for the first write through its Service.
    #[arg(long)]
    pub apply: Option<PathBuf>,
    /// Kill one of Regent's controllers every few seconds throughout the run.
    #[arg(long)]
    pub kill_controllers: bool,
    /// Number of passes through the list of faults.
    #[arg(long, default_value_t = 5)]
    pub rounds: u32,
    /// Seconds for which api-down stops the API server.
    #[arg(long, default_value = "20", value_parser = parse_seconds)]
    pub outage: Duration,
    /// Namespace of Regent's controller, for webhook-down.
    #[arg(long, default_value = "regent-system")]
    pub system: String,
    /// The controller's Deployment, for webhook-down.
    #[arg(long, default_value = "regent")]
    pub controller: String,
    /// Another tag or the next version of Regent's image, for upgrade-agent. Default on a local test cluster: regent:next.
    #[arg(long)]
    pub next_image: Option<String>,
    /// Directory of the scripts that created the local test cluster. They stop and start its nodes and API server.
    #[arg(long, default_value = "chaos/kube")]
    pub scripts: PathBuf,
    /// Program that switches a node's power, for power-off and power-cut on an external cluster. It is called with `stop NODE` or
    /// `start NODE`, possibly twice, and must return only when done.
    #[arg(long, value_parser = existing_path)]
    pub node_switch: Option<PathBuf>,
    /// Program that stops and starts the API server, for api-down and api-down-kill on an external cluster. It is called with
    /// `stop` or `start`.
    #[arg(long, value_parser = existing_path)]
    pub api_switch: Option<PathBuf>,
    /// Namespace for the short-lived privileged pod that kill-container and kill-agent need on an external cluster.
    #[arg(long, default_value = "kube-system")]
    pub shell_namespace: String,
    /// Do not ask for confirmation on a cluster that the scripts did not create. The database loses its primary repeatedly.
    #[arg(long)]
    pub yes: bool,
    /// Print the planned faults and the pods, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Keep the record of every write, and the containers' logs at the end.
    #[arg(long)]
    pub keep_logs: bool,
    /// Write the results to this JSON file.
    #[arg(long)]
    pub report: Option<PathBuf>,
    /// Seed for the pauses between faults. Default: random.
    #[arg(long)]
    pub seed: Option<u64>,
}

fn existing_path(text: &str) -> Result<PathBuf, String> {
    std::fs::canonicalize(text).map_err(|error| format!("cannot find '{text}': {error}"))
}

/// Accepts one second to one hour.
fn parse_seconds(text: &str) -> Result<Duration, String> {
    match text.parse::<u64>() {
        Ok(seconds @ 1..=3600) => Ok(Duration::from_secs(seconds)),
        _ => Err(format!("'{text}' is no number of seconds from 1 to 3600")),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    #[derive(clap::Parser)]
    struct Cli {
        #[command(flatten)]
        options: Options,
    }

    #[test]
    fn outage_out_of_range_is_refused() {
        for text in ["0", "3601", "ten"] {
            let error = Cli::try_parse_from(["x", "--outage", text]).err().expect("refused").to_string();
            assert!(error.contains("is no number of seconds from 1 to 3600"), "{error}");
        }
    }

    #[test]
    fn faults_flag_accepts_all_and_lists_valid_names_on_error() {
        let options = Cli::parse_from(["x", "--faults", "all"]).options;
        assert_eq!(options.faults.0, Fault::ALL);
        let error = Cli::try_parse_from(["x", "--faults", "kill-server,meteor"]).err().expect("refused").to_string();
        assert!(error.contains("unknown fault 'meteor'") && error.contains("rolling-update"), "{error}");
    }
}
