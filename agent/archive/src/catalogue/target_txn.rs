//! The transaction that a recovery target names. No I/O.

use regent_core::Reason;
use regent_core::position::{GtidSet, Lsn, MariadbGtids, Position};

use crate::binlog::Gtid;
use crate::lineage::has_reached;

pub(crate) enum TargetTxn {
    Position(Position),
    Lsn(Lsn),
    Xid(u32),
}

impl TargetTxn {
    /// Parses `text` in the notation of the engine that `sample` belongs to.
    pub(crate) fn parse(text: &str, sample: &Position) -> Result<Self, String> {
        let text = text.trim();
        let parsed = match sample {
            Position::Mysql(_) => text.parse::<GtidSet>().ok().map(Position::Mysql).map(Self::Position),
            Position::Mariadb(_) => text.parse::<MariadbGtids>().ok().map(Position::Mariadb).map(Self::Position),
            Position::Postgres(_) => text.parse().map(Self::Xid).or_else(|_| text.parse().map(Self::Lsn)).ok(),
        };
        let example = match sample {
            Position::Mysql(_) => "3e11fa47-71ca-11e1-9e33-c80aa9429562:23",
            Position::Mariadb(_) => "0-1-4711",
            Position::Postgres(_) => "4711 (its id) or 0/3000110 (an LSN)",
        };
        let target = parsed
            .filter(|target| !matches!(target, Self::Position(position) if position.is_empty() || Gtid::parse(text).is_none()));
        target.ok_or_else(|| {
            Reason::InvalidRequest
                .tag(format!("'{text}' names no transaction, or several: give exactly one, for example, {example}"))
        })
    }

    /// Whether a base backup at `position` contains the transaction.
    pub(crate) fn is_in_backup(&self, position: &Position) -> bool {
        if let Self::Position(target) = self { has_reached(position, target) } else { self.is_in_archive(position) }
    }

    /// Whether this transaction is known to be `other`, or to come before it.
    pub(crate) fn is_at_or_before(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Position(this), Self::Position(other)) => match [this, other].map(|gtid| Gtid::parse(&gtid.to_string())) {
                [Some(Gtid::Mysql { source, number }), Some(Gtid::Mysql { source: same, number: later })] => {
                    source == same && number <= later
                }
                _ => has_reached(other, this),
            },
            (Self::Lsn(this), Self::Lsn(other)) => this <= other,
            _ => false,
        }
    }

    /// Whether the archive up to `position` contains the transaction.
    pub(crate) fn is_in_archive(&self, position: &Position) -> bool {
        match (self, position) {
            (Self::Position(target), position) => position.contains(target),
            (Self::Lsn(target), Position::Postgres(wal)) => wal.lsn >= *target,
            // A transaction ID does not show when the transaction ended.
            _ => false,
        }
    }
}
