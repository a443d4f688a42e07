//! Computes a connection pool's errors, stalls and lost writes in one round (one injected fault) from its requests.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::request::{Request, WORKERS};

/// Consecutive successes after which a worker counts as recovered. One is too few: a pool can mix good and stale connections.
const STEADY_REQUESTS: usize = 4;

/// The key moments of a round, in Unix milliseconds.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Timeline {
    pub(super) fault_ms: u64,
    /// When the round's last promotion finished. `None` if there was none.
    pub(super) promoted_ms: Option<u64>,
    pub(super) end_ms: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub(super) struct Measurement {
    pub(super) acknowledged: usize,
    /// Number of errors by message.
    pub(super) errors: BTreeMap<String, usize>,
    /// The longest time in which no worker committed.
    pub(super) longest_stall_ms: u64,
    /// See [`recovery_ms`].
    pub(super) recovery_ms: Option<u64>,
    /// IDs of acknowledged rows that the primary lacks.
    pub(super) lost: Vec<u64>,
    /// IDs of rows that exist although their request failed. An application that retries would write them twice.
    pub(super) failed_but_committed: Vec<u64>,
}

impl Measurement {
    /// Requests from before the fault count towards the acknowledged and lost writes, but not towards errors or times.
    pub(super) fn new(requests: &[Request], timeline: Timeline, rows: &BTreeSet<u64>) -> Self {
        let acknowledged = || requests.iter().filter(|request| request.committed);
        let since_fault = || requests.iter().filter(|request| request.ended_ms >= timeline.fault_ms);
        let failed = since_fault().filter(|request| !request.committed);
        let mut errors = BTreeMap::new();
        for message in since_fault().filter_map(|request| request.error.clone()) {
            *errors.entry(message).or_default() += 1;
        }
        Self {
            acknowledged: acknowledged().count(),
            errors,
            longest_stall_ms: longest_stall_ms(requests, timeline),
            recovery_ms: recovery_ms(requests, timeline),
            lost: acknowledged().map(|request| request.id).filter(|id| !rows.contains(id)).collect(),
            failed_but_committed: failed.map(|request| request.id).filter(|id| rows.contains(id)).collect(),
        }
    }
}

/// Whether each worker's last `STEADY_REQUESTS` requests succeeded, all since `since_ms`.
pub(super) fn is_steady(requests: &[Request], since_ms: u64) -> bool {
    steady_from_ms(requests, since_ms).is_some()
}

/// The time from the promotion until every worker commits without further errors. `None` if any worker never recovers.
pub(super) fn recovery_ms(requests: &[Request], timeline: Timeline) -> Option<u64> {
    let promoted_ms = timeline.promoted_ms?;
    Some(steady_from_ms(requests, promoted_ms)? - promoted_ms)
}

fn steady_from_ms(requests: &[Request], since_ms: u64) -> Option<u64> {
    (0..WORKERS).try_fold(since_ms, |latest_ms, worker| {
        let newest_first = requests.iter().rev().filter(|request| request.worker == worker);
        let streak: Vec<_> = newest_first.take_while(|request| request.error.is_none() && request.ended_ms >= since_ms).collect();
        streak.last().filter(|_| streak.len() >= STEADY_REQUESTS).map(|first| first.ended_ms.max(latest_ms))
    })
}

fn longest_stall_ms(requests: &[Request], timeline: Timeline) -> u64 {
    let commits = requests.iter().filter(|request| request.committed).map(|request| request.ended_ms);
    let mut times: Vec<u64> = commits.filter(|ms| *ms > timeline.fault_ms).chain([timeline.fault_ms, timeline.end_ms]).collect();
    times.sort_unstable();
    times.windows(2).map(|pair| pair[1] - pair[0]).max().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    const TIMELINE: Timeline = Timeline { fault_ms: 100, promoted_ms: Some(250), end_ms: 1000 };

    /// Measures fabricated requests. Each worker has one string with one character per 100 ms: `.` is a commit, `x` an error, and
    /// a space no request. A row's ID is the request's end time in ms plus the worker's index.
    fn measure(workers: [&str; WORKERS as usize], rows: impl IntoIterator<Item = u64>) -> Measurement {
        let mut requests = Vec::new();
        for (worker, history) in (0..).zip(workers) {
            for (ended_ms, mark) in (0..).step_by(100).zip(history.chars()).filter(|(_, mark)| *mark != ' ') {
                let error = (mark == 'x').then(|| "read-only".to_owned());
                requests.push(Request { worker, id: ended_ms + u64::from(worker), ended_ms, committed: error.is_none(), error });
            }
        }
        Measurement::new(&requests, TIMELINE, &rows.into_iter().collect())
    }

    #[test]
    fn recovery_ends_after_the_last_error_of_the_slowest_worker() {
        let measured = measure([".x ........", ".x .x......", ".   ......."], []);
        assert_eq!((measured.recovery_ms, measured.longest_stall_ms, measured.errors["read-only"]), (Some(250), 200, 3));
    }

    #[test]
    fn no_recovery_is_recorded_while_any_worker_fails_hangs_or_flaps() {
        for worker in [".xxxxxxxxxx", "..", ".x..x..x..."] {
            assert_eq!(measure(["...........", "...........", worker], []).recovery_ms, None, "{worker}");
        }
    }

    #[test]
    fn ongoing_stall_is_measured_to_the_end_of_the_round() {
        assert_eq!(measure(["..", "..", "..."], []).longest_stall_ms, 800);
    }

    #[test]
    fn lost_writes_and_commits_reported_as_failed_are_detected() {
        let measured = measure(["..xx", "", ""], [100, 300]);
        assert_eq!((measured.lost, measured.failed_but_committed), (vec![0], vec![300]));
    }
}
