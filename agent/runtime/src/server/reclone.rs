//! Reclones as long operations. A requested one is repeated after a restart of the agent, until the clone is in place.

use std::time::Duration;

use regent_api::ActError;
use regent_consensus::CallError;
use regent_core::MemberId;
use regent_core::message::{PeerReply, PeerRequest};
use regent_core::operation::{AUTOMATIC, Kind, Operation, OperationLog, PROGRESS_TIMEOUT, Status};
use regent_core::state::Phase;
use serde_json::{Value, json};
use tokio::time::timeout;

use crate::operations::peer::Request;
use crate::operations::record::{self, Progress};
use crate::shared::Shared;

const CALL_TIMEOUT: Duration = Duration::from_secs(2);

/// The rewinds and clones of this process.
#[derive(Clone, Copy, Default)]
pub(crate) struct Repairs {
    is_running: bool,
    finished: u64,
}

/// The key of the reclone that this process has taken up, and how many repairs it had finished by then.
#[derive(Default)]
pub(crate) struct Reclones(Option<(u64, u64)>);

pub(super) async fn track<E>(shared: &Shared, repair: impl Future<Output = Result<(), E>>) -> Result<(), E> {
    let repairs = &shared.operations.repairs;
    repairs.send_modify(|repairs| repairs.is_running = true);
    let result = repair.await;
    repairs
        .send_modify(|repairs| *repairs = Repairs { is_running: false, finished: repairs.finished + u64::from(result.is_ok()) });
    result
}

fn running_on(log: &OperationLog, member: MemberId) -> Option<&Operation> {
    log.running().find(|operation| operation.kind == Kind::Reclone && operation.member == Some(member))
}

/// Records an operator's request, which `member` then takes up.
pub(crate) async fn request(shared: &Shared, member: MemberId, actor: &str) -> Result<Value, ActError> {
    if member != shared.me {
        match shared.consensus().call_operation(member, &json!(Request::StoredOperations), CALL_TIMEOUT).await {
            Ok(reply) if reply.get("Ok").is_some() => {}
            Ok(_) | Err(CallError::Refused { .. }) => return request_from_older_agent(shared, member).await,
            Err(error) => return Err(ActError::Conflict(format!("the agent of {member} must be up: {error}"))),
        }
    }
    let mut operation = record::own(shared, Kind::Reclone, actor);
    (operation.member, operation.timeout_s) = (Some(member), PROGRESS_TIMEOUT.as_secs());
    let begun = record::update(shared, |log, _, now_ms| {
        // A new request also resets the member's retry limit, so it replaces the record of an earlier one.
        if let Some(earlier) = running_on(log, member).map(|earlier| earlier.key).filter(|key| *key != operation.key) {
            log.end(earlier, Status::Failed, "a new request has replaced it", now_ms);
        }
        log.begin(operation.clone(), now_ms)
    });
    // The member acts on the record alone, so an unconfirmed one may still be carried out.
    let id = begun.await.map_err(|error| ActError::Unknown(format!("{error}: see `regentctl operations`")))?;
    // A caller that waits for a healthy cluster next must not see the member as it was.
    let is_taken_up = |log: &OperationLog| log.get(operation.key).is_none_or(|found| found.committed || !found.is_running());
    let mut states = shared.consensus().state();
    let _later = timeout(CALL_TIMEOUT, states.wait_for(|applied| is_taken_up(&applied.state.operations.log))).await.is_ok();
    Ok(json!({ "result": "will be recloned", "operation": id }))
}

async fn request_from_older_agent(shared: &Shared, member: MemberId) -> Result<Value, ActError> {
    match shared.consensus().call(member, PeerRequest::Reinit, CALL_TIMEOUT).await {
        Ok(PeerReply::Done) => Ok(json!({ "result": "will be recloned" })),
        Ok(other) => Err(ActError::Conflict(format!("{member} answered {other:?}"))),
        Err(error) if error.outcome_unknown() => Err(ActError::Unknown(format!("{member} did not answer: {error}"))),
        Err(error) => Err(ActError::Conflict(format!("{member} did not take the request: {error}"))),
    }
}

impl Reclones {
    pub(crate) async fn advance(&mut self, shared: &Shared, operation: &Operation) -> Option<Progress> {
        let (state, status, repairs) = (shared.state(), shared.status(), *shared.operations.repairs.borrow());
        let (view, is_requested) = (&status.0, operation.actor != AUTOMATIC);
        let primary = state.primary.as_ref().filter(|primary| primary.phase == Phase::Serving).map(|primary| primary.member);
        let repairs_before = self.0.filter(|(key, _)| *key == operation.key).map(|(_, repairs)| repairs);
        Some(match repairs_before {
            Some(before) if repairs.finished > before => Progress::Ended(Status::Done, "the new data are in place".to_owned()),
            _ if primary == Some(shared.me) => Progress::Ended(Status::Failed, "the member has become primary".to_owned()),
            // A member that needs a reclone is not promoted, and a failover may need this one.
            None if is_requested && primary.is_none() => Progress::Waiting("waiting for a primary".to_owned()),
            None => {
                record::commit(shared, operation.key, "starting", PROGRESS_TIMEOUT).await.ok()?;
                self.0 = Some((operation.key, repairs.finished));
                if is_requested {
                    shared.request_reclone().await;
                }
                return None;
            }
            Some(_) if repairs.is_running => {
                Progress::Working(format!("copied {:.0} %", view.reclone_progress.unwrap_or(0.0) * 100.0))
            }
            Some(_) if !is_requested && view.is_current_replica(state.epoch) => {
                Progress::Ended(Status::Done, "the member replicates".to_owned())
            }
            Some(_) => Progress::Waiting(format!("waiting: {}", view.why_not)),
        })
    }

    /// Shows a reclone that the member has decided on by itself. It does not wait for its record.
    pub(crate) async fn record_automatic(&mut self, shared: &Shared) {
        let Repairs { is_running, finished: repairs } = *shared.operations.repairs.borrow();
        if !is_running || running_on(&record::local(shared), shared.me).is_some() {
            return;
        }
        let mut operation = record::own(shared, Kind::Reclone, AUTOMATIC);
        (operation.committed, operation.timeout_s) = (true, PROGRESS_TIMEOUT.as_secs());
        let begun = record::update(shared, |log, _, now_ms| match running_on(log, shared.me) {
            Some(running) => Ok(running.key == operation.key),
            None => log.begin(operation.clone(), now_ms).map(|_| true),
        });
        if begun.await.is_ok_and(|is_own| is_own) {
            self.0 = Some((operation.key, repairs));
        }
    }
}
