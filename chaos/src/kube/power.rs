//! Stops and starts what `kubectl` cannot: nodes and the API server.

use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use futures_util::future::join_all;
use tokio_util::task::TaskTracker;

use super::Options;
use super::kubectl::{Kubectl, run};

/// Time for a node to become Ready again. The API server needs less.
const SCRIPT_TIMEOUT: Duration = Duration::from_secs(310);

/// The scripts that control power. Each is called with `stop` or `start`, and is idempotent.
pub(super) struct PowerControl {
    nodes: Script,
    api: Script,
    /// Recycles released volumes on a local test cluster. Other clusters provision new volumes themselves.
    volumes: Script,
    /// Tracks running scripts, which continue even if the future that started them is cancelled. They must finish before the
    /// fault is reverted.
    running_scripts: TaskTracker,
}

/// A script's path, plus the cluster name if the script belongs to a local test cluster. `None` if there is no script.
struct Script(Option<(PathBuf, Option<String>)>);

impl PowerControl {
    pub(super) fn new(kubectl: &Kubectl, options: &Options) -> Self {
        let program = |custom: &Option<PathBuf>, script: &str| {
            let builtin = || kubectl.local_cluster().map(|name| (options.scripts.join(script), Some(name.to_owned())));
            Script(custom.clone().map(|program| (program, None)).or_else(builtin))
        };
        Self {
            nodes: program(&options.node_switch, "node.sh"),
            api: program(&options.api_switch, "apiserver.sh"),
            volumes: program(&None, "volumes.sh"),
            running_scripts: TaskTracker::new(),
        }
    }

    /// Cuts the power of all these nodes at once.
    pub(super) async fn power_off(&self, nodes: &[String]) -> Result<()> {
        self.switch_nodes("stop", nodes).await
    }

    /// Powers the nodes on, and waits until they are up.
    pub(super) async fn power_on(&self, nodes: &[String]) -> Result<()> {
        self.switch_nodes("start", nodes).await
    }

    /// Stops the API server.
    pub(super) async fn api_off(&self) -> Result<()> {
        self.run_script(&self.api, vec!["stop".into()]).await
    }

    /// Starts the API server, and waits until it replies.
    pub(super) async fn api_on(&self) -> Result<()> {
        self.run_script(&self.api, vec!["start".into()]).await
    }

    /// Empties unclaimed volumes and makes them available again.
    pub(super) async fn recycle_volumes(&self) -> Result<()> {
        if self.volumes.0.is_none() {
            return Ok(());
        }
        self.run_script(&self.volumes, vec!["reset".into()]).await
    }

    /// Waits for scripts that were still running when a signal cancelled their caller.
    pub(super) async fn wait_idle(&self) {
        self.running_scripts.close();
        self.running_scripts.wait().await;
    }

    /// Runs the node script with `verb` for all nodes in parallel. A failure on one node does not cancel the other calls.
    async fn switch_nodes(&self, verb: &str, nodes: &[String]) -> Result<()> {
        let calls = nodes.iter().map(|node| self.run_script(&self.nodes, vec![verb.to_owned(), node.clone()]));
        join_all(calls).await.into_iter().collect()
    }

    async fn run_script(&self, script: &Script, args: Vec<String>) -> Result<()> {
        let Script(Some((path, name))) = script else { bail!("there is no switch for `{}`", args.join(" ")) };
        let mut command = Command::new(path);
        command.args(args).envs(name.as_ref().map(|name| ("REGENT_KUBE_NAME", name)));
        self.running_scripts.spawn(run(command, SCRIPT_TIMEOUT)).await.context("wait for a switch")?.map(drop)
    }
}
