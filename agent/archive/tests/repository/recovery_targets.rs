//! Random archives with failovers, gaps and discarded writes: exactly the advertised recovery window can be restored.

use std::collections::BTreeMap;

use jiff::Timestamp;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use regent_archive::catalogue::BaseBackup;
use regent_archive::{BaseId, Catalogue, EpochId, EpochStart, Extent, Manifest, Piece, RecoveryTarget, RetentionPolicy};
use regent_core::position::{MariadbGtids, Position};
use regent_core::{EngineKind, Epoch};

/// An event in the archive. Each takes one second.
#[derive(Clone, Copy, Debug)]
enum Step {
    /// This many transactions are written and archived.
    Archive(u64),
    /// This many transactions are purged before they are archived.
    Gap(u64),
    /// A failover discards this many archived transactions.
    Failover(u64),
    /// A base backup of a replica with this many extra transactions, which a failover then discards.
    DivergedBase(u64),
    Base,
}

#[derive(Default)]
struct Model {
    now: i64,
    written_txns: u64,
    epoch: u64,
    gap_end: Option<u64>,
    bases: Vec<BaseBackup>,
    pieces: BTreeMap<EpochId, Vec<Piece>>,
    epochs: BTreeMap<EpochId, EpochStart>,
    /// The first and last restorable second of each base backup.
    windows: Vec<(i64, i64)>,
    /// Whether each backup's window still grows. A gap in the archive ends that.
    growing: Vec<bool>,
    /// The number of transactions at the start of each epoch, in order.
    epoch_starts: Vec<u64>,
    /// The number of transactions in each base backup, and whether some were discarded.
    positions: Vec<u64>,
    diverged: Vec<bool>,
}

fn timestamp(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("a valid timestamp")
}

fn epoch_id(epoch: u64) -> EpochId {
    EpochId { generation: 0, epoch: Epoch(epoch) }
}

fn gtids(origins: impl IntoIterator<Item = (u64, u64)>) -> Position {
    let mut gtids = MariadbGtids::default();
    for (server, sequence) in origins.into_iter().filter(|(_, sequence)| *sequence > 0) {
        gtids.insert(0, u32::try_from(server).expect("in range"), sequence);
    }
    Position::Mariadb(gtids)
}

impl Model {
    fn run(steps: &[Step]) -> Self {
        let mut model = Self { gap_end: Some(0), ..Self::default() };
        model.start_epoch(None);
        for step in steps {
            model.now += 1;
            match *step {
                Step::Archive(count) => {
                    model.written_txns += count;
                    let written = model.written_txns;
                    model.archive(written);
                }
                Step::Gap(count) => {
                    model.written_txns += count;
                    model.gap();
                }
                Step::Failover(excess) => {
                    let written = model.written_txns;
                    if excess > 0 && model.gap_end.is_none() {
                        model.archive(written + excess);
                    }
                    model.fail_over();
                }
                Step::DivergedBase(excess) => {
                    model.take_backup(excess);
                    model.fail_over();
                }
                Step::Base => model.take_backup(0),
            }
        }
        model
    }

    fn fail_over(&mut self) {
        let last = self.pieces.get(&epoch_id(self.epoch)).and_then(|pieces| pieces.last());
        let last = last.map(|piece| (piece.reign, piece.number));
        self.start_epoch(last.filter(|_| self.gap_end.is_none()));
    }

    /// Each server with its last sequence number. Every epoch has its own server, and they share one sequence.
    fn last_gtid_per_server(&self, sequence: u64) -> Vec<(u64, u64)> {
        let ends = self.epoch_starts.iter().skip(1).copied().chain([u64::MAX]);
        let epochs = self.epoch_starts.iter().copied().zip(ends).zip(1..);
        epochs.filter(|((from, _), _)| sequence > *from).map(|((_, to), server)| (server, sequence.min(to))).collect()
    }

    /// The position that a primary reports.
    fn position(&self, sequence: u64) -> Position {
        gtids(self.last_gtid_per_server(sequence))
    }

    fn start_epoch(&mut self, follows: Option<(EpochId, u64)>) {
        self.epoch += 1;
        self.epoch_starts.push(self.written_txns);
        let epoch = epoch_id(self.epoch);
        if follows.is_none() && self.gap_end.is_none() {
            self.gap();
        }
        let start = EpochStart {
            reign: epoch,
            position: self.position(self.written_txns),
            at: timestamp(self.now),
            member: "m1".to_owned(),
            follows,
            promoted_ms: None,
        };
        self.epochs.insert(epoch, start);
    }

    /// Restarts the archive after a gap. Only backups that have everything up to now can roll forward past it.
    fn gap(&mut self) {
        self.gap_end = Some(self.written_txns);
        for ((position, diverged), growing) in self.positions.iter().zip(&self.diverged).zip(&mut self.growing) {
            *growing &= *position >= self.written_txns + u64::from(*diverged);
        }
    }

    fn archive(&mut self, end: u64) {
        let after = self.gap_end.take().map(|after| self.position(after));
        let end = self.position(end);
        let pieces = self.pieces.entry(epoch_id(self.epoch)).or_default();
        let number = pieces.len() as u64 + 1;
        pieces.push(Piece {
            reign: epoch_id(self.epoch),
            number,
            extents: vec![Extent { file: "binlog.000001".to_owned(), offset: (number - 1) * 10, bytes: 10 }],
            reaches: end,
            complete: timestamp(self.now),
            behind_s: 0,
            after,
            ended: Vec::new(),
            last: None,
            stored: 10,
            standalone: false,
            previous_end: None,
        });
        for base in 0..self.bases.len() {
            // Divergence is undetectable until the new primary has written as many transactions.
            if self.growing[base] && self.diverged[base] && self.written_txns >= self.positions[base] {
                (self.growing[base], self.windows[base]) = (false, (1, 0));
            }
        }
        for ((_, to), growing) in self.windows.iter_mut().zip(&self.growing) {
            if *growing {
                *to = self.now;
            }
        }
    }

    /// Takes a backup with `excess` transactions that a failover will discard. Its position has only the last GTID.
    fn take_backup(&mut self, excess: u64) {
        let position = self.written_txns + excess;
        let writer = if excess > 0 { Some((self.epoch, position)) } else { self.last_gtid_per_server(position).pop() };
        let manifest = Manifest::new(EngineKind::Mariadb, gtids(writer), timestamp(self.now));
        let id = BaseId::new(timestamp(self.now), u32::try_from(self.bases.len()).expect("in range"));
        self.bases.push(BaseBackup { id, manifest, verified: None });
        self.windows.push((self.now, self.now));
        self.growing.push(true);
        self.positions.push(position);
        self.diverged.push(excess > 0);
    }

    fn catalogue(&self) -> Catalogue {
        Catalogue::new(self.bases.clone(), self.pieces.clone(), self.epochs.clone())
    }
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        6 => (0_u64..4).prop_map(Step::Archive),
        1 => (1_u64..4).prop_map(Step::Gap),
        1 => (0_u64..3).prop_map(Step::Failover),
        1 => (1_u64..3).prop_map(Step::DivergedBase),
        2 => Just(Step::Base),
    ];
    prop::collection::vec(step, 1..40)
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 1000, failure_persistence: None, rng_seed: RngSeed::Fixed(18), ..ProptestConfig::default() })]

    #[test]
    fn point_in_time_is_restorable_if_and_only_if_a_backup_and_archived_logs_cover_it(steps in steps(), target in 0_i64..45) {
        let model = Model::run(&steps);
        let catalogue = model.catalogue();
        let possible = model.windows.iter().any(|(from, to)| (*from..=*to).contains(&target));
        match catalogue.plan_restore(&RecoveryTarget::At(timestamp(target))) {
            Ok(plan) => {
                prop_assert!(possible, "{target}: {plan:?}");
                let starts = plan.pieces.first().is_none_or(|piece| piece.extents[0].offset == 0);
                prop_assert!(starts, "the plan lacks the start of a log file: {plan:?}");
            }
            Err(refusal) => {
                prop_assert!(!possible, "{target}: {refusal}; {:?}", model.windows);
                for nearest in [refusal.before, refusal.after].into_iter().flatten() {
                    prop_assert!(catalogue.plan_restore(&RecoveryTarget::At(nearest)).is_ok(), "the suggested target {nearest} is not restorable");
                }
            }
        }
        let within = catalogue.window().iter().any(|span| span.from <= timestamp(target) && timestamp(target) <= span.to);
        prop_assert_eq!(within, possible);
    }

    #[test]
    fn external_backup_gets_the_same_restore_plan_as_a_backup_in_the_repository(steps in steps(), target in 0_i64..45) {
        let model = Model::run(&steps);
        let target = RecoveryTarget::At(timestamp(target));
        let with = |bases: Vec<BaseBackup>| Catalogue::new(bases, model.pieces.clone(), model.epochs.clone());
        for base in &model.bases {
            let stored = with(vec![base.clone()]).plan_restore(&target).ok();
            prop_assert_eq!(with(Vec::new()).plan_from(base.clone(), &target).ok(), stored);
        }
    }

    #[test]
    fn maximum_age_keeps_recent_objects_and_what_recent_backups_need(steps in steps(), cutoff in 0_i64..40) {
        let model = Model::run(&steps);
        let names: Vec<BaseId> = model.bases.iter().map(|base| base.id.clone()).collect();
        let due = regent_archive::disposal::due(&model.catalogue(), &names, timestamp(cutoff), false);
        let (old, recent): (Vec<BaseBackup>, Vec<BaseBackup>) = model.bases.iter().cloned().partition(|base| base.manifest.at < timestamp(cutoff));
        prop_assert!(due.bases.iter().eq(old.iter().map(|base| &base.id)));
        let is_kept = |piece: &Piece| Some((piece.reign, piece.number)) >= due.log_before;
        let mut pieces = model.pieces.clone();
        let before = Catalogue::new(recent.clone(), pieces.clone(), model.epochs.clone());
        prop_assert!(before.lineage().iter().all(|piece| is_kept(piece) || piece.complete < timestamp(cutoff)));
        pieces.values_mut().for_each(|pieces| pieces.retain(is_kept));
        let after = Catalogue::new(recent, pieces, model.epochs.clone());
        for target in (0..=model.now).map(|second| RecoveryTarget::At(timestamp(second))) {
            prop_assert_eq!(after.plan_restore(&target), before.plan_restore(&target));
        }
    }

    #[test]
    fn retention_preserves_every_restorable_second_of_the_window(steps in steps(), days in 1_u32..4) {
        let model = Model::run(&steps);
        let catalogue = model.catalogue();
        let names: Vec<BaseId> = model.bases.iter().map(|base| base.id.clone()).collect();
        let policy = RetentionPolicy { days, weeks: 0, months: 0 };
        // A backup whose divergence is still undetectable appears to cover times that no other backup covers. If there is one,
        // check only the recovery window that begins at second 0.
        let is_undetected = model.diverged.iter().zip(&model.windows).any(|(diverged, (from, to))| *diverged && from <= to);
        let last_begin = if is_undetected { 0 } else { model.now };
        let mut checked = None;
        // Time passes, so that the window begins at each second of the model.
        for begin in 0..=last_begin {
            let expired = policy.expired(&catalogue, &names, timestamp(begin + i64::from(days) * 86_400));
            let old = model.bases.iter().zip(&model.diverged);
            let old = old.filter(|(base, diverged)| !**diverged && base.manifest.at <= timestamp(begin));
            prop_assert!(old.rev().skip(1).all(|(base, _)| expired.bases.contains(&base.id)), "an old backup is retained");
            prop_assert!(model.bases.is_empty() || expired.bases.len() < model.bases.len(), "the last good base backup was expired");
            // Skip this window if the same objects expire as for the previous one, whose check covered all of these seconds.
            let objects = (expired.bases.clone(), expired.log_before);
            if checked.replace(objects.clone()) == Some(objects) {
                continue;
            }
            let bases = model.bases.iter().filter(|base| !expired.bases.contains(&base.id)).cloned().collect();
            let mut pieces = model.pieces.clone();
            if let Some((from, number)) = expired.log_before {
                pieces.retain(|epoch, _| *epoch >= from);
                if let Some(of_epoch) = pieces.get_mut(&from) {
                    of_epoch.retain(|piece| piece.number >= number);
                }
            }
            let after = Catalogue::new(bases, pieces, model.epochs.clone());
            for second in begin..=model.now {
                let target = RecoveryTarget::At(timestamp(second));
                prop_assert!(after.plan_restore(&target).is_ok() || catalogue.plan_restore(&target).is_err(), "second {second}");
            }
        }
    }
}

#[test]
fn history_replaced_by_a_restore_follows_retention_and_eventually_expires() {
    let model = Model::run(&[Step::Base, Step::Archive(2), Step::Base, Step::Archive(1)]);
    let (catalogue, names) = (model.catalogue(), model.bases.iter().map(|base| base.id.clone()).collect::<Vec<_>>());
    let policy = RetentionPolicy { days: 7, weeks: 0, months: 0 };
    // Evaluate the same backups twice: as a history that a restore has replaced, and as the current history.
    let expired = |days: i64, policy: RetentionPolicy| {
        let periods = policy.periods(catalogue.bases(), timestamp(model.now + days * 86_400));
        [false, true].map(|is_current| periods.expired(&catalogue, &names, is_current).bases.len())
    };
    assert_eq!(expired(1, policy), [0, 0]);
    assert_eq!(expired(8, policy), [2, 1]);
    assert_eq!(expired(8, RetentionPolicy { months: 1, ..policy }), [1, 1]);
}

#[test]
fn log_archive_without_a_backup_is_kept_for_the_retention_period_even_if_not_current() {
    let model = Model::run(&[Step::Archive(2)]);
    let catalogue = model.catalogue();
    let log_before = |days: i64| {
        let periods = RetentionPolicy::default().periods(catalogue.bases(), timestamp(model.now + days * 86_400));
        periods.expired(&catalogue, &[], false).log_before
    };
    assert_eq!(log_before(1), None);
    assert!(log_before(8).is_some(), "the archive must expire eventually");
}

#[test]
fn backup_that_diverged_from_the_log_archive_does_not_expire_older_backups() {
    let model = Model::run(&[Step::Base, Step::Archive(2), Step::DivergedBase(2), Step::Archive(1)]);
    let expired = RetentionPolicy { days: 1, weeks: 0, months: 0 }.expired(&model.catalogue(), &[], timestamp(2 * 86_400));
    assert_eq!((expired.bases, expired.log_before), (vec![], Some((epoch_id(1), 1))));
}
