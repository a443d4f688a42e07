//! The internal HTTP API between the web console's page and `regentctl`.

use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use http_body_util::{BodyExt as _, Full, Limited};
use hyper::body::{Bytes, Incoming};
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue, ORIGIN};
use hyper::http::request::Parts;
use hyper::http::uri::Authority;
use hyper::{HeaderMap, Request, Response, StatusCode};
use percent_encoding::percent_decode_str;
use regent_core::replies::ErrorReply;
use regent_journal::cluster::Query;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::gateway::Gateway;
use super::sessions::{Session, Sessions};
use crate::client::Client;
use crate::failure::Failure;
use crate::journal::{collect, now_ms};

const BODY_MAX: usize = 64 << 10;
const BODY_TIMEOUT: Duration = Duration::from_secs(10);

type Reply = Response<Full<Bytes>>;

pub(super) struct Console {
    client: Client,
    gateway: Gateway,
    sessions: Mutex<Sessions>,
}

impl Console {
    /// Creates the console. Also returns a one-time login code if the agents accept `client`'s own credentials.
    pub(super) async fn open(client: Client, lifetime: Duration) -> Result<(Self, Option<String>), Failure> {
        let (gateway, mut sessions) = (Gateway::new(&client.cluster().await?), Sessions::new(lifetime));
        let client = client.authenticated();
        let code = match gateway.identify(&client).await {
            Ok(identity) => Some(sessions.create_login_code(Session { identity, client: client.clone() })),
            Err(Failure::Denied(_)) => None,
            Err(Failure::Refused(reason)) => {
                return Err(Failure::Refused(format!("the agents are too old for the console: {reason}")));
            }
            Err(failure) => return Err(failure),
        };
        Ok((Self { client, gateway, sessions: Mutex::new(sessions) }, code))
    }

    pub(super) async fn handle(&self, request: Request<Incoming>) -> Reply {
        let (head, body) = request.into_parts();
        if !is_local(&head.headers) {
            return error_reply(StatusCode::FORBIDDEN, "open the console as 127.0.0.1 or localhost");
        }
        if let Some((media_type, contents)) = regent_console::file(head.uri.path()) {
            return reply(StatusCode::OK, media_type, contents);
        }
        self.route(&head, body).await.unwrap_or_else(|failure| {
            let status = match failure {
                Failure::Usage(_) => StatusCode::BAD_REQUEST,
                Failure::Denied(_) => StatusCode::UNAUTHORIZED,
                Failure::Refused(_) | Failure::NotReady(_) | Failure::Findings { .. } => StatusCode::CONFLICT,
                Failure::Unreachable(_) => StatusCode::SERVICE_UNAVAILABLE,
                Failure::OutcomeUnknown(_) => StatusCode::GATEWAY_TIMEOUT,
            };
            error_reply(status, &failure.to_string())
        })
    }

    async fn route(&self, head: &Parts, body: Incoming) -> Result<Reply, Failure> {
        let (path, body): (Vec<&str>, _) = (head.uri.path().splitn(5, '/').skip(1).collect(), read_json(body).await?);
        let id =
            head.headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer ")).unwrap_or_default();
        let session = self.sessions().find(id).ok_or_else(|| Failure::Denied("the login has expired".to_owned()));
        let value = match (head.method.as_str(), &path[..]) {
            ("GET", ["api", "mode"]) => json!({ "kubernetes": false, "oidc": false }),
            ("POST", ["api", "session"]) => self.log_in(&body).await?,
            ("GET", ["api", "session"]) => json!(session?.identity),
            ("DELETE", ["api", "session"]) => {
                self.sessions().end(id);
                json!({})
            }
            ("GET", ["api", "members"]) => {
                session.map(|_| json!({ "cluster": self.gateway.cluster, "members": self.gateway.agents() }))?
            }
            ("GET", ["api", page @ ("audit" | "report")]) => return self.read_journals(&session?, head, page).await,
            ("GET" | "POST", ["api", "members", member, subpath]) => {
                let target = head.uri.query().map_or_else(|| format!("/{subpath}"), |query| format!("/{subpath}?{query}"));
                let member = percent_decode_str(member).decode_utf8_lossy();
                let (status, value) = self.gateway.forward(&session?.client, &member, &head.method, &target, &body).await?;
                return Ok(json_reply(status, &value));
            }
            _ => return Ok(error_reply(StatusCode::NOT_FOUND, "no such path")),
        };
        Ok(json_reply(StatusCode::OK, &value))
    }

    async fn log_in(&self, body: &Value) -> Result<Value, Failure> {
        let session = if let Some(code) = body["code"].as_str() {
            let used =
                || Failure::Denied("this link works once: log in with a token, or start `regentctl console` again".to_owned());
            self.sessions().redeem(code).ok_or_else(used)?
        } else {
            let token =
                body["token"].as_str().map(str::trim).filter(|token| !token.is_empty() && HeaderValue::from_str(token).is_ok());
            let client = self.client.with_token(token.ok_or_else(|| Failure::Denied("this is not a token".to_owned()))?);
            Session { identity: self.gateway.identify(&client).await?, client }
        };
        let mut reply = json!(session.identity);
        reply["session"] = json!(self.sessions().begin(session));
        Ok(reply)
    }

    async fn read_journals(&self, session: &Session, head: &Parts, page: &str) -> Result<Reply, Failure> {
        let (query, requested_ms) = (Query::parse(page, head.uri.query().unwrap_or_default()).map_err(Failure::Usage)?, now_ms());
        let journals = collect(&session.client, &self.gateway.agents(), query.period.start).await?;
        let (media_type, body) = query.answer(journals, requested_ms);
        Ok(reply(StatusCode::OK, media_type, body))
    }

    fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Refuses DNS rebinding and cross-site requests. Any port is allowed, because an SSH tunnel may change it.
fn is_local(headers: &HeaderMap) -> bool {
    let Some(host) = headers.get(HOST).and_then(|host| Authority::try_from(host.as_bytes()).ok()) else { return false };
    matches!(host.host(), "127.0.0.1" | "localhost" | "[::1]")
        && headers.get(ORIGIN).is_none_or(|origin| *origin == format!("http://{host}"))
}

async fn read_json(body: Incoming) -> Result<Value, Failure> {
    let bytes = timeout(BODY_TIMEOUT, Limited::new(body, BODY_MAX).collect()).await.ok().and_then(Result::ok);
    let bytes = bytes.ok_or_else(|| Failure::Usage("the body is incomplete or larger than 64 KiB".to_owned()))?.to_bytes();
    serde_json::from_slice(if bytes.is_empty() { b"{}" } else { &bytes })
        .map_err(|error| Failure::Usage(format!("the body is not JSON: {error}")))
}

fn reply(status: StatusCode, media_type: &'static str, body: impl Into<Bytes>) -> Reply {
    let mut reply = Response::new(Full::new(body.into()));
    *reply.status_mut() = status;
    reply.headers_mut().insert(CONTENT_TYPE, HeaderValue::from_static(media_type));
    for (name, value) in regent_console::HEADERS {
        reply.headers_mut().insert(name, HeaderValue::from_static(value));
    }
    reply
}

fn json_reply(status: StatusCode, value: &Value) -> Reply {
    reply(status, "application/json", value.to_string())
}

fn error_reply(status: StatusCode, message: &str) -> Reply {
    json_reply(status, &json!(ErrorReply::new(status.as_u16(), message)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn other_hosts_and_origins_are_refused() {
        let allows = |host, origin| {
            is_local(&HeaderMap::from_iter([(HOST, HeaderValue::from_static(host)), (ORIGIN, HeaderValue::from_static(origin))]))
        };
        assert!(allows("localhost:80", "http://localhost:80"));
        assert!(!allows("localhost.example.org", "http://localhost.example.org"));
        assert!(!allows("127.0.0.1:80", "http://127.0.0.1:81"));
    }
}
