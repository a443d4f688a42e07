//! One pass over all tables: chooses the next query and evaluates the results.

mod progress;
mod query;
mod range;

use std::collections::VecDeque;
use std::time::Duration;

use super::{Budget, Key, Piece, Table, Tables, Until};
pub use progress::{Place, Unproven};
pub use query::{Ask, Told};
use range::{Compared, Range};

/// Rows of the first piece of a table.
const ROWS: u64 = 1000;
/// Most rows of a piece.
const ROWS_MAX: u64 = 1 << 20;
/// The rows of a piece should be read within about this: in less, and the next one is larger; in more than three times that, smaller.
const AIM: Duration = Duration::from_millis(25);
/// After something that could not be done: at first, and at most.
const AGAIN: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
/// Attempts at a table that the server says it cannot compare.
const ATTEMPTS: u32 = 3;
/// Pieces that are spent on rows among which somebody writes all the time: new ones may come faster than they are compared.
const BUSY: u32 = 64;

/// A walk through all tables.
#[derive(Debug)]
pub struct Pass {
    place: Place,
    tables: VecDeque<Table>,
    /// No table follows those.
    last: bool,
    most: u64,
    /// Up to where rows did not hold still, and how many pieces were spent on them.
    busy: Option<(Key, u32)>,
    range: Range,
    budget: Budget,
    /// Nothing is asked before.
    not_before: Duration,
    failures: u32,
    attempts: u32,
    waits: String,
    random: u64,
}

// === impl Pass ===

impl Pass {
    /// Goes on at `place`; `percent` of one processor is used. `seed`: any number.
    #[must_use]
    pub fn new(place: Place, percent: f64, seed: u64) -> Self {
        Self {
            place,
            tables: VecDeque::new(),
            last: false,
            most: ROWS,
            busy: None,
            range: Range::default(),
            budget: Budget::new(percent),
            not_before: Duration::ZERO,
            failures: 0,
            attempts: 0,
            waits: String::new(),
            random: seed,
        }
    }

    /// How far it is.
    #[must_use]
    pub fn place(&self) -> &Place {
        &self.place
    }

    /// Why it does not go on at the moment; empty else.
    #[must_use]
    pub fn waits(&self) -> &str {
        &self.waits
    }

    /// What to do now. `now` is any clock that never goes back.
    pub fn next(&mut self, now: Duration) -> Ask {
        let wait = self.not_before.saturating_sub(now);
        if wait > Duration::ZERO {
            return Ask::Pause(wait);
        }
        let Some(table) = self.tables.front().cloned() else {
            return if self.last { Ask::Done } else { Ask::Tables(self.place.finished.clone()) };
        };
        if self.place.table.as_ref() != Some(&table) {
            self.begin(table.clone());
        }
        // Before the primary is asked: the own look follows at once, for what is written in between is to be compared anew.
        match self.range.next(&table, &self.place, self.busy.as_ref().map(|(fence, _)| fence), self.most) {
            Ask::Primary { .. } | Ask::Own { .. } if self.budget.wait(now) > Duration::ZERO => Ask::Pause(self.budget.wait(now)),
            ask => ask,
        }
    }

    /// What became of it.
    pub fn told(&mut self, now: Duration, told: Told) {
        let told = match told {
            Told::Tables(theirs, ours) if theirs.version != ours.version => Told::Not(format!(
                "the primary runs {}, this server {}: the check waits until both run the same version",
                theirs.version, ours.version
            )),
            told => told,
        };
        if !matches!(told, Told::Not(_) | Told::Cannot(_) | Told::Later(_)) {
            (self.failures, self.waits) = (0, String::new());
        }
        match told {
            Told::Tables(theirs, ours) => self.take_tables(theirs, ours),
            Told::Look(look) => {
                if self.range.is_own() {
                    self.budget.spent(now, look.took());
                }
                let compared = self.range.look(look);
                self.compared(now, compared);
            }
            Told::Others(others) => self.range.others(others),
            Told::Noted => {
                self.place.differs.extend(self.place.table.as_ref().map(ToString::to_string));
                self.finish();
            }
            Told::TooLong if self.most > 1 => {
                self.most = (self.most / 4).max(1);
                self.range = Range::default();
            }
            Told::TooLong => {
                self.place.note("a row, or the table without a key, is too large to be compared in time");
                self.finish();
            }
            Told::Later(pause) => self.not_before = now + pause,
            Told::Not(why) => {
                let pause = AGAIN.0.saturating_mul(1 << self.failures.min(6)).min(AGAIN.1);
                self.failures += 1;
                self.waits = why;
                self.not_before = now + pause;
                // What was seen is old by then.
                self.range = Range::default();
            }
            Told::Cannot(why) => self.cannot(now, &why),
        }
    }

    fn begin(&mut self, table: Table) {
        (self.place.table, self.place.after, self.place.end) = (Some(table), None, None);
        (self.most, self.attempts, self.range, self.busy) = (ROWS, 0, Range::default(), None);
    }

    fn take_tables(&mut self, theirs: Tables, ours: Tables) {
        // Whoever lists fewer than there are says nothing of those behind its last one.
        let whole = |some: &Tables| some.tables.len() as u64 >= some.left;
        let ends = [&theirs, &ours].into_iter().filter(|some| !whole(some)).filter_map(|some| some.tables.last().cloned());
        let end = ends.min();
        self.last = end.is_none();
        self.place.left = theirs.left.max(ours.left);
        let mut tables = theirs.tables;
        tables.extend(ours.tables);
        tables.sort();
        tables.dedup();
        tables.retain(|table| end.as_ref().is_none_or(|end| table <= end));
        self.tables = tables.into();
    }

    fn compared(&mut self, now: Duration, compared: Compared) {
        match compared {
            Compared::Open => {}
            Compared::Begun { end } => self.place.end = self.place.end.take().or(end),
            Compared::Equal { until, read } => {
                if read < AIM {
                    self.most = (self.most * 2).min(ROWS_MAX);
                } else if read > AIM * 3 {
                    self.most = (self.most / 2).max(1);
                }
                self.busy.take_if(|(fence, _)| until.as_ref() == Some(&*fence));
                self.go_on(until);
                self.spend();
            }
            // At random times: no habit of a writer's keeps step with them. At once the first time, for most likely somebody writes.
            Compared::Again if self.range.is_suspect() => {
                self.not_before = now + Duration::from_millis(20 + random(&mut self.random) % 400);
            }
            Compared::Again => {}
            Compared::Unsteady { until } => {
                self.unsteady(until);
                self.spend();
            }
            Compared::Unreadable => {
                self.place.note("the primary cannot read it: its own copy is damaged");
                self.finish();
            }
        }
    }

    /// The rows up to `until` are proven, or given up in this pass; `None`: all.
    fn go_on(&mut self, until: Option<Key>) {
        self.range = Range::default();
        match until {
            Some(until) => self.place.after = Some(until),
            None => self.finish(),
        }
    }

    /// It changes faster than it can be compared: fewer rows, down to one.
    fn unsteady(&mut self, until: Option<Key>) {
        self.range = Range::default();
        let grows = self.place.after.is_some() && self.place.after == self.place.end;
        match (&until, &self.place.end) {
            // What was there when the table was begun is proven. The next pass sees the rest.
            (None, _) if grows => self.finish(),
            (None, None) => {
                self.place.note("changes constantly, and has no key by which to split it into ranges");
                self.finish();
            }
            _ if self.most > 1 => {
                self.most = (self.most / 2).max(1);
                if self.busy.is_none() {
                    self.busy = until.or_else(|| self.place.end.clone()).map(|fence| (fence, 0));
                }
            }
            _ => {
                self.place.note("some rows change all the time");
                self.go_on(until);
            }
        }
    }

    /// A piece among rows that do not hold still is done: after so many, the rest of them waits for the next pass.
    fn spend(&mut self) {
        let Some((_, pieces)) = &mut self.busy else { return };
        *pieces += 1;
        if *pieces > BUSY
            && let Some((fence, _)) = self.busy.take()
        {
            self.place.note("some rows change all the time");
            self.go_on(Some(fence));
        }
    }

    fn cannot(&mut self, now: Duration, why: &str) {
        self.attempts += 1;
        self.range = Range::default();
        self.not_before = now + AGAIN.0;
        if self.attempts >= ATTEMPTS {
            self.place.note(why);
            self.finish();
        } else if self.attempts + 1 == ATTEMPTS {
            // It may have been altered, and have another key.
            (self.place.after, self.place.end) = (None, None);
        }
    }

    fn finish(&mut self) {
        (self.range, self.busy) = (Range::default(), None);
        self.place.finished = self.tables.pop_front();
        (self.place.table, self.place.after, self.place.end) = (None, None, None);
        self.place.done += 1;
        self.place.left = self.place.left.saturating_sub(1);
    }
}

/// `SplitMix64`.
pub(super) fn random(state: &mut u64) -> u64 {
    *state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
    let mixed = (*state ^ (*state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

impl Piece {
    fn of(table: &Table, after: Option<&Key>, until: Until) -> Self {
        Self { table: table.clone(), after: after.cloned(), until }
    }
}
