//! Calls the agents of one database.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::OnceLock;
use std::time::{Duration, Instant};

use futures_util::future::{join, join_all};
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kube::ResourceExt as _;
use regent_client::{Method, Reply, Request, StatusCode};
use regent_core::backup::{BackupStatus, RestoreAction};
use regent_core::switchover::DRAIN_TIMEOUT_MAX;
use regent_core::{Reason, requests};
use regent_journal::Reported;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::secret_value;
use crate::cluster::agents::{self, AgentError};
use crate::cluster::members::View;
use crate::cluster::trust::Trust;
use crate::database::restore;

/// The Database's other steps wait meanwhile.
const PLANNING_TIMEOUT: Duration = Duration::from_secs(45);

/// The addresses of one cluster's agents, and the credentials for them.
pub struct AgentClient {
    /// Keyed by pod name.
    addresses: BTreeMap<String, IpAddr>,
    port: u16,
    tls_trust: Trust,
    tokens: Vec<String>,
    /// The pods that did not answer [`Self::cluster_view`] in time. More reads from them would delay the conditions by seconds.
    silent: OnceLock<BTreeSet<String>>,
}

impl AgentClient {
    /// `config_map` and `secret` are the cluster's, with its CA certificate and API tokens.
    pub(crate) fn new(pods: &[Pod], port: u16, config_map: Option<&ConfigMap>, secret: Option<&Secret>) -> Self {
        let tokens = secret.and_then(|secret| secret_value(secret, "token")).map(|all| parse_tokens(&all)).unwrap_or_default();
        let addresses = pods.iter().filter_map(pod_address).collect();
        Self { addresses, tls_trust: Trust::of(config_map), tokens, ..Self::empty(port) }
    }

    pub(super) fn empty(port: u16) -> Self {
        Self {
            addresses: BTreeMap::new(),
            port,
            tls_trust: Trust::from_pem(Some("")),
            tokens: Vec::new(),
            silent: OnceLock::new(),
        }
    }

    pub(in crate::database) fn have_polled(
        &self,
        poller: &crate::cluster::poller::Poller,
        database: (String, String),
        has_backups: bool,
    ) {
        poller.follow(database, self.addresses.clone(), self.port, self.tls_trust.clone(), has_backups);
    }

    /// Fetches and merges the cluster views of all agents. The requests are concurrent, so unreachable agents cost one timeout.
    pub(super) async fn cluster_view(&self) -> Option<View> {
        let replies = self.addresses.iter().map(|(pod, address)| async move {
            let view = agents::detailed_view(*address, self.port, &self.tls_trust, &self.tokens).await;
            (pod.clone(), view.inspect_err(|error| tracing::debug!(%error, pod, "an agent does not answer")))
        });
        let replies = join_all(replies).await;
        let timeouts = replies.iter().filter(|(_, view)| matches!(view, Err(AgentError::Timeout(_))));
        self.silent.get_or_init(|| timeouts.map(|(pod, _)| pod.clone()).collect());
        View::merge(replies.into_iter().filter_map(|(pod, view)| Some((pod, view.ok()?))).collect())
    }

    pub(super) async fn backup_status(&self, pod: &str) -> Option<BackupStatus> {
        let reply = self.read(self.address_for_reads(pod).ok()?, "/backups").await;
        reply.inspect_err(|error| tracing::debug!(%error, pod, "an agent does not report its backup status")).ok()
    }

    /// The restore status of each reachable agent, by pod.
    pub(super) async fn restore_reports(&self) -> BTreeMap<String, restore::RestoreReport> {
        let replies = self.addresses.iter().map(|(pod, address)| async move {
            let (status, backups) = join(self.read(*address, "/restore"), self.read::<BackupStatus>(*address, "/backups")).await;
            let status = match status {
                Err(AgentError::Refused { status: StatusCode::NOT_FOUND, .. }) => Some(restore::RestoreReport::never_requested()),
                report => report.ok(),
            };
            let is_reachable = status.is_some() || backups.is_ok();
            let report = restore::RestoreReport { status, kept: backups.is_ok_and(|backups| backups.kept) };
            is_reachable.then(|| (pod.clone(), report))
        });
        join_all(replies).await.into_iter().flatten().collect()
    }

    /// Sends `POST path` to the agent of `pod`, with the cluster's token.
    pub async fn post(&self, pod: &str, path: &str, body: &Value) -> Result<Value, AgentError> {
        agents::post(self.address(pod)?, self.port, &self.tls_trust, path, body, self.tokens.iter().cloned()).await
    }

    /// Unlike [`Self::send`], it treats a reply that is no success as an error.
    pub(crate) async fn get(&self, pod: &str, path: &str) -> Result<Value, AgentError> {
        let agent = (self.address_for_reads(pod)?, self.port);
        agents::send_json(agent, &self.tls_trust, Request::get(path), self.tokens.iter().cloned(), agents::CALL_TIMEOUT).await
    }

    /// Requests a switchover. The agent answers [`AgentError::NotReady`] while it prepares, and may drain before it accepts.
    pub(crate) async fn switch_over(&self, pod: &str, body: &Value) -> Result<(), AgentError> {
        let request = Request { method: Method::POST, path: "/switchover?progress", token: None, body: Some(body) };
        let (agent, limit) = ((self.address(pod)?, self.port), agents::CHANGE_TIMEOUT + 2 * DRAIN_TIMEOUT_MAX);
        agents::send_json(agent, &self.tls_trust, request, self.tokens.iter().cloned(), limit).await.map(drop)
    }

    /// Sends a request to `/restore`, and repeats it while the member plans. That takes longer as the repository grows.
    pub(crate) async fn restore(&self, pod: &str, target: RestoreAction) -> Result<Value, AgentError> {
        let (body, started) = (json!(requests::Restore::from(target)), Instant::now());
        loop {
            match self.post(pod, "/restore", &body).await {
                Err(error) if error.has(Reason::Preparing) && started.elapsed() < PLANNING_TIMEOUT => {}
                reply => return reply,
            }
        }
    }

    /// Sends `request` with the cluster's token, and returns the reply whatever its status is.
    pub(crate) async fn send(&self, pod: &str, request: Request<'_>, timeout: Duration) -> Result<Reply, AgentError> {
        let address = if request.method == Method::GET { self.address_for_reads(pod) } else { self.address(pod) }?;
        agents::send_with_tokens((address, self.port), &self.tls_trust, request, self.tokens.iter().cloned(), timeout).await
    }

    /// Sends an audit entry to every member, because the audited change may remove one. Returns whether any member stored it.
    pub(crate) async fn record_audit_entry(&self, entry: &Reported) -> bool {
        let body = json!(entry);
        let request = Request { method: Method::POST, body: Some(&body), ..Request::get("/journal") };
        let replies = join_all(self.addresses.keys().map(|pod| self.send(pod, request.clone(), agents::CALL_TIMEOUT))).await;
        replies.iter().flatten().any(|reply| reply.status.is_success())
    }

    async fn read<T: DeserializeOwned>(&self, address: IpAddr, path: &str) -> Result<T, AgentError> {
        agents::read(address, self.port, &self.tls_trust, path, &self.tokens).await
    }

    fn address_for_reads(&self, pod: &str) -> Result<IpAddr, AgentError> {
        let is_silent = self.silent.get().is_some_and(|silent| silent.contains(pod));
        if is_silent { Err(AgentError::Timeout(pod.to_owned())) } else { self.address(pod) }
    }

    fn address(&self, pod: &str) -> Result<IpAddr, AgentError> {
        let no_address = || AgentError::Broken { address: pod.to_owned(), why: "its pod has no address".to_owned() };
        self.addresses.get(pod).copied().ok_or_else(no_address)
    }
}

fn pod_address(pod: &Pod) -> Option<(String, IpAddr)> {
    Some((pod.name_any(), pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()?))
}

/// One token per line. There are two during a rotation.
fn parse_tokens(text: &str) -> Vec<String> {
    text.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect()
}
