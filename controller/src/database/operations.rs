//! Records a rollout among the agents' long operations, and shows those in the status.

use regent_client::{Request, StatusCode};
use regent_core::operation::{Kind as OperationKind, OperationView, Status};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::kind::Database;
use super::observe::{AgentClient, LiveObjects};
use super::observed::ObservedState;
use super::plan::{FAST_REQUEUE, Plan, name, running_primary, synced_pods};
use super::problem::Problem;
use super::rollout;
use crate::cluster::agents::{AgentError, CALL_TIMEOUT};

const PATH: &str = "/operations";
const ROLLOUT_PATH: &str = "/operations?on_behalf_of=Database";

/// A running operation. `kubectl regent operations` also lists those that have ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
pub(super) struct RunningOperation {
    /// Its ID.
    id: i64,
    /// What it is.
    operation: String,
    /// Who asked for it.
    actor: String,
    /// The pod that runs it, if any.
    member: String,
    /// What it does now.
    step: String,
}

pub(super) struct Operations<'a> {
    pub(super) agents: &'a AgentClient,
    pub(super) database: &'a Database,
    pub(super) observed: &'a ObservedState,
    pub(super) live: &'a LiveObjects,
}

impl Operations<'_> {
    /// Holds back a rollout that another operation excludes. Without a quorum, `shown` keeps the last known operations, and the
    /// rollout goes on, because it may be the repair.
    pub(super) async fn sync(&self, mut plan: Plan, shown: &mut Vec<RunningOperation>, now: &str) -> Plan {
        let view = self.observed.view.as_ref().filter(|view| view.leader.is_some());
        let Some(pod) = view.and_then(|view| running_primary(view).or_else(|| synced_pods(view).next())) else {
            shown.retain(|_| self.database.spec.running);
            return plan;
        };
        let reply = self.agents.send(pod, Request::get(PATH), CALL_TIMEOUT).await.ok().filter(|reply| reply.status.is_success());
        let Some(mut running) = reply.and_then(|reply| running_in(&reply.json().ok()?)) else { return plan };
        let is_recorded = running.iter().any(|operation| operation.kind == OperationKind::Rollout);
        let step = self.rollout_step(&plan, is_recorded);
        if is_recorded || step.is_some() {
            match self.agents.post(pod, ROLLOUT_PATH, &json!({ "rollout": step })).await {
                Ok(reply) => running = running_in(&reply).unwrap_or(running),
                Err(AgentError::Refused { status: StatusCode::CONFLICT, text, .. }) if !rollout::is_forced(self.database) => {
                    plan.hold_pods(name(self.database));
                    plan =
                        plan.with_problem(&Problem::new("WaitsForOperation", format!("the pods were not changed: {text}")), now);
                }
                Err(error) => tracing::debug!(%error, "cannot record the rollout"),
            }
        }
        if !running.is_empty() {
            plan.again = plan.again.min(FAST_REQUEUE);
        }
        *shown = running.into_iter().map(RunningOperation::from).collect();
        plan
    }

    /// `None` unless pods are being replaced, or are about to be.
    fn rollout_step(&self, plan: &Plan, is_recorded: bool) -> Option<String> {
        let set = self.observed.set.as_ref().filter(|_| self.database.spec.running)?;
        let change = plan.pod_change(name(self.database), self.observed, self.live);
        let current = if change.as_ref().is_some_and(|change| change.is_new_template) { 0 } else { self.observed.renewed.len() };
        let replaces = change.is_some_and(|change| change.replaced.is_some()) || plan.moves_primary_for_rollout();
        (replaces || (is_recorded && !set.rolled_out))
            .then(|| format!("{current} of {} pods are current", self.database.spec.members))
    }
}

fn running_in(reply: &Value) -> Option<Vec<OperationView>> {
    let all = Vec::<OperationView>::deserialize(&reply["operations"]).ok()?;
    Some(all.into_iter().filter(|operation| operation.status == Status::Running).collect())
}

impl From<OperationView> for RunningOperation {
    fn from(view: OperationView) -> Self {
        let (id, operation) = (i64::try_from(view.id).unwrap_or(i64::MAX), view.title());
        Self { id, operation, actor: view.actor, member: view.member.unwrap_or_default(), step: view.step }
    }
}
