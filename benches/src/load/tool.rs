//! The engines' own benchmarks: sysbench for MySQL and MariaDB, pgbench for PostgreSQL.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use regent_chaos::cluster::Binaries;
use regent_core::EngineKind;

use super::output::{self, Output};
use super::process::BenchProcess;
use super::sides::Side;

const FILL_TIMEOUT: Duration = Duration::from_secs(1800);
/// How far a run may exceed its configured duration.
const GRACE: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum WorkloadKind {
    /// `oltp_insert`; pgbench's `simple-update` (-N).
    Writes,
    /// `oltp_point_select`; pgbench's `select-only` (-S).
    Reads,
    /// `oltp_read_write`; pgbench's own transaction.
    Mixed,
}

/// The benchmark of one engine.
pub(super) struct Tool {
    rows: u32,
    /// The servers' root file system and pgbench's path inside it. `None` if the tool is sysbench.
    pgbench: Option<(PathBuf, String)>,
}

impl WorkloadKind {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Writes => "writes",
            Self::Reads => "reads",
            Self::Mixed => "mixed",
        }
    }
}

impl Tool {
    /// Finds the required binaries. The error explains how to install a missing one.
    pub(super) fn find(engine: EngineKind, rows: Option<u32>) -> Result<Self> {
        let needed: &[&str] = if engine == EngineKind::Postgres { &["haproxy"] } else { &["haproxy", "sysbench"] };
        for program in needed {
            let status = Command::new(program).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
            ensure!(status.is_ok(), "no `{program}` on PATH: `make load` installs it, and so does `apt-get install {program}`");
        }
        if engine != EngineKind::Postgres {
            return Ok(Self { rows: rows.unwrap_or(100_000), pgbench: None });
        }
        let Binaries::Rootfs(root) = Binaries::for_this_machine(engine)? else {
            bail!("servers run in the engine's root file system, which needs root");
        };
        let program = crate::baseline::postgres_tool(&root, "pgbench")?;
        ensure!(root.join(program.trim_start_matches('/')).exists(), "no pgbench in {}: rebuild it", root.display());
        Ok(Self { rows: rows.unwrap_or(1_000_000), pgbench: Some((root, program)) })
    }

    pub(super) fn name(&self) -> &'static str {
        if self.pgbench.is_some() { "pgbench" } else { "sysbench" }
    }

    /// Rows of the largest table.
    pub(super) fn rows(&self) -> u32 {
        self.rows
    }

    /// Creates and fills the tables.
    pub(super) async fn fill(&self, side: &Side) -> Result<()> {
        let command = if self.pgbench.is_some() {
            let mut command = self.command(side);
            command.args(["--initialize", "--quiet", "--scale", &self.rows.div_ceil(100_000).to_string()]);
            command.arg(&side.account.database);
            command
        } else {
            // Any sysbench script can prepare the data, because all use the same table.
            let mut command = self.sysbench(side, "oltp_insert", 1);
            command.arg("prepare");
            command
        };
        BenchProcess::start(command, FILL_TIMEOUT)?.run_for(Duration::MAX).await.map(drop)
    }

    /// An unmeasured run.
    pub(super) async fn warm_up(&self, side: &Side, workload: WorkloadKind, seconds: u32) -> Result<()> {
        self.start(side, workload, 8, seconds)?.run_for(Duration::MAX).await.map(drop)
    }

    /// Starts a run that ends after `seconds` of wall-clock time.
    pub(super) fn start(&self, side: &Side, workload: WorkloadKind, clients: u32, seconds: u32) -> Result<BenchProcess> {
        let command = if self.pgbench.is_some() {
            let mut command = self.command(side);
            let threads = std::thread::available_parallelism().map_or(1, usize::from).min(clients as usize);
            command.args(["--no-vacuum", "--client", &clients.to_string(), "--jobs", &threads.to_string()]);
            command.args(["--time", &seconds.to_string()]);
            command.args(match workload {
                WorkloadKind::Writes => Some("--skip-some-updates"),
                WorkloadKind::Reads => Some("--select-only"),
                WorkloadKind::Mixed => None,
            });
            command.arg(&side.account.database);
            command
        } else {
            let script = match workload {
                WorkloadKind::Writes => "oltp_insert",
                WorkloadKind::Reads => "oltp_point_select",
                WorkloadKind::Mixed => "oltp_read_write",
            };
            let mut command = self.sysbench(side, script, clients);
            command.args([&format!("--time={seconds}"), "run"]);
            command
        };
        BenchProcess::start(command, Duration::from_secs(seconds.into()) + GRACE)
    }

    pub(super) fn parse(&self, stdout: &str) -> Result<Output> {
        let output = if self.pgbench.is_some() { output::parse_pgbench(stdout)? } else { output::parse_sysbench(stdout)? };
        ensure!(output.transactions > 0 && output.tps > 0.0, "not one transaction was committed:\n{stdout}");
        Ok(output)
    }

    fn sysbench(&self, side: &Side, script: &str, clients: u32) -> Command {
        let mut command = self.command(side);
        command.args([script, "--db-driver=mysql", "--mysql-host=127.0.0.1", "--tables=1"]);
        command.args([format!("--mysql-port={}", side.port), format!("--mysql-user={}", side.account.user)]);
        command.args([format!("--mysql-password={}", side.account.password), format!("--mysql-db={}", side.account.database)]);
        command.args([format!("--table-size={}", self.rows), format!("--threads={clients}")]);
        command
    }

    /// The benchmark command. It runs in its own session and is killed when this process exits.
    fn command(&self, side: &Side) -> Command {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "setsid"]);
        if let Some((root, program)) = &self.pgbench {
            command.arg("chroot").arg(root).arg(program).args(["--host=127.0.0.1", &format!("--port={}", side.port)]);
            command.arg(format!("--username={}", side.account.user));
            command.envs([("PGPASSWORD", side.account.password.as_str()), ("PGSSLMODE", "disable")]);
        } else {
            command.arg("sysbench");
        }
        command
    }
}
