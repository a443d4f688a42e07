//! In-place restore of a running cluster.
//!
//! ```text
//!   request ──► dry run ──► `regent archive` restores the backup next to the data, while the cluster serves
//!           ──► this member is or becomes primary ──► Raft commit ──► swap the data ──► it serves, the others reclone
//! ```
//!
//! The operation's record in Raft decides whether it may go on. The member's job file has what only this member needs to resume.

pub(crate) mod accounts;
mod archiver;
mod job;
mod run;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(crate) use archiver::{is_archiver_running, new_request, run_in_archiver_while};
use job::RestoreJob;
pub(crate) use job::status;
use regent_api::ActError;
use regent_core::backup::{RestoreAction, RestoreOptions, UpgradeStep};
use regent_core::operation::{Kind, Operation, OperationLog, Status};
use regent_core::view::ClusterView;
use regent_core::{Reason, restore};
use regent_node::state::backup_status;
use regent_node::state::restore_request::RestoreRequest;
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::upgrade;
use crate::operations::record::{self, Progress, RecordError};
use crate::operations::{blocking, requests};
use crate::server::preflight::Preflight;
use crate::shared::Shared;

/// How long an API request waits for the archiver.
const REPLY_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a request waits for this member's job to follow the end of its record.
const JOB_END_TIMEOUT: Duration = Duration::from_secs(2);
const STARTED_MESSAGE: &str = "started: GET /restore shows the progress";

/// Serializes API requests. The archiver has one request file, so a concurrent request would overwrite it. Holds the check that
/// outlasted the last request, and when that request was answered.
static REQUEST_LOCK: Mutex<Option<(RestoreRequest, Instant)>> = Mutex::const_new(None);

/// Starts a restore or its dry run, from the given backup history or the cluster's own.
pub(crate) async fn start(
    preflight: &Preflight,
    cluster: &ClusterView,
    (target, history_id, options): (&RestoreAction, Option<String>, RestoreOptions),
    (dry_run, actor): (bool, &str),
) -> Result<Value, ActError> {
    let shared = &preflight.shared;
    let request = RestoreRequest { founding: history_id, options, ..new_request(shared, Some(target.clone()), false) };
    check_options(shared, &request, dry_run)?;
    let Ok(mut unfinished) = timeout(REPLY_TIMEOUT, REQUEST_LOCK.lock()).await else {
        return Err(ActError::Unavailable("this member is handling another restore request: try again".to_owned()));
    };
    // A plan and the deletion of old data need no quorum.
    let is_local = dry_run || *target == RestoreAction::Done;
    let log = if is_local { record::local(shared) } else { record::current(shared).await? };
    if *target == RestoreAction::Undo
        && let Some(running) = log.running().find(|operation| operation.kind.is_restore())
    {
        return undo_running(shared, running, actor).await;
    }
    if *target == RestoreAction::Undo {
        check_undo(shared)?;
    }
    let job = new_job(shared, target, &request);
    // Like a rehearsal, a plan and `--done` leave the servers alone.
    check_overlap(shared, &log, if is_local { Kind::Rehearsal } else { job.kind() }).await?;
    validate(shared, cluster, target).await?;
    upgrade::validate(shared, cluster, target)?;
    let is_done_or_undo = matches!(target, RestoreAction::Undo | RestoreAction::Done);
    let precheck = RestoreRequest { id: regent_node::random::number(), dry_run: !is_done_or_undo, ..request };
    let output = match archiver::run_in_archiver(shared, precheck, &mut unfinished).await {
        // A timeout counts as success: the deletion continues in the background, and the data are already inaccessible.
        Err(ActError::Unavailable(_)) if *target == RestoreAction::Done => "deleting the pre-restore data".to_owned(),
        output => output?,
    };
    if is_local {
        return Ok(json!({ "message": output }));
    }
    // Planning takes a while, and the settings may have changed.
    validate(shared, cluster, target).await?;
    let (id, operation) = (job.id.to_string(), begin(preflight, job, actor).await?);
    let message = format!("it has started: `regentctl operations follow {operation}` waits for it");
    Ok(json!({ "message": message, "result": STARTED_MESSAGE, "id": id, "operation": operation }))
}

/// Replicas keep their replaced data too, but only the member that ran the restore had every write.
fn check_undo(shared: &Shared) -> Result<(), ActError> {
    let state = shared.state();
    let message = match state.before {
        _ if restore::is_undone(&state) => {
            Reason::NoRollbackData.tag("the last restore is undone already: `regentctl restore --done` deletes its data")
        }
        Some(before) if before.member != shared.me => {
            Reason::WrongMember.tag(format!("{} ran the last restore, and only that member can undo it", before.member))
        }
        _ => return Ok(()),
    };
    Err(ActError::Conflict(message))
}

fn check_options(shared: &Shared, request: &RestoreRequest, dry_run: bool) -> Result<(), ActError> {
    let is_done_or_undo = matches!(request.to, Some(RestoreAction::Undo | RestoreAction::Done));
    let has_options = request.options != RestoreOptions::default();
    if (request.founding.is_some() || has_options) && (is_done_or_undo || matches!(request.to, Some(RestoreAction::Upgrade(_)))) {
        return Err(ActError::Invalid(
            "--done, --undo and an upgrade do not read the backup repository: omit --backup-history, --backup, \
             --hold-events and --skip-transaction"
                .to_owned(),
        ));
    }
    if is_done_or_undo && dry_run {
        return Err(ActError::Invalid("--done and --undo have no dry run: nothing was done".to_owned()));
    }
    // Refuse options that an older archiver would ignore. Such an archiver is recognized by a status without a member name.
    if has_options && backup_status::read(&shared.exchange_dir).is_some_and(|status| status.member.is_empty()) {
        return Err(ActError::Conflict("this `regent archive` is too old for --backup and --hold-events: restart it".to_owned()));
    }
    Ok(())
}

/// The archiver works on one request, so even a plan must wait for this member's job.
async fn check_overlap(shared: &Shared, log: &OperationLog, kind: Kind) -> Result<(), ActError> {
    log.admit(kind).map_err(RecordError::from)?;
    match await_job_end(shared).await {
        true => Ok(()),
        false => Err(ActError::Conflict("a restore is under way: GET /restore shows its progress".to_owned())),
    }
}

/// Returns whether this member has no unfinished job within [`JOB_END_TIMEOUT`].
async fn await_job_end(shared: &Shared) -> bool {
    let ended = async {
        while RestoreJob::read(&shared.agent_dir).is_some_and(|job| !job.finished) {
            sleep(JOB_END_TIMEOUT / 40).await;
        }
    };
    timeout(JOB_END_TIMEOUT, ended).await.is_ok()
}

/// `--undo` cancels a running restore or upgrade, on whichever member. If that is an undo itself, the request is a repetition.
async fn undo_running(shared: &Arc<Shared>, running: &Operation, actor: &str) -> Result<Value, ActError> {
    let (id, is_own) = (running.key.to_string(), running.member == Some(shared.me));
    if running.kind == Kind::Undo && is_own {
        return Ok(json!({ "message": "the undo is running", "result": STARTED_MESSAGE, "id": id, "operation": running.id }));
    }
    if running.kind == Kind::Undo {
        return Err(ActError::Conflict(format!("the undo is running: see `regentctl operations follow {}`", running.id)));
    }
    requests::cancel(shared, running, actor).await?;
    let _reported_later = !is_own || await_job_end(shared).await;
    let what = if running.kind == Kind::Upgrade { "the upgrade" } else { "the running restore" };
    Ok(json!({ "message": format!("{what} is cancelled: the cluster's data are unchanged"), "id": id, "operation": running.id }))
}

fn new_job(shared: &Shared, target: &RestoreAction, request: &RestoreRequest) -> RestoreJob {
    let is_undo = *target == RestoreAction::Undo;
    RestoreJob {
        id: request.id,
        is_recorded: true,
        target: describe(target),
        is_undo,
        upgrade_limit_s: upgrade::time_limit_s(shared, target),
        is_rehearsal: *target == RestoreAction::Upgrade(UpgradeStep::Rehearse),
        request: (!is_undo).then(|| request.clone()),
        ..RestoreJob::default()
    }
}

/// Returns the operation's ID.
async fn begin(preflight: &Preflight, job: RestoreJob, actor: &str) -> Result<u64, ActError> {
    let shared = &preflight.shared;
    let id = record::begin(shared, &job.operation(shared, actor)).await?;
    // The job comes last, because the next agent would resume it although this request has failed.
    let submitted = job.request.iter().try_for_each(|request| archiver::submit(shared, request));
    if let Err(error) = submitted.and_then(|()| job.write(shared)) {
        job.request.iter().for_each(|_| archiver::discard_copy(shared));
        record::end(shared, job.id, Status::Failed, &error).await;
        return Err(ActError::Conflict(error));
    }
    run::spawn(preflight.clone(), job);
    Ok(id)
}

/// Resumes a restore that the previous agent process started.
pub(crate) fn resume(preflight: Preflight) {
    if let Some(job) = RestoreJob::read(&preflight.shared.agent_dir).filter(|job| !job.finished) {
        tracing::info!(wish = job.target, "Resuming a restore");
        run::spawn(preflight, job);
    }
}

/// What this member's job says about the operation with this key.
pub(crate) async fn progress(shared: &Shared, key: u64) -> Option<Progress> {
    // A request holds the lock from before the record until after the job is written.
    let is_starting = REQUEST_LOCK.try_lock().is_err();
    let (agent_dir, exchange) = (shared.agent_dir.clone(), shared.exchange_dir.clone());
    let found = blocking(move || Ok(status(&agent_dir, &exchange))).await.ok()?;
    let Some(status) = found.filter(|status| status.id == key.to_string()) else {
        return (!is_starting).then(|| Progress::Ended(Status::Failed, "its request was interrupted: repeat it".to_owned()));
    };
    let detail = status.said.lines().next_back().map(|line| format!(" ({line})")).unwrap_or_default();
    Some(match status.over {
        true => {
            let (status, reason) = outcome(&status.error);
            Progress::Ended(status, reason)
        }
        // The Raft leader limits the time of a swap.
        false if shared.state().restoring.is_some() || is_archiver_running(shared).await => {
            Progress::Working(status.doing + &detail)
        }
        false => Progress::Waiting(format!("{}, but `regent archive` is not running", status.doing)),
    })
}

/// The record's outcome for a job that has ended with `error`, or with none.
fn outcome(error: &str) -> (Status, String) {
    if error.is_empty() { (Status::Done, "it is complete".to_owned()) } else { (Status::Failed, error.to_owned()) }
}

fn describe(target: &RestoreAction) -> String {
    match target {
        RestoreAction::At(at) => format!("the data committed up to {at}"),
        RestoreAction::Before(transaction) => format!("everything before {transaction}"),
        RestoreAction::Latest => "everything that was archived".to_owned(),
        RestoreAction::Undo => "the data from before the last restore".to_owned(),
        RestoreAction::Done => "the current data".to_owned(),
        RestoreAction::Upgrade(UpgradeStep::Rehearse) => "a copy in the next major version".to_owned(),
        RestoreAction::Upgrade(_) => "the data in the next major version".to_owned(),
    }
}

/// Checks the preconditions common to all recovery targets.
async fn validate(shared: &Shared, cluster: &ClusterView, target: &RestoreAction) -> Result<(), ActError> {
    let refuse = |reason: &str| Err(ActError::Conflict(reason.to_owned()));
    if shared.host.get().is_none() {
        return refuse("a witness has no database: restore on another member");
    }
    if !is_archiver_running(shared).await {
        return refuse("`regent archive` is not running on this member: it holds the keys of the backup repository");
    }
    if !shared.can_swap_data.load(Ordering::Relaxed) {
        return refuse("the supervisor of this member is older than its agent: restart it first (on Kubernetes: delete the pod)");
    }
    // Check the agent versions only of members that report to the Raft leader, so that a lost host cannot block a restore.
    // `become_primary` waits for late reports and checks again.
    let reporting: Vec<_> = cluster.members.iter().filter(|member| member.age_ms.is_some()).cloned().collect();
    upgrade::check_agents(&reporting, false)?;
    restore::obstacle(&shared.state(), shared.me, target).map_or(Ok(()), refuse)
}
