//! An API server for all tests, a namespace for each.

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

/// The longest that anything may take.
pub(crate) const LIMIT: Duration = Duration::from_secs(30);
/// Key of the tokens in tests.
pub(crate) const KEY: &[u8] = b"test";
/// Label of what outlives a test; `chaos/kube/test.sh` removes it from a cluster that is not its own.
pub(crate) const TEST: &str = "regent.dev/test";
/// Name of the cluster that is started where none is named.
const OWN: &str = "ctltests";

static NEXT: AtomicU32 = AtomicU32::new(1);

/// A namespace of the API server.
pub(crate) struct World {
    pub(crate) clients: Clients,
    pub(crate) client: Client,
    pub(crate) namespace: String,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) events: Events,
}

/// The kubeconfig of the API server. Starts one, once, unless one is named or this is CI, where it must be.
fn kubeconfig() -> PathBuf {
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    let start = || {
        if let Some(path) = std::env::var_os("REGENT_TEST_KUBECONFIG") {
            return PathBuf::from(path);
        }
        assert!(std::env::var_os("CI").is_none(), "set REGENT_TEST_KUBECONFIG to what `chaos/kube/up.sh --level api` prints");
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("../chaos/kube/up.sh");
        let output = Command::new(&script).args(["--level", "api", "--name", OWN]).output().expect("run chaos/kube/up.sh");
        let words = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(output.status.success(), "no API server: {words}");
        eprintln!("the API server stays for the next run; end it with chaos/kube/down.sh --name {OWN}");
        let printed = String::from_utf8_lossy(&output.stdout).into_owned();
        let line = printed.lines().find_map(|line| line.strip_prefix("export KUBECONFIG=")).expect("up.sh names a kubeconfig");
        PathBuf::from(line.trim_matches(['\'', '"']))
    };
    PATH.get_or_init(start).clone()
}

/// How the API server is reached, as who may do everything.
pub(crate) async fn config() -> Config {
    let path = tokio::task::spawn_blocking(kubeconfig).await.unwrap();
    Config::from_custom_kubeconfig(Kubeconfig::read_from(path).unwrap(), &KubeConfigOptions::default()).await.unwrap()
}

/// A fresh namespace; `None` says that live tests are left out.
pub(crate) async fn world() -> Option<World> {
    if std::env::var("REGENT_LIVE").is_ok_and(|value| value == "0") {
        eprintln!("SKIPPED: REGENT_LIVE=0");
        return None;
    }
    let _already = rustls::crypto::ring::default_provider().install_default();
    let clients = Clients::new(config().await).unwrap();
    let client = clients.acting.clone();
    let namespace = format!("ctl-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    let made: Namespace = from(json!({ "metadata": { "name": namespace, "labels": { TEST: "api" } } }));
    Api::<Namespace>::all(client.clone()).create(&PostParams::default(), &made).await.unwrap();
    let metrics = Arc::new(Metrics::new(Arc::new(Serving::default())).unwrap());
    let events = Events::start(client.clone(), Some("test".to_owned()));
    let world = World { clients, client, namespace, metrics, events };
    // Where nobody else makes it: no pod is admitted without.
    let _there =
        world.api::<ServiceAccount>().create(&PostParams::default(), &from(json!({ "metadata": { "name": "default" } }))).await;
    Some(world)
}

pub(crate) fn from<T: serde::de::DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// Waits until `look` finds what it looks for.
pub(crate) async fn until<T>(what: &str, mut look: impl AsyncFnMut() -> Option<T>) -> T {
    let end = Instant::now() + LIMIT;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert_in_time!(Instant::now() < end, "not within {LIMIT:?}: {what}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// A StatefulSet of MySQL that asks for injection.
pub(crate) fn set(name: &str) -> Value {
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

// === impl World ===

impl World {
    pub(crate) fn api<K>(&self) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    pub(crate) fn reconciler(&self) -> Reconciler {
        self.reconciler_for(9)
    }

    /// One whose agents answer at this port; 9 is a port where nobody does.
    pub(crate) fn reconciler_for(&self, agents: u16) -> Reconciler {
        Reconciler::new(self.client.clone(), self.events.clone(), Arc::clone(&self.metrics), Tokens::new(KEY), agents)
    }

    /// One that may do everything in this namespace but delete.
    pub(crate) async fn reconciler_that_deletes_nothing(&self) -> Reconciler {
        let verbs = ["get", "list", "watch", "create", "update", "patch", "bind", "escalate"];
        let role =
            json!({ "metadata": { "name": "most" }, "rules": [{ "apiGroups": ["*"], "resources": ["*"], "verbs": verbs }] });
        self.api::<Role>().create(&PostParams::default(), &from(role)).await.unwrap();
        let binding = json!({
            "metadata": { "name": "most" },
            "roleRef": { "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": "most" },
            "subjects": [{ "apiGroup": "rbac.authorization.k8s.io", "kind": "User", "name": self.namespace }],
        });
        self.api::<RoleBinding>().create(&PostParams::default(), &from(binding)).await.unwrap();
        let mut config = config().await;
        config.auth_info.impersonate = Some(self.namespace.clone());
        let client = Clients::new(config).unwrap().acting;
        let services: Api<Service> = Api::namespaced(client.clone(), &self.namespace);
        until("the rights are in force", async || services.list(&ListParams::default()).await.ok()).await;
        Reconciler::new(client, self.events.clone(), Arc::clone(&self.metrics), Tokens::new(KEY), 9)
    }

    pub(crate) fn key(&self, name: &str) -> Key {
        (self.namespace.clone(), name.to_owned())
    }

    pub(crate) async fn make_set(&self, set: Value) -> StatefulSet {
        self.api::<StatefulSet>().create(&PostParams::default(), &from(set)).await.unwrap()
    }

    /// A running pod of `set`.
    pub(crate) async fn make_pod(&self, set: &StatefulSet, name: &str, address: &str) -> Pod {
        let owner = set.metadata.name.clone().unwrap();
        let pod: Pod = from(json!({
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

    /// Writes the slice as the agent of `pod` does: again where the controller was quicker.
    pub(crate) async fn publish(&self, slice: &str, epoch: &str, pod: &Pod) -> EndpointSlice {
        let api = self.api::<EndpointSlice>();
        let name = pod.metadata.name.clone().unwrap();
        let address = pod.status.as_ref().unwrap().pod_ip.clone();
        until("the slice is written", async || {
            let mut slice: EndpointSlice = api.get(slice).await.unwrap();
            let annotations = slice.metadata.annotations.get_or_insert_default();
            annotations.insert("regent.dev/epoch".to_owned(), epoch.to_owned());
            annotations.insert("regent.dev/holder".to_owned(), name.clone());
            slice.endpoints = vec![from(json!({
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

    pub(crate) async fn slice(&self, name: &str) -> EndpointSlice {
        self.api::<EndpointSlice>().get(name).await.unwrap()
    }

    pub(crate) async fn service(&self, name: &str) -> Option<Service> {
        self.api::<Service>().get_opt(name).await.unwrap()
    }

    pub(crate) async fn role_of(&self, pod: &str) -> String {
        let pod: Pod = self.api::<Pod>().get(pod).await.unwrap();
        pod.metadata.labels.unwrap_or_default().get("regent.dev/role").cloned().unwrap_or_default()
    }

    /// The text of the Event with this reason on `name`.
    pub(crate) async fn event(&self, name: &str, reason: &str) -> String {
        until(&format!("an Event {reason} on {name}"), async || {
            let events = self.api::<Event>().list(&ListParams::default()).await.unwrap().items;
            let regards = |event: &Event| event.regarding.as_ref().and_then(|regarding| regarding.name.as_deref()) == Some(name);
            events.into_iter().find(|event| regards(event) && event.reason.as_deref() == Some(reason))?.note
        })
        .await
    }
}
