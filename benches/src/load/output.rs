//! Parses the output of sysbench and pgbench.

use std::time::Duration;

use anyhow::{Context as _, Result};

/// The metrics of one run.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Output {
    /// Transactions that were committed.
    pub(super) transactions: u64,
    /// Transactions per second.
    pub(super) tps: f64,
    /// Mean latency.
    pub(super) mean_ms: f64,
    /// 95th percentile latency. Only for sysbench.
    pub(super) p95_ms: Option<f64>,
}

impl Output {
    /// The run's duration by the benchmark's own clock.
    pub(super) fn duration(self) -> Duration {
        Duration::from_secs_f64(self.transactions as f64 / self.tps)
    }
}

/// Parses the output of `sysbench … run`.
pub(super) fn parse_sysbench(text: &str) -> Result<Output> {
    let line = field(text, "transactions:")?;
    let tps = line.split_once('(').and_then(|(_, rest)| leading_number(rest)).context("find the transactions a second")?;
    let transactions = leading_number(line).context("find the number of transactions")? as u64;
    let mean_ms = leading_number(field(text, "avg:")?).context("find the mean latency")?;
    Ok(Output { transactions, tps, mean_ms, p95_ms: leading_number(field(text, "95th percentile:")?) })
}

/// Parses the output of `pgbench`.
pub(super) fn parse_pgbench(text: &str) -> Result<Output> {
    let number = |name: &str| leading_number(field(text, name)?).with_context(|| format!("find a number after '{name}'"));
    Ok(Output {
        transactions: number("number of transactions actually processed:")? as u64,
        tps: number("tps =")?,
        mean_ms: number("latency average =")?,
        p95_ms: None,
    })
}

/// The rest of the first line that begins with this name.
fn field<'a>(text: &'a str, name: &str) -> Result<&'a str> {
    let found = text.lines().find_map(|line| line.trim_start().strip_prefix(name));
    found.with_context(|| format!("find '{name}' in what the benchmark printed:\n{text}"))
}

fn leading_number(text: &str) -> Option<f64> {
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
    fn parses_sysbench_and_pgbench_output() {
        let expected = Output { transactions: 714, tps: 351.0, mean_ms: 22.63, p95_ms: Some(64.47) };
        assert_eq!(parse_sysbench(SYSBENCH).expect("read"), expected);
        let expected = Output { transactions: 1472, tps: 750.387_173, mean_ms: 10.661, p95_ms: None };
        assert_eq!(parse_pgbench(PGBENCH).expect("read"), expected);
    }

    #[test]
    fn parse_error_includes_full_output() {
        let error = parse_pgbench("pgbench: error: connection refused").expect_err("no result");
        assert!(format!("{error:#}").contains("connection refused"));
    }
}
