//! Selects the candidate for promotion (docs/development/failover-protocol.md).
//!
//! Refusing is safe, but promoting a member that lacks an acknowledged write is not. So a candidate is refused unless proven
//! safe.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::MemberId;
use crate::message::Ineligible;
use crate::position::Position;
use crate::state::{ClusterState, SyncMode};

/// In `sync` mode, a member with this much apply lag ranks last, because its promotion would take about as long.
const HIGH_LAG_S: u64 = 30;

/// A member that has stopped replicating for the failover.
#[derive(Clone, Debug, PartialEq)]
pub struct Candidate {
    /// Includes transactions that are received but not applied.
    pub position: Position,
    /// Why the member is ineligible for promotion.
    pub unfit: Option<Ineligible>,
    /// Its last reported apply lag. A promotion takes about as long.
    pub lag_s: u64,
    /// Set if some replica could not replicate from this server, because this server is unreachable or its version is too new.
    /// Also set if this server's system tables come from a newer server version, or if it keeps crashing.
    pub outruns: bool,
    /// The number of the primary's CDC slots that it has synchronized. Unsynchronized slots are lost if it is promoted.
    pub copies: u64,
    /// The member may have lost acknowledged writes in a reboot, so it does not count toward the number of replicas that must
    /// report their position before a promotion.
    pub forgot: bool,
    /// It has known incorrect rows, which its promotion would spread to all members.
    pub wrong: bool,
}

/// The result of the candidate selection.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    /// Promote this member.
    Appoint {
        member: MemberId,
        /// The members of the sync set whose answers were counted.
        counted: BTreeSet<MemberId>,
    },
    /// No member can be promoted yet, for this reason.
    Refuse(String),
}

/// Whether more than `members - required_acks` of the sync set (the replicas that may acknowledge commits) have reported their
/// position. Every acknowledged write is then on at least one of them.
#[must_use]
pub(crate) fn enough_answers(state: &ClusterState, answered: &BTreeSet<MemberId>) -> bool {
    let set = &state.sync.members;
    let counted = set.intersection(answered).count();
    state.sync.required_acks > 0 && counted + state.sync.required_acks as usize > set.len()
}

/// Selects the member to promote. In `async` mode, the lag is measured from the last known `primary_position`.
#[must_use]
pub fn choose(
    state: &ClusterState,
    answers: &BTreeMap<MemberId, Candidate>,
    preferred: Option<MemberId>,
    primary_position: Option<&Position>,
) -> Verdict {
    let answered: BTreeSet<MemberId> = answers.iter().filter(|(_, candidate)| !candidate.forgot).map(|(id, _)| *id).collect();
    let counted: BTreeSet<MemberId> = state.sync.members.intersection(&answered).copied().collect();
    let required: Vec<&Position> = match state.sync.mode {
        SyncMode::Degraded => {
            let reason = "degraded: only the former primary has all acknowledged writes";
            return Verdict::Refuse(reason.to_owned());
        }
        SyncMode::Outside => return Verdict::Refuse("the source server is the primary".to_owned()),
        SyncMode::Sync if !enough_answers(state, &answered) => {
            return Verdict::Refuse(missing_answers_message(state, &answered, answers));
        }
        SyncMode::Sync => counted.iter().filter_map(|id| answers.get(id)).map(|answer| &answer.position).collect(),
        // A member that is still applying will soon be eligible, so one with less data must not be chosen first.
        SyncMode::Async => {
            answers.values().filter(|answer| answer.unfit == Some(Ineligible::Applies)).map(|answer| &answer.position).collect()
        }
    };
    let mut refusals = Vec::new();
    let mut best: Option<(MemberId, &Candidate)> = None;
    for (id, candidate) in answers {
        if let Some(reason) = rejection_reason(state, *id, candidate, &required, primary_position) {
            refusals.push(format!("{id}: {reason}"));
            continue;
        }
        if best.is_none_or(|(other, rival)| is_better(state, (*id, candidate), (other, rival), preferred)) {
            best = Some((*id, candidate));
        }
    }
    match best {
        Some((member, _)) => Verdict::Appoint { member, counted },
        None if refusals.is_empty() => Verdict::Refuse("no replica has answered".to_owned()),
        None => Verdict::Refuse(refusals.join("; ")),
    }
}

fn missing_answers_message(
    state: &ClusterState,
    answered: &BTreeSet<MemberId>,
    answers: &BTreeMap<MemberId, Candidate>,
) -> String {
    let label = |id: &MemberId| match answers.contains_key(id) {
        true => format!("{id} (its host rebooted and may have lost acknowledged writes)"),
        false => id.to_string(),
    };
    if state.sync.members.is_empty() {
        return "there is no synchronous replica".to_owned();
    }
    let missing: Vec<String> = state.sync.members.difference(answered).map(label).collect();
    format!(
        "{} of {} members of the sync set have answered, more than {} are needed; missing: {}",
        state.sync.members.intersection(answered).count(),
        state.sync.members.len(),
        state.sync.members.len().saturating_sub(state.sync.required_acks as usize),
        missing.join(", "),
    )
}

/// The part of `position` that may have been acknowledged. It excludes a former primary's last, unreplicated writes.
fn acked_part(state: &ClusterState, position: &Position, min_position: &Position) -> Position {
    match (position.timeline(), state.timeline()) {
        (Some(timeline), Some(newest)) if timeline < newest => min_position.clone(),
        _ => {
            let origins: Vec<String> = state.primary.iter().map(|primary| primary.origin.clone()).collect();
            position.without_errant(min_position, &origins)
        }
    }
}

/// Finds a member with possibly acknowledged writes that the former primary's `position` lacks. A primary replicates a write only
/// after storing it durably. So if such a member exists, the former primary was reverted to older data.
pub(super) fn find_member_ahead(
    state: &ClusterState,
    position: &Position,
    answers: &BTreeMap<MemberId, Candidate>,
) -> Option<MemberId> {
    let min_position = state.sync.floor.as_ref().unwrap_or(position);
    let is_ahead = |candidate: &Candidate| {
        let acked = acked_part(state, &candidate.position, min_position);
        position.missing_from(&acked).is_some_and(|missing| missing > 0)
    };
    answers.iter().find(|(_, candidate)| is_ahead(candidate)).map(|(id, _)| *id)
}

fn rejection_reason(
    state: &ClusterState,
    id: MemberId,
    candidate: &Candidate,
    required: &[&Position],
    primary_position: Option<&Position>,
) -> Option<String> {
    let Some(info) = state.members.get(&id) else { return Some("is not a member".to_owned()) };
    if info.tags.nofailover {
        return Some("tagged nofailover".to_owned());
    }
    if let Some(reason) = &candidate.unfit {
        return Some(reason.clone().into());
    }
    if state.sync.mode != SyncMode::Async {
        if let Some(min_position) = &state.sync.floor
            && !candidate.position.contains(min_position)
        {
            return Some(format!("has not reached the minimum promotion position {min_position}"));
        }
        let min_position = state.sync.floor.as_ref().unwrap_or(&candidate.position);
        let lacks = required.iter().any(|other| !candidate.position.contains(&acked_part(state, other, min_position)));
        return lacks.then(|| "lacks transactions that another member holds".to_owned());
    }
    if required.iter().any(|other| !candidate.position.contains(other)) {
        return Some("lacks transactions that another member is still applying".to_owned());
    }
    let Some(reference) = primary_position else {
        return Some("the last position of the former primary is unknown".to_owned());
    };
    match candidate.position.missing_from(reference) {
        None => Some("has a diverged history".to_owned()),
        Some(missing) if missing > state.settings.failover.max_lag => {
            Some(format!("lags by {missing}, more than max_lag {}", state.settings.failover.max_lag))
        }
        Some(_) => None,
    }
}

/// Whether `target` lacks only errant transactions of `other`, such as a logged `FLUSH`. They make `other` look more advanced,
/// which must not roll back a switchover to `target`.
fn lacks_only_errant_transactions(state: &ClusterState, target: &Candidate, other: &Candidate) -> bool {
    let start = state.primary.as_ref().and_then(|primary| primary.began_at.as_ref());
    let has_history = start.is_some_and(|start| target.position.contains(&acked_part(state, &other.position, start)));
    has_history && !target.wrong && target.position.timeline().is_none()
}

/// Whether `candidate` ranks above `rival`. In `sync` mode, the first criteria are no incorrect rows, a server that all replicas
/// can follow, and no high apply lag. Next is the higher position. Ties go to: no incorrect rows, the requested target, a server
/// that all can follow, not being removed, more CDC slots, higher priority, less lag, lower ID.
fn is_better(
    state: &ClusterState,
    (id, candidate): (MemberId, &Candidate),
    (other, rival): (MemberId, &Candidate),
    preferred: Option<MemberId>,
) -> bool {
    // In `sync` mode both candidates have every acknowledged write, so other criteria may outrank the position. If the member
    // with the higher position is not chosen, it discards its extra writes and is recloned.
    let sync = state.sync.mode == SyncMode::Sync;
    let lags = |candidate: &Candidate| sync && candidate.lag_s >= HIGH_LAG_S;
    if sync && candidate.wrong != rival.wrong {
        return rival.wrong;
    }
    if sync && candidate.outruns != rival.outruns {
        return rival.outruns;
    }
    if lags(candidate) != lags(rival) {
        return lags(rival);
    }
    if preferred == Some(id) && lacks_only_errant_transactions(state, candidate, rival) {
        return true;
    }
    if preferred == Some(other) && lacks_only_errant_transactions(state, rival, candidate) {
        return false;
    }
    let contains = (candidate.position.contains(&rival.position), rival.position.contains(&candidate.position));
    match contains {
        (true, false) => return true,
        (false, true) => return false,
        _ => {}
    }
    let priority = |member: MemberId| state.members.get(&member).map_or(0, |info| info.tags.priority);
    let stays = |member: MemberId| !state.retiring.contains(&member);
    let key = |member: MemberId, candidate: &Candidate| {
        let tie_break = Reverse((candidate.lag_s, member));
        (
            candidate.position.amount(),
            (!candidate.wrong, preferred == Some(member)),
            !candidate.outruns,
            stays(member),
            (candidate.copies, priority(member)),
            tie_break,
        )
    };
    key(id, candidate) > key(other, rival)
}
