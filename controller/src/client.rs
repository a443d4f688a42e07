//! Kubernetes API clients. Every call has a deadline, and none is retried implicitly.

use std::future::Future;
use std::time::Duration;

use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::APIGroupList;
use kube::api::ListParams;
use kube::{Api, Client, Config, Resource};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// An API server or transport error.
    #[error("{what}: {source}")]
    Kube {
        /// The attempted action.
        what: String,
        source: Box<kube::Error>,
    },
    /// No reply. The change may or may not have been applied.
    #[error("{0}: the API server did not answer within 5 s")]
    Timeout(String),
}

/// Separate API clients for calls and for watches, so that a stuck watch never delays a call.
#[derive(Clone)]
pub struct Clients {
    /// For calls: short deadlines, no retries.
    pub acting: Client,
    /// For watches.
    pub watching: Client,
}

/// Runs one API call with a deadline. `action` describes it in errors: "read Secret a/b".
pub async fn call<T>(action: impl Into<String>, request: impl Future<Output = kube::Result<T>>) -> Result<T, ApiError> {
    match timeout(CALL_TIMEOUT, request).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(source)) => Err(ApiError::Kube { what: action.into(), source: Box::new(source) }),
        Err(_) => Err(ApiError::Timeout(action.into())),
    }
}

pub(crate) fn is_openshift(groups: &APIGroupList) -> bool {
    groups.groups.iter().any(|group| group.name == "security.openshift.io")
}

/// Reads one object with a list request that filters by name. That needs no `get` permission, only the `list` permission that a
/// watch already needs.
pub(crate) async fn find<K>(client: &Client, namespace: &str, name: &str) -> Result<Option<K>, ApiError>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + DeserializeOwned + std::fmt::Debug,
{
    let api: Api<K> = Api::namespaced(client.clone(), namespace);
    let by_name = ListParams::default().fields(&format!("metadata.name={name}"));
    let found = call(format!("find {} {namespace}/{name}", K::kind(&())), api.list(&by_name)).await?;
    Ok(found.items.into_iter().next())
}

impl ApiError {
    /// The HTTP status, if the API server gave one.
    #[must_use]
    pub fn code(&self) -> Option<u16> {
        match self {
            Self::Kube { source, .. } => match &**source {
                kube::Error::Api(status) => Some(status.code),
                _ => None,
            },
            Self::Timeout(_) => None,
        }
    }

    /// Whether setting owner references was refused. On OpenShift, that needs the permission to delete the object.
    #[must_use]
    pub fn is_owner_ref_denied(&self) -> bool {
        self.code() == Some(403) && self.to_string().contains("ownerRef")
    }

    /// Whether a concurrent write won. The caller should reread the object.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        self.code() == Some(409)
    }
}

impl Clients {
    /// Infers the configuration from the environment.
    pub async fn from_environment() -> anyhow::Result<Self> {
        Self::new(Config::infer().await?)
    }

    /// Creates both clients from `config`. Fails if its certificates are unusable.
    pub fn new(config: Config) -> anyhow::Result<Self> {
        let mut calls = config.clone();
        calls.connect_timeout = Some(Duration::from_secs(2));
        // Set no read timeout, because `call` enforces the deadline. A read timeout would count the idle time of a pooled
        // connection against the next call.
        calls.read_timeout = None;
        calls.write_timeout = Some(CALL_TIMEOUT);
        calls.default_retry = false;
        let mut watches = config;
        watches.connect_timeout = Some(Duration::from_secs(5));
        // The watcher asks the server to end each watch after 290 s, so a longer silence means a dead connection.
        watches.read_timeout = Some(Duration::from_secs(295));
        Ok(Self { acting: Client::try_from(calls)?, watching: Client::try_from(watches)? })
    }
}
