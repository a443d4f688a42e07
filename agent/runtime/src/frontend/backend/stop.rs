//! API actions that stop and start the whole cluster.

use regent_api::{ActError, Action, Backend as _};
use regent_core::Reason;
use regent_core::shutdown::stop_refusal;
use regent_core::state::{Command, Rejection};
use serde_json::{Value, json};

use super::AgentBackend;

/// The error for stopping a cluster on Kubernetes. While the other pods are unready, a StatefulSet might not replace a lost pod.
/// The cluster could then lack the quorum that it needs to start again.
const KUBERNETES_REFUSAL: &str =
    "on Kubernetes, stop the pods instead: set `running: false` on a Database, or scale a StatefulSet to 0";

impl AgentBackend {
    pub(super) async fn set_stopped(&self, stopped: bool, dry_run: bool) -> Result<Value, ActError> {
        if stopped && self.shared.stateful_set.is_some() {
            return Err(ActError::Conflict(KUBERNETES_REFUSAL.to_owned()));
        }
        self.await_leader().await?;
        let view = self.told_cluster().await;
        if view.leader.is_none() {
            return Err(ActError::Unavailable(view.status));
        }
        // Propose nothing if the state already matches, because an older agent cannot read this command even if it has no effect.
        if view.stopped == stopped {
            return Ok(json!({ "dry_run": dry_run, "result": "unchanged" }));
        }
        if stopped {
            // Query the peers directly, because a new leader may not have heard from every member yet.
            let peers = crate::shutdown::peer_statuses(&self.shared).await;
            let mut members = view.members;
            members.retain(|member| peers.iter().all(|peer| peer.id != member.id));
            members.extend(peers);
            if let Some(refusal) = stop_refusal(&self.shared.consensus().state().borrow().state, &members) {
                return Err(ActError::Conflict(refusal));
            }
        }
        if dry_run {
            return Ok(json!({ "dry_run": true, "result": "changed" }));
        }
        self.propose(Command::SetStopped { stopped }).await
    }

    /// Refuses the actions that need running servers.
    pub(super) fn check_not_stopped(&self, action: &Action) -> Result<(), ActError> {
        let is_allowed = matches!(
            action,
            Action::SetStopped { .. }
                | Action::Pause(_)
                | Action::SetSettings(_)
                | Action::Recover { .. }
                | Action::Remove { .. }
        );
        if !is_allowed && self.shared.consensus().state().borrow().state.stopped {
            return Err(ActError::Conflict(Reason::ClusterStopped.tag(Rejection::Stopped.to_string())));
        }
        Ok(())
    }
}
