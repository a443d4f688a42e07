//! The engines' own benchmarks: sysbench for MySQL and MariaDB, pgbench for PostgreSQL.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use regent_chaos::cluster::Source;
use regent_core::EngineKind;

use super::output::{self, Output};
use super::running::Running;
use super::sides::Side;

/// Longest time to fill the tables.
const FILL: Duration = Duration::from_secs(1800);
/// More than its own time no run takes.
const GRACE: Duration = Duration::from_secs(60);

/// What the clients do.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(super) enum Work {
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
    /// pgbench runs in the servers' root file system, as they do; its path there.
    pgbench: Option<(PathBuf, String)>,
}

// === impl Work ===

impl Work {
    /// For people.
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Writes => "writes",
            Self::Reads => "reads",
            Self::Mixed => "mixed",
        }
    }
}

// === impl Tool ===

impl Tool {
    /// Finds what is needed, or says how to get it.
    pub(super) fn find(engine: EngineKind, rows: Option<u32>) -> Result<Self> {
        let needed: &[&str] = if engine == EngineKind::Postgres { &["haproxy"] } else { &["haproxy", "sysbench"] };
        for program in needed {
            let there = Command::new(program).arg("--version").stdout(Stdio::null()).stderr(Stdio::null()).status();
            ensure!(there.is_ok(), "no `{program}` on PATH: `make load` installs it, and so does `apt-get install {program}`");
        }
        if engine != EngineKind::Postgres {
            return Ok(Self { rows: rows.unwrap_or(100_000), pgbench: None });
        }
        let Source::Rootfs(root) = Source::for_this_machine(engine)? else {
            bail!("servers run in the engine's root file system, which needs root");
        };
        let program = crate::floor::postgres_tool(&root, "pgbench")?;
        ensure!(root.join(program.trim_start_matches('/')).exists(), "no pgbench in {}: build it anew", root.display());
        Ok(Self { rows: rows.unwrap_or(1_000_000), pgbench: Some((root, program)) })
    }

    /// For people.
    pub(super) fn name(&self) -> &'static str {
        if self.pgbench.is_some() { "pgbench" } else { "sysbench" }
    }

    /// Rows of the largest table.
    pub(super) fn rows(&self) -> u32 {
        self.rows
    }

    /// Makes and fills the tables.
    pub(super) async fn fill(&self, side: &Side) -> Result<()> {
        let command = if self.pgbench.is_some() {
            let mut command = self.command(side);
            command.args(["--initialize", "--quiet", "--scale", &self.rows.div_ceil(100_000).to_string()]);
            command.arg(&side.account.database);
            command
        } else {
            // All scripts have the same table.
            let mut command = self.sysbench(side, "oltp_insert", 1);
            command.arg("prepare");
            command
        };
        Running::start(command, FILL)?.turn(Duration::MAX).await.map(drop)
    }

    /// A run that does not count.
    pub(super) async fn warm(&self, side: &Side, work: Work, seconds: u32) -> Result<()> {
        self.start(side, work, 8, seconds)?.turn(Duration::MAX).await.map(drop)
    }

    /// Begins a run, which ends after `seconds` of the clock.
    pub(super) fn start(&self, side: &Side, work: Work, clients: u32, seconds: u32) -> Result<Running> {
        let command = if self.pgbench.is_some() {
            let mut command = self.command(side);
            let threads = std::thread::available_parallelism().map_or(1, usize::from).min(clients as usize);
            command.args(["--no-vacuum", "--client", &clients.to_string(), "--jobs", &threads.to_string()]);
            command.args(["--time", &seconds.to_string()]);
            command.args(match work {
                Work::Writes => Some("--skip-some-updates"),
                Work::Reads => Some("--select-only"),
                Work::Mixed => None,
            });
            command.arg(&side.account.database);
            command
        } else {
            let script = match work {
                Work::Writes => "oltp_insert",
                Work::Reads => "oltp_point_select",
                Work::Mixed => "oltp_read_write",
            };
            let mut command = self.sysbench(side, script, clients);
            command.args([&format!("--time={seconds}"), "run"]);
            command
        };
        Running::start(command, Duration::from_secs(seconds.into()) + GRACE)
    }

    /// The figures of a run that has `printed` this.
    pub(super) fn read(&self, printed: &str) -> Result<Output> {
        let output = if self.pgbench.is_some() { output::pgbench(printed)? } else { output::sysbench(printed)? };
        ensure!(output.transactions > 0 && output.tps > 0.0, "not one transaction was committed:\n{printed}");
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

    /// The program, in a session of its own; it ends with this process.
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
