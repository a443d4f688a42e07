//! Tests the chart's Grafana dashboard and alerts against a real Prometheus that scrapes real API ports.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use regent_api::metrics::{LastFailover, Phase};
use regent_api::{Api, ApiOptions, Metrics};
use regent_core::EngineKind;
use regent_core::backup::{BackupStatus, BaseStatus, Requests};
use regent_core::counts::ServerCounters;
use regent_core::state::PromotionReason;
use regent_kube::KubeMetrics;
use regent_router::{Router, RouterOptions};
use regent_testkit::assert_in_time;
use serde_json::Value;
use tokio::time::{Instant, sleep};

use crate::fake::FakeAgent;
use crate::http::get;
use crate::program::{Program, free_port};

const TIMEOUT: Duration = Duration::from_secs(120);
/// Series that this setup lacks: it has no MySQL, running clone, published Service or controller.
const ABSENT_SERIES: [&str; 4] =
    ["regent_replication_lag_transactions", "regent_rejoin_progress_ratio", "regent_published{", "regent_controller_"];

/// One agent's API, with all metrics that an agent registers.
struct Agent {
    api: Api,
    _router: Router,
}

fn start_agent(fake: &FakeAgent, member: &str) -> Agent {
    let registry = Metrics::registry("shop", member).expect("labels");
    let metrics = Arc::new(Metrics::register(&registry).expect("register the metrics"));
    KubeMetrics::register(&registry).expect("register the Kubernetes metrics");
    let any: SocketAddr = "127.0.0.1:0".parse().expect("address");
    let router = Router::start(RouterOptions { read_only: Some(any), ..RouterOptions::new(any) }, &registry).expect("router");
    metrics.probes.failed("write", "timeout");
    metrics.failover.phase(Phase::Promote, Duration::from_millis(12));
    let last = LastFailover { timestamp_seconds: 1.7e9, duration: Duration::from_millis(71), lost: 0 };
    metrics.failover.set_last_failover(EngineKind::Postgres, last);
    metrics.failover.ended(PromotionReason::Crash, true);
    metrics.member.set_error("disk_full", true);
    metrics.database.update(Some(&sample_counters()));
    Agent { api: Api::start(ApiOptions::new(any), Arc::new(fake.clone()), metrics).expect("the API starts"), _router: router }
}

fn sample_counters() -> ServerCounters {
    ServerCounters {
        connections: Some(7),
        connections_max: Some(100),
        transactions: Some(1000),
        oldest_transaction_s: Some(0.5),
        longest_statement_s: Some(0.1),
        waiting: Some(0),
        cache_hits: Some(900),
        cache_misses: Some(100),
        temporary: Some(1),
        id_age: Some(5000),
        databases: vec![("app".to_owned(), 8 << 20)],
    }
}

/// Substitutes the variables as Grafana would.
fn expand_variables(query: &str) -> String {
    query.replace("$namespace", "db").replace("$cluster", "shop").replace("$__rate_interval", "10s")
}

/// Every query of the dashboard, its annotations included, with the title of its panel.
fn dashboard_queries() -> Vec<(String, String)> {
    let text = include_str!("../../../../charts/regent/files/dashboard.json");
    let page: Value = serde_json::from_str(text).expect("the dashboard is JSON");
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let expr = |value: &Value| expand_variables(value.as_str().expect("a query"));
    let mut queries = Vec::new();
    for panel in list(&page["panels"]) {
        let title = panel["title"].as_str().expect("a title").to_owned();
        queries.extend(list(&panel["targets"]).iter().map(|target| (title.clone(), expr(&target["expr"]))));
    }
    queries.extend(list(&page["annotations"]["list"]).iter().map(|each| ("annotation".to_owned(), expr(&each["expr"]))));
    queries
}

/// Starts Prometheus on the agents and waits until it has scraped each of them several times.
async fn start_prometheus(agents: &[&Agent], directory: &std::path::Path) -> (Program, SocketAddr) {
    let port = free_port(25_900);
    let targets: Vec<String> = agents.iter().map(|agent| format!("'{}'", agent.api.address())).collect();
    let text = format!(
        "global: {{scrape_interval: 1s, scrape_timeout: 1s}}\nscrape_configs:\n- job_name: regent\n  honor_labels: true\n  static_configs:\n  - targets: [{}]\n    labels: {{namespace: db}}\n",
        targets.join(", ")
    );
    let config = directory.join("prometheus.yml");
    std::fs::write(&config, text).expect("written");
    let arguments = [
        format!("--config.file={}", config.display()),
        format!("--storage.tsdb.path={}", directory.join("data").display()),
        format!("--web.listen-address=127.0.0.1:{port}"),
        "--log.level=error".to_owned(),
    ];
    let program = Program::start("prometheus", "prometheus", &arguments.each_ref().map(String::as_str));
    let address: SocketAddr = format!("127.0.0.1:{port}").parse().expect("address");
    let started = Instant::now();
    loop {
        if tokio::net::TcpStream::connect(address).await.is_ok() {
            let samples = run_query(address, "min(count_over_time(regent_build_info[10s]))").await.unwrap_or_default();
            let scrapes = samples.first().and_then(|sample| sample["value"][1].as_str()?.parse::<f64>().ok());
            if scrapes.is_some_and(|scrapes| scrapes > 2.0) {
                return (program, address);
            }
        }
        assert_in_time!(started.elapsed() < TIMEOUT, "Prometheus has not scraped the agents");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Returns the samples, or the error or warnings from Prometheus.
async fn run_query(address: SocketAddr, query: &str) -> Result<Vec<Value>, String> {
    let mut path = String::from("/api/v1/query?query=");
    for byte in query.bytes() {
        let _ = write!(path, "%{byte:02X}");
    }
    let reply = get(address, &path).await;
    if reply.status != 200 {
        return Err(reply.body);
    }
    let mut json = reply.json();
    if let Some(warnings) = json.get("warnings") {
        return Err(warnings.to_string());
    }
    Ok(json["data"]["result"].as_array_mut().map(std::mem::take).unwrap_or_default())
}

/// Retries while there is no data, because a late scrape removes its series until the next one.
async fn poll_query(address: SocketAddr, query: &str, may_be_absent: bool) -> Result<Vec<Value>, String> {
    let started = Instant::now();
    loop {
        let reply = run_query(address, query).await;
        if may_be_absent || started.elapsed() > TIMEOUT || reply.as_ref().is_ok_and(|samples| !samples.is_empty()) {
            return reply;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// A one-hour-old base backup, with archived WAL.
fn sample_backup_status() -> BackupStatus {
    let base = BaseStatus { at_ms: 1_700_000_000_000, stored: 1 << 30, verified: true, ..BaseStatus::default() };
    BackupStatus {
        at_ms: 1_700_003_600_000,
        archives: true,
        restorable_ms: Some(1_700_003_600_000),
        window: vec![(1_700_000_000_000, 1_700_003_600_000)],
        bases: vec![base],
        stored_bytes: 1 << 30,
        requests: Requests { put: 720, get: 3, list: 120, delete: 0 },
        ..BackupStatus::default()
    }
}

#[tokio::test]
async fn every_dashboard_query_returns_data_from_a_real_scrape() {
    let fake = FakeAgent::new();
    fake.with_state(|state| state.backups = Some(sample_backup_status()));
    let (one, two) = (start_agent(&fake, "db-1"), start_agent(&fake.for_member(2), "db-2"));
    let directory = tempfile::tempdir().expect("directory");
    let (_program, address) = start_prometheus(&[&one, &two], directory.path()).await;
    let queries = dashboard_queries();
    assert!(queries.len() > 60, "only {} queries were found", queries.len());
    let mut failures = Vec::new();
    for (title, query) in queries {
        let may_be_absent =
            ABSENT_SERIES.iter().any(|name| query.contains(name)) || query.ends_with("== 1") || query.ends_with("> 0");
        match poll_query(address, &query, may_be_absent).await {
            Ok(samples) if samples.is_empty() && !may_be_absent => failures.push(format!("{title}: no data: {query}")),
            Ok(_) => {}
            Err(error) => failures.push(format!("{title}: {error}: {query}")),
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

#[tokio::test]
async fn panels_show_the_values_that_agents_report() {
    let fake = FakeAgent::new();
    let (one, two) = (start_agent(&fake, "db-1"), start_agent(&fake.for_member(2), "db-2"));
    let directory = tempfile::tempdir().expect("directory");
    let (_program, address) = start_prometheus(&[&one, &two], directory.path()).await;
    let queries = dashboard_queries();
    let query_of =
        |title: &str| queries.iter().find(|(panel, _)| panel == title).map(|(_, query)| query.clone()).expect("a panel");
    let primary = poll_query(address, &query_of("Primary"), false).await.expect("an answer");
    assert_eq!((primary.len(), &primary[0]["metric"]["member"]), (1, &Value::from("db-1")));
    let value = |samples: Vec<Value>| samples[0]["value"][1].as_str().expect("a value").to_owned();
    assert_eq!(value(poll_query(address, &query_of("Epoch"), false).await.expect("an answer")), "7");
    let started = Instant::now();
    while value(poll_query(address, &query_of("Agents heard"), false).await.expect("an answer")) != "2" {
        assert_in_time!(started.elapsed() < TIMEOUT, "the panel does not count both agents");
        sleep(Duration::from_millis(200)).await;
    }
}

#[test]
fn every_metric_in_the_dashboard_and_alerts_is_documented() {
    let page = include_str!("../../../../docs/reference/metrics.md");
    let texts = [
        include_str!("../../../../charts/regent/files/dashboard.json"),
        include_str!("../../../../charts/regent/files/alerts.yaml"),
    ];
    let words = texts.iter().flat_map(|text| text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_'));
    let names = words.filter(|word| word.starts_with("regent_") || word.starts_with("process_"));
    let missing: std::collections::BTreeSet<&str> =
        names.map(|name| name.trim_end_matches("_bucket")).filter(|name| !page.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "docs/reference/metrics.md lacks {missing:?}");
}

#[test]
fn every_alert_is_documented() {
    let page = include_str!("../../../../docs/operate/monitoring.md");
    let alerts = include_str!("../../../../charts/regent/files/alerts.yaml")
        .lines()
        .filter_map(|line| line.trim().strip_prefix("- alert: "));
    let missing: Vec<&str> = alerts.filter(|name| !page.contains(&format!("| `{name}` |"))).collect();
    assert!(missing.is_empty(), "docs/operate/monitoring.md lacks {missing:?}");
}
