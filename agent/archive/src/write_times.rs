//! When the bytes of a binlog were written, and where a recovery target therefore cuts it. No I/O.
//!
//! Binlog timestamps are unreliable: MariaDB stamps a transaction with the start of its last statement, and any session can set
//! that time. MySQL lets a privileged session set it. Both servers write a transaction to the binlog only at its commit, so the
//! growth of the file tells the commit time.
//!
//! These write times ([`Window`]) are stored after the log bytes of each piece (archived chunk), where old releases ignore them.

mod sampler;

use jiff::{SignedDuration, Timestamp};
use serde::{Deserialize, Serialize};

use crate::layout::Piece;

pub use sampler::Sampler;

/// The maximum delay between [`Piece::complete`] and the moment at which the agent read the primary's position. A piece can
/// therefore hold writes that are this much newer than its `complete` time.
pub(crate) const MAX_POSITION_DELAY: SignedDuration = SignedDuration::from_secs(10);

/// The bytes `from..to` were written between `after` and `before`, in µs since 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Window {
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) after: i64,
    pub(crate) before: i64,
}

/// A location in the restored binlog: the index of a file, and an offset in it.
pub(crate) type Offset = (usize, u64);

/// The known bounds of a target time's location in the restored binlog.
#[derive(Debug)]
pub(crate) struct TargetBounds {
    target: Timestamp,
    /// Everything before this was written before the target.
    before_target: Offset,
    /// Everything from here on was written after the target.
    after_target: Option<Offset>,
    /// When the window that holds the target ended.
    window_end: Option<i64>,
    /// The time up to which the pieces added so far are complete ([`Piece::complete`]).
    archived_until: Option<Timestamp>,
}

/// Encodes the windows of each extent (byte range) of a piece, to be appended to its log bytes.
pub(crate) fn encode(windows: &[Vec<Window>]) -> Vec<u8> {
    if windows.iter().all(Vec::is_empty) { Vec::new() } else { serde_json::to_vec(windows).unwrap_or_default() }
}

/// The windows of each extent of a piece. Earlier releases stored none.
pub(crate) fn decode(piece: &Piece, bytes: &[u8]) -> Vec<Vec<Window>> {
    let log = piece.extents.iter().fold(0, |sum, extent| extent.bytes.saturating_add(sum));
    let rest = usize::try_from(log).ok().and_then(|log| bytes.get(log..));
    rest.and_then(|rest| serde_json::from_slice(rest).ok()).unwrap_or_default()
}

impl TargetBounds {
    pub(crate) fn new(target: Timestamp) -> Self {
        Self { target, before_target: (0, 0), after_target: None, window_end: None, archived_until: None }
    }

    /// Adds the windows of the next extent, which was restored at `start`.
    pub(crate) fn add_windows(&mut self, (file, start): Offset, windows: &[Window]) {
        let target = self.target.as_microsecond();
        for window in windows {
            if self.after_target.is_some() {
                return;
            } else if window.after >= target {
                self.after_target = Some((file, start + window.from));
            } else if window.before < target {
                self.before_target = (file, start + window.to);
            } else {
                // Several windows overlap the target if the sampler was delayed. Each may hold writes from after it.
                if self.window_end.is_none() {
                    self.before_target = self.before_target.max((file, start + window.from));
                }
                self.window_end = Some(window.before);
            }
        }
    }

    /// Adds the next piece, which ends at `end`. Where no write times were sampled, the piece's `complete` time can still show
    /// that its bytes were written before the target.
    pub(crate) fn add_piece(&mut self, end: Offset, complete: Timestamp) {
        // Ignore a piece that repeats its predecessor's time. The archiver was catching up, so the piece may hold later writes.
        let is_dated = self.archived_until.replace(complete).is_some_and(|before| before < complete);
        if is_dated && self.after_target.is_none() && self.target.duration_since(complete) > MAX_POSITION_DELAY {
            self.before_target = end;
        }
    }

    /// The first byte that was written after the target, if known.
    pub(crate) fn after_target(&self) -> Option<Offset> {
        self.after_target
    }

    /// Whether the transaction that begins at `start` was committed before the target. `claimed` is its binlog timestamp.
    pub(crate) fn includes(&self, start: Offset, claimed: Timestamp) -> bool {
        if self.after_target.is_some_and(|bound| start >= bound) {
            return false;
        }
        // A binlog timestamp must be wrong if the archiver saw the transaction before that time. Such a transaction is included.
        let is_impossible = match self.window_end {
            Some(end) => claimed.as_microsecond() > end.saturating_add(1_000_000),
            None => self.archived_until.is_some_and(|complete| claimed.duration_since(complete) > MAX_POSITION_DELAY),
        };
        start < self.before_target || claimed < self.target || is_impossible
    }

    /// Whether no write time was sampled for the transaction at `start`, so that only its own timestamp dates it.
    pub(crate) fn is_unsampled(&self, start: Offset) -> bool {
        self.window_end.is_none() && start >= self.before_target && self.after_target.is_none_or(|bound| start < bound)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn second(second: i64) -> Timestamp {
        Timestamp::from_second(second).expect("a time")
    }

    #[test]
    fn sampled_write_time_overrides_the_session_timestamp_of_a_transaction() {
        let window = |from, at: i64| Window { from, to: from + 100, after: at * 1_000_000, before: at * 1_000_000 + 10_000 };
        let mut bounds = TargetBounds::new(second(50));
        bounds.add_windows((0, 1000), &[window(0, 49), window(100, 51)]);
        assert!(bounds.includes((0, 1000), second(9999)), "a timestamp in the future");
        assert!(!bounds.includes((0, 1100), second(40)), "a long statement");
        assert!(!bounds.includes((1, 4), second(40)), "in the next file");
    }

    #[test]
    fn commit_time_is_used_when_sampled_write_time_ranges_overlap_the_recovery_target() {
        let window = |from, after, before| Window { from, to: from + 100, after, before };
        let mut bounds = TargetBounds::new(second(50));
        bounds.add_windows((0, 0), &[window(0, 49_989_000, 50_005_000), window(100, 49_999_000, 50_015_000)]);
        assert!(bounds.includes((0, 0), second(50) - SignedDuration::from_millis(2)));
        assert!(!bounds.includes((0, 50), second(50) + SignedDuration::from_millis(2)));
    }

    #[test]
    fn archive_times_override_impossible_timestamps_if_no_write_times_were_sampled() {
        let mut bounds = TargetBounds::new(second(100));
        [(100, 50), (200, 55), (300, 55), (400, 102)].into_iter().for_each(|(end, at)| bounds.add_piece((0, end), second(at)));
        assert!(bounds.includes((0, 150), second(101)));
        assert!(!bounds.includes((0, 250), second(101)), "its chunk has the same archive time as the previous one");
        assert!(bounds.includes((0, 350), second(9999)) && bounds.is_unsampled((0, 350)));
    }
}
