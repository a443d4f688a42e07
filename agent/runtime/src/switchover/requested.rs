//! The record of a switchover that was requested through the API. Its requester repeats the request until the switchover begins,
//! and all those requests are one operation.

use regent_api::ActError;
use regent_core::MemberId;
use regent_core::operation::{Kind, Operation, START_TIMEOUT, Status};
use regent_core::switchover::{DRAIN_TIMEOUT_MAX, Policy};
use tokio::time::Instant;

use super::ABANDONED_AFTER;
use crate::operations::record::{self, Progress};
use crate::shared::Shared;

pub(crate) struct Requested {
    operation: Operation,
    is_recorded: bool,
    preparing_since: Option<Instant>,
    answered_at: Instant,
}

impl Requested {
    /// Continues the switchover that this requester was told to ask for again. Fails once if that has ended meanwhile.
    pub(crate) fn open(shared: &Shared, actor: &str, to: Option<MemberId>) -> Result<Self, ActError> {
        let is_same = |last: &mut Self| (last.operation.actor.as_str(), last.operation.target) == (actor, to);
        let last = shared.preparation.requested().take_if(is_same).filter(|last| last.answered_at.elapsed() < ABANDONED_AFTER);
        let Some(last) = last else {
            let mut operation = record::own(shared, Kind::Switchover, actor);
            operation.target = to;
            operation.subject = to.map(|to| format!("to {}", shared.name_of(to))).unwrap_or_default();
            return Ok(Self { operation, is_recorded: false, preparing_since: None, answered_at: Instant::now() });
        };
        match record::local(shared).get(last.operation.key).filter(|operation| !operation.is_running()) {
            Some(ended) => Err(ActError::Conflict(format!("the switchover has ended as {}: {}", ended.status, ended.step))),
            None => Ok(last),
        }
    }

    /// Call it once the checks have passed. A request that they refuse outright leaves no record.
    pub(crate) async fn begin(&mut self, shared: &Shared) -> Result<u64, ActError> {
        if !self.is_recorded {
            self.operation.subject += &super::unlogged_warning(shared).await;
            self.operation.id = record::begin(shared, &self.operation).await?;
            self.is_recorded = true;
        }
        Ok(self.operation.id)
    }

    pub(crate) fn check_deadline(&mut self, policy: Policy) -> Result<(), ActError> {
        let limit = super::preparation_limit(policy);
        if self.preparing_since.get_or_insert_with(Instant::now).elapsed() < limit {
            return Ok(());
        }
        Err(ActError::Conflict(format!("the switchover was aborted: its preparation did not end within {} s", limit.as_secs())))
    }

    pub(crate) async fn commit(&self, shared: &Shared) -> Result<(), ActError> {
        Ok(record::commit(shared, self.operation.key, "draining the sessions", START_TIMEOUT + DRAIN_TIMEOUT_MAX).await?)
    }

    /// Records why this request did not start the switchover. The operation goes on only if the requester `asks_again`.
    pub(crate) async fn close(mut self, shared: &Shared, error: &ActError, asks_again: bool) {
        let key = self.operation.key;
        match error {
            ActError::NotReady(step) if asks_again && self.begin(shared).await.is_ok() => {
                if let Some(operation) = record::local(shared).get(key) {
                    record::report(shared, operation, Progress::Working(step.clone()), START_TIMEOUT).await;
                }
                *shared.preparation.requested() = Some(Self { answered_at: Instant::now(), ..self });
            }
            // The replicated state shows what became of it.
            ActError::Unknown(_) => {}
            _ if self.is_recorded => record::end(shared, key, Status::Failed, &error.to_string()).await,
            _ => {}
        }
    }
}
