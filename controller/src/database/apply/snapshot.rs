//! Takes and verifies volume snapshots. Errors are reported in the status of the `Backup`.
//!
//! Each snapshot is taken within a barrier. The member first ensures that it has all acknowledged writes. It then keeps writing
//! marker files with the Backup's UID to its volume, until the controller ends the barrier.

use hyper::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use serde_json::{Value, json};

use super::{StepContext, api_message};
use crate::client::{ApiError, find};
use crate::cluster::agents::AgentError;
use crate::cluster::api::Objects;
use crate::cluster::objects::{Kind, Object};
use crate::database::backup::BackupState;
use crate::database::backup::snapshots::{SnapshotStep, is_orphan, owner_reference, verify_job};
use crate::inject::verifier_pod;

const UNSUPPORTED_MESSAGE: &str = "this Kubernetes cluster has no VolumeSnapshots: install the snapshot-controller and a CSI driver that \
    supports them, or set `method: copy`";

impl StepContext<'_> {
    /// Makes the Backup the owner of its orphaned VolumeSnapshot, so that they are deleted together.
    pub(super) async fn adopt_snapshot(&self, backup: &str, uid: &str) -> Result<(), ApiError> {
        let objects = Objects::new(self.client.clone(), self.namespace);
        let mut snapshot = match objects.get(Kind::VolumeSnapshot, backup).await {
            Ok(Some(snapshot)) if is_orphan(&snapshot) => snapshot,
            Err(error) if error.code() != Some(404) => return Err(error),
            _ => return Ok(()),
        };
        snapshot.metadata.owner_references = Some(vec![owner_reference(backup, uid)]);
        objects.replace(Kind::VolumeSnapshot, &snapshot).await
    }

    pub(super) async fn run_snapshot_step(&self, step: &SnapshotStep) -> Result<(), ApiError> {
        match step {
            SnapshotStep::Cut { backup, id, pod, now, snapshot } => {
                let state = match self.take_snapshot(id, pod, snapshot).await {
                    Ok(()) => {
                        BackupState { state: "Making".to_owned(), asked: now.clone(), by: pod.clone(), ..BackupState::default() }
                    }
                    Err(message) => BackupState { state: "Waiting".to_owned(), says: message, ..BackupState::default() },
                };
                self.write_backup_status(backup, &state).await
            }
            SnapshotStep::End { id, pod } => {
                self.end_barrier(id, pod).await;
                Ok(())
            }
            SnapshotStep::TryOut { backup, id, pod, claim, state } => {
                let message = self.start_verification(id, pod, claim).await.err().unwrap_or_else(|| state.says.clone());
                self.write_backup_status(backup, &BackupState { says: message, ..state.clone() }).await
            }
        }
    }

    async fn take_snapshot(&self, id: &str, pod: &str, snapshot: &Object) -> Result<(), String> {
        match self.objects.is_missing(snapshot).await {
            Ok(true) => {}
            Ok(false) => return Err(format!("a VolumeSnapshot {} exists already", snapshot.name)),
            Err(error) if error.code() == Some(404) => return Err(UNSUPPORTED_MESSAGE.to_owned()),
            Err(error) => return Err(api_message(&error)),
        }
        self.agents.post(pod, "/cut", &json!({ "id": id })).await.map_err(|error| match error {
            AgentError::Refused { status: StatusCode::NOT_FOUND, .. } => {
                format!("the agent of {pod} is too old to take snapshots: waiting until its pod is replaced")
            }
            error => error.to_string(),
        })?;
        let created = self.objects.create(snapshot).await;
        // End the barrier only on a definite rejection. Without a reply, the VolumeSnapshot may exist and still be taken.
        if created.as_ref().is_err_and(|error| error.code().is_some()) {
            self.end_barrier(id, pod).await;
        }
        created.map(drop).map_err(|error| api_message(&error))
    }

    /// Tells the member to stop writing the snapshot's marker files. Errors are only logged, because the barrier also times out.
    async fn end_barrier(&self, id: &str, pod: &str) {
        if let Err(error) = self.agents.post(pod, "/cut", &json!({ "id": id, "over": true })).await {
            tracing::debug!(%error, pod, "cannot end the snapshot barrier: the member keeps marking its volume for a while");
        }
    }

    async fn start_verification(&self, id: &str, pod: &str, claim: &Value) -> Result<(), String> {
        let found = find::<Pod>(self.client, self.namespace, pod).await.map_err(|error| api_message(&error))?;
        let member_pod = found.as_ref().ok_or_else(|| format!("pod {pod} is gone"))?;
        let job = verify_job(self.namespace, id, &verifier_pod(member_pod, id, claim)?);
        self.objects.create(&job).await.map(drop).map_err(|error| api_message(&error))
    }
}
