//! Change data capture (CDC) from PostgreSQL: the replicas that consumers wait for, and the steps that enable it in a cluster.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};

pub use crate::compat::names::capture::*;
use crate::ids::MemberId;
use crate::position::Lsn;

/// CDC consumers stop waiting for a replica that lags the most advanced replicas by more than this, and wait for another instead.
const MAX_LAG_BYTES: u64 = 16 << 20;

/// The CDC status of a member's server. Older agents do not report it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct ServerCdc {
    /// Whether the running server writes the WAL that logical decoding needs.
    pub logical: bool,
    /// Whether the server is the primary or streams from it.
    pub attached: bool,
    /// The consumers' replication slots.
    pub slots: Vec<Slot>,
    /// How many of the primary's slots a replica has fully synchronized. Only those survive its promotion.
    pub copies: u64,
}

/// A user's logical replication slot.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Slot {
    pub name: String,
    /// Whether a consumer is connected.
    pub active: bool,
    /// The WAL that the server retains for this slot, in bytes.
    pub kept_bytes: u64,
    /// Whether it was created with `failover`, and so survives a change of primary.
    pub survives: bool,
}

/// A database member's state while CDC is being enabled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RolloutState {
    pub member: MemberId,
    /// Whether the member is the primary.
    pub serves: bool,
    /// Whether the member is healthy: it is the primary or streams from the primary.
    pub well: bool,
    /// Whether its server already writes the WAL that logical decoding needs.
    pub logical: bool,
}

/// A member's next step in enabling CDC.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// CDC is enabled on its server.
    Done,
    /// Its server needs a restart, but these members go first or are unhealthy.
    Wait(Vec<MemberId>),
    Restart,
    /// Switch over, and restart the server as a replica.
    HandOver,
}

/// The next step for member `me` in enabling CDC. Replicas restart one at a time, because commits may wait for them. The primary
/// restarts last. `all` lists every database member.
#[must_use]
pub fn next_step(me: MemberId, all: &[RolloutState]) -> Step {
    let Some(own) = all.iter().find(|state| state.member == me) else { return Step::Done };
    if own.logical {
        return Step::Done;
    }
    let blocks = |other: &&RolloutState| {
        let comes_first = !other.logical && !other.serves && (own.serves || other.member < me);
        other.member != me && (!other.well || comes_first)
    };
    let blockers: Vec<MemberId> = all.iter().filter(blocks).map(|other| other.member).collect();
    match (blockers.is_empty(), own.serves && all.len() > 1) {
        (false, _) => Step::Wait(blockers),
        (true, true) => Step::HandOver,
        (true, false) => Step::Restart,
    }
}

/// The replicas that must have a change before a CDC consumer gets it. Returns `acks` replicas, as many as a commit waits for:
/// with fewer, a failover could lose a change that was already consumed. Prefers the most advanced connected replicas
/// (`attached`). If too few are connected, it adds disconnected ones, so that consumers block just as commits do. `current` is
/// the previous result.
#[must_use]
pub fn awaited_replicas(acks: usize, current: &[MemberId], attached: &[(MemberId, Lsn)], eligible: &[MemberId]) -> Vec<MemberId> {
    let mut best = attached.to_vec();
    best.sort_by_key(|(member, flushed)| (Reverse(*flushed), *member));
    // Keep the list stable, because each change reloads the server's configuration.
    let min_lsn = best.get(acks.saturating_sub(1)).map_or(0, |(_, flushed)| flushed.0);
    let keeps_up =
        |member: &&MemberId| attached.iter().any(|(known, flushed)| known == *member && flushed.0 + MAX_LAG_BYTES >= min_lsn);
    let mut chosen: Vec<MemberId> = Vec::new();
    for member in current.iter().filter(keeps_up).chain(best.iter().map(|(member, _)| member)).chain(current).chain(eligible) {
        if chosen.len() < acks && !chosen.contains(member) {
            chosen.push(*member);
        }
    }
    chosen.sort_unstable();
    chosen
}

/// Why CDC cannot be disabled yet. Synchronized slots cannot be dropped on a replica, and would retain WAL forever.
#[must_use]
pub fn disable_refusal_reason(members: &[(&str, &ServerCdc)]) -> Option<String> {
    if let Some(slot) = members.iter().flat_map(|(_, capture)| &capture.slots).find(|slot| slot.survives) {
        let name = slot.name.replace('\'', "''");
        return Some(format!(
            "CDC consumers need it: stop the consumer of slot {}, then run SELECT pg_drop_replication_slot('{name}') on the \
             primary",
            slot.name
        ));
    }
    let (name, _) = members.iter().find(|(_, capture)| capture.copies > 0)?;
    Some(format!("{name} still has copies of CDC slots: if it is running, it drops them within 30 s; try again then"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cdc_can_be_disabled_only_without_failover_slots_or_their_copies() {
        let slot = |survives| Slot { name: "orders".to_owned(), survives, ..Slot::default() };
        let (primary, old) = (
            ServerCdc { slots: vec![slot(true)], ..ServerCdc::default() },
            ServerCdc { slots: vec![slot(false)], ..ServerCdc::default() },
        );
        let replica = ServerCdc { copies: 1, ..ServerCdc::default() };
        assert!(
            disable_refusal_reason(&[("a", &replica), ("b", &primary)])
                .is_some_and(|reason| reason.contains("pg_drop_replication_slot('orders')"))
        );
        assert!(disable_refusal_reason(&[("a", &replica), ("b", &old)]).is_some_and(|reason| reason.starts_with("a still")));
        assert_eq!(disable_refusal_reason(&[("b", &old)]), None);
    }

    const fn m(id: u64) -> MemberId {
        MemberId(id)
    }

    #[test]
    fn replicas_restart_one_by_one_and_primary_switches_over_last() {
        let steps = |logical: [bool; 3], healthy: bool| {
            let state = |id: u64, logical| RolloutState { member: m(id), serves: id == 1, well: healthy || id != 2, logical };
            let all: Vec<RolloutState> = (1..=3).zip(logical).map(|(id, logical)| state(id, logical)).collect();
            [1, 2, 3].map(|id| next_step(m(id), &all))
        };
        assert_eq!(steps([false; 3], true), [Step::Wait(vec![m(2), m(3)]), Step::Restart, Step::Wait(vec![m(2)])]);
        assert_eq!(steps([false, true, false], false)[2], Step::Wait(vec![m(2)]), "m2 has not finished restarting");
        assert_eq!(steps([false, true, false], true), [Step::Wait(vec![m(3)]), Step::Done, Step::Restart]);
        assert_eq!(steps([false, true, true], true), [Step::HandOver, Step::Done, Step::Done]);
        let single = RolloutState { member: m(1), serves: true, well: true, logical: false };
        assert_eq!(next_step(m(1), &[single]), Step::Restart);
    }

    #[test]
    fn cdc_consumers_wait_for_as_many_replicas_as_commits_do() {
        let all = [m(2), m(3), m(4)];
        let at = |member, mib: u64| (m(member), Lsn(mib << 20));
        assert_eq!(awaited_replicas(1, &[], &[at(2, 100), at(3, 101)], &all), [m(3)]);
        assert_eq!(awaited_replicas(1, &[m(2)], &[at(2, 100), at(3, 101)], &all), [m(2)], "m2 is kept while it keeps up");
        assert_eq!(awaited_replicas(1, &[m(2)], &[at(2, 100), at(3, 200)], &all), [m(3)], "m2 is replaced when it lags");
        assert_eq!(awaited_replicas(1, &[m(2)], &[at(3, 90)], &all), [m(3)], "m2 is replaced when it disconnects");
        assert_eq!(awaited_replicas(2, &[], &[at(4, 9), at(3, 9)], &all), [m(3), m(4)]);
        assert_eq!(awaited_replicas(1, &[m(2)], &[], &all), [m(2)], "with no replica, consumers wait as commits do");
        assert_eq!(awaited_replicas(2, &[], &[at(4, 9)], &all), [m(2), m(4)]);
        assert_eq!(awaited_replicas(0, &[m(2)], &[at(2, 9)], &all), []);
    }
}
