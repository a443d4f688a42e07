//! Runs `regent archive` for each member, as `regent run` does.

use std::fs::{self, OpenOptions};
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context as _, Result};
use regent_core::MemberId;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use crate::cluster::Cluster;

/// The backup repository's URL, options file and key file.
#[derive(Clone, Debug)]
pub(crate) struct Repository {
    pub(super) url: String,
    pub(super) options_file: Option<PathBuf>,
    pub(super) key_file: Option<PathBuf>,
}

/// The archiver processes. They are stopped on drop.
pub(crate) struct Archivers(Vec<(MemberId, Child)>);

impl Repository {
    /// Uses `url`, or else creates a repository in the cluster's directory.
    pub(crate) fn new(cluster: &Cluster, url: Option<&str>) -> Result<Self> {
        let url = match url {
            Some(url) => url.to_owned(),
            None => {
                let dir = cluster.base_dir().join("store");
                fs::create_dir(&dir).context("create the backup repository")?;
                format!("file://{}", dir.display())
            }
        };
        Ok(Self { url, options_file: None, key_file: None })
    }

    /// The arguments that select this repository in `regent restore`.
    pub(super) fn args(&self) -> Vec<String> {
        let files = [("--store-options", &self.options_file), ("--key", &self.key_file)];
        let files = files.into_iter().filter_map(|(name, file)| Some([name.to_owned(), file.as_ref()?.display().to_string()]));
        ["--store".to_owned(), self.url.clone()].into_iter().chain(files.flatten()).collect()
    }
}

impl Archivers {
    /// Adds the repository to each member's configuration, and starts its archiver.
    pub(crate) fn start(cluster: &Cluster, repo: &Repository, interval_s: u64) -> Result<Self> {
        let mut archivers = Self(Vec::new());
        for member in cluster.database_members() {
            let file = cluster.config_file(member.id)?;
            let mut settings: Value = serde_json::from_slice(&fs::read(&file)?)?;
            settings["backup"] = json!({
                "store": repo.url, "options_file": repo.options_file, "key_file": repo.key_file, "interval_s": interval_s,
            });
            fs::write(&file, serde_json::to_vec_pretty(&settings)?)?;
            archivers.0.push((member.id, spawn_archiver(cluster, member.id)?));
        }
        Ok(archivers)
    }

    /// Total CPU time of all archivers so far.
    pub(super) fn cpu_time(&self) -> Result<Duration> {
        let mut ticks = 0;
        for (_, child) in &self.0 {
            let stat = fs::read_to_string(format!("/proc/{}/stat", child.id())).context("an archiver has exited")?;
            // After the process name, the state is field 1, and user and system time are fields 12 and 13.
            let fields = stat.rsplit_once(')').map_or("", |(_, fields)| fields).split_whitespace();
            ticks += fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum::<u64>();
        }
        Ok(Duration::from_millis(ticks * 1000 / rustix::param::clock_ticks_per_second()))
    }

    /// Kills a member's archiver and starts a new one.
    pub(super) fn restart(&mut self, cluster: &Cluster, id: MemberId) -> Result<()> {
        for (_, child) in self.0.iter_mut().filter(|(member, _)| *member == id) {
            child.kill().context("kill regent archive")?;
            child.wait()?;
            *child = spawn_archiver(cluster, id)?;
        }
        Ok(())
    }
}

impl Drop for Archivers {
    fn drop(&mut self) {
        for (_, child) in &mut self.0 {
            if let Some(pid) = i32::try_from(child.id()).ok().and_then(Pid::from_raw) {
                let _may_have_exited = kill_process(pid, Signal::TERM);
            }
            let _reaped = child.wait();
        }
    }
}

fn spawn_archiver(cluster: &Cluster, id: MemberId) -> Result<Child> {
    let log = cluster.base_dir().join("logs").join(format!("{id}-archive.log"));
    let log = OpenOptions::new().create(true).append(true).open(log)?;
    let mut command = cluster.regent_command()?;
    command.args(["archive", "--config"]).arg(cluster.config_file(id)?).stdin(Stdio::null());
    command.stdout(log.try_clone()?).stderr(log).spawn().context("start regent archive")
}
