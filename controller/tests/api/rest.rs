//! The Database API, with each caller's token checked by a real API server.

use std::sync::Arc;

use http_body_util::{BodyExt, Full};
use hyper::Request;
use hyper::body::Bytes;
use hyper_util::rt::TokioIo;
use k8s_openapi::api::authentication::v1::TokenRequest;
use k8s_openapi::api::core::v1::{Secret, ServiceAccount};
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use kube::api::PostParams;
use kube::config::AuthInfo;
use kube::{Client, ResourceExt};
use regent_controller::database::kind::Database;
use regent_controller::database::switch::SWITCHOVER;
use regent_controller::http::{Port, Service};
use regent_controller::rest::Rest;
use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::database::world_with_crds;
use super::support::{World, admin_config, from_json, poll_until};

pub(super) struct ApiClient {
    pub(super) port: u16,
    pub(super) token: String,
}

impl ApiClient {
    /// Sends a request, and returns the HTTP status and the JSON body.
    pub(super) async fn call(&self, method: &str, path: &str, body: impl ToString) -> (u16, Value) {
        let mut reply = self.send(method, path, body.to_string()).await;
        let status = reply.status().as_u16();
        let bytes = reply.body_mut().collect().await.unwrap().to_bytes();
        (status, serde_json::from_slice(&bytes).unwrap_or_default())
    }

    pub(super) async fn send(&self, method: &str, path: &str, body: String) -> hyper::Response<hyper::body::Incoming> {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        let request = Request::builder().method(method).uri(path).header("host", "rest");
        let request =
            if self.token.is_empty() { request } else { request.header("authorization", format!("Bearer {}", self.token)) };
        sender.send_request(request.body(Full::new(Bytes::from(body))).unwrap()).await.unwrap()
    }
}

/// A token of the namespace's default ServiceAccount, which may manage databases and nothing else.
pub(super) async fn editor_token(world: &World) -> String {
    let verbs = ["get", "list", "watch", "create", "patch", "delete"];
    let role =
        json!({ "metadata": { "name": "edit" }, "rules": [{ "apiGroups": ["regent.dev"], "resources": ["*"], "verbs": verbs }] });
    world.api::<Role>().create(&PostParams::default(), &from_json(role)).await.unwrap();
    let binding = json!({
        "metadata": { "name": "edit" },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "edit" },
        "subjects": [{ "kind": "ServiceAccount", "name": "default", "namespace": world.namespace }],
    });
    world.api::<RoleBinding>().create(&PostParams::default(), &from_json(binding)).await.unwrap();
    let request: TokenRequest = from_json(json!({ "spec": { "audiences": [] } }));
    let accounts = world.api::<ServiceAccount>();
    let created = accounts.create_token_request("default", &PostParams::default(), &request).await.unwrap();
    created.status.unwrap().token
}

pub(super) async fn anonymous_client() -> Client {
    let mut config = admin_config().await;
    config.auth_info = AuthInfo::default();
    Client::try_from(config).unwrap()
}

/// Serves plain HTTP on a free port, and returns that port.
pub(super) async fn serve(service: impl Service, stop: CancellationToken) -> u16 {
    let port = Port::open(0).await.unwrap();
    let number = port.number().unwrap();
    tokio::spawn(port.serve(None, Arc::new(service), stop));
    number
}

#[tokio::test]
async fn only_authorized_callers_can_manage_databases_over_http() {
    let Some(world) = world_with_crds().await else { return };
    let stop = CancellationToken::new();
    let port = serve(Rest::new(anonymous_client().await), stop.clone()).await;
    let (user, ns) = (ApiClient { port, token: editor_token(&world).await }, &world.namespace);
    let (list, item) = ("/api/v1/databases", format!("/api/v1/databases/{ns}/shop"));
    poll_until("the permissions take effect", async || {
        (user.call("GET", &format!("{list}?namespace={ns}"), "").await.0 == 200).then_some(())
    })
    .await;

    for (token, expected) in [("", 401), ("wrong", 401)] {
        let (status, problem) = ApiClient { port, token: token.to_owned() }.call("GET", &item, "").await;
        assert_eq!((status, problem["status"].as_u64(), problem["remedy"].is_string()), (expected, Some(401), true), "{problem}");
    }
    let spec = json!({ "namespace": ns, "name": "shop", "engine": "postgres" });
    assert_eq!(user.call("POST", &format!("{list}?dryRun=true"), &spec).await.0, 201);
    assert_eq!(user.call("GET", &item, "").await.0, 404, "a dry run creates nothing");
    let (status, created) = user.call("POST", list, &spec).await;
    assert_eq!((status, &created["members"], &created["name"]), (201, &json!(3), &json!("shop")), "{created}");
    assert_eq!(user.call("POST", list, &spec).await.0, 200, "a repeated create is idempotent");
    for (body, expected, text) in [
        (json!({ "namespace": ns, "name": "shop", "engine": "mysql" }).to_string(), 409, "a different spec"),
        (json!({ "namespace": ns, "name": "b", "engine": "oracle" }).to_string(), 422, "spec.engine"),
        (json!({ "namespace": ns, "name": "b", "engine": "mysql", "size": 3 }).to_string(), 400, "size"),
        (json!({ "namespace": "default", "name": "b", "engine": "mysql" }).to_string(), 403, "cannot create"),
        (json!({ "namespace": "../x", "name": "b" }).to_string(), 400, "namespace"),
        ("{".to_owned(), 400, "not valid JSON"),
        (format!("\"{}\"", "x".repeat(300 << 10)), 413, "larger"),
    ] {
        let (status, problem) = user.call("POST", list, &body).await;
        assert_eq!(status, expected, "{problem}");
        assert!(problem["detail"].as_str().is_some_and(|detail| detail.contains(text)), "{text}: {problem}");
    }
    let (status, changed) = user.call("PATCH", &item, json!({ "members": 5 })).await;
    assert_eq!((status, &changed["members"]), (200, &json!(5)));
    let secret = json!({ "metadata": { "name": "shop-app" }, "stringData": { "password": "p" } });
    world.api::<Secret>().create(&PostParams::default(), &from_json(secret)).await.unwrap();
    assert_eq!(user.call("GET", &format!("{item}/connection"), "").await.0, 403, "this requires permission to read Secrets");
    let (status, reply) = user.call("POST", &format!("{item}/switchover"), json!({ "to": "shop-1" })).await;
    let shop = world.api::<Database>().get("shop").await.unwrap();
    assert_eq!((status, reply["asked"].as_str()), (202, shop.annotations().get(SWITCHOVER).map(String::as_str)));
    let (status, reply) = user.call("POST", &format!("{item}/bring-back"), json!({ "to": "2026-11-21T10:00:00Z" })).await;
    assert!(status == 202 && reply["asked"].as_str().is_some_and(|value| value.starts_with("2026-11-21T10:00:00Z/")), "{reply}");
    let (status, reply) = user.call("POST", &format!("{item}/restore-in-place"), json!({ "to": "done" })).await;
    assert!(status == 202 && reply["requested"].as_str().is_some_and(|value| value.starts_with("done/")), "{reply}");
    for wrong in [json!({}), json!({ "to": "a/b" }), json!({ "to": "before 705/2" }), json!({ "to": "latest", "at": "now" })] {
        assert_eq!(user.call("POST", &format!("{item}/bring-back"), &wrong).await.0, 400, "{wrong}");
    }
    assert_eq!(user.call("POST", &format!("{item}/backups"), json!({ "name": "now" })).await.0, 201);
    let (_, backups) = user.call("GET", &format!("{item}/backups"), "").await;
    assert_eq!(backups["items"][0]["name"], "now");
    let snapshot = json!({ "name": "now", "method": "snapshot" });
    assert_eq!(user.call("POST", &format!("{item}/backups"), snapshot).await.0, 409, "the name is taken by a base backup");
    for subresource in ["backups", "switchover"] {
        assert_eq!(user.call("POST", &format!("{item}/{subresource}"), json!({ "too": "shop-1" })).await.0, 400, "{subresource}");
    }
    assert_eq!(user.call("POST", &format!("{item}/restore"), json!({ "name": "copy" })).await.0, 409, "it has no backups");

    let mut events = user.send("GET", &format!("/api/v1/events?namespace={ns}"), String::new()).await;
    let first = events.body_mut().frame().await.unwrap().unwrap().into_data().unwrap();
    let first = String::from_utf8(first.to_vec()).unwrap();
    assert!(first.starts_with("event: changed\nid: ") && first.contains("\"name\":\"shop\""), "{first}");
    for (query, expected) in [("dryRun=true", 202), ("dry_run", 202), ("dryRun=maybe", 400)] {
        assert_eq!(user.call("DELETE", &format!("{item}?{query}"), "").await.0, expected, "{query}");
    }
    assert_eq!(user.call("DELETE", &item, "").await.0, 202);
    stop.cancel();
}
