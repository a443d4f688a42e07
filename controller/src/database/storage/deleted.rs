//! Claims that were deleted while their pods run. Kubernetes removes each one as soon as its pod ends.

use crate::database::observed::ObservedState;
use crate::database::plan::ConditionResult;

/// Fails if a member's claim was deleted. The controller must then not stop or replace pods.
pub(crate) fn check_claims(observed: &ObservedState) -> ConditionResult {
    let members = observed.set.as_ref().map_or(0, |set| set.members);
    let deleted = observed.claims.iter().filter(|claim| claim.is_deleted && claim.number < members);
    let names: Vec<&str> = deleted.map(|claim| claim.name.as_str()).collect();
    if names.is_empty() {
        return Ok(());
    }
    let message = format!(
        "deleted claims vanish when their pods end, so the database is not stopped or updated: {}. Set the reclaim policy of their \
         volumes to Retain. Then delete one of these pods at a time, while another member has all data",
        names.join(", ")
    );
    Err(("ClaimDeleted", message))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use crate::database::plan::tests::{condition_summary, database, healthy_state};
    use crate::database::plan::{Step, plan};

    #[test]
    fn deleted_volume_claims_make_the_redundant_condition_false_and_block_stopping() {
        let (mut database, now) = (database(json!({ "engine": "postgres" })), "2026-11-21T10:00:00Z");
        let mut observed = healthy_state(&database);
        observed.set.as_mut().unwrap().members = 3;
        observed.claims.iter_mut().for_each(|claim| claim.is_deleted = true);
        assert_eq!(condition_summary(&plan(&database, &observed, now), "Redundant"), "False ClaimDeleted");
        database.spec.running = false;
        let stopping = plan(&database, &observed, now);
        assert!(!stopping.steps.iter().any(|step| matches!(step, Step::Apply(_))), "{:?}", stopping.steps);
        assert!(stopping.status.says.contains("data-shop-2") && condition_summary(&stopping, "Serving").starts_with("True"));
    }
}
