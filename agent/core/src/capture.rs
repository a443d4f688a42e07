//! Change data capture (CDC) from PostgreSQL: the replicas that consumers wait for, and the steps that enable it in a cluster.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

use crate::ids::MemberId;
use crate::position::Lsn;

/// A member that readers wait for may be so much behind the furthest, bytes, before another takes its place.
const LATE: u64 = 16 << 20;

/// What a member tells of its server. An older agent tells nothing.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Capture {
    /// Whether the running server writes what readers of changes need.
    pub logical: bool,
    /// Whether it serves, or receives from the primary.
    pub attached: bool,
    /// Where these stand.
    pub slots: Vec<Slot>,
    /// How many of the primary's slots a replica has copied whole: promoted, it has no others.
    pub copies: u64,
}

/// A logical replication slot of people's.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Slot {
    /// Its name.
    pub name: String,
    /// Whether somebody reads.
    pub active: bool,
    /// WAL that the server keeps for it, bytes.
    pub kept_bytes: u64,
    /// Whether it was made to survive a change of primary (`failover`).
    pub survives: bool,
}

/// A member with a database, on the way there.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Standing {
    /// Which.
    pub member: MemberId,
    /// It is the primary.
    pub serves: bool,
    /// It serves, or receives from the primary.
    pub well: bool,
    /// See [`Capture::logical`].
    pub logical: bool,
}

/// What a member does next on the way there.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Nothing: it is there.
    Done,
    /// Its server needs a restart, and others come first, or are not well.
    Wait(Vec<MemberId>),
    /// Its server is restarted.
    Restart,
    /// It hands over, and its server starts anew as a replica's.
    HandOver,
}

/// Replicas one after the other, the primary last; never two at once, for commits may wait for them. `all` holds every member with a database.
#[must_use]
pub fn next_step(me: MemberId, all: &[Standing]) -> Step {
    let Some(own) = all.iter().find(|standing| standing.member == me) else { return Step::Done };
    if own.logical {
        return Step::Done;
    }
    let first = |other: &&Standing| {
        let comes_first = !other.logical && !other.serves && (own.serves || other.member < me);
        other.member != me && (!other.well || comes_first)
    };
    let wait: Vec<MemberId> = all.iter().filter(first).map(|other| other.member).collect();
    match (wait.is_empty(), own.serves && all.len() > 1) {
        (false, _) => Step::Wait(wait),
        (true, true) => Step::HandOver,
        (true, false) => Step::Restart,
    }
}

/// Whose copies a reader waits for before it gets a change: as many as a commit waits for, else a failover could lose what somebody has
/// read already. The furthest of those that are attached; where too few are, commits wait as well. `now`: who it was until now; `others`: all
/// that could be.
#[must_use]
pub fn waited_for(acks: usize, now: &[MemberId], attached: &[(MemberId, Lsn)], others: &[MemberId]) -> Vec<MemberId> {
    let mut best = attached.to_vec();
    best.sort_by_key(|(member, flushed)| (Reverse(*flushed), *member));
    // Each change of the list has the whole server read its settings.
    let least = best.get(acks.saturating_sub(1)).map_or(0, |(_, flushed)| flushed.0);
    let keeps_up = |member: &&MemberId| attached.iter().any(|(known, flushed)| known == *member && flushed.0 + LATE >= least);
    let mut chosen: Vec<MemberId> = Vec::new();
    for member in now.iter().filter(keeps_up).chain(best.iter().map(|(member, _)| member)).chain(now).chain(others) {
        if chosen.len() < acks && !chosen.contains(member) {
            chosen.push(*member);
        }
    }
    chosen.sort_unstable();
    chosen
}

/// Why it cannot be switched off, or not yet: copies of readers' slots would stay on replicas, where nobody can drop them, and keep WAL for
/// ever. `told`: the members by name, and what they tell.
#[must_use]
pub fn last_readers(told: &[(&str, &Capture)]) -> Option<String> {
    if let Some(slot) = told.iter().flat_map(|(_, capture)| &capture.slots).find(|slot| slot.survives) {
        let name = slot.name.replace('\'', "''");
        return Some(format!(
            "CDC consumers need it: stop the consumer of slot {}, then run SELECT pg_drop_replication_slot('{name}') on the \
             primary",
            slot.name
        ));
    }
    let (name, _) = told.iter().find(|(_, capture)| capture.copies > 0)?;
    Some(format!("{name} still has copies of CDC slots: if it is running, it drops them within 30 s; try again then"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_is_switched_off_once_no_slot_and_no_copy_of_one_is_left() {
        let slot = |survives| Slot { name: "orders".to_owned(), survives, ..Slot::default() };
        let (primary, old) = (
            Capture { slots: vec![slot(true)], ..Capture::default() },
            Capture { slots: vec![slot(false)], ..Capture::default() },
        );
        let replica = Capture { copies: 1, ..Capture::default() };
        assert!(
            last_readers(&[("a", &replica), ("b", &primary)])
                .is_some_and(|why| why.contains("pg_drop_replication_slot('orders')"))
        );
        assert!(last_readers(&[("a", &replica), ("b", &old)]).is_some_and(|why| why.starts_with("a still")));
        assert_eq!(last_readers(&[("b", &old)]), None);
    }

    const fn m(id: u64) -> MemberId {
        MemberId(id)
    }

    #[test]
    fn replicas_restart_one_by_one_and_the_primary_hands_over_last() {
        let at = |logical: [bool; 3], well: bool| {
            let one = |id: u64, logical| Standing { member: m(id), serves: id == 1, well: well || id != 2, logical };
            let all: Vec<Standing> = (1..=3).zip(logical).map(|(id, logical)| one(id, logical)).collect();
            [1, 2, 3].map(|id| next_step(m(id), &all))
        };
        assert_eq!(at([false; 3], true), [Step::Wait(vec![m(2), m(3)]), Step::Restart, Step::Wait(vec![m(2)])]);
        assert_eq!(at([false, true, false], false)[2], Step::Wait(vec![m(2)]), "it has not come back yet");
        assert_eq!(at([false, true, false], true), [Step::Wait(vec![m(3)]), Step::Done, Step::Restart]);
        assert_eq!(at([false, true, true], true), [Step::HandOver, Step::Done, Step::Done]);
        let alone = Standing { member: m(1), serves: true, well: true, logical: false };
        assert_eq!(next_step(m(1), &[alone]), Step::Restart);
    }

    #[test]
    fn readers_wait_for_as_many_copies_as_commits_do_and_never_longer() {
        let all = [m(2), m(3), m(4)];
        let far = |member, mib: u64| (m(member), Lsn(mib << 20));
        assert_eq!(waited_for(1, &[], &[far(2, 100), far(3, 101)], &all), [m(3)]);
        assert_eq!(waited_for(1, &[m(2)], &[far(2, 100), far(3, 101)], &all), [m(2)], "it keeps up");
        assert_eq!(waited_for(1, &[m(2)], &[far(2, 100), far(3, 200)], &all), [m(3)], "it does not");
        assert_eq!(waited_for(1, &[m(2)], &[far(3, 90)], &all), [m(3)], "it is gone");
        assert_eq!(waited_for(2, &[], &[far(4, 9), far(3, 9)], &all), [m(3), m(4)]);
        assert_eq!(waited_for(1, &[m(2)], &[], &all), [m(2)], "commits wait, too");
        assert_eq!(waited_for(2, &[], &[far(4, 9)], &all), [m(2), m(4)]);
        assert_eq!(waited_for(0, &[m(2)], &[far(2, 9)], &all), []);
    }
}
