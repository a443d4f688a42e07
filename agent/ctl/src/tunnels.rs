//! Tunnels to pods: one `kubectl port-forward` per contacted member, until this program exits. Each ends at the pod's loopback
//! address, as if `regentctl` ran there.

use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use serde_json::Value;
use tokio::sync::{Mutex, OnceCell, oneshot};
use tokio::time::timeout;

use crate::failure::Failure;
use crate::plugin::KubeTarget;
use crate::secret::Secret;

/// Port of the agents' API in every pod.
pub(crate) const API_PORT: u16 = 8008;
/// How long to wait for `kubectl`. It allows time for a login through a credential plugin.
const KUBECTL_TIMEOUT: Duration = Duration::from_secs(30);
/// `kubectl port-forward` prints this once it listens.
const READY_PREFIX: &str = "Forwarding from ";
const CLUSTER_LABEL: &str = "regent.dev/cluster";
const ERROR_BYTES_MAX: u64 = 2000;

/// The pods of one cluster.
pub(crate) struct Tunnels {
    kubectl_options: Vec<String>,
    pub(crate) cluster: String,
    /// The running pods.
    pub(crate) pods: Vec<String>,
    open_tunnels: Mutex<BTreeMap<String, Tunnel>>,
    tokens: OnceCell<Vec<String>>,
}

struct Tunnel {
    child: Child,
    /// `127.0.0.1:PORT`.
    address: String,
}

impl Tunnels {
    /// Finds the cluster and its pods.
    pub(crate) fn find(target: &KubeTarget) -> Result<Arc<Self>, Failure> {
        let selector = match &target.database {
            Some(name) if is_valid_name(name) => format!("{CLUSTER_LABEL}={name}"),
            Some(name) => return Err(Failure::Usage(format!("'{name}' is not a valid database name"))),
            None => CLUSTER_LABEL.to_owned(),
        };
        let found = kubectl_json(&target.options, &["get", "pods", "-l", &selector])?;
        let pods: Vec<&Value> = found["items"].as_array().into_iter().flatten().collect();
        let cluster_of = |pod: &&Value| pod["metadata"]["labels"][CLUSTER_LABEL].as_str().map(str::to_owned);
        let mut clusters: Vec<String> = pods.iter().filter_map(cluster_of).collect();
        clusters.sort();
        clusters.dedup();
        let cluster = match (&clusters[..], &target.database) {
            ([one], _) => one.clone(),
            ([], Some(name)) => {
                return Err(Failure::Unreachable(format!(
                    "{name} has no pods here: is it in another namespace (-n), or sleeping?"
                )));
            }
            ([], None) => return Err(Failure::Unreachable("no database has pods here: name its namespace with -n".to_owned())),
            (several, _) => return Err(Failure::Usage(format!("specify a database: {}", several.join(", ")))),
        };
        let is_running = |pod: &&&Value| pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null();
        let mut names: Vec<String> =
            pods.iter().filter(is_running).filter_map(|pod| pod["metadata"]["name"].as_str().map(str::to_owned)).collect();
        names.sort();
        if names.is_empty() {
            return Err(Failure::Unreachable(format!(
                "no pod of {cluster} is running: kubectl get pods -l {CLUSTER_LABEL}={cluster}"
            )));
        }
        let options = target.options.clone();
        Ok(Arc::new(Self {
            kubectl_options: options,
            cluster,
            pods: names,
            open_tunnels: Mutex::default(),
            tokens: OnceCell::new(),
        }))
    }

    /// The local address that is forwarded to `pod`. Opens the tunnel if needed.
    pub(crate) async fn local_address(&self, pod: &str) -> Result<String, String> {
        let mut open = self.open_tunnels.lock().await;
        if let Some(tunnel) = open.get_mut(pod) {
            if matches!(tunnel.child.try_wait(), Ok(None)) {
                return Ok(tunnel.address.clone());
            }
            // `kubectl` exited because the pod was recreated, so open a new tunnel.
            open.remove(pod);
        }
        let tunnel = Tunnel::open(&self.kubectl_options, pod).await?;
        let address = tunnel.address.clone();
        open.insert(pod.to_owned(), tunnel);
        Ok(address)
    }

    /// Whether a `Database` resource manages the cluster.
    pub(crate) async fn has_database_resource(&self) -> bool {
        let (options, name) = (self.kubectl_options.clone(), self.cluster.clone());
        let found = tokio::task::spawn_blocking(move || kubectl_json(&options, &["get", "databases.regent.dev", &name]));
        found.await.is_ok_and(|found| found.is_ok())
    }

    /// The API tokens from the cluster's Secret. They are read on demand, so a status read works without access to it.
    pub(crate) async fn tokens(&self) -> Result<&[String], Failure> {
        let read = async { self.secret_value("token").await.map(|text| crate::connection::parse_tokens(&text)) };
        self.tokens.get_or_try_init(|| read).await.map(Vec::as_slice)
    }

    pub(crate) async fn secret_value(&self, key: &str) -> Result<String, Failure> {
        let (options, name) = (self.kubectl_options.clone(), format!("{}-regent", self.cluster));
        let secret = tokio::task::spawn_blocking(move || kubectl_json(&options, &["get", "secret", &name]));
        Secret::from_json(secret.await.map_err(|error| Failure::Usage(error.to_string()))??)?.get(key)
    }
}

/// Only a valid Kubernetes name may go into a label selector.
fn is_valid_name(text: &str) -> bool {
    let is_allowed = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    !text.is_empty() && text.len() <= 63 && text.chars().all(is_allowed) && !text.starts_with('-')
}

fn kubectl(options: &[String], args: &[&str]) -> Command {
    let mut command = Command::new("kubectl");
    command.args(args).args(options).stdin(Stdio::null());
    command
}

fn kubectl_json(options: &[String], args: &[&str]) -> Result<Value, Failure> {
    let timeout_flag = format!("--request-timeout={}s", KUBECTL_TIMEOUT.as_secs());
    let output = kubectl(options, args).args(["-o", "json", &timeout_flag]).output();
    let output = output.map_err(|error| Failure::Usage(format!("kubectl cannot be run: {error}")))?;
    if !output.status.success() {
        let stderr = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        let denied = stderr.contains("Forbidden") || stderr.contains("Unauthorized");
        return Err(if denied { Failure::Denied(stderr) } else { Failure::Unreachable(stderr) });
    }
    serde_json::from_slice(&output.stdout)
        .map_err(|error| Failure::Unreachable(format!("cannot read the output of kubectl: {error}")))
}

impl Tunnel {
    async fn open(options: &[String], pod: &str) -> Result<Self, String> {
        let (target, port) = (format!("pod/{pod}"), format!(":{API_PORT}"));
        let mut command = kubectl(options, &["port-forward", &target, &port, "--address=127.0.0.1"]);
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| format!("kubectl cannot be run: {error}"))?;
        let (sender, first_line) = oneshot::channel();
        if let Some(output) = child.stdout.take() {
            std::thread::spawn(move || {
                let mut lines = BufReader::new(output).lines().map_while(Result::ok);
                let _receiver_gone = sender.send(lines.next());
                // Drain stdout: `kubectl` prints a line per connection, and would block on a full pipe.
                lines.for_each(drop);
            });
        }
        let mut tunnel = Self { child, address: String::new() };
        let line = timeout(KUBECTL_TIMEOUT, first_line)
            .await
            .map_err(|_| format!("kubectl port-forward printed nothing within {KUBECTL_TIMEOUT:?}"))?;
        let address = line.ok().flatten().and_then(|line| Some(line.strip_prefix(READY_PREFIX)?.split(' ').next()?.to_owned()));
        match address {
            Some(address) => tunnel.address = address,
            None => return Err(tunnel.into_error()),
        }
        // Drain stderr too, so that `kubectl` does not block on a full pipe.
        if let Some(mut stderr) = tunnel.child.stderr.take() {
            std::thread::spawn(move || std::io::copy(&mut stderr, &mut std::io::sink()));
        }
        Ok(tunnel)
    }

    /// Kills `kubectl`, and returns its error output.
    fn into_error(mut self) -> String {
        let _best_effort = self.child.kill();
        let mut output = String::new();
        if let Some(stderr) = self.child.stderr.take() {
            let _partial_read = stderr.take(ERROR_BYTES_MAX).read_to_string(&mut output);
        }
        format!("kubectl port-forward: {}", output.trim())
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        // The process may have exited already.
        let _best_effort = self.child.kill();
        let _status = self.child.wait();
    }
}
