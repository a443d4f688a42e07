//! Tests Service updates (publishing), the bootstrap record and Events against a real Kubernetes API server.
//!
//! They need `kubectl`, and a cluster of level `api` in `REGENT_TEST_KUBECONFIG`. Without that they fail, unless
//! `REGENT_LIVE=0` is set.

#[path = "support/server.rs"]
mod support;

use std::time::Duration;

use regent_core::Epoch;
use regent_kube::{BootstrapClaim, PodEvent, PublishState, Repoint, claim};
use serde_json::{Value, json};
use support::agent::{Agent, pod};
use support::proxy::{Link, Proxy};
use support::{TIMEOUT, is_denied, kube_client, server, wait_for};

type Mutation = fn(&mut Value);

const LEASE: Duration = Duration::from_secs(60);

/// The rules of the Role that the controller creates for the agents of `db`. A controller test keeps these files current.
fn rules(repoint: Repoint) -> Value {
    let role = match repoint {
        Repoint::EndpointSlice => include_str!("../../../charts/tests/roles/endpointSlice.json"),
        Repoint::ServiceSelector => include_str!("../../../charts/tests/roles/serviceSelector.json"),
        Repoint::PodLabel => include_str!("../../../charts/tests/roles/podLabel.json"),
    };
    let role = role.replace("\"c-", "\"db-").replace("\"c\"", "\"db\"");
    serde_json::from_str::<Value>(&role).expect("a Role")["rules"].take()
}

#[tokio::test]
async fn service_follows_each_new_primary() {
    let Some(server) = server().await else { return };
    server.create_cluster().await;
    let agents: Vec<Agent> =
        (0..2).map(|i| Agent::start(&server.config, pod(&server.namespace, i), Repoint::EndpointSlice)).collect();
    let mut times = Vec::new();
    for epoch in 1..=20 {
        let (new, old) = (&agents[usize::from(epoch % 2 == 0)], &agents[usize::from(epoch % 2 == 1)]);
        new.set_state(PublishState::Coming(Epoch(epoch)));
        old.set_state(PublishState::Other);
        tokio::time::sleep(Duration::from_millis(50)).await;
        new.promote(epoch, LEASE);
        // No latency is reported if the write's reply timed out and the next check found the object up to date.
        times.extend(new.wait_published(epoch).await.took);
        assert_eq!(server.slice_state().await, (epoch.to_string(), new.pod.name.clone(), vec![new.pod.name.clone()]));
    }
    times.sort();
    let max = times.last().expect("at least one timely update");
    println!("writable to published, n = {}: p50 {:?}, max {max:?}", times.len(), times[times.len() / 2]);
    agents[0].wait_metric("regent_published_epoch", None, 19.0).await;
    assert_eq!(agents[0].metric("regent_published", None), None, "the metric is absent without a primary");
    assert_eq!(agents[1].metric("regent_published", None), Some(1.0));
}

#[tokio::test]
async fn newer_epoch_wins_a_race_between_two_agents() {
    let Some(server) = server().await else { return };
    server.create_cluster().await;
    let agents: Vec<Agent> =
        (0..2).map(|i| Agent::start(&server.config, pod(&server.namespace, i), Repoint::EndpointSlice)).collect();
    for round in 0..20 {
        let (older, newer) = (2 * round + 1, 2 * round + 2);
        // Alternate which agent goes first.
        if round % 2 == 0 {
            agents[0].promote(older, LEASE);
            agents[1].promote(newer, LEASE);
        } else {
            agents[1].promote(newer, LEASE);
            agents[0].promote(older, LEASE);
        }
        agents[1].wait_published(newer).await;
        // Let the other agent's pending request finish.
        tokio::time::sleep(Duration::from_millis(200)).await;
        assert_eq!(server.slice_state().await, (newer.to_string(), "db-1".into(), vec!["db-1".into()]));
        agents.iter().for_each(|agent| agent.set_state(PublishState::Other));
    }
    let errors = |reason| agents[0].metric("regent_publish_errors_total", Some(reason)).unwrap_or(0.0);
    println!("of 20 races: {} conflicts, gave up {} times", errors("conflict"), errors("newer_epoch"));
    assert!(errors("newer_epoch") > 0.0, "the agents never actually raced");
}

#[tokio::test]
async fn agent_resuming_after_a_freeze_does_not_reclaim_the_service() {
    let Some(server) = server().await else { return };
    server.create_cluster().await;
    let old = Agent::start(&server.config, pod(&server.namespace, 0), Repoint::EndpointSlice);
    let new = Agent::start(&server.config, pod(&server.namespace, 1), Repoint::EndpointSlice);
    let errors = |reason| old.metric("regent_publish_errors_total", reason).unwrap_or(0.0);
    for round in 0..10 {
        let epoch = 7 + 2 * round;
        let (total, superseded) = (errors(None), errors(Some("newer_epoch")));
        // The old primary reads the object in this epoch, and then freezes.
        old.set_state(PublishState::Coming(Epoch(epoch)));
        tokio::time::sleep(Duration::from_millis(300)).await;
        new.promote(epoch + 1, LEASE);
        new.wait_published(epoch + 1).await;
        let before = server.slice().await;
        // The old primary resumes with an expired lease, and attempts no write.
        old.promote(epoch, Duration::ZERO);
        tokio::time::sleep(Duration::from_millis(300)).await;
        assert_eq!(errors(None), total);
        // If it wrongly considers its lease valid, the write conflicts. It then rereads the object and gives up.
        old.promote(epoch, LEASE);
        old.wait_metric("regent_publish_errors_total", Some("newer_epoch"), superseded + 1.0).await;
        assert_eq!(server.slice().await, before);
        assert_eq!(old.metric("regent_published", None), Some(0.0));
        if errors(Some("conflict")) == 1.0 {
            return;
        }
        println!("the old primary's read came after the new primary's write: retrying");
    }
    panic!("the old primary never attempted a write with a stale object");
}

#[tokio::test]
async fn admission_policy_lets_the_epoch_only_increase() {
    let Some(server) = server().await else { return };
    server.create_cluster().await;
    let agent = Agent::start(&server.config, pod(&server.namespace, 0), Repoint::EndpointSlice);
    agent.promote(9, LEASE);
    agent.wait_published(9).await;
    server.install_policy().await;
    agent.set_state(PublishState::Other);
    let account = kube_client(&server.create_account("agent", rules(Repoint::EndpointSlice)).await);
    let path = server.slice_path();
    wait_for("the Role takes effect", || async { account.get(&path).await.ok() }).await;
    let changes: [(&str, bool, Mutation); 8] = [
        ("an older epoch", false, |slice| slice["metadata"]["annotations"]["regent.dev/epoch"] = json!("8")),
        ("a non-numeric epoch", false, |slice| slice["metadata"]["annotations"]["regent.dev/epoch"] = json!("10x")),
        ("another holder", false, |slice| slice["metadata"]["annotations"]["regent.dev/holder"] = json!("db-1")),
        ("no epoch", false, |slice| slice["metadata"]["annotations"] = json!({ "regent.dev/holder": "db-0" })),
        ("no label", false, |slice| slice["metadata"]["labels"] = json!({ "kubernetes.io/service-name": "db-primary" })),
        ("no annotations at all", false, |slice| slice["metadata"]["annotations"] = json!(null)),
        ("the same epoch and holder", true, |slice| slice["endpoints"] = json!([])),
        ("a newer epoch of another holder", true, |slice| {
            slice["metadata"]["annotations"] = json!({ "regent.dev/epoch": "10", "regent.dev/holder": "db-1" });
        }),
    ];
    for (case, allowed, change) in changes {
        let mut slice = server.slice().await;
        change(&mut slice);
        let result = account.put(&path, &slice, TIMEOUT).await;
        assert!(if allowed { result.is_ok() } else { is_denied(&result) }, "{case}: {result:?}");
    }
}

#[tokio::test]
async fn publisher_works_under_the_admission_policy() {
    let Some(server) = server().await else { return };
    server.create_cluster().await;
    server.install_policy().await;
    let config = server.create_account("agent", rules(Repoint::EndpointSlice)).await;
    let agents: Vec<Agent> = (0..2).map(|i| Agent::start(&config, pod(&server.namespace, i), Repoint::EndpointSlice)).collect();
    for epoch in [1, 2, 9, 10] {
        let agent = &agents[usize::from(epoch % 2 == 0)];
        agent.promote(epoch, LEASE);
        agent.wait_published(epoch).await;
    }
    assert_eq!(server.slice_state().await, ("10".into(), "db-1".into(), vec!["db-1".into()]));
}

#[tokio::test]
async fn the_newest_epoch_is_published_when_the_api_server_is_back() {
    let Some(server) = server().await else { return };
    server.create_cluster().await;
    let proxy = Proxy::start(&server.config).await;
    let agent = Agent::start(&proxy.config, pod(&server.namespace, 0), Repoint::EndpointSlice);
    agent.promote(1, LEASE);
    agent.wait_published(1).await;
    for (link, reason, epoch) in [(Link::Closed, "error", 3), (Link::Hung, "timeout", 5)] {
        proxy.set(link);
        agent.promote(epoch - 1, LEASE);
        agent.wait_metric("regent_publish_errors_total", Some(reason), 1.0).await;
        agent.promote(epoch, LEASE);
        assert_eq!(server.slice_state().await.0, (epoch - 2).to_string(), "nothing is written while the API server is down");
        proxy.set(Link::Open);
        let restored = tokio::time::Instant::now();
        agent.wait_published(epoch).await;
        println!("{link:?}: published {:?} after the API server was back", restored.elapsed());
        assert_eq!(server.slice_state().await.0, epoch.to_string());
    }
}

#[tokio::test]
async fn without_a_lease_nothing_is_published_when_the_api_server_is_back() {
    let Some(server) = server().await else { return };
    server.create_cluster().await;
    let proxy = Proxy::start(&server.config).await;
    let agent = Agent::start(&proxy.config, pod(&server.namespace, 0), Repoint::EndpointSlice);
    proxy.set(Link::Closed);
    agent.promote(1, Duration::from_millis(500));
    agent.wait_metric("regent_publish_errors_total", Some("error"), 1.0).await;
    tokio::time::sleep(Duration::from_millis(600)).await;
    proxy.set(Link::Open);
    tokio::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(server.slice_state().await, ("0".into(), String::new(), vec![]));
}

#[tokio::test]
async fn emptied_endpoint_is_repaired() {
    let Some(server) = server().await else { return };
    server.create_cluster().await;
    let agent = Agent::start(&server.config, pod(&server.namespace, 0), Repoint::EndpointSlice);
    agent.promote(1, LEASE);
    agent.wait_published(1).await;
    let mut slice = server.slice().await;
    slice["endpoints"] = json!([]);
    server.admin.put(&server.slice_path(), &slice, TIMEOUT).await.unwrap();
    wait_for("the endpoint is restored", || async { (server.slice_state().await.2 == ["db-0"]).then_some(()) }).await;
}

#[tokio::test]
async fn endpoint_slice_not_managed_by_regent_is_not_modified() {
    let Some(server) = server().await else { return };
    let before = server.create(&server.slices_path(), support::Server::new_slice("db-primary-v4", "somebody")).await;
    let agent = Agent::start(&server.config, pod(&server.namespace, 0), Repoint::EndpointSlice);
    agent.promote(1, LEASE);
    agent.wait_metric("regent_publish_errors_total", Some("unusable"), 1.0).await;
    assert_eq!(server.slice().await, before);
}

#[tokio::test]
async fn service_selector_points_to_the_primary_pod() {
    let Some(server) = server().await else { return };
    server.create_cluster().await;
    let agents: Vec<Agent> =
        (0..2).map(|i| Agent::start(&server.config, pod(&server.namespace, i), Repoint::ServiceSelector)).collect();
    for epoch in [1, 2] {
        let agent = &agents[usize::from(epoch == 2)];
        agent.promote(epoch, LEASE);
        agent.wait_published(epoch).await;
        let service = server.admin.get(&server.core_path("services/db-primary")).await.unwrap();
        assert_eq!(service["spec"]["selector"], json!({ "statefulset.kubernetes.io/pod-name": agent.pod.name }));
    }
    agents[0].promote(1, LEASE);
    agents[0].wait_metric("regent_publish_errors_total", Some("newer_epoch"), 1.0).await;
}

#[tokio::test]
async fn pod_role_labels_follow_the_endpoint_slice() {
    let Some(server) = server().await else { return };
    server.create_cluster().await;
    // A bare API server has no `default` service account, so create it. A full cluster has it already.
    let _may_exist = server.admin.post(&server.core_path("serviceaccounts"), &json!({ "metadata": { "name": "default" } })).await;
    let mut agents = Vec::new();
    for number in 0..2 {
        let mut pod = pod(&server.namespace, number);
        let containers = json!([{ "name": "db", "image": "db" }]);
        let spec = json!({ "metadata": { "name": pod.name }, "spec": { "containers": containers, "automountServiceAccountToken": false } });
        let pods = server.core_path("pods");
        let created = wait_for("the pod is created", || async { server.admin.post(&pods, &spec).await.ok() }).await;
        pod.uid = created["metadata"]["uid"].as_str().unwrap().to_owned();
        agents.push(Agent::start(&server.config, pod, Repoint::PodLabel));
    }
    let roles = || async {
        let mut roles = Vec::new();
        for number in 0..2 {
            let pod = server.admin.get(&server.core_path(&format!("pods/db-{number}"))).await.unwrap();
            roles.push(pod["metadata"]["labels"]["regent.dev/role"].as_str().unwrap_or("none").to_owned());
        }
        roles
    };
    agents[0].promote(1, LEASE);
    wait_for("db-0 is labelled", || async { (roles().await == ["primary", "none"]).then_some(()) }).await;
    agents[0].set_state(PublishState::Other);
    agents[1].promote(2, LEASE);
    wait_for("the role labels are swapped", || async { (roles().await == ["replica", "primary"]).then_some(()) }).await;

    // The slice names a pod that was replaced by one of the same name. The replacement must not be relabelled.
    let mut replaced = pod(&server.namespace, 1);
    replaced.uid = "before".to_owned();
    let replaced = Agent::start(&server.config, replaced, Repoint::PodLabel);
    agents[1].set_state(PublishState::Other);
    replaced.promote(3, LEASE);
    wait_for("the slice points to the replaced pod", || async { (server.slice_state().await.0 == "3").then_some(()) }).await;
    replaced.set_state(PublishState::Other);
    agents[0].promote(4, LEASE);
    wait_for("db-0 is labelled", || async { (roles().await[0] == "primary").then_some(()) }).await;
}

#[tokio::test]
async fn exactly_one_concurrent_bootstrap_claim_wins_and_is_repeatable() {
    let Some(server) = server().await else { return };
    server.create_cluster().await;
    let namespace = server.namespace.clone();
    let clients: Vec<_> = (0..8).map(|_| std::sync::Arc::new(kube_client(&server.config))).collect();
    let spawn_claim = |number: usize| {
        let (client, namespace) = (clients[number].clone(), namespace.clone());
        tokio::spawn(async move { claim(&client, (&namespace, "db"), &format!("nonce-{number}"), &[], TIMEOUT).await.unwrap() })
    };
    let mut winners = Vec::new();
    for (number, task) in (0..8).map(spawn_claim).collect::<Vec<_>>().into_iter().enumerate() {
        if task.await.unwrap() == BootstrapClaim::Ours {
            winners.push(number);
        }
    }
    assert_eq!(winners.len(), 1, "{winners:?}");
    assert_eq!(spawn_claim(winners[0]).await.unwrap(), BootstrapClaim::Ours);
    assert_eq!(spawn_claim((winners[0] + 1) % 8).await.unwrap(), BootstrapClaim::Taken);
}

#[tokio::test]
async fn lost_bootstrap_record_allows_no_second_bootstrap_once_a_primary_was_published() {
    let Some(server) = server().await else { return };
    server.create_cluster().await;
    let pod = pod(&server.namespace, 0);
    let paths: Vec<String> =
        Repoint::EndpointSlice.targets("db", &pod, 3306).iter().map(|target| target.path(&server.namespace)).collect();
    let agent = Agent::start(&server.config, pod, Repoint::EndpointSlice);
    agent.promote(4, LEASE);
    agent.wait_published(4).await;
    for nonce in ["nonce-1", "nonce-1", "nonce-2"] {
        let outcome = claim(&kube_client(&server.config), (&server.namespace, "db"), nonce, &paths, TIMEOUT).await;
        assert_eq!(outcome.unwrap(), BootstrapClaim::Taken, "{nonce}");
    }
}

#[tokio::test]
async fn events_are_recorded_and_identical_ones_are_merged() {
    let Some(server) = server().await else { return };
    let agent = Agent::start(&server.config, pod(&server.namespace, 0), Repoint::EndpointSlice);
    for _ in 0..5 {
        agent.record(PodEvent::warning("FailedOver", "Appoint", "primary was db-1, is db-0".into()));
    }
    agent.record(PodEvent::normal("SyncRestored", "Replicate", "ä".repeat(2000)));
    agent.wait_metric("regent_events_total", Some("ok"), 2.0).await;
    let path = format!("/apis/events.k8s.io/v1/namespaces/{}/events", server.namespace);
    let events = server.admin.get(&path).await.unwrap()["items"].as_array().unwrap().clone();
    let mut recorded: Vec<_> = events.iter().map(|event| (event["reason"].clone(), event["type"].clone())).collect();
    recorded.sort_by_key(|(reason, _)| reason.to_string());
    assert_eq!(recorded, [(json!("FailedOver"), json!("Warning")), (json!("SyncRestored"), json!("Normal"))]);
    assert!(
        events.iter().all(|event| event["regarding"]["name"] == "db-0" && event["reportingController"] == "regent.dev/agent")
    );
}

#[tokio::test]
async fn event_flood_is_rate_limited() {
    let Some(server) = server().await else { return };
    let agent = Agent::start(&server.config, pod(&server.namespace, 0), Repoint::EndpointSlice);
    for number in 0..200 {
        agent.record(PodEvent::normal("SyncRestored", "Replicate", format!("number {number}")));
    }
    agent.wait_metric("regent_events_total", Some("ok"), 20.0).await;
    wait_for("all events are counted as sent or dropped", || async {
        let metric = |name, label| agent.metric(name, label).unwrap_or(0.0);
        (metric("regent_events_total", Some("ok")) + metric("regent_events_dropped_total", None) >= 200.0).then_some(())
    })
    .await;
    assert!(agent.metric("regent_events_total", Some("ok")).unwrap() <= 22.0);
}

/// Removes each verb of each Role in turn, and checks that only the request that needs it is denied.
#[tokio::test]
async fn agent_permissions_are_minimal_for_each_repoint_method() {
    let Some(server) = server().await else { return };
    server.create_cluster().await;
    let mut number = 0;
    for repoint in [Repoint::EndpointSlice, Repoint::ServiceSelector, Repoint::PodLabel] {
        let all_rules = rules(repoint);
        let grants = grants_of(&all_rules);
        for without in std::iter::once(None).chain(grants.iter().map(Some)) {
            let mut rules = all_rules.clone();
            if let Some(grant) = without {
                let rules = rules.as_array_mut().unwrap();
                for rule in rules.iter_mut().filter(|rule| rule["resources"][0] == grant.0) {
                    rule["verbs"].as_array_mut().unwrap().retain(|verb| *verb != grant.1);
                }
                rules.retain(|rule| rule["verbs"] != json!([]));
            }
            number += 1;
            let account = kube_client(&server.create_account(&format!("agent-{number}"), rules).await);
            let expected: Vec<&Grant> = without.into_iter().collect();
            let condition = format!("{repoint:?} without {without:?}: only that permission is denied");
            wait_for(&condition, || async {
                (denied_grants(&server, &account, &grants, number).await == expected).then_some(())
            })
            .await;
            assert!(is_denied(&account.get(&server.core_path("secrets/db-regent")).await), "no Secret is readable");
            assert!(is_denied(&account.get(&server.core_path("pods/db-0")).await), "no pod is readable");
        }
    }
}

/// Resource and verb.
type Grant = (String, String);

fn grants_of(rules: &Value) -> Vec<Grant> {
    let texts = |value: &Value| -> Vec<String> { serde_json::from_value(value.clone()).expect("a list of strings") };
    let expand = |rule: &Value| {
        let resources = texts(&rule["resources"]);
        assert_eq!(resources.len(), 1);
        texts(&rule["verbs"]).into_iter().map(|verb| (resources[0].clone(), verb)).collect::<Vec<_>>()
    };
    rules.as_array().expect("rules").iter().flat_map(expand).collect()
}

/// The grants that `account` lacks. Each is probed with a request that needs it.
async fn denied_grants<'r>(
    server: &support::Server,
    account: &regent_kube::KubeClient,
    grants: &'r [Grant],
    number: usize,
) -> Vec<&'r Grant> {
    let events = format!("/apis/events.k8s.io/v1/namespaces/{}/events", server.namespace);
    let name = format!("probe-{number}");
    let event = |name: &str| {
        json!({
            "metadata": { "name": name, "namespace": server.namespace }, "eventTime": "2026-01-01T00:00:00.000000Z",
            "reportingController": "regent.dev/agent", "reportingInstance": "db-0", "type": "Normal", "reason": "Founded",
            "action": "Appoint", "regarding": { "kind": "Pod", "namespace": server.namespace, "name": "db-0" },
        })
    };
    // Creates the Event to patch. It already exists after the first call.
    let _may_exist = server.admin.post(&events, &event(&name)).await;
    static NEXT: std::sync::atomic::AtomicU32 = std::sync::atomic::AtomicU32::new(0);
    let new_name = format!("new-{}", NEXT.fetch_add(1, std::sync::atomic::Ordering::Relaxed));
    let series = json!({ "series": { "count": 2, "lastObservedTime": "2026-01-01T00:00:01.000000Z" } });
    let mut denied = Vec::new();
    for grant in grants {
        let path = match grant.0.as_str() {
            "endpointslices" => server.slice_path(),
            "configmaps" => server.core_path("configmaps/db-regent"),
            "services" => server.core_path("services/db-primary"),
            "statefulsets" => format!("/apis/apps/v1/namespaces/{}/statefulsets/db", server.namespace),
            _ => String::new(),
        };
        let refused = match (grant.0.as_str(), grant.1.as_str()) {
            ("events", "create") => is_denied(&account.post(&events, &event(&new_name)).await),
            ("events", "patch") => is_denied(&account.patch(&format!("{events}/{name}"), &series).await),
            ("pods", "patch") => is_denied(&account.patch(&server.core_path("pods/db-0"), &json!({})).await),
            // Only OpenShift's admission needs this, so use an access review instead of a real request.
            ("endpointslices/restricted", "create") => !may_create_restricted(server, account).await,
            (_, "get") => is_denied(&account.get(&path).await),
            (_, "update") => {
                let object = server.admin.get(&path).await.expect("the object");
                is_denied(&account.put(&path, &object, TIMEOUT).await)
            }
            other => panic!("no request is known that needs {other:?}: add one, or remove the permission"),
        };
        if refused {
            denied.push(grant);
        }
    }
    denied
}

async fn may_create_restricted(server: &support::Server, account: &regent_kube::KubeClient) -> bool {
    let attributes = json!({
        "namespace": server.namespace, "verb": "create", "group": "discovery.k8s.io", "resource": "endpointslices", "subresource": "restricted",
    });
    let review = json!({
        "apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": { "resourceAttributes": attributes },
    });
    let reply = account.post("/apis/authorization.k8s.io/v1/selfsubjectaccessreviews", &review).await;
    reply.is_ok_and(|reply| reply["status"]["allowed"] == true)
}

#[tokio::test]
async fn agent_detects_that_its_pod_was_scaled_down() {
    let Some(server) = server().await else { return };
    let account = kube_client(&server.create_account("agent", rules(Repoint::EndpointSlice)).await);
    let last = pod(&server.namespace, 2);
    wait_for("the Role takes effect", || async { regent_kube::is_scaled_down(&account, &last).await.ok() }).await;
    assert_eq!(regent_kube::is_scaled_down(&account, &last).await, Ok(false), "the StatefulSet does not exist");
    let template =
        json!({ "metadata": { "labels": { "a": "b" } }, "spec": { "containers": [{ "name": "x", "image": "none" }] } });
    let spec = json!({ "replicas": 3, "serviceName": "db", "selector": { "matchLabels": { "a": "b" } }, "template": template });
    let sets = format!("/apis/apps/v1/namespaces/{}/statefulsets", server.namespace);
    server.create(&sets, json!({ "metadata": { "name": "db" }, "spec": spec })).await;
    assert_eq!(regent_kube::is_scaled_down(&account, &last).await, Ok(false));
    server.admin.patch(&format!("{sets}/db"), &json!({ "spec": { "replicas": 1 } })).await.unwrap();
    assert_eq!(regent_kube::is_scaled_down(&account, &last).await, Ok(true));
    assert_eq!(regent_kube::is_scaled_down(&account, &pod(&server.namespace, 0)).await, Ok(false));
}
