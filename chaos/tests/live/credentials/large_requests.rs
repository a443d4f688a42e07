//! A faulty member sends many large requests at once. The receiving agent must survive.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use regent_chaos::cluster::Cluster;
use regent_consensus::{Tls, certs};
use regent_core::MemberId;
use regent_core::message::PeerRequest;
use tokio::io::{AsyncReadExt as _, copy};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

/// An agent's memory limit in a pod.
const MEMORY_LIMIT_MIB: f64 = 256.0;
/// Number of concurrent requests. Their total size exceeds the memory limit.
const REQUESTS: usize = 40;
const REQUEST_BYTES: usize = 7 << 20;
/// How long the end of each request is withheld.
const HOLD_TIME: Duration = Duration::from_secs(20);
const REPLY_TIMEOUT: Duration = Duration::from_secs(120);

/// The peak resident memory of a member's agent, according to the kernel.
fn peak_memory_mib(cluster: &Cluster, member: MemberId) -> Result<f64> {
    let config_file = cluster.config_file(member)?.display().to_string();
    let read = |path: PathBuf| fs::read(path).map(|text| String::from_utf8_lossy(&text).into_owned()).unwrap_or_default();
    let processes = fs::read_dir("/proc")?.flatten().map(|entry| entry.path());
    let mut agents = processes.filter(|process| {
        let line = read(process.join("cmdline"));
        line.contains("\0agent\0") && line.contains(&config_file)
    });
    let status = read(agents.next().context("no agent runs")?.join("status"));
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).context("find VmHWM")?;
    Ok(peak.trim().trim_end_matches(" kB").parse::<f64>()? / 1024.0)
}

/// Forwards a request but withholds its end. A complete request would be answered and freed before the next one arrived.
async fn relay_withholding_end(listener: Arc<TcpListener>, to: String, until: Instant) -> Result<()> {
    let (mut from_client, mut to_client) = listener.accept().await?.0.into_split();
    let (mut from_agent, mut to_agent) = TcpStream::connect(to).await?.into_split();
    let forward = async {
        copy(&mut (&mut from_client).take(REQUEST_BYTES as u64), &mut to_agent).await?;
        sleep_until(until).await;
        copy(&mut from_client, &mut to_agent).await
    };
    tokio::select! {
        result = forward => result?,
        result = copy(&mut from_agent, &mut to_client) => result?,
    };
    Ok(())
}

/// Sends the large requests to the primary's agent, and checks that it stays below the memory limit. Returns its peak memory in
/// MiB.
pub(crate) async fn check_memory_limit(cluster: &Cluster) -> Result<f64> {
    let view = cluster.wait_healthy(cluster.failover_timeout()).await?;
    let primary = view.primary.context("a primary")?;
    // Impersonate a Raft follower, whose own requests can safely be delayed.
    let mut ids = cluster.members().iter().map(|member| member.id);
    let faulty = ids.find(|id| *id != primary && Some(*id) != view.leader).context("find a Raft follower")?;
    let files = certs::files(&cluster.tls_dir(), faulty);
    let tls = Tls::load(&files.ca, &files.cert, &files.key)?;
    // Any member may send this request, and it changes nothing.
    let request = Arc::new(PeerRequest::Passwords { nonce: 1, proof: "x".repeat(REQUEST_BYTES) });
    let listener = Arc::new(TcpListener::bind("127.0.0.1:0").await?);
    let (address, until) = (listener.local_addr()?.to_string(), Instant::now() + HOLD_TIME);
    let (mut requests, mut relays) = (JoinSet::new(), JoinSet::new());
    for _ in 0..REQUESTS {
        relays.spawn(relay_withholding_end(Arc::clone(&listener), cluster.member(primary)?.peer_address(), until));
        let (tls, address, request) = (tls.clone(), address.clone(), Arc::clone(&request));
        requests.spawn(async move { regent_consensus::call_address(&tls, &address, &request, REPLY_TIMEOUT).await });
    }
    while requests.join_next().await.is_some() {}
    let peak = peak_memory_mib(cluster, primary)?;
    ensure!(peak < MEMORY_LIMIT_MIB, "an agent takes {peak:.0} MiB for the requests of one member");
    ensure!(cluster.primary().await? == primary, "the primary's agent did not outlive them");
    Ok(peak)
}
