//! Connects tests to a real Kubernetes API server. Each test gets its own namespace.
//!
//! `REGENT_TEST_KUBECONFIG` selects the cluster, and `chaos/kube/up.sh --level api` starts one. Without it the tests fail, unless
//! `REGENT_LIVE=0` skips them.
#![allow(dead_code)]

pub(crate) mod agent;
pub(crate) mod policy;
pub(crate) mod proxy;

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use kube::config::{KubeConfigOptions, Kubeconfig};
use regent_kube::client::Source;
use regent_kube::{ApiError, KubeClient};
use regent_testkit::assert_in_time;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

/// Applies to every request and wait.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);

/// Administrator access to the API server.
pub(crate) struct Server {
    pub(crate) admin: KubeClient,
    pub(crate) config: kube::Config,
    pub(crate) namespace: String,
}

/// Connects to the API server and creates a namespace for the test. Returns `None` if `REGENT_LIVE=0` skips the test.
pub(crate) async fn server() -> Option<Server> {
    if std::env::var("REGENT_LIVE").is_ok_and(|value| value == "0") {
        eprintln!("SKIPPED: REGENT_LIVE=0");
        return None;
    }
    let path = std::env::var_os("REGENT_TEST_KUBECONFIG").map(PathBuf::from);
    let path = path.expect("set REGENT_TEST_KUBECONFIG to the kubeconfig that `chaos/kube/up.sh --level api` names");
    // A second installation fails harmlessly, because the provider is the same.
    let _already_installed = rustls::crypto::ring::default_provider().install_default();
    let kubeconfig = Kubeconfig::read_from(&path).expect("a kubeconfig");
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await.expect("a context");
    let admin = KubeClient::open(Source::Config(Box::new(config.clone())), TIMEOUT).expect("a client");
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let namespace = format!("regent-kube-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    let server = Server { admin, config, namespace };
    server
        .create("/api/v1/namespaces", json!({ "metadata": { "name": server.namespace, "labels": { "regent.dev/test": "api" } } }))
        .await;
    Some(server)
}

/// Polls until `check` returns a value.
pub(crate) async fn wait_for<T, F: Future<Output = Option<T>>>(condition: &str, mut check: impl FnMut() -> F) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        if let Some(found) = check().await {
            return found;
        }
        assert_in_time!(Instant::now() < deadline, "not within {TIMEOUT:?}: {condition}");
        sleep(Duration::from_millis(20)).await;
    }
}

impl Server {
    pub(crate) fn slices_path(&self) -> String {
        format!("/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices", self.namespace)
    }

    pub(crate) fn slice_path(&self) -> String {
        format!("{}/db-primary-v4", self.slices_path())
    }

    pub(crate) fn core_path(&self, rest: &str) -> String {
        format!("/api/v1/namespaces/{}/{rest}", self.namespace)
    }

    pub(crate) async fn create(&self, path: &str, object: Value) -> Value {
        self.admin.post(path, &object).await.unwrap_or_else(|error| panic!("{path}: {error}: {object}"))
    }

    /// An empty EndpointSlice. If `manager` is `regent`, it is what the controller creates.
    pub(crate) fn new_slice(name: &str, manager: &str) -> Value {
        let labels = json!({
            "app.kubernetes.io/managed-by": manager,
            "kubernetes.io/service-name": "db-primary",
            "endpointslice.kubernetes.io/managed-by": format!("{manager}.dev"),
        });
        let annotations = json!({ "regent.dev/epoch": "0", "regent.dev/holder": "" });
        json!({
            "metadata": { "name": name, "labels": labels, "annotations": annotations },
            "addressType": "IPv4", "endpoints": [], "ports": [{ "name": "db", "port": 3306 }],
        })
    }

    /// Creates the Service, EndpointSlice and ConfigMap as the controller does.
    pub(crate) async fn create_cluster(&self) {
        let service = json!({
            "metadata": { "name": "db-primary", "labels": { "app.kubernetes.io/managed-by": "regent" } },
            "spec": { "ports": [{ "name": "db", "port": 3306 }] },
        });
        self.create(&self.core_path("services"), service).await;
        self.create(&self.slices_path(), Self::new_slice("db-primary-v4", "regent")).await;
        self.create(&self.core_path("configmaps"), json!({ "metadata": { "name": "db-regent" } })).await;
    }

    pub(crate) async fn slice(&self) -> Value {
        self.admin.get(&self.slice_path()).await.expect("the slice")
    }

    /// The slice's epoch, holder and endpoint pods.
    pub(crate) async fn slice_state(&self) -> (String, String, Vec<String>) {
        let slice = self.slice().await;
        let annotation = |name: &str| slice["metadata"]["annotations"][name].as_str().unwrap_or_default().to_owned();
        let endpoints = slice["endpoints"].as_array().cloned().unwrap_or_default();
        let pods = endpoints.iter().map(|endpoint| endpoint["targetRef"]["name"].as_str().unwrap_or_default().to_owned());
        (annotation("regent.dev/epoch"), annotation("regent.dev/holder"), pods.collect())
    }

    /// Creates a service account with these rules, and returns a configuration that authenticates as it.
    pub(crate) async fn create_account(&self, name: &str, rules: Value) -> kube::Config {
        self.create(&self.core_path("serviceaccounts"), json!({ "metadata": { "name": name } })).await;
        let rbac = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{}", self.namespace);
        self.create(&format!("{rbac}/roles"), json!({ "metadata": { "name": name }, "rules": rules })).await;
        let subject = json!({ "kind": "ServiceAccount", "name": name, "namespace": self.namespace });
        let role = json!({ "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name });
        let binding = json!({ "metadata": { "name": name }, "subjects": [subject], "roleRef": role });
        self.create(&format!("{rbac}/rolebindings"), binding).await;
        let reply =
            self.create(&self.core_path(&format!("serviceaccounts/{name}/token")), json!({ "spec": { "audiences": [] } })).await;
        let token = reply["status"]["token"].as_str().expect("a token").to_owned();
        let auth = serde_json::from_value(json!({ "token": token })).expect("build the token credentials");
        let mut config = self.config.clone();
        config.auth_info = auth;
        config
    }
}

/// A client with the agent's timeout.
pub(crate) fn kube_client(config: &kube::Config) -> KubeClient {
    KubeClient::open(Source::Config(Box::new(config.clone())), Duration::from_secs(2)).expect("a client")
}

/// Whether the server denied permission.
pub(crate) fn is_denied<T>(result: &Result<T, ApiError>) -> bool {
    matches!(result, Err(ApiError::Denied(_)))
}
