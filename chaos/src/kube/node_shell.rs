//! A shell on a remote node, for killing a pod's processes. `kubectl exec` in the target pod cannot kill them: a container's
//! first process ignores SIGKILL from inside, and Regent's image has no shell.

use std::time::Duration;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::Options;
use super::kubectl::Kubectl;
use super::processes::{Process, Victim};
use super::testbed::{Pod, Testbed};

/// The shell pod exits after this time, in case it is never deleted.
const LIFETIME_S: u64 = 600;
/// Time for the shell pod to start. It includes no image pull, because the image is already on the node.
const START_TIMEOUT: Duration = Duration::from_secs(60);

/// A privileged pod in a node's PID namespace.
pub(super) struct NodeShell {
    kubectl: Kubectl,
    name: String,
}

impl NodeShell {
    /// Starts on the node of `pod`. It uses the database's image, which has a shell and is already pulled.
    pub(super) async fn open(testbed: &Testbed, pod: &Pod, options: &Options) -> Result<Self> {
        let object = testbed.kubectl.get(&["pod", &pod.name]).await?;
        let containers = object.pointer("/spec/containers").and_then(Value::as_array).into_iter().flatten();
        let database = containers.into_iter().find(|one| one["name"] == testbed.container.as_str());
        let image = database.and_then(|one| one["image"].as_str()).context("find the database's image")?;
        let shell = Self {
            kubectl: testbed.kubectl.in_namespace(&options.shell_namespace),
            name: format!("regent-chaos-{:08x}", rand::random::<u32>()),
        };
        let secrets = &object["spec"]["imagePullSecrets"];
        if let Err(error) = shell.start(image, pod_spec(&shell.name, image, &pod.node, secrets)).await {
            let waiting = "jsonpath={.status.containerStatuses[*].state.waiting}";
            let status = shell.kubectl.run(&["get", "pod", &shell.name, "-o", waiting]).await.unwrap_or_default();
            shell.close().await.unwrap_or_else(|cleanup_error| eprintln!("{cleanup_error:#}"));
            let namespace = &options.shell_namespace;
            return Err(error.context(format!(
                "a privileged pod on {} in namespace {namespace} (--shell-namespace) is needed to kill a container or an agent {status}",
                pod.node
            )));
        }
        Ok(shell)
    }

    async fn start(&self, image: &str, spec: Value) -> Result<()> {
        let (image, spec) = (format!("--image={image}"), format!("--overrides={spec}"));
        self.kubectl.run(&["run", &self.name, &image, "--restart=Never", &spec]).await?;
        let (pod, deadline) = (format!("pod/{}", self.name), format!("--timeout={}s", START_TIMEOUT.as_secs()));
        self.kubectl.run_long(&["wait", &pod, "--for=condition=Ready", &deadline], START_TIMEOUT * 2).await.map(drop)
    }

    /// Sends SIGKILL to `victim` in the pod with this uid.
    pub(super) async fn kill(&self, victim: Victim, uid: &str) -> Result<()> {
        let all = parse_listing(&self.run(&process_list_script(uid)).await?);
        let pid = victim.find(&all).with_context(|| format!("find the process of {victim:?} in pod {uid} on its node"))?;
        self.run(&format!("kill -9 {pid}")).await.map(drop)
    }

    async fn run(&self, script: &str) -> Result<String> {
        self.kubectl.run(&["exec", &self.name, "--", "sh", "-c", script]).await
    }

    /// Deletes the pod.
    pub(super) async fn close(&self) -> Result<()> {
        let args = ["delete", "pod", &self.name, "--ignore-not-found", "--grace-period=1", "--wait=false"];
        self.kubectl.run(&args).await.map(drop)
    }
}

/// The shell pod's spec. It reuses the database pod's pull secrets, because the image may be private and the secrets may exist in
/// the shell's namespace too.
fn pod_spec(name: &str, image: &str, node: &str, pull_secrets: &Value) -> Value {
    json!({"spec": {
        "nodeName": node, "hostPID": true, "activeDeadlineSeconds": LIFETIME_S, "automountServiceAccountToken": false,
        "tolerations": [{"operator": "Exists"}], "imagePullSecrets": pull_secrets,
        "containers": [{
            "name": name, "image": image, "imagePullPolicy": "IfNotPresent", "command": ["sleep", LIFETIME_S.to_string()],
            "securityContext": {"privileged": true, "runAsUser": 0},
        }],
    }})
}

/// A script that prints two lines for each process of a pod: its `stat`, and its tab-separated arguments. Besides shell builtins
/// it uses only `tr`, one of the few tools in all database images. It also matches the pod's UID with underscores instead of
/// hyphens, because systemd spells cgroup names that way.
fn process_list_script(uid: &str) -> String {
    let systemd_uid = uid.replace('-', "_");
    format!(
        "ours() {{ while read -r line; do case $line in *pod{uid}*|*pod{systemd_uid}*) return 0;; esac; done; return 1; }}; \
         for entry in /proc/[0-9]*; do {{ ours <$entry/cgroup && read -r stat <$entry/stat && line=$(tr '\\0\\n' '\\t ' <$entry/cmdline) \
         && printf '%s\\n%s\\n' \"$stat\" \"$line\"; }} 2>/dev/null; done; true"
    )
}

fn parse_listing(listing: &str) -> Vec<Process> {
    let lines: Vec<&str> = listing.lines().collect();
    lines.chunks_exact(2).filter_map(|pair| Process::parse(pair[0], pair[1].split('\t'))).collect()
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn process_list_with_spaces_and_empty_lines_is_parsed() {
        let text = "31 (regent) S 30 31 9 0\n/regent-bin/regent\tsupervise\t--\tpostgres\t\n30 (a b) c) S 9 30\n\n";
        let all = parse_listing(text);
        assert_eq!(all.len(), 2);
        assert_eq!(Victim::Supervisor.find(&all), Some(31));
    }

    /// The test does not run in a pod, so it widens the script's cgroup pattern to match every process.
    #[test]
    fn process_list_script_runs_in_plain_sh() {
        let own_pid = std::process::id();
        let script = process_list_script("").replace("*pod*|*pod*", "*");
        let output = Command::new("sh").args(["-c", &script]).output().expect("run sh");
        let text = String::from_utf8_lossy(&output.stdout);
        assert!(output.status.success() && text.lines().any(|line| line.starts_with(&format!("{own_pid} ("))), "{text}");
        let none = Command::new("sh").args(["-c", &process_list_script("no-such-pod")]).output().expect("run sh");
        assert!(none.status.success() && none.stdout.is_empty());
    }
}
