//! Finds the members of a `Database`, and calls them for a user.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::{join_all, try_join4};
use hyper::http::request::Parts;
use hyper::{Method, StatusCode};
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kube::api::{Api, ListParams};
use kube::{Client, ResourceExt as _};
use regent_access::{CLIENT_ADDRESS, Identity, ON_BEHALF_OF};
use regent_client::Request;
use regent_journal::cluster::{Journals, read_pages};
use regent_journal::{Page, Reported};
use serde_json::{Value, json};

use super::access;
use crate::client::call;
use crate::cluster::agents::{AgentError, CHANGE_TIMEOUT, with_serving};
use crate::database::audit::now_ms;
use crate::database::observe::AgentClient;
use crate::database::template::MANAGER;
use crate::http::{Reply, reply};
use crate::names::{self, ClusterName};
use crate::rest::problem::Problem;
use crate::rest::route;

/// Covers the 1.5 s that an agent may wait for the Raft leader's view.
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const CHECK_PODS_HINT: &str = "check the database's status and its pods";

pub(super) struct Cluster {
    namespace: String,
    name: ClusterName,
    /// The pods that should exist, so that a missing one shows as unreachable.
    pods: Vec<String>,
    agents: AgentClient,
}

impl Cluster {
    pub(super) async fn find(client: &Client, namespace: &str, name: &str) -> Result<Arc<Self>, Problem> {
        let name = ClusterName::parse(name).map_err(|_| Problem::not_found())?;
        let (shared, members) = (name.shared(), ListParams::default().labels(&format!("{}={name}", names::CLUSTER)));
        let (set, found, config_map, secret) = call(
            format!("find the members of {namespace}/{name}"),
            try_join4(
                Box::pin(Api::<StatefulSet>::namespaced(client.clone(), namespace).get_opt(name.as_str())),
                Api::<Pod>::namespaced(client.clone(), namespace).list(&members),
                Api::<ConfigMap>::namespaced(client.clone(), namespace).get_opt(&shared),
                Api::<Secret>::namespaced(client.clone(), namespace).get_opt(&shared),
            ),
        )
        .await
        .map_err(|error| Problem::new(StatusCode::BAD_GATEWAY, &error.to_string(), "check the API server and watchNamespaces"))?;
        // Permissions on Database objects must not give access to a cluster with a user-managed StatefulSet.
        let set = set.filter(|set| set.labels().get(names::MANAGED_BY).is_some_and(|manager| manager == MANAGER));
        let mut pods: Vec<String> =
            (0..set.and_then(|set| set.spec?.replicas).unwrap_or(0)).map(|n| format!("{name}-{n}")).collect();
        if pods.is_empty() {
            return Err(Problem::new(StatusCode::CONFLICT, &format!("the database {name} has no pods"), CHECK_PODS_HINT));
        }
        let witness = format!("{}-0", names::witness_set_name(name.as_str()));
        pods.extend(found.iter().map(Pod::name_any).find(|pod| *pod == witness));
        let found: Vec<Pod> = found.into_iter().filter(|pod| pods.contains(&pod.name_any())).collect();
        let agents = AgentClient::new(&found, names::API_PORT, config_map.as_ref(), secret.as_ref());
        Ok(Arc::new(Self { namespace: namespace.to_owned(), name, pods, agents }))
    }

    pub(super) fn members(&self) -> Value {
        let suffix = format!("{}.{}.svc:{}", self.name.peers(), self.namespace, names::API_PORT);
        let members: Value =
            self.pods.iter().map(|pod| json!({ "name": pod, "api_address": format!("{pod}.{suffix}") })).collect();
        json!({ "cluster": self.name.as_str(), "members": members })
    }

    /// Forwards a request to the agent of `pod`. Checks the caller's role first, because the agent sees only an admin token.
    pub(super) async fn forward(
        &self,
        caller: &Identity,
        pod: &str,
        head: &Parts,
        path: &str,
        body: &Value,
    ) -> Result<Reply, Problem> {
        let mut query = route::parse_query(head.uri.query().unwrap_or_default());
        let needed = access::required_role(&head.method, path, query.contains_key("take_over")).ok_or_else(Problem::not_found)?;
        if let Err(reason) = caller.require(needed) {
            let address = query.get(CLIENT_ADDRESS).and_then(Value::as_str).unwrap_or_default();
            self.record_refusal(caller, address, format!("{} {path}", head.method), &reason).await;
            return Err(Problem::new(
                StatusCode::FORBIDDEN,
                &reason,
                "regent-edit gives the role operate, and regent-admin gives admin",
            ));
        }
        query.insert(ON_BEHALF_OF.to_owned(), json!(caller.name));
        let pairs = query.iter().map(|(name, value)| (name, value.as_str().unwrap_or_default()));
        let is_status = path == "/cluster";
        let path = format!("{path}?{}", form_urlencoded::Serializer::new(String::new()).extend_pairs(pairs).finish());
        let is_change = head.method != Method::GET;
        let request = Request { method: head.method.clone(), body: is_change.then_some(body), ..Request::get(&path) };
        match self.agents.send(pod, request, if is_change { CHANGE_TIMEOUT } else { READ_TIMEOUT }).await {
            Ok(answer) if is_status && let Ok(view) = answer.json() => {
                Ok(reply(answer.status, "application/json", with_serving(view).to_string()))
            }
            Ok(answer) => Ok(reply(answer.status, "application/json", answer.body)),
            Err(error @ (AgentError::Broken { .. } | AgentError::Timeout(_))) if is_change => {
                Err(Problem::new(StatusCode::GATEWAY_TIMEOUT, &error.to_string(), "check whether the request took effect"))
            }
            Err(error) => Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, &error.to_string(), CHECK_PODS_HINT)),
        }
    }

    async fn record_refusal(&self, caller: &Identity, address: &str, action: String, reason: &str) {
        let request = regent_journal::Request {
            id: hex::encode(rand::random::<[u8; 8]>()),
            actor: Some(caller.name.clone()),
            address: address.to_owned(),
            action,
            parameters: String::new(),
            status: Some(StatusCode::FORBIDDEN.as_u16()),
            error: reason.to_owned(),
        };
        if !self.agents.record_audit_entry(&Reported { at_ms: now_ms(), request }).await {
            tracing::warn!(namespace = self.namespace, database = %self.name, reason, "No member recorded a refused request");
        }
    }

    /// Reads each member's journal, starting at `from_ms`. Fails only if no journal can be read.
    pub(super) async fn journals(&self, from_ms: u64) -> Result<Journals, Problem> {
        let results = join_all(self.pods.iter().map(|pod| read_pages(from_ms, move |path| self.journal_page(pod, path)))).await;
        let mut journals = Journals::default();
        self.pods.iter().zip(results).for_each(|(pod, result)| journals.add(pod, result));
        match journals.missing.first().filter(|_| journals.missing.len() == self.pods.len()) {
            Some(missing) => Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, &missing.error, CHECK_PODS_HINT)),
            None => Ok(journals),
        }
    }

    async fn journal_page(&self, pod: &str, path: String) -> Result<Page, String> {
        let reply = self.agents.send(pod, Request::get(&path), READ_TIMEOUT).await.map_err(|error| error.to_string())?;
        match reply.status {
            StatusCode::OK => reply.json().map_err(|error| format!("invalid journal: {error}")),
            StatusCode::NOT_FOUND => Err(format!("the agent of {pod} has no journal: upgrade it")),
            status => Err(format!("the agent of {pod} answered {status}")),
        }
    }
}
