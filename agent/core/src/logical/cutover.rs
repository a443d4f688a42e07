//! Decides when a cutover from logical replication may start, and when it is rolled back.

use std::collections::BTreeMap;

use super::{MigrationRecord, NOT_A_STANDBY, Progress, Stage, pending_tables};
use crate::Reason;

/// Why no cutover can start at `stage`. `lost`: the operator has declared the source permanently lost.
#[must_use]
pub fn obstacle(stage: Stage, lost: bool) -> Option<String> {
    match stage {
        Stage::Taken | Stage::Tidying | Stage::Done => {
            Some(Reason::NotAStandby.tag(format!("{NOT_A_STANDBY}: the cutover is already done")))
        }
        // A lost source need not be unfenced first, so only a normal cutover waits. A lost source is fenced when it returns.
        Stage::Closing | Stage::Opening if !lost => Some("the last cutover is being rolled back".to_owned()),
        _ => None,
    }
}

/// Why the cluster cannot be promoted without its source, given the `progress` of each subscription.
#[must_use]
pub fn obstacle_without_source(
    record: &MigrationRecord,
    source_answers: bool,
    progress: &BTreeMap<&str, Progress>,
) -> Option<String> {
    if source_answers {
        return Some("the source server responded within the last five seconds: cut over without --lost".to_owned());
    }
    let is_complete = |database: &str| progress.get(database).is_some_and(|copy| !copy.has_gap);
    match record.copies.iter().find(|(database, definitions)| definitions.is_none() || !is_complete(database)) {
        Some((database, _)) => Some(format!("the cluster has no complete copy of {database}")),
        None => pending_tables(progress.values()),
    }
}

/// Whether the source must be unfenced after a cutover has ended at `stage`. The stage decides, because a cutover that returned
/// an error may still have committed.
#[must_use]
pub fn needs_rollback(stage: Stage) -> bool {
    matches!(stage, Stage::Closing | Stage::Opening)
}
