//! The Database API: `/api/v1/databases` and its subresources.
//!
//! ```text
//!   curl -H "Authorization: Bearer …" ──► this process ── the same header ──► API server: authenticates, authorizes, audits
//! ```
//!
//! The process has no permissions or token of its own, and always acts as the caller. Names and values from requests are
//! validated or encoded before they go into a path or query (`route.rs`, `upstream.rs`).

pub mod console;
mod events;
mod openapi;
pub(crate) mod problem;
mod render;
mod restore;
pub(crate) mod route;
mod stream_limit;
pub(crate) mod upstream;

use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, AUTHORIZATION, HeaderMap, HeaderValue, LOCATION};
use hyper::{Request, StatusCode};
use jiff::Timestamp;
use kube::Client;
use problem::Problem;
use render::{backup, connection, database};
use route::{NamespacedName, Route};
use serde_json::{Map, Value, json};
use stream_limit::StreamLimit;
use upstream::{Kind, Upstream};

use crate::database::connection::{Account, ROTATION_REQUEST};
use crate::database::platform::promotion::PROMOTE;
use crate::database::restore::{RESTORE, annotation_value, keeps_its_slashes};
use crate::database::switchover::SWITCHOVER;
use crate::database::upgrade::UPGRADE;
use crate::http::{Reply, Service, reply};

/// Largest request: a Database is a few hundred bytes.
const MAX_BODY_BYTES: usize = 32 * 1024;
/// Limits open event streams, because each holds a watch at the API server.
const STREAMS_MAX: usize = 100;
const IDEMPOTENCY_KEY: &str = "idempotency-key";

/// Answers `/api/v1`.
pub struct Rest {
    client: Client,
    streams: StreamLimit,
}

/// The caller's API server client, and the request's headers and query.
struct Caller {
    upstream: Upstream,
    headers: HeaderMap,
    query: Map<String, Value>,
}

impl Rest {
    /// `client` must have no credentials, or every caller could use them.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self { client, streams: StreamLimit::new(STREAMS_MAX) }
    }

    async fn handle(&self, request: Request<Incoming>) -> Result<Reply, Problem> {
        let (head, body) = request.into_parts();
        let route = route::find(&head.method, head.uri.path())?;
        if route == Route::OpenApi {
            return Ok(reply(StatusCode::OK, "application/json", openapi::document().to_string()));
        }
        let token = bearer_header(&head.headers)?;
        let query = route::parse_query(head.uri.query().unwrap_or_default());
        let upstream = Upstream::new(self.client.clone(), token).with_dry_run(route::is_dry_run(&query)?);
        let caller = Caller { upstream, headers: head.headers, query };
        let body = if route.has_body() { read_json(body).await? } else { Map::new() };
        match route {
            Route::OpenApi => Err(Problem::not_found()),
            Route::List => caller.list().await,
            Route::Create => caller.create(body).await,
            Route::Get(id) => Ok(json_reply(StatusCode::OK, &database(caller.upstream.get(Kind::Database, &id).await?))),
            Route::Patch(id) => caller.patch(&id, body).await,
            Route::Delete(id) => caller.delete(&id).await,
            Route::Connection(id) => caller.connection(id).await,
            Route::Promote(id) => caller.promote(&id, &body).await,
            Route::Backups(id) => caller.list_backups(&id).await,
            Route::CreateBackup(id) => caller.create_backup(&id, &body).await,
            Route::Restore(id) => restore::restore(&caller.upstream, &id, body).await,
            Route::Switchover(id) => caller.switchover(&id, &body).await,
            Route::RestoreInPlace(id) => caller.request_restore_or_upgrade(&id, &body, RESTORE, "restore").await,
            Route::Upgrade(id) => caller.request_restore_or_upgrade(&id, &body, UPGRADE, "upgrade").await,
            Route::RotatePasswords(id) => caller.rotate_passwords(&id, &body).await,
            Route::Events => {
                let eviction = self.streams.admit(&caller.upstream.user_name().await?).ok_or_else(|| {
                    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "too many streams of events are open", "try again in a minute")
                })?;
                events::stream(caller.upstream, &caller.query, caller.headers.get("last-event-id"), eviction).await
            }
        }
    }
}

impl Service for Rest {
    fn handle_request(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply> {
        Box::pin(async move {
            let mut reply = self.handle(request).await.unwrap_or_else(Problem::reply);
            // Forbid caching, because replies may contain passwords.
            reply.headers_mut().insert("cache-control", HeaderValue::from_static("no-store"));
            reply
        })
    }
}

/// The caller's `Authorization` header, which is forwarded unchanged.
pub(crate) fn bearer_header(headers: &HeaderMap) -> Result<HeaderValue, Problem> {
    let header = headers.get(AUTHORIZATION).filter(|value| {
        let scheme = value.as_bytes().split(|byte| *byte == b' ').next().unwrap_or_default();
        scheme.eq_ignore_ascii_case(b"bearer") && value.len() > scheme.len() + 1
    });
    let mut header = header.cloned().ok_or_else(|| {
        Problem::new(
            StatusCode::UNAUTHORIZED,
            "the request has no token",
            "send `Authorization: Bearer TOKEN`, for example of `kubectl create token NAME`",
        )
    })?;
    header.set_sensitive(true);
    Ok(header)
}

pub(crate) async fn read_json(body: Incoming) -> Result<Map<String, Value>, Problem> {
    let body = Limited::new(body, MAX_BODY_BYTES).collect().await.map_err(|_| {
        let detail = format!("the body was cut off or is larger than {} KiB", MAX_BODY_BYTES >> 10);
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, &detail, "send only the fields to change")
    })?;
    parse_object(&body.to_bytes())
}

fn parse_object(bytes: &Bytes) -> Result<Map<String, Value>, Problem> {
    if bytes.is_empty() {
        return Ok(Map::new());
    }
    let invalid =
        |detail: String| Problem::new(StatusCode::BAD_REQUEST, &detail, "send a JSON object: {\"engine\": \"postgres\"}");
    match serde_json::from_slice(bytes) {
        Ok(Value::Object(body)) => Ok(body),
        Ok(_) => Err(invalid("the body is not a JSON object".to_owned())),
        Err(error) => Err(invalid(format!("the body is not valid JSON: {error}"))),
    }
}

/// Rejects unknown fields, because ignoring a misspelled one would change the request's meaning.
fn reject_unknown_fields(body: &Map<String, Value>, fields: &[&str]) -> Result<(), Problem> {
    let Some(other) = body.keys().find(|key| !fields.contains(&key.as_str())) else { return Ok(()) };
    let detail = format!("there is no field `{other}` here, only `{}`", fields.join("`, `"));
    Err(Problem::new(StatusCode::BAD_REQUEST, &detail, "correct it, or leave it out"))
}

pub(crate) fn json_reply(status: StatusCode, body: &Value) -> Reply {
    reply(status, "application/json", body.to_string())
}

fn with_location(mut reply: Reply, id: &NamespacedName, suffix: &str) -> Reply {
    let path = format!("/api/v1/databases/{}/{}{suffix}", id.namespace, id.name);
    if let Ok(path) = HeaderValue::from_str(&path) {
        reply.headers_mut().insert(LOCATION, path);
    }
    reply
}

/// Whether `found` has all values of `wanted`. `found` may have more fields, such as defaults that the API server added.
fn is_subset(wanted: &Value, found: &Value) -> bool {
    match (wanted, found) {
        (Value::Object(wanted), Value::Object(found)) => {
            wanted.iter().all(|(name, value)| found.get(name).map_or_else(|| value.is_null(), |found| is_subset(value, found)))
        }
        (wanted, found) => wanted == found,
    }
}

/// Creates an object idempotently: an existing one with the same spec counts as the result of a repeated request.
async fn create(upstream: &Upstream, kind: Kind, id: &NamespacedName, spec: Value) -> Result<(StatusCode, Value), Problem> {
    match upstream.create(kind, id, json!({ "spec": spec })).await {
        Ok(created) => Ok((StatusCode::CREATED, created)),
        Err(problem) if problem.status() == StatusCode::CONFLICT => {
            let found = upstream.get(kind, id).await.map_err(|_| problem)?;
            // These fields have no defaults, so they must match exactly.
            let is_same = |field: &&str| spec[*field] == found["spec"][*field];
            if is_subset(&spec, &found["spec"]) && ["from", "snapshotClass"].iter().all(is_same) {
                return Ok((StatusCode::OK, found));
            }
            let detail = format!("{} {}/{} already exists with a different spec", kind.as_str(), id.namespace, id.name);
            Err(Problem::new(StatusCode::CONFLICT, &detail, "choose another name, or change it by PATCH"))
        }
        Err(problem) => Err(problem),
    }
}

impl Caller {
    async fn list(&self) -> Result<Reply, Problem> {
        let found = self.upstream.list(Kind::Database, &self.query).await?;
        let items: Vec<Value> = found["items"].as_array().cloned().unwrap_or_default().into_iter().map(database).collect();
        let next = found["metadata"]["continue"].as_str().filter(|next| !next.is_empty());
        Ok(json_reply(StatusCode::OK, &json!({ "items": items, "continue": next })))
    }

    async fn create(&self, mut body: Map<String, Value>) -> Result<Reply, Problem> {
        let id = route::take_name(&mut body, None)?;
        let (status, created) = create(&self.upstream, Kind::Database, &id, Value::Object(body)).await?;
        Ok(with_location(json_reply(status, &database(created)), &id, ""))
    }

    /// Applies a merge patch to the spec. With `If-Match`, only if the database is unchanged since it was read.
    async fn patch(&self, id: &NamespacedName, body: Map<String, Value>) -> Result<Reply, Problem> {
        let mut patch = json!({ "spec": body });
        let revision = self.headers.get("if-match").and_then(|value| value.to_str().ok());
        if let Some(revision) = revision.map(|revision| revision.trim_matches('"')).filter(|revision| *revision != "*") {
            patch["metadata"] = json!({ "resourceVersion": revision });
        }
        Ok(json_reply(StatusCode::OK, &database(self.upstream.patch(Kind::Database, id, &patch).await?)))
    }

    async fn delete(&self, id: &NamespacedName) -> Result<Reply, Problem> {
        self.upstream.delete(Kind::Database, id).await?;
        let message = "the database is being deleted; its volumes, its Secret and its backups are retained";
        Ok(json_reply(StatusCode::ACCEPTED, &json!({ "message": self.result_message(message) })))
    }

    /// The connection Secret of a built-in `account`, or of a `user` in `status.users`.
    async fn connection(&self, id: NamespacedName) -> Result<Reply, Problem> {
        let name = match self.query.get("user") {
            Some(user) => {
                let found = self.upstream.get(Kind::Database, &id).await?;
                let entry = found["status"]["users"].as_array().into_iter().flatten().find(|entry| entry["name"] == *user);
                let missing = || Problem::new(StatusCode::NOT_FOUND, "there is no such user", "name an entry of status.users");
                route::parse_object_name(entry.and_then(|entry| entry["secret"].as_str()).ok_or_else(missing)?)?
            }
            None => {
                let account = Account::parse(self.query.get("account").and_then(Value::as_str).unwrap_or_default());
                let remedy = "use account=application, owner or reader, or user=NAME";
                account.ok_or_else(|| Problem::new(StatusCode::BAD_REQUEST, "there is no such account", remedy))?.secret(&id.name)
            }
        };
        Ok(json_reply(StatusCode::OK, &connection(&self.upstream.get(Kind::Secret, &NamespacedName { name, ..id }).await?)?))
    }

    async fn promote(&self, id: &NamespacedName, body: &Map<String, Value>) -> Result<Reply, Problem> {
        reject_unknown_fields(body, &["mode"])?;
        match body.get("mode").map_or(Some("planned"), Value::as_str) {
            Some(mode @ ("planned" | "forced")) => self.submit_annotation(id, PROMOTE, mode, "site").await,
            _ => Err(Problem::new(StatusCode::BAD_REQUEST, "`mode` is invalid", "use planned or forced")),
        }
    }

    async fn list_backups(&self, id: &NamespacedName) -> Result<Reply, Problem> {
        let found = self.upstream.get(Kind::Database, id).await?;
        let all = self.upstream.list_all(Kind::Backup, &id.namespace).await?;
        let items: Vec<Value> = all.iter().filter(|object| object["spec"]["database"] == id.name.as_str()).map(backup).collect();
        Ok(json_reply(StatusCode::OK, &json!({ "recovery": found["status"]["recovery"], "items": items })))
    }

    async fn create_backup(&self, id: &NamespacedName, body: &Map<String, Value>) -> Result<Reply, Problem> {
        reject_unknown_fields(body, &["name", "method", "snapshotClass"])?;
        let name = match body.get("name") {
            Some(name) => route::parse_name(name.as_str().unwrap_or_default())?,
            None => format!("{}-{}", id.name, self.request_id()?.to_ascii_lowercase()),
        };
        // Check that the database exists, because a Backup of a missing one would wait forever.
        self.upstream.get(Kind::Database, id).await?;
        let record = NamespacedName { name, ..id.clone() };
        let mut spec = body.clone();
        spec.remove("name");
        spec.entry("method").or_insert_with(|| json!(crate::database::backup::Method::default()));
        spec.insert("database".to_owned(), json!(id.name));
        let (status, created) = create(&self.upstream, Kind::Backup, &record, Value::Object(spec)).await?;
        Ok(with_location(json_reply(status, &backup(&created)), id, "/backups"))
    }

    /// Requests a switchover by annotation. The database controller runs it, so permission to patch the Database is enough.
    async fn switchover(&self, id: &NamespacedName, body: &Map<String, Value>) -> Result<Reply, Problem> {
        reject_unknown_fields(body, &["to"])?;
        let to = match body.get("to") {
            None | Some(Value::Null) => "any".to_owned(),
            Some(pod) => route::parse_name(pod.as_str().unwrap_or_default())?,
        };
        self.submit_annotation(id, SWITCHOVER, &to, "switchover").await
    }

    /// Requests a password rotation by annotation. The controller parses the duration, and reports an invalid one in the status.
    async fn rotate_passwords(&self, id: &NamespacedName, body: &Map<String, Value>) -> Result<Reply, Problem> {
        reject_unknown_fields(body, &["keep"])?;
        let keep = body.get("keep").map_or("24h", |keep| keep.as_str().unwrap_or_default());
        let valid = !keep.is_empty() && keep.len() <= 20 && keep.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if !valid {
            return Err(Problem::new(
                StatusCode::BAD_REQUEST,
                "`keep` is not a valid duration",
                "use a duration such as 24h, or now",
            ));
        }
        self.submit_annotation(id, ROTATION_REQUEST, keep, "passwords").await
    }

    /// Requests an in-place restore or an upgrade by `annotation`. The body's `to` holds the recovery target or the version. The
    /// controller validates it, and reports the result in the status `field`.
    async fn request_restore_or_upgrade(
        &self,
        id: &NamespacedName,
        body: &Map<String, Value>,
        annotation: &str,
        field: &str,
    ) -> Result<Reply, Problem> {
        let to = body.get("to").and_then(Value::as_str).unwrap_or_default();
        let is_allowed = |byte: u8| {
            byte.is_ascii_alphanumeric() || b" .:+-".contains(&byte) || annotation == RESTORE && b"/_@".contains(&byte)
        };
        if body.len() != 1 || to.is_empty() || to.len() > 100 || !to.bytes().all(is_allowed) || !keeps_its_slashes(to) {
            let detail = "the body must have only the field `to`, without invalid characters";
            return Err(Problem::new(StatusCode::BAD_REQUEST, detail, "send {\"to\": …}"));
        }
        self.submit_annotation(id, annotation, to, field).await
    }

    /// Submits a request as an annotation with a unique value. Its outcome appears in the status `field`.
    async fn submit_annotation(
        &self,
        id: &NamespacedName,
        annotation: &str,
        target: &str,
        field: &str,
    ) -> Result<Reply, Problem> {
        let request_id = self.request_id()?;
        let value = if annotation == RESTORE { annotation_value(target, &request_id) } else { format!("{target}/{request_id}") };
        let patch = json!({ "metadata": { "annotations": { annotation: value } } });
        self.upstream.patch(Kind::Database, id, &patch).await?;
        let message = format!("requested: see status.{field} of the database for the outcome");
        let body = json!({ "requested": value, "asked": value, "message": self.result_message(&message) });
        Ok(with_location(json_reply(StatusCode::ACCEPTED, &body), id, ""))
    }

    fn result_message<'a>(&self, done: &'a str) -> &'a str {
        if self.upstream.is_dry_run() { "dry run: Kubernetes would accept the request, and nothing was changed" } else { done }
    }

    /// The client's idempotency key, or else the current time.
    fn request_id(&self) -> Result<String, Problem> {
        let Some(key) = self.headers.get(IDEMPOTENCY_KEY) else {
            return Ok(Timestamp::now().strftime("%Y%m%dt%H%M%S").to_string());
        };
        let is_valid = |text: &&str| {
            let letters = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            letters && (1..=40).contains(&text.len()) && !text.starts_with('-') && !text.ends_with('-')
        };
        let invalid = || {
            let detail = "Idempotency-Key must have at most 40 letters, digits and '-'";
            Problem::new(StatusCode::BAD_REQUEST, detail, "send a UUID")
        };
        key.to_str().ok().filter(is_valid).map(str::to_owned).ok_or_else(invalid)
    }
}

impl Route {
    /// Whether the route takes a request body. For other routes, the body is never read.
    fn has_body(&self) -> bool {
        !matches!(
            self,
            Self::OpenApi | Self::List | Self::Events | Self::Get(_) | Self::Delete(_) | Self::Connection(_) | Self::Backups(_)
        )
    }
}

/// Adds the `Allow` header to a 405 reply.
fn with_allow(mut reply: Reply, methods: &'static str) -> Reply {
    reply.headers_mut().insert(ALLOW, HeaderValue::from_static(methods));
    reply
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requested_spec_matches_the_stored_spec_only_if_it_is_a_subset() {
        let found = json!({ "engine": "postgres", "members": 3, "backup": { "store": "s3://b", "at": "02:00" } });
        for (wanted, same) in [
            (json!({ "engine": "postgres" }), true),
            (json!({ "engine": "postgres", "backup": { "store": "s3://b" }, "from": null }), true),
            (json!({ "engine": "postgres", "members": 5 }), false),
            (json!({ "engine": "postgres", "version": "17" }), false),
        ] {
            assert_eq!(is_subset(&wanted, &found), same, "{wanted}");
        }
    }

    #[test]
    fn only_a_non_empty_bearer_token_is_accepted() {
        let headers = |value: &'static str| HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(value))]);
        assert!(bearer_header(&headers("bearer abc")).is_ok_and(|value| value.is_sensitive()));
        for invalid in ["Basic abc", "Bearer ", "Bearer", ""] {
            assert!(bearer_header(&headers(invalid)).is_err(), "{invalid:?}");
        }
    }
}
