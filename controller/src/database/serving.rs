//! Computes the `Serving` condition (whether writes succeed) from the verdict of [`regent_core::serving`].

use regent_core::Reason;

use super::kind::{Condition, Database};
use super::observed::ObservedState;
use super::plan::{ConditionResult, name, running_primary};
use crate::cluster::members::View;

/// The pod on which a write would succeed.
pub(super) fn writable_pod(view: &View) -> Option<&str> {
    running_primary(view).filter(|_| view.not_serving().is_none())
}

/// Whether no primary runs with a valid lease. An overloaded or blocked primary still counts as running, because replacing its
/// pod would end client sessions.
pub(super) fn has_no_primary(view: &View) -> bool {
    let cause = view.not_serving().and_then(|serving| serving.cause());
    if view.is_standby() {
        return view.leader.is_none();
    }
    running_primary(view).is_none() || matches!(cause, Some(Reason::QuorumLost | Reason::NoPrimary | Reason::LeaseExpired))
}

/// Whether `condition` says that agents respond, but writes fail.
pub(super) fn is_outage(condition: &Condition) -> bool {
    let has_other_cause = matches!(condition.reason.as_str(), "Sleeping" | "Standby" | "Starting" | "PodFails");
    condition.type_ == "Serving" && condition.status == "False" && !has_other_cause
}

pub(super) fn check(database: &Database, observed: &ObservedState) -> ConditionResult {
    if !database.spec.running {
        return Err(("Sleeping", "the database is stopped: set running: true to start it".to_owned()));
    }
    if observed.view.as_ref().and_then(writable_pod).is_some() {
        return Ok(());
    }
    if let Some(source) = observed.view.as_ref().filter(|view| view.leader.is_some()).and_then(View::source) {
        return Err(match source.standing.as_str() {
            "site" if source.state == "running" => ("Standby", format!("standby of {}", source.name)),
            "site" => ("SourceUnavailable", format!("this standby cannot follow the other site: {}", source.why_not)),
            _ => ("SourceUnavailable", "another site takes the writes: set site.peerSecret to follow it".to_owned()),
        });
    }
    if observed.view.as_ref().is_some_and(|view| view.leader.is_some() && view.is_standby()) {
        return Err(("SourceUnavailable", "this standby has not reached the other site yet".to_owned()));
    }
    // Use a fixed message for `NoPrimary`. The agent's message changes with each step of a failover, and each change costs a
    // status write.
    let verdict = observed.view.as_ref().and_then(View::not_serving).filter(|serving| serving.cause() != Some(Reason::NoPrimary));
    let cause = verdict
        .map(|serving| (serving.cause().unwrap_or(Reason::NoPrimary).code(), format!("{}. {}", serving.message, serving.remedy)));
    Err(match (&observed.trouble, cause) {
        (Some(problem), Some((_, cause))) => ("PodFails", format!("{problem}; {cause}")),
        (Some(problem), None) => ("PodFails", problem.clone()),
        (None, Some(cause)) => cause,
        (None, None) if observed.view.is_none() => ("Starting", "no agent answers yet".to_owned()),
        (None, None) => {
            let list = format!("kubectl exec {}-0 -c regent-agent -- /regentctl list", name(database));
            ("NoPrimary", format!("no primary accepts writes: for the cause, run {list}"))
        }
    })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::database::plan::plan;
    use crate::database::plan::tests::{condition_summary, database, healthy_state};
    use crate::database::rollout::partition;

    const START: &str = "2026-01-01T00:00:00Z";

    #[test]
    fn only_a_lasting_loss_of_the_primary_lets_a_rollout_replace_all_pods() {
        for (cause, later) in [("QuorumLost", 0), ("ProbeFailing", 3), ("CommitsWaiting", 3)] {
            let mut database = database(json!({ "engine": "postgres" }));
            let mut observed = healthy_state(&database);
            let view = observed.view.as_mut().unwrap();
            view.members.truncate(1);
            view.serving = serde_json::from_value(json!({ "ok": false, "reason": cause, "message": "", "remedy": "" })).unwrap();
            let first = plan(&database, &observed, START);
            assert_eq!((condition_summary(&first, "Serving"), first.status.serving.as_str()), (format!("False {cause}"), "none"));
            database.status = Some(first.status);
            assert_eq!(partition(&database, &observed, "changed", START), 3, "{cause}");
            assert_eq!(partition(&database, &observed, "changed", "2026-01-01T00:02:00Z"), later, "{cause}");
        }
    }
}
