//! Clients of the API server. Every call has a deadline; nothing is retried behind our back.

use std::future::Future;
use std::time::Duration;

use k8s_openapi::NamespaceResourceScope;
use kube::api::ListParams;
use kube::{Api, Client, Config, Resource};
use serde::de::DeserializeOwned;
use tokio::time::timeout;

/// Limit of one call.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(5);

/// A call that did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum ApiError {
    /// The API server or the way to it.
    #[error("{what}: {source}")]
    Kube {
        /// What was tried.
        what: String,
        /// What came back.
        source: Box<kube::Error>,
    },
    /// No answer. Whether a change was made is not known.
    #[error("{0}: the API server did not answer within 5 s")]
    Timeout(String),
}

/// The two clients: they share nothing, so that a stuck watch never delays a call.
#[derive(Clone)]
pub struct Clients {
    /// For calls: short deadlines, no retries.
    pub acting: Client,
    /// For watches.
    pub watching: Client,
}

/// Does one call within its deadline; `what` is for people: "read Secret a/b".
///
/// # Errors
/// See [`ApiError`].
pub async fn call<T>(what: impl Into<String>, doing: impl Future<Output = kube::Result<T>>) -> Result<T, ApiError> {
    match timeout(CALL_TIMEOUT, doing).await {
        Ok(Ok(value)) => Ok(value),
        Ok(Err(source)) => Err(ApiError::Kube { what: what.into(), source: Box::new(source) }),
        Err(_) => Err(ApiError::Timeout(what.into())),
    }
}

/// Reads one object by a list, which needs no permission beyond those of a watch.
pub(crate) async fn find<K>(client: &Client, namespace: &str, name: &str) -> Result<Option<K>, ApiError>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()> + Clone + DeserializeOwned + std::fmt::Debug,
{
    let api: Api<K> = Api::namespaced(client.clone(), namespace);
    let one = ListParams::default().fields(&format!("metadata.name={name}"));
    let found = call(format!("find {} {namespace}/{name}", K::kind(&())), api.list(&one)).await?;
    Ok(found.items.into_iter().next())
}

// === impl ApiError ===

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

    /// Refused because only who may delete an object may give it other owners: so it is on OpenShift.
    #[must_use]
    pub fn is_about_owners(&self) -> bool {
        self.code() == Some(403) && self.to_string().contains("ownerRef")
    }

    /// Somebody else was first: look again.
    #[must_use]
    pub fn is_conflict(&self) -> bool {
        self.code() == Some(409)
    }
}

// === impl Clients ===

impl Clients {
    /// Clients for the cluster that the environment names.
    ///
    /// # Errors
    /// When there is no usable configuration.
    pub async fn from_environment() -> anyhow::Result<Self> {
        Self::new(Config::infer().await?)
    }

    /// Clients for one configuration.
    ///
    /// # Errors
    /// When its certificates cannot be used.
    pub fn new(config: Config) -> anyhow::Result<Self> {
        let mut acting = config.clone();
        acting.connect_timeout = Some(Duration::from_secs(2));
        // `call` has the deadline. A read timeout would count the idle time of a pooled connection against the next call.
        acting.read_timeout = None;
        acting.write_timeout = Some(CALL_TIMEOUT);
        acting.default_retry = false;
        let mut watching = config;
        watching.connect_timeout = Some(Duration::from_secs(5));
        // The watcher asks for ends after 290 s; a dead connection must not be waited on much longer.
        watching.read_timeout = Some(Duration::from_secs(295));
        Ok(Self { acting: Client::try_from(acting)?, watching: Client::try_from(watching)? })
    }
}
