//! Test fixtures. All tests share one Kubernetes API server, and each test gets its own namespace.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Namespace, Pod, Service, ServiceAccount};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use k8s_openapi::api::events::v1::Event;
use k8s_openapi::api::rbac::v1::{Role, RoleBinding};
use kube::api::{Api, ListParams, Patch, PatchParams, PostParams};
use kube::config::{Config, KubeConfigOptions, Kubeconfig};
use kube::core::NamespaceResourceScope;
use kube::{Client, Resource};
use regent_controller::client::Clients;
use regent_controller::cluster::queue::Key;
use regent_controller::cluster::reconciler::Reconciler;
use regent_controller::cluster::secrets::Tokens;
use regent_controller::events::Events;
use regent_controller::metrics::Metrics;
use regent_controller::webhook::serving::Serving;
use regent_testkit::assert_in_time;
use serde_json::{Value, json};

pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// The key from which API tokens are derived in tests.
pub(crate) const TOKEN_KEY: &[u8] = b"test";
/// Marks objects that outlive a test. `chaos/kube/test.sh` deletes them from a cluster that it did not start.
pub(crate) const TEST_LABEL: &str = "regent.dev/test";
/// The Kubernetes cluster that is started if `REGENT_TEST_KUBECONFIG` is not set.
const DEFAULT_CLUSTER: &str = "ctltests";

static NEXT_ID: AtomicU32 = AtomicU32::new(1);

/// One test's namespace and clients.
pub(crate) struct World {
    pub(crate) clients: Clients,
    pub(crate) client: Client,
    pub(crate) namespace: String,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) events: Events,
}

/// The path in `REGENT_TEST_KUBECONFIG`, which CI must set. Without it, starts an API server once.
fn kubeconfig() -> PathBuf {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    let start = || {
        if let Some(path) = std::env::var_os("REGENT_TEST_KUBECONFIG") {
            return PathBuf::from(path);
        }
        assert!(std::env::var_os("CI").is_none(), "set REGENT_TEST_KUBECONFIG to what `chaos/kube/up.sh --level api` prints");
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../chaos/kube/up.sh");
        let output =
            Command::new(&script).args(["--level", "api", "--name", DEFAULT_CLUSTER]).output().expect("run chaos/kube/up.sh");
        let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "no API server: {stderr}");
        eprintln!("the API server stays for the next run; end it with chaos/kube/down.sh --name {DEFAULT_CLUSTER}");
        let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
        let line = stdout.lines().find_map(|line| line.strip_prefix("export KUBECONFIG=")).expect("up.sh prints KUBECONFIG");
        PathBuf::from(line.trim_matches(['\'', '"']))
    };
    PATH.get_or_init(start).clone()
}

/// The client configuration of a cluster admin.
pub(crate) async fn admin_config() -> Config {
    let path = tokio::task::spawn_blocking(kubeconfig).await.unwrap();
    Config::from_custom_kubeconfig(Kubeconfig::read_from(path).unwrap(), &KubeConfigOptions::default()).await.unwrap()
}

/// A fresh namespace, or `None` if live tests are skipped.
pub(crate) async fn world() -> Option<World> {
    if std::env::var("REGENT_LIVE").is_ok_and(|value| value == "0") {
        eprintln!("SKIPPED: REGENT_LIVE=0");
        return None;
    }
    let _may_be_installed = rustls::crypto::ring::default_provider().install_default();
    let clients = Clients::new(admin_config().await).unwrap();
    let client = clients.acting.clone();
    let namespace = format!("ctl-{}-{}", std::process::id(), NEXT_ID.fetch_add(1, Ordering::Relaxed));
    let object: Namespace = from_json(json!({ "metadata": { "name": namespace, "labels": { TEST_LABEL: "api" } } }));
    Api::<Namespace>::all(client.clone()).create(&PostParams::default(), &object).await.unwrap();
    let metrics = Arc::new(Metrics::new(Arc::new(Serving::default())).unwrap());
    let events = Events::start(client.clone(), Some("test".to_owned()));
    let world = World { clients, client, namespace, metrics, events };
    // Create the default ServiceAccount: pods are not admitted without it, and a bare API server does not create it.
    let _may_exist = world
        .api::<ServiceAccount>()
        .create(&PostParams::default(), &from_json(json!({ "metadata": { "name": "default" } })))
        .await;
    Some(world)
}

pub(crate) fn from_json<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// Polls until `probe` returns a value.
pub(crate) async fn poll_until<T>(what: &str, mut probe: impl AsyncFnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = probe().await {
            return found;
        }
        assert_in_time!(Instant::now() < deadline, "not within {TIMEOUT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// The manifest of a MySQL StatefulSet with the inject label.
pub(crate) fn stateful_set_manifest(name: &str) -> Value {
    json!({
        "metadata": { "name": name },
        "spec": {
            "serviceName": format!("{name}-headless"),
            "replicas": 3,
            "selector": { "matchLabels": { "app": name } },
            "template": {
                "metadata": { "labels": { "app": name, "regent.dev/inject": "enabled" } },
                "spec": { "serviceAccountName": "nobody", "schedulerName": "nobody", "containers": [{
                    "name": "mysql", "image": "mysql:8.4",
                    "volumeMounts": [{ "name": "data", "mountPath": "/var/lib/mysql" }],
                }] },
            },
            "volumeClaimTemplates": [{
                "metadata": { "name": "data" },
                "spec": { "accessModes": ["ReadWriteOnce"], "resources": { "requests": { "storage": "1Gi" } } },
            }],
        },
    })
}

impl World {
    pub(crate) fn api<K>(&self) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// A reconciler that reaches no agent, because nothing listens on port 9.
    pub(crate) fn reconciler(&self) -> Reconciler {
        self.reconciler_with_port(9)
    }

    /// A reconciler that calls agents on `port`.
    pub(crate) fn reconciler_with_port(&self, port: u16) -> Reconciler {
        Reconciler::new(self.client.clone(), self.events.clone(), Arc::clone(&self.metrics), Tokens::new(TOKEN_KEY), port)
    }

    /// A reconciler with all permissions in this namespace except delete.
    pub(crate) async fn reconciler_without_delete(&self) -> Reconciler {
        let verbs = ["get", "list", "watch", "create", "update", "patch", "bind", "escalate"];
        let role =
            json!({ "metadata": { "name": "most" }, "rules": [{ "apiGroups": ["*"], "resources": ["*"], "verbs": verbs }] });
        self.api::<Role>().create(&PostParams::default(), &from_json(role)).await.unwrap();
        let binding = json!({
            "metadata": { "name": "most" },
            "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "most" },
            "subjects": [{ "apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": self.namespace }],
        });
        self.api::<RoleBinding>().create(&PostParams::default(), &from_json(binding)).await.unwrap();
        let mut config = admin_config().await;
        config.auth_info.impersonate = Some(self.namespace.clone());
        let client = Clients::new(config).unwrap().acting;
        let services: Api<Service> = Api::namespaced(client.clone(), &self.namespace);
        poll_until("the permissions take effect", async || services.list(&ListParams::default()).await.ok()).await;
        Reconciler::new(client, self.events.clone(), Arc::clone(&self.metrics), Tokens::new(TOKEN_KEY), 9)
    }

    pub(crate) fn reconcile_key(&self, name: &str) -> Key {
        (self.namespace.clone(), name.to_owned())
    }

    pub(crate) async fn create_stateful_set(&self, set: Value) -> StatefulSet {
        self.api::<StatefulSet>().create(&PostParams::default(), &from_json(set)).await.unwrap()
    }

    /// A running pod of `set`.
    pub(crate) async fn create_pod(&self, set: &StatefulSet, name: &str, address: &str) -> Pod {
        let owner = set.metadata.name.clone().unwrap();
        let pod: Pod = from_json(json!({
            "metadata": {
                "name": name,
                "labels": { "regent.dev/cluster": owner },
                "ownerReferences": [{ "apiVersion": "apps/v1", "kind": "StatefulSet", "name": owner, "uid": set.metadata.uid }],
            },
            "spec": { "schedulerName": "nobody", "containers": [{ "name": "x", "image": "x" }], "terminationGracePeriodSeconds": 0 },
        }));
        let api = self.api::<Pod>();
        api.create(&PostParams::default(), &pod).await.unwrap();
        let status = json!({ "status": { "phase": "Running", "podIP": address, "podIPs": [{ "ip": address }] } });
        api.patch_status(name, &PatchParams::default(), &Patch::Merge(status)).await.unwrap()
    }

    /// Writes the EndpointSlice as the agent of `pod` does, and retries after a conflict with the controller.
    pub(crate) async fn publish_primary(&self, slice: &str, epoch: &str, pod: &Pod) -> EndpointSlice {
        let api = self.api::<EndpointSlice>();
        let name = pod.metadata.name.clone().unwrap();
        let address = pod.status.as_ref().unwrap().pod_ip.clone();
        poll_until("the slice is written", async || {
            let mut slice: EndpointSlice = api.get(slice).await.unwrap();
            let annotations = slice.metadata.annotations.get_or_insert_default();
            annotations.insert("regent.dev/epoch".to_owned(), epoch.to_owned());
            annotations.insert("regent.dev/holder".to_owned(), name.clone());
            slice.endpoints = vec![from_json(json!({
                "addresses": [address], "conditions": { "ready": true },
                "targetRef": { "kind": "Pod", "name": name, "namespace": self.namespace, "uid": pod.metadata.uid },
            }))];
            let written = api.replace(slice.metadata.name.as_deref().unwrap(), &PostParams::default(), &slice).await;
            match written {
                Err(kube::Error::Api(status)) if status.code == 409 => None,
                written => Some(written.unwrap()),
            }
        })
        .await
    }

    pub(crate) async fn endpoint_slice(&self, name: &str) -> EndpointSlice {
        self.api::<EndpointSlice>().get(name).await.unwrap()
    }

    pub(crate) async fn service(&self, name: &str) -> Option<Service> {
        self.api::<Service>().get_opt(name).await.unwrap()
    }

    pub(crate) async fn role_of(&self, pod: &str) -> String {
        let pod: Pod = self.api::<Pod>().get(pod).await.unwrap();
        pod.metadata.labels.unwrap_or_default().get("regent.dev/role").cloned().unwrap_or_default()
    }

    /// Waits for an Event with `reason` on the object `name`, and returns its message.
    pub(crate) async fn wait_for_event(&self, name: &str, reason: &str) -> String {
        poll_until(&format!("an Event {reason} on {name}"), async || {
            let events = self.api::<Event>().list(&ListParams::default()).await.unwrap().items;
            let regards = |event: &Event| event.regarding.as_ref().and_then(|regarding| regarding.name.as_deref()) == Some(name);
            events.into_iter().find(|event| regards(event) && event.reason.as_deref() == Some(reason))?.note
        })
        .await
    }
}
