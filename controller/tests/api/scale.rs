//! Scaling down a StatefulSet, against mock agents.

use std::net::IpAddr;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex};

use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use jiff::Timestamp;
use k8s_openapi::api::core::v1::{ConfigMap, Pod};
use k8s_openapi::api::policy::v1::PodDisruptionBudget;
use k8s_openapi::apimachinery::pkg::util::intstr::IntOrString;
use kube::api::{DeleteParams, Patch, PatchParams};
use regent_controller::cluster::agents::{is_primary, remove, view};
use regent_controller::cluster::queue::Depth;
use regent_controller::cluster::secrets::Tokens;
use regent_controller::cluster::trust::Trust;
use regent_controller::http::{Port, Reply, Service, reply};
use regent_controller::names::ClusterName;
use regent_controller::webhook::certificates::{Lifetimes, Material, SecretData, next};
use regent_controller::webhook::serving::Serving;
use serde_json::{Value, json};
use tokio_util::sync::CancellationToken;

use crate::support::{TOKEN_KEY, stateful_set_manifest, world};

/// The agents of a cluster, all behind one port.
#[derive(Default)]
struct MockAgents {
    members: Mutex<Vec<u64>>,
    token: String,
    requests: AtomicU32,
}

/// Generates a server's TLS configuration, and returns it with the PEM of its CA.
fn generate_tls_identity() -> (Arc<rustls::ServerConfig>, String) {
    let data = next(&SecretData::new(), &["agent".to_owned()], &Lifetimes::default(), Timestamp::now()).unwrap().unwrap();
    let material = Material::of(&data).unwrap();
    let serving = Arc::new(Serving::default());
    serving.set(&material.certificate, &material.key).unwrap();
    (serving.config().unwrap(), String::from_utf8(material.bundle).unwrap())
}

impl MockAgents {
    fn cluster_view(&self) -> Value {
        let member = |id: &u64| json!({ "id": id, "name": format!("db-{}", id - 1), "peer_address": format!("db-{}.db-peers.shop.svc:7001", id - 1), "state": if *id == 1 { "running" } else { "streaming" } });
        let members: Vec<Value> = self.members.lock().unwrap().iter().map(member).collect();
        json!({ "leader": 2, "primary": 1, "members": members })
    }
}

impl Service for MockAgents {
    fn handle_request(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply> {
        self.requests.fetch_add(1, Ordering::Relaxed);
        let path = request.uri().path().to_owned();
        let answer = match (request.method(), path.strip_prefix("/members/")) {
            (&Method::GET, None) => reply(StatusCode::OK, "application/json", self.cluster_view().to_string()),
            (&Method::DELETE, Some(id)) => {
                let given = request.headers().get("authorization").map(|value| value.to_str().unwrap().to_owned());
                // Like real agents, require `force` for a removal that leaves fewer than three voters, because those tolerate no
                // failure.
                let authorized = given == Some(format!("Bearer {}", self.token));
                let forced = request.uri().query().is_some_and(|query| query.contains("force=true"));
                if authorized && !forced && self.members.lock().unwrap().len() <= 3 {
                    reply(
                        StatusCode::CONFLICT,
                        "text/plain",
                        "2 voters tolerate the loss of none: add a member first, or say force",
                    )
                } else if authorized {
                    self.members.lock().unwrap().retain(|member| member.to_string() != id);
                    reply(StatusCode::OK, "application/json", "{}")
                } else {
                    reply(StatusCode::UNAUTHORIZED, "text/plain", "wrong token")
                }
            }
            _ => reply(StatusCode::NOT_FOUND, "text/plain", ""),
        };
        Box::pin(std::future::ready(answer))
    }
}

#[tokio::test]
async fn members_are_removed_one_at_a_time_after_a_scale_down() {
    let Some(world) = world().await else { return };
    let name = ClusterName::parse("db").unwrap();
    let token = Tokens::new(TOKEN_KEY).of(&world.namespace, &name);
    let agents = Arc::new(MockAgents { members: Mutex::new(vec![1, 2, 3, 4, 5]), token, ..MockAgents::default() });
    let (config, ca) = generate_tls_identity();
    let port = Port::open(0).await.unwrap();
    let reconciler = world.reconciler_with_port(port.number().unwrap());
    let stop = CancellationToken::new();
    tokio::spawn(port.serve(Some(config), Arc::clone(&agents) as Arc<dyn Service>, stop.clone()));
    let mut five = stateful_set_manifest("db");
    five["spec"]["replicas"] = json!(5);
    let owner = world.create_stateful_set(five).await;
    for number in 0..5 {
        world.create_pod(&owner, &format!("db-{number}"), "127.0.0.1").await;
    }
    let key = world.reconcile_key("db");
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    assert_eq!(*agents.members.lock().unwrap(), [1, 2, 3, 4, 5]);
    let record = world.api::<ConfigMap>();
    let publish_ca = async |ca: Option<&str>| {
        let data = Patch::Merge(json!({ "data": { "ca.crt": ca } }));
        record.patch("db-regent", &PatchParams::default(), &data).await.unwrap();
    };
    publish_ca(None).await;
    reconciler.reconcile(&key, Depth::Janitor).await.unwrap();
    assert_eq!(world.role_of("db-1").await, "replica", "older agents publish no CA");
    publish_ca(Some(&generate_tls_identity().1)).await;
    let requests = agents.requests.load(Ordering::Relaxed);
    reconciler.reconcile(&key, Depth::Janitor).await.unwrap();
    assert_eq!(
        agents.requests.load(Ordering::Relaxed),
        requests,
        "no request goes to an agent with a certificate from another CA"
    );
    publish_ca(Some(&ca)).await;
    let max_unavailable = async || {
        let budget: PodDisruptionBudget = world.api().get("db-regent").await.unwrap();
        budget.spec.unwrap().max_unavailable
    };
    // Simulate a pod with a new volume. It is ready but has no data yet, so the budget must allow no eviction.
    agents.members.lock().unwrap().retain(|member| *member != 4);
    reconciler.reconcile(&key, Depth::Janitor).await.unwrap();
    assert_eq!(max_unavailable().await, Some(IntOrString::Int(0)));
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    assert_eq!(max_unavailable().await, Some(IntOrString::Int(0)), "the next full reconcile keeps the budget");
    *agents.members.lock().unwrap() = vec![1, 2, 3, 4, 5];
    reconciler.reconcile(&key, Depth::Janitor).await.unwrap();
    assert_eq!(max_unavailable().await, Some(IntOrString::Int(1)));
    let smaller = Patch::Merge(json!({ "spec": { "replicas": 3 } }));
    world.api::<k8s_openapi::api::apps::v1::StatefulSet>().patch("db", &PatchParams::default(), &smaller).await.unwrap();
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    assert_eq!(*agents.members.lock().unwrap(), [1, 2, 3, 4, 5], "members with running pods remove themselves");
    for number in 2..5 {
        world.api::<Pod>().delete(&format!("db-{number}"), &DeleteParams::default().grace_period(0)).await.unwrap();
    }
    reconciler.reconcile(&key, Depth::Objects).await.unwrap();
    assert_eq!(*agents.members.lock().unwrap(), [1, 2, 3, 4]);
    reconciler.reconcile(&key, Depth::Janitor).await.unwrap();
    reconciler.reconcile(&key, Depth::Janitor).await.unwrap();
    assert_eq!(*agents.members.lock().unwrap(), [1, 2, 3]);
    assert!(world.wait_for_event("db", "MemberRemoved").await.contains("db-"));
    // Scaling below three is explicit consent to less fault tolerance, so the controller forces the removal.
    let two = Patch::Merge(json!({ "spec": { "replicas": 2 } }));
    world.api::<k8s_openapi::api::apps::v1::StatefulSet>().patch("db", &PatchParams::default(), &two).await.unwrap();
    reconciler.reconcile(&key, Depth::Janitor).await.unwrap();
    assert_eq!(*agents.members.lock().unwrap(), [1, 2]);
    stop.cancel();
}

/// A force-deleted pod keeps running for a while, and clients must still find it.
#[tokio::test]
async fn agent_reports_whether_a_deleted_pod_is_still_the_primary() {
    let agents = Arc::new(MockAgents { members: Mutex::new(vec![1, 2]), ..MockAgents::default() });
    let port = Port::open(0).await.unwrap();
    let (config, ca) = generate_tls_identity();
    let (host, number, stop) = (IpAddr::from([127, 0, 0, 1]), port.number().unwrap(), CancellationToken::new());
    let served = tokio::spawn(port.serve(Some(config), agents, stop.clone()));
    let trust = Trust::from_pem(Some(&ca));
    assert!(is_primary(host, number, &trust, "shop", "db-0").await);
    assert!(!is_primary(host, number, &trust, "shop", "db-1").await, "the address now belongs to another pod");
    assert!(
        !is_primary(host, number, &trust, "office", "db-0").await,
        "the pod belongs to a same-named cluster in another namespace"
    );
    stop.cancel();
    served.await.unwrap();
    assert!(!is_primary(host, number, &trust, "shop", "db-0").await);
}

#[tokio::test]
async fn token_is_sent_only_to_agents_verified_by_the_cluster_ca() {
    let agents =
        Arc::new(MockAgents { members: Mutex::new(vec![1, 2, 3, 4]), token: "second".to_owned(), ..MockAgents::default() });
    let port = Port::open(0).await.unwrap();
    let (config, ca) = generate_tls_identity();
    let (host, number, stop) = (IpAddr::from([127, 0, 0, 1]), port.number().unwrap(), CancellationToken::new());
    let served = tokio::spawn(port.serve(Some(config), Arc::clone(&agents) as Arc<dyn Service>, stop.clone()));
    let tokens = || ["first", "second"].map(str::to_owned);
    for other in [generate_tls_identity().1, "no certificate".to_owned()] {
        let refused = remove(host, number, &Trust::from_pem(Some(&other)), 4, tokens()).await.unwrap_err().to_string();
        assert!(refused.contains("certificate"), "{refused}");
    }
    let refused = remove(host, number, &Trust::of(None), 4, tokens()).await.unwrap_err().to_string();
    assert!(refused.contains("API token was not sent"), "{refused}");
    assert_eq!(agents.requests.load(Ordering::Relaxed), 0, "no request was sent");
    let trust = Trust::from_pem(Some(&ca));
    assert!(remove(host, number, &trust, 4, ["first".to_owned()]).await.is_err());
    remove(host, number, &trust, 4, tokens()).await.unwrap();
    assert_eq!(view(host, number, &trust).await.unwrap().members.len(), 3, "the second token was accepted");
    stop.cancel();
    served.await.unwrap();
}
