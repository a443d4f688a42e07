//! Selects the candidate for promotion (docs/development/failover-protocol.md).
//!
//! Refusing is safe, but promoting a member that lacks an acknowledged write is not. So a candidate is refused unless proven
//! safe.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::ids::MemberId;
use crate::message::Unfit;
use crate::position::Position;
use crate::state::{ClusterState, SyncMode};

/// In `sync` mode a member whose applier is so far behind, seconds, comes last: a promotion would take about as long.
const LATE_S: u64 = 30;

/// A frozen member.
#[derive(Clone, Debug, PartialEq)]
pub struct Candidate {
    /// Received or executed.
    pub position: Position,
    /// Why it cannot be promoted.
    pub unfit: Option<Unfit>,
    /// How far its applier was behind when it last told, whole seconds: so long a promotion takes.
    pub lag_s: u64,
    /// A replica could not follow its server, which is newer or unreachable; or the server is older than its own system tables.
    pub outruns: bool,
    /// How many slots of readers of changes it has copied: the others end with its promotion.
    pub copies: u64,
    /// It may have acknowledged more than it holds: for what others hold it is as good as silent.
    pub forgot: bool,
    /// Some of its rows are known to be wrong: all others would get them.
    pub wrong: bool,
}

/// What the answers allow.
#[derive(Clone, Debug, PartialEq)]
pub enum Verdict {
    /// Appoint this one.
    Appoint {
        /// Whom.
        member: MemberId,
        /// The members of the sync set whose answers were counted.
        counted: BTreeSet<MemberId>,
    },
    /// Nobody yet; why, for people.
    Refuse(String),
}

/// Whether the answers of the sync set prove that nothing acknowledged is missing from their union: more than
/// `members - required_acks` have answered, so at least one of any `required_acks` that acknowledged is among them.
#[must_use]
pub(crate) fn enough(state: &ClusterState, answered: &BTreeSet<MemberId>) -> bool {
    let set = &state.sync.members;
    let counted = set.intersection(answered).count();
    state.sync.required_acks > 0 && counted + state.sync.required_acks as usize > set.len()
}

/// Chooses among the answers. `lost_base` is the last known position of the primary, for the bound of `async`.
#[must_use]
pub fn choose(
    state: &ClusterState,
    answers: &BTreeMap<MemberId, Candidate>,
    preferred: Option<MemberId>,
    lost_base: Option<&Position>,
) -> Verdict {
    let answered: BTreeSet<MemberId> = answers.iter().filter(|(_, candidate)| !candidate.forgot).map(|(id, _)| *id).collect();
    let counted: BTreeSet<MemberId> = state.sync.members.intersection(&answered).copied().collect();
    let required: Vec<&Position> = match state.sync.mode {
        SyncMode::Degraded => {
            let why = "degraded: only the former primary has all acknowledged writes";
            return Verdict::Refuse(why.to_owned());
        }
        SyncMode::Outside => return Verdict::Refuse("the source server is the primary".to_owned()),
        SyncMode::Sync if !enough(state, &answered) => return Verdict::Refuse(too_few(state, &answered, answers)),
        SyncMode::Sync => counted.iter().filter_map(|id| answers.get(id)).map(|answer| &answer.position).collect(),
        // Nobody who holds less overtakes one that is fit in a moment.
        SyncMode::Async => {
            answers.values().filter(|answer| answer.unfit == Some(Unfit::Applies)).map(|answer| &answer.position).collect()
        }
    };
    let mut why_not = Vec::new();
    let mut best: Option<(MemberId, &Candidate)> = None;
    for (id, candidate) in answers {
        if let Some(reason) = unfit(state, *id, candidate, &required, lost_base) {
            why_not.push(format!("{id}: {reason}"));
            continue;
        }
        if best.is_none_or(|(other, against)| is_better(state, (*id, candidate), (other, against), preferred)) {
            best = Some((*id, candidate));
        }
    }
    match best {
        Some((member, _)) => Verdict::Appoint { member, counted },
        None if why_not.is_empty() => Verdict::Refuse("no replica has answered".to_owned()),
        None => Verdict::Refuse(why_not.join("; ")),
    }
}

fn too_few(state: &ClusterState, answered: &BTreeSet<MemberId>, answers: &BTreeMap<MemberId, Candidate>) -> String {
    let word = |id: &MemberId| match answers.contains_key(id) {
        true => format!("{id} (its host rebooted and may have lost acknowledged writes)"),
        false => id.to_string(),
    };
    let missing: Vec<String> = state.sync.members.difference(answered).map(word).collect();
    format!(
        "{} of {} members of the sync set have answered, more than {} are needed; missing: {}",
        state.sync.members.intersection(answered).count(),
        state.sync.members.len(),
        state.sync.members.len().saturating_sub(state.sync.required_acks as usize),
        missing.join(", "),
    )
}

/// What may have been acknowledged of all that a member holds. A former primary has more: what it wrote last.
fn acknowledged(state: &ClusterState, held: &Position, floor: &Position) -> Position {
    match (held.timeline(), state.timeline()) {
        (Some(timeline), Some(newest)) if timeline < newest => floor.clone(),
        _ => {
            let origins: Vec<String> = state.primary.iter().map(|primary| primary.origin.clone()).collect();
            held.without_errant(floor, &origins)
        }
    }
}

/// Who of those that answered holds what may have been acknowledged and `held` lacks. A server sends nothing that is not durable
/// on itself: a former primary with less than a replica of its own has data of an earlier day.
pub(super) fn ahead(state: &ClusterState, held: &Position, answers: &BTreeMap<MemberId, Candidate>) -> Option<MemberId> {
    let floor = state.sync.floor.as_ref().unwrap_or(held);
    let lacks = |candidate: &Candidate| {
        let theirs = acknowledged(state, &candidate.position, floor);
        held.missing_from(&theirs).is_some_and(|missing| missing > 0)
    };
    answers.iter().find(|(_, candidate)| lacks(candidate)).map(|(id, _)| *id)
}

/// Why a candidate is refused.
fn unfit(
    state: &ClusterState,
    id: MemberId,
    candidate: &Candidate,
    required: &[&Position],
    lost_base: Option<&Position>,
) -> Option<String> {
    let info = state.members.get(&id)?;
    if info.tags.nofailover {
        return Some("tagged nofailover".to_owned());
    }
    if let Some(reason) = &candidate.unfit {
        return Some(reason.clone().into());
    }
    if state.sync.mode != SyncMode::Async {
        if let Some(floor) = &state.sync.floor
            && !candidate.position.contains(floor)
        {
            return Some(format!("has not reached the minimum promotion position {floor}"));
        }
        let floor = state.sync.floor.as_ref().unwrap_or(&candidate.position);
        let lacks = required.iter().any(|other| !candidate.position.contains(&acknowledged(state, other, floor)));
        return lacks.then(|| "lacks transactions that another member holds".to_owned());
    }
    if required.iter().any(|other| !candidate.position.contains(other)) {
        return Some("lacks transactions that another member is still applying".to_owned());
    }
    let Some(base) = lost_base else {
        return Some("the last position of the former primary is unknown".to_owned());
    };
    match candidate.position.missing_from(base) {
        None => Some("has a diverged history".to_owned()),
        Some(missing) if missing > state.settings.failover.max_lag => {
            Some(format!("lags by {missing}, more than max_lag {}", state.settings.failover.max_lag))
        }
        Some(_) => None,
    }
}

/// A `FLUSH` on another replica makes that one look more advanced. That must not roll back a switchover to `target`.
fn lacks_only_errant(state: &ClusterState, target: &Candidate, other: &Candidate) -> bool {
    let began_at = state.primary.as_ref().and_then(|primary| primary.began_at.as_ref());
    let has_history = began_at.is_some_and(|began_at| target.position.contains(&acknowledged(state, &other.position, began_at)));
    has_history && !target.wrong && target.position.timeline().is_none()
}

/// Right rows first, and most history, then whom somebody asked for, then who stays, then whom readers of changes can go on with, then priority, then the least to apply, then the lowest id.
fn is_better(
    state: &ClusterState,
    (id, candidate): (MemberId, &Candidate),
    (other, against): (MemberId, &Candidate),
    preferred: Option<MemberId>,
) -> bool {
    // Both have all that was acknowledged. What the other one has beyond that is given up, and it is copied anew.
    let sync = state.sync.mode == SyncMode::Sync;
    let late = |candidate: &Candidate| sync && candidate.lag_s >= LATE_S;
    if sync && candidate.wrong != against.wrong {
        return against.wrong;
    }
    if sync && candidate.outruns != against.outruns {
        return against.outruns;
    }
    if late(candidate) != late(against) {
        return late(against);
    }
    if preferred == Some(id) && lacks_only_errant(state, candidate, against) {
        return true;
    }
    if preferred == Some(other) && lacks_only_errant(state, against, candidate) {
        return false;
    }
    let contains = (candidate.position.contains(&against.position), against.position.contains(&candidate.position));
    match contains {
        (true, false) => return true,
        (false, true) => return false,
        _ => {}
    }
    let priority = |member: MemberId| state.members.get(&member).map_or(0, |info| info.tags.priority);
    let stays = |member: MemberId| !state.retiring.contains(&member);
    let key = |member: MemberId, candidate: &Candidate| {
        let last = Reverse((candidate.lag_s, member));
        (
            candidate.position.amount(),
            (!candidate.wrong, preferred == Some(member)),
            !candidate.outruns,
            stays(member),
            (candidate.copies, priority(member)),
            last,
        )
    };
    key(id, candidate) > key(other, against)
}
