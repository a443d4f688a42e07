//! Fuzz target for the agent's HTTP API: every request must get a response.

#[allow(dead_code, reason = "the API's own tests use more of it")]
#[path = "../../../agent/api/tests/support/fake.rs"]
mod fake;

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use regent_api::{ActError, Action, Api, ApiOptions, Backend, Metrics};
use regent_core::Settings;
use regent_core::view::{ClusterView, MemberView};
use rustix::net::sockopt::set_socket_linger;
use serde_json::{Value, json};
use tempfile::NamedTempFile;
use tokio::runtime::Runtime;

const TOKEN: &str = "0123456789abcdef0123";
/// Much longer than the API's own request timeout.
const READ_TIMEOUT: Duration = Duration::from_secs(10);

/// Accepts every action and never changes its state.
struct StubBackend(ClusterView);

#[async_trait]
impl Backend for StubBackend {
    fn member(&self) -> MemberView {
        self.0.members[0].clone()
    }

    fn cluster(&self) -> ClusterView {
        self.0.clone()
    }

    fn settings(&self) -> Settings {
        Settings::default()
    }

    async fn run_action(&self, _action: Action) -> Result<Value, ActError> {
        Ok(json!({ "epoch": 7 }))
    }

    fn set_log_level(&self, _filter: &str) -> Result<(), String> {
        Ok(())
    }
}

/// A running API, and the resources that it needs.
struct TestServer {
    _runtime: Runtime,
    _token: NamedTempFile,
    api: Api,
}

impl TestServer {
    fn start() -> Self {
        let token = NamedTempFile::new().expect("create the token file");
        std::fs::write(token.path(), TOKEN).expect("write");
        let options = ApiOptions {
            token_file: Some(token.path().to_owned()),
            request_timeout: Duration::from_millis(20),
            ..ApiOptions::new(SocketAddr::from(([127, 0, 0, 1], 0)))
        };
        let metrics = Metrics::registry("shop", "db-1").and_then(|registry| Metrics::register(&registry)).expect("metrics");
        let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().expect("a runtime");
        let api = {
            let _guard = runtime.enter();
            Api::start(options, Arc::new(StubBackend(fake::cluster())), Arc::new(metrics)).expect("the API starts")
        };
        Self { _runtime: runtime, _token: token, api }
    }
}

/// The first line of the input is the method and path. The rest is the body.
pub(crate) fn run(bytes: &[u8]) {
    static SERVER: OnceLock<TestServer> = OnceLock::new();
    let text = String::from_utf8_lossy(bytes);
    let (first, body) = text.split_once('\n').unwrap_or((&text, ""));
    // Remove control characters, because they could split the request line.
    let first: String = first.chars().filter(|letter| !letter.is_control()).collect();
    let request = format!(
        "{first} HTTP/1.1\r\nhost: a\r\nauthorization: Bearer {TOKEN}\r\ncontent-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
        body.len()
    );
    let mut stream = TcpStream::connect(SERVER.get_or_init(TestServer::start).api.address()).expect("connect");
    stream.set_read_timeout(Some(READ_TIMEOUT)).expect("set the read timeout");
    // Avoid TIME_WAIT, or thousands of connections would use up all ports.
    set_socket_linger(&stream, Some(Duration::ZERO)).expect("set SO_LINGER");
    // Ignore write errors, because the server may reject the request before reading all of it.
    let _ = stream.write_all(request.as_bytes());
    let mut response = [0; 9];
    let result = stream.read_exact(&mut response);
    assert!(result.is_ok() && response == *b"HTTP/1.1 ", "no answer: {result:?}");
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    super::text_seeds([
        "GET /replica?lag=10%20MB&mode=apply",
        "POST /switchover\n{\"leader\": \"db-1\", \"candidate\": \"db-2\"}",
        "PATCH /config\n{\"loop_wait\": 10, \"lease_ms\": 3000, \"durability\": \"sync\"}",
        "POST /restore?dry_run\n{\"to\": \"2026-01-01T00:00:00Z\"}",
        "GET /cluster",
    ])
}
