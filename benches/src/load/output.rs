//! What the benchmarks print.

use std::time::Duration;

use anyhow::{Context as _, Result};

/// The figures of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Output {
    /// Transactions that were committed.
    pub(super) transactions: u64,
    /// The same, a second.
    pub(super) tps: f64,
    /// Mean time of one, ms.
    pub(super) mean_ms: f64,
    /// 95 of 100 took no longer, ms; sysbench only.
    pub(super) p95_ms: Option<f64>,
}

// === impl Output ===

impl Output {
    /// For how long its clock has run.
    pub(super) fn length(self) -> Duration {
        Duration::from_secs_f64(self.transactions as f64 / self.tps)
    }
}

/// Reads what `sysbench … run` has printed.
pub(super) fn sysbench(text: &str) -> Result<Output> {
    let done = after(text, "transactions:")?;
    let tps = done.split_once('(').and_then(|(_, rest)| first(rest)).context("find the transactions a second")?;
    let transactions = first(done).context("find the number of transactions")? as u64;
    let mean_ms = first(after(text, "avg:")?).context("find the mean latency")?;
    Ok(Output { transactions, tps, mean_ms, p95_ms: first(after(text, "95th percentile:")?) })
}

/// Reads what `pgbench` has printed.
pub(super) fn pgbench(text: &str) -> Result<Output> {
    let number = |name: &str| first(after(text, name)?).with_context(|| format!("find a number after '{name}'"));
    Ok(Output {
        transactions: number("number of transactions actually processed:")? as u64,
        tps: number("tps =")?,
        mean_ms: number("latency average =")?,
        p95_ms: None,
    })
}

/// The rest of the first line that begins with this name.
fn after<'a>(text: &'a str, name: &str) -> Result<&'a str> {
    let found = text.lines().find_map(|line| line.trim_start().strip_prefix(name));
    found.with_context(|| format!("find '{name}' in what the benchmark printed:\n{text}"))
}

/// The number that a text begins with.
fn first(text: &str) -> Option<f64> {
    text.split_whitespace().next()?.trim_end_matches(|letter: char| !letter.is_ascii_digit()).parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const SYSBENCH: &str = "\
SQL statistics:
    queries performed:
        read:                            0
        write:                           714
        other:                           0
        total:                           714
    transactions:                        714    (351.00 per sec.)
    queries:                             714    (351.00 per sec.)
    ignored errors:                      0      (0.00 per sec.)
    reconnects:                          0      (0.00 per sec.)

General statistics:
    total time:                          2.0337s
    total number of events:              714

Latency (ms):
         min:                                    2.50
         avg:                                   22.63
         max:                                  120.18
         95th percentile:                       64.47
         sum:                                16158.07
";

    const PGBENCH: &str = "\
pgbench (17.12 (Debian 17.12-0+deb13u1))
transaction type: <builtin: simple update>
scaling factor: 10
query mode: simple
number of clients: 8
number of threads: 2
maximum number of tries: 1
duration: 2 s
number of transactions actually processed: 1472
number of failed transactions: 0 (0.000%)
latency average = 10.661 ms
initial connection time = 73.492 ms
tps = 750.387173 (without initial connection time)
";

    #[test]
    fn what_the_benchmarks_print_is_read() {
        let expected = Output { transactions: 714, tps: 351.0, mean_ms: 22.63, p95_ms: Some(64.47) };
        assert_eq!(sysbench(SYSBENCH).expect("read"), expected);
        let expected = Output { transactions: 1472, tps: 750.387_173, mean_ms: 10.661, p95_ms: None };
        assert_eq!(pgbench(PGBENCH).expect("read"), expected);
    }

    #[test]
    fn what_is_no_result_is_shown_whole() {
        let error = pgbench("pgbench: error: connection refused").expect_err("no result");
        assert!(format!("{error:#}").contains("connection refused"));
    }
}
