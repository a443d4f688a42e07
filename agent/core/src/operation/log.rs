//! The running and the last ended operations, and every change to them.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Kind, Operation, Status};
use crate::{ClusterState, MemberId};

/// Every change sends the whole log through Raft, so it is kept small.
const ENDED_MAX: usize = 20;
const TEXT_MAX: usize = 400;
/// Progress is stored at most this often.
const PROGRESS_INTERVAL_MS: u64 = 2000;

/// A proposer changes a copy, and proposes it with the next version. So the rules here may change between releases, and the
/// members still store the same log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct OperationLog {
    pub version: u64,
    /// Oldest first.
    pub operations: Vec<Operation>,
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Refusal {
    #[error("operation {id}, a {kind}, is running: wait for it with `regentctl operations follow {id}`")]
    Blocked { id: u64, kind: Kind },
    #[error("operation {id} has ended as {status}: {reason}")]
    Ended { id: u64, status: Status, reason: String },
    #[error("operation {id}, a {kind}, cannot be cancelled at this step: {step}")]
    Committed { id: u64, kind: Kind, step: String },
    #[error("the cluster has no record of this operation")]
    Missing,
}

fn shortened(text: &str) -> String {
    text.chars().take(TEXT_MAX).map(|letter| if letter.is_control() { ' ' } else { letter }).collect()
}

impl Operation {
    pub(super) fn set_step(&mut self, status: Status, step: &str, now_ms: u64) {
        // Each update gets another time, even from a clock that is behind, because that restarts the deadline.
        let updated_ms = if now_ms == self.updated_ms { now_ms + 1 } else { now_ms };
        (self.status, self.step, self.updated_ms) = (status, shortened(step), updated_ms);
    }

    #[must_use]
    pub fn is_at(&self, step: &str) -> bool {
        shortened(step) == self.step
    }

    /// Whether `step` is worth a Raft entry: it is new, or the deadline approaches.
    #[must_use]
    pub fn is_due(&self, step: &str, now_ms: u64) -> bool {
        let age_ms = now_ms.abs_diff(self.updated_ms);
        let is_first = self.updated_ms == self.started_ms;
        age_ms > self.timeout_s.saturating_mul(1000) / 3 || (!self.is_at(step) && (is_first || age_ms >= PROGRESS_INTERVAL_MS))
    }
}

impl OperationLog {
    pub fn running(&self) -> impl Iterator<Item = &Operation> {
        self.operations.iter().filter(|operation| operation.is_running())
    }

    #[must_use]
    pub fn get(&self, key: u64) -> Option<&Operation> {
        self.operations.iter().find(|operation| operation.key == key)
    }

    /// Fails if an operation of this kind may not begin now.
    pub fn admit(&self, kind: Kind) -> Result<(), Refusal> {
        let blocker = self.running().find(|running| kind.waits_for(running.kind));
        blocker.map_or(Ok(()), |running| Err(Refusal::Blocked { id: running.id, kind: running.kind }))
    }

    /// Returns the operation's ID. A switchover replaces one that is still being prepared.
    pub fn begin(&mut self, operation: Operation, now_ms: u64) -> Result<u64, Refusal> {
        if let Some(begun) = self.get(operation.key) {
            return Ok(begun.id);
        }
        self.admit(operation.kind)?;
        Ok(self.push(operation, now_ms))
    }

    pub(super) fn push(&mut self, operation: Operation, now_ms: u64) -> u64 {
        let id = self.operations.last().map_or(0, |last| last.id) + 1;
        let is_replaced = |old: &&mut Operation| old.kind == Kind::Switchover && old.is_running() && !old.committed;
        for old in self.operations.iter_mut().filter(is_replaced).filter(|_| operation.kind == Kind::Switchover) {
            old.set_step(Status::Failed, &format!("operation {id} has replaced it"), now_ms);
        }
        let [subject, actor, step] = [&operation.subject, &operation.actor, &operation.step].map(|text| shortened(text));
        self.operations.push(Operation { id, subject, actor, step, started_ms: now_ms, updated_ms: now_ms, ..operation });
        let mut excess = (self.operations.len() - self.running().count()).saturating_sub(ENDED_MAX);
        self.operations.retain(|old| {
            let is_dropped = excess > 0 && !old.is_running();
            excess -= usize::from(is_dropped);
            !is_dropped
        });
        id
    }

    fn running_mut(&mut self, key: u64) -> Result<&mut Operation, Refusal> {
        match self.operations.iter_mut().find(|operation| operation.key == key) {
            Some(operation) if operation.is_running() => Ok(operation),
            Some(ended) => Err(Refusal::Ended { id: ended.id, status: ended.status, reason: ended.step.clone() }),
            None => Err(Refusal::Missing),
        }
    }

    /// Stores the progress, and moves the deadline to `timeout` from now.
    pub fn report(&mut self, key: u64, step: &str, timeout: Duration, now_ms: u64) -> Result<(), Refusal> {
        let operation = self.running_mut(key)?;
        operation.set_step(Status::Running, step, now_ms);
        operation.timeout_s = timeout.as_secs();
        Ok(())
    }

    /// Permits the irreversible step, from which on the operation cannot be cancelled.
    pub fn commit(&mut self, key: u64, state: &ClusterState) -> Result<(), Refusal> {
        let operation = self.running_mut(key)?;
        if !std::mem::replace(&mut operation.committed, true) {
            operation.baseline = state.into();
        }
        Ok(())
    }

    /// Gives an operation that has lost its member to `member`. Returns `false` if another has it.
    pub fn take_over(&mut self, key: u64, member: MemberId) -> Result<bool, Refusal> {
        Ok(*self.running_mut(key)?.member.get_or_insert(member) == member)
    }

    /// The first outcome stays.
    pub fn end(&mut self, key: u64, status: Status, reason: &str, now_ms: u64) {
        if let Ok(operation) = self.running_mut(key) {
            operation.set_step(status, reason, now_ms);
        }
    }

    /// Succeeds again for an operation that is cancelled already.
    pub fn cancel(&mut self, key: u64, actor: &str, now_ms: u64) -> Result<(), Refusal> {
        match self.running_mut(key) {
            Ok(Operation { committed: true, id, kind, step, .. }) => {
                return Err(Refusal::Committed { id: *id, kind: *kind, step: step.clone() });
            }
            Ok(operation) => operation.set_step(Status::Cancelled, &format!("cancelled by {actor}"), now_ms),
            Err(Refusal::Ended { status: Status::Cancelled, .. }) => {}
            Err(refusal) => return Err(refusal),
        }
        Ok(())
    }
}

/// Since when this agent has seen each running operation unchanged. Deadlines thus depend on no wall clock.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Deadlines(BTreeMap<(u64, u64), Duration>);

impl Deadlines {
    /// Fails the operations that were not updated in time. `now` is monotonic.
    pub fn expire(&mut self, log: &mut OperationLog, now: Duration, now_ms: u64) {
        let seen = std::mem::take(&mut self.0);
        for operation in log.operations.iter_mut().filter(|operation| operation.is_running()) {
            let update = (operation.key, operation.updated_ms);
            let since = seen.get(&update).copied().unwrap_or(now);
            self.0.insert(update, since);
            if now.saturating_sub(since).as_secs() >= operation.timeout_s {
                let reason = format!("no progress for {} s after this step: {}", operation.timeout_s, operation.step);
                operation.set_step(Status::Failed, &reason, now_ms);
            }
        }
    }
}
