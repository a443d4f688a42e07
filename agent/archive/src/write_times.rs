//! When the bytes of a binlog were written, and where a recovery target therefore cuts it. Pure.
//!
//! MariaDB stamps a transaction with the start of its last statement, and any session can set that time. MySQL lets a privileged
//! session set it. Both write a transaction to the binlog only at its commit, so the growth of the file tells the commit time.
//!
//! The windows follow the log bytes inside a piece, where earlier releases ignore them.

mod sampler;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::layout::Piece;

pub(crate) use sampler::Sampler;

/// The agent reads the position of a piece up to this long after [`Piece::complete`].
const SLACK: SignedDuration = SignedDuration::from_secs(10);

/// The bytes `from..to` were written between `after` and `before`, in µs since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) after: i64,
    pub(crate) before: i64,
}

/// A place in the restored log: the index of a file, and an offset in it.
pub(crate) type Offset = (usize, u64);

/// What is known about the place of a recovery target in the restored log.
#[derive(Debug)]
pub(crate) struct Cut {
    target: Timestamp,
    /// Everything before this was written before the target.
    early: Offset,
    /// Everything from here on was written after the target.
    late: Option<Offset>,
    /// When the window that holds the target ended.
    window_end: Option<i64>,
    /// The newest [`Piece::complete`].
    complete: Option<Timestamp>,
}

/// The bytes that follow the log bytes of a piece, for the windows of each of its extents.
pub(crate) fn encode(windows: &[Vec<Window>]) -> Vec<u8> {
    if windows.iter().all(Vec::is_empty) { Vec::new() } else { serde_json::to_vec(windows).unwrap_or_default() }
}

/// The windows of each extent of a piece. Earlier releases stored none.
pub(crate) fn decode(piece: &Piece, bytes: &[u8]) -> Vec<Vec<Window>> {
    let log = piece.extents.iter().fold(0, |sum, extent| extent.bytes.saturating_add(sum));
    let rest = usize::try_from(log).ok().and_then(|log| bytes.get(log..));
    rest.and_then(|rest| serde_json::from_slice(rest).ok()).unwrap_or_default()
}

impl Cut {
    pub(crate) fn new(target: Timestamp) -> Self {
        Self { target, early: (0, 0), late: None, window_end: None, complete: None }
    }

    /// Takes the windows of the next extent, which was restored at `start`.
    pub(crate) fn see_windows(&mut self, (file, start): Offset, windows: &[Window]) {
        let target = self.target.as_microsecond();
        for window in windows {
            if self.late.is_some() {
                return;
            } else if window.after >= target {
                self.late = Some((file, start + window.from));
            } else if window.before < target {
                self.early = (file, start + window.to);
            } else {
                self.early = self.early.max((file, start + window.from));
                self.window_end = Some(window.before);
            }
        }
    }

    /// Takes the next piece, which ends at `end`. This bounds the error where nobody sampled the binlog.
    pub(crate) fn see_piece(&mut self, end: Offset, complete: Timestamp) {
        // A piece that holds only a part of what was new repeats the time of the one before.
        let is_dated = self.complete.replace(complete).is_some_and(|before| before < complete);
        if is_dated && self.late.is_none() && self.target.duration_since(complete) > SLACK {
            self.early = end;
        }
    }

    /// The first byte that was written after the target, if known.
    pub(crate) fn late(&self) -> Option<Offset> {
        self.late
    }

    /// Whether the transaction that begins at `start` and claims the time `claimed` was committed before the target.
    pub(crate) fn includes(&self, start: Offset, claimed: Timestamp) -> bool {
        if self.late.is_some_and(|late| start >= late) {
            return false;
        }
        // A transaction cannot have committed after the archiver saw it.
        let is_impossible = match self.window_end {
            Some(end) => claimed.as_microsecond() > end.saturating_add(1_000_000),
            None => self.complete.is_some_and(|complete| claimed.duration_since(complete) > SLACK),
        };
        start < self.early || claimed < self.target || is_impossible
    }

    /// Whether the transaction at `start` is judged by its own timestamp alone.
    pub(crate) fn is_unsampled(&self, start: Offset) -> bool {
        self.window_end.is_none() && start >= self.early && self.late.is_none_or(|late| start < late)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    #[test]
    fn the_time_of_the_write_beats_what_a_session_claims() {
        let window = |from, at: i64| Window { from, to: from + 100, after: at * 1_000_000, before: at * 1_000_000 + 10_000 };
        let mut cut = Cut::new(second(50));
        cut.see_windows((0, 1000), &[window(0, 49), window(100, 51)]);
        assert!(cut.includes((0, 1000), second(9999)), "a timestamp in the future");
        assert!(!cut.includes((0, 1100), second(40)), "a long statement");
        assert!(!cut.includes((1, 4), second(40)), "in the next file");
    }

    #[test]
    fn without_samples_the_times_of_the_pieces_overrule_impossible_claims() {
        let mut cut = Cut::new(second(100));
        [(100, 50), (200, 55), (300, 55), (400, 102)].into_iter().for_each(|(end, at)| cut.see_piece((0, end), second(at)));
        assert!(cut.includes((0, 150), second(101)));
        assert!(!cut.includes((0, 250), second(101)), "its piece has no time of its own");
        assert!(cut.includes((0, 350), second(9999)) && cut.is_unsampled((0, 350)));
    }
}
