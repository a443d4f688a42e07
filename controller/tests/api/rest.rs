//! Databases by HTTP, each caller with his own token, judged by a real API server.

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

use super::database::world_with_kind;
use super::support::{World, config, from, until};

/// One who asks.
pub(super) struct Asker {
    pub(super) port: u16,
    pub(super) token: String,
}

impl Asker {
    /// Status and body.
    pub(super) async fn ask(&self, method: &str, path: &str, body: impl ToString) -> (u16, Value) {
        let mut answer = self.begin(method, path, body.to_string()).await;
        let status = answer.status().as_u16();
        let bytes = answer.body_mut().collect().await.unwrap().to_bytes();
        (status, serde_json::from_slice(&bytes).unwrap_or_default())
    }

    pub(super) async fn begin(&self, method: &str, path: &str, body: String) -> hyper::Response<hyper::body::Incoming> {
        let stream = TcpStream::connect(("127.0.0.1", self.port)).await.unwrap();
        let (mut sender, connection) = hyper::client::conn::http1::handshake(TokioIo::new(stream)).await.unwrap();
        tokio::spawn(connection);
        let request = Request::builder().method(method).uri(path).header("host", "rest");
        let request =
            if self.token.is_empty() { request } else { request.header("authorization", format!("Bearer {}", self.token)) };
        sender.send_request(request.body(Full::new(Bytes::from(body))).unwrap()).await.unwrap()
    }
}

/// The namespace's own account, which may do everything with databases and nothing else.
pub(super) async fn token(world: &World) -> String {
    let verbs = ["get", "list", "watch", "create", "patch", "delete"];
    let role =
        json!({ "metadata": { "name": "edit" }, "rules": [{ "apiGroups": ["regent.dev"], "resources": ["*"], "verbs": verbs }] });
    world.api::<Role>().create(&PostParams::default(), &from(role)).await.unwrap();
    let binding = json!({
        "metadata": { "name": "edit" },
        "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "edit" },
        "subjects": [{ "kind": "ServiceAccount", "name": "default", "namespace": world.namespace }],
    });
    world.api::<RoleBinding>().create(&PostParams::default(), &from(binding)).await.unwrap();
    let wish: TokenRequest = from(json!({ "spec": { "audiences": [] } }));
    let accounts = world.api::<ServiceAccount>();
    let made = accounts.create_token_request("default", &PostParams::default(), &wish).await.unwrap();
    made.status.unwrap().token
}

/// A client that has nobody's credentials.
pub(super) async fn anonymous() -> Client {
    let mut config = config().await;
    config.auth_info = AuthInfo::default();
    Client::try_from(config).unwrap()
}

pub(super) async fn serve(service: impl Service, stop: CancellationToken) -> u16 {
    let port = Port::open(0).await.unwrap();
    let number = port.number().unwrap();
    tokio::spawn(port.serve(None, Arc::new(service), stop));
    number
}

#[tokio::test]
async fn whoever_may_edit_databases_makes_them_by_http_and_nobody_else() {
    let Some(world) = world_with_kind().await else { return };
    let stop = CancellationToken::new();
    let port = serve(Rest::new(anonymous().await), stop.clone()).await;
    let (me, space) = (Asker { port, token: token(&world).await }, &world.namespace);
    let (all, one) = ("/api/v1/databases", format!("/api/v1/databases/{space}/shop"));
    until("the rights are in force", async || {
        (me.ask("GET", &format!("{all}?namespace={space}"), "").await.0 == 200).then_some(())
    })
    .await;

    for (token, expected) in [("", 401), ("wrong", 401)] {
        let (status, problem) = Asker { port, token: token.to_owned() }.ask("GET", &one, "").await;
        assert_eq!((status, problem["status"].as_u64(), problem["remedy"].is_string()), (expected, Some(401), true), "{problem}");
    }
    let wish = json!({ "namespace": space, "name": "shop", "engine": "postgres" });
    assert_eq!(me.ask("POST", &format!("{all}?dryRun=true"), &wish).await.0, 201);
    assert_eq!(me.ask("GET", &one, "").await.0, 404, "a dry run creates nothing");
    let (status, made) = me.ask("POST", all, &wish).await;
    assert_eq!((status, &made["members"], &made["name"]), (201, &json!(3), &json!("shop")), "{made}");
    assert_eq!(me.ask("POST", all, &wish).await.0, 200, "sent twice, made once");
    for (body, expected, words) in [
        (json!({ "namespace": space, "name": "shop", "engine": "mysql" }).to_string(), 409, "a different spec"),
        (json!({ "namespace": space, "name": "b", "engine": "oracle" }).to_string(), 422, "spec.engine"),
        (json!({ "namespace": space, "name": "b", "engine": "mysql", "size": 3 }).to_string(), 400, "size"),
        (json!({ "namespace": "default", "name": "b", "engine": "mysql" }).to_string(), 403, "cannot create"),
        (json!({ "namespace": "../x", "name": "b" }).to_string(), 400, "namespace"),
        ("{".to_owned(), 400, "not valid JSON"),
        (format!("\"{}\"", "x".repeat(300 << 10)), 413, "larger"),
    ] {
        let (status, problem) = me.ask("POST", all, &body).await;
        assert_eq!(status, expected, "{problem}");
        assert!(problem["detail"].as_str().is_some_and(|detail| detail.contains(words)), "{words}: {problem}");
    }
    let (status, changed) = me.ask("PATCH", &one, json!({ "members": 5 })).await;
    assert_eq!((status, &changed["members"]), (200, &json!(5)));
    let secret = json!({ "metadata": { "name": "shop-app" }, "stringData": { "password": "p" } });
    world.api::<Secret>().create(&PostParams::default(), &from(secret)).await.unwrap();
    assert_eq!(me.ask("GET", &format!("{one}/connection"), "").await.0, 403, "that needs the right to read Secrets");
    let (status, asked) = me.ask("POST", &format!("{one}/switchover"), json!({ "to": "shop-1" })).await;
    let shop = world.api::<Database>().get("shop").await.unwrap();
    assert_eq!((status, asked["asked"].as_str()), (202, shop.annotations().get(SWITCHOVER).map(String::as_str)));
    let (status, asked) = me.ask("POST", &format!("{one}/bring-back"), json!({ "to": "2026-11-21T10:00:00Z" })).await;
    assert!(status == 202 && asked["asked"].as_str().is_some_and(|asked| asked.starts_with("2026-11-21T10:00:00Z/")), "{asked}");
    for wrong in [json!({}), json!({ "to": "a/b" }), json!({ "to": "latest", "at": "now" })] {
        assert_eq!(me.ask("POST", &format!("{one}/bring-back"), &wrong).await.0, 400, "{wrong}");
    }
    assert_eq!(me.ask("POST", &format!("{one}/backups"), json!({ "name": "now" })).await.0, 201);
    let (_, backups) = me.ask("GET", &format!("{one}/backups"), "").await;
    assert_eq!(backups["items"][0]["name"], "now");
    let snapshot = json!({ "name": "now", "method": "snapshot" });
    assert_eq!(me.ask("POST", &format!("{one}/backups"), snapshot).await.0, 409, "a copy is no snapshot");
    for below in ["backups", "switchover"] {
        assert_eq!(me.ask("POST", &format!("{one}/{below}"), json!({ "too": "shop-1" })).await.0, 400, "{below}");
    }
    assert_eq!(me.ask("POST", &format!("{one}/restore"), json!({ "name": "copy" })).await.0, 409, "it has no backups");

    let mut events = me.begin("GET", &format!("/api/v1/events?namespace={space}"), String::new()).await;
    let first = events.body_mut().frame().await.unwrap().unwrap().into_data().unwrap();
    let first = String::from_utf8(first.to_vec()).unwrap();
    assert!(first.starts_with("event: changed\nid: ") && first.contains("\"name\":\"shop\""), "{first}");
    for (query, expected) in [("dryRun=true", 202), ("dry_run", 202), ("dryRun=maybe", 400)] {
        assert_eq!(me.ask("DELETE", &format!("{one}?{query}"), "").await.0, expected, "{query}");
    }
    assert_eq!(me.ask("DELETE", &one, "").await.0, 202);
    stop.cancel();
}
