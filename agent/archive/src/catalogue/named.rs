//! The transaction that a recovery target names. Pure.

use regent_core::Reason;
use regent_core::position::{GtidSet, Lsn, MariadbGtids, Position};

use crate::binlog::Gtid;
use crate::lineage::has;

/// A transaction that was named.
pub(super) enum Named {
    Position(Position),
    Lsn(Lsn),
    Id(u32),
}

impl Named {
    /// As the engine of `like` names transactions.
    pub(super) fn read(text: &str, like: &Position) -> Result<Self, String> {
        let text = text.trim();
        let read = match like {
            Position::Mysql(_) => text.parse::<GtidSet>().ok().map(Position::Mysql).map(Self::Position),
            Position::Mariadb(_) => text.parse::<MariadbGtids>().ok().map(Position::Mariadb).map(Self::Position),
            Position::Postgres(_) => text.parse().map(Self::Id).or_else(|_| text.parse().map(Self::Lsn)).ok(),
        };
        let example = match like {
            Position::Mysql(_) => "3e11fa47-71ca-11e1-9e33-c80aa9429562:23",
            Position::Mariadb(_) => "0-1-4711",
            Position::Postgres(_) => "4711 (its id) or 0/3000110 (an LSN)",
        };
        let named =
            read.filter(|named| !matches!(named, Self::Position(position) if position.is_empty() || Gtid::read(text).is_none()));
        named.ok_or_else(|| {
            Reason::InvalidRequest.tag(format!(
                "'{text}' names no transaction, or several: give the first one to leave out, for example, {example}"
            ))
        })
    }

    /// Whether a copy at `position` has it.
    pub(super) fn is_held(&self, position: &Position) -> bool {
        if let Self::Position(named) = self { has(position, named) } else { self.is_in(position) }
    }

    /// Whether it is among what the log says.
    pub(super) fn is_in(&self, position: &Position) -> bool {
        match (self, position) {
            (Self::Position(named), position) => position.contains(named),
            (Self::Lsn(named), Position::Postgres(wal)) => wal.lsn >= *named,
            // Ids do not say when a transaction ended.
            _ => false,
        }
    }
}
