//! The baseline's failover script for PostgreSQL.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_chaos::workload::Session;
use tokio::time::sleep;

use super::servers::Servers;
use super::{POLL_INTERVAL, STEP_TIMEOUT};

/// The promotion request is repeated after this time, because it may be lost while PostgreSQL's startup process sleeps.
const PROMOTE_RETRY_DELAY: Duration = Duration::from_millis(30);

/// Initializes the first server's data directory.
pub(super) fn initialise(servers: &Servers) -> Result<()> {
    let args = ["-D", "/regent/data", "-U", "floor", "--auth=trust", "--encoding=UTF8", "--locale=C.UTF-8"];
    let mut command = vec![tool(&servers.root, "initdb")?];
    command.extend(args.map(str::to_owned));
    command.extend(servers.setup.checksums.then(|| "--data-checksums".to_owned()));
    servers.run(0, &command)?;
    let path = servers.server(0).dir.join("data/pg_hba.conf");
    let rules = fs::read_to_string(&path).context("read pg_hba.conf")? + "\nhost all,replication all 127.0.0.1/32 trust\n";
    let rules = format!("host all app 127.0.0.1/32 scram-sha-256\n{rules}");
    fs::write(path, rules + "host replication all 127.0.0.1/32 trust\n").context("write pg_hba.conf")
}

/// The server's command line, with the same durability as the Regent cluster.
pub(super) fn arguments(servers: &Servers, index: usize, upstream: Option<u16>) -> Vec<String> {
    let mut args = vec![tool(&servers.root, "postgres").unwrap_or_else(|_| "postgres".to_owned())];
    args.extend(["-D", "/regent/data", "-k", "/regent", "-h", "127.0.0.1", "-p"].map(str::to_owned));
    args.push(servers.server(index).port.to_string());
    let settings = ["wal_retrieve_retry_interval=100ms", "shared_buffers=64MB", "hot_standby_feedback=off"];
    for setting in settings
        .map(str::to_owned)
        .into_iter()
        .chain([format!("cluster_name=s{}", index + 1), "synchronous_standby_names=ANY 1 (s1, s2, s3)".to_owned()])
    {
        args.extend(["-c".to_owned(), setting]);
    }
    if let Some(port) = upstream {
        // Set in the file, not on the command line, so that a reload can change it.
        let line = format!("primary_conninfo = '{}'\n", conninfo(port, index));
        let path = servers.server(index).dir.join("data/postgresql.auto.conf");
        if let Err(error) = fs::write(&path, line) {
            eprintln!("regent-bench: write {}: {error}", path.display());
        }
    }
    args
}

/// Replaces the server's data with a base backup of the new primary.
pub(super) fn reclone(servers: &Servers, index: usize, upstream: u16) -> Result<()> {
    let data = servers.server(index).dir.join("data");
    if data.exists() {
        fs::remove_dir_all(&data).context("remove the old copy")?;
    }
    let mut command = vec![tool(&servers.root, "pg_basebackup")?];
    command.extend(["-D", "/regent/data", "-c", "fast", "-X", "stream", "-d"].map(str::to_owned));
    command.push(conninfo(upstream, index));
    servers.run(index, &command)?;
    fs::write(data.join("standby.signal"), "").context("write standby.signal")
}

/// Repeats the promotion request until the server has left recovery.
pub(super) async fn promote(session: &mut Session) -> Result<()> {
    let deadline = Instant::now() + STEP_TIMEOUT;
    let mut requested_at: Option<Instant> = None;
    let mut promoted = Ok(());
    loop {
        if requested_at.is_none_or(|at| at.elapsed() >= PROMOTE_RETRY_DELAY) {
            // A request that arrives after the end of recovery fails harmlessly.
            promoted = session.execute("SELECT pg_promote(false)".to_owned()).await;
            requested_at = Some(Instant::now());
        }
        if session.query_number("SELECT CASE WHEN pg_is_in_recovery() THEN 1 ELSE 0 END::bigint", STEP_TIMEOUT).await? == 0 {
            return Ok(());
        }
        if let Err(error) = promoted {
            return Err(error).context("promote");
        }
        ensure!(Instant::now() < deadline, "the promotion did not end");
        sleep(POLL_INTERVAL).await;
    }
}

/// Replicates from another server.
pub(super) async fn follow(session: &mut Session, upstream: u16, index: usize) -> Result<()> {
    let set = format!("ALTER SYSTEM SET primary_conninfo = '{}'", conninfo(upstream, index));
    for step in [set, "SELECT pg_reload_conf()".to_owned()] {
        session.execute(step.clone()).await.with_context(|| step)?;
    }
    Ok(())
}

fn conninfo(port: u16, index: usize) -> String {
    format!("host=127.0.0.1 port={port} user=floor application_name=s{}", index + 1)
}

/// The path of a binary of the newest PostgreSQL version in the root file system.
pub(crate) fn tool(root: &Path, name: &str) -> Result<String> {
    let versions = fs::read_dir(root.join("usr/lib/postgresql")).context("look for PostgreSQL")?;
    let newest: Option<PathBuf> = versions.flatten().map(|entry| entry.path()).max();
    let newest = newest.context("find a version of PostgreSQL")?;
    let version = newest.file_name().context("name a version of PostgreSQL")?.to_string_lossy().into_owned();
    Ok(format!("/usr/lib/postgresql/{version}/bin/{name}"))
}
