//! Progress reports for long operations: amount done, rate and remaining time.

use std::io::{IsTerminal as _, Write as _};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use regent_archive::Progress;
use regent_core::Position;

/// Minimum time between two lines: on a terminal, and otherwise.
const PRINT_INTERVALS: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(10)];

/// Reports the progress of one step.
pub(crate) struct ProgressReport {
    step: &'static str,
    started: Instant,
    is_terminal: bool,
    last_printed: Mutex<Option<Instant>>,
}

impl ProgressReport {
    pub(crate) fn new(step: &'static str) -> Self {
        Self { step, started: Instant::now(), is_terminal: std::io::stderr().is_terminal(), last_printed: Mutex::default() }
    }

    /// Reports progress in bytes. Rate-limited.
    pub(crate) fn update(&self, progress: Progress) {
        self.print_throttled(|elapsed| format_line(self.step, progress, elapsed));
    }

    /// Reports progress in the unit of `position`: bytes of WAL, or transactions.
    pub(crate) fn update_replay(&self, progress: Progress, position: &Position) {
        match position {
            Position::Postgres(_) => self.update(progress),
            _ => self.print_throttled(|elapsed| {
                let (rate, left) = rate_and_eta(progress, elapsed);
                format!("{}: {} of {} transactions, {rate:.0}/s{left}", self.step, progress.done, progress.total)
            }),
        }
    }

    pub(crate) fn update_time(&self, reached: jiff::Timestamp) {
        self.print_throttled(|_| format!("{}: up to {reached:.0}", self.step));
    }

    fn print_throttled(&self, line: impl FnOnce(Duration) -> String) {
        let mut last = self.last_printed.lock().unwrap_or_else(PoisonError::into_inner);
        let pause = PRINT_INTERVALS[usize::from(!self.is_terminal)];
        if last.unwrap_or(self.started).elapsed() < pause {
            return;
        }
        *last = Some(Instant::now());
        self.print(&line(self.started.elapsed()), false);
    }

    pub(crate) fn done(&self, result: &str) {
        self.print(&format!("{}: {result} ({:.1} s)", self.step, self.started.elapsed().as_secs_f64()), true);
    }

    fn print(&self, line: &str, is_final: bool) {
        let (begin, end) = if self.is_terminal { ("\r\x1b[K", if is_final { "\n" } else { "" }) } else { ("", "\n") };
        let _written = write!(std::io::stderr().lock(), "{begin}{line}{end}");
    }
}

/// The rate per second, and the remaining time as text.
fn rate_and_eta(Progress { done, total }: Progress, elapsed: Duration) -> (f64, String) {
    let rate = done as f64 / elapsed.as_secs_f64().max(0.001);
    let left = if done == 0 { String::new() } else { format!(", about {:.0} s left", total.saturating_sub(done) as f64 / rate) };
    (rate, left)
}

fn format_line(step: &str, progress: Progress, elapsed: Duration) -> String {
    let (rate, left) = rate_and_eta(progress, elapsed);
    format!("{step}: {} of {} MiB, {:.0} MiB/s{left}", progress.done >> 20, progress.total >> 20, rate / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn remaining_time_is_estimated_from_the_rate() {
        let half = Progress { done: 50 << 20, total: 100 << 20 };
        assert_eq!(format_line("copy", half, Duration::from_secs(5)), "copy: 50 of 100 MiB, 10 MiB/s, about 5 s left");
        assert_eq!(format_line("copy", Progress { done: 0, total: 1 << 20 }, Duration::ZERO), "copy: 0 of 1 MiB, 0 MiB/s");
    }
}
