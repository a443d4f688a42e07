//! Detects times that occurred twice, because a new primary's clock was behind its predecessor's or a clock was set back. Pure.
//!
//! ```text
//!   m1's clock  12:00 ──────────────────── 12:09:30 │
//!   m2's clock                                      │ 12:08:10 ─────────────────────── 12:20
//!                             12:09:00 is here ▲            ▲ and here
//! ```
//!
//! A restore stops at the first occurrence and warns, because the operator could not otherwise notice the second. If they are far
//! apart it refuses: a clock that was a day ahead for a minute has passed every time of that day, and that minute is never the
//! intended target.

use std::fmt;

use jiff::{SignedDuration, Timestamp};
use regent_core::Reason;

use super::{Catalogue, Refusal};
use crate::layout::Piece;

/// Agents ask their servers each second or so: less is no difference of clocks.
const NOTED: SignedDuration = SignedDuration::from_secs(2);

/// Beyond this the first of two is too likely not the one that is meant.
const FAR: SignedDuration = SignedDuration::from_mins(10);

/// Two primaries' clocks did not agree on an instant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Twice {
    /// Who served first.
    pub first: String,
    /// Who took over.
    pub then: String,
    /// So much its clock was behind, at least.
    pub behind: SignedDuration,
}

// === impl Catalogue ===

impl Catalogue {
    /// Whether an instant came twice.
    #[must_use]
    pub fn twice(&self, at: Timestamp) -> Option<Twice> {
        self.of_two_primaries(at).or_else(|| {
            let (_, behind, piece) = self.set_back(at)?;
            let member = self.began.get(&piece.reign).map(|began| began.member.clone()).unwrap_or_default();
            Some(Twice { first: member.clone(), then: member, behind })
        })
    }

    /// Refuses an instant whose two times lie far apart, and says where in the log the second one is.
    pub(super) fn see_one_meant(&self, at: Timestamp) -> Result<(), Refusal> {
        let Some((place, behind, _)) = self.set_back(at).filter(|(_, behind, _)| *behind > FAR) else { return Ok(()) };
        let is_before = |piece: &&Piece| piece.behind_s > 0 && clock(piece) <= at;
        let then = self.line[place..].iter().take_while(is_before).last().unwrap_or(&self.line[place]);
        let why = Reason::TargetAmbiguous.tag(format!(
            "the primary's clock went back by {} s, so {at} occurred twice, and recovery would stop at the first; at the second \
             the position was {}: pass --before with the next transaction, or --latest",
            behind.as_secs(),
            then.reaches
        ));
        Err(Refusal { why, before: None, after: None })
    }

    /// The first piece whose clock had this instant before it, though it had been passed; and how far the clock was behind.
    fn set_back(&self, at: Timestamp) -> Option<(usize, SignedDuration, &Piece)> {
        let all = self.line.iter().enumerate().map(|(place, piece)| (place, piece.complete.duration_since(clock(piece)), piece));
        all.filter(|(_, behind, _)| *behind >= NOTED).find(|(_, _, piece)| clock(piece) <= at && at <= piece.complete)
    }

    fn of_two_primaries(&self, at: Timestamp) -> Option<Twice> {
        let changes = self.line.windows(2).enumerate().filter(|(_, pair)| pair[0].reign != pair[1].reign);
        changes.rev().find_map(|(place, pair)| {
            let (old, new) = (pair[0].complete, self.began.get(&pair[1].reign)?);
            let behind = old.duration_since(new.at);
            // What the old one has written last may be in the first pieces of the new one.
            let over = self.line[place + 1..].iter().map(|piece| piece.complete).find(|complete| *complete > old);
            let is_within = new.at <= at && over.is_none_or(|over| at <= over);
            let first = self.began.get(&pair[0].reign).map(|began| began.member.clone()).unwrap_or_default();
            (behind >= NOTED && is_within).then(|| Twice { first, then: new.member.clone(), behind })
        })
    }
}

/// What the primary's clock said.
pub(super) fn clock(piece: &Piece) -> Timestamp {
    piece.complete.checked_sub(SignedDuration::from_secs(piece.behind_s.into())).unwrap_or(Timestamp::MIN)
}

impl fmt::Display for Twice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, then, behind } = self;
        let seconds = behind.as_secs();
        let why = match first == then {
            true => format!("went back by {seconds} s"),
            false => format!("was {seconds} s behind when it took over from {first}"),
        };
        write!(
            f,
            "the clock of {then} {why}, so this time occurred twice: recovery stops at the first, and omits the writes between \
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
    use crate::layout::{Began, Piece, Reign};

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("an instant")
    }

    fn piece(reign: Reign, number: u64, complete: i64) -> Piece {
        Piece {
            reign,
            number,
            extents: Vec::new(),
            reaches: Position::empty(EngineKind::Mysql),
            complete: at(complete),
            behind_s: 0,
            after: None,
            ended: Vec::new(),
            last: None,
            stored: 0,
            standalone: false,
            starts: None,
        }
    }

    #[test]
    fn an_instant_that_two_primaries_had_is_named_and_no_other() {
        let [one, two] = [1, 2].map(|epoch| Reign { generation: 0, epoch: Epoch(epoch) });
        let pieces = [
            (one, vec![piece(one, 1, 590), piece(one, 2, 600)]),
            // Its clock has caught up with the last one.
            (two, vec![piece(two, 1, 600), piece(two, 2, 610)]),
        ];
        let began = |reign, second, member: &str| {
            let position = Position::empty(EngineKind::Mysql);
            (reign, Began { reign, position, at: at(second), member: member.to_owned(), follows: None, promoted_ms: None })
        };
        let began = BTreeMap::from([began(one, 100, "m1"), began(two, 500, "m2")]);
        let catalogue = Catalogue::new(Vec::new(), BTreeMap::from(pieces), began);
        let twice = Twice { first: "m1".to_owned(), then: "m2".to_owned(), behind: SignedDuration::from_secs(100) };
        for (second, told) in [(499, None), (550, Some(&twice)), (605, Some(&twice)), (611, None)] {
            assert_eq!(catalogue.twice(at(second)).as_ref(), told, "{second}");
        }
    }

    #[test]
    fn instants_that_a_wrong_clock_has_passed_are_named_and_refused_where_it_was_far_ahead() {
        let reign = Reign { generation: 0, epoch: Epoch(1) };
        let with_jump = |ahead: u32| {
            let passed = 1000 + i64::from(ahead);
            let behind = |number, behind_s| Piece { behind_s, ..piece(reign, number, passed) };
            let pieces = vec![piece(reign, 1, 990), piece(reign, 2, passed), behind(3, ahead - 10), behind(4, ahead - 50)];
            Catalogue::new(Vec::new(), BTreeMap::from([(reign, pieces)]), BTreeMap::new())
        };
        let (near, far) = (with_jump(100), with_jump(86_400));
        assert!(near.twice(at(1030)).is_some_and(|twice| twice.to_string().contains("went back by 90 s")));
        assert_eq!((near.twice(at(995)), near.twice(at(1101)), near.see_one_meant(at(1030))), (None, None, Ok(())));
        assert!(far.see_one_meant(at(20_000)).is_err_and(|refusal| refusal.why.contains("--before")));
        assert_eq!(far.see_one_meant(at(995)), Ok(()));
    }
}
