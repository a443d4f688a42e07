//! Typed timeouts and skips for tests with real processes.
//!
//! Rust's test harness knows only "passed" and "failed". These helpers record timeouts and skips in a [`journal`].
//! `chaos/test.sh` reads it: a timeout is rerun, and a skip fails unless skips are allowed.
//!
//! Use a timeout only for something that is late. Data that is missing or wrong at a deadline needs a plain assertion.

pub mod journal;

use std::fmt::Display;

use journal::Kind;
use tokio::time::error::Elapsed;

/// Like `assert!`, for a deadline: if the condition is false, the test ends with a timeout.
#[macro_export]
macro_rules! assert_in_time {
    ($in_time:expr, $($message:tt)+) => {{
        $crate::journal::record_panics();
        let in_time: bool = $in_time;
        if !in_time {
            $crate::timed_out(format!($($message)+));
        }
    }};
}

/// Ends the test with a timeout.
#[track_caller]
pub fn timed_out(message: impl Display) -> ! {
    journal::record_panics();
    eprintln!("timed out: {message}");
    std::panic::panic_any(TimeoutPanic(message.to_string()))
}

/// Records that this machine cannot run the test. This does not end the test, so the test must return afterwards.
pub fn skip(reason: impl Display) {
    eprintln!("SKIPPED: {reason}");
    journal::record(Kind::Skip, &reason.to_string());
}

/// Unwraps the result of [`tokio::time::timeout`].
pub trait InTime<T> {
    /// Returns the value, or ends the test with a timeout that names what was `awaited`.
    fn in_time(self, awaited: &str) -> T;
}

impl<T> InTime<T> for Result<T, Elapsed> {
    #[track_caller]
    fn in_time(self, awaited: &str) -> T {
        journal::record_panics();
        match self {
            Ok(value) => value,
            Err(_) => timed_out(awaited),
        }
    }
}

/// The panic payload that tells a timeout from a failed assertion.
struct TimeoutPanic(String);
