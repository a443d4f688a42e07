//! Generates backup histories for tests, with every irregularity that an archive can have.

use std::collections::BTreeMap;

use jiff::Timestamp;
use proptest::prelude::*;
use regent_core::position::{Lsn, Position, WalPosition};
use regent_core::{EngineKind, Epoch};

use crate::layout::name;
use crate::{BackupHistory, BaseId, EpochId, EpochStart, Extent, Manifest, Piece};

const PIECES_PER_INDEX: usize = 4;
const PIECES_PER_FILE: u64 = 21;

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Archives pieces (log chunks). The fields are the number of pieces, the transactions per piece, and the seconds per piece.
    /// Zero seconds simulate a backlog.
    Archive(u64, u64, i64),
    /// A base backup that is this many transactions ahead of the archive.
    Base(i64),
    /// This many transactions are never archived.
    Gap(u64),
    /// The new primary's server ID, and the numbers of transactions and whole pieces that the failover discards.
    Failover(u32, u64, u64),
    ClockBack(i64),
    /// An upload whose reply was lost: the next index covers the same pieces again.
    Overlap,
}

pub(super) fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        9 => (1..30_u64, 0..3_u64, 0..4_i64).prop_map(|(pieces, writes, seconds)| Step::Archive(pieces, writes, seconds)),
        4 => (-9..4_i64).prop_map(Step::Base),
        1 => (0..3_u64).prop_map(Step::Gap),
        2 => (1..4_u32, prop_oneof![0..3_u64, 0..50_u64], 0..6_u64).prop_map(|(to, lost, tail)| Step::Failover(to, lost, tail)),
        1 => prop_oneof![1..30_i64, 600..700_i64].prop_map(Step::ClockBack),
        1 => Just(Step::Overlap),
    ];
    prop::collection::vec(step, 3..14)
}

pub(super) fn timestamp(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

pub(super) struct TestHistory {
    pub(super) backups: BackupHistory,
    pub(super) engine: EngineKind,
    /// The times and transactions that tests can use as recovery targets.
    pub(super) times: Vec<Timestamp>,
    pub(super) transactions: Vec<String>,
    /// For each epoch (one primary's term): the primary's server ID, and the number of the last transaction before the epoch.
    epochs: Vec<(u32, u64)>,
    written_txns: u64,
    last_piece_number: u64,
    clock_s: i64,
    archived_until_s: i64,
    gap_end: Option<Position>,
    unindexed: Vec<Piece>,
}

impl TestHistory {
    pub(super) async fn new(backups: BackupHistory, engine: EngineKind) -> Self {
        let (times, transactions) = (vec![timestamp(0)], vec!["nonsense".to_owned()]);
        let (epochs, gap_end, unindexed) = (vec![(1, 0)], Some(Position::empty(engine)), Vec::new());
        let history = Self {
            backups,
            engine,
            times,
            transactions,
            epochs,
            written_txns: 9,
            last_piece_number: 0,
            clock_s: 9000,
            archived_until_s: 0,
            gap_end,
            unindexed,
        };
        history.start_epoch(None).await;
        history
    }

    pub(super) async fn run(&mut self, steps: &[Step]) {
        for step in steps {
            match *step {
                Step::Archive(pieces, writes, seconds) => {
                    for _ in 0..pieces {
                        self.clock_s += seconds;
                        self.archive(writes).await;
                    }
                }
                Step::Base(ahead) => {
                    let position = self.position(self.written_txns.saturating_add_signed(ahead));
                    let id = BaseId::new(timestamp(self.clock_s), u32::try_from(self.times.len()).unwrap());
                    let manifest = Manifest::new(self.engine, position, timestamp(self.clock_s));
                    self.backups.repo.put_json(&name::manifest(&id), &manifest).await.unwrap();
                    self.times.push(timestamp(self.clock_s + 1));
                }
                Step::Gap(lost) => {
                    self.written_txns += lost;
                    self.gap_end = Some(self.position(self.written_txns));
                }
                Step::Failover(server, lost, pieces_lost) => {
                    let follows =
                        (self.last_piece_number > pieces_lost).then(|| (self.epoch(), self.last_piece_number - pieces_lost));
                    (self.written_txns, self.last_piece_number, self.unindexed) =
                        (self.written_txns.saturating_sub(lost), 0, Vec::new());
                    self.epochs.iter_mut().for_each(|(_, before)| *before = self.written_txns.min(*before));
                    self.epochs.push((server, self.written_txns));
                    self.start_epoch(follows).await;
                }
                Step::ClockBack(seconds) => self.clock_s -= seconds,
                Step::Overlap => self.backups.store_index(&self.unindexed).await.unwrap(),
            }
        }
    }

    pub(super) fn epoch(&self) -> EpochId {
        EpochId { generation: 0, epoch: Epoch(self.epochs.len() as u64) }
    }

    async fn start_epoch(&self, follows: Option<(EpochId, u64)>) {
        let (epoch, position) = (self.epoch(), self.position(self.written_txns));
        self.backups
            .begin_epoch(&EpochStart {
                reign: epoch,
                position,
                at: timestamp(self.clock_s),
                member: epoch.to_string(),
                follows,
                promoted_ms: None,
            })
            .await
            .unwrap();
    }

    async fn archive(&mut self, writes: u64) {
        (self.last_piece_number, self.written_txns, self.archived_until_s) =
            (self.last_piece_number + 1, self.written_txns + writes, self.archived_until_s.max(self.clock_s));
        // Transaction IDs have holes and wrap around. File names repeat in each epoch, and an epoch may begin mid-file.
        let (id, slot) =
            (u32::try_from(self.written_txns * 3 % 200).unwrap(), self.last_piece_number + self.epochs.len() as u64 - 2);
        let extent = Extent { file: format!("log.{:04}", slot / PIECES_PER_FILE), offset: slot % PIECES_PER_FILE, bytes: 1 };
        let piece = Piece {
            reign: self.epoch(),
            number: self.last_piece_number,
            extents: Vec::from_iter((self.last_piece_number != 45).then_some(extent)),
            reaches: self.position(self.written_txns),
            complete: timestamp(self.archived_until_s),
            behind_s: u32::try_from(self.archived_until_s - self.clock_s).unwrap(),
            after: self.gap_end.take(),
            ended: vec![(id, id)],
            last: None,
            stored: self.last_piece_number,
            // The first epoch simulates an earlier release, which never set this flag. Later, transactions span several pieces.
            standalone: self.epochs.len() > 1 && self.last_piece_number % 7 == 3,
            previous_end: None,
        };
        let server = self.epochs.last().unwrap().0;
        self.times.push(timestamp(self.clock_s));
        self.transactions.extend(match self.engine {
            EngineKind::Mysql => vec![format!("{server:036}:{}", self.written_txns)],
            EngineKind::Mariadb => vec![format!("0-{server}-{}", self.written_txns)],
            EngineKind::Postgres => vec![id.to_string(), Lsn(self.written_txns).to_string()],
        });
        let piece = piece.without_ancestors();
        self.backups.put_piece(&piece, (serde_json::to_string(&piece).unwrap() + "\n").into()).await.unwrap();
        self.unindexed.push(piece);
        if self.unindexed.len() == PIECES_PER_INDEX {
            self.backups.store_index(&std::mem::take(&mut self.unindexed)).await.unwrap();
        }
    }

    fn position(&self, written: u64) -> Position {
        let ends = || self.epochs.iter().skip(1).map(|(_, before)| *before);
        let ranges = self.epochs.iter().zip(ends().chain([written])).filter(|((_, before), end)| *before < written.min(*end));
        let last: BTreeMap<u32, u64> = ranges.map(|((server, _), end)| (*server, written.min(end))).collect();
        let text = |format: fn((&u32, &u64)) -> String| last.iter().map(format).collect::<Vec<_>>().join(",");
        match self.engine {
            EngineKind::Mysql => Position::Mysql(text(|(server, last)| format!("{server:036}:1-{last}")).parse().unwrap()),
            EngineKind::Mariadb => Position::Mariadb(text(|(server, last)| format!("0-{server}-{last}")).parse().unwrap()),
            EngineKind::Postgres => {
                let ancestors: Vec<(u32, Lsn)> = (1..).zip(ends().filter(|end| *end <= written).map(Lsn)).collect();
                let timeline = ancestors.last().map_or(1, |(timeline, _)| timeline + 1);
                Position::Postgres(WalPosition { timeline, lsn: Lsn(written), ancestors })
            }
        }
    }
}
