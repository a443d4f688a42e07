//! Selects the backups and pieces (archived WAL or binlog chunks) that exceed the maximum age. Unlike retention, this does not
//! spare the last backup. Does no I/O.

use jiff::Timestamp;

use crate::catalogue::{BaseBackup, Catalogue};
use crate::layout::{BaseId, Piece};
use crate::paged::chain::Chains;
use crate::retention::Expired;

/// Selects everything older than `cutoff` in one backup history, except the WAL or binlog that newer backups need. `names` lists
/// all base backups, finished or not. `is_archiving` means that the archive will be continued, however old its end is.
#[must_use]
pub fn due(catalogue: &Catalogue, names: &[BaseId], cutoff: Timestamp, is_archiving: bool) -> Expired {
    // An incremental backup is as old as the oldest backup that it needs.
    let chains = Chains::new(catalogue.bases());
    let is_old = |id: &&BaseId| {
        id.time().is_some_and(|started| chains.chain_of(id).map(|base| base.manifest.at).min().unwrap_or(started) < cutoff)
    };
    let bases: Vec<BaseId> = names.iter().filter(is_old).cloned().collect();
    let remaining: Vec<&BaseBackup> = catalogue.bases().iter().filter(|base| !bases.contains(&base.id)).collect();
    let lineage = catalogue.lineage();
    let continued = lineage.len().checked_sub(1).filter(|_| is_archiving || !remaining.is_empty());
    let log_before = match first_piece_since(lineage, cutoff).or(continued) {
        // Also keep the nearest piece at which a replay can start, because a future base backup needs it.
        Some(first) => {
            let needed = remaining.iter().filter_map(|base| catalogue.first_needed_piece(base));
            needed.chain(lineage.get(catalogue.restart_point(first))).map(|piece| (piece.reign, piece.number)).min()
        }
        None => lineage.last().map(|last| (last.reign, last.number + 1)),
    };
    Expired { bases, log_before }
}

pub(crate) fn first_piece_since(lineage: &[Piece], cutoff: Timestamp) -> Option<usize> {
    let first = lineage.iter().position(|piece| piece.complete >= cutoff)?;
    // Also include the pieces just before it that the archiver uploaded while catching up. They repeat an older piece's time,
    // although their transactions are newer.
    Some(first - lineage[..first].windows(2).rev().take_while(|pair| pair[0].complete == pair[1].complete).count())
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use regent_core::{EngineKind, Position};

    use super::*;
    use crate::layout::{EpochId, Extent, Manifest};

    fn timestamp(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    /// The first retained piece at the cutoff 100. Each piece is given by its time and its offset in the log file.
    fn first_kept(pieces: &[(i64, u64)], is_archiving: bool) -> u64 {
        let piece = |(number, &(second, offset)): (u64, &(i64, u64))| -> Piece {
            let header = serde_json::json!({
                "reign": EpochId::default(), "number": number, "complete": timestamp(second),
                "extents": [Extent { file: "binlog".to_owned(), offset, bytes: 1 }],
                "reaches": Position::empty(EngineKind::Mysql),
            });
            serde_json::from_value(header).unwrap()
        };
        let log = BTreeMap::from([(EpochId::default(), (1..).zip(pieces).map(piece).collect())]);
        due(&Catalogue::new(Vec::new(), log, BTreeMap::new()), &[], timestamp(100), is_archiving).log_before.unwrap().1
    }

    #[test]
    fn all_chunks_of_a_recent_or_open_log_file_are_retained() {
        assert_eq!(first_kept(&[(1, 0), (2, 0), (3, 1), (100, 2)], false), 2);
        assert_eq!([true, false].map(|is_archiving| first_kept(&[(1, 0), (2, 0), (3, 1)], is_archiving)), [2, 4]);
    }

    #[test]
    fn log_backlog_is_retained_if_its_last_chunk_is_recent() {
        assert_eq!(first_kept(&[(1, 0), (2, 0), (2, 0), (2, 0), (150, 0)], false), 3);
    }

    #[test]
    fn old_backups_and_unfinished_uploads_expire_but_objects_not_named_by_regent_are_kept() {
        let base = |second| {
            let manifest = Manifest::new(EngineKind::Mysql, Position::empty(EngineKind::Mysql), timestamp(second));
            BaseBackup { id: BaseId::new(timestamp(second), 1), manifest, verified: None }
        };
        let catalogue = Catalogue::new(vec![base(99), base(100)], BTreeMap::new(), BTreeMap::new());
        let mut names = [98, 99, 100, 101].map(|second| base(second).id).to_vec();
        names.extend(["0-mine", "19700101T000001Z-00000001-copy"].map(|name| name.parse::<BaseId>().unwrap()));
        assert_eq!(due(&catalogue, &names, timestamp(100), true).bases, names[..2]);
    }
}
