//! Volumes that outlive their `Database`. They record their engine and version, and a later `Database` of the same name must
//! match.

use crate::database::kind::Database;
use crate::database::observed::ObservedState;
use crate::database::plan::{Finding, Step, name};
use crate::database::rollout::{data_version, series};

/// Volumes that were there before: what they hold is not this object's to decide.
pub(crate) fn finding(database: &Database, seen: &ObservedState) -> Finding {
    let was_there = database.status.as_ref().is_some_and(|status| !status.version.is_empty());
    let begun = matches!(&seen.origin, Some(Ok(found)) if found.begun);
    if seen.set.is_some() || seen.claims.is_empty() || was_there || begun {
        return Ok(());
    }
    let name = name(database);
    if database.spec.from.is_some() {
        let words = format!(
            "volumes of an earlier database {name} exist, and would be served instead of the backup. \
             To keep their data, remove `from` and give their `version`. To restore beside them, choose another name. \
             To discard their data, delete the claims data-{name}-…, Secret and ConfigMap {name}-regent"
        );
        return Err(("HistoryFound", words));
    }
    let noted = seen.claims.iter().min_by_key(|claim| claim.number).and_then(|claim| claim.data.split_once(' '));
    let is_meant = |version: &String| {
        noted.is_none_or(|(engine, has)| engine == database.spec.engine.as_str() && series(database, version) == has)
    };
    if !database.spec.version.as_ref().is_some_and(is_meant) {
        let remedy = noted.map_or_else(
            || "set its `version`".to_owned(),
            |(engine, has)| format!("set `engine: {engine}` and `version: \"{has}\"`, and upgrade afterwards"),
        );
        let words =
            format!("volumes of an earlier database {name} exist, and a newer server would change them irreversibly: {remedy}");
        return Err(("HistoryFound", words));
    }
    Ok(())
}

/// The claims on which something else is written than they hold.
pub(crate) fn marks(database: &Database, seen: &ObservedState) -> Vec<Step> {
    let has = data_version(database, seen).filter(|has| !has.is_empty() && seen.set.is_some());
    let Some(data) = has.map(|has| format!("{} {}", database.spec.engine.as_str(), series(database, &has))) else {
        return Vec::new();
    };
    let others = seen.claims.iter().filter(|claim| claim.has > 0 && claim.number < database.spec.members && claim.data != data);
    others.map(|claim| Step::Mark { claim: claim.name.clone(), data: data.clone() }).collect()
}
