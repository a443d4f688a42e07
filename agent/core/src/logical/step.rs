//! The next step in copying the source's databases, and its status message.

use std::collections::BTreeMap;
use std::fmt;

use super::Note;

/// A database of the old server's that is to come along.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Seen {
    /// A print of all its definitions: logical replication brings no change of them.
    pub definitions: String,
    /// What the cluster has not confirmed of the old server's log, bytes; none where that keeps no log for it.
    pub behind: Option<u64>,
    /// The number of the last row that the cluster has written there; none where nothing is published for it.
    pub last_mark: Option<u64>,
    /// None where the cluster has no subscription to it.
    pub here: Option<Progress>,
}

/// How far the copy of a database is.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Progress {
    /// All tables.
    pub tables: u64,
    /// Those that have their rows, and follow.
    pub copied: u64,
    /// See [`Seen::last_mark`]: the last one that has come.
    pub last_mark: u64,
    /// One before that is missing.
    pub has_gap: bool,
    /// The subscription has stopped at an error.
    pub has_stopped: bool,
}

/// One thing to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// The copy of this database follows no more, for this reason. Its rows stay until the next copy.
    GiveUp(String, &'static str),
    /// This one is gone there.
    Remove(String),
    /// This one is copied, in the place of what the move has put there before.
    Copy(String),
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::GiveUp(name, why) => write!(f, "copying {name} again: {why}"),
            Self::Remove(name) => write!(f, "dropping {name}, which no longer exists on the source"),
            Self::Copy(name) => write!(f, "the copy of {name} starts when the open transactions on the source have ended"),
        }
    }
}

/// The first that is due; none while all follow. Where the old server `is_refused` nothing is copied or removed, but a copy is still given up:
/// what is published for it may stand in people's way there.
#[must_use]
pub fn next_step(note: &Note, seen: &BTreeMap<String, Seen>, is_refused: bool) -> Option<Step> {
    let print = |name: &String| note.copies.get(name).and_then(Option::as_ref);
    let why = |name: &String, seen: &Seen| match note.copies.get(name)? {
        Some(print) => spoilt(print, seen),
        None => (is_refused && seen.last_mark.is_some()).then_some("the last attempt was interrupted"),
    };
    let spoilt = seen.iter().find_map(|(name, seen)| Some(Step::GiveUp(name.clone(), why(name, seen)?)));
    if spoilt.is_some() || is_refused {
        return spoilt;
    }
    let gone = note.copies.keys().find(|name| !seen.contains_key(*name)).cloned().map(Step::Remove);
    gone.or_else(|| seen.keys().find(|name| print(name).is_none()).cloned().map(Step::Copy))
}

fn spoilt(print: &str, seen: &Seen) -> Option<&'static str> {
    match &seen.here {
        _ if print != seen.definitions => Some("its schema was changed on the source"),
        _ if seen.behind.is_none() => Some("its replication slots on the source are missing or have skipped changes"),
        None => Some("its subscription is gone"),
        Some(here) if Some(here.last_mark) > seen.last_mark => Some("the source server was reverted to an earlier state"),
        Some(here) => here.has_gap.then_some("changes are missing because another client consumed them from its slot"),
    }
}

/// What a take-over waits for once no step is due.
#[must_use]
pub fn unready<'a>(copies: impl IntoIterator<Item = &'a Progress>) -> Option<String> {
    let (copied, tables) = copies.into_iter().fold((0, 0), |(copied, tables), here| (copied + here.copied, tables + here.tables));
    (copied < tables).then(|| format!("{copied} of {tables} tables are copied"))
}

/// How far the cluster is behind, for people.
#[must_use]
pub fn distance(seen: &BTreeMap<String, Seen>) -> String {
    let behind = seen.values().filter_map(|seen| seen.behind).max().unwrap_or(0);
    unready(seen.values().filter_map(|seen| seen.here.as_ref())).unwrap_or_else(|| format!("{} KiB behind", behind >> 10))
}
