//! `kubectl`, with a deadline for each call.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tokio::time::timeout;

const CALL_TIMEOUT: Duration = Duration::from_secs(20);

/// Runs `kubectl` in one namespace of the cluster in KUBECONFIG.
#[derive(Clone, Debug)]
pub(super) struct Kubectl {
    namespace: String,
    kubeconfig: PathBuf,
}

impl Kubectl {
    pub(super) fn new(namespace: &str) -> Result<Self> {
        let kubeconfig = std::env::var_os("KUBECONFIG")
            .context("KUBECONFIG is not set: run chaos/kube/up.sh and export the value that it prints")?;
        Ok(Self { namespace: namespace.to_owned(), kubeconfig: kubeconfig.into() })
    }

    pub(super) fn in_namespace(&self, namespace: &str) -> Self {
        Self { namespace: namespace.to_owned(), kubeconfig: self.kubeconfig.clone() }
    }

    pub(super) fn namespace(&self) -> &str {
        &self.namespace
    }

    /// The cluster's name, if `chaos/kube/up.sh` created it.
    pub(super) fn local_cluster(&self) -> Option<&str> {
        let dir = self.kubeconfig.parent()?;
        dir.join("settings").exists().then(|| dir.file_name()?.to_str())?
    }

    /// Returns the standard output. On failure, the error contains the standard error.
    pub(super) async fn run(&self, args: &[&str]) -> Result<String> {
        let mut command = Command::new("kubectl");
        command.args(["--request-timeout=15s", "--namespace", &self.namespace]).args(args);
        run(command, CALL_TIMEOUT).await
    }

    /// Runs a slow command, without kubectl's request timeout.
    pub(super) async fn run_long(&self, args: &[&str], deadline: Duration) -> Result<String> {
        let mut command = Command::new("kubectl");
        command.args(["--namespace", &self.namespace]).args(args);
        run(command, deadline).await
    }

    /// Gets an object or a list as JSON.
    pub(super) async fn get(&self, args: &[&str]) -> Result<Value> {
        let text = self.run(&[&["get", "-o", "json"], args].concat()).await?;
        serde_json::from_str(&text).with_context(|| format!("read what `kubectl get {}` printed", args.join(" ")))
    }
}

/// Runs a command to completion. On failure, the error contains the standard error.
pub(super) async fn run(mut command: Command, deadline: Duration) -> Result<String> {
    let line = format!("{command:?}");
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn();
    let child = child.with_context(|| format!("run {line}"))?;
    let pid = rustix::process::Pid::from_child(&child);
    let output = timeout(deadline, tokio::task::spawn_blocking(|| child.wait_with_output())).await;
    // A script that ran on could switch a node during a later round.
    let output = output.inspect_err(|_| _ = rustix::process::kill_process(pid, rustix::process::Signal::KILL));
    let output = output.with_context(|| format!("{line} did not end within {deadline:?}"))?;
    let output = output.context("wait for a program")?.with_context(|| format!("run {line}"))?;
    if !output.status.success() {
        bail!("{line} failed ({}): {}", output.status, String::from_utf8_lossy(&output.stderr).trim());
    }
    String::from_utf8(output.stdout).with_context(|| format!("read what {line} printed"))
}
