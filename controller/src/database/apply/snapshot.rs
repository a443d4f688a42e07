//! Takes and verifies snapshots. Errors are reported in the status of the `Backup`.

use hyper::StatusCode;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{Api, ListParams};
use serde_json::{Value, json};

use super::{StepContext, words};
use crate::client::{ApiError, call};
use crate::cluster::agents::AgentError;
use crate::cluster::api::Objects;
use crate::cluster::objects::{Kind, Object};
use crate::database::backup::BackupState;
use crate::database::backup::snapshots::{Order, is_orphan, job, owned_by};
use crate::inject::trial;

const UNKNOWN: &str = "this Kubernetes cluster has no VolumeSnapshots: install the snapshot-controller and a CSI driver that \
    supports them, or set `method: copy`";

// === impl StepContext ===

impl StepContext<'_> {
    /// Without its owner a snapshot would outlive its Backup.
    pub(super) async fn adopt_snapshot(&self, backup: &str, uid: &str) -> Result<(), ApiError> {
        let objects = Objects::new(self.client.clone(), self.namespace);
        let mut snapshot = match objects.get(Kind::VolumeSnapshot, backup).await {
            Ok(Some(snapshot)) if is_orphan(&snapshot) => snapshot,
            Err(error) if error.code() != Some(404) => return Err(error),
            _ => return Ok(()),
        };
        snapshot.metadata.owner_references = Some(vec![owned_by(backup, uid)]);
        objects.replace(Kind::VolumeSnapshot, &snapshot).await
    }

    pub(super) async fn see_to_snapshot(&self, order: &Order) -> Result<(), ApiError> {
        match order {
            Order::Cut { backup, id, pod, now, snapshot } => {
                let state = match self.cut(id, pod, snapshot).await {
                    Ok(()) => {
                        BackupState { state: "Making".to_owned(), asked: now.clone(), by: pod.clone(), ..BackupState::default() }
                    }
                    Err(says) => BackupState { state: "Waiting".to_owned(), says, ..BackupState::default() },
                };
                self.note(backup, &state).await
            }
            Order::End { id, pod } => {
                self.end(id, pod).await;
                Ok(())
            }
            Order::TryOut { backup, id, pod, claim, state } => {
                let says = self.try_out(id, pod, claim).await.err().unwrap_or_else(|| state.says.clone());
                self.note(backup, &BackupState { says, ..state.clone() }).await
            }
        }
    }

    async fn cut(&self, id: &str, pod: &str, snapshot: &Object) -> Result<(), String> {
        match self.objects.is_missing(snapshot).await {
            Ok(true) => {}
            Ok(false) => return Err(format!("a VolumeSnapshot {} exists already", snapshot.name)),
            Err(error) if error.code() == Some(404) => return Err(UNKNOWN.to_owned()),
            Err(error) => return Err(words(&error)),
        }
        self.reach.ask(pod, "/cut", &json!({ "id": id })).await.map_err(|error| match error {
            AgentError::Refused { status: StatusCode::NOT_FOUND, .. } => {
                format!("the agent of {pod} is too old to take snapshots: waiting until its pod is replaced")
            }
            error => error.to_string(),
        })?;
        let made = self.objects.create(snapshot).await;
        // Without an answer it may be there, and be cut.
        if made.as_ref().is_err_and(|error| error.code().is_some()) {
            self.end(id, pod).await;
        }
        made.map(drop).map_err(|error| words(&error))
    }

    /// The marks end by themselves, too.
    async fn end(&self, id: &str, pod: &str) {
        if let Err(error) = self.reach.ask(pod, "/cut", &json!({ "id": id, "over": true })).await {
            tracing::debug!(%error, pod, "cannot end the snapshot barrier: the member keeps marking its volume for a while");
        }
    }

    async fn try_out(&self, id: &str, pod: &str, claim: &Value) -> Result<(), String> {
        let api: Api<Pod> = Api::namespaced(self.client.clone(), self.namespace);
        let one = ListParams::default().fields(&format!("metadata.name={pod}"));
        let found = call(format!("find pod {pod}"), api.list(&one)).await.map_err(|error| words(&error))?;
        let live = found.items.first().ok_or_else(|| format!("pod {pod} is gone"))?;
        let job = job(self.namespace, id, &trial(live, id, claim)?);
        self.objects.create(&job).await.map(drop).map_err(|error| words(&error))
    }
}
