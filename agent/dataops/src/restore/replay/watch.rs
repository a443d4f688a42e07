//! Decides from successive server observations whether a replay has finished, has stalled or is progressing.

use std::time::Duration;

use regent_archive::restore::check_position;
use regent_core::Position;
use regent_engine::ReplayProgress;

/// How long to wait for a server that is idle but has not reached the target. It may be switching to another log file or
/// timeline.
const IDLE_GRACE: Duration = Duration::from_secs(20);
pub(super) const STALL_TIMEOUT: Duration = Duration::from_secs(1800);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReplayState {
    Running,
    /// The server has nothing more to apply. It may still have missed the target.
    Ended,
    Stalled,
}

/// Tracks the progress of a replay across polls. Times are relative to the start of the replay.
#[derive(Debug, Default)]
pub(super) struct ReplayMonitor {
    last_progress: Option<ReplayProgress>,
    /// When the position last changed, or the server last had something to apply.
    advanced_at: Duration,
    /// When the server last showed activity. One statement may run for hours without changing the position.
    active_at: Duration,
}

impl ReplayMonitor {
    /// Records one poll of the server, and returns the state of the replay. `log_sent` means that the server had been given the
    /// whole WAL or binlog before this poll.
    pub(super) fn observe(&mut self, sample: &ReplayProgress, target: &Position, log_sent: bool, at: Duration) -> ReplayState {
        let last = self.last_progress.replace(sample.clone());
        let is_same = last.as_ref().is_some_and(|last| last.position == sample.position);
        if !is_same || last.as_ref().is_some_and(|last| last.work != sample.work) {
            self.active_at = at;
        }
        let is_idle = is_same && log_sent && sample.is_over && last.is_some_and(|last| last.is_over);
        if !is_idle {
            self.advanced_at = at;
        }
        if is_idle && (check_position(target, &sample.position).is_ok() || at.saturating_sub(self.advanced_at) > IDLE_GRACE) {
            ReplayState::Ended
        } else if at.saturating_sub(self.active_at) > STALL_TIMEOUT {
            ReplayState::Stalled
        } else {
            ReplayState::Running
        }
    }
}

#[cfg(test)]
mod tests {
    use super::ReplayState::{Ended, Running, Stalled};
    use super::*;

    fn gtids_up_to(last: u64) -> Position {
        Position::Mysql(format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:1-{last}").parse().expect("GTIDs"))
    }

    /// Polls a replay of nine transactions. Each poll is (second, transactions applied, work counter, nothing left to apply).
    fn verdicts(polls: &[(u64, u64, u64, bool)]) -> Vec<ReplayState> {
        let mut watch = ReplayMonitor::default();
        let poll = |&(second, applied, work, is_over): &(u64, u64, u64, bool)| {
            watch.observe(
                &ReplayProgress { position: gtids_up_to(applied), is_over, work },
                &gtids_up_to(9),
                true,
                Duration::from_secs(second),
            )
        };
        polls.iter().map(poll).collect()
    }

    #[test]
    fn replay_ends_at_the_target_despite_background_activity() {
        assert_eq!(verdicts(&[(0, 8, 1, false), (1, 9, 2, true), (2, 9, 3, true)]), [Running, Running, Ended]);
    }

    #[test]
    fn long_statement_counts_as_stalled_only_after_server_activity_stops() {
        let polls = [(0, 8, 1, false), (3600, 8, 2, false), (7200, 8, 3, false), (9001, 8, 3, false)];
        assert_eq!(verdicts(&polls), [Running, Running, Running, Stalled]);
    }

    #[test]
    fn replay_of_a_truncated_log_ends_after_the_idle_grace_period() {
        let polls = [(0, 7, 1, false), (60, 7, 2, false), (61, 7, 3, true), (62, 7, 3, true), (82, 7, 3, true)];
        assert_eq!(verdicts(&polls), [Running, Running, Running, Running, Ended]);
    }

    #[test]
    fn replay_does_not_end_before_the_server_has_received_the_whole_log() {
        let (mut watch, sample) = (ReplayMonitor::default(), ReplayProgress { position: gtids_up_to(9), is_over: true, work: 0 });
        let results = [(0, false), (60, false), (61, true)]
            .map(|(at, log_sent)| watch.observe(&sample, &gtids_up_to(9), log_sent, Duration::from_secs(at)));
        assert_eq!(results, [Running, Running, Ended]);
    }
}
