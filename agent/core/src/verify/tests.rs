//! Tests the consistency check on simulated servers. The replica applies logged writes with a delay, and they may become visible
//! on the primary even later.

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::ids::MemberId;

const CPU_PERCENT: f64 = 2.0;

/// One table, defined by its log of writes. A `None` value is a delete.
struct Simulation {
    log: Vec<(u64, Option<u64>)>,
    /// The number of log entries that the replica has applied.
    applied: usize,
    /// The number of log entries visible on the primary. A commit that waits for an acknowledgement is logged but not visible.
    visible: usize,
    /// Rows that are wrong on the replica. A write to the row repairs it.
    wrong_rows: BTreeMap<u64, Option<u64>>,
    now: Duration,
    /// The total time of reads on the replica.
    read_time: Duration,
    rng_state: u64,
    writes_per_s: u64,
    key_count: u64,
}

#[derive(Debug, PartialEq)]
enum Outcome {
    Verified,
    Differs,
}

impl Simulation {
    fn new(seed: u64, keys: u64, writes_per_s: u64) -> Self {
        let log: Vec<_> = (0..keys).map(|key| (key, Some(0))).collect();
        let (applied, visible) = (log.len(), log.len());
        let (now, read_time) = (Duration::ZERO, Duration::ZERO);
        Self {
            log,
            applied,
            visible,
            wrong_rows: BTreeMap::new(),
            now,
            read_time,
            rng_state: seed,
            writes_per_s,
            key_count: keys,
        }
    }

    fn random_below(&mut self, limit: u64) -> u64 {
        pass::next_random(&mut self.rng_state) % limit
    }

    /// Advances time with random client writes. Some values change and change back.
    fn advance(&mut self, time: Duration) {
        self.now += time;
        let expected = time.as_secs_f64() * self.writes_per_s as f64;
        let writes = expected as usize + usize::from((self.random_below(1000) as f64) < expected.fract() * 1000.0);
        for _ in 0..writes.min(2000) {
            let key = self.random_below(self.key_count + self.key_count / 10 + 1);
            let value = if self.random_below(10) == 0 { None } else { Some(self.random_below(2)) };
            self.log.push((key, value));
        }
        let waiting = self.random_below(4) as usize;
        self.visible = self.visible.max(self.log.len().saturating_sub(waiting));
        while self.applied < self.log.len() && self.random_below(20) != 0 {
            self.apply();
        }
    }

    fn apply(&mut self) {
        let (key, _) = self.log[self.applied];
        self.wrong_rows.remove(&key);
        self.applied += 1;
    }

    fn read_chunk(&mut self, chunk: &TableChunk, on_replica: bool) -> ChunkRead {
        let upto = if on_replica { self.applied } else { self.visible };
        let mut rows: BTreeMap<u64, u64> = BTreeMap::new();
        let wrong = if on_replica { self.wrong_rows.clone() } else { BTreeMap::new() };
        for (key, value) in self.log[..upto].iter().copied().chain(wrong) {
            match value {
                Some(value) => rows.insert(key, value),
                None => rows.remove(&key),
            };
        }
        let number = |key: &Key| key[0].parse::<u64>().expect("a number");
        let text = |key: u64| vec![key.to_string()];
        let last = rows.last_key_value().map(|(key, _)| text(*key));
        rows.retain(|key, _| chunk.after.as_ref().is_none_or(|after| *key > number(after)));
        let mut until = None;
        match &chunk.until {
            ChunkEnd::End => {}
            ChunkEnd::Key(end) => {
                rows.retain(|key, _| *key <= number(end));
                until = Some(end.clone());
            }
            ChunkEnd::Rows { most: max_rows, end } => {
                if let Some(end) = end {
                    rows.retain(|key, _| *key <= number(end));
                    until = Some(end.clone());
                }
                if rows.len() as u64 > *max_rows {
                    rows = rows.into_iter().take(*max_rows as usize).collect();
                    until = rows.last_key_value().map(|(key, _)| text(*key));
                }
            }
        }
        let took = Duration::from_micros(200 + 5 * rows.len() as u64);
        let seen = ChunkDigest::Rows { rows: rows.len() as u64, digest: format!("{rows:?}") };
        self.advance(took);
        let took = took.as_micros() as u64;
        ChunkRead { seen, until, end: last, position: upto.to_string(), took_us: took, read_us: took, digest_version: 0 }
    }

    fn execute(&mut self, step: PassStep) -> Option<StepResult> {
        let table = Table { schema: "shop".to_owned(), name: "orders".to_owned(), ..Table::default() };
        Some(match step {
            PassStep::Tables(after) => {
                let tables = if after.is_none() { vec![table] } else { vec![] };
                let tables = Tables { left: tables.len() as u64, tables, ..Tables::default() };
                StepResult::Tables(tables.clone(), tables)
            }
            PassStep::Primary { piece, settled } => {
                if settled {
                    self.visible = self.log.len();
                }
                StepResult::Look(self.read_chunk(&piece, false))
            }
            PassStep::Own { piece, reach } => {
                let reach: usize = reach.parse().expect("a position");
                while self.applied < reach {
                    self.apply();
                }
                let read = self.read_chunk(&piece, true);
                self.read_time += read.took();
                StepResult::Look(read)
            }
            PassStep::Others { .. } => StepResult::Others(vec![]),
            PassStep::Pause(time) => {
                self.advance(time);
                return None;
            }
            PassStep::Differs { .. } | PassStep::Done => unreachable!("the caller handles final steps"),
        })
    }

    /// Runs a pass to completion.
    fn run_pass(&mut self, seed: u64) -> (Outcome, PassCursor) {
        let mut pass = Pass::new(PassCursor::default(), CPU_PERCENT, seed);
        for _ in 0..200_000 {
            match pass.next(self.now) {
                PassStep::Done => return (Outcome::Verified, pass.cursor().clone()),
                PassStep::Differs { .. } => return (Outcome::Differs, pass.cursor().clone()),
                step => {
                    if let Some(result) = self.execute(step) {
                        pass.on_result(self.now, result);
                    }
                }
            }
        }
        panic!("the pass never ends: {:?}", pass.cursor());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn constantly_changing_table_gives_no_false_mismatch(seed: u64, keys in 1_u64..3000, writes in 0_u64..300) {
        let mut world = Simulation::new(seed, keys, writes);
        let (end, _) = world.run_pass(seed);
        prop_assert_eq!(end, Outcome::Verified);
        let duty = world.read_time.as_secs_f64() / world.now.as_secs_f64();
        prop_assert!(duty <= CPU_PERCENT / 100.0 + 0.001 || world.now < Duration::from_secs(1), "{duty}");
    }

    #[test]
    fn a_wrong_row_is_always_found(seed: u64, keys in 1_u64..3000, at: u64, kind in 0..3) {
        let mut world = Simulation::new(seed, keys, 0);
        let (key, value) = match kind {
            0 => (at % keys, Some(7)),
            1 => (at % keys, None),
            // An extra row after the last one.
            _ => (keys + 5, Some(0)),
        };
        world.wrong_rows.insert(key, value);
        prop_assert_eq!(world.run_pass(seed).0, Outcome::Differs);
    }

    /// Writes elsewhere in the table neither hide the wrong row nor are mistaken for it.
    #[test]
    fn wrong_row_is_found_under_writes_unless_overwritten(seed: u64, keys in 500_u64..3000, at: u64) {
        let mut world = Simulation::new(seed, keys, 5);
        let key = at % keys;
        world.wrong_rows.insert(key, Some(7));
        let (end, cursor) = world.run_pass(seed);
        let repaired = !world.wrong_rows.contains_key(&key);
        prop_assert!(end == Outcome::Differs || repaired || !cursor.unproven.is_empty(), "{cursor:?}");
    }
}

#[test]
fn interrupted_consistency_check_resumes_at_its_cursor() {
    let mut world = Simulation::new(1, 3000, 0);
    let mut pass = Pass::new(PassCursor::default(), CPU_PERCENT, 1);
    while pass.cursor().after.is_none() {
        let step = pass.next(world.now);
        if let Some(result) = world.execute(step) {
            pass.on_result(world.now, result);
        }
    }
    let text = serde_json::to_string(pass.cursor()).expect("JSON");
    let cursor: PassCursor = serde_json::from_str(&text).expect("a cursor");
    let mut pass = Pass::new(cursor, CPU_PERCENT, 1);
    let tables = pass.next(Duration::ZERO);
    pass.on_result(Duration::ZERO, world.execute(tables).expect("tables"));
    assert!(matches!(pass.next(Duration::ZERO), PassStep::Primary { piece, .. } if piece.after.is_some()));
}

#[test]
fn row_that_keeps_changing_only_on_the_replica_is_reported_as_a_mismatch() {
    let mut world = Simulation::new(1, 100, 0);
    let mut pass = Pass::new(PassCursor::default(), CPU_PERCENT, 1);
    for step in 0..10_000 {
        world.wrong_rows.insert(7, Some(100 + step));
        match pass.next(world.now) {
            PassStep::Differs { .. } => return,
            step => {
                if let Some(result) = world.execute(step) {
                    pass.on_result(world.now, result);
                }
            }
        }
    }
    panic!("the mismatch was never reported: {:?}", pass.cursor());
}

#[test]
fn servers_of_two_versions_are_not_compared() {
    let tables = |version: &str| Tables { version: version.to_owned(), ..Tables::default() };
    let mut pass = Pass::new(PassCursor::default(), CPU_PERCENT, 1);
    pass.on_result(Duration::ZERO, StepResult::Tables(tables("8.0.36"), tables("8.4.2")));
    assert!(
        matches!(pass.next(Duration::ZERO), PassStep::Pause(_)) && pass.wait_reason().contains("8.0.36"),
        "{}",
        pass.wait_reason()
    );
    pass.on_result(Duration::from_secs(9), StepResult::Tables(tables("8.4.2"), tables("8.4.2")));
    assert_eq!((pass.next(Duration::from_secs(9)), pass.wait_reason()), (PassStep::Done, ""));
}

#[test]
fn mismatch_is_blamed_on_the_primary_if_two_replicas_agree() {
    let (right, wrong) =
        (ChunkDigest::Rows { rows: 1, digest: "a".to_owned() }, ChunkDigest::Rows { rows: 1, digest: "b".to_owned() });
    let other = |digest: &ChunkDigest| vec![(MemberId(3), digest.clone())];
    assert_eq!(arbitrate(&right, &wrong, &other(&right)), Verdict::Replica(MemberId(3)));
    assert_eq!(arbitrate(&right, &wrong, &other(&wrong)), Verdict::Primary(MemberId(3)));
    assert_eq!(arbitrate(&right, &wrong, &other(&ChunkDigest::Gone)), Verdict::Unknown);
}
