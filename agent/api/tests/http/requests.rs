//! The API over real TCP and TLS, in front of a fake agent.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use regent_api::{ActError, Action, Api, ApiOptions, BarrierRequest, Metrics};
use regent_core::message::{Role, ServerStatus};
use regent_core::state::{Phase, SyncMode};
use regent_core::{EngineKind, MemberId, Settings};
use regent_testkit::assert_in_time;
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use crate::fake;
use crate::fake::FakeAgent;
use crate::http::{get, send};

const TOKEN: &str = "0123456789abcdef0123";
const BEARER: (&str, &str) = ("authorization", "Bearer 0123456789abcdef0123");

fn options() -> ApiOptions {
    ApiOptions::new("127.0.0.1:0".parse().expect("address"))
}

fn start(fake: &FakeAgent, options: ApiOptions) -> Api {
    let registry = Metrics::registry("shop", "db-1").expect("labels");
    let metrics = Metrics::register(&registry).expect("register the metrics");
    Api::start(options, Arc::new(fake.clone()), Arc::new(metrics)).expect("the API starts")
}

fn options_with_token() -> (ApiOptions, tempfile::NamedTempFile) {
    let file = tempfile::NamedTempFile::new().expect("file");
    std::fs::write(file.path(), format!("{TOKEN}\n")).expect("written");
    (ApiOptions { token_file: Some(file.path().to_owned()), ..options() }, file)
}

async fn status(address: SocketAddr, path: &str) -> u16 {
    get(address, path).await.status
}

/// The health checks in the order of the columns of `health_row`.
const HEALTH_PATHS: [&str; 11] = [
    "/",
    "/primary",
    "/leader",
    "/replica",
    "/read-only",
    "/sync",
    "/async",
    "/read-only-sync",
    "/health",
    "/readiness",
    "/liveness",
];

/// One character per path: `x` for status 200, otherwise `.`.
async fn health_row(address: SocketAddr) -> String {
    let mut passed = String::new();
    for path in HEALTH_PATHS {
        passed.push(if status(address, path).await == 200 { 'x' } else { '.' });
    }
    passed
}

#[tokio::test]
async fn health_checks_reflect_the_member_state() {
    let fake = FakeAgent::new();
    let (one, two) = (start(&fake, options()), start(&fake.for_member(2), options()));
    // Order:                                               / pri lea rep rdo syn asy ros hea rea liv
    assert_eq!(health_row(one.address()).await, "xxx.x..xxxx", "primary");
    assert_eq!(health_row(two.address()).await, "...xxx.xxxx", "replica in the sync set");
    fake.with_state(|state| state.cluster.sync.mode = SyncMode::Degraded);
    assert_eq!(health_row(two.address()).await, "...xx.x.xxx", "replica while degraded");
    let two_fake = fake.for_member(2);
    for role in [Role::Frozen, Role::Detached, Role::Promoting] {
        two_fake.with_own_view(|me| me.role = role);
        assert_eq!(health_row(two.address()).await, "........x.x", "{role:?}");
    }
    two_fake.with_own_view(|me| me.server = ServerStatus::Stopped);
    assert_eq!(health_row(two.address()).await, "..........x", "stopped");
    fake.with_state(|state| state.alive = false);
    assert_eq!(health_row(two.address()).await, "...........", "agent stuck");
}

#[tokio::test]
async fn primary_needs_a_writable_server_and_a_lease_of_the_newest_epoch() {
    let fake = FakeAgent::new();
    let api = start(&fake, options());
    let fresh = fake::cluster();
    type Fault = fn(&FakeAgent);
    let faults: [(&str, Fault); 7] = [
        ("not writable", |fake| fake.with_own_view(|me| me.writable = false)),
        ("no lease", |fake| fake.with_own_view(|me| me.lease_ms = None)),
        ("lease expired", |fake| fake.with_own_view(|me| me.lease_ms = Some(0))),
        ("server hangs", |fake| fake.with_own_view(|me| me.server = ServerStatus::Unhealthy)),
        ("newer epoch", |fake| fake.with_state(|state| state.cluster.epoch = fake::epoch(8))),
        ("another primary", |fake| fake.with_state(|state| state.cluster.primary = Some(MemberId(2)))),
        ("vacated", |fake| {
            fake.with_state(|state| state.cluster.phase = Some(Phase::Vacated { reason: "stopped".to_owned(), position: None }));
        }),
    ];
    for (case, inject) in faults {
        assert_eq!(status(api.address(), "/primary").await, 200, "before {case}");
        inject(&fake);
        for path in ["/primary", "/", "/master", "/read-write", "/leader", "/read-only", "/readiness"] {
            assert_eq!(status(api.address(), path).await, 503, "{case} {path}");
        }
        fake.with_state(|state| state.cluster = fresh.clone());
    }
}

#[tokio::test]
async fn replica_that_keeps_crashing_fails_its_checks_between_crashes() {
    let fake = FakeAgent::new().for_member(2);
    let api = start(&fake, options());
    for (why_not, expected) in [("", 200), ("any words [ServerCrashing]", 503)] {
        fake.with_own_view(|me| me.why_not = why_not.to_owned());
        for path in ["/replica", "/read-only", "/sync", "/readiness", "/health"] {
            assert_eq!(status(api.address(), path).await, expected, "{why_not} {path}");
        }
    }
}

#[tokio::test]
async fn lag_limit_accepts_bytes_transactions_or_time_and_fails_unknown_lag() {
    let fake = FakeAgent::new().for_member(2);
    let api = start(&fake, options());
    let cases = [
        ("/replica?lag=1000", 200),
        ("/replica?lag=999", 503),
        ("/replica?lag=1kB", 200),
        ("/replica?lag=10MB", 200),
        ("/replica?lag=50ms", 200),
        ("/replica?lag=39ms", 503),
        ("/async?lag=1kB", 503),
        ("/read-only?lag=1", 503),
        ("/readiness?lag=1MB&mode=apply", 200),
        ("/replica?lag=many", 400),
        ("/replica?tag_x=y", 400),
        ("/replica?replication_state=streaming", 200),
    ];
    for (path, expected) in cases {
        assert_eq!(status(api.address(), path).await, expected, "{path}");
    }
    fake.with_own_view(|me| me.lag = None);
    assert_eq!(status(api.address(), "/replica?lag=1TB").await, 503);
    assert_eq!(status(api.address(), "/replica").await, 200);
    fake.with_state(|state| state.cluster.engine = Some(EngineKind::Mysql));
    fake.with_own_view(|me| me.lag = Some(5));
    assert_eq!(status(api.address(), "/replica?lag=5").await, 200);
    assert!(get(api.address(), "/replica?lag=10MB").await.body.contains("transactions"));
}

#[tokio::test]
async fn head_and_options_have_no_body_and_other_methods_are_refused() {
    let api = start(&FakeAgent::new(), options());
    for (method, path, expected) in
        [("HEAD", "/primary", 200), ("OPTIONS", "/primary", 200), ("OPTIONS", "/replica", 503), ("HEAD", "/cluster", 200)]
    {
        let reply = send(api.address(), method, path, &[], "").await;
        assert_eq!((reply.status, reply.body.as_str()), (expected, ""), "{method} {path}");
    }
    for (method, path) in [("POST", "/primary"), ("DELETE", "/config"), ("GET", "/switchover"), ("PUT", "/cluster")] {
        let reply = send(api.address(), method, path, &[], "").await;
        assert_eq!(reply.status, 405, "{method} {path}");
        assert!(reply.headers.contains("allow: "), "{reply:?}");
    }
    assert_eq!(status(api.address(), "/nothing").await, 404);
}

#[tokio::test]
async fn unknown_restore_status_returns_503_instead_of_404() {
    let fake = FakeAgent::new();
    let api = start(&fake, options());
    assert_eq!(status(api.address(), "/restore").await, 404);
    fake.with_state(|state| state.error = Some(ActError::Unavailable("the disk is slow".to_owned())));
    assert_eq!(status(api.address(), "/restore").await, 503);
}

#[tokio::test]
async fn status_json_is_compatible_with_patroni() {
    let fake = FakeAgent::new();
    let (one, two) = (start(&fake, options()), start(&fake.for_member(2), options()));
    let primary = get(one.address(), "/patroni").await.json();
    assert_eq!(primary["state"], "running");
    assert_eq!(primary["role"], "primary");
    assert_eq!(primary["server_version"], 170_002);
    assert_eq!(primary["timeline"], 3);
    assert_eq!(primary["xlog"]["location"], 0x0500_0060_u64);
    assert_eq!(primary["patroni"]["scope"], "shop");
    assert_eq!(primary["replication"][0]["application_name"], "db-2");
    assert_eq!(primary["replication"][0]["sync_state"], "quorum");
    assert_eq!(primary["regent"]["lease_ms"], 2500);
    fake.with_state(|state| state.cluster.paused = true);
    let replica = get(two.address(), "/replica").await.json();
    assert_eq!(replica["role"], "replica");
    assert_eq!(replica["replication_state"], "streaming");
    assert_eq!(replica["pause"], true);
    assert_eq!(replica["xlog"]["received_location"], 0x0500_0060_u64);
    let cluster = get(two.address(), "/cluster").await.json();
    assert_eq!(cluster["scope"], "shop");
    assert_eq!(cluster["members"][0]["port"], 5431);
    assert_eq!(cluster["members"][0]["host"], "127.0.0.1");
    assert_eq!(cluster["members"][1]["state"], "streaming");
    assert_eq!(cluster["members"][1]["lag"], 1000);
    let view: regent_core::view::ClusterView = serde_json::from_value(cluster).expect("parse as a ClusterView");
    fake.with_state(|state| state.cluster.status = "details withheld".to_owned());
    assert_eq!(view, fake.with_state(|state| state.cluster.clone()));
}

#[tokio::test]
async fn status_messages_are_withheld_without_a_token() {
    let (fake, (options, _file)) = (FakeAgent::new(), options_with_token());
    let api = start(&fake, options);
    fake.with_own_view(|me| me.why_not = "secret [DiskFull]".to_owned());
    fake.with_state(|state| state.error = Some(ActError::Unavailable("secret [DiskFull]".to_owned())));
    for path in ["/cluster", "/patroni/", "/restore", "/primary"] {
        let public = get(api.address(), path).await.body;
        assert!(public.contains("details withheld [DiskFull]") && !public.contains("secret"), "{public}");
        assert_eq!(send(api.address(), "GET", path, &[BEARER], "").await.body.contains("secret"), path != "/primary");
    }
}

#[tokio::test]
async fn cluster_changes_require_a_valid_token() {
    let fake = FakeAgent::new();
    let tokenless = start(&fake, options());
    assert_eq!(send(tokenless.address(), "POST", "/pause", &[BEARER], "").await.status, 403, "no token configured");
    let (options, file) = options_with_token();
    let api = start(&fake, options);
    for (method, path) in [("POST", "/switchover"), ("POST", "/reinitialize"), ("PATCH", "/config"), ("PUT", "/log-level")] {
        assert_eq!(send(api.address(), method, path, &[], "{}").await.status, 401, "{path}");
        let wrong = ("authorization", "Bearer 0123456789abcdef0124");
        assert_eq!(send(api.address(), method, path, &[wrong], "{}").await.status, 401, "{path}");
    }
    assert!(fake.with_state(|state| state.actions.is_empty()));
    assert_eq!(send(api.address(), "POST", "/pause", &[BEARER], "").await.status, 200);
    std::fs::write(file.path(), "another-token-of-a-good-length").expect("rotated");
    assert_eq!(send(api.address(), "POST", "/resume", &[BEARER], "").await.status, 401);
    std::fs::write(file.path(), "short").expect("rotated");
    let short = send(api.address(), "POST", "/resume", &[("authorization", "Bearer short")], "").await;
    assert_eq!(short.status, 503, "{short:?}");
}

#[tokio::test]
async fn actions_reach_the_backend_and_errors_map_to_status_codes() {
    let fake = FakeAgent::new();
    let (options, _file) = options_with_token();
    let api = start(&fake, options);
    let post = async |path: &str, body: &str| send(api.address(), "POST", path, &[BEARER], body).await;
    assert_eq!(post("/switchover?dry_run", r#"{"candidate":"db-2","leader":"db-1"}"#).await.status, 200);
    assert_eq!(post("/switchover", r#"{"to":"m3"}"#).await.status, 200);
    assert_eq!(post("/failover", r#"{"to":"db-1","allow_data_loss":true}"#).await.status, 200);
    assert_eq!(post("/reinitialize", r#"{"member":"db-2","force":true}"#).await.status, 200);
    assert_eq!(post("/reinitialize", "").await.status, 200);
    assert_eq!(post("/verify", r#"{"member":"db-2"}"#).await.status, 200);
    assert_eq!(post("/verify", "").await.status, 200);
    assert_eq!(post("/cut", r#"{"id":"0a-1b"}"#).await.status, 200);
    let expected = [
        Action::Switchover { to: Some(MemberId(2)), force: false, take_over: false, dry_run: true },
        Action::Switchover { to: Some(MemberId(3)), force: false, take_over: false, dry_run: false },
        Action::Failover { to: Some(MemberId(1)), allow_data_loss: true, take_over: false, dry_run: false },
        Action::Reinit { member: MemberId(2), force: true },
        Action::Reinit { member: MemberId(1), force: false },
        Action::Verify { member: Some(MemberId(2)) },
        Action::Verify { member: None },
        Action::Cut(BarrierRequest { id: "0a-1b".to_owned(), over: false }),
    ];
    assert_eq!(fake.with_state(|state| state.actions.clone()), expected);
    for path in ["/reinitialize", "/pause", "/resume", "/verify"] {
        let reply = post(&format!("{path}?dry_run"), "").await;
        assert!(reply.status == 422 && reply.json()["error"].to_string().contains("no dry run"), "{reply:?}");
    }
    assert_eq!(post("/switchover?dry_run=True", "").await.status, 422);
    for (method, path) in [("POST", "/pause"), ("POST", "/backups"), ("DELETE", "/members/db-3")] {
        assert_eq!(send(api.address(), method, path, &[BEARER], r#"{"dry_run":true}"#).await.status, 422, "{path}");
    }
    assert_eq!(fake.with_state(|state| state.actions.len()), expected.len(), "a dry run triggers no action");
    for (path, body, status) in [
        ("/switchover", r#"{"to":"db-9"}"#, 422),
        ("/switchover", r#"{"leader":"db-2"}"#, 409),
        ("/switchover", r#"{"scheduled_at":"2030-01-01"}"#, 422),
        ("/switchover", r#"{"allow_data_loss":true}"#, 422),
        ("/switchover", r#"{"target":"db-2"}"#, 422),
        ("/switchover", "[1]", 400),
        ("/switchover", "{", 400),
    ] {
        let reply = post(path, body).await;
        assert_eq!(reply.status, status, "{body}: {reply:?}");
        assert!(reply.json()["error"].is_string());
    }
    let wrong_type = post("/take-back", r#"{"epoch":"x"}"#).await;
    assert!(wrong_type.json()["error"].to_string().contains("expected a whole number"), "{wrong_type:?}");
    for (error, status) in [
        (ActError::Conflict("busy".to_owned()), 409),
        (ActError::Invalid("no".to_owned()), 422),
        (ActError::Unavailable("no leader".to_owned()), 503),
        (ActError::Unknown("the leader did not answer".to_owned()), 504),
    ] {
        fake.with_state(|state| state.error = Some(error.clone()));
        let reply = post("/pause", "").await;
        assert_eq!((reply.status, reply.json()["error"].as_str()), (status, Some(error.to_string().as_str())));
    }
}

#[tokio::test]
async fn settings_are_read_checked_and_changed() {
    let fake = FakeAgent::new();
    let (options, _file) = options_with_token();
    let api = start(&fake, options);
    let current: Settings = serde_json::from_value(get(api.address(), "/config").await.json()).expect("settings");
    assert_eq!(current, Settings::default());
    let patch = async |path: &str, body: &str| send(api.address(), "PATCH", path, &[BEARER], body).await;
    let dry = patch("/config?dry_run=true", r#"{"durability":"strict"}"#).await.json();
    assert_eq!(dry["settings"]["durability"], "strict");
    assert!(fake.with_state(|state| state.actions.is_empty()));
    assert_eq!(patch("/config", r#"{"required_acks":2}"#).await.status, 200);
    assert_eq!(fake.with_state(|state| state.settings.required_acks), 2);
    let refused = patch("/config", r#"{"stop_budget_ms":2900}"#).await;
    assert_eq!(refused.status, 422);
    assert!(refused.body.contains("raise lease_ms"), "{refused:?}");
    assert_eq!(patch("/config", r#"{"pause":true}"#).await.status, 200);
    assert!(fake.with_state(|state| state.cluster.paused));
    assert_eq!(send(api.address(), "PUT", "/log-level", &[BEARER], "regent=debug").await.status, 200);
    assert_eq!(fake.with_state(|state| state.log_filter.clone()), "regent=debug");
    assert_eq!(send(api.address(), "PUT", "/log-level", &[BEARER], "!").await.status, 422);
}

#[tokio::test]
async fn oversized_body_is_rejected_and_incomplete_header_times_out() {
    let (options, _file) = options_with_token();
    let options = ApiOptions { header_timeout: Duration::from_millis(200), ..options };
    let api = start(&FakeAgent::new(), options);
    let large = json!({ "to": "x".repeat(70_000) }).to_string();
    assert_eq!(send(api.address(), "POST", "/switchover", &[BEARER], &large).await.status, 413);
    let mut slow = TcpStream::connect(api.address()).await.expect("connect");
    slow.write_all(b"GET /primary HTTP/1.1\r\nho").await.expect("sent");
    let mut rest = Vec::new();
    let ended = tokio::time::timeout(Duration::from_secs(3), slow.read_to_end(&mut rest)).await;
    assert_in_time!(ended.is_ok(), "a client that sends half a header is dropped");
}

#[tokio::test]
async fn idle_connection_is_evicted_and_shutdown_closes_the_port() {
    let api =
        start(&FakeAgent::new(), ApiOptions { max_connections: 1, first_byte_timeout: Duration::from_secs(600), ..options() });
    let mut idle = TcpStream::connect(api.address()).await.expect("connect");
    assert_eq!(status(api.address(), "/primary").await, 200, "served at once");
    let ended = tokio::time::timeout(Duration::from_secs(3), idle.read(&mut [0])).await;
    assert_in_time!(ended.is_ok(), "the idle connection is evicted for the new one");
    let address = api.address();
    api.shutdown().await;
    assert!(TcpStream::connect(address).await.is_err());
}

#[tokio::test]
async fn messages_use_member_names_and_are_redacted_under_old_and_new_json_keys() {
    let fake = FakeAgent::new();
    fake.with_state(|state| state.cluster.members[1].why_not = "cannot reach m1".to_owned());
    let (options, _file) = options_with_token();
    let api = start(&fake, options);
    for (headers, expected) in [(&[BEARER][..], "cannot reach db-1"), (&[][..], "details withheld")] {
        let view = send(api.address(), "GET", "/cluster", headers, "").await.json();
        assert_eq!(view["members"][1]["why_not"], expected);
        assert_eq!(view["members"][1]["problem"], expected);
        assert_eq!(view["sync"]["min_promotion_position"], "3:0/5000000");
    }
    let plan = send(api.address(), "DELETE", "/members/3?dry_run", &[BEARER], "").await.json();
    assert_eq!(plan["message"], "db-3 would be removed");
}
