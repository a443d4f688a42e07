//! Derives progress and outcomes from the rest of the replicated state. These need no report from a member, which may be lost.

use super::{Baseline, Kind, Operation, OperationLog, PROGRESS_TIMEOUT, Status};
use crate::member_names::MemberNames;
use crate::state::{Outcome, Phase, RollingRestart};
use crate::{ClusterState, MemberId};

type Step = (Status, String);

impl OperationLog {
    /// The log of `state`, brought up to date with everything else in it.
    #[must_use]
    pub fn settled(state: &ClusterState, now_ms: u64) -> Self {
        let mut log = state.operations.log.clone();
        log.adopt_restart(state, now_ms);
        for operation in log.operations.iter_mut().filter(|operation| operation.is_running()) {
            // Any member can take a backup.
            if operation.kind == Kind::Backup && operation.member.take_if(|member| is_gone(*member, state)).is_some() {
                operation.set_step(Status::Running, "its member was removed: waiting for another", now_ms);
            }
            if let Some((status, step)) = next_step(operation, state)
                && (status, &step) != (operation.status, &operation.step)
            {
                operation.set_step(status, &step, now_ms);
                operation.timeout_s = PROGRESS_TIMEOUT.as_secs();
            }
        }
        log
    }

    /// An older agent starts a rolling restart without a record.
    fn adopt_restart(&mut self, state: &ClusterState, now_ms: u64) {
        let restart = &state.operations.restart;
        let is_recorded = |operation: &Operation| operation.kind.is_restart() && operation.baseline.restarts + 1 == restart.id;
        if restart.running && !self.running().any(is_recorded) {
            let key = self.version << 32 | restart.id;
            let operation = Operation::new(Kind::Restart, key, "an older agent", state);
            let baseline = Baseline { restarts: restart.id.saturating_sub(1), ..operation.baseline };
            self.push(Operation { committed: true, baseline, ..operation }, now_ms);
        }
    }
}

fn is_gone(member: MemberId, state: &ClusterState) -> bool {
    !state.members.contains_key(&member) || state.retiring.contains(&member)
}

fn next_step(operation: &Operation, state: &ClusterState) -> Option<Step> {
    let derived = match operation.kind {
        Kind::Switchover => switchover_step(operation, state),
        Kind::Restart | Kind::EnableCdc => restart_step(operation.baseline.restarts + 1, &state.operations.restart),
        Kind::Restore | Kind::Undo | Kind::Upgrade if operation.committed => swap_outcome(operation, state),
        _ => None,
    };
    // Once it is committed, a switchover no longer needs the member that took the request.
    let runner = operation.member.filter(|_| !(operation.kind == Kind::Switchover && operation.committed));
    derived.or_else(|| {
        runner
            .filter(|member| is_gone(*member, state))
            .map(|_| (Status::Failed, "its member was removed from the cluster".to_owned()))
    })
}

fn switchover_step(operation: &Operation, state: &ClusterState) -> Option<Step> {
    let Baseline { epoch, switchovers, .. } = operation.baseline;
    if !operation.committed {
        return (state.epoch > epoch).then(|| (Status::Failed, "the primary changed during the preparation".to_owned()));
    }
    if state.epoch == epoch && state.switchover.is_none() {
        let aborted = state.history.back().filter(|_| state.switchovers > switchovers)?;
        return Some((Status::Failed, format!("it was aborted: {}", aborted.why)));
    }
    let Some(served) = state.history.iter().find(|entry| entry.epoch > epoch && entry.outcome == Outcome::Served) else {
        return Some((Status::Running, "switching over".to_owned()));
    };
    let name = MemberNames::from(state).name_or_id(served.member);
    let has_moved = served.served_before(&state.history) != Some(served.member);
    Some(match has_moved && operation.target.is_none_or(|target| target == served.member) {
        true => (Status::Done, format!("{name} is primary")),
        false => (Status::Failed, format!("{name} is primary: {}", served.why)),
    })
}

fn restart_step(id: u64, restart: &RollingRestart) -> Option<Step> {
    let last_line = || restart.log.last().map_or("waiting for the members", String::as_str).to_owned();
    Some(match &restart.error {
        _ if restart.id < id => return None,
        _ if restart.id > id => (Status::Failed, "its outcome is unknown, because another rolling restart has begun".to_owned()),
        _ if restart.running => (Status::Running, last_line()),
        Some(error) if error == RollingRestart::CANCELLED => (Status::Cancelled, last_line()),
        Some(error) => (Status::Failed, error.clone()),
        None => (Status::Done, "the members have restarted".to_owned()),
    })
}

fn swap_outcome(operation: &Operation, state: &ClusterState) -> Option<Step> {
    let primary = state.primary.as_ref().filter(|primary| primary.phase == Phase::Serving && state.restoring.is_none())?;
    if state.life != operation.baseline.data_version {
        return Some((Status::Done, "the cluster serves the new data".to_owned()));
    }
    let reason = "another member has become primary: the cluster's data are unchanged";
    (Some(primary.member) != operation.member).then(|| (Status::Failed, reason.to_owned()))
}
