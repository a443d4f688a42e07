//! Random archives with failovers, gaps and discarded writes: exactly the advertised recovery window can be restored.

use std::collections::BTreeMap;

use jiff::Timestamp;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use regent_archive::catalogue::Base;
use regent_archive::{BaseId, Began, Catalogue, Extent, Keep, Manifest, Piece, Reign, Wish};
use regent_core::position::{MariadbGtids, Position};
use regent_core::{EngineKind, Epoch};

/// What happens to the archive, one second after the other.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// So many transactions are written, and stored.
    Stores(u64),
    /// The log of so many is lost before it was stored.
    Loses(u64),
    /// Another primary; the old one had stored so many that never counted.
    Fails(u64),
    /// A base is made of a replica that has so many which never count: another primary follows.
    Strays(u64),
    Base,
}

#[derive(Default)]
struct World {
    now: i64,
    written: u64,
    reign: u64,
    after: Option<u64>,
    bases: Vec<Base>,
    pieces: BTreeMap<Reign, Vec<Piece>>,
    began: BTreeMap<Reign, Began>,
    /// Up to which second each base reaches.
    reaches: Vec<(i64, i64)>,
    /// A base reaches on, as long as no log is lost.
    open: Vec<bool>,
    /// What was written when each epoch began, the first one first.
    begins: Vec<u64>,
    /// What each base holds, and whether some of it never counted.
    held: Vec<u64>,
    strays: Vec<bool>,
}

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("an instant")
}

fn reign(epoch: u64) -> Reign {
    Reign { generation: 0, epoch: Epoch(epoch) }
}

fn gtids(origins: impl IntoIterator<Item = (u64, u64)>) -> Position {
    let mut gtids = MariadbGtids::default();
    for (server, sequence) in origins.into_iter().filter(|(_, sequence)| *sequence > 0) {
        gtids.insert(0, u32::try_from(server).expect("few"), sequence);
    }
    Position::Mariadb(gtids)
}

impl World {
    fn play(steps: &[Step]) -> Self {
        let mut world = Self { after: Some(0), ..Self::default() };
        world.begin(None);
        for step in steps {
            world.now += 1;
            match *step {
                Step::Stores(many) => {
                    world.written += many;
                    let written = world.written;
                    world.store(written);
                }
                Step::Loses(many) => {
                    world.written += many;
                    world.gap();
                }
                Step::Fails(excess) => {
                    let written = world.written;
                    if excess > 0 && world.after.is_none() {
                        world.store(written + excess);
                    }
                    world.fail();
                }
                Step::Strays(excess) => {
                    world.base(excess);
                    world.fail();
                }
                Step::Base => world.base(0),
            }
        }
        world
    }

    fn fail(&mut self) {
        let last = self.pieces.get(&reign(self.reign)).and_then(|pieces| pieces.last());
        let last = last.map(|piece| (piece.reign, piece.number));
        self.begin(last.filter(|_| self.after.is_none()));
    }

    /// Each epoch has a server of its own, and all count on: who wrote a transaction, and up to where.
    fn line(&self, sequence: u64) -> Vec<(u64, u64)> {
        let ends = self.begins.iter().skip(1).copied().chain([u64::MAX]);
        let epochs = self.begins.iter().copied().zip(ends).zip(1..);
        epochs.filter(|((from, _), _)| sequence > *from).map(|((_, to), server)| (server, sequence.min(to))).collect()
    }

    /// What a primary says that it holds.
    fn position(&self, sequence: u64) -> Position {
        gtids(self.line(sequence))
    }

    fn begin(&mut self, follows: Option<(Reign, u64)>) {
        self.reign += 1;
        self.begins.push(self.written);
        let reign = reign(self.reign);
        if follows.is_none() && self.after.is_none() {
            self.gap();
        }
        let began = Began {
            reign,
            position: self.position(self.written),
            at: at(self.now),
            member: "m1".to_owned(),
            follows,
            promoted_ms: None,
        };
        self.began.insert(reign, began);
    }

    /// The log begins anew: of use to whoever holds everything until now.
    fn gap(&mut self) {
        self.after = Some(self.written);
        for ((held, stray), open) in self.held.iter().zip(&self.strays).zip(&mut self.open) {
            *open &= *held >= self.written + u64::from(*stray);
        }
    }

    fn store(&mut self, reaches: u64) {
        let after = self.after.take().map(|after| self.position(after));
        let reaches = self.position(reaches);
        let pieces = self.pieces.entry(reign(self.reign)).or_default();
        let number = pieces.len() as u64 + 1;
        pieces.push(Piece {
            reign: reign(self.reign),
            number,
            extents: vec![Extent { file: "binlog.000001".to_owned(), offset: (number - 1) * 10, bytes: 10 }],
            reaches,
            complete: at(self.now),
            behind_s: 0,
            after,
            ended: Vec::new(),
            last: None,
            stored: 10,
            standalone: false,
            starts: None,
        });
        for base in 0..self.bases.len() {
            // Until as much is written instead, nobody can tell.
            if self.open[base] && self.strays[base] && self.written >= self.held[base] {
                (self.open[base], self.reaches[base]) = (false, (1, 0));
            }
        }
        for ((_, to), open) in self.reaches.iter_mut().zip(&self.open) {
            if *open {
                *to = self.now;
            }
        }
    }

    /// A copy says only what was written last.
    fn base(&mut self, excess: u64) {
        let held = self.written + excess;
        let writer = if excess > 0 { Some((self.reign, held)) } else { self.line(held).pop() };
        let manifest = Manifest::new(EngineKind::Mariadb, gtids(writer), at(self.now));
        let id = BaseId::new(at(self.now), u32::try_from(self.bases.len()).expect("few"));
        self.bases.push(Base { id, manifest, verified: None });
        self.reaches.push((self.now, self.now));
        self.open.push(true);
        self.held.push(held);
        self.strays.push(excess > 0);
    }

    fn catalogue(&self) -> Catalogue {
        Catalogue::new(self.bases.clone(), self.pieces.clone(), self.began.clone())
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (0_u64..4).prop_map(Step::Stores),
        1 => (1_u64..4).prop_map(Step::Loses),
        1 => (0_u64..3).prop_map(Step::Fails),
        1 => (1_u64..3).prop_map(Step::Strays),
        2 => Just(Step::Base),
    ];
    prop::collection::vec(step, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, rng_seed: RngSeed::Fixed(18), ..ProptestConfig::default() })]

    #[test]
    fn an_instant_can_be_had_if_and_only_if_the_log_reaches_it_from_a_base(steps in steps(), wish in 0_i64..45) {
        let world = World::play(&steps);
        let catalogue = world.catalogue();
        let possible = world.reaches.iter().any(|(from, to)| (*from..=*to).contains(&wish));
        match catalogue.answer(&Wish::At(at(wish))) {
            Ok(plan) => {
                prop_assert!(possible, "{wish}: {plan:?}");
                let starts = plan.pieces.first().is_none_or(|piece| piece.extents[0].offset == 0);
                prop_assert!(starts, "a log file begins in its middle: {plan:?}");
            }
            Err(refusal) => {
                prop_assert!(!possible, "{wish}: {refusal}; {:?}", world.reaches);
                for nearest in [refusal.before, refusal.after].into_iter().flatten() {
                    prop_assert!(catalogue.answer(&Wish::At(nearest)).is_ok(), "{nearest} was offered");
                }
            }
        }
        let within = catalogue.window().iter().any(|span| span.from <= at(wish) && at(wish) <= span.to);
        prop_assert_eq!(within, possible);
    }

    #[test]
    fn the_log_goes_on_from_a_copy_that_is_not_in_the_store_as_from_one_that_is(steps in steps(), wish in 0_i64..45) {
        let world = World::play(&steps);
        let wish = Wish::At(at(wish));
        let with = |bases: Vec<Base>| Catalogue::new(bases, world.pieces.clone(), world.began.clone());
        for base in &world.bases {
            let stored = with(vec![base.clone()]).answer(&wish).ok();
            prop_assert_eq!(with(Vec::new()).go_on(base.clone(), &wish).ok(), stored);
        }
    }

    #[test]
    fn disposal_takes_nothing_young_and_nothing_that_a_young_base_needs(steps in steps(), cutoff in 0_i64..40) {
        let world = World::play(&steps);
        let names: Vec<BaseId> = world.bases.iter().map(|base| base.id.clone()).collect();
        let due = regent_archive::disposal::due(&world.catalogue(), &names, at(cutoff), false);
        let (old, young): (Vec<Base>, Vec<Base>) = world.bases.iter().cloned().partition(|base| base.manifest.at < at(cutoff));
        prop_assert!(due.bases.iter().eq(old.iter().map(|base| &base.id)));
        let stays = |piece: &Piece| Some((piece.reign, piece.number)) >= due.log_before;
        let mut pieces = world.pieces.clone();
        let before = Catalogue::new(young.clone(), pieces.clone(), world.began.clone());
        prop_assert!(before.line().iter().all(|piece| stays(piece) || piece.complete < at(cutoff)));
        pieces.values_mut().for_each(|pieces| pieces.retain(stays));
        let after = Catalogue::new(young, pieces, world.began.clone());
        for wish in (0..=world.now).map(|second| Wish::At(at(second))) {
            prop_assert_eq!(after.answer(&wish), before.answer(&wish));
        }
    }

    #[test]
    fn what_is_kept_reaches_every_second_of_the_last_days_that_could_be_had(steps in steps(), days in 1_u32..4) {
        let world = World::play(&steps);
        let catalogue = world.catalogue();
        let names: Vec<BaseId> = world.bases.iter().map(|base| base.id.clone()).collect();
        // One second of the world is a quarter of a day.
        let keep = Keep { days, weeks: 0, months: 0 };
        let expired = keep.expired(&catalogue, &names, at(world.now));
        prop_assert!(world.bases.is_empty() || expired.bases.len() < world.bases.len(), "the last good base is gone");
        let bases = world.bases.iter().filter(|base| !expired.bases.contains(&base.id)).cloned().collect();
        let mut pieces = world.pieces.clone();
        if let Some((from, number)) = expired.log_before {
            pieces.retain(|reign, _| *reign >= from);
            if let Some(own) = pieces.get_mut(&from) {
                own.retain(|piece| piece.number >= number);
            }
        }
        let after = Catalogue::new(bases, pieces, world.began.clone());
        let begin = world.now - i64::from(days) * 86_400;
        for second in begin.max(0)..=world.now {
            let wish = Wish::At(at(second));
            prop_assert!(after.answer(&wish).is_ok() || catalogue.answer(&wish).is_err(), "second {second}");
        }
    }
}

#[test]
fn data_that_a_restore_has_replaced_are_kept_as_long_as_all_others_and_not_for_ever() {
    let world = World::play(&[Step::Base, Step::Stores(2), Step::Base, Step::Stores(1)]);
    let (catalogue, names) = (world.catalogue(), world.bases.iter().map(|base| base.id.clone()).collect::<Vec<_>>());
    let keep = Keep { days: 7, weeks: 0, months: 0 };
    // The same data twice: as those of an earlier life, and as those that the cluster has.
    let gone = |days: i64, keep: Keep| {
        let spans = keep.spans(catalogue.bases(), at(world.now + days * 86_400));
        [false, true].map(|goes_on| spans.expired(&catalogue, &names, goes_on).bases.len())
    };
    assert_eq!(gone(1, keep), [0, 0]);
    assert_eq!(gone(8, keep), [2, 1]);
    assert_eq!(gone(8, Keep { months: 1, ..keep }), [1, 1]);
}

#[test]
fn log_whose_first_base_is_still_being_made_stays_even_where_others_take_it_for_an_earlier_life() {
    let world = World::play(&[Step::Stores(2)]);
    let new = world.catalogue();
    let log_before =
        |days: i64| Keep::default().spans(new.bases(), at(world.now + days * 86_400)).expired(&new, &[], false).log_before;
    assert_eq!(log_before(1), None);
    assert!(log_before(8).is_some(), "nothing is kept for ever");
}
