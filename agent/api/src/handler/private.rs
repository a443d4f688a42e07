//! Requests that need credentials. Every change and every refusal goes to the journal.

use hyper::body::{Body, Bytes};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use regent_access::Identity;
use regent_journal::Request;
use serde_json::{Value, json};

use super::{Handler, result_reply};
use crate::auth::{Denied, Peer, role_for_change};
use crate::body::{Reply, error_reply, read};
use crate::diagnostics::{Diagnostics, Topic};
use crate::query::{Query, flag};
use crate::{ActError, act, audit};

impl Handler {
    pub(super) async fn private<B>(&self, head: &Parts, path: &str, query: &Query, body: B, peer: Peer) -> Reply
    where
        B: Body<Data = Bytes>,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let (mut record, exposed) = (audit::begin(head, query, &peer), peer.exposed);
        let caller = self.guard.check(peer, &head.headers).await;
        if let (Ok(caller), &Method::GET) = (&caller, &head.method) {
            return result_reply(self.read_private(caller, path, query).await);
        }
        record.actor = caller.as_ref().ok().map(|caller| caller.name.clone());
        let reply = match caller.and_then(|caller| authorize(caller, path, query, exposed)) {
            Err((status, why)) => error_reply(status, &why),
            Ok(caller) => match read(body).await {
                Err(reply) => *reply,
                Ok(body) => {
                    audit::add_parameters(&mut record, path, &body);
                    // If the caller hangs up or the agent dies, this entry is all that remains.
                    self.record(record.clone());
                    match path {
                        "/notifications/test" => result_reply(self.test_notifications(&caller, path, query).await),
                        _ => self.change(&head.method, path, &body, query).await,
                    }
                }
            },
        };
        self.record(audit::end(record, path, &reply).await);
        reply
    }

    async fn read_private(&self, caller: &Identity, path: &str, query: &Query) -> Result<Value, ActError> {
        match Topic::of(path, query).transpose()? {
            Some(topic) => self.diagnostics()?.read(topic).await,
            None => Ok(json!(caller)),
        }
    }

    async fn test_notifications(&self, caller: &Identity, path: &str, query: &Query) -> Result<Value, ActError> {
        if flag(query, "dry_run") {
            return Err(act::no_dry_run(path));
        }
        self.diagnostics()?.test_notifications(&caller.name).await
    }

    fn diagnostics(&self) -> Result<&dyn Diagnostics, ActError> {
        self.diagnostics.as_deref().ok_or_else(|| ActError::Unavailable("this agent has not joined a cluster yet".to_owned()))
    }

    fn record(&self, request: Request) {
        if let Some(diagnostics) = &self.diagnostics {
            diagnostics.record(request);
        }
    }
}

fn authorize(caller: Identity, path: &str, query: &Query, exposed: bool) -> Result<Identity, Denied> {
    let needed = role_for_change(path, flag(query, "take_over"));
    if caller.role < needed {
        return Err((
            StatusCode::FORBIDDEN,
            format!("{} has the role {}, and this request needs {needed}", caller.name, caller.role),
        ));
    }
    if path == "/passwords" && exposed {
        return Err((StatusCode::FORBIDDEN, "passwords are accepted only over TLS: use https://".to_owned()));
    }
    Ok(caller)
}
