//! A Kubernetes API client with its own timeout. The agent uses one client for Service updates and another for Events, so that an
//! update never waits behind an Event.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

pub use crate::compat::client::*;
use http::{Method, Request, header};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::ConfigExt;
use kube::{Client, Config};
use serde_json::Value;
use tokio::time::timeout;
use tower::ServiceBuilder;

/// After this many consecutive connection failures the client is recreated, which reloads a changed CA. The limit is low, because
/// a replica may send its first request only when it is promoted and must point the primary Service to itself.
const RECONNECT_AFTER_FAILURES: u32 = 2;
/// The connect timeout is the request timeout divided by this. A slower connect means that the API server was lost, perhaps with
/// the former primary's node. The next attempt may reach another one.
const CONNECT_TIMEOUT_DIVISOR: u32 = 4;
/// Idle connections are closed before most load balancers drop them.
const IDLE_TIMEOUT: Duration = Duration::from_secs(50);

/// The source of the API server's address and the credentials.
#[derive(Clone, Debug)]
pub enum Source {
    /// The pod's service account. Its projected token expires, so it is reloaded every minute.
    InCluster,
    /// An explicit configuration, for tests.
    Config(Box<Config>),
}

pub struct KubeClient {
    source: Source,
    timeout: Duration,
    client: Mutex<Client>,
    /// Consecutive requests that reached no server.
    failures: AtomicU32,
}

/// Why a request did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    #[error("the object was modified concurrently")]
    Conflict,
    #[error("there is no such object")]
    NotFound,
    /// RBAC or an admission policy denied the request, or the credentials are invalid.
    #[error("denied: {0}")]
    Denied(String),
    /// HTTP 429 or 5xx: retry later.
    #[error("the API server is busy: {0}")]
    Busy(String),
    /// A write may still have been applied.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// The connection failed or broke. A write may still have been applied.
    #[error("cannot reach the API server: {0}")]
    Unreachable(String),
    /// Anything else.
    #[error("the API server refused: {0}")]
    Refused(String),
}

/// Why the client could not be created.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// No service account.
    #[error(
        "no access to the Kubernetes API from here: {0}; the pod needs its service account's token mounted at \
         /var/run/secrets/kubernetes.io/serviceaccount"
    )]
    InCluster(#[from] kube::config::InClusterError),
    /// The certificates or the token are malformed.
    #[error("cannot set up the connection to the Kubernetes API: {0}")]
    Client(#[from] kube::Error),
}

impl KubeClient {
    /// Creates the client, which connects at the first request. `timeout` applies to each request.
    ///
    /// # Errors
    /// When the token or the certificates cannot be read.
    pub fn open(source: Source, timeout: Duration) -> Result<Self, AccessError> {
        let client = Mutex::new(connect(&source, timeout)?);
        Ok(Self { source, timeout, client, failures: AtomicU32::new(0) })
    }

    /// Reads an object.
    pub async fn get(&self, path: &str) -> Result<Value, ApiError> {
        self.send(Method::GET, path, None, "application/json", self.timeout).await
    }

    /// Replaces an object if its `resourceVersion` is still current. The client's own timeout caps `timeout`.
    pub async fn put(&self, path: &str, object: &Value, timeout: Duration) -> Result<Value, ApiError> {
        self.send(Method::PUT, path, Some(object), "application/json", timeout.min(self.timeout)).await
    }

    /// Creates an object.
    pub async fn post(&self, path: &str, object: &Value) -> Result<Value, ApiError> {
        self.send(Method::POST, path, Some(object), "application/json", self.timeout).await
    }

    /// Applies a JSON merge patch.
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<Value, ApiError> {
        self.send(Method::PATCH, path, Some(patch), "application/merge-patch+json", self.timeout).await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        media_type: &str,
        max_wait: Duration,
    ) -> Result<Value, ApiError> {
        let bytes = body.map(Value::to_string).unwrap_or_default().into_bytes();
        let request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, media_type).body(bytes);
        let request = request.map_err(|error| ApiError::Refused(format!("{path}: {error}")))?;
        let client = self.client.lock().unwrap_or_else(PoisonError::into_inner).clone();
        // With HTTP/1, a cancelled request closes its connection, so the next request does not wait on a dead server.
        let result = match timeout(max_wait, client.request::<Value>(request)).await {
            Ok(result) => result.map_err(classify),
            Err(_) => Err(ApiError::Timeout(max_wait)),
        };
        self.track_failures(&result);
        result
    }

    /// Recreates the client after several consecutive requests that reached no server.
    fn track_failures(&self, result: &Result<Value, ApiError>) {
        if !matches!(result, Err(ApiError::Timeout(_) | ApiError::Unreachable(_))) {
            self.failures.store(0, Ordering::Relaxed);
            return;
        }
        if self.failures.fetch_add(1, Ordering::Relaxed) + 1 < RECONNECT_AFTER_FAILURES {
            return;
        }
        self.failures.store(0, Ordering::Relaxed);
        match connect(&self.source, self.timeout) {
            Ok(client) => *self.client.lock().unwrap_or_else(PoisonError::into_inner) = client,
            Err(error) => tracing::warn!(%error, "The old connection to the API server is kept"),
        }
    }
}

impl ApiError {
    /// The `reason` label in metrics.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Conflict => "conflict",
            Self::Timeout(_) => "timeout",
            Self::Denied(_) => "denied",
            Self::NotFound | Self::Busy(_) | Self::Unreachable(_) | Self::Refused(_) => "error",
        }
    }

    /// Whether retries will fail until an object or permission is changed.
    #[must_use]
    pub fn is_permanent(&self) -> bool {
        matches!(self, Self::Denied(_) | Self::NotFound | Self::Refused(_))
    }
}

/// Builds a client without retry and logging layers. Callers retry and log, as they know how important a request is.
fn connect(source: &Source, request_timeout: Duration) -> Result<Client, AccessError> {
    let config = match source {
        Source::InCluster => Config::incluster_env()?,
        Source::Config(config) => config.as_ref().clone(),
    };
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(request_timeout / CONNECT_TIMEOUT_DIVISOR));
    let tls = config.rustls_https_connector_with_connector(tcp)?;
    let mut builder = legacy::Client::builder(TokioExecutor::new());
    builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE_TIMEOUT).pool_max_idle_per_host(1);
    let service = ServiceBuilder::new()
        .layer(config.base_uri_layer())
        .option_layer(config.auth_layer()?)
        .map_err(tower::BoxError::from)
        .service(builder.build::<_, kube::client::Body>(tls));
    Ok(Client::new(service, config.default_namespace))
}

fn classify(error: kube::Error) -> ApiError {
    let status = match error {
        kube::Error::Api(status) => status,
        kube::Error::SerdeError(error) => return ApiError::Refused(format!("the response is not valid JSON: {error}")),
        other => return ApiError::Unreachable(error_chain(&other)),
    };
    match status.code {
        409 => ApiError::Conflict,
        // The patch names a pod's UID, but a new pod has taken its name.
        422 if status.message.contains("metadata.uid") => ApiError::Conflict,
        404 => ApiError::NotFound,
        401 | 403 => ApiError::Denied(status.message),
        // An admission policy denies with 422.
        422 if status.message.contains("ValidatingAdmissionPolicy") => ApiError::Denied(status.message),
        429 | 500..=599 => ApiError::Busy(status.message),
        _ => ApiError::Refused(status.message),
    }
}

/// Formats an error with its causes, which name the address that refused.
fn error_chain(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |error| error.source());
    let mut text = error.to_string();
    for cause in causes.map(ToString::to_string) {
        if !text.contains(&cause) {
            text = format!("{text}: {cause}");
        }
    }
    text
}
