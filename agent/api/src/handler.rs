//! Routes, authorizes and answers one request.

mod private;
mod proxy;
mod public;

use std::sync::Arc;
use std::time::Duration;

use hyper::body::{Body, Bytes};
use hyper::{Method, Request, StatusCode};
pub(crate) use proxy::ProxyHandler;
use regent_core::member_names::MemberNames;
use regent_core::replies::ErrorReply;
use regent_core::switchover::Options;
use regent_core::{EngineKind, Reason};
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::auth::{Authenticator, Peer};
use crate::backend::{ActError, Action, Backend};
use crate::body::{Reply, error_reply, json_object, json_reply, not_allowed};
use crate::diagnostics::{Diagnostics, Topic};
use crate::health::Check;
use crate::metrics::Metrics;
use crate::operations;
use crate::query::{self, Query};
use crate::{actions, config};

/// Followed by a member's name or id.
pub(crate) const MEMBERS_PREFIX: &str = "/members/";

/// State shared by all requests.
pub(crate) struct Handler {
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) diagnostics: Option<Arc<dyn Diagnostics>>,
    pub(crate) proxies: Option<ProxyHandler>,
    pub(crate) metrics: Arc<Metrics>,
    pub(crate) auth: Authenticator,
    /// Covers the time from a request's headers to its response.
    pub(crate) request_timeout: Duration,
}

impl Handler {
    pub(crate) async fn handle<B>(&self, request: Request<B>, peer: Peer) -> Reply
    where
        B: Body<Data = Bytes>,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let is_head = request.method() == Method::HEAD;
        let is_operation = operations::PATHS.contains(&request.uri().path()) || request.uri().path() == "/switchover";
        let limit = if is_operation { operations::TIMEOUT } else { self.request_timeout };
        let mut reply = match timeout(limit, self.route(request, peer)).await {
            Ok(reply) => reply,
            Err(_) => {
                let message = "timed out: the outcome is unknown, check /cluster before you retry";
                error_reply(StatusCode::GATEWAY_TIMEOUT, message)
            }
        };
        if is_head {
            *reply.body_mut() = Default::default();
        }
        reply
    }

    async fn route<B>(&self, request: Request<B>, peer: Peer) -> Reply
    where
        B: Body<Data = Bytes>,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let (head, body) = request.into_parts();
        let query = query::parse(head.uri.query());
        let path = match head.uri.path() {
            "/" => "/",
            path => path.trim_end_matches('/'),
        };
        if let Some(check) = Check::from_path(path) {
            return match head.method {
                Method::GET | Method::HEAD => self.health_check(check, &query, true),
                Method::OPTIONS => self.health_check(check, &query, false),
                _ => not_allowed("GET, HEAD, OPTIONS"),
            };
        }
        let is_read = head.method == Method::GET || head.method == Method::HEAD;
        if is_read && path == "/virtual-ip" {
            let is_eligible = self.backend.may_hold_virtual_ip();
            return json_reply(
                if is_eligible { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE },
                &json!({ "eligible": is_eligible }),
            );
        }
        if is_read && public::PATHS.contains(&path) {
            return self.handle_public(&head, path, &query, peer).await;
        }
        let (methods, private): (_, &[Method]) = match path {
            "/config" => ("GET, HEAD, PATCH, PUT", &[Method::PATCH, Method::PUT]),
            regent_access::CHALLENGE_PATH | "/parameters" | "/unlogged-tables" | "/warming" | "/proxies" => {
                ("GET", &[Method::GET])
            }
            "/journal" | "/configuration" | "/restart" | "/fencing" | "/operations" => {
                ("GET, POST", &[Method::GET, Method::POST])
            }
            "/log-level" => ("PUT", &[Method::PUT]),
            "/backups" | "/restore" => ("GET, HEAD, POST", &[Method::POST]),
            "/switchover"
            | "/failover"
            | "/hand-over"
            | "/take-back"
            | "/pause"
            | "/resume"
            | "/stop"
            | "/start"
            | "/reinitialize"
            | "/recover"
            | "/verify"
            | "/passwords"
            | "/cut"
            | "/kill"
            | "/skip-transaction"
            | "/objects"
            | "/sql"
            | "/task"
            | "/notifications/test" => ("POST", &[Method::POST]),
            path if proxy::PATHS.contains(&path) => ("POST", &[Method::POST]),
            path if path == "/whoami" || Topic::from_path(path, &query).is_some() => ("GET", &[Method::GET]),
            path if path.starts_with(MEMBERS_PREFIX) => ("DELETE", &[Method::DELETE]),
            path if path == "/virtual-ip" || public::PATHS.contains(&path) => ("GET, HEAD", &[]),
            _ => return error_reply(StatusCode::NOT_FOUND, "no such path: see /cluster, /patroni, /history, /config, /metrics"),
        };
        if !private.contains(&head.method) {
            return not_allowed(methods);
        }
        self.handle_private(&head, path, &query, body, peer).await
    }

    /// Applies a change. The caller is already authorized.
    async fn apply_change(&self, method: &Method, path: &str, body: &[u8], query: &Query, actor: &str) -> Reply {
        let dry_run = query::flag(query, "dry_run");
        if let Some(name) = path.strip_prefix(MEMBERS_PREFIX) {
            return match actions::removal_action(name, self.backend.as_ref(), query::flag(query, "force"), dry_run) {
                Ok(action) => self.run(action, actor).await,
                Err(error) => action_error_reply(&error),
            };
        }
        if path == "/log-level" {
            return self.set_log_level(body);
        }
        let body = match json_object(body) {
            Ok(body) => body,
            Err(reply) => return *reply,
        };
        if path == "/config" {
            return self.configure(body, method == Method::PATCH, dry_run, actor).await;
        }
        if path == "/switchover" {
            return reply_with_member_names(&self.names(), self.switch_over(body, query, actor).await);
        }
        match actions::parse_action(path, body, self.backend.as_ref(), query) {
            Ok(Some(action)) => self.run(action, actor).await,
            Ok(None) => error_reply(StatusCode::NOT_FOUND, "no such action"),
            Err(error) => action_error_reply(&error),
        }
    }

    async fn switch_over(&self, mut body: Value, query: &Query, actor: &str) -> Result<Value, ActError> {
        let options = actions::take_switchover_options(&mut body, query)?;
        match actions::switchover_action(body, self.backend.as_ref(), query)? {
            action @ Action::Switchover { dry_run: true, .. } if query::flag(query, "proxies") => {
                self.dry_run_with_proxies(action, options).await
            }
            action => self.backend.run_for(actor, action, options).await,
        }
    }

    /// Changes the cluster settings. As in Patroni, a body of only `{"pause": true}` pauses automatic failover instead.
    async fn configure(&self, body: Value, merge: bool, dry_run: bool, actor: &str) -> Reply {
        if let (true, Some(1), Some(Value::Bool(_) | Value::Null)) =
            (merge, body.as_object().map(serde_json::Map::len), body.get("pause"))
        {
            return match dry_run {
                true => action_error_reply(&actions::dry_run_unsupported("pause")),
                false => self.run(Action::Pause(body["pause"] == true), actor).await,
            };
        }
        // The engine is unknown until a cluster exists. Any default will do then, because a later check rejects the change.
        let engine = self.backend.cluster().engine.unwrap_or(EngineKind::Postgres);
        let settings = match config::apply(body, &self.backend.settings(), engine, merge) {
            Ok(settings) => settings,
            Err(error) => return action_error_reply(&error),
        };
        match self.backend.check_settings(&settings).await {
            Ok(()) if dry_run => json_reply(StatusCode::OK, &json!({ "dry_run": true, "settings": config::to_json(&settings) })),
            Ok(()) => self.run(Action::SetSettings(settings), actor).await,
            Err(error) => reply_with_member_names(&self.names(), Err(error)),
        }
    }

    fn set_log_level(&self, body: &[u8]) -> Reply {
        match self.backend.set_log_level(String::from_utf8_lossy(body).trim()) {
            Ok(()) => json_reply(StatusCode::OK, &json!({})),
            Err(reason) => error_reply(StatusCode::UNPROCESSABLE_ENTITY, &reason),
        }
    }

    async fn run(&self, action: Action, actor: &str) -> Reply {
        // The names are read first, because the action may remove a member.
        reply_with_member_names(&self.names(), self.backend.run_for(actor, action, Options::default()).await)
    }

    fn names(&self) -> MemberNames {
        MemberNames::from(&self.backend.glance())
    }
}

/// The reply to an action, with the member IDs in its messages replaced by member names.
fn reply_with_member_names(names: &MemberNames, mut result: Result<Value, ActError>) -> Reply {
    use ActError::{Conflict, Invalid, NotReady, Unavailable, Unknown};
    match &mut result {
        Ok(reply) => {
            let fields = reply.as_object_mut().into_iter().flatten();
            let messages = fields.filter(|(key, _)| matches!(key.as_str(), "result" | "message" | "status" | "failed"));
            messages.for_each(|(_, value)| apply_names(names, value));
        }
        Err(Conflict(text) | NotReady(text) | Invalid(text) | Unavailable(text) | Unknown(text)) => names.apply_to([text]),
    }
    result_reply(result)
}

fn apply_names(names: &MemberNames, value: &mut Value) {
    match value {
        Value::String(text) => names.apply_to([text]),
        Value::Array(items) => items.iter_mut().for_each(|item| apply_names(names, item)),
        _ => {}
    }
}

fn result_reply(result: Result<Value, ActError>) -> Reply {
    result.map_or_else(|error| action_error_reply(&error), |value| json_reply(StatusCode::OK, &value))
}

fn action_error_reply(error: &ActError) -> Reply {
    let status = match error {
        ActError::Conflict(_) => StatusCode::CONFLICT,
        ActError::NotReady(reason) => {
            let reply = ErrorReply { error: reason.clone(), code: Reason::NotReady.code().to_owned(), retry: true };
            return json_reply(StatusCode::CONFLICT, &reply);
        }
        ActError::Invalid(_) => StatusCode::UNPROCESSABLE_ENTITY,
        ActError::Unavailable(_) => StatusCode::SERVICE_UNAVAILABLE,
        ActError::Unknown(_) => StatusCode::GATEWAY_TIMEOUT,
    };
    error_reply(status, &error.to_string())
}
