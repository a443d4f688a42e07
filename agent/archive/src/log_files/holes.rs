//! Finds transactions that a MySQL archive lacks although it shows no gap. Releases before 1.0 left such a hole when a clone was
//! promoted before the archive had reached it, and the server would replay past it.

use std::collections::BTreeMap;

use regent_core::Reason;
use regent_core::position::{GtidSet, Position};

use crate::binlog::Gtid;
use crate::error::Error;
use crate::layout::EpochId;

/// Fails if a replay from `base` to `end` passes a change of primary without all that the new primary had. `successors` has that
/// position for each earlier epoch, and the replay ends in the epoch `last`.
pub(super) fn check(
    successors: &BTreeMap<EpochId, Position>,
    last: EpochId,
    (base, end): (&Position, &Position),
) -> Result<(), Error> {
    let is_replayed = |source: &str, number| Gtid::Mysql { source: source.to_owned(), number }.is_in(end);
    let (Position::Mysql(base), Position::Mysql(end)) = (base, end) else { return Ok(()) };
    let mut kept: Option<GtidSet> = None;
    for (epoch, successor) in successors.iter().rev() {
        let Position::Mysql(successor) = successor else { continue };
        // A later failover may have discarded some.
        let survived = kept.map_or_else(|| successor.clone(), |later| successor.minus(&successor.minus(&later)));
        let missing = survived.minus(end);
        // The position is from the new primary's first upload, so a target may lie before it.
        let is_passed =
            || !successor.union(base).contains(end) || missing.gtids().any(|(source, number)| is_replayed(source, number + 1));
        if *epoch < last && missing.count() > 0 && is_passed() {
            let remedy = "restore to a time before that change of primary, or from a later base backup";
            return Err(Error::Invalid(
                Reason::ArchiveGap.tag(format!("the archive lacks the transactions {missing}: {remedy}")),
            ));
        }
        kept = Some(survived);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use regent_core::Epoch;

    use super::*;

    fn is_complete(successors: &[&str], base: &str, end: &str) -> bool {
        let position =
            |numbers: &str| Position::Mysql(format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{numbers}").parse().unwrap());
        let epoch = |epoch| EpochId { generation: 0, epoch: Epoch(epoch) };
        let successors = (1..).map(epoch).zip(successors.iter().map(|numbers| position(numbers))).collect();
        check(&successors, epoch(2), (&position(base), &position(end))).is_ok()
    }

    #[test]
    fn replay_past_a_promotion_needs_all_that_the_new_primary_had() {
        assert!(!is_complete(&["1-9"], "1-3", "1-6:9-12") && !is_complete(&["1-12"], "1-3", "1-6:9"));
        assert!(is_complete(&["1-9"], "1-3", "1-12"));
        assert!(is_complete(&["1-9"], "1-3", "1-7"), "the target is earlier");
        assert!(is_complete(&["1-9", "1-7:20"], "1-3", "1-7:20"), "the next failover discarded 8 and 9");
    }
}
