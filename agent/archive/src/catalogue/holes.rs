//! Finds gaps that a MySQL archive does not record. Releases before 1.0 left one when a clone was promoted before the archive had
//! reached it. Does no I/O.
//!
//! ```text
//!   epoch 4   ▪ ▪ ▪ 1-6                     the next primary had 1-8
//!   epoch 5             ▪ ▪ ▪ 1-6:9-12      read as a restart that requires 1-8, and reaches 1-12
//! ```

use std::collections::BTreeMap;

use regent_core::position::{GtidSet, Position};

use super::Catalogue;
use crate::layout::{EpochId, EpochStart, Piece};

/// The epochs in which the archive went past a part of the position that the primary had at the start, and still lacked it.
pub(super) fn find(lineage: &[Piece], epochs: &BTreeMap<EpochId, EpochStart>) -> BTreeMap<EpochId, Position> {
    let (mut holes, mut previous_end) = (BTreeMap::new(), None);
    for pieces in lineage.chunk_by(|a, b| a.reign == b.reign) {
        let began = previous_end.unwrap_or(pieces[0].complete);
        previous_end = pieces.last().map(|last| last.complete);
        // A recorded gap completes the position.
        if let Some(last) = pieces.iter().take_while(|piece| piece.after.is_none()).last()
            && let Some(EpochStart { position: start, follows: Some(_), .. }) = epochs.get(&last.reign)
            && let (Position::Mysql(had), Position::Mysql(reaches)) = (start, &last.reaches)
            && !reaches.contains(had)
            // The time stands still during the upload of a backlog, or if the new primary's clock is behind.
            && (last.complete > began || skips_a_part(reaches, had))
        {
            holes.insert(last.reign, start.clone());
        }
    }
    holes
}

/// Whether `reaches`, which lacks a part of `had`, has a transaction that was written after that part.
fn skips_a_part(reaches: &GtidSet, had: &GtidSet) -> bool {
    !had.contains(reaches) || had.minus(reaches).precedes_any_of(reaches)
}

impl Catalogue {
    /// The header that `piece` would have if its archiver had recorded the gap.
    pub(super) fn with_hole_recorded(&self, mut piece: Piece) -> Piece {
        if let (Some(start @ Position::Mysql(had)), Position::Mysql(reaches)) = (self.holes.get(&piece.reign), &mut piece.reaches)
        {
            *reaches = reaches.union(had);
            if piece.number == 1 {
                (piece.after, piece.previous_end) = (Some(start.clone()), None);
            }
        }
        piece
    }
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use regent_core::{EngineKind, Epoch};

    use super::*;
    use crate::catalogue::{BaseBackup, RecoveryTarget};
    use crate::layout::{BaseId, Manifest};

    fn position(numbers: &str) -> Position {
        Position::Mysql(format!("3e11fa47-71ca-11e1-9e33-c80aa9429562:{numbers}").parse().unwrap())
    }

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// Epoch 1 has archived 1-6 until second 20, and the primary of epoch 2 had 1-8. Each entry is a position and its time.
    fn catalogue(bases: &[(&str, i64)], second_epoch: &[(&str, i64)]) -> Catalogue {
        let id = |epoch| EpochId { generation: 0, epoch: Epoch(epoch) };
        let pieces = |epoch, ends: &[(&str, i64)]| {
            let piece = |(number, (reaches, second)): (u64, &(&str, i64))| Piece {
                after: ((epoch, number) == (1, 1)).then(|| position("1")),
                ..Piece::example(id(epoch), number, position(reaches), at(*second))
            };
            (id(epoch), (1..).zip(ends).map(piece).collect())
        };
        let (member, follows) = (String::new(), Some((id(1), 2)));
        let start = EpochStart { reign: id(2), position: position("1-8"), at: at(30), member, follows, promoted_ms: None };
        let base = |(numbers, second): &(&str, i64)| BaseBackup {
            id: BaseId::new(at(*second), 1),
            manifest: Manifest::new(EngineKind::Mysql, position(numbers), at(*second)),
            verified: None,
        };
        let pieces = [pieces(1, &[("1-3", 10), ("1-6", 20)]), pieces(2, second_epoch)];
        Catalogue::new(bases.iter().map(base).collect(), pieces.into(), [(id(2), start)].into())
    }

    fn window(catalogue: &Catalogue) -> Vec<(i64, i64)> {
        catalogue.window().iter().map(|span| (span.from.as_second(), span.to.as_second())).collect()
    }

    const HOLE: [(&str, i64); 3] = [("1-6", 30), ("1-6:9-10", 40), ("1-6:9-12", 50)];

    #[test]
    fn no_restore_passes_a_hole() {
        for (base, from) in [("1-2", 5), ("1-6", 20)] {
            let catalogue = catalogue(&[(base, from)], &HOLE);
            assert_eq!(window(&catalogue), [(from, 20)]);
            assert!(catalogue.plan_restore(&RecoveryTarget::At(at(25))).is_err());
        }
    }

    #[test]
    fn hole_shows_even_if_the_time_stands_still() {
        for reaches in ["1-6:8", "1-6:9-10", "1-6,4e11fa47-71ca-11e1-9e33-c80aa9429562:1"] {
            let plan = catalogue(&[("1-2", 5)], &[(reaches, 20)]).plan_restore(&RecoveryTarget::Latest).unwrap();
            assert_eq!(plan.reaches, position("1-6"), "{reaches}");
        }
    }

    #[test]
    fn base_backup_after_a_hole_is_rolled_forward() {
        assert_eq!(window(&catalogue(&[("1-2", 5), ("1-9", 35)], &HOLE)), [(5, 20), (35, 50)]);
    }

    #[test]
    fn backlog_is_no_hole() {
        assert_eq!(
            catalogue(&[("1-2", 5)], &[("1-7", 20)]).plan_restore(&RecoveryTarget::Latest).unwrap().reaches,
            position("1-7")
        );
        assert_eq!(window(&catalogue(&[("1-2", 5)], &[("1-7", 20), ("1-9", 30)])), [(5, 30)]);
    }
}
