//! Aggregates samples in ring buffers of three resolutions, without I/O. Uses under 5 MB even with the longest statements.

use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use regent_engine::profiler::{SLOW_MS, Sample, Session, Statement, Wait};
use serde::Serialize;
use serde_json::{Value, json};

/// The time that each ring covers, in seconds.
const WINDOWS: [u64; 3] = [300, 3600, 86_400];
const BUCKETS: u64 = 60;
/// The most statements in the bucket that is being filled, and in a finished one.
const OPEN_BUCKET_STATEMENTS: usize = 200;
const CLOSED_BUCKET_STATEMENTS: usize = 15;
const MAX_SLOW_QUERIES: usize = 200;
/// Rows in each list of a report.
const MAX_ROWS: usize = 25;
/// A counter increase across a longer gap between samples is ignored, because its timing is unknown.
const MAX_GAP_MS: u64 = 10_000;

/// A statement and its database.
type StatementKey = Arc<(Statement, String)>;

/// The number of sampled sessions for each wait class.
#[derive(Default)]
struct Load(BTreeMap<Wait, u32>);

#[derive(Default)]
pub(super) struct History {
    rings: [VecDeque<Bucket>; WINDOWS.len()],
    /// Ordered by when they were last sampled.
    slow_queries: VecDeque<SlowQuery>,
    last_counters: Option<Counters>,
}

#[derive(Default)]
struct Bucket {
    start_ms: u64,
    samples: u32,
    load: Load,
    increase: Counters,
    statements: BTreeMap<StatementKey, Load>,
}

/// A reading of the clock and the server's counters, or the difference of two.
#[derive(Clone, Copy, Default)]
struct Counters {
    ms: u64,
    operations: u64,
    rollbacks: u64,
}

/// One execution of a slow statement, as of its latest sample.
#[derive(Serialize)]
struct SlowQuery {
    at_ms: u64,
    #[serde(flatten)]
    session: Session,
}

impl History {
    pub(super) fn add(&mut self, sample: &Sample, now_ms: u64) {
        let counters = Counters { ms: now_ms, operations: sample.operations, rollbacks: sample.rollbacks };
        let increase = self.last_counters.replace(counters).and_then(|last| counters.since(last)).unwrap_or_default();
        let keyed = |session: &Session| (Arc::new((session.statement.clone(), session.database.clone())), session.wait);
        let sessions: Vec<_> = sample.sessions.iter().map(keyed).collect();
        for (ring, window_s) in self.rings.iter_mut().zip(WINDOWS) {
            let (first_ms, start_ms) = window_bounds(window_s, now_ms);
            // Also drop buckets in the future, which exist after the clock was set back.
            ring.retain(|bucket| (first_ms..=start_ms).contains(&bucket.start_ms));
            let mut bucket = ring.pop_back().unwrap_or_else(|| Bucket::new(start_ms));
            if bucket.start_ms != start_ms {
                bucket.keep_top(CLOSED_BUCKET_STATEMENTS);
                ring.push_back(std::mem::replace(&mut bucket, Bucket::new(start_ms)));
            }
            bucket.add(&sessions, increase);
            ring.push_back(bucket);
        }
        for session in sample.sessions.iter().filter(|session| session.elapsed_ms >= SLOW_MS).take(MAX_ROWS) {
            // Replace any earlier sample of this execution: one of the same session taken after the execution began.
            self.slow_queries.retain(|seen| seen.session.id != session.id || seen.at_ms + session.elapsed_ms < now_ms);
            self.slow_queries.push_back(SlowQuery { at_ms: now_ms, session: session.clone() });
        }
        self.slow_queries.drain(..self.slow_queries.len().saturating_sub(MAX_SLOW_QUERIES));
    }

    pub(super) fn report(&self, window_s: u64, now_ms: u64) -> Result<Value, String> {
        let chosen = self.rings.iter().zip(WINDOWS).find(|(_, each)| window_s == 0 || window_s == *each);
        let (ring, window_s) = chosen.ok_or_else(|| format!("window_s must be one of {WINDOWS:?}"))?;
        let (from_ms, last_ms) = window_bounds(window_s, now_ms);
        let buckets = || ring.iter().filter(|bucket| (from_ms..=last_ms).contains(&bucket.start_ms));
        let mut total = Bucket::new(from_ms);
        buckets().for_each(|bucket| total.merge(bucket));
        let statements: Vec<_> = top_statements(std::mem::take(&mut total.statements), MAX_ROWS)
            .map(|(key, load)| json!({ "statement": key.0, "database": key.1, "sessions": load.mean(total.samples) }))
            .collect();
        let mut slow: Vec<_> = self.slow_queries.iter().filter(|slow| slow.at_ms >= from_ms).collect();
        slow.sort_by_key(|slow| Reverse(slow.session.elapsed_ms));
        slow.truncate(MAX_ROWS);
        Ok(json!({
            "from_ms": from_ms, "to_ms": last_ms + step_ms(window_s), "step_ms": step_ms(window_s),
            "points": buckets().map(Bucket::to_data_point).collect::<Vec<_>>(), "mean": total.to_data_point(),
            "top_statements": statements, "slow_statements": slow,
        }))
    }
}

impl Bucket {
    fn new(start_ms: u64) -> Self {
        Self { start_ms, ..Self::default() }
    }

    fn add(&mut self, sessions: &[(StatementKey, Wait)], increase: Counters) {
        self.samples += 1;
        self.increase.add(increase);
        for (key, wait) in sessions {
            self.load.add(*wait, 1);
            self.statements.entry(Arc::clone(key)).or_default().add(*wait, 1);
        }
        // Evict half at once, so that a new statement has time to accumulate load before the next eviction.
        if self.statements.len() > OPEN_BUCKET_STATEMENTS {
            self.keep_top(OPEN_BUCKET_STATEMENTS / 2);
        }
    }

    fn merge(&mut self, other: &Self) {
        self.samples += other.samples;
        self.increase.add(other.increase);
        self.load.merge(&other.load);
        for (key, load) in &other.statements {
            self.statements.entry(Arc::clone(key)).or_default().merge(load);
        }
    }

    fn keep_top(&mut self, count: usize) {
        self.statements = top_statements(std::mem::take(&mut self.statements), count).collect();
    }

    fn to_data_point(&self) -> Value {
        let rate = |count: u64| (self.increase.ms > 0).then(|| count as f64 * 1000.0 / self.increase.ms as f64);
        let (throughput, active) = (rate(self.increase.operations), f64::from(self.load.total()) / f64::from(self.samples));
        // Little's law. If no sample caught a session, the latency is unknown, not zero.
        let latency_ms = throughput.filter(|rate| *rate > 0.0 && active > 0.0).map(|rate| 1000.0 * active / rate);
        json!({
            "at_ms": self.start_ms, "samples": self.samples, "sessions": self.load.mean(self.samples),
            "operations_per_s": throughput, "rollbacks_per_s": rate(self.increase.rollbacks), "latency_ms": latency_ms,
        })
    }
}

impl Load {
    fn add(&mut self, wait: Wait, count: u32) {
        *self.0.entry(wait).or_default() += count;
    }

    fn merge(&mut self, other: &Self) {
        other.0.iter().for_each(|(wait, count)| self.add(*wait, *count));
    }

    fn total(&self) -> u32 {
        self.0.values().sum()
    }

    fn mean(&self, samples: u32) -> BTreeMap<Wait, f64> {
        self.0.iter().map(|(wait, count)| (*wait, f64::from(*count) / f64::from(samples))).collect()
    }
}

impl Counters {
    /// `None` after a gap, or if the counters were reset.
    fn since(self, earlier: Self) -> Option<Self> {
        Some(Self {
            ms: self.ms.checked_sub(earlier.ms).filter(|ms| *ms <= MAX_GAP_MS)?,
            operations: self.operations.checked_sub(earlier.operations)?,
            rollbacks: self.rollbacks.checked_sub(earlier.rollbacks)?,
        })
    }

    fn add(&mut self, other: Self) {
        self.ms += other.ms;
        self.operations += other.operations;
        self.rollbacks += other.rollbacks;
    }
}

fn step_ms(window_s: u64) -> u64 {
    window_s * 1000 / BUCKETS
}

/// When the first and the last bucket of a window start.
fn window_bounds(window_s: u64, now_ms: u64) -> (u64, u64) {
    let last_ms = now_ms - now_ms % step_ms(window_s);
    (last_ms.saturating_sub((BUCKETS - 1) * step_ms(window_s)), last_ms)
}

fn top_statements(statements: BTreeMap<StatementKey, Load>, count: usize) -> impl Iterator<Item = (StatementKey, Load)> {
    let mut all: Vec<_> = statements.into_iter().collect();
    all.sort_by_cached_key(|(_, load)| Reverse(load.total()));
    all.into_iter().take(count)
}

#[cfg(test)]
mod tests {
    use regent_core::EngineKind;

    use super::*;

    fn session(id: u64, sql: &str, elapsed_ms: u64) -> Session {
        let statement = Statement::redact(EngineKind::Postgres, sql);
        Session {
            id,
            user: String::new(),
            database: String::new(),
            statement,
            elapsed_ms,
            wait: Wait::Lock,
            state: String::new(),
        }
    }

    #[test]
    fn a_counter_reset_and_a_gap_do_not_distort_the_rates() {
        let mut history = History::default();
        for (second, operations) in [(0, 500), (1, 600), (2, 0), (3, 100), (60, 90_000)] {
            history
                .add(&Sample { sessions: vec![session(1, "COMMIT", 0)], operations, rollbacks: operations / 10 }, second * 1000);
        }
        let report = history.report(300, 60_000).unwrap();
        let mean = ["operations_per_s", "rollbacks_per_s", "latency_ms"].map(|name| report["mean"][name].as_f64().unwrap());
        assert_eq!(mean, [100.0, 10.0, 10.0]);
        assert_eq!(report["points"][1]["operations_per_s"], Value::Null);
        assert_eq!(history.report(300, 400_000).unwrap()["points"], json!([]));
    }

    #[test]
    fn each_slow_execution_is_listed_once() {
        let mut history = History::default();
        for (second, elapsed_ms) in (10..).zip([500, 1500, 2500, 200, 1200]) {
            history.add(&Sample { sessions: vec![session(1, "COMMIT", elapsed_ms)], ..Sample::default() }, second * 1000);
        }
        assert_eq!(history.slow_queries.iter().map(|slow| slow.session.elapsed_ms).collect::<Vec<_>>(), [2500, 1200]);
    }

    #[test]
    fn history_stays_bounded_over_two_days_and_keeps_the_top_statement() {
        let mut history = History::default();
        for minute in 0..2880 {
            let mut sessions: Vec<_> = (1..12).map(|id| session(id, &format!("TABLE t{minute}_{id}"), 1000)).collect();
            sessions.push(session(0, "VACUUM", 0));
            history.add(&Sample { sessions, ..Sample::default() }, minute * 60_000);
        }
        let kept: usize = history.rings[2].iter().map(|bucket| bucket.statements.len()).sum();
        assert!(kept <= 59 * CLOSED_BUCKET_STATEMENTS + OPEN_BUCKET_STATEMENTS && history.slow_queries.len() == MAX_SLOW_QUERIES);
        let heaviest = &history.report(86_400, 2879 * 60_000).unwrap()["top_statements"][0];
        assert_eq!(*heaviest, json!({ "statement": "VACUUM", "database": "", "sessions": { "lock": 1.0 } }));
    }
}
