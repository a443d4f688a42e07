//! Decides from successive server observations whether a replay has finished, has stalled or is progressing.

use std::time::Duration;

use regent_archive::restore::judge;
use regent_core::Position;
use regent_engine::Replayed;

/// A server may find nothing more for a moment, where the log goes on in another file or on another timeline.
const LOOKS_AGAIN: Duration = Duration::from_secs(20);
/// A server that has done nothing for so long stands still.
pub(super) const STANDS_STILL: Duration = Duration::from_secs(1800);

/// What a look means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    GoesOn,
    /// Nothing more will come. That it has all is not said.
    Ended,
    StandsStill,
}

/// What the looks so far have shown. Times count from the beginning of the replay.
#[derive(Debug, Default)]
pub(super) struct Watch {
    last: Option<Replayed>,
    /// When its position was another one, or it had something to apply.
    moved: Duration,
    /// When it last showed any work: one statement may take hours, in which the position stays.
    worked: Duration,
}

// === impl Watch ===

impl Watch {
    /// `all`: what it shall hold. `begun`: it was given the whole log before this look was asked for.
    pub(super) fn see(&mut self, now: &Replayed, all: &Position, begun: bool, at: Duration) -> Verdict {
        let last = self.last.replace(now.clone());
        let stays = last.as_ref().is_some_and(|last| last.position == now.position);
        if !stays || last.as_ref().is_some_and(|last| last.work != now.work) {
            self.worked = at;
        }
        let rests = stays && begun && now.is_over && last.is_some_and(|last| last.is_over);
        if !rests {
            self.moved = at;
        }
        if rests && (judge(all, &now.position).is_ok() || at.saturating_sub(self.moved) > LOOKS_AGAIN) {
            Verdict::Ended
        } else if at.saturating_sub(self.worked) > STANDS_STILL {
            Verdict::StandsStill
        } else {
            Verdict::GoesOn
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Verdict::{Ended, GoesOn, StandsStill};
    use super::*;

    fn upto(last: u64) -> Position {
        Position::Mysql(format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:1-{last}").parse().expect("GTIDs"))
    }

    /// Looks at a replay of nine transactions: second, how many it has, work, whether it is over.
    fn verdicts(looks: &[(u64, u64, u64, bool)]) -> Vec<Verdict> {
        let mut watch = Watch::default();
        let see = |&(second, has, work, is_over): &(u64, u64, u64, bool)| {
            watch.see(&Replayed { position: upto(has), is_over, work }, &upto(9), true, Duration::from_secs(second))
        };
        looks.iter().map(see).collect()
    }

    #[test]
    fn a_replay_that_has_all_ends_though_its_server_still_tidies_up() {
        assert_eq!(verdicts(&[(0, 8, 1, false), (1, 9, 2, true), (2, 9, 3, true)]), [GoesOn, GoesOn, Ended]);
    }

    #[test]
    fn one_statement_may_take_hours_as_long_as_the_server_works() {
        let looks = [(0, 8, 1, false), (3600, 8, 2, false), (7200, 8, 3, false), (9001, 8, 3, false)];
        assert_eq!(verdicts(&looks), [GoesOn, GoesOn, GoesOn, StandsStill]);
    }

    #[test]
    fn a_log_that_lacks_its_end_is_waited_for_from_the_moment_in_which_the_server_rests() {
        let looks = [(0, 7, 1, false), (60, 7, 2, false), (61, 7, 3, true), (62, 7, 3, true), (82, 7, 3, true)];
        assert_eq!(verdicts(&looks), [GoesOn, GoesOn, GoesOn, GoesOn, Ended]);
    }

    #[test]
    fn nothing_ends_before_the_server_was_given_its_log() {
        let (mut watch, now) = (Watch::default(), Replayed { position: upto(9), is_over: true, work: 0 });
        let seen =
            [(0, false), (60, false), (61, true)].map(|(at, begun)| watch.see(&now, &upto(9), begun, Duration::from_secs(at)));
        assert_eq!(seen, [GoesOn, GoesOn, Ended]);
    }
}
