//! Running clients and the requests that they report.

use std::fmt;
use std::fs::File;
use std::io::{BufRead as _, BufReader};
use std::net::SocketAddr;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use serde::Serialize;

use super::options::{Client, Route};
use super::process::Process;
use super::proxies::{self, Proxy};
use super::request::{Request, WORKERS, now_ms};
use super::{client, measure};
use crate::cluster::ScratchDir;
use crate::workload::Targets;

const IDS_PER_POOL: u64 = 1_000_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub(super) struct PoolName {
    pub(super) path: Route,
    pub(super) client: Client,
}

/// One client process, whose connection pool uses one route to the primary.
pub(super) struct Pool {
    name: PoolName,
    process: Process,
    pgbouncer: Option<Proxy>,
    output: BufReader<File>,
    partial_line: Vec<u8>,
    requests: Vec<Request>,
}

/// Starts pools and gives each its own range of row IDs.
pub(super) struct Launcher<'a> {
    clients_dir: &'a Path,
    scratch: &'a ScratchDir,
    account: &'a Targets,
    started_count: u64,
}

/// Waits until every worker of every pool commits steadily. Call it only while a primary serves: a pool that cannot commit is
/// then stuck, which is reported as a failure rather than a timeout.
pub(super) async fn wait_steady(pools: &mut [Pool], deadline: Duration) -> Result<()> {
    let (since_ms, started) = (now_ms(), Instant::now());
    loop {
        pools.iter_mut().try_for_each(Pool::read_output)?;
        let stuck: Vec<String> =
            pools.iter().filter(|pool| !measure::is_steady(&pool.requests, since_ms)).map(Pool::describe).collect();
        if stuck.is_empty() {
            return Ok(());
        }
        ensure!(started.elapsed() < deadline, "pools are still stuck after {deadline:?}:\n  {}", stuck.join("\n  "));
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

impl<'a> Launcher<'a> {
    pub(super) fn new(clients_dir: &'a Path, scratch: &'a ScratchDir, account: &'a Targets) -> Self {
        Self { clients_dir, scratch, account, started_count: 0 }
    }

    /// Starts each client on each endpoint.
    pub(super) fn start(&mut self, clients: &[Client], endpoints: &[(Route, SocketAddr)], timeouts: bool) -> Result<Vec<Pool>> {
        let mut pools = Vec::new();
        for &(path, address) in endpoints {
            for &client in clients {
                pools.push(self.start_one(PoolName { path, client }, address, timeouts)?);
            }
        }
        Ok(pools)
    }

    fn start_one(&mut self, name: PoolName, endpoint: SocketAddr, timeouts: bool) -> Result<Pool> {
        self.started_count += 1;
        let Self { clients_dir, scratch, account, started_count } = *self;
        let pgbouncer =
            (name.client == Client::Pgbouncer).then(|| proxies::start_pgbouncer(endpoint, account, scratch)).transpose()?;
        let address = pgbouncer.as_ref().map_or(endpoint, |proxy| proxy.address);
        let mut command = client::command(name.client, clients_dir);
        command.envs([
            ("DB_ENGINE", account.engine.to_string()),
            ("DB_HOST", address.ip().to_string()),
            ("DB_PORT", address.port().to_string()),
            ("DB_USER", account.user.clone()),
            ("DB_PASSWORD", account.password.clone()),
            ("DB_NAME", account.database.clone()),
            ("DB_TIMEOUTS", timeouts.to_string()),
            ("WORKERS", WORKERS.to_string()),
            ("FIRST_ID", (started_count * IDS_PER_POOL).to_string()),
        ]);
        let process = Process::start(&format!("{}-{}-{started_count}", name.client, name.path), command, scratch)?;
        let output = BufReader::new(process.open_stdout()?);
        Ok(Pool { name, process, pgbouncer, output, partial_line: Vec::new(), requests: Vec::new() })
    }
}

impl Pool {
    /// Reads the new lines of output. Fails if the client has exited.
    pub(super) fn read_output(&mut self) -> Result<()> {
        while self.output.read_until(b'\n', &mut self.partial_line)? > 0 && self.partial_line.ends_with(b"\n") {
            let line = String::from_utf8_lossy(&self.partial_line);
            self.requests.push(line.parse().with_context(|| format!("parse {line:?} from {}", self.name))?);
            self.partial_line.clear();
        }
        if let Some(pgbouncer) = &mut self.pgbouncer {
            pgbouncer.process.ensure_running()?;
        }
        self.process.ensure_running()
    }

    /// Returns the requests that were read since the last call.
    pub(super) fn take_requests(&mut self) -> (PoolName, Vec<Request>) {
        (self.name, std::mem::take(&mut self.requests))
    }

    fn describe(&self) -> String {
        let last_error = self.requests.iter().rev().find_map(|request| request.error.as_deref());
        format!("{}: {}", self.name, last_error.unwrap_or("a request hangs"))
    }
}

impl fmt::Display for PoolName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} via {}", self.client, self.path)
    }
}
