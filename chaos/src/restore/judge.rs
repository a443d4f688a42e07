//! Whether exactly the rows are there that must be.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use tokio::time::{Instant, sleep};

use crate::record::{Attempt, Outcome, Record};
use crate::workload::{Session, TABLE, Targets};

/// For replicas to apply what they received.
const APPLIED: Duration = Duration::from_secs(60);
/// One query.
const QUERY: Duration = Duration::from_secs(60);

/// What the rows of a restored database say.
#[derive(Debug, Default, PartialEq, Eq)]
struct Discrepancies {
    /// Acknowledged before the instant, and not there.
    lost: Vec<u64>,
    /// Sent after it, and there.
    late: Vec<u64>,
}

/// Compares the rows of every member with what the writer was told, `at` being the instant that was asked for, in the record's time.
///
/// # Errors
/// What is missing or too much, or nobody answers.
pub(super) async fn judge(targets: &Targets, record: &Record, at: u64) -> Result<()> {
    let attempts: Vec<Attempt> = record.attempts()?.collect::<Result<_, _>>()?;
    let until = Instant::now() + APPLIED;
    for target in &targets.members {
        // A replica counts a moment before it lets readers in.
        let mut session = loop {
            match Session::open(targets, target.database, QUERY).await {
                Err(_) if Instant::now() < until => sleep(Duration::from_millis(200)).await,
                opened => break opened.context("connect to a member")?,
            }
        };
        let (held, verdict) = loop {
            let held: BTreeSet<u64> = session.numbers(&format!("SELECT id FROM {TABLE}"), QUERY).await?.into_iter().collect();
            let verdict = Discrepancies::of(&attempts, &held, at);
            if verdict == Discrepancies::default() || Instant::now() > until {
                break (held, verdict);
            }
            sleep(Duration::from_millis(200)).await;
        };
        let (lost, late) = (verdict.lost.len(), verdict.late.len());
        ensure!(
            lost == 0 && late == 0,
            "m{}: {lost} acknowledged rows are lost, {late} are from after: {verdict:?}",
            target.member
        );
        println!("m{}: {} rows: every one that was acknowledged before, and none from after.", target.member, held.len());
    }
    Ok(())
}

/// The same for rows that were read: `at` is in the record's time.
///
/// # Errors
/// Some are missing or too many: the first ones are named, with their times before `at`.
pub(super) fn verdict(record: &Record, held: &BTreeSet<u64>, at: u64) -> Result<()> {
    let attempts: Vec<Attempt> = record.attempts()?.collect::<Result<_, _>>()?;
    let verdict = Discrepancies::of(&attempts, held, at);
    let about = |ids: &[u64]| {
        let named = attempts.iter().filter(|attempt| ids.contains(&attempt.id)).take(5);
        let ms = |ns: u64| (i128::from(ns) - i128::from(at)) as f64 / 1e6;
        let words = named.map(|attempt| {
            let by = attempt.server.map_or(0, |server| server.member);
            format!("{} by m{by}, sent {:.1} ms, answered {:.1} ms", attempt.id, ms(attempt.sent_ns), ms(attempt.ended_ns))
        });
        words.collect::<Vec<_>>().join("; ")
    };
    let Discrepancies { lost, late } = &verdict;
    ensure!(lost.is_empty(), "{} acknowledged rows are LOST ({})", lost.len(), about(lost));
    ensure!(late.is_empty(), "{} rows are from after the instant ({})", late.len(), about(late));
    Ok(())
}

// === impl Discrepancies ===

impl Discrepancies {
    fn of(attempts: &[Attempt], held: &BTreeSet<u64>, at: u64) -> Self {
        let mut verdict = Self::default();
        for attempt in attempts {
            let is_there = held.contains(&attempt.id);
            if attempt.outcome == Outcome::Acked && attempt.ended_ns <= at && !is_there {
                verdict.lost.push(attempt.id);
            }
            if attempt.sent_ns > at && is_there {
                verdict.late.push(attempt.id);
            }
        }
        verdict
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_was_under_way_at_the_instant_may_be_there_or_not() {
        let attempt = |id, sent_ns, ended_ns| Attempt { id, writer: 0, sent_ns, ended_ns, outcome: Outcome::Acked, server: None };
        let attempts = [attempt(1, 10, 20), attempt(2, 90, 110), attempt(3, 101, 120)];
        let of = |held: &[u64]| Discrepancies::of(&attempts, &held.iter().copied().collect(), 100);
        assert_eq!(of(&[1]), Discrepancies::default());
        assert_eq!(of(&[1, 2]), Discrepancies::default());
        assert_eq!(of(&[2, 3]), Discrepancies { lost: vec![1], late: vec![3] });
    }
}
