//! Requests that need no credentials. Replies are redacted for anonymous callers ([`Audience`]).

use std::time::Duration;

use hyper::StatusCode;
use hyper::body::Bytes;
use hyper::header::{AUTHORIZATION, HeaderValue};
use hyper::http::request::Parts;
use prometheus::TextEncoder;
use regent_access::Role;
use regent_core::member_names::MemberNames;
use regent_core::status_keys::with_standard_keys;
use serde::Serialize;
use tokio::time::timeout;

use super::Handler;
use crate::audience::Audience;
use crate::auth::Peer;
use crate::body::{Reply, error_reply, reply};
use crate::health::Check;
use crate::query::Query;
use crate::{audit, config, patroni};

pub(super) const PATHS: [&str; 8] = ["/patroni", "/cluster", "/history", "/config", "/metrics", "/backups", "/restore", "/site"];

const NO_BACKUPS: &str = "this member takes no backups: `backup.store` is not set, or `regent archive` is not running on it";
/// The time limit for authentication, after which the caller counts as anonymous. This keeps the status readable while the disk
/// with the token files hangs.
const TOKEN_TIMEOUT: Duration = Duration::from_millis(500);

impl Handler {
    /// Answers a health check. It ignores credentials, because a health check must not wait for the token files to be read.
    pub(super) fn health_check(&self, check: Check, query: &Query, with_body: bool) -> Reply {
        let (member, cluster) = (self.backend.member(), self.backend.glance());
        let status = match check.passes(&member, &cluster, self.backend.alive(), query) {
            Ok(true) => StatusCode::OK,
            Ok(false) => StatusCode::SERVICE_UNAVAILABLE,
            Err(error) => return error_reply(StatusCode::BAD_REQUEST, &error.to_string()),
        };
        if !with_body {
            return reply(status, "application/json", Bytes::new());
        }
        let mut reply = json(Audience::Anonymous, "/patroni", &patroni::member_json(&member, &cluster, &self.backend.server()));
        *reply.status_mut() = status;
        reply
    }

    /// Answers a read of one of [`PATHS`]. A caller with wrong credentials counts as anonymous, so that a monitoring system with
    /// a stale token still gets the status. The reply would confirm a guessed token, so a wrong one is audited.
    pub(super) async fn handle_public(&self, head: &Parts, path: &str, query: &Query, peer: Peer) -> Reply {
        match timeout(TOKEN_TIMEOUT, self.auth.authenticate(peer.clone(), &head.headers)).await {
            Ok(Ok(caller)) if caller.role >= Role::View => return self.read_status(path, Audience::Authenticated).await,
            Ok(Err((StatusCode::UNAUTHORIZED, reason))) if head.headers.contains_key(AUTHORIZATION) => {
                let refusal = error_reply(StatusCode::UNAUTHORIZED, &reason);
                self.record(audit::complete_entry(audit::begin_entry(head, query, &peer), path, &refusal).await);
            }
            _ => {}
        }
        let mut reply = self.read_status(path, Audience::Anonymous).await;
        reply.headers_mut().insert("regent-details", HeaderValue::from_static("withheld"));
        reply
    }

    async fn read_status(&self, path: &str, audience: Audience) -> Reply {
        let backend = &self.backend;
        let mut cluster = match path {
            "/cluster" => backend.told_cluster().await,
            "/history" | "/patroni" => backend.cluster(),
            _ => backend.glance(),
        };
        let names = MemberNames::from(&cluster);
        names.apply_to_cluster(&mut cluster);
        match path {
            "/patroni" => {
                let mut member = backend.member();
                names.apply_to_member(&mut member);
                json(audience, path, &patroni::member_json(&member, &cluster, &backend.server()))
            }
            "/cluster" => json(audience, path, &patroni::cluster_with_history(cluster)),
            "/history" => json(audience, path, &cluster.history),
            "/site" => json(audience, path, &backend.site()),
            "/config" => json(audience, path, &config::to_json(&backend.settings())),
            "/backups" => match backend.backups_with_comparison().await {
                Some(status) => json(audience, path, &status),
                None => error_reply(StatusCode::NOT_FOUND, NO_BACKUPS),
            },
            "/restore" => match backend.restore().await {
                Ok(Some(mut status)) => {
                    names.apply_to([&mut status.doing, &mut status.said, &mut status.error]);
                    json(audience, path, &status)
                }
                Ok(None) => error_reply(StatusCode::NOT_FOUND, "no restore was requested on this member"),
                Err(error) => {
                    error_reply(super::action_error_reply(&error).status(), &audience.filter_message(&error.to_string()))
                }
            },
            _ => {
                self.metrics.backup.observe_with_comparison(backend.backups_with_comparison().await.as_ref());
                self.metrics.observe(&backend.member(), &cluster);
                let text = TextEncoder::new().encode_to_string(&audience.filter_metrics(self.metrics.gather()));
                encoded_reply(audience, prometheus::TEXT_FORMAT, text)
            }
        }
    }
}

fn json(audience: Audience, path: &str, value: &impl Serialize) -> Reply {
    // `with_standard_keys` repeats some fields under a newer name. Redact first, so that both copies have the same value.
    let body = audience.json(path, value).map(|body| with_standard_keys(path, &String::from_utf8_lossy(&body)));
    encoded_reply(audience, "application/json", body)
}

fn encoded_reply(audience: Audience, media: &'static str, body: Result<impl Into<Bytes>, impl ToString>) -> Reply {
    match body {
        Ok(body) => reply(StatusCode::OK, media, body),
        Err(error) => error_reply(StatusCode::INTERNAL_SERVER_ERROR, &audience.filter_message(&error.to_string())),
    }
}
