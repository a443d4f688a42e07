//! Floods agents with connections while they run unprivileged, as in the shipped systemd units. Writes must continue without
//! fencing.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use http_body_util::Full;
use hyper::Request;
use regent_chaos::checker::largest_gap;
use regent_chaos::cluster::{Cluster, Profile};
use regent_chaos::ensure_in_time;
use regent_chaos::http::send_request;
use regent_chaos::record::WriteLog;
use regent_chaos::workload::{Load, TABLE_TIMEOUT, Targets, Workload, prepare_table, verify};
use regent_core::{EngineKind, MemberId};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{interval, timeout};

use crate::{common, scenario};

/// Size of the flood. All connections come from one address. Half are idle, and half send one byte per second.
const CONNECTIONS: usize = 10_000;
/// Connections to each port other than the primary's API.
const CONNECTIONS_PER_PORT: usize = 400;
const FLOOD_SECONDS: u32 = 8;
/// Limit on server connections through one router, including those of clients that have logged in.
const MAX_FORWARDED: f64 = 80.0;
/// Allowed resident memory of an agent in bytes, below its pod limit of 256 MiB. It allows for a debug build, which uses more
/// than a release build.
const MEMORY_MAX: f64 = 160.0 * 1024.0 * 1024.0;
/// The timeout of the kubelet's liveness probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// Time for the cluster to become healthy after a fault, which may include a reclone.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(120);

async fn connect(to: SocketAddr) -> Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind("127.0.0.2:0".parse()?)?;
    timeout(Duration::from_secs(5), socket.connect(to)).await.context("a connection was not taken")?.context("connect")
}

async fn flood(cluster: &Cluster, primary: MemberId) -> Result<Vec<TcpStream>> {
    let mut ports = Vec::new();
    for member in cluster.members() {
        let at = |port| SocketAddr::new(member.host, port);
        let api = if member.id == primary {
            CONNECTIONS - (3 * cluster.members().len() - 1) * CONNECTIONS_PER_PORT
        } else {
            CONNECTIONS_PER_PORT
        };
        ports.extend([
            (at(member.ports.api), api),
            (at(member.ports.peer), CONNECTIONS_PER_PORT),
            (at(member.ports.read_write), CONNECTIONS_PER_PORT),
        ]);
    }
    let mut open = Vec::with_capacity(CONNECTIONS);
    for (to, count) in ports {
        for _ in 0..count {
            open.push(connect(to).await.with_context(|| format!("{to} after {} connections", open.len()))?);
        }
    }
    Ok(open)
}

/// Sends a GET to a member's API, with the kubelet's timeout.
async fn get(cluster: &Cluster, id: MemberId, path: &str) -> Result<String> {
    let member = cluster.member(id)?;
    let reply = async {
        let stream = TcpStream::connect((member.host, member.ports.api)).await?;
        let request = Request::get(path).header("host", "test").body(Full::default())?;
        send_request(stream, request, 4 << 20).await?.ok_text()
    };
    timeout(PROBE_TIMEOUT, reply).await.with_context(|| format!("{id} did not answer {path} within {PROBE_TIMEOUT:?}"))?
}

/// Probes liveness like the kubelet, but more often. Counts the failures and returns the longest latency.
async fn probe_liveness(cluster: &Cluster, stop: &AtomicBool, failures: &AtomicU32) -> Duration {
    let (mut longest, mut ticker) = (Duration::ZERO, interval(Duration::from_millis(100)));
    while !stop.load(Ordering::Relaxed) {
        ticker.tick().await;
        for member in cluster.members() {
            let started = Instant::now();
            if let Err(error) = get(cluster, member.id, "/liveness").await {
                failures.fetch_add(1, Ordering::Relaxed);
                common::log(&format!("{error:#}"));
            }
            longest = longest.max(started.elapsed());
        }
    }
    longest
}

async fn metric(cluster: &Cluster, id: MemberId, name: &str) -> Result<f64> {
    let text = get(cluster, id, "/metrics").await?;
    let line = text.lines().find(|line| line.starts_with(name)).with_context(|| format!("{id} has no {name}"))?;
    Ok(line.rsplit(' ').next().context("a value")?.parse()?)
}

/// The sum of a router metric's series that have this label.
async fn router_metric(cluster: &Cluster, id: MemberId, name: &str, label: &str) -> Result<f64> {
    let text = get(cluster, id, "/metrics").await?;
    let lines = text.lines().filter(|line| line.starts_with(name) && line.contains(&format!("=\"{label}\"")));
    Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
}

async fn survives_flood(cluster: &Cluster, write_log: Arc<WriteLog>) -> Result<()> {
    let before = cluster.wait_bootstrapped().await?;
    let primary = before.primary.context("a primary")?;
    let targets = Arc::new(Targets::of(cluster)?);
    prepare_table(&targets, TABLE_TIMEOUT).await?;
    let writers = Workload::start(&targets, &write_log, Load::light())?;
    let (stop, failures, start_ns) = (AtomicBool::new(false), AtomicU32::new(0), write_log.now_ns());
    let flooded = async {
        let open = flood(cluster, primary).await;
        for _ in 0..FLOOD_SECONDS {
            for slow in open.iter().flatten().step_by(2) {
                // Ignore errors, because the agents have closed some connections by now.
                let _gone = slow.try_write(b"\0");
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        stop.store(true, Ordering::Relaxed);
        open
    };
    let (open, longest) = tokio::join!(flooded, probe_liveness(cluster, &stop, &failures));
    let open = open?;
    // Check that routers forward only a few connections to the server. With PostgreSQL, they forward no idle connection.
    let mut peak_memory: f64 = 0.0;
    for member in cluster.members() {
        let forwarded = router_metric(cluster, member.id, "regent_router_connections{", "read_write").await?;
        ensure!(forwarded < MAX_FORWARDED, "{forwarded} connections reach the server by the router of {}", member.name);
        let evicted = router_metric(cluster, member.id, "regent_router_refused_connections_total{", "silent").await?;
        ensure!(cluster.engine() == EngineKind::Postgres || evicted > 0.0, "the router of {} evicted no connection", member.name);
    }
    for member in cluster.members() {
        peak_memory = peak_memory.max(metric(cluster, member.id, "process_resident_memory_bytes").await?);
    }
    ensure!(metric(cluster, primary, "regent_api_connections_sent_away_total").await? > 0.0, "the API evicted no connection");
    let after = cluster.view().await?;
    ensure!(after.epoch == before.epoch, "the flood cost the primary its lease: {}", after.status);
    let now = write_log.now_ns();
    let gap = largest_gap(&write_log.acks_since(start_ns), start_ns, now).duration_ms(now);
    let failures = failures.load(Ordering::Relaxed);
    ensure_in_time!(failures == 0, "{failures} probes got no answer; the longest took {longest:?}");
    ensure!(peak_memory < MEMORY_MAX, "an agent uses {} MiB", peak_memory / 1024.0 / 1024.0);
    common::log(&format!(
        "{} silent and slow connections: longest probe {} ms, longest gap of a writer {gap:.0} ms, most memory of an agent {:.0} MiB",
        open.len(),
        longest.as_millis(),
        peak_memory / 1024.0 / 1024.0
    ));
    drop(open);

    // An unprivileged agent must still be able to fail over, and to reclone a member that lost its data.
    cluster.kill_server(primary)?;
    cluster.wait_primary_after(before.epoch, cluster.failover_timeout()).await?;
    cluster.wait_healthy(RECOVERY_TIMEOUT).await?;
    let new_primary = cluster.primary().await?;
    let wiped = cluster.members().iter().map(|member| member.id).find(|id| *id != new_primary).context("a replica")?;
    cluster.stop_member(wiped)?;
    std::fs::remove_dir_all(cluster.data_dir(wiped)?).context("remove the data directory")?;
    cluster.start_member(wiped)?;
    cluster.wait_healthy(RECOVERY_TIMEOUT).await?;
    writers.stop().await?;
    for rows in verify(&targets, &write_log, &[1, 2, 3], 0, RECOVERY_TIMEOUT).await? {
        rows.ensure_intact()?;
    }
    Ok(())
}

#[test]
fn unprivileged_agents_keep_lease_under_10000_idle_connections() {
    let cluster = |engine: EngineKind| {
        Cluster::builder(engine).profile(Profile::Default).unprivileged(common::supervisor_supports("--agent"))
    };
    scenario::on_each_engine("live connection flood", cluster, scenario::with_write_log(survives_flood));
}
