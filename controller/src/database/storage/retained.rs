//! Volumes that outlive their `Database`. They record their engine and version, and a later `Database` of the same name must
//! match.

use crate::database::kind::Database;
use crate::database::observed::ObservedState;
use crate::database::plan::{ConditionResult, Step, name};
use crate::database::rollout::{data_version, major_version};

/// Refuses retained volumes of an earlier database unless the spec matches their data.
pub(crate) fn check_claims(database: &Database, observed: &ObservedState) -> ConditionResult {
    let has_run = database.status.as_ref().is_some_and(|status| !status.version.is_empty());
    let from_snapshot = matches!(&observed.origin, Some(Ok(origin)) if origin.begun);
    if observed.set.is_some() || observed.claims.is_empty() || has_run || from_snapshot {
        return Ok(());
    }
    let name = name(database);
    if database.spec.from.is_some() {
        let message = format!(
            "volumes of an earlier database {name} exist, and would be served instead of the backup. \
             To keep their data, remove `from` and give their `version`. To restore beside them, choose another name. \
             To discard their data, delete the claims data-{name}-…, Secret and ConfigMap {name}-regent"
        );
        return Err(("HistoryFound", message));
    }
    let recorded = observed.claims.iter().min_by_key(|claim| claim.number).and_then(|claim| claim.data.split_once(' '));
    let matches_data = |version: &String| {
        recorded
            .is_none_or(|(engine, major)| engine == database.spec.engine.as_str() && major_version(database, version) == major)
    };
    if !database.spec.version.as_ref().is_some_and(matches_data) {
        let remedy = recorded.map_or_else(
            || "set its `version`".to_owned(),
            |(engine, major)| format!("set `engine: {engine}` and `version: \"{major}\"`, and upgrade afterwards"),
        );
        let message =
            format!("volumes of an earlier database {name} exist, and a newer server would change them irreversibly: {remedy}");
        return Err(("HistoryFound", message));
    }
    Ok(())
}

/// Updates the claims whose data version annotation is outdated.
pub(crate) fn annotate_claims(database: &Database, observed: &ObservedState) -> Vec<Step> {
    let version = data_version(database, observed).filter(|version| !version.is_empty() && observed.set.is_some());
    let Some(data) = version.map(|version| format!("{} {}", database.spec.engine.as_str(), major_version(database, &version)))
    else {
        return Vec::new();
    };
    let outdated =
        observed.claims.iter().filter(|claim| claim.has > 0 && claim.number < database.spec.members && claim.data != data);
    outdated.map(|claim| Step::Mark { claim: claim.name.clone(), data: data.clone() }).collect()
}
