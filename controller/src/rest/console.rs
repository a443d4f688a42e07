//! The web console, in front of the Database API.
//!
//! ```text
//!   browser ─ session ─► this process ─ user's token ─┬─► API server: Database objects
//!                                                     └─► gateway ─► agents: live data and actions
//! ```
//!
//! This process has no Kubernetes permissions of its own. Paths outside `/api/v1` are internal to the console.

mod oidc;
mod relay;
mod session_cipher;

use std::path::PathBuf;
use std::time::Duration;

use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use hyper::{Request, StatusCode};
pub use oidc::Oidc;
pub use relay::Relay;
use serde_json::{Value, json};
use session_cipher::{Purpose, SessionCipher};

use super::problem::Problem;
use super::upstream::Upstream;
use super::{Rest, bearer_header, json_reply, read_json};
use crate::database::audit::now_ms;
use crate::gateway;
use crate::http::{Reply, Service, reply};

/// The maximum length of a session, even if its token is valid for longer or is renewed.
const MAX_SESSION_MS: u64 = 12 * 3_600_000;
/// How long a user has to complete the identity provider's login form.
const LOGIN_TIMEOUT_MS: u64 = 600_000;

/// Serves the web console, its login endpoints and the Database API.
pub struct Console {
    pub rest: Rest,
    /// The TLS key, from which every replica derives the same key for sessions.
    pub key_file: PathBuf,
    pub relay: Relay,
    /// The identity provider, if there is one.
    pub oidc: Option<Oidc>,
}

impl Service for Console {
    fn handle_request(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply> {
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
                json!({ "url": url, "flow": self.load_cipher().await?.encrypt(Purpose::LoginAttempt, &flow, now_ms() + LOGIN_TIMEOUT_MS) })
            }
            ("POST", "/api/session") => self.log_in(&read_json(request.into_body()).await?.into()).await?,
            ("DELETE", "/api/session") => json!({}),
            _ => {
                self.decrypt_session(request.headers_mut()).await?;
                match path.split('/').nth(2) {
                    Some("session") => json!({ "name": self.user_name(bearer_header(request.headers())?).await? }),
                    Some("clusters" | "namespaces") => return self.relay.forward(request).await,
                    _ => return Ok(self.rest.handle_request(request).await),
                }
            }
        };
        Ok(json_reply(StatusCode::OK, &value))
    }

    async fn log_in(&self, body: &Value) -> Result<Value, Problem> {
        let (cipher, now_ms) = (self.load_cipher().await?, now_ms());
        let text = |name: &str| body[name].as_str().unwrap_or_default().trim();
        let mut expires_ms = now_ms + MAX_SESSION_MS;
        let login = if body["flow"].is_string() {
            let (flow, _) = cipher.decrypt_unexpired(Purpose::LoginAttempt, text("flow"), now_ms)?;
            self.oidc()?.finish(&flow, text("code"), text("state")).await?
        } else if body["renewal"].is_string() {
            let renewal;
            (renewal, expires_ms) = cipher.decrypt_unexpired(Purpose::Renewal, text("renewal"), now_ms)?;
            self.oidc()?.refresh(renewal).await?
        } else {
            oidc::Login { token: text("token").to_owned(), ..oidc::Login::default() }
        };
        let name = self.user_name(authorization_header(&login.token)?).await.map_err(|problem| match problem.status() {
            StatusCode::UNAUTHORIZED if body["token"].is_null() => {
                let remedy = "configure the API server to trust this issuer and client ID";
                Problem::new(StatusCode::UNAUTHORIZED, "Kubernetes refuses the identity provider's token", remedy)
            }
            _ => problem,
        })?;
        tracing::info!(user = name, renewal = body["renewal"].is_string(), "Console login");
        let mut reply = json!({ "name": name, "session": cipher.encrypt(Purpose::Session, &login.token, expires_ms) });
        if let Some(renewal) = login.renewal {
            reply["renewal"] = json!(cipher.encrypt(Purpose::Renewal, &renewal, expires_ms));
            reply["renew_in_ms"] = json!(login.lifetime_s.saturating_mul(1000).clamp(2000, MAX_SESSION_MS) / 2);
        }
        Ok(reply)
    }

    /// Replaces an encrypted session in the `Authorization` header with its Kubernetes token. Other credentials are unchanged.
    async fn decrypt_session(&self, headers: &mut HeaderMap) -> Result<(), Problem> {
        let given = headers.get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.strip_prefix("Bearer "));
        if let Some(session) = given.filter(|given| given.starts_with(session_cipher::PREFIX)) {
            let (token, _): (String, _) = self.load_cipher().await?.decrypt_unexpired(Purpose::Session, session, now_ms())?;
            headers.insert(AUTHORIZATION, authorization_header(&token)?);
        }
        Ok(())
    }

    async fn user_name(&self, token: HeaderValue) -> Result<String, Problem> {
        Upstream::new(self.rest.client.clone(), token).user_name().await
    }

    async fn load_cipher(&self) -> Result<SessionCipher, Problem> {
        let key = tokio::fs::read(&self.key_file).await.map_err(|error| {
            Problem::with_logged_cause(
                StatusCode::SERVICE_UNAVAILABLE,
                "cannot read the TLS key",
                error,
                "check the pod's Secret",
            )
        })?;
        Ok(SessionCipher::derive(&key))
    }

    fn oidc(&self) -> Result<&Oidc, Problem> {
        self.oidc.as_ref().ok_or_else(|| Problem::new(StatusCode::NOT_FOUND, "OIDC is not configured", "log in with a token"))
    }
}

fn authorization_header(token: &str) -> Result<HeaderValue, Problem> {
    let is_token = !token.is_empty() && token.bytes().all(|byte| byte.is_ascii_graphic());
    let mut value = HeaderValue::from_str(&format!("Bearer {token}")).ok().filter(|_| is_token).ok_or_else(|| {
        Problem::new(StatusCode::UNAUTHORIZED, "this is not a token", "paste the output of `kubectl create token NAME`")
    })?;
    value.set_sensitive(true);
    Ok(value)
}
