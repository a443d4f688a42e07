//! Reads the observed state of the disposal deadline.

use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::ListParams;
use regent_client::Request;
use serde_json::Value;

use super::{AgentClient, Observer};
use crate::client::ApiError;
use crate::cluster::agents::CALL_TIMEOUT;
use crate::database::backup::disposal::{Disposers, LABEL, deadline};
use crate::database::template::MANAGER;
use crate::{inject, names};

impl Observer<'_> {
    pub(super) async fn disposers(&self, primary: Option<&Pod>, agents: &AgentClient) -> Result<Disposers, ApiError> {
        let (name, has_deadline) = (self.database.name_any(), deadline(self.database).is_some());
        let params = ListParams::default().labels(&format!("{}={MANAGER},{LABEL}={name}", names::MANAGED_BY));
        let jobs = match self.list::<CronJob>(&params).await {
            // The role of an earlier chart lacks this permission, and cannot have created a CronJob.
            Err(error) if error.code() == Some(403) => Vec::new(),
            jobs => jobs?,
        };
        // A terminating pod may be that of a deleted Database of this name.
        let primary = primary.filter(|pod| pod.metadata.deletion_timestamp.is_none() && (has_deadline || !jobs.is_empty()));
        let Some(primary) = primary else { return Ok(Disposers { jobs, ..Disposers::default() }) };
        let cluster_id = cluster_id(agents, &primary.name_any()).await;
        let desired = cluster_id.as_ref().and_then(|id| inject::disposer(primary, &name, id));
        Ok(Disposers { jobs, cluster_id, desired, ..Disposers::default() })
    }
}

async fn cluster_id(agents: &AgentClient, pod: &str) -> Option<String> {
    let reply = agents.send(pod, Request::get("/cluster"), CALL_TIMEOUT).await.ok()?;
    let view: Value = serde_json::from_slice(&reply.body).ok()?;
    view["cluster_id"].as_str().filter(|id| !id.is_empty()).map(str::to_owned)
}
