//! Decides when a cutover from logical replication may start, and when it is rolled back.

use std::collections::BTreeMap;

use super::{NOTHING_TO_TAKE, Note, Progress, Stage, unready};
use crate::Reason;

/// Why no cutover can start at `stage`. `lost`: the operator has given up the source.
#[must_use]
pub fn obstacle(stage: Stage, lost: bool) -> Option<String> {
    match stage {
        Stage::Taken | Stage::Tidying | Stage::Done => {
            Some(Reason::NotAStandby.tag(format!("{NOTHING_TO_TAKE}: the cutover is already done")))
        }
        // A lost source need not be reopened first. It is fenced when it returns.
        Stage::Closing | Stage::Opening if !lost => Some("the last cutover is being rolled back".to_owned()),
        _ => None,
    }
}

/// Why the cluster cannot be promoted without its source, given the `progress` of each subscription.
#[must_use]
pub fn obstacle_without_source(note: &Note, source_answers: bool, progress: &BTreeMap<&str, Progress>) -> Option<String> {
    if source_answers {
        return Some("the source server responded within the last five seconds: cut over without --lost".to_owned());
    }
    let is_whole = |database: &str| progress.get(database).is_some_and(|here| !here.has_gap);
    match note.copies.iter().find(|(database, definitions)| definitions.is_none() || !is_whole(database)) {
        Some((database, _)) => Some(format!("the cluster has no complete copy of {database}")),
        None => unready(progress.values()),
    }
}

/// Whether the source must be reopened after a cutover has ended at `stage`. An error alone does not tell: the last commit may have
/// succeeded.
#[must_use]
pub fn needs_rollback(stage: Stage) -> bool {
    matches!(stage, Stage::Closing | Stage::Opening)
}
