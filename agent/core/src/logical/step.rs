//! The next step in copying the source's databases, and its status message.

use std::collections::BTreeMap;
use std::fmt;

use super::MigrationRecord;

/// The observed state of a source database that is to be migrated.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SourceDatabase {
    /// A fingerprint of its schema. Logical replication does not carry schema changes.
    pub definitions: String,
    /// Bytes of the source's WAL that the cluster has not confirmed. `None` if the source retains no WAL for it.
    pub behind: Option<u64>,
    /// The number of the last marker row on the source. The agent inserts these numbered rows to track replication progress.
    /// `None` without a publication.
    pub last_mark: Option<u64>,
    /// The progress of the local subscription, if there is one.
    pub here: Option<Progress>,
}

/// The progress of one database's copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// The total number of tables.
    pub tables: u64,
    /// The tables that have finished their initial copy and are replicating.
    pub copied: u64,
    /// The last marker row that has arrived: see [`SourceDatabase::last_mark`].
    pub last_mark: u64,
    /// A marker row before `last_mark` never arrived, so replication has skipped changes.
    pub has_gap: bool,
    /// The subscription has stopped at an error.
    pub has_stopped: bool,
}

/// An action on one database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Stop replicating the database, for this reason. Its rows stay until the next copy.
    GiveUp(String, &'static str),
    /// Drop the database, which no longer exists on the source.
    Remove(String),
    /// Copy the database, replacing any earlier copy.
    Copy(String),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::GiveUp(name, reason) => write!(f, "copying {name} again: {reason}"),
            Self::Remove(name) => write!(f, "dropping {name}, which no longer exists on the source"),
            Self::Copy(name) => write!(f, "the copy of {name} starts when the open transactions on the source have ended"),
        }
    }
}

/// The first step that is due, or `None` while all databases replicate. If the source `is_refused` (unsuitable for migration),
/// nothing is copied or dropped. An invalid copy is still abandoned, because its publication may obstruct the source's users.
#[must_use]
pub fn next_step(record: &MigrationRecord, source: &BTreeMap<String, SourceDatabase>, is_refused: bool) -> Option<Step> {
    let fingerprint = |name: &String| record.copies.get(name).and_then(Option::as_ref);
    let reason = |name: &String, database: &SourceDatabase| match record.copies.get(name)? {
        Some(fingerprint) => invalid_reason(fingerprint, database),
        None => (is_refused && database.last_mark.is_some()).then_some("the last attempt was interrupted"),
    };
    let abandon = source.iter().find_map(|(name, database)| Some(Step::GiveUp(name.clone(), reason(name, database)?)));
    if abandon.is_some() || is_refused {
        return abandon;
    }
    let gone = record.copies.keys().find(|name| !source.contains_key(*name)).cloned().map(Step::Remove);
    gone.or_else(|| source.keys().find(|name| fingerprint(name).is_none()).cloned().map(Step::Copy))
}

fn invalid_reason(fingerprint: &str, source: &SourceDatabase) -> Option<&'static str> {
    match &source.here {
        _ if fingerprint != source.definitions => Some("its schema was changed on the source"),
        _ if source.behind.is_none() => Some("its replication slots on the source are missing or have skipped changes"),
        None => Some("its subscription is gone"),
        Some(copy) if Some(copy.last_mark) > source.last_mark => Some("the source server was reverted to an earlier state"),
        Some(copy) => copy.has_gap.then_some("changes are missing because another client consumed them from its slot"),
    }
}

/// A progress message while initial table copies are unfinished. A cutover must wait for them.
#[must_use]
pub fn pending_tables<'a>(copies: impl IntoIterator<Item = &'a Progress>) -> Option<String> {
    let (copied, tables) = copies.into_iter().fold((0, 0), |(copied, tables), copy| (copied + copy.copied, tables + copy.tables));
    (copied < tables).then(|| format!("{copied} of {tables} tables are copied"))
}

/// Describes how far the cluster is behind the source.
#[must_use]
pub fn describe_lag(source: &BTreeMap<String, SourceDatabase>) -> String {
    let behind = source.values().filter_map(|database| database.behind).max().unwrap_or(0);
    pending_tables(source.values().filter_map(|database| database.here.as_ref()))
        .unwrap_or_else(|| format!("{} KiB behind", behind >> 10))
}
