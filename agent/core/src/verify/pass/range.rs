//! Compares one range of rows by reading it alternately on the primary and on this replica.

use std::time::Duration;

use super::{Ask, Place};
use crate::ids::MemberId;
use crate::verify::{Key, Look, Piece, ROUNDS, Seen, Table, Until};

/// A range that has changed so often between two looks is taken apart.
const CHANGES: u32 = 3;
/// How often the others are asked when none of them shows what the primary or this server shows.
const VOTES: u32 = 3;

/// The present range.
#[derive(Debug, Default)]
pub(super) struct Range {
    at: At,
    /// The primary's newest look.
    theirs: Option<Look>,
    /// What this server showed last, where it differed.
    ours: Option<Seen>,
    /// How often in a row the same difference was seen between two equal looks at the primary.
    same: u32,
    /// The same, whatever this server showed: somebody may write here all the time.
    held: u32,
    changes: u32,
    votes: u32,
    others: Vec<(MemberId, Seen)>,
}

/// Who is to be looked at.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum At {
    /// The primary, which says where the range ends.
    #[default]
    Begin,
    Own,
    /// The primary, after a difference.
    Again,
    Others,
    Differs,
}

/// What follows from a look.
pub(super) enum Compared {
    /// Nothing yet.
    Open,
    /// The range is known, and the last key of the table where it was asked for.
    Begun { end: Option<Key> },
    /// It is equal, up to this key, or to the end of the table.
    Equal {
        until: Option<Key>,
        /// By the slower server.
        read: Duration,
    },
    /// It differed: look again later.
    Again,
    /// It does not hold still.
    Unsteady { until: Option<Key> },
    /// The primary cannot read it.
    Unreadable,
}

// === impl Range ===

impl Range {
    pub(super) fn next(&self, table: &Table, place: &Place, fence: Option<&Key>, most: u64) -> Ask {
        let piece = |until| Piece::of(table, place.after.as_ref(), until);
        let Some(theirs) = &self.theirs else {
            let grown = place.after.is_some() && place.after == place.end;
            let until = if grown { Until::End } else { Until::Rows { most, end: fence.or(place.end.as_ref()).cloned() } };
            return Ask::Primary { piece: piece(until), settled: false };
        };
        let same = piece(theirs.until.clone().map_or(Until::End, Until::Key));
        let reach = theirs.position.clone();
        match self.at {
            At::Begin | At::Again => Ask::Primary { piece: same, settled: true },
            At::Own => Ask::Own { piece: same, reach },
            At::Others => Ask::Others { piece: same, reach },
            At::Differs => Ask::Differs {
                table: table.clone(),
                primary: theirs.seen.clone(),
                own: self.ours.clone().unwrap_or(Seen::Gone),
                others: self.others.clone(),
            },
        }
    }

    /// Whether the next look is one at the own server.
    pub(super) fn is_own(&self) -> bool {
        self.at == At::Own
    }

    /// Whether a difference was seen although nothing was written.
    pub(super) fn is_suspect(&self) -> bool {
        self.same > 0
    }

    pub(super) fn look(&mut self, look: Look) -> Compared {
        match self.at {
            At::Own => self.own(look),
            _ if look.seen == Seen::Damaged => Compared::Unreadable,
            At::Begin => {
                let end = look.end.clone();
                (self.theirs, self.at) = (Some(look), At::Own);
                Compared::Begun { end }
            }
            _ => self.again(look),
        }
    }

    fn own(&mut self, look: Look) -> Compared {
        let Some(theirs) = &self.theirs else { return Compared::Open };
        let (read, seen) = (look.read().max(theirs.read()), look.seen);
        if seen == theirs.seen {
            return Compared::Equal { until: theirs.until.clone(), read };
        }
        if self.ours.as_ref() != Some(&seen) {
            self.same = 0;
        }
        (self.ours, self.at) = (Some(seen), At::Again);
        Compared::Again
    }

    /// The primary's second look at the same range.
    fn again(&mut self, look: Look) -> Compared {
        let Some(theirs) = &mut self.theirs else { return Compared::Open };
        let held_still = theirs.seen == look.seen;
        theirs.seen = look.seen;
        theirs.position = look.position;
        if !held_still {
            (self.same, self.held, self.ours) = (0, 0, None);
            self.changes += 1;
            if self.changes >= CHANGES {
                return Compared::Unsteady { until: theirs.until.clone() };
            }
        } else {
            self.same += 1;
            self.held += 1;
        }
        self.at = if self.same >= ROUNDS || self.held >= ROUNDS * 3 { At::Others } else { At::Own };
        Compared::Open
    }

    pub(super) fn others(&mut self, others: Vec<(MemberId, Seen)>) {
        let known = [self.theirs.as_ref().map(|look| &look.seen), self.ours.as_ref()];
        let tells = others.iter().any(|(_, seen)| known.contains(&Some(seen)));
        self.votes += 1;
        // The range may have changed meanwhile: one more pair of looks before they are asked again.
        self.at = if tells || self.votes >= VOTES { At::Differs } else { At::Own };
        self.others = others;
    }
}
