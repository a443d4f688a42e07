//! Progress reports for long operations: amount done, rate and remaining time.

use std::io::{IsTerminal as _, Write as _};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant};

use regent_archive::Progress;
use regent_core::Position;

/// Between two lines: where they replace each other, and where they stay.
const EACH: [Duration; 2] = [Duration::from_millis(250), Duration::from_secs(10)];

/// Tells of one step.
pub(crate) struct ProgressReport {
    what: &'static str,
    begun: Instant,
    replaces: bool,
    last: Mutex<Option<Instant>>,
}

// === impl ProgressReport ===

impl ProgressReport {
    /// Begins a step.
    pub(crate) fn new(what: &'static str) -> Self {
        Self { what, begun: Instant::now(), replaces: std::io::stderr().is_terminal(), last: Mutex::default() }
    }

    /// Says how far it is, now and then; in bytes.
    pub(crate) fn tell(&self, progress: Progress) {
        self.now_and_then(|spent| line(self.what, progress, spent));
    }

    /// The same in what positions like `like` are counted in.
    pub(crate) fn tell_amount(&self, progress: Progress, like: &Position) {
        match like {
            Position::Postgres(_) => self.tell(progress),
            _ => self.now_and_then(|spent| {
                let (rate, left) = pace(progress, spent);
                format!("{}: {} of {} transactions, {rate:.0}/s{left}", self.what, progress.done, progress.total)
            }),
        }
    }

    fn now_and_then(&self, line: impl FnOnce(Duration) -> String) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let pause = EACH[usize::from(!self.replaces)];
        if last.unwrap_or(self.begun).elapsed() < pause {
            return;
        }
        *last = Some(Instant::now());
        self.say(&line(self.begun.elapsed()), false);
    }

    /// The step is done.
    pub(crate) fn done(&self, result: &str) {
        self.say(&format!("{}: {result} ({:.1} s)", self.what, self.begun.elapsed().as_secs_f64()), true);
    }

    fn say(&self, line: &str, stays: bool) {
        let (begin, end) = if self.replaces { ("\r\x1b[K", if stays { "\n" } else { "" }) } else { ("", "\n") };
        let _unheard = write!(std::io::stderr().lock(), "{begin}{line}{end}");
    }
}

/// How much a second, and the time that is left, in words.
fn pace(Progress { done, total }: Progress, spent: Duration) -> (f64, String) {
    let rate = done as f64 / spent.as_secs_f64().max(0.001);
    let left = if done == 0 { String::new() } else { format!(", about {:.0} s left", total.saturating_sub(done) as f64 / rate) };
    (rate, left)
}

fn line(what: &str, progress: Progress, spent: Duration) -> String {
    let (rate, left) = pace(progress, spent);
    format!("{what}: {} of {} MiB, {:.0} MiB/s{left}", progress.done >> 20, progress.total >> 20, rate / f64::from(1 << 20))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_time_that_is_left_follows_from_the_rate() {
        let half = Progress { done: 50 << 20, total: 100 << 20 };
        assert_eq!(line("copy", half, Duration::from_secs(5)), "copy: 50 of 100 MiB, 10 MiB/s, about 5 s left");
        assert_eq!(line("copy", Progress { done: 0, total: 1 << 20 }, Duration::ZERO), "copy: 0 of 1 MiB, 0 MiB/s");
    }
}
