//! A transaction that is in the archive, but that an applier or a restore could not replay. No I/O.

use std::fmt;

use jiff::Timestamp;
use regent_core::Position;
use serde::{Deserialize, Serialize};

use crate::catalogue::TargetTxn;

/// Only a base backup that has the transaction can restore a later time. The record is evidence and no proof, because a replica's
/// own data may have been at fault. A restore that replays the transaction removes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[non_exhaustive]
pub struct Unreplayable {
    /// A GTID, or the LSN of a WAL record.
    pub transaction: String,
    /// When the replay failed.
    pub at: Timestamp,
    /// Where the replay failed.
    pub member: String,
    /// The server's message, without row values.
    pub error: String,
}

impl Unreplayable {
    /// A failure that has just happened.
    #[must_use]
    pub fn new(transaction: String, member: String, error: String) -> Self {
        Self { transaction, at: Timestamp::now(), member, error }
    }

    /// Whether data at `position` have the transaction.
    #[must_use]
    pub fn is_in(&self, position: &Position) -> bool {
        TargetTxn::parse(&self.transaction, position).is_ok_and(|txn| txn.is_in_backup(position))
    }
}

/// Spells a transaction that a user has named as the servers do. `sample` is any position of the same engine.
///
/// # Errors
/// `text` is not exactly one transaction.
pub fn transaction_name(text: &str, sample: &Position) -> Result<String, String> {
    Ok(match TargetTxn::parse(text, sample)? {
        TargetTxn::Position(gtid) => gtid.to_string(),
        TargetTxn::Lsn(lsn) => lsn.to_string(),
        TargetTxn::Xid(id) => id.to_string(),
    })
}

impl fmt::Display for Unreplayable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "transaction {} could not be replayed on {} ({})", self.transaction, self.member, self.error)
    }
}
