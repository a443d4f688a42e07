//! A way to the API server that costs little: `kubectl` itself takes a tenth of a second of a processor each time, and pods are
//! asked for all the time.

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

use crate::cluster::get_over;

/// Deadline of one request.
const REQUEST: Duration = Duration::from_secs(5);
/// What it says once it listens.
const LISTENS: &str = "Starting to serve on ";
/// Its socket, in its folder.
const SOCKET: &str = "kubectl";

/// A running `kubectl proxy`; ends when it is dropped.
pub(super) struct Proxy {
    child: Child,
    /// Nobody else may look into it.
    folder: PathBuf,
}

// === impl Proxy ===

impl Proxy {
    /// Starts it at a socket that only this user reaches: whoever does has the rights of the kubeconfig.
    pub(super) fn start() -> Result<Self> {
        let folder = std::env::temp_dir().join(format!("regent-kube-proxy-{}", std::process::id()));
        DirBuilder::new().mode(0o700).create(&folder).with_context(|| format!("make the folder {}", folder.display()))?;
        let mut command = Command::new("kubectl");
        command.arg("proxy").arg(format!("--unix-socket={}", folder.join(SOCKET).display()));
        let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::null()).spawn();
        let mut proxy = Self { child: child.context("start kubectl proxy")?, folder };
        let mut line = String::new();
        if let Some(output) = proxy.child.stdout.take() {
            BufReader::new(output).read_line(&mut line).context("read what kubectl proxy says")?;
        }
        if !line.starts_with(LISTENS) {
            bail!("kubectl proxy does not listen: '{}'", line.trim());
        }
        Ok(proxy)
    }

    /// One object or list.
    pub(super) async fn get(&self, path: &str) -> Result<Value> {
        let ask = async { get_over(UnixStream::connect(self.folder.join(SOCKET)).await?, "localhost", path, None).await };
        let answer = timeout(REQUEST, ask).await;
        let (status, body) = answer.with_context(|| format!("{path}: no answer within {REQUEST:?}"))??;
        if status != 200 {
            bail!("{path}: the API server answers {status}: {}", String::from_utf8_lossy(&body).trim());
        }
        serde_json::from_slice(&body).with_context(|| format!("read {path}"))
    }
}

impl Drop for Proxy {
    fn drop(&mut self) {
        // It may have ended by itself.
        let _gone = self.child.kill();
        let _status = self.child.wait();
        if let Err(error) = std::fs::remove_dir_all(&self.folder) {
            eprintln!("{} could not be removed: {error}", self.folder.display());
        }
    }
}
