//! Tests the API with real HAProxy, Prometheus and promtool.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use regent_api::metrics::{LastFailover, Phase, RaftState};
use regent_api::{Api, ApiOptions, Metrics};
use regent_core::state::PromotionReason;
use regent_core::{EngineKind, MemberId};
use regent_kube::KubeMetrics;
use regent_router::{Router, RouterOptions};
use regent_testkit::{InTime as _, assert_in_time};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};

use crate::fake::FakeAgent;
use crate::http::get;
use crate::program::{Program, free_port, run_with_input};

const TIMEOUT: Duration = Duration::from_secs(120);

fn start(fake: &FakeAgent, member: &str) -> (Api, Arc<Metrics>) {
    let registry = Metrics::registry("shop", member).expect("labels");
    let metrics = Arc::new(Metrics::register(&registry).expect("register the metrics"));
    let any: SocketAddr = "127.0.0.1:0".parse().expect("address");
    // An agent also registers the Kubernetes and router metrics. They stay registered after the router is dropped.
    KubeMetrics::register(&registry).expect("register the Kubernetes metrics");
    Router::start(RouterOptions { read_only: Some(any), ..RouterOptions::new(any) }, &registry).expect("router");
    let options = ApiOptions::new(any);
    (Api::start(options, Arc::new(fake.clone()), Arc::clone(&metrics)).expect("the API starts"), metrics)
}

/// Records each metric once, so that the scrape contains every series.
fn record_all(metrics: &Metrics) {
    let elapsed = Duration::from_millis(12);
    metrics.lease.renewed(elapsed);
    metrics.lease.renew_failed("timeout");
    metrics.lease.fenced("kill", true);
    metrics.probes.succeeded("write", elapsed);
    metrics.probes.failed("write", "timeout");
    metrics.failover.ended(PromotionReason::Crash, true);
    metrics.failover.ended(PromotionReason::Switchover, true);
    metrics.failover.phase(Phase::Promote, elapsed);
    let last = LastFailover { timestamp_seconds: 1.7e9, duration: Duration::from_millis(71), lost: 0 };
    metrics.failover.set_last_failover(EngineKind::Postgres, last);
    metrics.rejoin.ended("reclone", true, elapsed);
    metrics.raft.observe(&RaftState { is_leader: true, leader: Some(1), term: 3, commit_index: 9, applied_index: 9 });
    metrics.raft.observe(&RaftState { is_leader: false, leader: Some(2), term: 4, commit_index: 9, applied_index: 9 });
    metrics.raft.fsync(elapsed);
    metrics.member.set_error("disk_full", true);
}

/// A fake database that identifies itself by sending `letter`.
async fn start_fake_database(letter: u8) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                stream.write_all(&[letter]).await.ok();
                // Keep the connection open until the client closes it.
                tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.ok();
            });
        }
    });
    address
}

async fn read_letter(port: u16) -> Option<char> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
    let mut letter = [0];
    timeout(Duration::from_secs(1), stream.read_exact(&mut letter)).await.ok()?.ok()?;
    Some(char::from(letter[0]))
}

/// Waits until HAProxy has routed every connection to the database `expected` for three check intervals. One reply proves
/// nothing, because HAProxy starts with all servers marked up. Returns the time until the first reply of that period.
async fn wait_for_letter(port: u16, expected: char) -> Duration {
    let started = Instant::now();
    let mut since = None;
    loop {
        let actual = read_letter(port).await;
        if actual == Some(expected) {
            let first = *since.get_or_insert_with(|| started.elapsed());
            if started.elapsed() - first > Duration::from_millis(600) {
                return first;
            }
        } else {
            since = None;
        }
        assert_in_time!(started.elapsed() < TIMEOUT, "HAProxy routes to {actual:?} instead of {expected}");
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn metrics_pass_promtool_and_are_all_documented() {
    let (api, metrics) = start(&FakeAgent::new(), "db-1");
    record_all(&metrics);
    let reply = get(api.address(), "/metrics").await;
    assert_eq!(reply.status, 200);
    let (clean, output) = run_with_input("promtool", "prometheus", &["check", "metrics"], &reply.body);
    assert!(clean && output.trim().is_empty(), "promtool check metrics:\n{output}");
    let page = include_str!("../../../../docs/reference/metrics.md");
    let names = reply.body.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_whitespace().next());
    assert!(reply.body.contains("\nregent_router_connections{"), "the router's metrics are missing");
    let missing: Vec<_> = names.filter(|name| !page.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "docs/reference/metrics.md lacks {missing:?}");
    for (name, label, value) in [
        ("regent_primary", "", "1"),
        ("regent_role", "role=\"primary\"", "1"),
        ("regent_raft_leader_changes_total", "", "1"),
        ("regent_errors", "what=\"disk_full\"", "1"),
        ("regent_lease_remaining_seconds", "", "2.5"),
    ] {
        let found = reply.body.lines().any(|line| {
            let wanted = [label, "cluster=\"shop\"", "member=\"db-1\""];
            line.starts_with(&format!("{name}{{"))
                && wanted.iter().all(|label| line.contains(label))
                && line.ends_with(&format!(" {value}"))
        });
        assert!(found, "{name}{{{label}}} {value} is missing in\n{}", reply.body);
    }
    metrics.member.set_error("disk_full", false);
    assert!(!get(api.address(), "/metrics").await.body.contains("disk_full"));
}

#[tokio::test]
async fn haproxy_with_the_usual_configuration_follows_the_primary() {
    let fake = FakeAgent::new();
    let (one, two) = (start(&fake, "db-1").0, start(&fake.for_member(2), "db-2").0);
    let (a, b) = (start_fake_database(b'A').await, start_fake_database(b'B').await);
    let (writes, reads) = (free_port(25_700), free_port(25_700));
    let mut text = String::from("global\n    maxconn 100\ndefaults\n    mode tcp\n    retries 2\n    timeout client 30m\n");
    text.push_str("    timeout connect 4s\n    timeout server 30m\n    timeout check 5s\n");
    for (name, port, path) in [("primary", writes, "/primary"), ("replicas", reads, "/replica?lag=10MB")] {
        let _ = write!(
            text,
            "listen {name}\n    bind 127.0.0.1:{port}\n    option httpchk OPTIONS {path}\n    http-check expect status 200\n"
        );
        text.push_str("    default-server inter 200ms fall 3 rise 2 on-marked-down shutdown-sessions\n");
        for (server, database, api) in [("db-1", a, &one), ("db-2", b, &two)] {
            let _ = writeln!(text, "    server {server} {database} maxconn 100 check port {}", api.address().port());
        }
    }
    let file = tempfile::NamedTempFile::new().expect("file");
    std::fs::write(file.path(), text).expect("written");
    let _haproxy = Program::start("haproxy", "haproxy", &["-db", "-f", file.path().to_str().expect("a UTF-8 path")]);
    wait_for_letter(writes, 'A').await;
    wait_for_letter(reads, 'B').await;
    let mut session = TcpStream::connect(("127.0.0.1", writes)).await.expect("connect");
    session.read_exact(&mut [0]).await.expect("A answers");
    fake.promote(MemberId(2), PromotionReason::Crash);
    println!("HAProxy routes writes to the new primary after {:?}", wait_for_letter(writes, 'B').await);
    wait_for_letter(reads, 'A').await;
    let ended = timeout(TIMEOUT, session.read(&mut [0])).await.in_time("the old session is shut down");
    assert!(matches!(ended, Ok(0) | Err(_)));
}

#[tokio::test]
async fn prometheus_scrapes_the_metrics() {
    let fake = FakeAgent::new();
    let ((one, metrics), (two, _)) = (start(&fake, "db-1"), start(&fake.for_member(2), "db-2"));
    record_all(&metrics);
    let directory = tempfile::tempdir().expect("directory");
    let port = free_port(25_800);
    let config = directory.path().join("prometheus.yml");
    let text = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 1s}}\nscrape_configs:\n- job_name: regent\n  honor_labels: true\n  static_configs:\n  - targets: ['{}', '{}']\n",
        one.address(),
        two.address()
    );
    std::fs::write(&config, text).expect("written");
    let arguments = [
        format!("--config.file={}", config.display()),
        format!("--storage.tsdb.path={}", directory.path().join("data").display()),
        format!("--web.listen-address=127.0.0.1:{port}"),
        "--log.level=error".to_owned(),
    ];
    let _prometheus = Program::start("prometheus", "prometheus", &arguments.each_ref().map(String::as_str));
    let address: SocketAddr = format!("127.0.0.1:{port}").parse().expect("address");
    let started = Instant::now();
    loop {
        if TcpStream::connect(address).await.is_ok() {
            let query = "/api/v1/query?query=sum(regent_primary)%2B10*count(regent_writable)";
            let reply = get(address, query).await;
            if reply.status == 200 && reply.json()["data"]["result"][0]["value"][1] == "21" {
                break;
            }
        }
        assert_in_time!(started.elapsed() < TIMEOUT, "Prometheus has not scraped both members");
        sleep(Duration::from_millis(100)).await;
    }
    let histogram = "/api/v1/query?query=histogram_quantile(0.5,regent_failover_phase_seconds_bucket%7Bphase=%22promote%22%7D)";
    loop {
        let value = get(address, histogram).await.json();
        if value["data"]["result"][0]["value"][1].is_string() {
            return;
        }
        assert_in_time!(started.elapsed() < TIMEOUT, "{value}");
        sleep(Duration::from_millis(100)).await;
    }
}
