//! Agents as the shipped units run them, as a user without rights, under a flood of connections: clients write on, nobody is fenced.

#[path = "live/common.rs"]
mod common;
#[path = "live/scene.rs"]
mod scene;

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
use regent_chaos::http::exchange;
use regent_chaos::record::Record;
use regent_chaos::workload::{FIRST_TABLE, Load, Targets, Workload, prepare_table, verify};
use regent_core::{EngineKind, MemberId};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{interval, timeout};

/// Connections, all from one address: every other one says nothing, the others a byte each second.
const FLOOD: usize = 10_000;
/// Each member's other ports get so many of them.
const BESIDE: usize = 400;
/// How long they stay, seconds.
const STAYS: u32 = 8;
/// Connections to the server through one router, those of clients that have said who they are included.
const REACH_IT: f64 = 80.0;
/// What an agent may take in a pod is 256 MiB; a debug build takes more than what is shipped.
const MEMORY_MAX: f64 = 160.0 * 1024.0 * 1024.0;
/// A liveness probe of the kubelet's waits so long.
const PROBE: Duration = Duration::from_secs(5);
/// For changes with a copy of the data in them.
const CHANGED: Duration = Duration::from_secs(120);

async fn connect(to: SocketAddr) -> Result<TcpStream> {
    let socket = TcpSocket::new_v4()?;
    socket.bind("127.0.0.2:0".parse()?)?;
    timeout(Duration::from_secs(5), socket.connect(to)).await.context("a connection was not taken")?.context("connect")
}

async fn flood(cluster: &Cluster, primary: MemberId) -> Result<Vec<TcpStream>> {
    let mut ports = Vec::new();
    for member in cluster.members() {
        let at = |port| SocketAddr::new(member.host, port);
        let api = if member.id == primary { FLOOD - 3 * BESIDE * 3 } else { BESIDE };
        ports.extend([(at(member.ports.api), api), (at(member.ports.peer), BESIDE), (at(member.ports.read_write), BESIDE)]);
    }
    let mut open = Vec::with_capacity(FLOOD);
    for (to, count) in ports {
        for _ in 0..count {
            open.push(connect(to).await.with_context(|| format!("{to} after {} connections", open.len()))?);
        }
    }
    Ok(open)
}

/// One GET on the API of a member, with the kubelet's patience.
async fn ask(cluster: &Cluster, id: MemberId, path: &str) -> Result<String> {
    let member = cluster.member(id)?;
    let asked = async {
        let stream = TcpStream::connect((member.host, member.ports.api)).await?;
        let request = Request::get(path).header("host", "test").body(Full::default())?;
        exchange(stream, request, 4 << 20).await?.done()
    };
    timeout(PROBE, asked).await.with_context(|| format!("{id} did not answer {path} within {PROBE:?}"))?
}

/// Asks as the kubelet does, but more often; counts what it got no good answer to.
async fn probe(cluster: &Cluster, over: &AtomicBool, failures: &AtomicU32) -> Duration {
    let (mut longest, mut due) = (Duration::ZERO, interval(Duration::from_millis(100)));
    while !over.load(Ordering::Relaxed) {
        due.tick().await;
        for member in cluster.members() {
            let asked = Instant::now();
            if let Err(error) = ask(cluster, member.id, "/liveness").await {
                failures.fetch_add(1, Ordering::Relaxed);
                common::say(&format!("{error:#}"));
            }
            longest = longest.max(asked.elapsed());
        }
    }
    longest
}

async fn figure(cluster: &Cluster, id: MemberId, name: &str) -> Result<f64> {
    let text = ask(cluster, id, "/metrics").await?;
    let line = text.lines().find(|line| line.starts_with(name)).with_context(|| format!("{id} has no {name}"))?;
    Ok(line.rsplit(' ').next().context("a value")?.parse()?)
}

/// The sum of a router's figures that have this label.
async fn router(cluster: &Cluster, id: MemberId, name: &str, label: &str) -> Result<f64> {
    let text = ask(cluster, id, "/metrics").await?;
    let lines = text.lines().filter(|line| line.starts_with(name) && line.contains(&format!("=\"{label}\"")));
    Ok(lines.filter_map(|line| line.rsplit(' ').next()?.parse::<f64>().ok()).sum())
}

async fn withstands(cluster: &Cluster, record: Arc<Record>) -> Result<()> {
    let before = cluster.wait_bootstrapped().await?;
    let primary = before.primary.context("a primary")?;
    let targets = Arc::new(Targets::of(cluster)?);
    prepare_table(&targets, FIRST_TABLE).await?;
    let writers = Workload::start(&targets, &record, Load::light())?;
    let (over, failures, began) = (AtomicBool::new(false), AtomicU32::new(0), record.now_ns());
    let flooded = async {
        let open = flood(cluster, primary).await;
        for _ in 0..STAYS {
            for slow in open.iter().flatten().step_by(2) {
                // Some are closed by now.
                let _gone = slow.try_write(b"\0");
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        over.store(true, Ordering::Relaxed);
        open
    };
    let (open, longest) = tokio::join!(flooded, probe(cluster, &over, &failures));
    let open = open?;
    // Of all who came only few reach the server: with PostgreSQL none that is silent.
    let mut most: f64 = 0.0;
    for member in cluster.members() {
        let reached = router(cluster, member.id, "regent_router_connections{", "read_write").await?;
        ensure!(reached < REACH_IT, "{reached} connections reach the server by the router of {}", member.name);
        let gave_way = router(cluster, member.id, "regent_router_refused_connections_total{", "silent").await?;
        ensure!(cluster.engine() == EngineKind::Postgres || gave_way > 0.0, "nobody gave way at the router of {}", member.name);
    }
    for member in cluster.members() {
        most = most.max(figure(cluster, member.id, "process_resident_memory_bytes").await?);
    }
    ensure!(figure(cluster, primary, "regent_api_connections_sent_away_total").await? > 0.0, "nobody gave way");
    let after = cluster.view().await?;
    ensure!(after.epoch == before.epoch, "the flood cost the primary its lease: {}", after.status);
    let now = record.now_ns();
    let gap = largest_gap(&record.acks_since(began), began, now).ms(now);
    let failures = failures.load(Ordering::Relaxed);
    ensure_in_time!(failures == 0, "{failures} probes got no answer; the longest took {longest:?}");
    ensure!(most < MEMORY_MAX, "an agent takes {} MiB", most / 1024.0 / 1024.0);
    common::say(&format!(
        "{} silent and slow connections: longest probe {} ms, longest gap of a writer {gap:.0} ms, most memory of an agent {:.0} MiB",
        open.len(),
        longest.as_millis(),
        most / 1024.0 / 1024.0
    ));
    drop(open);

    // What an agent without rights has to do all the same: a failover, and a new copy for whoever lost its data.
    cluster.kill_server(primary)?;
    cluster.wait_served_after(before.epoch, cluster.patience()).await?;
    cluster.wait_healthy(CHANGED).await?;
    let now = cluster.primary().await?;
    let lost = cluster.members().iter().map(|member| member.id).find(|id| *id != now).context("a replica")?;
    cluster.stop_member(lost)?;
    std::fs::remove_dir_all(cluster.data_dir(lost)?).context("lose the data")?;
    cluster.start_member(lost)?;
    cluster.wait_healthy(CHANGED).await?;
    writers.stop().await?;
    for one in verify(&targets, &record, &[1, 2, 3], 0, CHANGED).await? {
        one.ensure_intact()?;
    }
    Ok(())
}

#[test]
fn ten_thousand_idle_connections_end_no_lease_and_agents_need_no_rights() {
    let cluster = |engine: EngineKind| Cluster::builder(engine).profile(Profile::Default).apart(common::knows("--agent"));
    scene::on_each_engine("live doors", cluster, scene::recorded(withstands));
}
