//! The web console, in front of the Database API.
//!
//! ```text
//!   browser ─ session ─► this process ─ user's token ─┬─► API server: Database objects
//!                                                     └─► gateway ─► agents: live data and actions
//! ```
//!
//! This process still has no permissions. The paths outside `/api/v1` are private to it and the page.

mod oidc;
mod relay;
mod seal;

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use hyper::{Request, StatusCode};
pub use oidc::Oidc;
pub use relay::Relay;
use seal::{Purpose, Seal};
use serde_json::{Value, json};

use super::problem::Problem;
use super::upstream::Upstream;
use super::{Rest, bearer, json_reply, read_json};
use crate::database::audit::now_ms;
use crate::gateway;
use crate::http::{Reply, Service, reply};

/// No login lasts longer, however long its token is valid or renewed.
const SESSION_MS: u64 = 12 * 3_600_000;
/// The time for the identity provider's login form.
const FLOW_MS: u64 = 600_000;

/// Serves the page, its logins and the Database API.
pub struct Console {
    pub rest: Rest,
    /// The TLS key, from which every replica derives the same key for sessions.
    pub key_file: PathBuf,
    pub relay: Relay,
    /// The identity provider, if there is one.
    pub oidc: Option<Oidc>,
}

impl Service for Console {
    fn answer(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply> {
        Box::pin(async move {
            let mut reply = Box::pin(self.route(request)).await.unwrap_or_else(Problem::reply);
            for (name, value) in regent_console::HEADERS {
                reply.headers_mut().insert(name, HeaderValue::from_static(value));
            }
            reply
        })
    }

    fn timeout(&self) -> Duration {
        gateway::TIMEOUT + Duration::from_secs(5)
    }
}

impl Console {
    async fn route(&self, mut request: Request<Incoming>) -> Result<Reply, Problem> {
        let (method, path) = (request.method().clone(), request.uri().path().to_owned());
        if let Some((media_type, contents)) = regent_console::file(&path) {
            return Ok(reply(StatusCode::OK, media_type, contents));
        }
        let value = match (method.as_str(), path.as_str()) {
            (_, "/") => {
                let remedy = "use the image that `make image` builds";
                return Err(Problem::new(StatusCode::NOT_FOUND, "this binary was built without the web console", remedy));
            }
            ("GET", "/api/mode") => json!({ "kubernetes": true, "oidc": self.oidc.is_some() }),
            ("POST", "/api/oidc") => {
                let (url, flow) = self.oidc()?.begin().await?;
                json!({ "url": url, "flow": self.seal().await?.encrypt(Purpose::Flow, &flow, now_ms() + FLOW_MS) })
            }
            ("POST", "/api/session") => self.log_in(&read_json(request.into_body()).await?.into()).await?,
            ("DELETE", "/api/session") => json!({}),
            _ => {
                self.open_session(request.headers_mut()).await?;
                match path.split('/').nth(2) {
                    Some("session") => json!({ "name": self.user(bearer(request.headers())?).await? }),
                    Some("clusters" | "namespaces") => return self.relay.forward(request).await,
                    _ => return Ok(self.rest.answer(request).await),
                }
            }
        };
        Ok(json_reply(StatusCode::OK, &value))
    }

    async fn log_in(&self, body: &Value) -> Result<Value, Problem> {
        let (seal, now_ms) = (self.seal().await?, now_ms());
        let text = |name: &str| body[name].as_str().unwrap_or_default().trim();
        let mut expires_ms = now_ms + SESSION_MS;
        let login = if body["flow"].is_string() {
            let (flow, _) = seal.open(Purpose::Flow, text("flow"), now_ms)?;
            self.oidc()?.finish(&flow, text("code"), text("state")).await?
        } else if body["renewal"].is_string() {
            let renewal;
            (renewal, expires_ms) = seal.open(Purpose::Renewal, text("renewal"), now_ms)?;
            self.oidc()?.refresh(renewal).await?
        } else {
            oidc::Login { token: text("token").to_owned(), ..oidc::Login::default() }
        };
        let name = self.user(header(&login.token)?).await.map_err(|problem| match problem.status() {
            StatusCode::UNAUTHORIZED if body["token"].is_null() => {
                let remedy = "configure the API server to trust this issuer and client ID";
                Problem::new(StatusCode::UNAUTHORIZED, "Kubernetes refuses the identity provider's token", remedy)
            }
            _ => problem,
        })?;
        tracing::info!(user = name, renewal = body["renewal"].is_string(), "Console login");
        let mut reply = json!({ "name": name, "session": seal.encrypt(Purpose::Session, &login.token, expires_ms) });
        if let Some(renewal) = login.renewal {
            reply["renewal"] = json!(seal.encrypt(Purpose::Renewal, &renewal, expires_ms));
            reply["renew_in_ms"] = json!(login.lifetime_s.saturating_mul(1000).clamp(2000, SESSION_MS) / 2);
        }
        Ok(reply)
    }

    /// Replaces a session by the token in it. Other credentials stay as they are.
    async fn open_session(&self, headers: &mut HeaderMap) -> Result<(), Problem> {
        let given = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        if let Some(session) = given.filter(|given| given.starts_with(seal::PREFIX)) {
            let (token, _): (String, _) = self.seal().await?.open(Purpose::Session, session, now_ms())?;
            headers.insert(AUTHORIZATION, header(&token)?);
        }
        Ok(())
    }

    async fn user(&self, token: HeaderValue) -> Result<String, Problem> {
        Upstream::new(self.rest.client.clone(), token).user().await
    }

    async fn seal(&self) -> Result<Seal, Problem> {
        let key = tokio::fs::read(&self.key_file).await.map_err(|error| {
            Problem::logged(StatusCode::SERVICE_UNAVAILABLE, "cannot read the TLS key", error, "check the pod's Secret")
        })?;
        Ok(Seal::derive(&key))
    }

    fn oidc(&self) -> Result<&Oidc, Problem> {
        self.oidc.as_ref().ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "OIDC is not configured", "log in with a token"))
    }
}

fn header(token: &str) -> Result<HeaderValue, Problem> {
    let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
    let mut value = HeaderValue::from_str(&format!("Bearer {token}")).ok().filter(|_| is_token).ok_or_else(|| {
        Problem::new(StatusCode::UNAUTHORIZED, "this is not a token", "paste the output of `kubectl create token NAME`")
    })?;
    value.set_sensitive(true);
    Ok(value)
}
