//! Remembers the server's crashes. A server that restarts quickly would otherwise look healthy nearly all the time.

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use regent_core::message::Report;
use regent_core::{Clocks, Reason};

/// This many crashes within [`WINDOW`] are no accident.
const REPEATED: usize = 3;
const WINDOW: Duration = Duration::from_secs(600);
/// After this long without a crash, the member counts as healthy again, with a warning.
const QUIET: Duration = Duration::from_secs(60);
const REMEMBERED_MAX: usize = 1000;

#[derive(Debug, Default)]
pub(crate) struct Crashes(Mutex<VecDeque<Clocks>>);

impl Crashes {
    pub(crate) fn record(&self, now: Clocks) {
        let mut times = self.lock();
        times.push_front(now);
        times.truncate(REMEMBERED_MAX);
    }

    /// Call it when the data have been replaced.
    pub(crate) fn forget(&self) {
        self.lock().clear();
    }

    pub(crate) fn last(&self) -> Option<Clocks> {
        self.lock().front().copied()
    }

    pub(crate) fn add_to(&self, report: &mut Report, now: Clocks) {
        let times = self.lock();
        let count = times.iter().take_while(|at| now.at_least_since(**at) < WINDOW).count();
        if count < REPEATED {
            return;
        }
        let message =
            Reason::ServerCrashing.tag(format!("the server crashed {count} times in {} minutes", WINDOW.as_secs() / 60));
        match report.trouble.as_str() {
            _ if now.at_least_since(times[0]) >= QUIET => report.warnings.push(message),
            "" => report.trouble = message,
            other => report.trouble = format!("{message}; {other}"),
        }
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<Clocks>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn repeated_crashes_are_a_problem_then_a_warning_and_then_forgotten() {
        let (crashes, at) = (Crashes::default(), |s| Clocks { boot: Duration::from_secs(s), raw: Duration::from_secs(s) });
        let shown = |s| {
            let mut report = Report::default();
            crashes.add_to(&mut report, at(s));
            (report.trouble, report.warnings.concat())
        };
        let (message, none) = ("the server crashed 3 times in 10 minutes [ServerCrashing]".to_owned(), String::new());
        crashes.record(at(0));
        crashes.record(at(30));
        assert_eq!(shown(31), (none.clone(), none.clone()));
        crashes.record(at(60));
        assert_eq!(shown(61), (message.clone(), none.clone()));
        assert_eq!(shown(200), (none.clone(), message));
        assert_eq!(shown(700), (none.clone(), none));
    }
}
