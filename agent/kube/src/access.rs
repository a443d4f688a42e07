//! One connection to the API server, with its own time-out. There are two: what repoints the Service must not wait behind
//! Events.

use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use http::{Method, Request, header};
use hyper_util::client::legacy;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use kube::client::ConfigExt;
use kube::{Client, Config};
use serde_json::Value;
use tokio::time::timeout;
use tower::ServiceBuilder;

/// After so many requests in a row that reached no server the client is made anew, so that a CA that was changed is read. A replica's
/// first request may be the one that names it primary.
const RENEW_AFTER: u32 = 2;
/// A connection may take this part of a request's time. One that takes longer leads to an API server that was lost, perhaps with the
/// former primary's node; the next attempt may find another.
const CONNECT: u32 = 4;
/// Idle connections are closed before most load balancers forget them.
const IDLE: Duration = Duration::from_secs(50);

/// Where the API server is and who we are.
#[derive(Clone, Debug)]
pub enum Source {
    /// From the pod: the projected token is read again each minute, for it expires.
    InCluster,
    /// Given; for tests.
    Config(Box<Config>),
}

/// A way to the API server.
pub struct Access {
    source: Source,
    time: Duration,
    client: Mutex<Client>,
    lost: AtomicU32,
}

/// Why a request did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ApiError {
    /// Somebody wrote in between.
    #[error("the object was modified concurrently")]
    Conflict,
    /// No such object.
    #[error("there is no such object")]
    NotFound,
    /// Neither may we, nor does a policy allow it.
    #[error("denied: {0}")]
    Denied(String),
    /// The server asks to wait.
    #[error("the API server is busy: {0}")]
    Busy(String),
    /// No answer in time; a write may have been done all the same.
    #[error("no answer within {0:?}")]
    Timeout(Duration),
    /// No connection, or a broken one; a write may have been done all the same.
    #[error("cannot reach the API server: {0}")]
    Unreachable(String),
    /// Anything else.
    #[error("the API server refused: {0}")]
    Refused(String),
}

/// The pod's own access cannot be used.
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

// === impl Access ===

impl Access {
    /// Makes the client; connects at the first request. `time` is the most that a request may take.
    ///
    /// # Errors
    /// When token or certificates cannot be read.
    pub fn open(source: Source, time: Duration) -> Result<Self, AccessError> {
        let client = Mutex::new(connect(&source, time)?);
        Ok(Self { source, time, client, lost: AtomicU32::new(0) })
    }

    /// Reads an object.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn get(&self, path: &str) -> Result<Value, ApiError> {
        self.send(Method::GET, path, None, "application/json", self.time).await
    }

    /// Replaces an object, if it is still the one whose `resourceVersion` it carries; within `time` and our own time-out.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn put(&self, path: &str, object: &Value, time: Duration) -> Result<Value, ApiError> {
        self.send(Method::PUT, path, Some(object), "application/json", time.min(self.time)).await
    }

    /// Makes an object.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn post(&self, path: &str, object: &Value) -> Result<Value, ApiError> {
        self.send(Method::POST, path, Some(object), "application/json", self.time).await
    }

    /// Changes an object by a merge patch.
    ///
    /// # Errors
    /// See [`ApiError`].
    pub async fn patch(&self, path: &str, patch: &Value) -> Result<Value, ApiError> {
        self.send(Method::PATCH, path, Some(patch), "application/merge-patch+json", self.time).await
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        content: &str,
        time: Duration,
    ) -> Result<Value, ApiError> {
        let bytes = body.map(Value::to_string).unwrap_or_default().into_bytes();
        let request = Request::builder().method(method).uri(path).header(header::CONTENT_TYPE, content).body(bytes);
        let request = request.map_err(|error| ApiError::Refused(format!("{path}: {error}")))?;
        let client = self.client.lock().unwrap_or_else(PoisonError::into_inner).clone();
        // HTTP/1: a request that is given up takes its connection with it, so the next one does not wait on a dead machine.
        let result = match timeout(time, client.request::<Value>(request)).await {
            Ok(result) => result.map_err(classify),
            Err(_) => Err(ApiError::Timeout(time)),
        };
        self.note(&result);
        result
    }

    /// Makes the client anew after several requests that reached nobody.
    fn note(&self, result: &Result<Value, ApiError>) {
        if !matches!(result, Err(ApiError::Timeout(_) | ApiError::Unreachable(_))) {
            self.lost.store(0, Ordering::Relaxed);
            return;
        }
        if self.lost.fetch_add(1, Ordering::Relaxed) + 1 < RENEW_AFTER {
            return;
        }
        self.lost.store(0, Ordering::Relaxed);
        match connect(&self.source, self.time) {
            Ok(client) => *self.client.lock().unwrap_or_else(PoisonError::into_inner) = client,
            Err(error) => tracing::warn!(%error, "The old connection to the API server is kept"),
        }
    }
}

impl ApiError {
    /// The word used in metrics.
    #[must_use]
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Conflict => "conflict",
            Self::Timeout(_) => "timeout",
            Self::Denied(_) => "denied",
            Self::NotFound | Self::Busy(_) | Self::Unreachable(_) | Self::Refused(_) => "error",
        }
    }

    /// Whether the same request will be refused until somebody changes something.
    #[must_use]
    pub fn lasts(&self) -> bool {
        matches!(self, Self::Denied(_) | Self::NotFound | Self::Refused(_))
    }
}

/// Without the layers that retry and log: both are done by the callers, who know what is at stake.
fn connect(source: &Source, time: Duration) -> Result<Client, AccessError> {
    let config = match source {
        Source::InCluster => Config::incluster_env()?,
        Source::Config(config) => config.as_ref().clone(),
    };
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(time / CONNECT));
    let tls = config.rustls_https_connector_with_connector(tcp)?;
    let mut builder = legacy::Client::builder(TokioExecutor::new());
    builder.pool_timer(TokioTimer::new()).pool_idle_timeout(IDLE).pool_max_idle_per_host(1);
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
        other => return ApiError::Unreachable(words(&other)),
    };
    match status.code {
        409 => ApiError::Conflict,
        // A patch that names the uid of a pod, and another one has its name by now.
        422 if status.message.contains("metadata.uid") => ApiError::Conflict,
        404 => ApiError::NotFound,
        // A policy that denies answers 422.
        401 | 403 => ApiError::Denied(status.message),
        422 if status.message.contains("ValidatingAdmissionPolicy") => ApiError::Denied(status.message),
        429 | 500..=599 => ApiError::Busy(status.message),
        _ => ApiError::Refused(status.message),
    }
}

/// The error and what caused it: the causes say which address refused.
fn words(error: &dyn std::error::Error) -> String {
    let causes = std::iter::successors(error.source(), |error| error.source());
    let mut words = error.to_string();
    for cause in causes.map(ToString::to_string) {
        if !words.contains(&cause) {
            words = format!("{words}: {cause}");
        }
    }
    words
}
