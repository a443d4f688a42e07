//! The API with the real programs that people put before it: HAProxy, Prometheus, promtool.

#[path = "support/fake.rs"]
mod fake;
#[path = "support/http.rs"]
mod http;
#[path = "support/program.rs"]
mod program;

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fake::Fake;
use http::get;
use program::{Program, filter, free_port};
use regent_api::metrics::{LastFailover, Phase, RaftState};
use regent_api::{Api, ApiOptions, Metrics};
use regent_core::state::AppointReason;
use regent_core::{EngineKind, MemberId};
use regent_kube::KubeMetrics;
use regent_router::{Router, RouterOptions};
use regent_testkit::{InTime as _, assert_in_time};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep, timeout};

const PATIENCE: Duration = Duration::from_secs(120);

fn start(fake: &Fake, member: &str) -> (Api, Arc<Metrics>) {
    let registry = Metrics::registry("shop", member).expect("labels");
    let metrics = Arc::new(Metrics::register(&registry).expect("figures"));
    let any: SocketAddr = "127.0.0.1:0".parse().expect("address");
    // What else an agent registers: its router's figures stay when it has ended.
    KubeMetrics::register(&registry).expect("figures of Kubernetes");
    Router::start(RouterOptions { read_only: Some(any), ..RouterOptions::new(any) }, &registry).expect("router");
    let options = ApiOptions::new(any);
    (Api::start(options, Arc::new(fake.clone()), Arc::clone(&metrics)).expect("the API starts"), metrics)
}

/// Every figure once, so that the text holds every series.
fn drive(metrics: &Metrics) {
    let some = Duration::from_millis(12);
    metrics.lease.renewed(some);
    metrics.lease.renew_failed("timeout");
    metrics.lease.fenced("kill", true);
    metrics.probes.succeeded("write", some);
    metrics.probes.failed("write", "timeout");
    metrics.failover.ended(AppointReason::Crash, true);
    metrics.failover.ended(AppointReason::Switchover, true);
    metrics.failover.phase(Phase::Promote, some);
    let last = LastFailover { timestamp_seconds: 1.7e9, duration: Duration::from_millis(71), lost: 0 };
    metrics.failover.last(EngineKind::Postgres, last);
    metrics.rejoin.ended("reclone", true, some);
    metrics.raft.observe(&RaftState { is_leader: true, leader: Some(1), term: 3, commit_index: 9, applied_index: 9 });
    metrics.raft.observe(&RaftState { is_leader: false, leader: Some(2), term: 4, commit_index: 9, applied_index: 9 });
    metrics.raft.fsync(some);
    metrics.member.set_error("disk_full", true);
}

/// A database that says its letter.
async fn database(letter: u8) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("listen");
    let address = listener.local_addr().expect("bound");
    tokio::spawn(async move {
        while let Ok((mut stream, _)) = listener.accept().await {
            tokio::spawn(async move {
                stream.write_all(&[letter]).await.ok();
                // Until the client goes away.
                tokio::io::copy(&mut stream, &mut tokio::io::sink()).await.ok();
            });
        }
    });
    address
}

async fn letter(port: u16) -> Option<char> {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.ok()?;
    let mut letter = [0];
    timeout(Duration::from_secs(1), stream.read_exact(&mut letter)).await.ok()?.ok()?;
    Some(char::from(letter[0]))
}

/// Until nothing but `expected` has answered for three check intervals: HAProxy starts with all servers up. Returns when the
/// first of these answers came.
async fn until_letter(port: u16, expected: char) -> Duration {
    let began = Instant::now();
    let mut since = None;
    loop {
        let seen = letter(port).await;
        if seen == Some(expected) {
            let first = *since.get_or_insert_with(|| began.elapsed());
            if began.elapsed() - first > Duration::from_millis(600) {
                return first;
            }
        } else {
            since = None;
        }
        assert_in_time!(began.elapsed() < PATIENCE, "HAProxy leads to {seen:?} instead of {expected}");
        sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn promtool_finds_nothing_to_criticise_and_the_documentation_lists_every_figure() {
    let (api, metrics) = start(&Fake::new(), "db-1");
    drive(&metrics);
    let answer = get(api.address(), "/metrics").await;
    assert_eq!(answer.status, 200);
    let (clean, said) = filter("promtool", "prometheus", &["check", "metrics"], &answer.body);
    assert!(clean && said.trim().is_empty(), "promtool check metrics:\n{said}");
    let page = include_str!("../../../docs/reference/metrics.md");
    let names = answer.body.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_whitespace().next());
    assert!(answer.body.contains("\nregent_router_connections{"), "the router's figures are missing");
    let missing: Vec<_> = names.filter(|name| !page.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "docs/reference/metrics.md lacks {missing:?}");
    for (name, label, value) in [
        ("regent_primary", "", "1"),
        ("regent_role", "role=\"primary\"", "1"),
        ("regent_raft_leader_changes_total", "", "1"),
        ("regent_errors", "what=\"disk_full\"", "1"),
        ("regent_lease_remaining_seconds", "", "2.5"),
    ] {
        let found = answer.body.lines().any(|line| {
            let wanted = [label, "cluster=\"shop\"", "member=\"db-1\""];
            line.starts_with(&format!("{name}{{"))
                && wanted.iter().all(|label| line.contains(label))
                && line.ends_with(&format!(" {value}"))
        });
        assert!(found, "{name}{{{label}}} {value} is missing in\n{}", answer.body);
    }
    metrics.member.set_error("disk_full", false);
    assert!(!get(api.address(), "/metrics").await.body.contains("disk_full"));
}

#[tokio::test]
async fn haproxy_with_the_usual_configuration_follows_the_primary() {
    let fake = Fake::new();
    let (one, two) = (start(&fake, "db-1").0, start(&fake.other(2), "db-2").0);
    let (a, b) = (database(b'A').await, database(b'B').await);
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
    let _haproxy = Program::start("haproxy", "haproxy", &["-db", "-f", file.path().to_str().expect("a plain path")]);
    until_letter(writes, 'A').await;
    until_letter(reads, 'B').await;
    let mut session = TcpStream::connect(("127.0.0.1", writes)).await.expect("connect");
    session.read_exact(&mut [0]).await.expect("A answers");
    fake.appoint(MemberId(2), AppointReason::Crash);
    println!("HAProxy leads writes to the new primary after {:?}", until_letter(writes, 'B').await);
    until_letter(reads, 'A').await;
    let ended = timeout(PATIENCE, session.read(&mut [0])).await.in_time("the old session is shut down");
    assert!(matches!(ended, Ok(0) | Err(_)));
}

#[tokio::test]
async fn prometheus_scrapes_the_figures() {
    let fake = Fake::new();
    let ((one, metrics), (two, _)) = (start(&fake, "db-1"), start(&fake.other(2), "db-2"));
    drive(&metrics);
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
    let began = Instant::now();
    loop {
        if TcpStream::connect(address).await.is_ok() {
            let query = "/api/v1/query?query=sum(regent_primary)%2B10*count(regent_writable)";
            let answer = get(address, query).await;
            if answer.status == 200 && answer.json()["data"]["result"][0]["value"][1] == "21" {
                break;
            }
        }
        assert_in_time!(began.elapsed() < PATIENCE, "Prometheus has not scraped both members");
        sleep(Duration::from_millis(100)).await;
    }
    let histogram = "/api/v1/query?query=histogram_quantile(0.5,regent_failover_phase_seconds_bucket%7Bphase=%22promote%22%7D)";
    loop {
        let value = get(address, histogram).await.json();
        if value["data"]["result"][0]["value"][1].is_string() {
            return;
        }
        assert_in_time!(began.elapsed() < PATIENCE, "{value}");
        sleep(Duration::from_millis(100)).await;
    }
}
