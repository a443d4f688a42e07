//! The gateway from the web console to the agents of a `Database`.
//!
//! Kubernetes users have no agent tokens. The gateway asks the API server who the caller is and what the caller may do with the
//! `Database`. Then it calls the agent with the cluster's token, and names the caller for the audit log.
//!
//! It is a separate process, so that the REST service needs no permissions and browsers cannot slow the reconciler.

mod access;
mod cache;
mod cluster;

use std::sync::Arc;
use std::time::Duration;

use cache::Cache;
use cluster::Cluster;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use hyper::{Request, StatusCode};
use kube::Client;
use regent_access::Identity;
use regent_journal::cluster::Query;
use ring::digest::{SHA256, digest};
use serde_json::json;
use tokio::sync::Semaphore;

use crate::database::audit::now_ms;
use crate::http::{Reply, Service, reply};
use crate::rest::problem::Problem;
use crate::rest::upstream::Upstream;
use crate::rest::{bearer_header, json_reply, read_json, route};

/// The deadline of a request.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(30);
/// How long a caller's identity is cached. A revoked permission or token keeps working for this long.
const IDENTITY_TTL: Duration = Duration::from_secs(5);
/// How long a cluster's pod list is cached. A new pod can go unnoticed for this long.
const PODS_TTL: Duration = Duration::from_secs(2);
/// Limits concurrent audit and report queries, because each holds all members' journals in memory to merge them.
const MAX_JOURNAL_READERS: usize = 2;

/// Answers `/api/clusters` and `/api/namespaces`.
pub struct Gateway {
    client: Client,
    anonymous_client: Client,
    watched_namespaces: Vec<String>,
    identities: Cache<Identity>,
    clusters: Cache<Arc<Cluster>>,
    journal_readers: Semaphore,
}

impl Service for Gateway {
    fn handle_request(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply> {
        Box::pin(async move { self.route(request).await.unwrap_or_else(Problem::reply) })
    }

    fn timeout(&self) -> Duration {
        TIMEOUT
    }
}

impl Gateway {
    /// `anonymous` must have no credentials of its own, because the gateway uses it to call the API server with each user's
    /// token. An empty `watched` means all namespaces.
    #[must_use]
    pub fn new(client: Client, anonymous: Client, watched: Vec<String>) -> Self {
        let (identities, clusters) = (Cache::new(IDENTITY_TTL), Cache::new(PODS_TTL));
        Self {
            client,
            anonymous_client: anonymous,
            watched_namespaces: watched,
            identities,
            clusters,
            journal_readers: Semaphore::new(MAX_JOURNAL_READERS),
        }
    }

    async fn route(&self, request: Request<Incoming>) -> Result<Reply, Problem> {
        let (head, body) = request.into_parts();
        let (body, token) = (read_json(body).await?.into(), bearer_header(&head.headers)?);
        let (path, query) = (head.uri.path().splitn(8, '/').skip(1).collect::<Vec<_>>(), head.uri.query().unwrap_or_default());
        let value = match path[..] {
            ["api", "namespaces"] => {
                access::allowed_namespaces(&self.caller_client(&token), &self.client, &self.watched_namespaces).await?
            }
            ["api", "namespaces", namespace] => json!(self.identify(&token, &route::parse_namespace(namespace)?, "").await?),
            ["api", "clusters", namespace, name, ref rest @ ..] => {
                let (namespace, name) = (&route::parse_namespace(namespace)?, &route::parse_name(name)?);
                let caller = self.identify(&token, namespace, name).await?;
                let cluster =
                    self.clusters.get(format!("{namespace}/{name}"), Box::pin(Cluster::find(&self.client, namespace, name)));
                match *rest {
                    ["session"] | ["members", _, "whoami"] => json!(caller),
                    ["members"] => cluster.await?.members(),
                    [page @ ("audit" | "report")] => return self.read_journals(&*cluster.await?, page, query).await,
                    ["members", pod, path] => {
                        return cluster.await?.forward(&caller, pod, &head, &format!("/{path}"), &body).await;
                    }
                    _ => return Err(Problem::not_found()),
                }
            }
            _ => return Err(Problem::not_found()),
        };
        Ok(json_reply(StatusCode::OK, &value))
    }

    fn caller_client(&self, token: &HeaderValue) -> Upstream {
        Upstream::new(self.anonymous_client.clone(), token.clone())
    }

    async fn identify(&self, token: &HeaderValue, namespace: &str, name: &str) -> Result<Identity, Problem> {
        let key = format!("{namespace}/{name}/{}", hex::encode(digest(&SHA256, token.as_bytes())));
        self.identities.get(key, Box::pin(access::identify(&self.caller_client(token), namespace, name))).await
    }

    async fn read_journals(&self, cluster: &Cluster, page: &str, query: &str) -> Result<Reply, Problem> {
        let query = Query::parse(page, query).map_err(|error| Problem::new(StatusCode::BAD_REQUEST, &error, "correct it"))?;
        let (_permit, at_ms) = (self.journal_readers.acquire().await, now_ms());
        let journals = cluster.journals(query.period.start).await?;
        let (media_type, body) = query.answer(journals, at_ms);
        Ok(reply(StatusCode::OK, media_type, body))
    }
}
