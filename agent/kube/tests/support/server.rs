//! A real API server for tests, a namespace for each, and agents in it.
//!
//! `REGENT_TEST_KUBECONFIG` names the cluster; `chaos/kube/up.sh --level api` starts one. Without it the tests fail, unless
//! `REGENT_LIVE=0` says that live tests are to be left out.
#![allow(dead_code)]

pub(crate) mod agent;
pub(crate) mod policy;
pub(crate) mod proxy;

use std::path::PathBuf;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use kube::config::{KubeConfigOptions, Kubeconfig};
use regent_kube::access::Source;
use regent_kube::{Access, ApiError};
use regent_testkit::assert_in_time;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

/// The longest that anything may take.
pub(crate) const LIMIT: Duration = Duration::from_secs(30);

/// The API server, as its administrator.
pub(crate) struct Server {
    pub(crate) admin: Access,
    pub(crate) config: kube::Config,
    pub(crate) namespace: String,
}

/// `None` says that live tests are left out.
pub(crate) async fn server() -> Option<Server> {
    if std::env::var("REGENT_LIVE").is_ok_and(|value| value == "0") {
        eprintln!("SKIPPED: REGENT_LIVE=0");
        return None;
    }
    let path = std::env::var_os("REGENT_TEST_KUBECONFIG").map(PathBuf::from);
    let path = path.expect("set REGENT_TEST_KUBECONFIG to the kubeconfig that `chaos/kube/up.sh --level api` names");
    // Twice is an error that says so; the provider is the same.
    let _already = rustls::crypto::ring::default_provider().install_default();
    let kubeconfig = Kubeconfig::read_from(&path).expect("a kubeconfig");
    let config = kube::Config::from_custom_kubeconfig(kubeconfig, &KubeConfigOptions::default()).await.expect("a context");
    let admin = Access::open(Source::Config(Box::new(config.clone())), LIMIT).expect("a client");
    static NEXT: AtomicU32 = AtomicU32::new(1);
    let namespace = format!("regent-kube-{}-{}", std::process::id(), NEXT.fetch_add(1, Ordering::Relaxed));
    let server = Server { admin, config, namespace };
    server
        .make("/api/v1/namespaces", json!({ "metadata": { "name": server.namespace, "labels": { "regent.dev/test": "api" } } }))
        .await;
    Some(server)
}

/// Waits until `look` finds what it looks for.
pub(crate) async fn until<T, F: Future<Output = Option<T>>>(what: &str, mut look: impl FnMut() -> F) -> T {
    let end = Instant::now() + LIMIT;
    loop {
        if let Some(found) = look().await {
            return found;
        }
        assert_in_time!(Instant::now() < end, "not within {LIMIT:?}: {what}");
        sleep(Duration::from_millis(20)).await;
    }
}

// === impl Server ===

impl Server {
    pub(crate) fn slices(&self) -> String {
        format!("/apis/discovery.k8s.io/v1/namespaces/{}/endpointslices", self.namespace)
    }

    pub(crate) fn slice_path(&self) -> String {
        format!("{}/db-primary-v4", self.slices())
    }

    pub(crate) fn core(&self, rest: &str) -> String {
        format!("/api/v1/namespaces/{}/{rest}", self.namespace)
    }

    pub(crate) async fn make(&self, path: &str, object: Value) -> Value {
        self.admin.post(path, &object).await.unwrap_or_else(|error| panic!("{path}: {error}: {object}"))
    }

    /// A slice as the controller makes it, if `manager` is `regent`.
    pub(crate) fn made_slice(name: &str, manager: &str) -> Value {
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

    /// Service, slice and ConfigMap as the controller makes them.
    pub(crate) async fn cluster(&self) {
        let service = json!({
            "metadata": { "name": "db-primary", "labels": { "app.kubernetes.io/managed-by": "regent" } },
            "spec": { "ports": [{ "name": "db", "port": 3306 }] },
        });
        self.make(&self.core("services"), service).await;
        self.make(&self.slices(), Self::made_slice("db-primary-v4", "regent")).await;
        self.make(&self.core("configmaps"), json!({ "metadata": { "name": "db-regent" } })).await;
    }

    pub(crate) async fn slice(&self) -> Value {
        self.admin.get(&self.slice_path()).await.expect("the slice")
    }

    /// Epoch and holder of the slice, and the pod that it leads to.
    pub(crate) async fn named(&self) -> (String, String, Vec<String>) {
        let slice = self.slice().await;
        let note = |name: &str| slice["metadata"]["annotations"][name].as_str().unwrap_or_default().to_owned();
        let endpoints = slice["endpoints"].as_array().cloned().unwrap_or_default();
        let pods = endpoints.iter().map(|endpoint| endpoint["targetRef"]["name"].as_str().unwrap_or_default().to_owned());
        (note("regent.dev/epoch"), note("regent.dev/holder"), pods.collect())
    }

    /// A service account with these rules, and a client that is it.
    pub(crate) async fn account(&self, name: &str, rules: Value) -> kube::Config {
        self.make(&self.core("serviceaccounts"), json!({ "metadata": { "name": name } })).await;
        let rbac = format!("/apis/rbac.authorization.k8s.io/v1/namespaces/{}", self.namespace);
        self.make(&format!("{rbac}/roles"), json!({ "metadata": { "name": name }, "rules": rules })).await;
        let subject = json!({ "kind": "ServiceAccount", "name": name, "namespace": self.namespace });
        let role = json!({ "apiGroup": "rbac.authorization.k8s.io", "kind": "Role", "name": name });
        let binding = json!({ "metadata": { "name": name }, "subjects": [subject], "roleRef": role });
        self.make(&format!("{rbac}/rolebindings"), binding).await;
        let asked = self.make(&self.core(&format!("serviceaccounts/{name}/token")), json!({ "spec": { "audiences": [] } })).await;
        let token = asked["status"]["token"].as_str().expect("a token").to_owned();
        let auth = serde_json::from_value(json!({ "token": token })).expect("a way to say who one is");
        let mut config = self.config.clone();
        config.auth_info = auth;
        config
    }
}

/// A client by `config` with the agent's time-out.
pub(crate) fn access(config: &kube::Config) -> Access {
    Access::open(Source::Config(Box::new(config.clone())), Duration::from_secs(2)).expect("a client")
}

/// Whether the server refuses for want of a right.
pub(crate) fn is_denied<T>(result: &Result<T, ApiError>) -> bool {
    matches!(result, Err(ApiError::Denied(_)))
}
