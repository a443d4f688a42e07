//! Health checks and scrapes must succeed during a flood of idle connections.

#[allow(dead_code, reason = "other tests use more of it")]
#[path = "support/fake.rs"]
mod fake;
#[allow(dead_code, reason = "other tests use more of it")]
#[path = "support/http.rs"]
mod http;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use fake::FakeAgent;
use http::get;
use regent_api::{Api, ApiOptions, Metrics};
use regent_testkit::{InTime as _, assert_in_time};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::{Instant, timeout};

const FLOOD_SIZE: usize = 3_000;
/// A kubelet waits for one second by default.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

async fn connect(from: &str, to: SocketAddr) -> TcpStream {
    let socket = TcpSocket::new_v4().expect("a socket");
    socket.bind(format!("{from}:0").parse().expect("address")).expect("bind");
    socket.connect(to).await.expect("connect")
}

/// One request over a connection that stays open.
async fn scrape(stream: &mut TcpStream) -> String {
    stream.write_all(b"GET /liveness HTTP/1.1\r\nhost: test\r\n\r\n").await.expect("sent");
    let mut reply = [0; 2048];
    let length =
        timeout(PROBE_TIMEOUT, stream.read(&mut reply)).await.in_time("data or the end of the stream").expect("an answer");
    String::from_utf8_lossy(&reply[..length]).into_owned()
}

#[tokio::test]
async fn idle_connection_flood_does_not_block_probes_or_scrapes() {
    let limit = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }).expect("raise the open file limit");
    let registry = Metrics::registry("shop", "db-1").expect("labels");
    let metrics = Arc::new(Metrics::register(&registry).expect("register the metrics"));
    let options = ApiOptions::new("127.0.0.1:0".parse().expect("address"));
    let slots = i64::try_from(options.max_connections).expect("the limit fits an i64");
    let api = Api::start(options, Arc::new(FakeAgent::new()), Arc::clone(&metrics)).expect("the API starts");
    let mut scraper = connect("127.0.0.3", api.address()).await;
    assert!(scrape(&mut scraper).await.contains("200 OK"));

    let (mut flood, mut longest) = (Vec::new(), Duration::ZERO);
    for number in 0..FLOOD_SIZE {
        // Some connections share the address of the probes, and some send half a request.
        let mut stream = connect(["127.0.0.1", "127.0.0.2"][number % 2], api.address()).await;
        if number % 3 == 0 {
            let _ = stream.write_all(b"GET /cluster HT").await;
        }
        flood.push(stream);
        if number % 100 == 0 {
            let started = Instant::now();
            assert_eq!(get(api.address(), "/liveness").await.status, 200, "after {number} connections");
            longest = longest.max(started.elapsed());
        }
    }
    assert_in_time!(longest < PROBE_TIMEOUT, "a probe took {longest:?}");
    assert!(scrape(&mut scraper).await.contains("200 OK"), "the scraper's connection stays open");
    assert!(metrics.port.open.get() <= slots, "{} connections are open", metrics.port.open.get());
    assert!(metrics.port.sent_away.get() > 0);
    println!("longest probe during {FLOOD_SIZE} idle connections: {longest:?}");
}
