//! Detects times that occurred twice, because a new primary's clock was behind its predecessor's or a clock was set back. No I/O.
//!
//! ```text
//!   m1's clock  12:00 ──────────────────── 12:09:30 │
//!   m2's clock                                      │ 12:08:10 ─────────────────────── 12:20
//!                             12:09:00 is here ▲            ▲ and here
//! ```
//!
//! A restore stops at the first occurrence and warns, because the operator could not otherwise notice the second. If the two are
//! far apart, the restore is refused. For example, if a clock briefly jumped a day ahead, a restore to any time of that day would
//! stop at the moment of the jump, which is never the intended target.

use std::fmt;

use jiff::{SignedDuration, Timestamp};
use regent_core::Reason;

use super::{Catalogue, Refusal};
use crate::layout::Piece;

/// Agents poll their servers about once a second, so a smaller difference is not clock skew.
const MIN_SKEW: SignedDuration = SignedDuration::from_secs(2);

/// Beyond this skew, the first occurrence is unlikely to be the intended target.
const MAX_SKEW: SignedDuration = SignedDuration::from_mins(10);

/// A time that occurred twice on the primaries' clocks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AmbiguousTime {
    /// The earlier primary.
    pub first: String,
    /// The later primary. The same member, if its clock was set back.
    pub then: String,
    /// A lower bound of how far the later clock was behind.
    pub behind: SignedDuration,
}

impl Catalogue {
    /// Whether the time `at` occurred twice.
    #[must_use]
    pub fn ambiguity(&self, at: Timestamp) -> Option<AmbiguousTime> {
        self.skew_at_failover(at).or_else(|| {
            let (_, behind, piece) = self.find_clock_reset(at)?;
            let member = self.epochs.get(&piece.reign).map(|start| start.member.clone()).unwrap_or_default();
            Some(AmbiguousTime { first: member.clone(), then: member, behind })
        })
    }

    /// Refuses a time whose two occurrences are far apart. The error gives the log position of the second occurrence.
    pub(super) fn check_unambiguous(&self, at: Timestamp) -> Result<(), Refusal> {
        let Some((index, behind, _)) = self.find_clock_reset(at).filter(|(_, behind, _)| *behind > MAX_SKEW) else {
            return Ok(());
        };
        let is_before = |piece: &&Piece| piece.behind_s > 0 && primary_clock(piece) <= at;
        let second = self.lineage[index..].iter().take_while(is_before).last().unwrap_or(&self.lineage[index]);
        let why = Reason::TargetAmbiguous.tag(format!(
            "the primary's clock went back by {} s, so {at} occurred twice, and recovery would stop at the first; at the second \
             the position was {}: pass --before with the next transaction, or --latest",
            behind.as_secs(),
            second.reaches
        ));
        Err(Refusal { why, before: None, after: None })
    }

    /// The first piece (log chunk) archived after the clock was set back across `at`, and how far the clock was behind.
    fn find_clock_reset(&self, at: Timestamp) -> Option<(usize, SignedDuration, &Piece)> {
        let all = self
            .lineage
            .iter()
            .enumerate()
            .map(|(index, piece)| (index, piece.complete.duration_since(primary_clock(piece)), piece));
        all.filter(|(_, behind, _)| *behind >= MIN_SKEW).find(|(_, _, piece)| primary_clock(piece) <= at && at <= piece.complete)
    }

    fn skew_at_failover(&self, at: Timestamp) -> Option<AmbiguousTime> {
        let changes = self.lineage.windows(2).enumerate().filter(|(_, pair)| pair[0].reign != pair[1].reign);
        changes.rev().find_map(|(index, pair)| {
            let (old, new) = (pair[0].complete, self.epochs.get(&pair[1].reign)?);
            let behind = old.duration_since(new.at);
            // The ambiguous range extends into the new primary's first pieces, which may hold the old primary's last writes.
            let end = self.lineage[index + 1..].iter().map(|piece| piece.complete).find(|complete| *complete > old);
            let is_within = new.at <= at && end.is_none_or(|end| at <= end);
            let first = self.epochs.get(&pair[0].reign).map(|start| start.member.clone()).unwrap_or_default();
            (behind >= MIN_SKEW && is_within).then(|| AmbiguousTime { first, then: new.member.clone(), behind })
        })
    }
}

/// The time on the primary's clock when it archived the piece.
pub(super) fn primary_clock(piece: &Piece) -> Timestamp {
    piece.complete.checked_sub(SignedDuration::from_secs(piece.behind_s.into())).unwrap_or(Timestamp::MIN)
}

impl fmt::Display for AmbiguousTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, then, behind } = self;
        let seconds = behind.as_secs();
        let cause = match first == then {
            true => format!("went back by {seconds} s"),
            false => format!("was {seconds} s behind when it took over from {first}"),
        };
        write!(
            f,
            "the clock of {then} {cause}, so this time occurred twice: recovery stops at the first, and omits the writes between \
             the two; for an exact target, pass --before with a transaction"
        )
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use regent_core::position::Position;
    use regent_core::{EngineKind, Epoch};

    use super::*;
    use crate::layout::{EpochId, EpochStart, Piece};

    fn timestamp(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a valid timestamp")
    }

    fn piece(reign: EpochId, number: u64, complete: i64) -> Piece {
        Piece {
            reign,
            number,
            extents: Vec::new(),
            reaches: Position::empty(EngineKind::Mysql),
            complete: timestamp(complete),
            behind_s: 0,
            after: None,
            ended: Vec::new(),
            last: None,
            stored: 0,
            standalone: false,
            previous_end: None,
        }
    }

    #[test]
    fn target_time_is_ambiguous_only_where_clocks_of_old_and_new_primary_overlap() {
        let [one, two] = [1, 2].map(|epoch| EpochId { generation: 0, epoch: Epoch(epoch) });
        let pieces = [
            (one, vec![piece(one, 1, 590), piece(one, 2, 600)]),
            // The new primary's clock has caught up by the last piece.
            (two, vec![piece(two, 1, 600), piece(two, 2, 610)]),
        ];
        let start = |reign, second, member: &str| {
            let position = Position::empty(EngineKind::Mysql);
            (
                reign,
                EpochStart {
                    reign,
                    position,
                    at: timestamp(second),
                    member: member.to_owned(),
                    follows: None,
                    promoted_ms: None,
                },
            )
        };
        let starts = BTreeMap::from([start(one, 100, "m1"), start(two, 500, "m2")]);
        let catalogue = Catalogue::new(Vec::new(), BTreeMap::from(pieces), starts);
        let ambiguous = AmbiguousTime { first: "m1".to_owned(), then: "m2".to_owned(), behind: SignedDuration::from_secs(100) };
        for (second, expected) in [(499, None), (550, Some(&ambiguous)), (605, Some(&ambiguous)), (611, None)] {
            assert_eq!(catalogue.ambiguity(timestamp(second)).as_ref(), expected, "{second}");
        }
    }

    #[test]
    fn target_time_in_a_backward_clock_jump_is_ambiguous_and_refused_if_the_jump_is_large() {
        let epoch = EpochId { generation: 0, epoch: Epoch(1) };
        let with_jump = |ahead: u32| {
            let peak = 1000 + i64::from(ahead);
            let behind = |number, behind_s| Piece { behind_s, ..piece(epoch, number, peak) };
            let pieces = vec![piece(epoch, 1, 990), piece(epoch, 2, peak), behind(3, ahead - 10), behind(4, ahead - 50)];
            Catalogue::new(Vec::new(), BTreeMap::from([(epoch, pieces)]), BTreeMap::new())
        };
        let (near, far) = (with_jump(100), with_jump(86_400));
        assert!(near.ambiguity(timestamp(1030)).is_some_and(|ambiguity| ambiguity.to_string().contains("went back by 90 s")));
        assert_eq!(
            (near.ambiguity(timestamp(995)), near.ambiguity(timestamp(1101)), near.check_unambiguous(timestamp(1030))),
            (None, None, Ok(()))
        );
        assert!(far.check_unambiguous(timestamp(20_000)).is_err_and(|refusal| refusal.why.contains("--before")));
        assert_eq!(far.check_unambiguous(timestamp(995)), Ok(()));
    }
}
