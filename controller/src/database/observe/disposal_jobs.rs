//! Reads the state of the CronJobs that delete backups older than `backup.disposeAfter`.

use k8s_openapi::api::batch::v1::CronJob;
use k8s_openapi::api::core::v1::Pod;
use kube::ResourceExt as _;
use kube::api::ListParams;
use regent_client::Request;
use serde_json::Value;

use super::{AgentClient, Observer};
use crate::client::ApiError;
use crate::cluster::agents::CALL_TIMEOUT;
use crate::database::backup::disposal::{Disposers, LABEL, max_age_days};
use crate::database::template::MANAGER;
use crate::{inject, names};

impl Observer<'_> {
    pub(super) async fn disposal_jobs(&self, primary: Option<&Pod>, agents: &AgentClient) -> Result<Disposers, ApiError> {
        let (name, has_deadline) = (self.database.name_any(), max_age_days(self.database).is_some());
        let params = ListParams::default().labels(&format!("{}={MANAGER},{LABEL}={name}", names::MANAGED_BY));
        let jobs = match self.list::<CronJob>(&params).await {
            // The RBAC role of an older Helm chart does not allow listing CronJobs. With that role, the controller cannot have
            // created any either, so assume that there are none.
            Err(error) if error.code() == Some(403) => Vec::new(),
            jobs => jobs?,
        };
        // Ignore a terminating pod: it may belong to a deleted Database of the same name.
        let primary = primary.filter(|pod| pod.metadata.deletion_timestamp.is_none() && (has_deadline || !jobs.is_empty()));
        let Some(primary) = primary else { return Ok(Disposers { jobs, ..Disposers::default() }) };
        let cluster_id = cluster_id(agents, &primary.name_any()).await;
        let desired = cluster_id.as_ref().and_then(|id| inject::disposal_pod_spec(primary, &name, id));
        Ok(Disposers { jobs, cluster_id, desired_job: desired, ..Disposers::default() })
    }
}

async fn cluster_id(agents: &AgentClient, pod: &str) -> Option<String> {
    let reply = agents.send(pod, Request::get("/cluster"), CALL_TIMEOUT).await.ok()?;
    let view: Value = serde_json::from_slice(&reply.body).ok()?;
    view["cluster_id"].as_str().filter(|id| !id.is_empty()).map(str::to_owned)
}
