//! Change data capture (CDC) from PostgreSQL: the replicas that consumers wait for, and when the cluster restarts to enable it.

use std::cmp::Reverse;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use crate::compat::cdc_steps::{RolloutState, Step, next_step};
pub use crate::compat::names::capture::*;
use crate::ids::MemberId;
use crate::operation::{Kind, Operation, OperationLog, Status};
use crate::position::Lsn;
use crate::retry::CDC_RESTART;
use crate::{ClusterState, Reason};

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

/// Why no agent may request the rolling restart that enables CDC now.
#[must_use]
pub fn restart_blocker(state: &ClusterState, log: &OperationLog, now_ms: u64) -> Option<String> {
    let mut revisions = state.operations.configuration.history.iter();
    let enabled = revisions.rfind(|revision| revision.changes.iter().any(|change| change.key == "settings.change_data_capture"));
    let enabled_ms = enabled.map_or(0, |revision| revision.at_ms);
    let is_attempt = |operation: &&Operation| operation.kind == Kind::EnableCdc && operation.started_ms >= enabled_ms;
    let attempts: Vec<&Operation> = log.operations.iter().filter(is_attempt).collect();
    let count = u32::try_from(attempts.len()).unwrap_or(u32::MAX);
    match attempts.last() {
        _ if state.paused => Some("the cluster to be resumed: this server needs a restart".to_owned()),
        Some(last) if last.is_running() => Some(format!("its rolling restart: {}", last.step)),
        Some(last) if last.status == Status::Cancelled => {
            Some("`regentctl restart --pending`: its restart was cancelled".to_owned())
        }
        Some(last) if CDC_RESTART.is_exhausted(count) => Some(
            Reason::RetryLimitReached
                .tag(format!("`regentctl restart --pending`, after {count} automatic attempts: {}", last.step)),
        ),
        Some(last) if !CDC_RESTART.allows(count, Duration::from_millis(now_ms.saturating_sub(last.updated_ms))) => {
            Some(format!("its next rolling restart; the last one ended as {}: {}", last.status, last.step))
        }
        _ => None,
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
    fn restart_is_repeated_after_a_pause_but_never_after_a_cancellation() {
        let state = ClusterState::default();
        let blocked_after = |outcomes: &[Status], now_ms| {
            let mut log = OperationLog::default();
            for (key, outcome) in (1..).zip(outcomes) {
                log.begin(Operation::new(Kind::EnableCdc, key, "test", &state), 0).unwrap();
                log.end(key, *outcome, "", 1);
            }
            restart_blocker(&state, &log, now_ms).is_some()
        };
        assert!(!blocked_after(&[], 0));
        assert_eq!([59_000, 61_000].map(|now_ms| blocked_after(&[Status::Failed], now_ms)), [true, false]);
        assert!(blocked_after(&[Status::Failed; 3], u64::MAX) && blocked_after(&[Status::Cancelled], u64::MAX));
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
