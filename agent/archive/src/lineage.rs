//! Compares positions within one lineage: the transactions that survived every failover. No I/O.
//!
//! A MariaDB position can be incomplete: a clone remembers only the newest GTID of each domain. Within one lineage, that sequence
//! number implies all earlier transactions.
//!
//! ```text
//!   the lineage     0-1-1 … 0-1-104 │ 0-2-105 … 0-2-110 │ 0-3-111 …
//!   a clone                                     └ has all earlier transactions, but reports only 0-2-110
//! ```

use regent_core::position::{MariadbGtids, Position};

use crate::binlog::Gtid;

/// Whether `position` includes everything up to `goal`. Both must be on the same lineage.
#[must_use]
pub fn has_reached(position: &Position, goal: &Position) -> bool {
    let (Position::Mariadb(position), Position::Mariadb(goal)) = (position, goal) else { return position.contains(goal) };
    let heads = position.heads();
    let reached = |(domain, (number, server))| {
        heads.get(&domain).is_some_and(|(newest, origin)| *newest > number || (*newest == number && *origin == server))
    };
    goal.heads().into_iter().all(reached)
}

/// Whether every transaction in `position` survived all failovers. `lineage` is a later position of the archive.
pub(crate) fn is_on_lineage(position: &Position, lineage: &Position) -> bool {
    let (Position::Mariadb(position), Position::Mariadb(lineage)) = (position, lineage) else {
        return lineage.contains(position);
    };
    // Comparing per server is safe, because `lineage` lists every server that has written since the archive started.
    position.heads().into_iter().all(|(domain, (number, server))| lineage.newest_of(domain, server) >= number)
}

/// Whether a transaction that an older epoch archived survived into the next epoch, which started at `start`.
pub(crate) fn survived(gtid: &Gtid, start: &Position) -> bool {
    match (gtid, start) {
        (Gtid::Mariadb { domain, server, sequence }, Position::Mariadb(start)) => includes(start, *domain, *server, *sequence),
        (gtid, start) => gtid.is_in(start),
    }
}

/// Whether `state` includes this GTID. A clone's GTID state omits servers that wrote long before it was cloned. For those
/// servers, `sequence` is compared with the domain's newest GTID.
fn includes(state: &MariadbGtids, domain: u32, server: u32, sequence: u64) -> bool {
    match state.newest_of(domain, server) {
        0 => state.heads().get(&domain).is_some_and(|(newest, _)| sequence < *newest),
        newest => sequence <= newest,
    }
}

/// The part of `position` that is in the history of `start`.
pub(crate) fn common_prefix(position: &Position, start: &Position) -> Position {
    match (position, start) {
        (Position::Postgres(old), Position::Postgres(new)) => {
            let fork = if old.timeline == new.timeline {
                new.lsn
            } else {
                new.ancestors.iter().find(|(timeline, _)| *timeline == old.timeline).map_or(old.lsn, |(_, fork)| *fork)
            };
            let mut common = old.clone();
            common.lsn = common.lsn.min(fork);
            Position::Postgres(common)
        }
        (Position::Mariadb(old), Position::Mariadb(new)) => {
            let mut common = MariadbGtids::default();
            for (domain, server, sequence) in old.origins() {
                let known = new.newest_of(domain, server);
                if known > 0 {
                    common.insert(domain, server, sequence.min(known));
                } else if includes(new, domain, server, sequence) {
                    common.insert(domain, server, sequence);
                }
            }
            Position::Mariadb(common)
        }
        _ => position.without_errant(start, &[]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mariadb_position(text: &str) -> Position {
        Position::Mariadb(text.parse().expect("GTIDs"))
    }

    #[test]
    fn mariadb_clone_includes_earlier_writes_of_other_servers() {
        assert!(has_reached(&mariadb_position("0-2-110"), &mariadb_position("0-1-104,0-2-110")));
        assert!(!has_reached(&mariadb_position("0-2-110"), &mariadb_position("0-1-104,0-2-111")));
        assert!(
            !has_reached(&mariadb_position("0-1-105"), &mariadb_position("0-1-104,0-2-105")),
            "same sequence number, different transaction"
        );
        assert!(!has_reached(&mariadb_position("0-2-110"), &mariadb_position("0-2-110,7-1-1")));
    }

    #[test]
    fn position_with_a_transaction_discarded_by_failover_is_detected() {
        let lineage = mariadb_position("0-1-104,0-2-110");
        assert!(is_on_lineage(&mariadb_position("0-1-104"), &lineage) && is_on_lineage(&mariadb_position("0-2-107"), &lineage));
        assert!(!is_on_lineage(&mariadb_position("0-1-105"), &lineage));
    }

    #[test]
    fn transactions_of_older_primaries_survive_failover_to_a_recently_cloned_member() {
        let start = mariadb_position("0-2-115");
        let gtid = |server, sequence| Gtid::Mariadb { domain: 0, server, sequence };
        assert!(survived(&gtid(1, 90), &start) && survived(&gtid(2, 115), &start) && !survived(&gtid(2, 116), &start));
        assert_eq!(common_prefix(&mariadb_position("0-1-104,0-2-117"), &start), mariadb_position("0-1-104,0-2-115"));
        assert_eq!(
            common_prefix(&mariadb_position("0-1-105"), &mariadb_position("0-1-104,0-2-120")),
            mariadb_position("0-1-104")
        );
    }
}
