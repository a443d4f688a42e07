//! Chooses the next step of a rolling restart.
//!
//! ```text
//!   each replica ─► switchover ─► the former primary
//!                └► the primary in place ─► each replica again      to lower a limit that PostgreSQL's standbys must share
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use regent_core::configuration::Change;
use regent_core::member_names::MemberNames;
use regent_core::state::{MemberRestart, RollingRestart, SyncMode};
use regent_core::{ClusterState, MemberId, Position};

use crate::operations::status::Status;

/// Allows for a clean shutdown of 5 minutes, the start, and catching up.
const MEMBER_TIMEOUT: Duration = Duration::from_secs(900);
/// How long a lock or a lagging replica may delay the switchover.
const OBSTACLE_TIMEOUT: Duration = Duration::from_secs(120);
/// A requested switchover that has not begun a new epoch by then was refused.
const SWITCHOVER_TIMEOUT: Duration = Duration::from_secs(20);
/// Lowering a limit restarts a replica twice, and once more after each failover.
const RESTARTS_PER_MEMBER_MAX: usize = 4;

pub(super) type Statuses = BTreeMap<MemberId, Status>;

#[derive(Debug, PartialEq)]
pub(super) enum Decision {
    Wait,
    Record(RollingRestart),
    /// Record this and request the switchover, if nothing blocks it.
    SwitchOver(RollingRestart),
    /// Restore the previous parameters.
    RollBack(Vec<Change>),
}

/// The leader's memory of the current step.
#[derive(Default)]
pub(super) struct Progress {
    version: u64,
    since: Duration,
    noted_after: Duration,
    preparing_since: Option<Duration>,
    /// The primary's position when all members were back. Each replica must reach it before the next member restarts.
    target: Option<Position>,
    /// Why the last decision could not be carried out.
    pub(super) obstacle: String,
}

pub(super) fn primary(state: &ClusterState) -> Option<MemberId> {
    state.primary.as_ref().map(|primary| primary.member)
}

fn with_line(restart: &RollingRestart, line: String) -> RollingRestart {
    let mut next = restart.clone();
    next.version += 1;
    next.log.push(line);
    next
}

pub(super) fn ended(restart: &RollingRestart, error: Option<String>) -> RollingRestart {
    let mut next = restart.clone();
    (next.version, next.running, next.current, next.error) = (restart.version + 1, false, None, error);
    next
}

fn name(state: &ClusterState, member: MemberId) -> String {
    MemberNames::from(state).name_or_id(member)
}

impl Progress {
    pub(super) fn decide(&mut self, state: &ClusterState, statuses: &Statuses, now: Duration) -> Decision {
        let restart = &state.operations.restart;
        if self.version != restart.version {
            *self = Self { version: restart.version, since: now, ..Self::default() };
        }
        let (waited, fail) = (now - self.since, |error: String| Decision::Record(ended(restart, Some(error))));
        if !restart.running {
            return Decision::Wait;
        }
        if let Some(error) = &restart.error {
            let changes = restart.current.as_ref().map(|step| state.operations.configuration.diff(step.rollback.clone()));
            return changes.filter(|changes| !changes.is_empty()).map_or_else(|| fail(error.clone()), Decision::RollBack);
        }
        if state.stopped || state.restoring.is_some() {
            return fail("the cluster was stopped, or a restore has begun".to_owned());
        }
        if let Some(step) = &restart.current {
            return watch_member(state, step, statuses.get(&step.member), waited);
        }
        if restart.switchover == Some(state.epoch) {
            let is_refused = state.switchover.is_none() && waited > SWITCHOVER_TIMEOUT;
            return if is_refused || waited > MEMBER_TIMEOUT {
                fail("the switchover failed: see `regentctl history`".to_owned())
            } else {
                Decision::Wait
            };
        }
        match self.first_unready(state, statuses) {
            Some(member) if waited > MEMBER_TIMEOUT => {
                fail(format!("{} is not ready: see `regentctl list`", name(state, member)))
            }
            Some(_) => Decision::Wait,
            None if waited > OBSTACLE_TIMEOUT && !self.obstacle.is_empty() => {
                fail(format!("no switchover is possible: {}", self.obstacle))
            }
            None => next_step(state, statuses),
        }
    }

    /// A running preparation is no obstacle, until it has lasted for `limit`.
    pub(super) fn prepares(&mut self, now: Duration, limit: Duration) {
        let is_overdue = now - *self.preparing_since.get_or_insert(now) > limit;
        self.obstacle =
            if is_overdue { format!("its preparation did not end within {} s", limit.as_secs()) } else { String::new() };
    }

    /// Adds the progress of the switchover's preparation to the log, at doubling intervals. The step's deadline stays.
    pub(super) fn note(&mut self, restart: &RollingRestart, stage: &str, now: Duration) -> Option<RollingRestart> {
        let waited = now - self.since;
        let noted = (waited > 2 * self.noted_after).then(|| with_line(restart, stage.to_owned()))?;
        (self.version, self.noted_after) = (noted.version, waited);
        Some(noted)
    }

    fn first_unready(&mut self, state: &ClusterState, statuses: &Statuses) -> Option<MemberId> {
        let participants = state.operations.restart.participants.iter().copied().filter(|id| state.members.contains_key(id));
        if let Some(member) =
            participants.clone().find(|id| !statuses.get(id).is_some_and(|status| status.ready) || awaits_sync(state, *id))
        {
            self.target = None;
            return Some(member);
        }
        let target = self.target.take().or_else(|| statuses.get(&primary(state)?)?.position.clone())?;
        let target = self.target.insert(target);
        participants.into_iter().find(|id| statuses[id].position.as_ref().is_some_and(|position| !position.contains(target)))
    }
}

/// Whether a replica is not yet back in the sync set.
fn awaits_sync(state: &ClusterState, member: MemberId) -> bool {
    let belongs = state.active_databases().any(|(id, info)| id == member && !info.tags.nosync) && primary(state) != Some(member);
    match state.sync.mode {
        SyncMode::Sync => belongs && !state.sync.members.contains(&member),
        SyncMode::Degraded => belongs,
        SyncMode::Async | SyncMode::Outside => false,
    }
}

fn watch_member(state: &ClusterState, step: &MemberRestart, status: Option<&Status>, waited: Duration) -> Decision {
    let (restart, name) = (&state.operations.restart, name(state, step.member));
    let problem = match status {
        _ if !state.members.contains_key(&step.member) => {
            let mut next = with_line(restart, format!("{name} was removed"));
            next.current = None;
            return Decision::Record(next);
        }
        Some(status)
            if status.run_id == step.run_id && status.ready && state.switchover.is_none() && waited > SWITCHOVER_TIMEOUT =>
        {
            return Decision::Record(ended(restart, Some(format!("{name} did not begin its restart: see `regentctl history`"))));
        }
        Some(status) if status.run_id != step.run_id && status.fell_back => status.problem.clone().unwrap_or_default(),
        Some(status) if status.run_id != step.run_id && status.ready && !status.rejects_clients => {
            let mut next = with_line(restart, format!("{name} is back"));
            (next.current, next.completed) = (None, restart.completed + u32::from(status.position.is_some()));
            return Decision::Record(next);
        }
        _ if waited > MEMBER_TIMEOUT => format!("it did not come back within {} minutes", MEMBER_TIMEOUT.as_secs() / 60),
        _ => return Decision::Wait,
    };
    // Once a server has started with the new values, the cause is more likely this host.
    let changes = state.operations.configuration.diff(step.rollback.clone());
    if restart.completed > 0 || changes.is_empty() {
        return Decision::Record(ended(restart, Some(format!("{name}: {problem}"))));
    }
    let keys: Vec<&str> = changes.iter().map(|change| change.key.as_str()).collect();
    // The failure is recorded first, because the member looks healthy after the rollback. Any leader finishes from there.
    let mut next = with_line(restart, format!("restoring the previous {}", keys.join(", ")));
    next.error = Some(format!("{name}: {problem}"));
    Decision::Record(next)
}

/// The step that follows while all members are ready.
pub(super) fn next_step(state: &ClusterState, statuses: &Statuses) -> Decision {
    let (restart, primary) = (&state.operations.restart, primary(state));
    if let Some(replica) = restart.queue.iter().find(|id| Some(**id) != primary && statuses.contains_key(id)) {
        return Decision::Record(begin_member(state, *replica, &statuses[replica], false));
    }
    let Some((&primary, status)) = primary.and_then(|primary| statuses.get_key_value(&primary)) else {
        return Decision::Record(ended(restart, None));
    };
    let is_queued = restart.queue.contains(&primary);
    let must_lower = status.lowers_standby_limit && may_restart_in_place(state, primary);
    let has_successor = restart.participants.iter().any(|id| state.is_candidate(*id));
    if must_lower && !(is_queued && status.needs_new_agent() && has_successor) {
        let mut next = begin_member(state, primary, status, true);
        next.queue =
            state.databases().map(|(id, _)| id).filter(|id| *id != primary && restart.participants.contains(id)).collect();
        next.queue.extend(status.needs_new_agent().then_some(primary));
        Decision::Record(next)
    } else if !is_queued && status.lowers_standby_limit && restart.restarted_in_place {
        let error = format!("{} still runs with the higher limit: repeat the command", name(state, primary));
        Decision::Record(ended(restart, Some(error)))
    } else if !is_queued {
        Decision::Record(ended(restart, None))
    } else if !has_successor {
        Decision::Record(begin_member(state, primary, status, !status.needs_new_agent()))
    } else if restart.switchover.is_some() {
        Decision::Record(ended(restart, Some(format!("{} is still the primary: see `regentctl history`", name(state, primary)))))
    } else {
        let mut next = with_line(restart, format!("switching over from {}", name(state, primary)));
        next.switchover = Some(state.epoch);
        Decision::SwitchOver(next)
    }
}

/// A failover at any step may promote a server that still has the higher limit, even if it has restarted as a replica.
fn may_restart_in_place(state: &ClusterState, primary: MemberId) -> bool {
    let restart = &state.operations.restart;
    if !restart.restarted_in_place {
        return restart.queue.contains(&primary) || restart.selected.contains(&primary) || restart.switchover.is_some();
    }
    let has_moved = state.history.back().is_some_and(|entry| entry.served_before(&state.history) != Some(entry.member));
    has_moved && (restart.completed as usize) < RESTARTS_PER_MEMBER_MAX * restart.participants.len()
}

fn begin_member(state: &ClusterState, member: MemberId, status: &Status, in_place: bool) -> RollingRestart {
    let reasons =
        Some(status.restart_reasons().join(", ")).filter(|reasons| !reasons.is_empty()).map(|reasons| format!(" for {reasons}"));
    let place = if primary(state) == Some(member) { ", the primary, in place" } else { "" };
    let mut next =
        with_line(&state.operations.restart, format!("restarting {}{place}{}", name(state, member), reasons.unwrap_or_default()));
    let mut step = MemberRestart::default();
    (step.member, step.run_id, step.in_place, step.rollback) =
        (member, status.run_id, in_place.then_some(state.epoch), status.rollback.clone());
    next.queue.retain(|id| *id != member);
    (next.current, next.restarted_in_place) = (Some(step), next.restarted_in_place || in_place);
    next
}

#[cfg(test)]
mod tests;
