//! Chaos on a Kubernetes: a writer behind the primary's Service, and a primary that is lost in one way after the other.
//!
//! ```text
//!   writer ──► ClusterIP of <cluster>-primary ──► pod of the primary ✗ process, container, pod, node, API server …
//!                                                 pod of a replica ─► primary
//!   at the end: every acknowledged write in every member's database
//! ```

mod addresses;
mod apps;
mod arrivals;
mod consent;
mod controllers;
mod demo;
mod fault;
mod figures;
mod kubectl;
mod login;
mod made;
mod memory;
mod node_shell;
mod processes;
mod proxy;
mod round;
mod setting;
mod slice;
mod strike;
mod switch;
mod wish;

use std::path::PathBuf;
use std::time::Duration;

use regent_core::EngineKind;

pub(crate) use apps::Kubernetes;
pub use demo::run;
pub use fault::{Fault, Faults};

/// Options of chaos on a Kubernetes.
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
    /// Account that the writer logs in with; by default the application's of the pod template.
    #[arg(long)]
    pub user: Option<String>,
    /// File with its password.
    #[arg(long)]
    pub password_file: Option<PathBuf>,
    /// Its database, in which a table is made.
    #[arg(long)]
    pub database: Option<String>,
    /// What is done, separated by commas: kill-server, kill-container, kill-agent, upgrade-agent, delete-pod, force-delete,
    /// lose-volume, power-off, power-cut, drain, rolling-update, scale, api-down, api-down-kill, webhook-down; or all, or each second one:
    /// odd, even. With an object of kind Database of that name also change-settings, more-members, sleep.
    #[arg(long, default_value = "kill-server,delete-pod,force-delete,power-off")]
    pub faults: Faults,
    /// File with an object of kind Database: it is applied first, and its first write through the Service is waited for.
    #[arg(long)]
    pub apply: Option<PathBuf>,
    /// Kill one of Regent's controllers every few seconds, all the while.
    #[arg(long)]
    pub kill_controllers: bool,
    /// How often each of it. All faults come in turn, then all of them again.
    #[arg(long, default_value_t = 5)]
    pub rounds: u32,
    /// How long the API server stays away in api-down, seconds.
    #[arg(long, default_value = "20", value_parser = seconds)]
    pub outage: Duration,
    /// Namespace of Regent's controller, for webhook-down.
    #[arg(long, default_value = "regent-system")]
    pub system: String,
    /// The controller's Deployment, for webhook-down.
    #[arg(long, default_value = "regent")]
    pub controller: String,
    /// Another name of Regent's image, or its next version, for upgrade-agent. On a Kubernetes of our scripts it is regent:next.
    #[arg(long)]
    pub next_image: Option<String>,
    /// Folder of the scripts that made the Kubernetes: they switch its nodes and its API server off and on.
    #[arg(long, default_value = "chaos/kube")]
    pub scripts: PathBuf,
    /// Program that cuts the power of a node, for power-off and power-cut on another Kubernetes. It is called with `stop NODE`, and
    /// with `start NODE`, perhaps twice; it returns when that is done.
    #[arg(long, value_parser = program)]
    pub node_switch: Option<PathBuf>,
    /// Program that stops the API server, for api-down and api-down-kill on another Kubernetes: called with `stop` and `start`.
    #[arg(long, value_parser = program)]
    pub api_switch: Option<PathBuf>,
    /// Where a privileged pod may run for a moment, which kill-container and kill-agent need on another Kubernetes.
    #[arg(long, default_value = "kube-system")]
    pub shell_namespace: String,
    /// Do it on a Kubernetes that those scripts have not made, without asking. Databases in it lose their primary again and again.
    #[arg(long)]
    pub yes: bool,
    /// Say what would be done, to which pods, and change nothing.
    #[arg(long)]
    pub dry_run: bool,
    /// Keep the record of every write, and the containers' logs at the end.
    #[arg(long)]
    pub keep_logs: bool,
    /// Writes what was found to this file, as JSON.
    #[arg(long)]
    pub report: Option<PathBuf>,
    /// Seed of the pauses between the faults; drawn by default.
    #[arg(long)]
    pub seed: Option<u64>,
}

/// A file that is there.
fn program(text: &str) -> Result<PathBuf, String> {
    std::fs::canonicalize(text).map_err(|error| format!("'{text}' is no program: {error}"))
}

/// Seconds of at least one and at most an hour.
fn seconds(text: &str) -> Result<Duration, String> {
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
    struct Program {
        #[command(flatten)]
        options: Options,
    }

    #[test]
    fn an_outage_without_end_is_refused() {
        for text in ["0", "3601", "ten"] {
            let error = Program::try_parse_from(["x", "--outage", text]).err().expect("refused").to_string();
            assert!(error.contains("is no number of seconds from 1 to 3600"), "{error}");
        }
    }

    #[test]
    fn all_are_all_faults_and_an_unknown_one_is_refused_with_the_list() {
        let options = Program::parse_from(["x", "--faults", "all"]).options;
        assert_eq!(options.faults.0, Fault::ALL);
        let error = Program::try_parse_from(["x", "--faults", "kill-server,meteor"]).err().expect("refused").to_string();
        assert!(error.contains("unknown fault 'meteor'") && error.contains("rolling-update"), "{error}");
    }
}
