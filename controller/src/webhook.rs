//! The admission webhook: TLS, automatic certificate renewal, and the handler around [`crate::inject::review`].
//!
//! Every replica serves it. While none does, pods that request injection cannot be created. Other pods are unaffected.

pub mod certificates;
pub mod configuration;
mod live_state;
pub mod renewal;
mod request;
pub mod serving;
pub mod store;
pub mod validity;

use std::sync::Arc;

use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::{Method, Request, StatusCode};
use k8s_openapi::api::core::v1::ObjectReference;
use kube::Client;
use serde_json::{Value, json};

pub use crate::compat::webhook::*;
use crate::database::audit;
use crate::events::{Events, Note};
use crate::http::{Reply, Service, reply};
use crate::inject::review::{Outcome, allow_with_patch, answer, refusal};
use crate::inject::{KNOWN, Options};
use crate::metrics::Metrics;
use live_state::LiveState;

/// Answers the API server's reviews at `/inject`.
pub struct Webhook {
    pub options: Options,
    /// Reads the existing pods and objects.
    pub client: Client,
    /// Records refusals.
    pub events: Events,
    pub metrics: Arc<Metrics>,
}

impl Service for Webhook {
    fn handle_request(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply> {
        Box::pin(self.handle(request))
    }
}

impl Webhook {
    async fn handle(&self, request: Request<Incoming>) -> Reply {
        if request.uri().path() != "/inject" {
            return reply(StatusCode::NOT_FOUND, "text/plain", "only /inject is served here");
        }
        if request.method() != Method::POST {
            return reply(StatusCode::METHOD_NOT_ALLOWED, "text/plain", "only POST");
        }
        let body = match request::read(request).await {
            Ok(review) => review,
            Err((status, message)) => return reply(status, "text/plain", message),
        };
        if body["request"]["kind"]["group"] == "regent.dev" {
            return reply(StatusCode::OK, "application/json", record_author(&body["request"]).to_string());
        }
        match answer(&body, KNOWN, &self.options) {
            Ok(mut answer) => {
                let request = &body["request"];
                let message = match answer.outcome {
                    Outcome::Judged { refusal: None } => LiveState::of(request, &self.client).change_refusal().await,
                    Outcome::Leaves => LiveState::of(request, &self.client).opt_out_refusal().await,
                    _ => None,
                };
                if let Some(message) = message {
                    answer = refusal(request, message);
                }
                self.report(&body["request"], answer.outcome);
                reply(StatusCode::OK, "application/json", answer.review.to_string())
            }
            Err(error) => reply(StatusCode::BAD_REQUEST, "text/plain", error.to_string()),
        }
    }

    fn report(&self, request: &Value, outcome: Outcome) {
        let (namespace, name) = (&request["namespace"], &request["object"]["metadata"]["name"]);
        match outcome {
            Outcome::Injected => {
                tracing::info!(%namespace, pod = %name, "injected");
                self.metrics.injections.with_label_values(&["injected"]).inc();
            }
            Outcome::Judged { refusal: None } | Outcome::Leaves => {}
            Outcome::Judged { refusal: Some(message) } => {
                tracing::warn!(%namespace, set = %name, message, "StatefulSet refused");
            }
            Outcome::Skipped => self.metrics.injections.with_label_values(&["skipped"]).inc(),
            Outcome::Refused { reason, message, owner } => {
                self.metrics.injections.with_label_values(&["refused"]).inc();
                let regarding =
                    owner.and_then(|owner| serde_json::from_value::<ObjectReference>(*owner).ok()).unwrap_or_default();
                let note = Note::warning(reason, "Inject", message);
                if !self.events.should_record(&regarding, &note) {
                    return;
                }
                tracing::warn!(%namespace, pod = %name, reason, message = note.text, "refused");
                if regarding.uid.is_some() {
                    self.events.record(regarding, note);
                }
            }
        }
    }
}

/// Records who changed a Database or Backup in its annotation. Deletions are logged instead, because the object disappears.
fn record_author(request: &Value) -> Value {
    if request["operation"] != "DELETE" {
        return allow_with_patch(request, &audit::annotation_patch(request, audit::now_ms()));
    }
    let [user, kind, namespace, name] = ["/userInfo/username", "/kind/kind", "/namespace", "/oldObject/metadata/name"]
        .map(|pointer| request.pointer(pointer).and_then(Value::as_str));
    tracing::info!(user, kind, namespace, name, dry_run = request["dryRun"] == true, "Deletion requested");
    allow_with_patch(request, &json!([]))
}
