//! Simulates two servers and a clock: a log of writes, a replica that applies it late, and a primary that shows it later still.

use std::collections::BTreeMap;
use std::time::Duration;

use proptest::prelude::*;

use super::*;
use crate::ids::MemberId;

const PERCENT: f64 = 2.0;

/// One table, as the log of its writes makes it. `None`: deleted.
struct Simulation {
    log: Vec<(u64, Option<u64>)>,
    /// How much of it the replica has applied.
    applied: usize,
    /// How much of it the primary shows: a commit that waits for an acknowledgement is in the log only.
    visible: usize,
    /// Rows that are wrong on the replica; a write of the row mends it.
    wrong: BTreeMap<u64, Option<u64>>,
    now: Duration,
    /// What looks at the replica have taken.
    worked: Duration,
    random: u64,
    writes_per_s: u64,
    keys: u64,
}

#[derive(Debug, PartialEq)]
enum End {
    Proven,
    Differs,
}

impl Simulation {
    fn new(seed: u64, keys: u64, writes_per_s: u64) -> Self {
        let log: Vec<_> = (0..keys).map(|key| (key, Some(0))).collect();
        let (applied, visible) = (log.len(), log.len());
        let (now, worked) = (Duration::ZERO, Duration::ZERO);
        Self { log, applied, visible, wrong: BTreeMap::new(), now, worked, random: seed, writes_per_s, keys }
    }

    fn below(&mut self, limit: u64) -> u64 {
        pass::random(&mut self.random) % limit
    }

    /// Time passes, and people write; some values go back and forth.
    fn pass(&mut self, time: Duration) {
        self.now += time;
        let expected = time.as_secs_f64() * self.writes_per_s as f64;
        let writes = expected as usize + usize::from((self.below(1000) as f64) < expected.fract() * 1000.0);
        for _ in 0..writes.min(2000) {
            let key = self.below(self.keys + self.keys / 10 + 1);
            let value = if self.below(10) == 0 { None } else { Some(self.below(2)) };
            self.log.push((key, value));
        }
        let waiting = self.below(4) as usize;
        self.visible = self.visible.max(self.log.len().saturating_sub(waiting));
        while self.applied < self.log.len() && self.below(20) != 0 {
            self.apply();
        }
    }

    fn apply(&mut self) {
        let (key, _) = self.log[self.applied];
        self.wrong.remove(&key);
        self.applied += 1;
    }

    fn look(&mut self, piece: &Piece, own: bool) -> Look {
        let upto = if own { self.applied } else { self.visible };
        let mut rows: BTreeMap<u64, u64> = BTreeMap::new();
        let wrong = if own { self.wrong.clone() } else { BTreeMap::new() };
        for (key, value) in self.log[..upto].iter().copied().chain(wrong) {
            match value {
                Some(value) => rows.insert(key, value),
                None => rows.remove(&key),
            };
        }
        let number = |key: &Key| key[0].parse::<u64>().expect("a number");
        let text = |key: u64| vec![key.to_string()];
        let last = rows.last_key_value().map(|(key, _)| text(*key));
        rows.retain(|key, _| piece.after.as_ref().is_none_or(|after| *key > number(after)));
        let mut until = None;
        match &piece.until {
            Until::End => {}
            Until::Key(end) => {
                rows.retain(|key, _| *key <= number(end));
                until = Some(end.clone());
            }
            Until::Rows { most, end } => {
                if let Some(end) = end {
                    rows.retain(|key, _| *key <= number(end));
                    until = Some(end.clone());
                }
                if rows.len() as u64 > *most {
                    rows = rows.into_iter().take(*most as usize).collect();
                    until = rows.last_key_value().map(|(key, _)| text(*key));
                }
            }
        }
        let took = Duration::from_micros(200 + 5 * rows.len() as u64);
        let seen = Seen::Rows { rows: rows.len() as u64, digest: format!("{rows:?}") };
        self.pass(took);
        let took = took.as_micros() as u64;
        Look { seen, until, end: last, position: upto.to_string(), took_us: took, read_us: took, digest_version: 0 }
    }

    fn answer(&mut self, ask: Ask) -> Option<Told> {
        let table = Table { schema: "shop".to_owned(), name: "orders".to_owned(), ..Table::default() };
        Some(match ask {
            Ask::Tables(after) => {
                let tables = if after.is_none() { vec![table] } else { vec![] };
                let tables = Tables { left: tables.len() as u64, tables, ..Tables::default() };
                Told::Tables(tables.clone(), tables)
            }
            Ask::Primary { piece, settled } => {
                if settled {
                    self.visible = self.log.len();
                }
                Told::Look(self.look(&piece, false))
            }
            Ask::Own { piece, reach } => {
                let reach: usize = reach.parse().expect("a position");
                while self.applied < reach {
                    self.apply();
                }
                let look = self.look(&piece, true);
                self.worked += look.took();
                Told::Look(look)
            }
            Ask::Others { .. } => Told::Others(vec![]),
            Ask::Pause(time) => {
                self.pass(time);
                return None;
            }
            Ask::Differs { .. } | Ask::Done => unreachable!("the end"),
        })
    }

    /// Plays a pass to its end.
    fn play(&mut self, seed: u64) -> (End, Place) {
        let mut pass = Pass::new(Place::default(), PERCENT, seed);
        for _ in 0..200_000 {
            match pass.next(self.now) {
                Ask::Done => return (End::Proven, pass.place().clone()),
                Ask::Differs { .. } => return (End::Differs, pass.place().clone()),
                ask => {
                    if let Some(told) = self.answer(ask) {
                        pass.told(self.now, told);
                    }
                }
            }
        }
        panic!("the pass never ends: {:?}", pass.place());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, ..ProptestConfig::default() })]

    #[test]
    fn a_table_that_changes_all_the_time_gives_no_false_alarm(seed: u64, keys in 1_u64..3000, writes in 0_u64..300) {
        let mut world = Simulation::new(seed, keys, writes);
        let (end, _) = world.play(seed);
        prop_assert_eq!(end, End::Proven);
        let duty = world.worked.as_secs_f64() / world.now.as_secs_f64();
        prop_assert!(duty <= PERCENT / 100.0 + 0.001 || world.now < Duration::from_secs(1), "{duty}");
    }

    #[test]
    fn a_wrong_row_is_always_found(seed: u64, keys in 1_u64..3000, at: u64, kind in 0..3) {
        let mut world = Simulation::new(seed, keys, 0);
        let (key, value) = match kind {
            0 => (at % keys, Some(7)),
            1 => (at % keys, None),
            // One too many, behind the last.
            _ => (keys + 5, Some(0)),
        };
        world.wrong.insert(key, value);
        prop_assert_eq!(world.play(seed).0, End::Differs);
    }

    /// Writes elsewhere in the table do not hide it, and are not taken for it.
    #[test]
    fn a_wrong_row_among_rows_that_change_is_found_unless_a_write_mends_it(seed: u64, keys in 500_u64..3000, at: u64) {
        let mut world = Simulation::new(seed, keys, 5);
        let key = at % keys;
        world.wrong.insert(key, Some(7));
        let (end, place) = world.play(seed);
        let mended = !world.wrong.contains_key(&key);
        prop_assert!(end == End::Differs || mended || !place.unproven.is_empty(), "{place:?}");
    }
}

#[test]
fn a_pass_goes_on_where_it_was_interrupted() {
    let mut world = Simulation::new(1, 3000, 0);
    let mut pass = Pass::new(Place::default(), PERCENT, 1);
    while pass.place().after.is_none() {
        let ask = pass.next(world.now);
        if let Some(told) = world.answer(ask) {
            pass.told(world.now, told);
        }
    }
    let text = serde_json::to_string(pass.place()).expect("JSON");
    let place: Place = serde_json::from_str(&text).expect("a place");
    let mut pass = Pass::new(place, PERCENT, 1);
    let tables = pass.next(Duration::ZERO);
    pass.told(Duration::ZERO, world.answer(tables).expect("tables"));
    assert!(matches!(pass.next(Duration::ZERO), Ask::Primary { piece, .. } if piece.after.is_some()));
}

#[test]
fn rows_that_somebody_writes_on_the_replica_all_the_time_are_a_difference() {
    let mut world = Simulation::new(1, 100, 0);
    let mut pass = Pass::new(Place::default(), PERCENT, 1);
    for step in 0..10_000 {
        world.wrong.insert(7, Some(100 + step));
        match pass.next(world.now) {
            Ask::Differs { .. } => return,
            ask => {
                if let Some(told) = world.answer(ask) {
                    pass.told(world.now, told);
                }
            }
        }
    }
    panic!("it is never told: {:?}", pass.place());
}

#[test]
fn servers_of_two_versions_are_not_compared() {
    let tables = |version: &str| Tables { version: version.to_owned(), ..Tables::default() };
    let mut pass = Pass::new(Place::default(), PERCENT, 1);
    pass.told(Duration::ZERO, Told::Tables(tables("8.0.36"), tables("8.4.2")));
    assert!(matches!(pass.next(Duration::ZERO), Ask::Pause(_)) && pass.waits().contains("8.0.36"), "{}", pass.waits());
    pass.told(Duration::from_secs(9), Told::Tables(tables("8.4.2"), tables("8.4.2")));
    assert_eq!((pass.next(Duration::from_secs(9)), pass.waits()), (Ask::Done, ""));
}

#[test]
fn two_replicas_that_agree_put_the_primary_in_doubt() {
    let (right, wrong) = (Seen::Rows { rows: 1, digest: "a".to_owned() }, Seen::Rows { rows: 1, digest: "b".to_owned() });
    let other = |seen: &Seen| vec![(MemberId(3), seen.clone())];
    assert_eq!(judge(&right, &wrong, &other(&right)), Verdict::Replica(MemberId(3)));
    assert_eq!(judge(&right, &wrong, &other(&wrong)), Verdict::Primary(MemberId(3)));
    assert_eq!(judge(&right, &wrong, &other(&Seen::Gone)), Verdict::Unknown);
}
