//! Applies `backup.max_rate_mb` and `backup.threads` to the tools that copy a running server.

use std::io;
use std::path::Path;
use std::time::Duration;

use async_trait::async_trait;
use regent_engine::{EngineError, Host};
use regent_node::config::{Backup, Config};
use regent_supervisor::protocol::{Job, Rpc, RpcReply, Tool};
use regent_sys::fs::{self, OpenOptions};
use tokio::io::{AsyncReadExt as _, BufReader};
use tokio::net::unix::pipe;
use tokio::time::{MissedTickBehavior, interval};

/// Wraps a supervisor, and adds the rate and thread limits to the arguments of the copy tools that it runs.
pub(super) struct LimitedHost<'a>(pub(super) &'a dyn Host, pub(super) &'a Config);

#[async_trait]
impl Host for LimitedHost<'_> {
    async fn call_supervisor(&self, mut request: Rpc, deadline: Duration) -> Result<RpcReply, EngineError> {
        if let (Rpc::Run(Job::Tool { tool, args, .. }), Some(backup)) = (&mut request, &self.1.backup) {
            args.extend(limit_arguments(*tool, backup).into_iter().flatten());
        }
        self.0.call_supervisor(request, deadline).await
    }

    fn report_progress(&self, share: f64, step: &str) {
        self.0.report_progress(share, step);
    }
}

/// The command-line arguments that set `tool`'s rate and thread limits. The rate is capped at the maximum that the tool accepts.
fn limit_arguments(tool: Tool, Backup { max_rate_mb, threads, .. }: &Backup) -> [Option<String>; 2] {
    match tool {
        Tool::PgBasebackup => [max_rate_mb.map(|rate| format!("--max-rate={}M", rate.min(1024))), None],
        Tool::Mysqld => [
            max_rate_mb.map(|rate| format!("--loose-clone-max-data-bandwidth={}", rate.min(1 << 20))),
            threads.map(|threads| format!("--loose-clone-max-concurrency={threads}")),
        ],
        // mariadb-backup's --throttle counts reads, not bytes, so [`relay_throttled`] limits the rate instead.
        Tool::MariadbBackup => [None, threads.map(|threads| format!("--parallel={threads}"))],
        _ => [None, None],
    }
}

/// Copies one named pipe into another at `rate_mb` MiB/s, until the writer closes the first.
pub(super) async fn relay_throttled(from: &Path, to: &Path, rate_mb: u32) -> io::Result<()> {
    let mut from =
        BufReader::with_capacity(64 << 10, pipe::Receiver::from_file(fs::open_fifo(from, OpenOptions::new().read(true))?)?);
    // Open read-write, so that this succeeds even if the pipe's reader has not started yet.
    let mut to = pipe::Sender::from_file(fs::open_fifo(to, OpenOptions::new().read(true).write(true))?)?;
    let mut ticker = interval(Duration::from_secs(1) / 16);
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    while tokio::io::copy_buf(&mut (&mut from).take(u64::from(rate_mb) << 16), &mut to).await? > 0 {
        ticker.tick().await;
    }
    Ok(())
}
