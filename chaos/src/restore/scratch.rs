//! A server that a backup is restored to and that is asked for its rows: a cluster of one, beside the one that is backed up.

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

/// Ports of a member that the cluster does not have.
const PORTS: u64 = 50;
/// For a server to serve upon restored data.
const SERVES: Duration = Duration::from_secs(90);
const QUERY: Duration = Duration::from_secs(30);
const AGAIN: Duration = Duration::from_millis(100);
/// For its end in order; then it is killed.
const ENDS: Duration = Duration::from_secs(60);

/// Where to, and how it is asked.
pub(super) struct Scratch<'a> {
    cluster: &'a Cluster,
    dir: PathBuf,
    targets: Targets,
}

/// `regent run`; ends with this.
struct Running(Child);

/// What the agent's program says with these settings, and whether it succeeds.
pub(super) async fn regent(cluster: &Cluster, settings: &Path, args: &[&str]) -> Result<(bool, String)> {
    let mut command = cluster.regent_command()?;
    command.args(args).arg("--config").arg(settings).stdin(Stdio::null());
    let output = tokio::task::spawn_blocking(move || command.output()).await.context("wait for regent")??;
    Ok((output.status.success(), String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()))
}

// === impl Scratch ===

impl<'a> Scratch<'a> {
    /// Writes the settings of a member of its own, by those of the first one.
    pub(super) fn new(cluster: &'a Cluster, targets: &Targets) -> Result<Self> {
        let first = cluster.databases().next().context("a member")?;
        let dir = cluster.base().join("scratch");
        let like = cluster.data_dir(first.id)?;
        let like = fs::metadata(like.parent().context("the volume")?)?;
        for (name, owned) in [("", false), ("agent", false), ("db", true), ("run", true)] {
            fs::create_dir(dir.join(name)).with_context(|| format!("make {}", dir.join(name).display()))?;
            if owned {
                chown(dir.join(name), Some(like.uid()), Some(like.gid()))?;
            }
        }
        let mut settings: Value = serde_json::from_slice(&fs::read(cluster.settings_file(first.id)?)?)?;
        let moved = |port: &Value| json!(port.as_u64().unwrap_or_default() + PORTS);
        for name in ["peer", "api", "read_write", "read_only"] {
            settings["listen"][name] = moved(&settings["listen"][name]);
        }
        for name in ["port", "admin_port"] {
            settings["database"][name] = moved(&settings["database"][name]);
        }
        settings["directory"] = json!(dir.join("agent"));
        settings["database"]["data_dir"] = json!(dir.join("db/data"));
        settings["database"]["run_dir"] = json!(dir.join("run"));
        settings["supervisor"]["socket"] = json!(dir.join("supervisor.sock"));
        let address = |port: &Value| format!("{}:{port}", first.host);
        let (peer, api) = (address(&settings["listen"]["peer"]), address(&settings["listen"]["api"]));
        let (database, router) = (address(&settings["database"]["port"]), address(&settings["listen"]["read_write"]));
        settings["members"] = json!([{ "id": first.id, "name": first.name, "peer": peer, "api": api, "database": database }]);
        // What it writes is no part of the history that is restored from.
        settings.as_object_mut().and_then(|settings| settings.remove("backup"));
        fs::write(dir.join("regent.yaml"), serde_json::to_vec_pretty(&settings)?)?;
        let read = |text: &str| text.parse::<SocketAddr>().context("an address");
        let target = Target { member: first.id.0, router: read(&router)?, database: read(&database)? };
        Ok(Self { cluster, dir, targets: Targets { members: vec![target], ..targets.clone() } })
    }

    /// Restores in the place of whatever was restored before. What it said; the error is what a person would see.
    pub(super) async fn restore(&self, args: &[&str]) -> Result<String> {
        for name in ["agent", "db"] {
            for entry in fs::read_dir(self.dir.join(name))? {
                let path = entry?.path();
                if path.is_dir() { fs::remove_dir_all(&path) } else { fs::remove_file(&path) }?;
            }
        }
        let args = [&["restore"], args].concat();
        let (good, said) = regent(self.cluster, &self.dir.join("regent.yaml"), &args).await?;
        ensure!(good, "{said}");
        Ok(said)
    }

    /// What was restored, while nothing runs on it.
    pub(super) fn data(&self) -> PathBuf {
        self.dir.join("db/data")
    }

    /// The ids in the writers' table, from a cluster that was founded upon what was restored.
    pub(super) async fn rows(&self) -> Result<BTreeSet<u64>> {
        let log = fs::File::create(self.cluster.base().join("logs/scratch.log"))?;
        let mut command = self.cluster.regent_command()?;
        command.args(["run", "--config"]).arg(self.dir.join("regent.yaml")).stdin(Stdio::null());
        let running = Running(command.stdout(log.try_clone()?).stderr(log).spawn().context("start regent run")?);
        let (until, target) = (Instant::now() + SERVES, &self.targets.members[0]);
        let rows = loop {
            let asked = async {
                let mut session = Session::open(&self.targets, target.router, QUERY).await?;
                session.numbers(&format!("SELECT id FROM {TABLE}"), QUERY).await
            };
            match asked.await {
                Ok(rows) => break rows,
                Err(error) if Instant::now() > until => bail!(Timeout(format!("the restored database does not serve: {error}"))),
                Err(_) => sleep(AGAIN).await,
            }
        };
        tokio::task::spawn_blocking(move || drop(running)).await.context("end the restored database")?;
        Ok(rows.into_iter().collect())
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        if let Some(pid) = i32::try_from(self.0.id()).ok().and_then(Pid::from_raw) {
            let _gone = kill_process(pid, Signal::TERM);
        }
        let until = Instant::now() + ENDS;
        while matches!(self.0.try_wait(), Ok(None)) {
            if Instant::now() > until {
                let _killed = self.0.kill();
            }
            std::thread::sleep(AGAIN);
        }
    }
}
