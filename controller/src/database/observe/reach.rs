//! Calls the agents of one database.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use futures_util::future::{join, join_all};
use k8s_openapi::api::core::v1::{ConfigMap, Pod, Secret};
use kube::ResourceExt as _;
use regent_client::{Method, Reply, Request, StatusCode};
use regent_core::backup::BackupStatus;
use regent_journal::Reported;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::text;
use crate::cluster::agents::{self, AgentError};
use crate::cluster::members::View;
use crate::cluster::trust::Trust;
use crate::database::restore;

/// The agents of one cluster, and what opens them.
pub struct Reach {
    /// By pod.
    addresses: BTreeMap<String, IpAddr>,
    port: u16,
    trust: Trust,
    tokens: Vec<String>,
}

impl Reach {
    /// `record` and `secret` are the cluster's ConfigMap and Secret.
    pub(crate) fn new(pods: &[Pod], port: u16, record: Option<&ConfigMap>, secret: Option<&Secret>) -> Self {
        let tokens = secret.and_then(|secret| text(secret, "token")).map(|all| lines(&all)).unwrap_or_default();
        Self { addresses: pods.iter().filter_map(address).collect(), port, trust: Trust::of(record), tokens }
    }

    pub(super) fn nobody(port: u16) -> Self {
        Self { addresses: BTreeMap::new(), port, trust: Trust::by(Some("")), tokens: Vec::new() }
    }

    /// All agents are asked together: one that is silent costs no more than its own deadline.
    pub(super) async fn view(&self) -> Option<View> {
        let answers = self.addresses.iter().map(|(pod, address)| async move {
            match agents::detailed_view(*address, self.port, &self.trust, &self.tokens).await {
                Ok(view) => Some((pod.clone(), view)),
                Err(error) => {
                    tracing::debug!(%error, pod, "an agent does not answer");
                    None
                }
            }
        });
        View::of_all(join_all(answers).await.into_iter().flatten().collect())
    }

    pub(super) async fn backups(&self, pod: &str) -> Option<BackupStatus> {
        let told = self.read(*self.addresses.get(pod)?, "/backups").await;
        told.inspect_err(|error| tracing::debug!(%error, pod, "an agent does not report its backup status")).ok()
    }

    /// What each agent that answers says of restores.
    pub(super) async fn restores(&self) -> BTreeMap<String, restore::Told> {
        let answers = self.addresses.iter().map(|(pod, address)| async move {
            let (status, backups) = join(self.read(*address, "/restore"), self.read::<BackupStatus>(*address, "/backups")).await;
            let status = match status {
                Err(AgentError::Refused { status: StatusCode::NOT_FOUND, .. }) => Some(restore::Told::never()),
                told => told.ok(),
            };
            let answers = status.is_some() || backups.is_ok();
            let told = restore::Told { status, kept: backups.is_ok_and(|backups| backups.kept) };
            answers.then(|| (pod.clone(), told))
        });
        join_all(answers).await.into_iter().flatten().collect()
    }

    /// Asks the agent of `pod` for a change, by the cluster's own token.
    ///
    /// # Errors
    /// When it refuses, or does not answer.
    pub async fn ask(&self, pod: &str, path: &str, body: &Value) -> Result<Value, AgentError> {
        agents::change(self.address(pod)?, self.port, &self.trust, path, body, self.tokens.iter().cloned()).await
    }

    /// Sends `request` with the cluster's token, and returns the reply whatever its status is.
    pub(crate) async fn send(&self, pod: &str, request: Request<'_>, limit: Duration) -> Result<Reply, AgentError> {
        agents::with_token((self.address(pod)?, self.port), &self.trust, request, self.tokens.iter().cloned(), limit).await
    }

    /// Adds an entry to every member's journal, because the change may remove a member. Returns whether any took it.
    pub(crate) async fn record(&self, entry: &Reported) -> bool {
        let body = json!(entry);
        let request = Request { method: Method::POST, body: Some(&body), ..Request::get("/journal") };
        let replies = join_all(self.addresses.keys().map(|pod| self.send(pod, request.clone(), agents::CALL_TIMEOUT))).await;
        replies.iter().flatten().any(|reply| reply.status.is_success())
    }

    async fn read<T: DeserializeOwned>(&self, address: IpAddr, path: &str) -> Result<T, AgentError> {
        agents::read(address, self.port, &self.trust, path, &self.tokens).await
    }

    fn address(&self, pod: &str) -> Result<IpAddr, AgentError> {
        let gone = || AgentError::Broken { address: pod.to_owned(), why: "its pod has no address".to_owned() };
        self.addresses.get(pod).copied().ok_or_else(gone)
    }
}

fn address(pod: &Pod) -> Option<(String, IpAddr)> {
    Some((pod.name_any(), pod.status.as_ref()?.pod_ip.as_ref()?.parse().ok()?))
}

/// While a token is changed, there are two.
fn lines(text: &str) -> Vec<String> {
    text.lines().map(str::trim).filter(|line| !line.is_empty()).map(str::to_owned).collect()
}
