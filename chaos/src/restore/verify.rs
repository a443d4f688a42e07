//! Checks that a restore has exactly the rows of its recovery target.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::{Instant, sleep};

use crate::checker::Discrepancies;
use crate::record::{Attempt, Outcome, WriteLog};
use crate::workload::{Session, TABLE, Targets};

/// Time for replicas to apply what they received.
const APPLY_TIMEOUT: Duration = Duration::from_secs(60);
const QUERY_TIMEOUT: Duration = Duration::from_secs(60);

/// Compares every member's rows with the clients' write log. `target_ns` is the recovery target, in ns since that log began.
pub(super) async fn check_members(targets: &Targets, write_log: &WriteLog, target_ns: u64) -> Result<()> {
    let attempts: Vec<Attempt> = write_log.attempts()?.collect::<Result<_, _>>()?;
    let deadline = Instant::now() + APPLY_TIMEOUT;
    for target in &targets.members {
        // Retry the connection, because a replica counts as healthy shortly before it accepts clients.
        let mut session = loop {
            match Session::open(targets, target.database, QUERY_TIMEOUT).await {
                Err(_) if Instant::now() < deadline => sleep(Duration::from_millis(200)).await,
                opened => break opened.context("connect to a member")?,
            }
        };
        let (rows, diff) = loop {
            let rows: BTreeSet<u64> =
                session.query_numbers(&format!("SELECT id FROM {TABLE}"), QUERY_TIMEOUT).await?.into_iter().collect();
            let diff = compare_at(&attempts, &rows, target_ns);
            if diff == Discrepancies::default() || Instant::now() > deadline {
                break (rows, diff);
            }
            sleep(Duration::from_millis(200)).await;
        };
        let (lost, late) = (diff.lost.len(), diff.phantom.len());
        ensure!(lost == 0 && late == 0, "m{}: {lost} acknowledged rows are lost, {late} are from after: {diff:?}", target.member);
        println!("m{}: {} rows: every one that was acknowledged before, and none from after.", target.member, rows.len());
    }
    Ok(())
}

/// Like [`check_members`], for rows that were already read.
///
/// # Errors
/// If rows are missing or unexpected. The message lists the first ones, with their times relative to `target_ns`.
pub(super) fn check_rows(write_log: &WriteLog, rows: &BTreeSet<u64>, target_ns: u64) -> Result<()> {
    let attempts: Vec<Attempt> = write_log.attempts()?.collect::<Result<_, _>>()?;
    let diff = compare_at(&attempts, rows, target_ns);
    let describe = |ids: &[u64]| {
        let examples = attempts.iter().filter(|attempt| ids.contains(&attempt.id)).take(5);
        let ms = |ns: u64| (i128::from(ns) - i128::from(target_ns)) as f64 / 1e6;
        let lines = examples.map(|attempt| {
            let member = attempt.server.map_or(0, |server| server.member);
            format!("{} by m{member}, sent {:.1} ms, answered {:.1} ms", attempt.id, ms(attempt.sent_ns), ms(attempt.ended_ns))
        });
        lines.collect::<Vec<_>>().join("; ")
    };
    let Discrepancies { lost, phantom: late, .. } = &diff;
    ensure!(lost.is_empty(), "{} acknowledged rows are LOST ({})", lost.len(), describe(lost));
    ensure!(late.is_empty(), "{} rows are from after the recovery target ({})", late.len(), describe(late));
    Ok(())
}

/// Compares the restored `rows` with the writes up to the recovery target `target_ns`. A row whose write was sent after the
/// target must not exist, and is reported in `phantom`.
fn compare_at(attempts: &[Attempt], rows: &BTreeSet<u64>, target_ns: u64) -> Discrepancies<u64> {
    let at_target = attempts.iter().map(|attempt| match attempt.outcome {
        _ if attempt.sent_ns > target_ns => (attempt.id, Outcome::Failed),
        Outcome::Acked if attempt.ended_ns <= target_ns => (attempt.id, Outcome::Acked),
        _ => (attempt.id, Outcome::Unknown),
    });
    // A row without an entry in the write log has an unknown outcome, because its write may still be in flight.
    let defaults = rows.iter().map(|id| (*id, Outcome::Unknown));
    Discrepancies::find(defaults.chain(at_target), rows.iter().copied().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_in_flight_at_the_target_may_be_present_or_absent() {
        let attempt = |id, sent_ns, ended_ns| Attempt { id, writer: 0, sent_ns, ended_ns, outcome: Outcome::Acked, server: None };
        let attempts = [attempt(1, 10, 20), attempt(2, 90, 110), attempt(3, 101, 120)];
        let diff = |rows: &[u64]| compare_at(&attempts, &rows.iter().copied().collect(), 100);
        assert_eq!(diff(&[1]), Discrepancies::default());
        assert_eq!(diff(&[1, 2]), Discrepancies::default());
        assert_eq!(diff(&[2, 3]), Discrepancies { lost: vec![1], phantom: vec![3], duplicate: vec![] });
    }
}
