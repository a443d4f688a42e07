//! Calls the API server with the caller's credentials.

use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderValue};
use hyper::{Method, Request, StatusCode};
use kube::Client;
use kube::core::WatchEvent;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use serde_json::{Map, Value, json};

use super::problem::Problem;
use super::route::{self, NamespacedName};
use crate::client::{ApiError, call};

/// The default and maximum number of objects in one reply.
const PAGE_SIZE: u32 = 500;
const MAX_PAGES: u32 = 20;
/// A watch ends after this and the client reconnects, so that revoked permissions take effect.
const WATCH_SECONDS: u32 = 280;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Database,
    Backup,
    Secret,
}

/// An API server client with one caller's token.
pub(crate) struct Upstream {
    client: Client,
    token: HeaderValue,
    dry_run: bool,
}

impl Kind {
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::Database => "Database",
            Self::Backup => "Backup",
            Self::Secret => "Secret",
        }
    }

    fn api_version(self) -> &'static str {
        if self == Self::Secret { "v1" } else { "regent.dev/v1alpha1" }
    }

    fn plural(self) -> &'static str {
        match self {
            Self::Database => "databases",
            Self::Backup => "backups",
            Self::Secret => "secrets",
        }
    }

    /// The collection's path in one namespace, or in all.
    fn path(self, namespace: Option<&str>) -> String {
        let (root, plural) = (if self == Self::Secret { "api" } else { "apis" }, self.plural());
        let scope = namespace.map(|namespace| format!("/namespaces/{namespace}")).unwrap_or_default();
        format!("/{root}/{}{scope}/{plural}", self.api_version())
    }
}

impl Upstream {
    pub(crate) fn new(client: Client, token: HeaderValue) -> Self {
        Self { client, token, dry_run: false }
    }

    /// In a dry run, the API server checks every change and stores none.
    pub(crate) fn with_dry_run(self, dry_run: bool) -> Self {
        Self { dry_run, ..self }
    }

    pub(crate) fn is_dry_run(&self) -> bool {
        self.dry_run
    }

    /// The name by which Kubernetes knows the caller.
    pub(crate) async fn user_name(&self) -> Result<String, Problem> {
        let path = "/apis/authentication.k8s.io/v1/selfsubjectreviews".to_owned();
        let review = self.send(Method::POST, path, Some(("application/json", &json!({})))).await?;
        Ok(review["status"]["userInfo"]["username"].as_str().unwrap_or_default().to_owned())
    }

    /// Whether Kubernetes lets the caller perform `verb` on the object. An empty `namespace` means all namespaces, and an empty
    /// `name` means all objects of `kind`.
    pub(crate) async fn is_allowed(&self, verb: &str, kind: Kind, namespace: &str, name: &str) -> Result<bool, Problem> {
        let group = kind.api_version().split_once('/').map_or("", |(group, _)| group);
        let access = json!({ "verb": verb, "group": group, "resource": kind.plural(), "namespace": namespace, "name": name });
        let path = "/apis/authorization.k8s.io/v1/selfsubjectaccessreviews".to_owned();
        let body = json!({ "spec": { "resourceAttributes": access } });
        Ok(self.send(Method::POST, path, Some(("application/json", &body))).await?["status"]["allowed"] == true)
    }

    pub(crate) async fn get(&self, kind: Kind, id: &NamespacedName) -> Result<Value, Problem> {
        self.send(Method::GET, format!("{}/{}", kind.path(Some(&id.namespace)), id.name), None).await
    }

    /// Lists one page of objects, selected by the query's `namespace`, `limit` and `continue`.
    pub(crate) async fn list(&self, kind: Kind, query: &Map<String, Value>) -> Result<Value, Problem> {
        let limit = match query_param(query, "limit") {
            Some(limit) => limit.parse::<u32>().ok().filter(|limit| (1..=PAGE_SIZE).contains(limit)).ok_or_else(|| {
                let detail = format!("limit must be a number from 1 to {PAGE_SIZE}");
                Problem::new(StatusCode::BAD_REQUEST, &detail, "leave it out")
            })?,
            None => PAGE_SIZE,
        };
        let next = query_param(query, "continue").map(|next| format!("&continue={}", percent_encode(next))).unwrap_or_default();
        self.send(Method::GET, format!("{}?limit={limit}{next}", collection_path(kind, query)?), None).await
    }

    /// Lists all objects of a namespace, page by page.
    pub(crate) async fn list_all(&self, kind: Kind, namespace: &str) -> Result<Vec<Value>, Problem> {
        let (mut query, mut all) = (Map::from_iter([("namespace".to_owned(), json!(namespace))]), Vec::new());
        for _ in 0..MAX_PAGES {
            let mut page = self.list(kind, &query).await?;
            all.extend(page["items"].as_array_mut().map(std::mem::take).unwrap_or_default());
            match page["metadata"]["continue"].as_str().filter(|next| !next.is_empty()) {
                Some(next) => query.insert("continue".to_owned(), json!(next)),
                None => return Ok(all),
            };
        }
        let detail = format!("{namespace} has more than {} objects of kind {}", MAX_PAGES * PAGE_SIZE, kind.as_str());
        Err(Problem::new(StatusCode::INSUFFICIENT_STORAGE, &detail, "query Kubernetes directly: kubectl get backups"))
    }

    /// Creates an object from `body`, after adding its kind and name. The API server rejects unknown fields.
    pub(crate) async fn create(&self, kind: Kind, id: &NamespacedName, mut body: Value) -> Result<Value, Problem> {
        body["apiVersion"] = json!(kind.api_version());
        body["kind"] = json!(kind.as_str());
        let owners = body["metadata"]["ownerReferences"].take();
        body["metadata"] = json!({ "name": id.name, "namespace": id.namespace, "ownerReferences": owners });
        let path = format!("{}?fieldValidation=Strict&fieldManager=regent-rest", kind.path(Some(&id.namespace)));
        self.send(Method::POST, path, Some(("application/json", &body))).await
    }

    pub(crate) async fn patch(&self, kind: Kind, id: &NamespacedName, patch: &Value) -> Result<Value, Problem> {
        let options = "fieldValidation=Strict&fieldManager=regent-rest";
        let path = format!("{}/{}?{options}", kind.path(Some(&id.namespace)), id.name);
        self.send(Method::PATCH, path, Some(("application/merge-patch+json", patch))).await
    }

    pub(crate) async fn delete(&self, kind: Kind, id: &NamespacedName) -> Result<Value, Problem> {
        self.send(Method::DELETE, format!("{}/{}", kind.path(Some(&id.namespace)), id.name), None).await
    }

    /// Watches databases from the resource version `since`. Without it, the existing databases come first.
    pub(crate) async fn watch(
        &self,
        query: &Map<String, Value>,
        since: Option<&str>,
    ) -> Result<impl futures_util::Stream<Item = kube::Result<WatchEvent<Value>>> + Send + use<>, Problem> {
        let since = since.map(|since| format!("&resourceVersion={}", percent_encode(since))).unwrap_or_default();
        let scope = collection_path(Kind::Database, query)?;
        let path = format!("{scope}?watch=true&allowWatchBookmarks=true&timeoutSeconds={WATCH_SECONDS}{since}");
        let request = self.request(Method::GET, path, None)?;
        Ok(call("watch databases", self.client.request_events::<Value>(request)).await?)
    }

    async fn send(&self, method: Method, mut path: String, body: Option<(&'static str, &Value)>) -> Result<Value, Problem> {
        let action = format!("{method} {}", path.split('?').next().unwrap_or_default());
        if self.dry_run && method != Method::GET {
            path += if path.contains('?') { "&dryRun=All" } else { "?dryRun=All" };
        }
        let request = self.request(method, path, body)?;
        Ok(call(action, self.client.request::<Value>(request)).await?)
    }

    fn request(&self, method: Method, path: String, body: Option<(&'static str, &Value)>) -> Result<Request<Vec<u8>>, Problem> {
        let mut request = Request::builder().method(method).uri(path).header(AUTHORIZATION, self.token.clone());
        if let Some((kind, _)) = body {
            request = request.header(CONTENT_TYPE, kind);
        }
        let bytes = body.map(|(_, body)| body.to_string().into_bytes()).unwrap_or_default();
        request.body(bytes).map_err(|error| {
            let error = ApiError::Kube { what: "ask".to_owned(), source: Box::new(kube::Error::HttpError(error)) };
            Problem::from(error)
        })
    }
}

fn collection_path(kind: Kind, query: &Map<String, Value>) -> Result<String, Problem> {
    let namespace = query_param(query, "namespace").map(route::parse_namespace).transpose()?;
    Ok(kind.path(namespace.as_deref()))
}

fn query_param<'q>(query: &'q Map<String, Value>, name: &str) -> Option<&'q str> {
    query.get(name).and_then(Value::as_str).filter(|text| !text.is_empty())
}

fn percent_encode(text: &str) -> String {
    utf8_percent_encode(text, NON_ALPHANUMERIC).to_string()
}
