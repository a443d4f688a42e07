//! What other programs learn from real members: HAProxy as people set it up for Patroni, promtool, a reader of JSON logs.

#[path = "live/common.rs"]
mod common;
#[path = "../../agent/api/tests/support/program.rs"]
mod program;
#[path = "live/scene.rs"]
mod scene;

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use program::{Program, filter, free_port};
use regent_chaos::cluster::Cluster;
use regent_chaos::ensure_in_time;
use regent_core::state::{AppointReason, HistoryEntry};
use regent_core::{EngineKind, Epoch, MemberId};

/// For HAProxy to lead where it should, and for a scrape to show it.
const PATIENCE: Duration = Duration::from_secs(30);

/// HAProxy before all members; ended when dropped.
struct Balancer {
    _program: Program,
    socket: PathBuf,
}

impl Balancer {
    /// The configuration of Patroni's documentation, with a shorter interval.
    fn start(cluster: &Cluster) -> Result<Self> {
        let socket = cluster.base().join("haproxy.sock");
        let lag = if cluster.engine() == EngineKind::Postgres { "10MB" } else { "1000" };
        let mut text = format!("global\n    maxconn 100\n    stats socket {} mode 600 level user\n", socket.display());
        text.push_str("defaults\n    mode tcp\n    retries 2\n    timeout client 30m\n    timeout connect 4s\n");
        text.push_str("    timeout server 30m\n    timeout check 5s\n");
        for (name, path) in [("primary", "/primary".to_owned()), ("replicas", format!("/replica?lag={lag}"))] {
            let port = free_port(25_600);
            write!(text, "listen {name}\n    bind 127.0.0.1:{port}\n    option httpchk OPTIONS {path}\n")?;
            text.push_str("    http-check expect status 200\n");
            text.push_str("    default-server inter 200ms fall 3 rise 2 on-marked-down shutdown-sessions\n");
            for member in cluster.databases() {
                let (address, api) = (member.database_address(), member.ports.api);
                writeln!(text, "    server {} {address} maxconn 100 check port {api}", member.id.0)?;
            }
        }
        let file = cluster.base().join("haproxy.cfg");
        std::fs::write(&file, text)?;
        let arguments = ["-db", "-f", file.to_str().context("a plain path")?];
        Ok(Self { _program: Program::start("haproxy", "haproxy", &arguments), socket })
    }

    /// The members to which it leads clients of `listener`.
    fn leads_to(&self, listener: &str) -> Result<Vec<MemberId>> {
        let mut stream = UnixStream::connect(&self.socket)?;
        stream.set_read_timeout(Some(Duration::from_secs(2)))?;
        stream.write_all(b"show stat\n")?;
        let mut table = String::new();
        stream.read_to_string(&mut table)?;
        let mut rows = table.lines().map(|line| line.split(',').collect::<Vec<_>>());
        let status = rows.next().and_then(|names| names.iter().position(|name| *name == "status")).context("a status")?;
        let up = rows.filter(|row| row.len() > status && row[0] == listener && row[status].starts_with("UP"));
        Ok(up.filter_map(|row| row[1].parse().ok().map(MemberId)).collect())
    }

    async fn until_it_leads(&self, primary: MemberId, replicas: &[MemberId]) -> Result<()> {
        let began = Instant::now();
        loop {
            let seen = self.leads_to("primary").and_then(|primary| Ok((primary, self.leads_to("replicas")?)));
            if seen.as_ref().is_ok_and(|seen| (&seen.0[..], &seen.1[..]) == (&[primary][..], replicas)) {
                return Ok(());
            }
            ensure_in_time!(began.elapsed() < PATIENCE, "HAProxy leads to {seen:?} instead of {primary} and {replicas:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn all_but(cluster: &Cluster, primary: MemberId) -> Vec<MemberId> {
    cluster.databases().map(|member| member.id).filter(|id| *id != primary).collect()
}

/// The value of a series without labels of its own; `None` where it is absent.
fn value(metrics: &str, name: &str) -> Option<f64> {
    let line = metrics.lines().find(|line| line.starts_with(&format!("{name}{{")))?;
    line.rsplit(' ').next()?.parse().ok()
}

/// Each member's figures are well made, documented, and say what they are for.
async fn figures(cluster: &Cluster, primary: MemberId) -> Result<()> {
    let page = include_str!("../../docs/reference/metrics.md");
    let lag = if cluster.engine() == EngineKind::Postgres { "bytes" } else { "transactions" };
    for id in cluster.databases().map(|member| member.id) {
        let (status, body) = cluster.get(id, "/metrics").await?;
        ensure!(status == 200, "{id} answers {status}");
        let text = String::from_utf8(body.to_vec())?;
        let (clean, said) = filter("promtool", "prometheus", &["check", "metrics"], &text);
        ensure!(clean && said.trim().is_empty(), "promtool check metrics of {id}:\n{said}");
        let names = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_whitespace().next());
        let missing: Vec<_> = names.filter(|name| !page.contains(&format!("`{name}`"))).collect();
        ensure!(missing.is_empty(), "docs/reference/metrics.md lacks {missing:?}");
        let serves = id == primary;
        let attached = value(&text, "regent_sync_attached");
        ensure!(attached == serves.then_some(2.0), "{id}: {attached:?} replicas are attached");
        let known = value(&text, &format!("regent_replication_lag_{lag}")).is_some();
        ensure!(known != serves, "{id}: lag known: {known}");
        ensure!(value(&text, "regent_writable") == Some(f64::from(u8::from(serves))), "{id}: writable");
        ensure!(value(&text, "regent_raft_fsync_duration_seconds_count") > Some(0.0), "{id}: no sync of the log was timed");
        let age = value(&text, "regent_report_age_seconds");
        ensure!(age.is_some_and(|age| age < 5.0), "{id}: the age of its reports is {age:?}");
        let grants = value(&text, "regent_renew_duration_seconds_count");
        ensure!((grants > Some(0.0)) == serves, "{id}: {grants:?} renewals were granted");
        let (_, patroni) = cluster.get(id, "/patroni").await?;
        let patroni: serde_json::Value = serde_json::from_slice(&patroni)?;
        ensure!(patroni["server_version"].as_u64() > Some(80_000), "{id}: {patroni}");
    }
    Ok(())
}

/// What changes by itself is told a moment later.
async fn until_told(cluster: &Cluster, primary: MemberId) -> Result<()> {
    let began = Instant::now();
    while let Err(error) = figures(cluster, primary).await {
        ensure_in_time!(began.elapsed() < PATIENCE, "{error:#}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Whether the JSON log at `path` has a line with `words` in the span of the failover to `epoch`.
fn tells(path: &Path, epoch: Epoch, words: &str) -> bool {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let lines = text.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    lines.into_iter().any(|line| {
        let of_it = line["span"]["name"] == "failover" && line["span"]["epoch"] == epoch.0;
        of_it && line["fields"].to_string().contains(words)
    })
}

async fn watch(cluster: &Cluster) -> Result<()> {
    let view = cluster.wait_bootstrapped().await?;
    let old = view.primary.context("a primary")?;
    let balancer = Balancer::start(cluster)?;
    balancer.until_it_leads(old, &all_but(cluster, old)).await?;
    until_told(cluster, old).await?;
    let began = Instant::now();
    cluster.kill_server(old)?;
    let served = cluster.wait_served_after(view.epoch, PATIENCE).await?;
    let took = began.elapsed().as_secs_f64() * 1000.0;
    let entry: &HistoryEntry = served.history.last().context("a history")?;
    let told = entry.until_writable_ms();
    ensure!(entry.reason == AppointReason::Crash && told > 0.0 && told < took, "{told} ms of {took} ms: {entry:?}");
    let healthy = cluster.wait_healthy(cluster.patience()).await?;
    let new = healthy.primary.context("a primary")?;
    balancer.until_it_leads(new, &all_but(cluster, new)).await?;
    let log = |id: MemberId| cluster.logs().into_iter().find(|path| path.ends_with(format!("m{}-agent.log", id.0)));
    let promoted = log(served.primary.context("a primary")?).context("its log")?;
    ensure!(tells(&promoted, entry.epoch, "Promote"), "{} has no line of {}", promoted.display(), entry.epoch);
    let appointed = cluster.logs().iter().any(|path| tells(path, entry.epoch, "promoting"));
    ensure!(appointed, "no log tells who was appointed in {}", entry.epoch);
    Ok(())
}

#[test]
fn haproxy_prometheus_and_readers_of_logs_are_told_what_is_so() {
    scene::on_each_engine("live watched", |engine| Cluster::builder(engine).json_logs(true), watch);
}
