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
/// `kubectl` may have to log in first, by a program of its own.
const KUBECTL: Duration = Duration::from_secs(30);
/// What `kubectl port-forward` says when it listens.
const LISTENS: &str = "Forwarding from ";
/// Label of the pods of a cluster.
const CLUSTER: &str = "regent.dev/cluster";
/// Of an error at most so much is shown.
const WORDS: u64 = 2000;

/// The pods of one cluster.
pub(crate) struct Tunnels {
    options: Vec<String>,
    /// The cluster's name.
    pub(crate) cluster: String,
    /// Pods that run.
    pub(crate) pods: Vec<String>,
    open: Mutex<BTreeMap<String, Tunnel>>,
    tokens: OnceCell<Vec<String>>,
}

/// One that is open.
struct Tunnel {
    child: Child,
    /// `127.0.0.1:PORT`.
    address: String,
}

// === impl Tunnels ===

impl Tunnels {
    /// Finds the cluster and its pods.
    pub(crate) fn find(place: &KubeTarget) -> Result<Arc<Self>, Failure> {
        let selector = match &place.database {
            Some(name) if is_name(name) => format!("{CLUSTER}={name}"),
            Some(name) => return Err(Failure::Usage(format!("'{name}' is not a valid database name"))),
            None => CLUSTER.to_owned(),
        };
        let found = json(&place.options, &["get", "pods", "-l", &selector])?;
        let pods: Vec<&Value> = found["items"].as_array().into_iter().flatten().collect();
        let cluster_of = |pod: &&Value| pod["metadata"]["labels"][CLUSTER].as_str().map(str::to_owned);
        let mut clusters: Vec<String> = pods.iter().filter_map(cluster_of).collect();
        clusters.sort();
        clusters.dedup();
        let cluster = match (&clusters[..], &place.database) {
            ([one], _) => one.clone(),
            ([], Some(name)) => {
                return Err(Failure::Unreachable(format!(
                    "{name} has no pods here: is it in another namespace (-n), or sleeping?"
                )));
            }
            ([], None) => return Err(Failure::Unreachable("no database has pods here: name its namespace with -n".to_owned())),
            (several, _) => return Err(Failure::Usage(format!("specify a database: {}", several.join(", ")))),
        };
        let runs = |pod: &&&Value| pod["status"]["phase"] == "Running" && pod["metadata"]["deletionTimestamp"].is_null();
        let mut names: Vec<String> =
            pods.iter().filter(runs).filter_map(|pod| pod["metadata"]["name"].as_str().map(str::to_owned)).collect();
        names.sort();
        if names.is_empty() {
            return Err(Failure::Unreachable(format!("no pod of {cluster} is running: kubectl get pods -l {CLUSTER}={cluster}")));
        }
        let options = place.options.clone();
        Ok(Arc::new(Self { options, cluster, pods: names, open: Mutex::default(), tokens: OnceCell::new() }))
    }

    /// Where the member of this pod answers now.
    pub(crate) async fn to(&self, pod: &str) -> Result<String, String> {
        let mut open = self.open.lock().await;
        if let Some(tunnel) = open.get_mut(pod) {
            if matches!(tunnel.child.try_wait(), Ok(None)) {
                return Ok(tunnel.address.clone());
            }
            // The pod was made anew.
            open.remove(pod);
        }
        let tunnel = Tunnel::open(&self.options, pod).await?;
        let address = tunnel.address.clone();
        open.insert(pod.to_owned(), tunnel);
        Ok(address)
    }

    /// Whether an object of kind `Database` has made the cluster.
    pub(crate) async fn is_database(&self) -> bool {
        let (options, name) = (self.options.clone(), self.cluster.clone());
        let found = tokio::task::spawn_blocking(move || json(&options, &["get", "databases.regent.dev", &name]));
        found.await.is_ok_and(|found| found.is_ok())
    }

    /// What allows changes. Only who asks for one needs the right to read it.
    pub(crate) async fn tokens(&self) -> Result<&[String], Failure> {
        let read = async {
            let (options, name) = (self.options.clone(), format!("{}-regent", self.cluster));
            let secret = tokio::task::spawn_blocking(move || json(&options, &["get", "secret", &name]));
            let secret = secret.await.map_err(|error| Failure::Usage(error.to_string()))??;
            let text = Secret::of(secret)?.get("token")?;
            Ok::<_, Failure>(text.lines().map(|line| line.trim().to_owned()).filter(|line| !line.is_empty()).collect())
        };
        self.tokens.get_or_try_init(|| read).await.map(Vec::as_slice)
    }
}

/// As names of Kubernetes are; nothing else gets into a selector.
fn is_name(text: &str) -> bool {
    let good = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || c == '-';
    !text.is_empty() && text.len() <= 63 && text.chars().all(good) && !text.starts_with('-')
}

fn kubectl(options: &[String], words: &[&str]) -> Command {
    let mut command = Command::new("kubectl");
    command.args(words).args(options).stdin(Stdio::null());
    command
}

fn json(options: &[String], words: &[&str]) -> Result<Value, Failure> {
    let limit = format!("--request-timeout={}s", KUBECTL.as_secs());
    let output = kubectl(options, words).args(["-o", "json", &limit]).output();
    let output = output.map_err(|error| Failure::Usage(format!("kubectl cannot be run: {error}")))?;
    if !output.status.success() {
        let said = String::from_utf8_lossy(&output.stderr).trim().to_owned();
        let denied = said.contains("Forbidden") || said.contains("Unauthorized");
        return Err(if denied { Failure::Denied(said) } else { Failure::Unreachable(said) });
    }
    serde_json::from_slice(&output.stdout)
        .map_err(|error| Failure::Unreachable(format!("cannot read the output of kubectl: {error}")))
}

// === impl Tunnel ===

impl Tunnel {
    async fn open(options: &[String], pod: &str) -> Result<Self, String> {
        let (target, port) = (format!("pod/{pod}"), format!(":{API_PORT}"));
        let mut command = kubectl(options, &["port-forward", &target, &port, "--address=127.0.0.1"]);
        let mut child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .map_err(|error| format!("kubectl cannot be run: {error}"))?;
        let (tell, told) = oneshot::channel();
        if let Some(output) = child.stdout.take() {
            std::thread::spawn(move || {
                let mut lines = BufReader::new(output).lines().map_while(Result::ok);
                let _gone = tell.send(lines.next());
                // It says a line for each connection, and would stop at a full pipe.
                lines.for_each(drop);
            });
        }
        let mut tunnel = Self { child, address: String::new() };
        let line =
            timeout(KUBECTL, told).await.map_err(|_| format!("kubectl port-forward printed nothing within {KUBECTL:?}"))?;
        let address = line.ok().flatten().and_then(|line| Some(line.strip_prefix(LISTENS)?.split(' ').next()?.to_owned()));
        match address {
            Some(address) => tunnel.address = address,
            None => return Err(tunnel.last_words()),
        }
        // Without a reader it would stop at a full pipe, too.
        if let Some(mut words) = tunnel.child.stderr.take() {
            std::thread::spawn(move || std::io::copy(&mut words, &mut std::io::sink()));
        }
        Ok(tunnel)
    }

    /// Why it does not listen.
    fn last_words(mut self) -> String {
        let _ended = self.child.kill();
        let mut said = String::new();
        if let Some(words) = self.child.stderr.take() {
            let _cut = words.take(WORDS).read_to_string(&mut said);
        }
        format!("kubectl port-forward: {}", said.trim())
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _gone = self.child.kill();
        let _status = self.child.wait();
    }
}
