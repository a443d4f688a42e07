//! The server to adopt or migrate. It is set up as its manual describes, with its own binaries and several configuration files.

use std::fs::{self, File};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use regent_core::EngineKind;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};

use super::snapshot::{Connector, Snapshot};
use super::{FIRST_MEMBER, mysql_family, postgres};
use crate::cluster::{Binaries, Cluster};
use crate::ensure_in_time;

/// Time for the server to start or stop.
const TIMEOUT: Duration = Duration::from_secs(60);
/// User and group ID of the database servers.
const SERVER_UID: Option<u32> = Some(999);

/// A standalone server that Regent does not manage.
pub(super) struct OldServer<'a> {
    pub(super) cluster: &'a Cluster,
    /// Directory of its configuration files, sockets and log.
    pub(super) config_dir: PathBuf,
    data_dir: String,
    port: u16,
    binaries: Binaries,
    child: Option<Child>,
}

impl<'a> OldServer<'a> {
    /// Initializes the data directory on the first member's volume.
    pub(super) fn create(cluster: &'a Cluster) -> Result<Self> {
        // Uses the port of the member's router, so that clients keep their address after the adoption.
        let data = cluster.data_dir(FIRST_MEMBER)?.with_file_name("old");
        let old = Self::create_at(cluster, &data, cluster.member(FIRST_MEMBER)?.ports.read_write)?;
        old.share_adopted_config_files()?;
        Ok(old)
    }

    /// Initializes a server with its own data directory and port.
    pub(super) fn create_at(cluster: &'a Cluster, data: &Path, port: u16) -> Result<Self> {
        Self::create_named(cluster, "old", data, port)
    }

    /// Initializes an additional server. `name` is the name of its configuration directory.
    pub(super) fn create_named(cluster: &'a Cluster, name: &str, data: &Path, port: u16) -> Result<Self> {
        Self::create_with_binaries(cluster, cluster.binaries(), name, data, port)
    }

    /// Initializes a server whose version may differ from the members'.
    pub(super) fn create_with_binaries(
        cluster: &'a Cluster,
        binaries: &Binaries,
        name: &str,
        data: &Path,
        port: u16,
    ) -> Result<Self> {
        let config_dir = cluster.base_dir().join(name);
        let data = data.display().to_string();
        for dir in [config_dir.clone(), config_dir.join("conf.d"), data.clone().into()] {
            fs::create_dir(&dir).with_context(|| format!("make {}", dir.display()))?;
            chown(&dir, SERVER_UID, SERVER_UID)?;
        }
        let old = Self { cluster, config_dir, data_dir: data, port, binaries: binaries.clone(), child: None };
        match cluster.engine() {
            EngineKind::Postgres => postgres::create(&old)?,
            _ => mysql_family::create(&old)?,
        }
        Ok(old)
    }

    pub(super) fn data_dir(&self) -> &str {
        &self.data_dir
    }

    pub(super) fn port(&self) -> u16 {
        self.port
    }

    /// Points all database members at the files that the adoption writes: the database parameters and, on PostgreSQL, the client
    /// authentication rules.
    fn share_adopted_config_files(&self) -> Result<()> {
        for member in self.cluster.database_members() {
            let path = self.cluster.config_file(member.id)?;
            let mut settings: Value = serde_json::from_str(&fs::read_to_string(&path)?)?;
            settings["database"]["server_settings_file"] = json!(self.cluster.base_dir().join("server-settings.yaml"));
            if self.cluster.engine() == EngineKind::Postgres {
                settings["database"]["client_rules_file"] = json!(self.cluster.base_dir().join("client-rules.conf"));
            }
            fs::write(&path, serde_json::to_string_pretty(&settings)?)?;
        }
        Ok(())
    }

    /// Runs a tool of the server's package and waits for it.
    pub(super) fn run_tool(&self, name: &str, args: &[String]) -> Result<()> {
        let output = self.cluster.tool_command_from(&self.binaries, name)?.args(args).stdin(Stdio::null()).output()?;
        let printed = [output.stdout, output.stderr].map(|text| String::from_utf8_lossy(&text).into_owned()).join("\n");
        ensure!(output.status.success(), "{name}: {printed}");
        Ok(())
    }

    pub(super) async fn start(&mut self) -> Result<()> {
        let (binary, args) = match self.cluster.engine() {
            EngineKind::Postgres => postgres::server_command(self),
            engine => mysql_family::server_command(self, engine),
        };
        let log = File::options().create(true).append(true).open(self.cluster.base_dir().join("logs/old-server.log"))?;
        let mut command: Command = self.cluster.tool_command_from(&self.binaries, binary)?;
        command.args(args).stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
        self.child = Some(command.spawn().context("start the old server")?);
        let db = match self.cluster.engine() {
            EngineKind::Postgres => Connector::postgres(self.port(), "postgres"),
            _ => self.admin(),
        };
        let deadline = Instant::now() + TIMEOUT;
        while db.query("SELECT 1").await.is_err() {
            ensure!(self.is_running()?, "the old server has exited");
            ensure_in_time!(Instant::now() < deadline, "the old server does not answer");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    /// Shuts the server down cleanly, if it is running.
    pub(super) async fn stop(&mut self) -> Result<()> {
        // Use SIGINT for PostgreSQL, because on SIGTERM it waits for its clients to disconnect.
        let signal = if self.cluster.engine() == EngineKind::Postgres { Signal::INT } else { Signal::TERM };
        if let (true, Some(child)) = (self.is_running()?, &self.child) {
            kill_process(Pid::from_child(child), signal).context("stop the old server")?;
        }
        let deadline = Instant::now() + TIMEOUT;
        while self.is_running()? {
            ensure_in_time!(Instant::now() < deadline, "the old server does not stop");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Ok(())
    }

    pub(super) fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _killed = child.kill();
            let _reaped = child.wait();
        }
    }

    pub(super) fn is_running(&mut self) -> Result<bool> {
        Ok(self.child.as_mut().map(Child::try_wait).transpose()?.is_some_and(|status| status.is_none()))
    }

    /// The connection options of the server's original superuser.
    pub(super) fn admin(&self) -> Connector {
        match self.cluster.engine() {
            EngineKind::Postgres => Connector::postgres(self.port(), "shop"),
            _ => Connector::mysql(&self.config_dir.join("server.sock")),
        }
    }

    pub(super) async fn populate(&self, rows: u32) -> Result<()> {
        match self.cluster.engine() {
            EngineKind::Postgres => postgres::populate(self, rows).await,
            engine => mysql_family::populate(self, engine, rows).await,
        }
    }

    pub(super) async fn snapshot(&self) -> Result<Snapshot> {
        Snapshot::take(self.cluster.engine(), &self.admin()).await
    }
}

impl Drop for OldServer<'_> {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Writes a file and makes the servers' user its owner.
pub(super) fn write_server_file(path: &Path, text: impl AsRef<[u8]>) -> Result<()> {
    fs::write(path, text).with_context(|| format!("write {}", path.display()))?;
    chown(path, SERVER_UID, SERVER_UID)?;
    Ok(())
}
