//! The common result type of all test scenarios: passed, timed out, skipped or failed.
//!
//! An error is a failure unless its *type* says that it is a timeout. Messages are never inspected.
//!
//! A scenario returns `Result<()>` and checks its deadlines with [`ensure_in_time!`](crate::ensure_in_time).
//! [`Verdict::of`] classifies the result, and [`Verdict::and`] combines it with the result of the data check.
//! A program then exits with [`Verdict::exit_code`], and a test calls [`Verdict::assert_passed`].

use std::fmt;
use std::process::ExitStatus;

use anyhow::Result;
use tokio::time::error::Elapsed;

use crate::workload::SessionError;

/// `EX_TEMPFAIL` of `sysexits.h`.
const EXIT_TIMED_OUT: u8 = 75;
/// The status of a skipped test in Automake and Meson.
const EXIT_SKIPPED: u8 = 77;

/// The outcome of a scenario. Variants are ordered from best to worst.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[must_use]
pub enum Verdict {
    /// Every check ran and passed.
    Passed,
    /// A wait reached its deadline, and no check failed. Only this verdict allows a rerun.
    TimedOut(String),
    /// The machine lacks something that the scenario needs.
    Skipped(String),
    /// A check failed, or an error of unknown cause occurred.
    Failed(String),
}

/// The error of a wait that reached its deadline. Data that is missing or wrong at a deadline is never a `Timeout`.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub struct Timeout(pub String);

/// Like `anyhow::ensure!`, for a deadline: if the condition is false, returns a [`Timeout`].
#[macro_export]
macro_rules! ensure_in_time {
    ($in_time:expr, $($message:tt)+) => {{
        let in_time: bool = $in_time;
        if !in_time {
            return Err(::anyhow::Error::new($crate::verdict::Timeout(format!($($message)+))));
        }
    }};
}

/// Whether the error, or one of its causes, has the type of a timeout.
#[must_use]
pub fn is_timeout(error: &anyhow::Error) -> bool {
    error.chain().any(|cause| {
        cause.is::<Timeout>() || cause.is::<Elapsed>() || matches!(cause.downcast_ref(), Some(SessionError::TimedOut(_)))
    })
}

/// Combines two results. Unlike `Result::and`, it never lets a timeout hide a failure.
///
/// # Errors
/// The first failure, or else the first timeout.
pub fn worst_result<T>(first: Result<T>, second: Result<()>) -> Result<T> {
    match (first, second) {
        (Err(timeout), Err(failure)) if is_timeout(&timeout) && !is_timeout(&failure) => {
            Err(failure.context(format!("after a timeout ({timeout:#})")))
        }
        (first, second) => first.and_then(|value| second.map(|()| value)),
    }
}

impl Verdict {
    /// Classifies the result of a scenario.
    pub fn of(result: Result<()>) -> Self {
        result.map_or_else(|error| Self::of_error(&error), |()| Self::Passed)
    }

    /// Classifies an error.
    pub fn of_error(error: &anyhow::Error) -> Self {
        let message = format!("{error:#}");
        if is_timeout(error) { Self::TimedOut(message) } else { Self::Failed(message) }
    }

    /// Reads the verdict of a scenario that ran as a child process.
    pub fn of_exit(status: ExitStatus) -> Self {
        match status.code().and_then(|code| u8::try_from(code).ok()) {
            Some(0) => Self::Passed,
            Some(EXIT_TIMED_OUT) => Self::TimedOut(status.to_string()),
            Some(EXIT_SKIPPED) => Self::Skipped(status.to_string()),
            _ => Self::Failed(status.to_string()),
        }
    }

    /// Returns the worse of two verdicts.
    pub fn and(self, other: Self) -> Self {
        self.max(other)
    }

    /// The exit status of a program with this verdict.
    #[must_use]
    pub fn exit_code(&self) -> u8 {
        match self {
            Self::Passed => 0,
            Self::TimedOut(_) => EXIT_TIMED_OUT,
            Self::Skipped(_) => EXIT_SKIPPED,
            Self::Failed(_) => 1,
        }
    }

    /// Reports the verdict from a `#[test]`. A skip is recorded, and `chaos/test.sh` fails on it.
    ///
    /// # Panics
    /// On a timeout or a failure.
    #[track_caller]
    pub fn assert_passed(self) {
        match self {
            Self::Passed => {}
            Self::TimedOut(message) => regent_testkit::timed_out(message),
            Self::Skipped(reason) => regent_testkit::skip(reason),
            Self::Failed(message) => panic!("{message}"),
        }
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Passed => f.write_str("passed"),
            Self::TimedOut(message) => write!(f, "TIMED OUT: {message}"),
            Self::Skipped(reason) => write!(f, "SKIPPED: {reason}"),
            Self::Failed(message) => write!(f, "FAILED: {message}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt as _;

    use anyhow::{Context as _, anyhow};

    use super::*;

    fn timed_out() -> Result<()> {
        Err(Timeout("no primary".into()).into())
    }

    fn data_loss() -> Result<()> {
        Err(anyhow!("3 acknowledged rows are lost"))
    }

    #[test]
    fn timeout_is_classified_by_type_not_message() {
        assert_eq!(Verdict::of(timed_out().context("round 2")), Verdict::TimedOut("round 2: no primary".into()));
        assert_eq!(Verdict::of(Err(anyhow!("timed out"))), Verdict::Failed("timed out".into()));
    }

    #[test]
    fn data_loss_takes_precedence_over_a_timeout() {
        assert_eq!(Verdict::of(timed_out()).and(Verdict::of(data_loss())), Verdict::of(data_loss()));
        assert!(matches!(Verdict::of(worst_result(timed_out(), data_loss())), Verdict::Failed(_)));
        assert!(matches!(Verdict::of(worst_result(data_loss(), timed_out())), Verdict::Failed(_)));
        assert_eq!(Verdict::of(worst_result(Ok(()), timed_out())), Verdict::of(timed_out()));
    }

    #[test]
    fn an_unknown_exit_status_or_a_signal_is_a_failure() {
        let read = |raw| Verdict::of_exit(ExitStatus::from_raw(raw)).exit_code();
        assert_eq!([0, 1, 75, 77, 101, 124].map(|code| read(code << 8)), [0, 1, 75, 77, 1, 1]);
        assert_eq!(read(9), 1);
    }
}
