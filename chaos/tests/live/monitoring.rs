//! Monitoring integrations on real members: HAProxy configured as for Patroni, promtool, and JSON logs.

use std::fmt::Write as _;
use std::io::{Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use regent_chaos::cluster::Cluster;
use regent_chaos::ensure_in_time;
use regent_core::state::{HistoryEntry, PromotionReason};
use regent_core::{EngineKind, Epoch, MemberId};

use crate::program::{Program, free_port, run_with_input};
use crate::scenario;

/// Time for HAProxy and the metrics to reflect a change.
const TIMEOUT: Duration = Duration::from_secs(30);

/// HAProxy in front of all members, stopped on drop.
struct Balancer {
    _program: Program,
    socket: PathBuf,
}

impl Balancer {
    /// Starts HAProxy with the configuration from Patroni's documentation, but a shorter health check interval.
    fn start(cluster: &Cluster) -> Result<Self> {
        let socket = cluster.base_dir().join("haproxy.sock");
        let lag = if cluster.engine() == EngineKind::Postgres { "10MB" } else { "1000" };
        let mut text = format!("global\n    maxconn 100\n    stats socket {} mode 600 level user\n", socket.display());
        text.push_str("defaults\n    mode tcp\n    retries 2\n    timeout client 30m\n    timeout connect 4s\n");
        text.push_str("    timeout server 30m\n    timeout check 5s\n");
        for (name, path) in [("primary", "/primary".to_owned()), ("replicas", format!("/replica?lag={lag}"))] {
            let port = free_port(25_600);
            write!(text, "listen {name}\n    bind 127.0.0.1:{port}\n    option httpchk OPTIONS {path}\n")?;
            text.push_str("    http-check expect status 200\n");
            text.push_str("    default-server inter 200ms fall 3 rise 2 on-marked-down shutdown-sessions\n");
            for member in cluster.database_members() {
                let (address, api) = (member.database_address(), member.ports.api);
                writeln!(text, "    server {} {address} maxconn 100 check port {api}", member.id.0)?;
            }
        }
        let file = cluster.base_dir().join("haproxy.cfg");
        std::fs::write(&file, text)?;
        let arguments = ["-db", "-f", file.to_str().context("a UTF-8 path")?];
        Ok(Self { _program: Program::start("haproxy", "haproxy", &arguments), socket })
    }

    /// The members to which HAProxy routes the clients of `listener`.
    fn backends(&self, listener: &str) -> Result<Vec<MemberId>> {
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

    async fn wait_for_backends(&self, primary: MemberId, replicas: &[MemberId]) -> Result<()> {
        let started = Instant::now();
        loop {
            let actual = self.backends("primary").and_then(|primary| Ok((primary, self.backends("replicas")?)));
            if actual.as_ref().is_ok_and(|actual| (&actual.0[..], &actual.1[..]) == (&[primary][..], replicas)) {
                return Ok(());
            }
            ensure_in_time!(started.elapsed() < TIMEOUT, "HAProxy leads to {actual:?} instead of {primary} and {replicas:?}");
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }
}

fn replica_ids(cluster: &Cluster, primary: MemberId) -> Vec<MemberId> {
    cluster.database_members().map(|member| member.id).filter(|id| *id != primary).collect()
}

/// The value of a metric that has a single series, or `None` if it is absent.
fn metric_value(metrics: &str, name: &str) -> Option<f64> {
    let line = metrics.lines().find(|line| line.starts_with(&format!("{name}{{")))?;
    line.rsplit(' ').next()?.parse().ok()
}

/// Checks that each member's metrics are well-formed, documented and correct.
async fn check_metrics(cluster: &Cluster, primary: MemberId) -> Result<()> {
    let page = include_str!("../../../docs/reference/metrics.md");
    let lag = if cluster.engine() == EngineKind::Postgres { "bytes" } else { "transactions" };
    for id in cluster.database_members().map(|member| member.id) {
        let (status, body) = cluster.api_get(id, "/metrics").await?;
        ensure!(status == 200, "{id} answers {status}");
        let text = String::from_utf8(body.to_vec())?;
        let (clean, output) = run_with_input("promtool", "prometheus", &["check", "metrics"], &text);
        ensure!(clean && output.trim().is_empty(), "promtool check metrics of {id}:\n{output}");
        let names = text.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_whitespace().next());
        let missing: Vec<_> = names.filter(|name| !page.contains(&format!("`{name}`"))).collect();
        ensure!(missing.is_empty(), "docs/reference/metrics.md lacks {missing:?}");
        let is_primary = id == primary;
        let attached = metric_value(&text, "regent_sync_attached");
        ensure!(attached == is_primary.then_some(2.0), "{id}: {attached:?} replicas are attached");
        let known = metric_value(&text, &format!("regent_replication_lag_{lag}")).is_some();
        ensure!(known != is_primary, "{id}: lag known: {known}");
        ensure!(metric_value(&text, "regent_writable") == Some(f64::from(u8::from(is_primary))), "{id}: writable");
        ensure!(
            metric_value(&text, "regent_raft_fsync_duration_seconds_count") > Some(0.0),
            "{id}: no Raft log fsync was measured"
        );
        let age = metric_value(&text, "regent_report_age_seconds");
        ensure!(age.is_some_and(|age| age < 5.0), "{id}: the age of its reports is {age:?}");
        let grants = metric_value(&text, "regent_renew_duration_seconds_count");
        ensure!((grants > Some(0.0)) == is_primary, "{id}: {grants:?} renewals were granted");
        let (_, patroni) = cluster.api_get(id, "/patroni").await?;
        let patroni: serde_json::Value = serde_json::from_slice(&patroni)?;
        ensure!(patroni["server_version"].as_u64() > Some(80_000), "{id}: {patroni}");
    }
    Ok(())
}

/// Retries `check_metrics` until it passes, because metrics lag slightly behind the cluster's state.
async fn wait_for_metrics(cluster: &Cluster, primary: MemberId) -> Result<()> {
    let started = Instant::now();
    while let Err(error) = check_metrics(cluster, primary).await {
        ensure_in_time!(started.elapsed() < TIMEOUT, "{error:#}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}

/// Whether the JSON log at `path` has a line with `expected` in the span of the failover to `epoch`.
fn log_contains(path: &Path, epoch: Epoch, expected: &str) -> bool {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    let lines = text.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
    lines.into_iter().any(|line| {
        let in_span = line["span"]["name"] == "failover" && line["span"]["epoch"] == epoch.0;
        in_span && line["fields"].to_string().contains(expected)
    })
}

async fn monitor_failover(cluster: &Cluster) -> Result<()> {
    let view = cluster.wait_bootstrapped().await?;
    let old = view.primary.context("a primary")?;
    let balancer = Balancer::start(cluster)?;
    balancer.wait_for_backends(old, &replica_ids(cluster, old)).await?;
    wait_for_metrics(cluster, old).await?;
    let started = Instant::now();
    cluster.kill_server(old)?;
    let served = cluster.wait_primary_after(view.epoch, TIMEOUT).await?;
    let elapsed = started.elapsed().as_secs_f64() * 1000.0;
    let entry: &HistoryEntry = served.history.last().context("a history")?;
    let reported = entry.until_writable_ms();
    ensure!(
        entry.reason == PromotionReason::Crash && reported > 0.0 && reported < elapsed,
        "{reported} ms of {elapsed} ms: {entry:?}"
    );
    let healthy = cluster.wait_healthy(cluster.failover_timeout()).await?;
    let new = healthy.primary.context("a primary")?;
    balancer.wait_for_backends(new, &replica_ids(cluster, new)).await?;
    let log = |id: MemberId| cluster.logs().into_iter().find(|path| path.ends_with(format!("m{}-agent.log", id.0)));
    let primary_log = log(served.primary.context("a primary")?).context("find the agent log")?;
    ensure!(log_contains(&primary_log, entry.epoch, "Promote"), "{} has no line of {}", primary_log.display(), entry.epoch);
    let is_logged = cluster.logs().iter().any(|path| log_contains(path, entry.epoch, "promoting"));
    ensure!(is_logged, "no log names the member promoted in {}", entry.epoch);
    Ok(())
}

#[test]
fn haproxy_metrics_and_json_logs_reflect_cluster_state() {
    scenario::on_each_engine("live monitoring", |engine| Cluster::builder(engine).json_logs(true), monitor_failover);
}
