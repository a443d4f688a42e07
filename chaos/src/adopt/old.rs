//! The old server: made and run as its manual says, with the programs of its own package and settings in several files.

use std::fs::{self, File};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use regent_core::EngineKind;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::snapshot::{Snapshot, Way};
use super::{FIRST, family, postgres};
use crate::cluster::{Cluster, Source};
use crate::ensure_in_time;

/// Until it answers, or has ended.
const STARTS: Duration = Duration::from_secs(60);
/// The servers' user.
const USER: Option<u32> = Some(999);

/// An ordinary server that belongs to nobody.
pub(super) struct OldServer<'a> {
    pub(super) cluster: &'a Cluster,
    /// Its settings, sockets and log.
    pub(super) etc: PathBuf,
    data: String,
    port: u16,
    /// Whose programs it runs.
    source: Source,
    child: Option<Child>,
}

// === impl OldServer ===

impl<'a> OldServer<'a> {
    /// Makes its data directory, on the volume of the first member.
    pub(super) fn make(cluster: &'a Cluster) -> Result<Self> {
        // Clients go on with the same address: that of the member's router.
        let data = cluster.data_dir(FIRST)?.with_file_name("old");
        let old = Self::make_at(cluster, &data, cluster.member(FIRST)?.ports.read_write)?;
        old.prepare_members()?;
        Ok(old)
    }

    /// The same for a server that stays where it is.
    pub(super) fn make_at(cluster: &'a Cluster, data: &Path, port: u16) -> Result<Self> {
        Self::make_named(cluster, "old", data, port)
    }

    /// The same for another one; `name` is that of its settings' directory.
    pub(super) fn make_named(cluster: &'a Cluster, name: &str, data: &Path, port: u16) -> Result<Self> {
        Self::make_of(cluster, cluster.source(), name, data, port)
    }

    /// The same for one whose version may be another than the members'.
    pub(super) fn make_of(cluster: &'a Cluster, source: &Source, name: &str, data: &Path, port: u16) -> Result<Self> {
        let etc = cluster.base().join(name);
        let data = data.display().to_string();
        for dir in [etc.clone(), etc.join("conf.d"), data.clone().into()] {
            fs::create_dir(&dir).with_context(|| format!("make {}", dir.display()))?;
            chown(&dir, USER, USER)?;
        }
        let old = Self { cluster, etc, data, port, source: source.clone(), child: None };
        match cluster.engine() {
            EngineKind::Postgres => postgres::make(&old)?,
            _ => family::make(&old)?,
        }
        Ok(old)
    }

    pub(super) fn data(&self) -> &str {
        &self.data
    }

    pub(super) fn port(&self) -> Result<u16> {
        Ok(self.port)
    }

    /// All members take the server settings from one file, which the adoption writes.
    fn prepare_members(&self) -> Result<()> {
        for member in self.cluster.databases() {
            let path = self.cluster.settings_file(member.id)?;
            let mut settings: Value = serde_json::from_str(&fs::read_to_string(&path)?)?;
            settings["database"]["server_settings_file"] = json!(self.cluster.base().join("server-settings.yaml"));
            if self.cluster.engine() == EngineKind::Postgres {
                settings["database"]["client_rules_file"] = json!(self.cluster.base().join("client-rules.conf"));
            }
            fs::write(&path, serde_json::to_string_pretty(&settings)?)?;
        }
        Ok(())
    }

    /// Runs one of its package's tools to the end.
    pub(super) fn tool(&self, name: &str, args: &[String]) -> Result<()> {
        let output = self.cluster.tool_command_of(&self.source, name)?.args(args).stdin(Stdio::null()).output()?;
        let said = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).join("\n");
        ensure!(output.status.success(), "{name}: {said}");
        Ok(())
    }

    pub(super) async fn start(&mut self) -> Result<()> {
        let (program, args) = match self.cluster.engine() {
            EngineKind::Postgres => postgres::command(self),
            engine => family::command(self, engine),
        };
        let log = File::options().create(true).append(true).open(self.cluster.base().join("logs/old-server.log"))?;
        let mut command: Command = self.cluster.tool_command_of(&self.source, program)?;
        command.args(args).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.child = Some(command.spawn().context("start the old server")?);
        let way = match self.cluster.engine() {
            EngineKind::Postgres => Way::postgres(self.port()?, "postgres"),
            _ => self.way()?,
        };
        let until = Instant::now() + STARTS;
        while way.texts("SELECT 1").await.is_err() {
            ensure!(self.runs()?, "the old server has ended");
            ensure_in_time!(Instant::now() < until, "the old server does not answer");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Ends in order, if it runs.
    pub(super) async fn stop(&mut self) -> Result<()> {
        // PostgreSQL would wait for its clients to leave.
        let signal = if self.cluster.engine() == EngineKind::Postgres { Signal::INT } else { Signal::TERM };
        if let (true, Some(child)) = (self.runs()?, &self.child) {
            kill_process(Pid::from_child(child), signal).context("stop the old server")?;
        }
        let until = Instant::now() + STARTS;
        while self.runs()? {
            ensure_in_time!(Instant::now() < until, "the old server does not stop");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Ends at once, whatever it does.
    pub(super) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _ended = child.kill();
            let _reaped = child.wait();
        }
    }

    pub(super) fn runs(&mut self) -> Result<bool> {
        Ok(self.child.as_mut().map(Child::try_wait).transpose()?.is_some_and(|ended| ended.is_none()))
    }

    /// By the superuser of people.
    pub(super) fn way(&self) -> Result<Way> {
        Ok(match self.cluster.engine() {
            EngineKind::Postgres => Way::postgres(self.port()?, "shop"),
            _ => Way::family(&self.etc.join("server.sock")),
        })
    }

    pub(super) async fn fill(&self, rows: u32) -> Result<()> {
        match self.cluster.engine() {
            EngineKind::Postgres => postgres::fill(self, rows).await,
            engine => family::fill(self, engine, rows).await,
        }
    }

    pub(super) async fn snapshot(&self) -> Result<Snapshot> {
        Snapshot::take(self.cluster.engine(), &self.way()?).await
    }
}

impl Drop for OldServer<'_> {
    fn drop(&mut self) {
        self.kill();
    }
}

/// A file that the servers' user reads.
pub(super) fn write(path: &Path, text: impl AsRef<[u8]>) -> Result<()> {
    fs::write(path, text).with_context(|| format!("write {}", path.display()))?;
    chown(path, USER, USER)?;
    Ok(())
}
