//! A temporary single-member cluster beside the source cluster. Backups are restored into it to read their rows.

use std::collections::BTreeSet;
use std::fs;
use std::net::SocketAddr;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::cluster::Cluster;
use crate::verdict::Timeout;
use crate::workload::{Session, TABLE, Target, Targets};

/// Added to the first member's ports to get unused ones.
const PORT_OFFSET: u64 = 50;
const START_TIMEOUT: Duration = Duration::from_secs(90);
const QUERY_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Time for a graceful shutdown, after which the process is killed.
const STOP_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) struct ScratchCluster<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
    targets: Targets,
}

/// A `regent run` process, stopped on drop.
struct RegentProcess(Child);

/// Runs `regent` with this configuration file. Returns whether it succeeded, and its output.
pub(super) async fn run_regent(cluster: &Cluster, config_file: &Path, args: &[&str]) -> Result<(bool, String)> {
    let mut command = cluster.regent_command()?;
    command.args(args).arg("--config").arg(config_file).stdin(Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output()).await.context("wait for regent")??;
    Ok((output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()))
}

impl<'a> ScratchCluster<'a> {
    /// Writes the configuration of a standalone member, derived from that of the cluster's first member.
    pub(super) fn new(cluster: &'a Cluster, targets: &Targets) -> Result<Self> {
        let first = cluster.database_members().next().context("a member")?;
        let dir = cluster.base_dir().join("scratch");
        let template = cluster.data_dir(first.id)?;
        let template = fs::metadata(template.parent().context("the volume")?)?;
        for (name, server_owned) in [("", false), ("agent", false), ("db", true), ("run", true)] {
            fs::create_dir(dir.join(name)).with_context(|| format!("make {}", dir.join(name).display()))?;
            if server_owned {
                chown(dir.join(name), Some(template.uid()), Some(template.gid()))?;
            }
        }
        let mut settings: Value = serde_json::from_slice(&fs::read(cluster.config_file(first.id)?)?)?;
        let shifted = |port: &Value| json!(port.as_u64().unwrap_or_default() + PORT_OFFSET);
        for name in ["peer", "api", "read_write", "read_only"] {
            settings["listen"][name] = shifted(&settings["listen"][name]);
        }
        for name in ["port", "admin_port"] {
            settings["database"][name] = shifted(&settings["database"][name]);
        }
        settings["directory"] = json!(dir.join("agent"));
        settings["database"]["data_dir"] = json!(dir.join("db/data"));
        settings["database"]["run_dir"] = json!(dir.join("run"));
        settings["supervisor"]["socket"] = json!(dir.join("supervisor.sock"));
        let address = |port: &Value| format!("{}:{port}", first.host);
        let (peer, api) = (address(&settings["listen"]["peer"]), address(&settings["listen"]["api"]));
        let (database, router) = (address(&settings["database"]["port"]), address(&settings["listen"]["read_write"]));
        settings["members"] = json!([{ "id": first.id, "name": first.name, "peer": peer, "api": api, "database": database }]);
        // Disable backups, so that this cluster's writes do not enter the source cluster's backup history.
        settings.as_object_mut().and_then(|settings| settings.remove("backup"));
        fs::write(dir.join("regent.yaml"), serde_json::to_vec_pretty(&settings)?)?;
        let parse = |text: &str| text.parse::<SocketAddr>().context("an address");
        let target = Target { member: first.id.0, router: parse(&router)?, database: parse(&database)? };
        Ok(Self { cluster, dir, targets: Targets { members: vec![target], ..targets.clone() } })
    }

    /// Deletes the previously restored data, and runs `regent restore` with `args`. Returns the command's output, which is also
    /// the error message on failure.
    pub(super) async fn restore(&self, args: &[&str]) -> Result<String> {
        for name in ["agent", "db"] {
            for entry in fs::read_dir(self.dir.join(name))? {
                let path = entry?.path();
                if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) }?;
            }
        }
        let args = [&["restore"], args].concat();
        let (succeeded, output) = run_regent(self.cluster, &self.dir.join("regent.yaml"), &args).await?;
        ensure!(succeeded, "{output}");
        Ok(output)
    }

    /// The restored data directory, for use while no server runs on it.
    pub(super) fn data_dir(&self) -> PathBuf {
        self.dir.join("db/data")
    }

    /// Bootstraps a cluster from the restored data and returns the IDs in the writers' table.
    pub(super) async fn read_row_ids(&self) -> Result<BTreeSet<u64>> {
        let log = fs::File::create(self.cluster.base_dir().join("logs/scratch.log"))?;
        let mut command = self.cluster.regent_command()?;
        command.args(["run", "--config"]).arg(self.dir.join("regent.yaml")).stdin(Stdio::null());
        let process = RegentProcess(command.stdout(log.try_clone()?).stderr(log).spawn().context("start regent run")?);
        let (deadline, target) = (Instant::now() + START_TIMEOUT, &self.targets.members[0]);
        let rows = loop {
            let query = async {
                let mut session = Session::open(&self.targets, target.router, QUERY_TIMEOUT).await?;
                session.query_numbers(&format!("SELECT id FROM {TABLE}"), QUERY_TIMEOUT).await
            };
            match query.await {
                Ok(rows) => break rows,
                Err(error) if Instant::now() > deadline => {
                    bail!(Timeout(format!("the restored database does not serve: {error}")))
                }
                Err(_) => sleep(POLL_INTERVAL).await,
            }
        };
        tokio::task::spawn_blocking(move || drop(process)).await.context("end the restored database")?;
        Ok(rows.into_iter().collect())
    }
}

impl Drop for RegentProcess {
    fn drop(&mut self) {
        if let Some(pid) = i32::try_from(self.0.id()).ok().and_then(Pid::from_raw) {
            let _gone = kill_process(pid, Signal::TERM);
        }
        let deadline = Instant::now() + STOP_TIMEOUT;
        while matches!(self.0.try_wait(), Ok(None)) {
            if Instant::now() > deadline {
                let _killed = self.0.kill();
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}
