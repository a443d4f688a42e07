//! Tests that the controller's ports withstand connection floods, large uploads and forged requests.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{BoxFuture, select_all};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::{Request, Response, StatusCode};
use kube::api::PostParams;
use regent_controller::database::kind::Database;
use regent_controller::http::{Reply, Service, reply};
use regent_controller::inject::Options;
use regent_controller::rest::Rest;
use regent_controller::webhook::Webhook;
use regent_testkit::assert_in_time;
use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::time::timeout;
use tokio_util::sync::CancellationToken;

use crate::database::world_with_crds;
use crate::rest::{ApiClient, anonymous_client, editor_token, serve};
use crate::support::{TIMEOUT, World, from_json, poll_until, stateful_set_manifest, world};

/// A service that reads the whole request body. Its timeout is so long that it closes no connection during a test.
struct BodyReader(Arc<Notify>);

impl Service for BodyReader {
    fn handle_request(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply> {
        Box::pin(async {
            self.0.notify_one();
            let _body = request.into_body().collect().await;
            reply(StatusCode::OK, "text/plain", "")
        })
    }

    fn timeout(&self) -> Duration {
        TIMEOUT * 10
    }
}

async fn connect_and_send(port: u16, text: &str) -> TcpStream {
    let mut stream = TcpStream::connect(("127.0.0.1", port)).await.unwrap();
    stream.write_all(text.as_bytes()).await.unwrap();
    stream
}

async fn status_line(stream: &mut TcpStream) -> String {
    let mut line = [0; 12];
    let read = timeout(TIMEOUT, stream.read_exact(&mut line)).await;
    assert_in_time!(read.is_ok(), "no reply within {TIMEOUT:?}");
    String::from_utf8_lossy(&line).into_owned()
}

async fn start_webhook(world: &World, client: kube::Client) -> ApiClient {
    let (events, metrics) = (world.events.clone(), Arc::clone(&world.metrics));
    let service = Webhook { options: Options::new("regent:test"), client, events, metrics };
    ApiClient { port: serve(service, CancellationToken::new()).await, token: String::new() }
}

#[tokio::test]
async fn flood_of_idle_or_slow_connections_affects_neither_new_nor_running_requests() {
    const SLOW_BODY: &str = "POST / HTTP/1.1\r\ncontent-length: 1\r\n\r\n";
    // Raise the open file limit, because both ends of each connection are in this process.
    let files = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    rustix::process::setrlimit(rustix::process::Resource::Nofile, rustix::process::Rlimit { current: files.maximum, ..files })
        .unwrap();
    for prefix in ["", "GET / HT", "GET / HTTP/1.1\r\n\r\n", SLOW_BODY] {
        let started = Arc::new(Notify::new());
        let port = serve(BodyReader(Arc::clone(&started)), CancellationToken::new()).await;
        let mut running = connect_and_send(port, SLOW_BODY).await;
        started.notified().await;
        let mut flood = Vec::new();
        for _ in 0..600 {
            flood.push(connect_and_send(port, prefix).await);
        }
        assert_eq!(status_line(&mut connect_and_send(port, "GET / HTTP/1.1\r\n\r\n").await).await, "HTTP/1.1 200", "{prefix:?}");
        running.write_all(b"x").await.unwrap();
        assert_eq!(status_line(&mut running).await, "HTTP/1.1 200", "{prefix:?}");
    }
}

#[tokio::test]
async fn webhook_limits_concurrent_uploads_of_large_admission_reviews() {
    let Some(world) = world().await else { return };
    let caller = start_webhook(&world, world.client.clone()).await;
    let mut uploads = Vec::new();
    for _ in 0..20 {
        uploads.push(connect_and_send(caller.port, "POST /inject HTTP/1.1\r\ncontent-length: 4000000\r\n\r\n{").await);
    }
    assert_eq!(select_all(uploads.iter_mut().map(|upload| Box::pin(status_line(upload)))).await.0, "HTTP/1.1 429");
    let request = json!({ "uid": "u", "name": "x".repeat(1 << 20) });
    let large = json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": request });
    assert_eq!(caller.call("POST", "/inject", large).await.0, 200);
}

#[tokio::test]
async fn forged_admission_review_leaks_no_api_server_data() {
    let Some(world) = world().await else { return };
    let review = |namespace: &str| {
        let mut object = stateful_set_manifest("db");
        object["kind"] = json!("StatefulSet");
        let request = json!({ "uid": "u", "operation": "CREATE", "namespace": namespace, "object": object });
        json!({ "apiVersion": "admission.k8s.io/v1", "kind": "AdmissionReview", "request": request })
    };
    let caller = start_webhook(&world, anonymous_client().await).await;
    let (status, answer) = caller.call("POST", "/inject", review(&format!("{}/secrets/s?", world.namespace))).await;
    assert_eq!(status, 400, "{answer}");
    let (_, answer) = caller.call("POST", "/inject", review(&world.namespace)).await;
    assert_eq!(answer["response"]["status"]["message"], "regent: cannot check for existing workloads: see the controller's log");
}

/// Reopens the stream until it delivers an event: the API server ends watches until it has loaded the new permissions and CRD.
async fn establish_event_stream(open: &impl AsyncFn() -> Response<Incoming>) -> Response<Incoming> {
    poll_until("a stream delivers an event", async || {
        let mut stream = open().await;
        assert_eq!(stream.status(), 200);
        let first = stream.frame().await?.unwrap().into_data().unwrap();
        first.starts_with(b"event: changed").then_some(stream)
    })
    .await
}

#[tokio::test]
async fn one_user_cannot_hold_all_event_streams() {
    let (Some(first), Some(second)) = (world_with_crds().await, world().await) else { return };
    let port = serve(Rest::new(anonymous_client().await), CancellationToken::new()).await;
    let user = async |world: &World| {
        world
            .api::<Database>()
            .create(&PostParams::default(), &Database::new("shop", from_json(json!({ "engine": "mysql" }))))
            .await
            .unwrap();
        let (user, path) =
            (ApiClient { port, token: editor_token(world).await }, format!("/api/v1/events?namespace={}", world.namespace));
        async move || user.send("GET", &path, String::new()).await
    };
    let (greedy, other) = (user(&first).await, user(&second).await);
    let mut streams = Vec::new();
    for _ in 0..100 {
        streams.push(establish_event_stream(&greedy).await);
    }
    let _admitted = establish_event_stream(&other).await;
    assert_eq!(greedy().await.status(), 503);
    assert_in_time!(timeout(TIMEOUT, streams.remove(0).collect()).await.is_ok(), "the oldest stream did not end");
}
