//! Compares positions within one lineage: the transactions that survived every failover. Pure.
//!
//! A MariaDB position is incomplete: a clone remembers the newest transaction of each domain. Within one lineage, sequence
//! numbers imply the rest.
//!
//! ```text
//!   the line        0-1-1 … 0-1-104 │ 0-2-105 … 0-2-110 │ 0-3-111 …
//!   a copy of it                                └ holds all before, and says only 0-2-110
//! ```

use regent_core::position::{MariadbGtids, Position};

use crate::binlog::Gtid;

/// Whether whoever is at `held` has everything up to `goal`, if both lie on the one line of what counted.
#[must_use]
pub fn has(held: &Position, goal: &Position) -> bool {
    let (Position::Mariadb(held), Position::Mariadb(goal)) = (held, goal) else { return held.contains(goal) };
    let heads = held.heads();
    let reached = |(domain, (number, server))| {
        heads.get(&domain).is_some_and(|(own, by)| *own > number || (*own == number && *by == server))
    };
    goal.heads().into_iter().all(reached)
}

/// Whether `held` lies on the line, which goes on from it and has come to `line`: no transaction is among it that never counted.
pub(crate) fn is_on(held: &Position, line: &Position) -> bool {
    let (Position::Mariadb(held), Position::Mariadb(line)) = (held, line) else { return line.contains(held) };
    // Whoever has written since the log begins is known to it.
    held.heads().into_iter().all(|(domain, (number, server))| line.newest_of(domain, server) >= number)
}

/// Whether a transaction that an older epoch has stored counted, if the next one began at `began`.
pub(crate) fn counts(gtid: &Gtid, began: &Position) -> bool {
    match (gtid, began) {
        (Gtid::Mariadb { domain, server, sequence }, Position::Mariadb(began)) => is_known(began, *domain, *server, *sequence),
        (gtid, began) => gtid.is_in(began),
    }
}

/// A server that was copied knows nothing of who wrote long before.
fn is_known(state: &MariadbGtids, domain: u32, server: u32, sequence: u64) -> bool {
    match state.newest_of(domain, server) {
        0 => state.heads().get(&domain).is_some_and(|(newest, _)| sequence < *newest),
        newest => sequence <= newest,
    }
}

/// As much of `position` as lies on the history of `began`.
pub(crate) fn up_to(position: &Position, began: &Position) -> Position {
    match (position, began) {
        (Position::Postgres(mine), Position::Postgres(theirs)) => {
            let fork = if mine.timeline == theirs.timeline {
                theirs.lsn
            } else {
                theirs.ancestors.iter().find(|(timeline, _)| *timeline == mine.timeline).map_or(mine.lsn, |(_, fork)| *fork)
            };
            let mut common = mine.clone();
            common.lsn = common.lsn.min(fork);
            Position::Postgres(common)
        }
        (Position::Mariadb(mine), Position::Mariadb(theirs)) => {
            let mut common = MariadbGtids::default();
            for (domain, server, sequence) in mine.origins() {
                let known = theirs.newest_of(domain, server);
                if known > 0 {
                    common.insert(domain, server, sequence.min(known));
                } else if is_known(theirs, domain, server, sequence) {
                    common.insert(domain, server, sequence);
                }
            }
            Position::Mariadb(common)
        }
        _ => position.without_errant(began, &[]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(text: &str) -> Position {
        Position::Mariadb(text.parse().expect("GTIDs"))
    }

    #[test]
    fn a_copy_of_mariadb_holds_what_other_servers_wrote_before_it() {
        assert!(has(&at("0-2-110"), &at("0-1-104,0-2-110")));
        assert!(!has(&at("0-2-110"), &at("0-1-104,0-2-111")));
        assert!(!has(&at("0-1-105"), &at("0-1-104,0-2-105")), "another transaction of that number");
        assert!(!has(&at("0-2-110"), &at("0-2-110,7-1-1")));
    }

    #[test]
    fn a_copy_with_a_transaction_that_never_counted_is_not_on_the_line() {
        let line = at("0-1-104,0-2-110");
        assert!(is_on(&at("0-1-104"), &line) && is_on(&at("0-2-107"), &line));
        assert!(!is_on(&at("0-1-105"), &line));
    }

    #[test]
    fn a_primary_that_was_copied_late_makes_nothing_of_older_ones_void() {
        let began = at("0-2-115");
        let gtid = |server, sequence| Gtid::Mariadb { domain: 0, server, sequence };
        assert!(counts(&gtid(1, 90), &began) && counts(&gtid(2, 115), &began) && !counts(&gtid(2, 116), &began));
        assert_eq!(up_to(&at("0-1-104,0-2-117"), &began), at("0-1-104,0-2-115"));
        assert_eq!(up_to(&at("0-1-105"), &at("0-1-104,0-2-120")), at("0-1-104"));
    }
}
