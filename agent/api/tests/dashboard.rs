//! The Grafana dashboard and the alerts of the chart, asked of a real Prometheus that scrapes real agents' API ports.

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
use program::{Program, free_port};
use regent_api::metrics::{LastFailover, Phase};
use regent_api::{Api, ApiOptions, Metrics};
use regent_core::EngineKind;
use regent_core::backup::{BackupStatus, BaseStatus, Requests};
use regent_core::counts::Counts;
use regent_core::state::AppointReason;
use regent_kube::KubeMetrics;
use regent_router::{Router, RouterOptions};
use regent_testkit::assert_in_time;
use serde_json::Value;
use tokio::time::{Instant, sleep};

const PATIENCE: Duration = Duration::from_secs(120);
/// Absent where there is nothing to tell, and so here: no failure of another engine, no copy, no publication.
const ABSENT: [&str; 4] =
    ["regent_replication_lag_transactions", "regent_rejoin_progress_ratio", "regent_published{", "regent_controller_"];

/// One agent's API with all that an agent registers.
struct Agent {
    api: Api,
    _router: Router,
}

fn agent(fake: &Fake, member: &str) -> Agent {
    let registry = Metrics::registry("shop", member).expect("labels");
    let metrics = Arc::new(Metrics::register(&registry).expect("figures"));
    KubeMetrics::register(&registry).expect("figures of Kubernetes");
    let any: SocketAddr = "127.0.0.1:0".parse().expect("address");
    let router = Router::start(RouterOptions { read_only: Some(any), ..RouterOptions::new(any) }, &registry).expect("router");
    metrics.probes.failed("write", "timeout");
    metrics.failover.phase(Phase::Promote, Duration::from_millis(12));
    let last = LastFailover { timestamp_seconds: 1.7e9, duration: Duration::from_millis(71), lost: 0 };
    metrics.failover.last(EngineKind::Postgres, last);
    metrics.failover.ended(AppointReason::Crash, true);
    metrics.member.set_error("disk_full", true);
    metrics.database.take(Some(&counts()));
    Agent { api: Api::start(ApiOptions::new(any), Arc::new(fake.clone()), metrics).expect("the API starts"), _router: router }
}

fn counts() -> Counts {
    Counts {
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

/// What Grafana would put in the place of its variables.
fn filled(query: &str) -> String {
    query.replace("$namespace", "db").replace("$cluster", "shop").replace("$__rate_interval", "10s")
}

/// Every query of the dashboard, its annotations included, with the title of its panel.
fn dashboard() -> Vec<(String, String)> {
    let text = include_str!("../../../charts/regent/files/dashboard.json");
    let page: Value = serde_json::from_str(text).expect("the dashboard is JSON");
    let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
    let said = |value: &Value| filled(value.as_str().expect("a query"));
    let mut queries = Vec::new();
    for panel in list(&page["panels"]) {
        let title = panel["title"].as_str().expect("a title").to_owned();
        queries.extend(list(&panel["targets"]).iter().map(|target| (title.clone(), said(&target["expr"]))));
    }
    queries.extend(list(&page["annotations"]["list"]).iter().map(|note| ("annotation".to_owned(), said(&note["expr"]))));
    queries
}

/// Starts Prometheus on the agents and waits until it has scraped each of them several times.
async fn prometheus(agents: &[&Agent], directory: &std::path::Path) -> (Program, SocketAddr) {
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
    let began = Instant::now();
    loop {
        if tokio::net::TcpStream::connect(address).await.is_ok() {
            let seen = ask(address, "min(count_over_time(regent_build_info[10s]))").await.unwrap_or_default();
            let scrapes = seen.first().and_then(|sample| sample["value"][1].as_str()?.parse::<f64>().ok());
            if scrapes.is_some_and(|scrapes| scrapes > 2.0) {
                return (program, address);
            }
        }
        assert_in_time!(began.elapsed() < PATIENCE, "Prometheus has not scraped the agents");
        sleep(Duration::from_millis(100)).await;
    }
}

/// What Prometheus answers, or why it refuses.
async fn ask(address: SocketAddr, query: &str) -> Result<Vec<Value>, String> {
    let mut path = String::from("/api/v1/query?query=");
    for byte in query.bytes() {
        let _ = write!(path, "%{byte:02X}");
    }
    let answer = get(address, &path).await;
    if answer.status != 200 {
        return Err(answer.body);
    }
    let mut json = answer.json();
    if let Some(warnings) = json.get("warnings") {
        return Err(warnings.to_string());
    }
    Ok(json["data"]["result"].as_array_mut().map(std::mem::take).unwrap_or_default())
}

/// The same; asked again while there is no data: a scrape that came too late takes its series away until the next one.
async fn ask_until(address: SocketAddr, query: &str, may_be_absent: bool) -> Result<Vec<Value>, String> {
    let began = Instant::now();
    loop {
        let answer = ask(address, query).await;
        if may_be_absent || began.elapsed() > PATIENCE || answer.as_ref().is_ok_and(|samples| !samples.is_empty()) {
            return answer;
        }
        sleep(Duration::from_millis(200)).await;
    }
}

/// A backup of the last hour, and a log that is stored.
fn backups() -> BackupStatus {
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
async fn every_query_of_the_dashboard_is_answered_from_a_real_scrape() {
    let fake = Fake::new();
    fake.with(|world| world.backups = Some(backups()));
    let (one, two) = (agent(&fake, "db-1"), agent(&fake.other(2), "db-2"));
    let directory = tempfile::tempdir().expect("directory");
    let (_program, address) = prometheus(&[&one, &two], directory.path()).await;
    let queries = dashboard();
    assert!(queries.len() > 60, "only {} queries were found", queries.len());
    let mut wrong = Vec::new();
    for (title, query) in queries {
        let may_be_absent = ABSENT.iter().any(|name| query.contains(name)) || query.ends_with("== 1") || query.ends_with("> 0");
        match ask_until(address, &query, may_be_absent).await {
            Ok(samples) if samples.is_empty() && !may_be_absent => wrong.push(format!("{title}: no data: {query}")),
            Ok(_) => {}
            Err(why) => wrong.push(format!("{title}: {why}: {query}")),
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[tokio::test]
async fn what_a_panel_shows_is_what_the_agents_say() {
    let fake = Fake::new();
    let (one, two) = (agent(&fake, "db-1"), agent(&fake.other(2), "db-2"));
    let directory = tempfile::tempdir().expect("directory");
    let (_program, address) = prometheus(&[&one, &two], directory.path()).await;
    let queries = dashboard();
    let shown = |title: &str| queries.iter().find(|(panel, _)| panel == title).map(|(_, query)| query.clone()).expect("a panel");
    let primary = ask_until(address, &shown("Primary"), false).await.expect("an answer");
    assert_eq!((primary.len(), &primary[0]["metric"]["member"]), (1, &Value::from("db-1")));
    let value = |samples: Vec<Value>| samples[0]["value"][1].as_str().expect("a value").to_owned();
    assert_eq!(value(ask_until(address, &shown("Epoch"), false).await.expect("an answer")), "7");
    let began = Instant::now();
    while value(ask_until(address, &shown("Agents heard"), false).await.expect("an answer")) != "2" {
        assert_in_time!(began.elapsed() < PATIENCE, "not both agents are heard");
        sleep(Duration::from_millis(200)).await;
    }
}

#[test]
fn every_figure_that_the_dashboard_and_the_alerts_name_is_documented() {
    let page = include_str!("../../../docs/reference/metrics.md");
    let texts =
        [include_str!("../../../charts/regent/files/dashboard.json"), include_str!("../../../charts/regent/files/alerts.yaml")];
    let words = texts.iter().flat_map(|text| text.split(|letter: char| !letter.is_ascii_alphanumeric() && letter != '_'));
    let names = words.filter(|word| word.starts_with("regent_") || word.starts_with("process_"));
    let missing: std::collections::BTreeSet<&str> =
        names.map(|name| name.trim_end_matches("_bucket")).filter(|name| !page.contains(&format!("`{name}`"))).collect();
    assert!(missing.is_empty(), "docs/reference/metrics.md lacks {missing:?}");
}

#[test]
fn every_alert_has_its_line_in_the_documentation() {
    let page = include_str!("../../../docs/operate/monitoring.md");
    let alerts =
        include_str!("../../../charts/regent/files/alerts.yaml").lines().filter_map(|line| line.trim().strip_prefix("- alert: "));
    let missing: Vec<&str> = alerts.filter(|name| !page.contains(&format!("| `{name}` |"))).collect();
    assert!(missing.is_empty(), "docs/operate/monitoring.md lacks {missing:?}");
}
