//! Records a rollout among the agents' long operations, and shows those in the status.

use regent_client::StatusCode;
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
use crate::cluster::agents::AgentError;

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
    /// Holds back a rollout that another operation excludes, or may exclude. Without a quorum, `shown` keeps the last known
    /// operations, and the rollout goes on, because it may be the repair.
    pub(super) async fn sync(&self, mut plan: Plan, shown: &mut Vec<RunningOperation>, now: &str) -> Plan {
        let view = self.observed.view.as_ref().filter(|view| view.leader.is_some());
        let Some(pod) = view.and_then(|view| running_primary(view).or_else(|| synced_pods(view).next())) else {
            shown.retain(|_| self.database.spec.running);
            return plan;
        };
        let result = self.record_rollout(pod, &plan, shown).await;
        let obstacle = result.err().filter(|_| self.rollout_step(&plan, false).is_some()).and_then(rollout_obstacle);
        if obstacle.is_some() || !shown.is_empty() {
            plan.again = plan.again.min(FAST_REQUEUE);
        }
        let Some(obstacle) = obstacle.filter(|_| !rollout::is_forced(self.database)) else { return plan };
        plan.hold_pods(name(self.database));
        plan.with_problem(&Problem::new("WaitsForOperation", format!("the pods were not changed: {obstacle}")), now)
    }

    /// Begins, advances or ends the rollout's record as `plan` requires, and updates `shown`.
    async fn record_rollout(&self, pod: &str, plan: &Plan, shown: &mut Vec<RunningOperation>) -> Result<(), AgentError> {
        let mut running = running_in(pod, &self.agents.get(pod, PATH).await?)?;
        let is_recorded = running.iter().any(|operation| operation.kind == OperationKind::Rollout);
        let (step, mut result) = (self.rollout_step(plan, is_recorded), Ok(()));
        if is_recorded || step.is_some() {
            let reply = self.agents.post(pod, ROLLOUT_PATH, &json!({ "rollout": step })).await;
            result = reply.and_then(|reply| running_in(pod, &reply)).map(|recorded| running = recorded);
        }
        *shown = running.into_iter().map(RunningOperation::from).collect();
        result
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

/// Why the pods must wait after this error. An agent that is too old, or that lacks the token or the CA, may need the rollout
/// before it can ever answer.
fn rollout_obstacle(error: AgentError) -> Option<String> {
    match error {
        AgentError::Refused { status: StatusCode::CONFLICT, text, .. } => Some(text),
        AgentError::Refused { status, .. } if status.is_client_error() => None,
        AgentError::Stranger(_) => None,
        error => Some(format!("it is unknown whether an operation is running: {error}")),
    }
}

fn running_in(pod: &str, reply: &Value) -> Result<Vec<OperationView>, AgentError> {
    let all = Vec::<OperationView>::deserialize(&reply["operations"])
        .map_err(|error| AgentError::Broken { address: pod.to_owned(), why: error.to_string() })?;
    Ok(all.into_iter().filter(|operation| operation.status == Status::Running).collect())
}

impl From<OperationView> for RunningOperation {
    fn from(view: OperationView) -> Self {
        let (id, operation) = (i64::try_from(view.id).unwrap_or(i64::MAX), view.title());
        Self { id, operation, actor: view.actor, member: view.member.unwrap_or_default(), step: view.step }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silence_holds_a_rollout_but_an_older_agent_does_not() {
        let answered = |status| AgentError::Refused { address: String::new(), status, text: String::new() };
        let errors = [StatusCode::CONFLICT, StatusCode::SERVICE_UNAVAILABLE, StatusCode::NOT_FOUND].map(answered);
        assert_eq!(errors.map(|error| rollout_obstacle(error).is_some()), [true, true, false]);
        assert!(rollout_obstacle(AgentError::Timeout(String::new())).is_some());
        assert!(running_in("db-0", &Value::Null).is_err_and(|error| rollout_obstacle(error).is_some()));
    }
}
