//! The engines' own benchmarks: sysbench for MySQL and MariaDB, pgbench for PostgreSQL.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use anyhow::{Context as _, Result, bail, ensure};
use regent_chaos::cluster::Source;
use regent_core::EngineKind;

use super::figures::Run;
use super::output::{self, Output};
use super::sides::Side;
use crate::footprint::cpu_time;

/// Longest time to fill the tables, seconds.
const FILL: u32 = 1800;
/// More than its own time no run takes, seconds.
const GRACE: u32 = 60;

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
            let mut command = self.command(side, FILL);
            command.args(["--initialize", "--quiet", "--scale", &self.rows.div_ceil(100_000).to_string()]);
            command.arg(&side.account.database);
            command
        } else {
            // All scripts have the same table.
            let mut command = self.sysbench(side, "oltp_insert", 1, FILL);
            command.arg("prepare");
            command
        };
        finish(command).await.map(drop)
    }

    /// One run, with what the proxy in between has cost.
    pub(super) async fn run(&self, side: &Side, work: Work, clients: u32, seconds: u32) -> Result<Run> {
        let command = if self.pgbench.is_some() {
            let mut command = self.command(side, seconds + GRACE);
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
            let mut command = self.sysbench(side, script, clients, seconds + GRACE);
            command.args([&format!("--time={seconds}"), "run"]);
            command
        };
        let cost = || side.proxy.as_ref().map(|proxy| cpu_time(proxy.pid, proxy.threads)).transpose();
        let before = cost()?;
        let text = finish(command).await?;
        let Output { transactions, tps, mean_ms, p95_ms } =
            if self.pgbench.is_some() { output::pgbench(&text)? } else { output::sysbench(&text)? };
        ensure!(transactions > 0, "not one transaction was committed:\n{text}");
        let took = before.zip(cost()?).map(|(before, after)| after.saturating_sub(before));
        let proxy_us = took.map(|took| took.as_secs_f64() * 1e6 / transactions as f64);
        Ok(Run { tps, applied_tps: tps, mean_ms, p95_ms, proxy_us })
    }

    fn sysbench(&self, side: &Side, script: &str, clients: u32, limit: u32) -> Command {
        let mut command = self.command(side, limit);
        command.args([script, "--db-driver=mysql", "--mysql-host=127.0.0.1", "--tables=1"]);
        command.args([format!("--mysql-port={}", side.port), format!("--mysql-user={}", side.account.user)]);
        command.args([format!("--mysql-password={}", side.account.password), format!("--mysql-db={}", side.account.database)]);
        command.args([format!("--table-size={}", self.rows), format!("--threads={clients}")]);
        command
    }

    /// The program, ended when it hangs, and when this process ends.
    fn command(&self, side: &Side, limit: u32) -> Command {
        let mut command = Command::new("setpriv");
        command.args(["--pdeathsig", "KILL", "setsid", "timeout", "--foreground", "--kill-after=5", &limit.to_string()]);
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

/// Runs a program to its end; what it has printed.
async fn finish(mut command: Command) -> Result<String> {
    let output = tokio::task::spawn_blocking(move || command.stdin(Stdio::null()).output()).await;
    let output = output.context("wait for the benchmark")?.context("start the benchmark")?;
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() {
        return Ok(text);
    }
    let said = format!("{text}{}", String::from_utf8_lossy(&output.stderr));
    let end: Vec<&str> = said.lines().rev().filter(|line| !line.trim().is_empty()).take(6).collect();
    bail!("the benchmark failed ({}): {}", output.status, end.into_iter().rev().collect::<Vec<_>>().join(" | "))
}
