//! Requests that need credentials. Every change and every refusal goes to the journal.

use hyper::body::{Body, Bytes};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use regent_access::{Identity, Role};
use regent_core::declared;
use regent_journal::{Reported, Request};
use serde_json::{Value, json};
use std::sync::Arc;

use super::{Handler, proxy, result_reply};
use crate::auth::{Denied, Peer};
use crate::body::{Reply, error_reply, read};
use crate::diagnostics::{Diagnostics, Topic};
use crate::operations::{self, Operations};
use crate::query::{Query, flag};
use crate::{ActError, actions, audit};

impl Handler {
    pub(super) async fn handle_private<B>(&self, head: &Parts, path: &str, query: &Query, body: B, peer: Peer) -> Reply
    where
        B: Body<Data = Bytes>,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let mut record = audit::begin_entry(head, query, &peer);
        let caller = self.auth.authenticate(peer.clone(), &head.headers).await;
        if let Ok(caller) = &caller {
            audit::add_caller(&mut record, caller, query);
        }
        let reply = match caller.and_then(|caller| authorize(caller, &head.method, path, query, &peer)) {
            Err((status, reason)) => error_reply(status, &reason),
            Ok(caller) if head.method == Method::GET => return result_reply(self.read_private(&caller, path, query).await),
            Ok(_) => match read(body).await {
                Err(reply) => *reply,
                Ok(body) if path == "/journal" => return result_reply(self.record_external_request(&record, &body)),
                Ok(body) if proxy::PATHS.contains(&path) => {
                    let reply = result_reply(self.handle_proxy(head, path, &body, &peer).await);
                    // Audit only issued certificates. Other proxy requests are frequent, and change nothing.
                    if path != regent_proxyapi::CERTIFICATE || !reply.status().is_success() {
                        return reply;
                    }
                    audit::add_parameters(&mut record, path, &body);
                    reply
                }
                // The controller repeats this report for as long as a rollout lasts, and the operation's record has its steps.
                Ok(body) if path == "/operations" && body.starts_with(br#"{"rollout":"#) => {
                    return self.operate(head, path, query, &body, &record).await;
                }
                Ok(body) if path == declared::PATH => {
                    let reply = self.operate(head, path, query, &body, &record).await;
                    // The controller repeats this request to detect drift, which would fill the journal.
                    if audit::reply_json::<Value>(&reply).await["changed"] == false {
                        return reply;
                    }
                    audit::add_parameters(&mut record, path, &body);
                    reply
                }
                Ok(body) => {
                    audit::add_parameters(&mut record, path, &body);
                    // Record the request before running it, in case the caller disconnects or the agent dies.
                    self.record(record.clone());
                    match actions::check_dry_run(path, query, &body) {
                        Err(error) => result_reply(Err(error)),
                        Ok(()) if path == "/notifications/test" => result_reply(self.test_notifications(&record).await),
                        Ok(()) if operations::PATHS.contains(&path) => self.operate(head, path, query, &body, &record).await,
                        Ok(()) => {
                            self.apply_change(&head.method, path, &body, query, record.actor.as_deref().unwrap_or_default()).await
                        }
                    }
                }
            },
        };
        self.record(audit::complete_entry(record, path, &reply).await);
        reply
    }

    async fn read_private(&self, caller: &Identity, path: &str, query: &Query) -> Result<Value, ActError> {
        match Topic::from_path(path, query).transpose()? {
            Some(topic) => self.diagnostics()?.read(topic).await,
            None if operations::PATHS.contains(&path) => self.operations()?.read(path).await,
            None => Ok(json!(caller)),
        }
    }

    async fn operate(&self, head: &Parts, path: &str, query: &Query, body: &[u8], record: &Request) -> Reply {
        let mut body = match crate::body::json_object(body) {
            Ok(body) => body,
            Err(reply) => return *reply,
        };
        if flag(query, "dry_run") {
            body["dry_run"] = json!(true);
        }
        match self.operations() {
            Err(error) => result_reply(Err(error)),
            Ok(backend) if matches!(path, "/sql" | "/task") => {
                operations::open_tunnel(&backend, head, body).await.unwrap_or_else(|error| result_reply(Err(error)))
            }
            Ok(backend) => result_reply(backend.change(path, body, record.actor.as_deref().unwrap_or_default()).await),
        }
    }

    fn operations(&self) -> Result<Arc<dyn Operations>, ActError> {
        self.diagnostics()?.operations().ok_or_else(not_joined_error)
    }

    async fn test_notifications(&self, record: &Request) -> Result<Value, ActError> {
        self.diagnostics()?.test_notifications(record.actor.as_deref().unwrap_or_default()).await
    }

    fn record_external_request(&self, reporter: &Request, body: &[u8]) -> Result<Value, ActError> {
        let Reported { at_ms, request } = serde_json::from_slice(body).map_err(crate::actions::invalid_body)?;
        self.diagnostics()?.record_request(audit::external_entry(&request, reporter), Some(at_ms));
        Ok(json!({}))
    }

    fn diagnostics(&self) -> Result<&dyn Diagnostics, ActError> {
        self.diagnostics.as_deref().ok_or_else(not_joined_error)
    }

    pub(super) fn record(&self, request: Request) {
        if let Some(diagnostics) = &self.diagnostics {
            diagnostics.record_request(request, None);
        }
    }
}

pub(super) fn not_joined_error() -> ActError {
    ActError::Unavailable("this agent has not joined a cluster yet".to_owned())
}

fn authorize(caller: Identity, method: &Method, path: &str, query: &Query, peer: &Peer) -> Result<Identity, Denied> {
    let needed = match path {
        "/whoami" => return Ok(caller),
        _ if proxy::PATHS.contains(&path) => Role::Proxy,
        _ if method == Method::GET => Role::to_read(path),
        _ => Role::to_change(path, flag(query, "take_over")),
    };
    caller.require(needed).map_err(|reason| (StatusCode::FORBIDDEN, reason))?;
    if needed == Role::Proxy && !peer.tls {
        return Err((StatusCode::FORBIDDEN, "a proxy's requests are accepted only over TLS: use https://".to_owned()));
    }
    if matches!(path, "/configuration" | "/objects" | "/sql" | "/task") && method == Method::POST && peer.is_remote_plaintext {
        return Err((
            StatusCode::FORBIDDEN,
            "this request may carry secrets, and is accepted only over TLS: use https://".to_owned(),
        ));
    }
    if path == "/passwords" && peer.is_remote_plaintext {
        return Err((StatusCode::FORBIDDEN, "passwords are accepted only over TLS: use https://".to_owned()));
    }
    Ok(caller)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn allowed(method: &Method, path: &str, tls: bool) -> Vec<Role> {
        let peer = Peer { tls, ..Peer::default() };
        let is_allowed =
            |role: &Role| authorize(Identity { name: String::new(), role: *role }, method, path, &Query::new(), &peer).is_ok();
        [Role::View, Role::Operate, Role::Admin, Role::Proxy].into_iter().filter(is_allowed).collect()
    }

    #[test]
    fn proxy_endpoints_need_the_proxy_or_admin_role_and_proxy_role_inherits_no_access() {
        for path in proxy::PATHS {
            assert_eq!(allowed(&Method::POST, path, true), [Role::Admin, Role::Proxy]);
            assert!(allowed(&Method::POST, path, false).is_empty());
        }
        assert_eq!(allowed(&Method::GET, "/whoami", true).len(), 4);
        assert_eq!(allowed(&Method::GET, "/journal", true), [Role::View, Role::Operate, Role::Admin]);
        assert_eq!(allowed(&Method::POST, "/switchover", true), [Role::Operate, Role::Admin]);
        assert_eq!(allowed(&Method::POST, "/failover", true), [Role::Admin]);
    }
}
