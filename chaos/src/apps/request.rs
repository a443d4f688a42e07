//! One line of a client's output. `chaos/apps/README.md` defines the format.

use std::str::FromStr;
use std::time::Duration;

use anyhow::{Context as _, Result, bail};

/// Workers in each client.
pub(super) const WORKERS: u32 = 3;
/// Mean time between two requests of a worker.
pub(super) const REQUEST_INTERVAL: Duration = Duration::from_millis(220);

/// A transaction that inserts one row.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Request {
    pub(super) worker: u32,
    pub(super) id: u64,
    /// When the request ended, in Unix milliseconds.
    pub(super) ended_ms: u64,
    /// Whether the client was told that the commit succeeded.
    pub(super) committed: bool,
    pub(super) error: Option<String>,
}

impl FromStr for Request {
    type Err = anyhow::Error;

    fn from_str(line: &str) -> Result<Self> {
        let mut fields = line.trim_end().splitn(5, ' ');
        let mut next = || fields.next().context("too few fields");
        let (worker, id, ended_ms) = (next()?.parse()?, next()?.parse()?, next()?.parse()?);
        let (committed, error) = match next()? {
            "committed" => (true, next().ok()),
            "failed" => (false, Some(next()?)),
            other => bail!("unknown outcome '{other}'"),
        };
        Ok(Self { worker, id, ended_ms, committed, error: error.map(str::to_owned) })
    }
}

/// The current Unix time, comparable with the timestamps that the clients report.
pub(super) fn now_ms() -> u64 {
    jiff::Timestamp::now().as_millisecond().unsigned_abs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn output_line_of_a_committed_request_may_include_an_error_message() {
        let expected = Request { worker: 2, id: 7, ended_ms: 90, committed: true, error: Some("link failure".into()) };
        assert_eq!("2 7 90 committed link failure\n".parse::<Request>().unwrap(), expected);
    }

    #[test]
    fn a_malformed_line_is_an_error() {
        for line in ["", "2 7 90", "2 7 90 failed", "2 7 90 maybe", "2 x 90 committed"] {
            assert!(line.parse::<Request>().is_err(), "{line}");
        }
    }
}
