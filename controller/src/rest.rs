//! Databases by HTTP: `/api/v1/databases` and what belongs to it.
//!
//! ```text
//!   curl -H "Authorization: Bearer …" ──► this process ── the same header ──► API server: knows the caller, allows or refuses, audits
//! ```
//!
//! The process has no rights and no token of its own: whatever is done here is done by the caller. Names and values that people send are
//! checked or encoded before they stand in a path or a query (`route.rs`, `upstream.rs`).

mod answer;
pub mod console;
mod events;
mod openapi;
pub(crate) mod problem;
mod restore;
pub(crate) mod route;
mod stream_limit;
pub(crate) mod upstream;

use answer::{backup, connection, database};
use futures_util::future::BoxFuture;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{ALLOW, AUTHORIZATION, HeaderMap, HeaderValue, LOCATION};
use hyper::{Request, StatusCode};
use jiff::Timestamp;
use kube::Client;
use problem::Problem;
use route::{Ask, NamespacedName};
use serde_json::{Map, Value, json};
use stream_limit::StreamLimit;
use upstream::{Kind, Upstream};

use crate::database::connection::{ASKED, Account};
use crate::database::restore::RESTORE;
use crate::database::switchover::SWITCHOVER;
use crate::database::upgrade::UPGRADE;
use crate::http::{Reply, Service, reply};

/// Largest request: a Database is a few hundred bytes.
const BODY_MAX: usize = 32 * 1024;
/// Streams of events at a time; each holds a watch at the API server.
const STREAMS_MAX: usize = 100;
/// A header by which a client says that a request is the same as one before.
const SAME: &str = "idempotency-key";

/// Answers `/api/v1`.
pub struct Rest {
    client: Client,
    streams: StreamLimit,
}

/// Who asks, and for what.
struct Caller {
    upstream: Upstream,
    headers: HeaderMap,
    query: Map<String, Value>,
}

// === impl Rest ===

impl Rest {
    /// `client` must have no credentials: it would lend them to everybody.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self { client, streams: StreamLimit::new(STREAMS_MAX) }
    }

    async fn handle(&self, request: Request<Incoming>) -> Result<Reply, Problem> {
        let (head, body) = request.into_parts();
        let ask = route::find(&head.method, head.uri.path())?;
        if ask == Ask::OpenApi {
            return Ok(reply(StatusCode::OK, "application/json", openapi::document().to_string()));
        }
        let token = bearer(&head.headers)?;
        let query = route::query(head.uri.query().unwrap_or_default());
        let upstream = Upstream::new(self.client.clone(), token).with_dry_run(route::is_dry_run(&query)?);
        let caller = Caller { upstream, headers: head.headers, query };
        let body = if ask.has_body() { read(body).await? } else { Map::new() };
        match ask {
            Ask::OpenApi => Err(Problem::not_found()),
            Ask::List => caller.list().await,
            Ask::Make => caller.make(body).await,
            Ask::Show(place) => Ok(json_reply(StatusCode::OK, &database(caller.upstream.get(Kind::Database, &place).await?))),
            Ask::Change(place) => caller.change(&place, body).await,
            Ask::Remove(place) => caller.remove(&place).await,
            Ask::Connection(place) => {
                let account = caller.query.get("account").and_then(Value::as_str).unwrap_or_default();
                let account = Account::named(account).ok_or_else(|| {
                    Problem::new(StatusCode::BAD_REQUEST, "there is no such account", "use account=application, owner or reader")
                })?;
                let secret = NamespacedName { name: account.secret(&place.name), ..place };
                Ok(json_reply(StatusCode::OK, &connection(&caller.upstream.get(Kind::Secret, &secret).await?)?))
            }
            Ask::Backups(place) => caller.backups(&place).await,
            Ask::Save(place) => caller.save(&place, &body).await,
            Ask::Restore(place) => restore::restore(&caller.upstream, &place, body).await,
            Ask::HandOver(place) => caller.hand_over(&place, &body).await,
            Ask::BringBack(place) => caller.wish_of(&place, &body, RESTORE, "restore").await,
            Ask::Upgrade(place) => caller.wish_of(&place, &body, UPGRADE, "upgrade").await,
            Ask::Renew(place) => caller.renew(&place, &body).await,
            Ask::Events => {
                let eviction = self.streams.admit(&caller.upstream.user().await?).ok_or_else(|| {
                    Problem::new(StatusCode::SERVICE_UNAVAILABLE, "too many streams of events are open", "try again in a minute")
                })?;
                events::stream(caller.upstream, &caller.query, caller.headers.get("last-event-id"), eviction).await
            }
        }
    }
}

impl Service for Rest {
    fn answer(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply> {
        Box::pin(async move {
            let mut answer = self.handle(request).await.unwrap_or_else(Problem::reply);
            // Answers have passwords.
            answer.headers_mut().insert("cache-control", HeaderValue::from_static("no-store"));
            answer
        })
    }
}

/// The caller's own proof, which goes on as it came.
pub(crate) fn bearer(headers: &HeaderMap) -> Result<HeaderValue, Problem> {
    let given = headers.get(AUTHORIZATION).filter(|value| {
        let scheme = value.as_bytes().split(|byte| *byte == b' ').next().unwrap_or_default();
        scheme.eq_ignore_ascii_case(b"bearer") && value.len() > scheme.len() + 1
    });
    let mut given = given.cloned().ok_or_else(|| {
        Problem::new(
            StatusCode::UNAUTHORIZED,
            "the request has no token",
            "send `Authorization: Bearer TOKEN`, for example of `kubectl create token NAME`",
        )
    })?;
    given.set_sensitive(true);
    Ok(given)
}

pub(crate) async fn read(body: Incoming) -> Result<Map<String, Value>, Problem> {
    let body = Limited::new(body, BODY_MAX).collect().await.map_err(|_| {
        let words = format!("the body was cut off or is larger than {} KiB", BODY_MAX >> 10);
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, &words, "send only the fields to change")
    })?;
    object(&body.to_bytes())
}

fn object(bytes: &Bytes) -> Result<Map<String, Value>, Problem> {
    if bytes.is_empty() {
        return Ok(Map::new());
    }
    let wrong = |why: String| Problem::new(StatusCode::BAD_REQUEST, &why, "send a JSON object: {\"engine\": \"postgres\"}");
    match serde_json::from_slice(bytes) {
        Ok(Value::Object(body)) => Ok(body),
        Ok(_) => Err(wrong("the body is not a JSON object".to_owned())),
        Err(error) => Err(wrong(format!("the body is not valid JSON: {error}"))),
    }
}

/// A field that is misspelt would ask for something else than is meant.
fn only(body: &Map<String, Value>, fields: &[&str]) -> Result<(), Problem> {
    let Some(other) = body.keys().find(|key| !fields.contains(&key.as_str())) else { return Ok(()) };
    let words = format!("there is no field `{other}` here, only `{}`", fields.join("`, `"));
    Err(Problem::new(StatusCode::BAD_REQUEST, &words, "correct it, or leave it out"))
}

pub(crate) fn json_reply(status: StatusCode, body: &Value) -> Reply {
    reply(status, "application/json", body.to_string())
}

/// An answer that says where to look.
fn at(mut answer: Reply, place: &NamespacedName, below: &str) -> Reply {
    let path = format!("/api/v1/databases/{}/{}{below}", place.namespace, place.name);
    if let Ok(path) = HeaderValue::from_str(&path) {
        answer.headers_mut().insert(LOCATION, path);
    }
    answer
}

/// Whether all of `wanted` is so in `found`, which has defaults beside it.
fn is_within(wanted: &Value, found: &Value) -> bool {
    match (wanted, found) {
        (Value::Object(wanted), Value::Object(found)) => {
            wanted.iter().all(|(name, value)| found.get(name).map_or_else(|| value.is_null(), |found| is_within(value, found)))
        }
        (wanted, found) => wanted == found,
    }
}

/// Makes an object; one that is there already, and the same, was made by the same request before.
async fn make(upstream: &Upstream, kind: Kind, place: &NamespacedName, spec: Value) -> Result<(StatusCode, Value), Problem> {
    match upstream.create(kind, place, json!({ "spec": spec })).await {
        Ok(made) => Ok((StatusCode::CREATED, made)),
        Err(problem) if problem.status() == StatusCode::CONFLICT => {
            let found = upstream.get(kind, place).await.map_err(|_| problem)?;
            // These have no defaults, and another one is another object.
            let is_same = |field: &&str| spec[*field] == found["spec"][*field];
            if is_within(&spec, &found["spec"]) && ["from", "snapshotClass"].iter().all(is_same) {
                return Ok((StatusCode::OK, found));
            }
            let words = format!("{} {}/{} already exists with a different spec", kind.as_str(), place.namespace, place.name);
            Err(Problem::new(StatusCode::CONFLICT, &words, "choose another name, or change it by PATCH"))
        }
        Err(problem) => Err(problem),
    }
}

// === impl Caller ===

impl Caller {
    async fn list(&self) -> Result<Reply, Problem> {
        let found = self.upstream.list(Kind::Database, &self.query).await?;
        let items: Vec<Value> = found["items"].as_array().cloned().unwrap_or_default().into_iter().map(database).collect();
        let more = found["metadata"]["continue"].as_str().filter(|more| !more.is_empty());
        Ok(json_reply(StatusCode::OK, &json!({ "items": items, "continue": more })))
    }

    async fn make(&self, mut body: Map<String, Value>) -> Result<Reply, Problem> {
        let place = route::place_in(&mut body, None)?;
        let (status, made) = make(&self.upstream, Kind::Database, &place, Value::Object(body)).await?;
        Ok(at(json_reply(status, &database(made)), &place, ""))
    }

    /// A merge patch of the fields; with `If-Match` only if nobody has changed the database since it was read.
    async fn change(&self, place: &NamespacedName, body: Map<String, Value>) -> Result<Reply, Problem> {
        let mut patch = json!({ "spec": body });
        let revision = self.headers.get("if-match").and_then(|value| value.to_str().ok());
        if let Some(revision) = revision.map(|revision| revision.trim_matches('"')).filter(|revision| *revision != "*") {
            patch["metadata"] = json!({ "resourceVersion": revision });
        }
        Ok(json_reply(StatusCode::OK, &database(self.upstream.patch(Kind::Database, place, &patch).await?)))
    }

    async fn remove(&self, place: &NamespacedName) -> Result<Reply, Problem> {
        self.upstream.delete(Kind::Database, place).await?;
        let words = "the database is being deleted; its volumes, its Secret and its backups are retained";
        Ok(json_reply(StatusCode::ACCEPTED, &json!({ "message": self.message(words) })))
    }

    async fn backups(&self, place: &NamespacedName) -> Result<Reply, Problem> {
        let found = self.upstream.get(Kind::Database, place).await?;
        let all = self.upstream.all(Kind::Backup, &place.namespace).await?;
        let items: Vec<Value> =
            all.iter().filter(|object| object["spec"]["database"] == place.name.as_str()).map(backup).collect();
        Ok(json_reply(StatusCode::OK, &json!({ "recovery": found["status"]["recovery"], "items": items })))
    }

    async fn save(&self, place: &NamespacedName, body: &Map<String, Value>) -> Result<Reply, Problem> {
        only(body, &["name", "method", "snapshotClass"])?;
        let name = match body.get("name") {
            Some(name) => route::name(name.as_str().unwrap_or_default())?,
            None => format!("{}-{}", place.name, self.stamp()?.to_ascii_lowercase()),
        };
        // Of a database that is not there nothing would ever be made.
        self.upstream.get(Kind::Database, place).await?;
        let record = NamespacedName { name, ..place.clone() };
        let mut spec = body.clone();
        spec.remove("name");
        spec.entry("method").or_insert_with(|| json!(crate::database::backup::Method::default()));
        spec.insert("database".to_owned(), json!(place.name));
        let (status, made) = make(&self.upstream, Kind::Backup, &record, Value::Object(spec)).await?;
        Ok(at(json_reply(status, &backup(&made)), place, "/backups"))
    }

    /// The process that sees to databases does it: who may change the object may ask for it.
    async fn hand_over(&self, place: &NamespacedName, body: &Map<String, Value>) -> Result<Reply, Problem> {
        only(body, &["to"])?;
        let to = match body.get("to") {
            None | Some(Value::Null) => "any".to_owned(),
            Some(pod) => route::name(pod.as_str().unwrap_or_default())?,
        };
        self.wish(place, SWITCHOVER, &to, "switchover").await
    }

    /// As [`Caller::hand_over`]. What is no time is said by the status: it is judged where it counts.
    async fn renew(&self, place: &NamespacedName, body: &Map<String, Value>) -> Result<Reply, Problem> {
        only(body, &["keep"])?;
        let keep = body.get("keep").map_or("24h", |keep| keep.as_str().unwrap_or_default());
        let good = !keep.is_empty() && keep.len() <= 20 && keep.bytes().all(|byte| byte.is_ascii_alphanumeric());
        if !good {
            return Err(Problem::new(
                StatusCode::BAD_REQUEST,
                "`keep` is not a valid duration",
                "use a duration such as 24h, or now",
            ));
        }
        self.wish(place, ASKED, keep, "passwords").await
    }

    /// A wish that is in `to`: an instant, a version. What it means is judged where it counts, and said by the status.
    async fn wish_of(
        &self,
        place: &NamespacedName,
        body: &Map<String, Value>,
        annotation: &str,
        told: &str,
    ) -> Result<Reply, Problem> {
        let to = body.get("to").and_then(Value::as_str).unwrap_or_default();
        let plain = |byte: u8| byte.is_ascii_alphanumeric() || b" .:+-".contains(&byte);
        if body.len() != 1 || to.is_empty() || to.len() > 100 || !to.bytes().all(plain) {
            let words = "the body must have only the field `to`, without invalid characters";
            return Err(Problem::new(StatusCode::BAD_REQUEST, words, "send {\"to\": …}"));
        }
        self.wish(place, annotation, to, told).await
    }

    /// Asked for by an annotation of the object; another one each time.
    async fn wish(&self, place: &NamespacedName, annotation: &str, what: &str, told: &str) -> Result<Reply, Problem> {
        let wish = format!("{what}/{}", self.stamp()?);
        let patch = json!({ "metadata": { "annotations": { annotation: wish } } });
        self.upstream.patch(Kind::Database, place, &patch).await?;
        let words = format!("requested: see status.{told} of the database for the outcome");
        Ok(at(json_reply(StatusCode::ACCEPTED, &json!({ "asked": wish, "message": self.message(&words) })), place, ""))
    }

    fn message<'a>(&self, done: &'a str) -> &'a str {
        if self.upstream.is_dry_run() { "dry run: Kubernetes would accept the request, and nothing was changed" } else { done }
    }

    /// What tells one request from another: the client's own word, else the time.
    fn stamp(&self) -> Result<String, Problem> {
        let Some(key) = self.headers.get(SAME) else {
            return Ok(Timestamp::now().strftime("%Y%m%dt%H%M%S").to_string());
        };
        let good = |text: &&str| {
            let letters = text.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
            letters && (1..=40).contains(&text.len()) && !text.starts_with('-') && !text.ends_with('-')
        };
        let wrong = || {
            let words = "Idempotency-Key must have at most 40 letters, digits and '-'";
            Problem::new(StatusCode::BAD_REQUEST, words, "send a UUID")
        };
        key.to_str().ok().filter(good).map(str::to_owned).ok_or_else(wrong)
    }
}

impl Ask {
    /// Others are not read: a body that nobody wants costs nothing.
    fn has_body(&self) -> bool {
        !matches!(
            self,
            Self::OpenApi | Self::List | Self::Events | Self::Show(_) | Self::Remove(_) | Self::Connection(_) | Self::Backups(_)
        )
    }
}

/// A method that is not allowed names those that are.
fn allowing(mut answer: Reply, methods: &'static str) -> Reply {
    answer.headers_mut().insert(ALLOW, HeaderValue::from_static(methods));
    answer
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_that_is_sent_twice_finds_what_it_has_made() {
        let found = json!({ "engine": "postgres", "members": 3, "backup": { "store": "s3://b", "at": "02:00" } });
        for (wanted, same) in [
            (json!({ "engine": "postgres" }), true),
            (json!({ "engine": "postgres", "backup": { "store": "s3://b" }, "from": null }), true),
            (json!({ "engine": "postgres", "members": 5 }), false),
            (json!({ "engine": "postgres", "version": "17" }), false),
        ] {
            assert_eq!(is_within(&wanted, &found), same, "{wanted}");
        }
    }

    #[test]
    fn only_a_token_is_a_token() {
        let headers = |value: &'static str| HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(value))]);
        assert!(bearer(&headers("bearer abc")).is_ok_and(|value| value.is_sensitive()));
        for wrong in ["Basic abc", "Bearer ", "Bearer", ""] {
            assert!(bearer(&headers(wrong)).is_err(), "{wrong:?}");
        }
    }
}
