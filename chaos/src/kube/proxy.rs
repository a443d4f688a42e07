//! Cheap access to the API server through `kubectl proxy`. Pods are polled constantly, and each `kubectl` call costs 0.1 s of CPU.

use std::fs::DirBuilder;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};
use serde_json::Value;
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::cluster::http_get_over;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// `kubectl proxy` prints this once it listens.
const READY_PREFIX: &str = "Starting to serve on ";
const SOCKET_NAME: &str = "kubectl";

/// A running `kubectl proxy`; ends when it is dropped.
pub(super) struct Proxy {
    child: Child,
    /// Contains the socket. Only the current user has access.
    dir: PathBuf,
}

impl Proxy {
    /// Starts the proxy on a Unix socket that only the current user can access, because any client of the proxy gets the
    /// permissions of the kubeconfig.
    pub(super) fn start() -> Result<Self> {
        let dir = std::env::temp_dir().join(format!("regent-kube-proxy-{}", std::process::id()));
        DirBuilder::new().mode(0o700).create(&dir).with_context(|| format!("create the folder {}", dir.display()))?;
        let mut command = Command::new("kubectl");
        command.arg("proxy").arg(format!("--unix-socket={}", dir.join(SOCKET_NAME).display()));
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut proxy = Self { child: child.context("start kubectl proxy")?, dir };
        let mut line = String::new();
        if let Some(output) = proxy.child.stdout.take() {
            BufReader::new(output).read_line(&mut line).context("read the output of kubectl proxy")?;
        }
        if !line.starts_with(READY_PREFIX) {
            bail!("kubectl proxy does not listen: '{}'", line.trim());
        }
        Ok(proxy)
    }

    /// Gets an object or a list as JSON.
    pub(super) async fn get(&self, path: &str) -> Result<Value> {
        let request =
            async { http_get_over(UnixStream::connect(self.dir.join(SOCKET_NAME)).await?, "localhost", path, None).await };
        let reply = timeout(REQUEST_TIMEOUT, request).await;
        let (status, body) = reply.with_context(|| format!("{path}: no answer within {REQUEST_TIMEOUT:?}"))??;
        if status != 200 {
            bail!("{path}: the API server answers {status}: {}", String::from_utf8_lossy(&body).trim());
        }
        serde_json::from_slice(&body).with_context(|| format!("read {path}"))
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // Ignore errors, because kubectl may have exited already.
        let _killed = self.child.kill();
        let _status = self.child.wait();
        if let Err(error) = std::fs::remove_dir_all(&self.dir) {
            eprintln!("{} could not be removed: {error}", self.dir.display());
        }
    }
}
