//! GTIDs of single transactions, and whether a position contains them.

use std::fmt;

use regent_core::position::{GtidSet, Position};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Gtid {
    Mysql { source: String, number: u64 },
    Mariadb { domain: u32, server: u32, sequence: u64 },
}

impl Gtid {
    /// Exactly one GTID: no range and no list.
    pub(crate) fn parse(text: &str) -> Option<Self> {
        let text = text.trim().to_ascii_lowercase();
        if let Some((source, number)) = text.rsplit_once(':') {
            let gtid = Self::Mysql { source: source.to_owned(), number: number.parse().ok()? };
            let mut single = Position::Mysql(GtidSet::default());
            gtid.add_to(&mut single);
            return (single == Position::Mysql(text.parse().ok()?)).then_some(gtid);
        }
        let [domain, server, sequence] = text.split('-').collect::<Vec<_>>()[..] else { return None };
        Some(Self::Mariadb { domain: domain.parse().ok()?, server: server.parse().ok()?, sequence: sequence.parse().ok()? })
    }

    pub(crate) fn is_in(&self, position: &Position) -> bool {
        match (self, position) {
            (Self::Mysql { source, number }, Position::Mysql(set)) => {
                let mut single = GtidSet::default();
                single.insert(source, *number, *number);
                set.contains(&single)
            }
            (Self::Mariadb { domain, server, sequence }, Position::Mariadb(gtids)) => {
                gtids.newest_of(*domain, *server) >= *sequence
            }
            _ => false,
        }
    }

    pub(crate) fn add_to(&self, position: &mut Position) {
        match (self, position) {
            (Self::Mysql { source, number }, Position::Mysql(set)) => set.insert(source, *number, *number),
            (Self::Mariadb { domain, server, sequence }, Position::Mariadb(gtids)) => gtids.insert(*domain, *server, *sequence),
            _ => {}
        }
    }

    /// Whether this MariaDB transaction follows `position` without a gap.
    pub(crate) fn follows(&self, position: &Position) -> bool {
        let (Self::Mariadb { domain, sequence, .. }, Position::Mariadb(gtids)) = (self, position) else { return true };
        let newest = gtids.newest_per_domain();
        let numbers = newest.split(',').filter_map(|gtid| {
            let mut parts = gtid.split('-');
            Some((parts.next()?.parse::<u32>().ok()?, parts.nth(1)?.parse::<u64>().ok()?))
        });
        let last = numbers.filter(|(other, _)| other == domain).map(|(_, sequence)| sequence).max().unwrap_or(0);
        last.saturating_add(1) >= *sequence
    }
}

impl fmt::Display for Gtid {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Mysql { source, number } => write!(f, "{source}:{number}"),
            Self::Mariadb { domain, server, sequence } => write!(f, "{domain}-{server}-{sequence}"),
        }
    }
}

pub(super) fn merge(position: &Position, other: &Position) -> Position {
    match (position, other) {
        (Position::Mysql(position), Position::Mysql(other)) => Position::Mysql(position.union(other)),
        (Position::Mariadb(left), Position::Mariadb(right)) => {
            format!("{left},{right}").parse().map_or_else(|_| position.clone(), Position::Mariadb)
        }
        _ => position.clone(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mariadb_gtid_after_a_sequence_gap_is_not_contiguous_with_the_stored_position() {
        let stored: Position = Position::Mariadb("0-1-90".parse().expect("GTIDs"));
        let next = |sequence| Gtid::Mariadb { domain: 0, server: 2, sequence };
        assert!(next(91).follows(&stored) && !next(101).follows(&stored));
    }

    #[test]
    fn parse_accepts_exactly_one_gtid() {
        let uuid = "3e11fa47-71ca-11e1-9e33-c80aa9429562";
        let read =
            |text: &str| Gtid::parse(&text.replace('U', &uuid.to_uppercase())).map(|gtid| gtid.to_string().replace(uuid, "U"));
        for (text, expected) in [(" U:023", "U:23"), ("U:Tag:1", "U:tag:1"), ("0-01-7", "0-1-7")] {
            assert_eq!(read(text).as_deref(), Some(expected));
        }
        for several in ["U:2-4", "U:2:4", "U:2,U:4", "0-1-7,1-1-2"] {
            assert_eq!(read(several), None, "{several}");
        }
    }
}
