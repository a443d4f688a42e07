//! One consistency check of all tables against the primary (a "pass"): chooses the next query and evaluates the results.

mod progress;
mod query;
mod range;

use std::collections::VecDeque;
use std::time::Duration;

use super::{Budget, ChunkEnd, Key, Table, TableChunk, Tables};
pub use progress::{PassCursor, UnverifiedTable};
pub use query::{PassStep, StepResult};
use range::{Comparison, Range};

/// Rows in the first chunk of a table.
const INITIAL_CHUNK_ROWS: u64 = 1000;
const MAX_CHUNK_ROWS: u64 = 1 << 20;
/// The next chunk grows after a read faster than this, and shrinks after one more than three times slower.
const TARGET_READ_TIME: Duration = Duration::from_millis(25);
/// The initial and the maximum delay after a failure.
const BACKOFF: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// Attempts before skipping a table that the server cannot compare.
const MAX_ATTEMPTS: u32 = 3;
/// The maximum number of chunks compared in a constantly written ("hot") key range. A limit is needed because rows there may
/// arrive faster than they are compared.
const MAX_HOT_CHUNKS: u32 = 64;

/// One comparison of all tables.
#[derive(Debug)]
pub struct Pass {
    cursor: PassCursor,
    tables: VecDeque<Table>,
    is_last_page: bool,
    chunk_rows: u64,
    /// The last key of a constantly changing range, and the number of chunks spent on it.
    hot_range: Option<(Key, u32)>,
    range: Range,
    budget: Budget,
    /// The earliest time of the next query.
    not_before: Duration,
    failures: u32,
    attempts: u32,
    wait_reason: String,
    rng_state: u64,
}

impl Pass {
    /// Resumes at `cursor`, using `percent` of one CPU.
    #[must_use]
    pub fn new(cursor: PassCursor, percent: f64, seed: u64) -> Self {
        Self {
            cursor,
            tables: VecDeque::new(),
            is_last_page: false,
            chunk_rows: INITIAL_CHUNK_ROWS,
            hot_range: None,
            range: Range::default(),
            budget: Budget::new(percent),
            not_before: Duration::ZERO,
            failures: 0,
            attempts: 0,
            wait_reason: String::new(),
            rng_state: seed,
        }
    }

    /// Compares only `tables`.
    #[must_use]
    pub fn of_tables(tables: Vec<Table>, percent: f64, seed: u64) -> Self {
        let cursor = PassCursor { left: tables.len() as u64, ..PassCursor::default() };
        Self { tables: tables.into(), is_last_page: true, ..Self::new(cursor, percent, seed) }
    }

    #[must_use]
    pub fn cursor(&self) -> &PassCursor {
        &self.cursor
    }

    /// Whether no read is waiting to be compared with another, so that a pause does no harm.
    #[must_use]
    pub fn is_between_chunks(&self) -> bool {
        self.range.is_new()
    }

    /// Why the pass is waiting, or empty.
    #[must_use]
    pub fn wait_reason(&self) -> &str {
        &self.wait_reason
    }

    /// Returns the next step. `now` is any monotonic clock.
    pub fn next(&mut self, now: Duration) -> PassStep {
        let wait = self.not_before.saturating_sub(now);
        if wait > Duration::ZERO {
            return PassStep::Pause(wait);
        }
        let Some(table) = self.tables.front().cloned() else {
            return if self.is_last_page { PassStep::Done } else { PassStep::Tables(self.cursor.finished.clone()) };
        };
        if self.cursor.table.as_ref() != Some(&table) {
            self.start_table(table.clone());
        }
        // Wait for the local CPU budget before reading the primary, so that the local read can follow at once. A write between
        // the two reads forces a retry.
        match self.range.next_step(&table, &self.cursor, self.hot_range.as_ref().map(|(hot_end, _)| hot_end), self.chunk_rows) {
            PassStep::Primary { .. } | PassStep::Own { .. } if self.budget.wait(now) > Duration::ZERO => {
                PassStep::Pause(self.budget.wait(now))
            }
            step => step,
        }
    }

    /// Handles the result of the last step.
    pub fn on_result(&mut self, now: Duration, result: StepResult) {
        let result = match result {
            StepResult::Tables(primary, local) if primary.version != local.version => StepResult::Not(format!(
                "the primary runs {}, this server {}: the check waits until both run the same version",
                primary.version, local.version
            )),
            result => result,
        };
        if !matches!(result, StepResult::Not(_) | StepResult::Cannot(_) | StepResult::Later(_)) {
            (self.failures, self.wait_reason) = (0, String::new());
        }
        match result {
            StepResult::Tables(primary, local) => self.merge_tables(primary, local),
            StepResult::Look(read) => {
                if self.range.reads_local() {
                    self.budget.charge(now, read.took());
                }
                let comparison = self.range.on_read(read);
                self.apply_comparison(now, comparison);
            }
            StepResult::Others(others) => self.range.on_other_digests(others),
            StepResult::Noted => {
                self.cursor.differs.extend(self.cursor.table.as_ref().map(ToString::to_string));
                self.finish_table();
            }
            StepResult::TooLong if self.chunk_rows > 1 => {
                self.chunk_rows = (self.chunk_rows / 4).max(1);
                self.range = Range::default();
            }
            StepResult::TooLong => {
                self.cursor.mark_unverified("a row, or the table without a key, is too large to be compared in time");
                self.finish_table();
            }
            StepResult::Later(pause) => self.not_before = now + pause,
            StepResult::Not(reason) => {
                let pause = BACKOFF.0.saturating_mul(1 << self.failures.min(6)).min(BACKOFF.1);
                self.failures += 1;
                self.wait_reason = reason;
                self.not_before = now + pause;
                // The earlier reads will be stale after the pause, so restart this range.
                self.range = Range::default();
            }
            StepResult::Cannot(reason) => self.retry_or_skip(now, &reason),
        }
    }

    fn start_table(&mut self, table: Table) {
        (self.cursor.table, self.cursor.after, self.cursor.end) = (Some(table), None, None);
        (self.chunk_rows, self.attempts, self.range, self.hot_range) = (INITIAL_CHUNK_ROWS, 0, Range::default(), None);
    }

    fn merge_tables(&mut self, primary: Tables, local: Tables) {
        // A partial list says nothing about the tables after its last entry, so merge only up to the earliest such entry.
        let is_complete = |page: &Tables| page.tables.len() as u64 >= page.left;
        let ends =
            [&primary, &local].into_iter().filter(|page| !is_complete(page)).filter_map(|page| page.tables.last().cloned());
        let end = ends.min();
        self.is_last_page = end.is_none();
        self.cursor.left = primary.left.max(local.left);
        let mut tables = primary.tables;
        tables.extend(local.tables);
        tables.sort();
        tables.dedup();
        tables.retain(|table| end.as_ref().is_none_or(|end| table <= end));
        self.tables = tables.into();
    }

    fn apply_comparison(&mut self, now: Duration, outcome: Comparison) {
        match outcome {
            Comparison::Pending => {}
            Comparison::Started { end } => self.cursor.end = self.cursor.end.take().or(end),
            Comparison::Equal { last_key: until, read_time } => {
                if read_time < TARGET_READ_TIME {
                    self.chunk_rows = (self.chunk_rows * 2).min(MAX_CHUNK_ROWS);
                } else if read_time > TARGET_READ_TIME * 3 {
                    self.chunk_rows = (self.chunk_rows / 2).max(1);
                }
                self.hot_range.take_if(|(hot_end, _)| until.as_ref() == Some(&*hot_end));
                self.advance(until);
                self.count_hot_chunk();
            }
            // Retry at random times, so that a periodic writer cannot coincide with every read. The first retry is immediate,
            // because a concurrent write is the likely cause.
            Comparison::Retry if self.range.is_suspect() => {
                self.not_before = now + Duration::from_millis(20 + next_random(&mut self.rng_state) % 400);
            }
            Comparison::Retry => {}
            Comparison::Unstable { last_key: until } => {
                self.on_unstable(until);
                self.count_hot_chunk();
            }
            Comparison::Unreadable => {
                self.cursor.mark_unverified("the primary cannot read it: its own copy is damaged");
                self.finish_table();
            }
        }
    }

    /// Moves past the rows up to `until`, which are verified or skipped. `None` finishes the table.
    fn advance(&mut self, until: Option<Key>) {
        self.range = Range::default();
        match until {
            Some(until) => self.cursor.after = Some(until),
            None => self.finish_table(),
        }
    }

    /// Shrinks a chunk that changes faster than it can be compared, down to one row.
    fn on_unstable(&mut self, until: Option<Key>) {
        self.range = Range::default();
        let past_end = self.cursor.after.is_some() && self.cursor.after == self.cursor.end;
        match (&until, &self.cursor.end) {
            // The rows that existed when the scan started are verified. The next pass covers the rest.
            (None, _) if past_end => self.finish_table(),
            (None, None) => {
                self.cursor.mark_unverified("changes constantly, and has no key by which to split it into ranges");
                self.finish_table();
            }
            _ if self.chunk_rows > 1 => {
                self.chunk_rows = (self.chunk_rows / 2).max(1);
                if self.hot_range.is_none() {
                    self.hot_range = until.or_else(|| self.cursor.end.clone()).map(|hot_end| (hot_end, 0));
                }
            }
            _ => {
                self.cursor.mark_unverified("some rows change all the time");
                self.advance(until);
            }
        }
    }

    /// Counts a chunk of the constantly changing ("hot") range. Beyond the limit, the rest of that range waits for the next pass.
    fn count_hot_chunk(&mut self) {
        let Some((_, chunks)) = &mut self.hot_range else { return };
        *chunks += 1;
        if *chunks > MAX_HOT_CHUNKS
            && let Some((hot_end, _)) = self.hot_range.take()
        {
            self.cursor.mark_unverified("some rows change all the time");
            self.advance(Some(hot_end));
        }
    }

    fn retry_or_skip(&mut self, now: Duration, reason: &str) {
        self.attempts += 1;
        self.range = Range::default();
        self.not_before = now + BACKOFF.0;
        if self.attempts >= MAX_ATTEMPTS {
            self.cursor.mark_unverified(reason);
            self.finish_table();
        } else if self.attempts + 1 == MAX_ATTEMPTS {
            // The table may have been altered and have a different key now, so make the last attempt from its first row.
            (self.cursor.after, self.cursor.end) = (None, None);
        }
    }

    fn finish_table(&mut self) {
        (self.range, self.hot_range) = (Range::default(), None);
        self.cursor.finished = self.tables.pop_front();
        (self.cursor.table, self.cursor.after, self.cursor.end) = (None, None, None);
        self.cursor.done += 1;
        self.cursor.left = self.cursor.left.saturating_sub(1);
    }
}

/// Returns the next number of the `SplitMix64` pseudorandom generator.
pub(super) fn next_random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

impl TableChunk {
    fn new(table: &Table, after: Option<&Key>, until: ChunkEnd) -> Self {
        Self { table: table.clone(), after: after.cloned(), until }
    }
}
