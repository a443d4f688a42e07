//! An object of the repository that cannot be read. No I/O.

use std::fmt;
use std::ops::{Not, RangeInclusive};

use jiff::Timestamp;
use regent_core::Reason;
use serde::{Deserialize, Serialize};

use crate::catalogue::PieceId;
use crate::error::Error;
use crate::layout::{BaseId, name};

pub(crate) const MISSING_REASON: &str = "it is missing";
/// The most objects that one message names.
const MAX_LISTED_OBJECTS: usize = 3;

/// A missing, corrupt or inaccessible object.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Damage {
    /// The object's name within its backup history.
    pub object: String,
    /// If consecutive WAL or binlog objects are damaged: the number of the last object.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub through: Option<u64>,
    #[serde(rename = "why")]
    pub reason: String,
    /// No restore needs this object.
    pub harmless: bool,
    /// An operator has accepted the loss.
    #[serde(skip_serializing_if = "Not::not")]
    pub acknowledged: bool,
}

impl Damage {
    pub(crate) fn new(object: &str, reason: &str) -> Self {
        let is_redundant = [name::HISTORY, name::INDEX, name::EPOCHS].iter().any(|kind| object.starts_with(kind));
        let harmless = is_redundant || [name::VERIFIED, name::CHECKSUMS].iter().any(|file| object.ends_with(file));
        Self { object: object.to_owned(), reason: reason.to_owned(), harmless, ..Self::default() }
    }

    /// `None` if the error is not about one object, such as an outage.
    #[must_use]
    pub fn from_error(error: &Error) -> Option<Self> {
        match error {
            Error::Missing { name, .. } => Some(Self::new(name, MISSING_REASON)),
            Error::Damaged { name, why: reason } => Some(Self::new(name, reason)),
            _ => None,
        }
    }

    pub(crate) fn causes(&self) -> regent_core::Reasons {
        regent_core::Reasons::parse(&self.reason)
    }

    /// Whether the configured key does not decrypt the object, which may be intact.
    #[must_use]
    pub fn needs_another_key(&self) -> bool {
        self.causes().has(Reason::BackupKeyInvalid)
    }

    /// Whether this is a base backup or dump from before `time` that was moved to an offline storage class.
    #[must_use]
    pub fn is_offline_before(&self, time: Timestamp) -> bool {
        let taken = base_of(self.object.trim_start_matches(name::DUMPS)).and_then(|base| base.time());
        self.causes().has(Reason::BackupOffline) && taken.is_some_and(|taken| taken < time)
    }

    /// Formats the first few entries, and counts the rest.
    pub fn list<'a>(all: impl IntoIterator<Item = &'a Self>) -> String {
        let mut all = all.into_iter();
        let listed: Vec<String> = all.by_ref().take(MAX_LISTED_OBJECTS).map(ToString::to_string).collect();
        match all.count() {
            0 => listed.join("; "),
            more => format!("{}; and {more} more", listed.join("; ")),
        }
    }

    /// Whether `recorded` has an acknowledged entry that covers all of this damage.
    #[must_use]
    pub fn is_acknowledged_in(&self, recorded: &[Self]) -> bool {
        recorded.iter().any(|known| known.acknowledged && known.object == self.object && known.through >= self.through)
    }

    /// The base backup that the object belongs to.
    #[must_use]
    pub fn base(&self) -> Option<BaseId> {
        base_of(&self.object)
    }

    /// Whether the object is part of a base backup or the log archive, so that another restore plan may avoid it.
    #[must_use]
    pub fn is_data(&self) -> bool {
        self.base().is_some() || self.pieces().is_some()
    }

    /// The base backup, if the object is one of its data parts or its checksum file. Reading the catalog touches neither.
    pub(crate) fn base_of_contents(&self) -> Option<BaseId> {
        self.base().filter(|base| self.part().is_some() || self.object == name::checksums(base))
    }

    pub(crate) fn part(&self) -> Option<(BaseId, u64)> {
        Some((self.base()?, self.object.rsplit_once("/part/")?.1.parse().ok()?))
    }

    /// The range of damaged pieces (archived WAL or binlog chunks), if the object is a piece.
    pub(crate) fn pieces(&self) -> Option<RangeInclusive<PieceId>> {
        let (epoch, first) = self.piece_id_in(name::LOG)?;
        Some((epoch, first)..=(epoch, self.through.unwrap_or(first)))
    }

    /// If the object is an index (a file with the headers of consecutive pieces): the last piece that it lists.
    pub(crate) fn last_indexed(&self) -> Option<PieceId> {
        self.piece_id_in(name::INDEX)
    }

    fn piece_id_in(&self, dir: &str) -> Option<PieceId> {
        let (epoch, numbers) = self.object.strip_prefix(dir)?.strip_prefix('/')?.split_once('/')?;
        Some((epoch.parse().ok()?, numbers.rsplit('-').next()?.parse().ok()?))
    }
}

fn base_of(object: &str) -> Option<BaseId> {
    let mut names = object.split('/');
    names.next().filter(|dir| [name::BASES, name::PAGED_BASES].contains(dir))?;
    names.next()?.parse().ok()
}

impl fmt::Display for Damage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let through = self.through.map(|last| format!(" to {last:010}")).unwrap_or_default();
        write!(f, "{}{through}: {}", self.object, self.reason)
    }
}
