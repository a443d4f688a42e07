//! In-place restore of a running cluster.
//!
//! ```text
//!   request ──► dry run ──► `regent archive` restores the backup next to the data, while the cluster serves
//!           ──► this member is or becomes primary ──► Raft commit ──► swap the data ──► it serves, the others reclone
//! ```
//!
//! Progress is stored in a file, so a restarted agent resumes.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_api::ActError;
use regent_core::backup::{RestoreAction, RestoreOptions, RestoreStatus, UpgradeStep};
use regent_core::restore::{self, Next, Swap, Ticket};
use regent_core::state::{Applied, Command, Phase};
use regent_core::view::ClusterView;
use regent_core::{ClusterState, Reason, retry};
use regent_node::clock;
use regent_node::state::backup_status;
use regent_node::state::exchange::PROGRESS_FILE;
use regent_node::state::restore_request::{RestoreRequest, RestoreResult};
use regent_sys::file::write_private;
use regent_sys::fs;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::upgrade;
use crate::server::preflight::Preflight;
use crate::shared::Shared;
use crate::switchover::ABANDONED_AFTER;

/// How long an API request waits for the archiver.
const REPLY_TIMEOUT: Duration = Duration::from_secs(4);
const FAST_POLL: Duration = Duration::from_millis(50);
const SLOW_POLL: Duration = Duration::from_millis(500);
/// An archiver that has not reported for this long is considered down.
const ARCHIVER_STALE_MS: u64 = 60_000;
/// After this, a proposal's outcome is unknown.
const PROPOSE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long this member tries to become primary once the restored data are ready. An operator can cancel earlier.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(3600);
/// Time for all live members to report to a new Raft leader. Each change of primary moves the leadership.
const REPORT_GRACE: Duration = Duration::from_secs(10);
/// The data swap is cancelled after this.
const SWAP_TIMEOUT: Duration = Duration::from_secs(1800);

/// Serializes API requests. The archiver has one request file, so a concurrent request would overwrite it. Holds the check that
/// outlasted the last request, and when that request was answered.
static REQUEST_LOCK: Mutex<Option<(RestoreRequest, Instant)>> = Mutex::const_new(None);
/// Serializes cancelling a restore with proposing its data swap.
static CANCEL_LOCK: Mutex<()> = Mutex::const_new(());

/// The durable progress of a restore.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct RestoreJob {
    /// The ID of the request to the archiver.
    id: u64,
    /// That request, because its own file does not survive a power failure. `None` for a rollback, and from an older agent.
    request: Option<RestoreRequest>,
    /// A description of the recovery target.
    #[serde(rename = "wish")]
    target: String,
    /// The job is a `restore --undo`, which swaps the data from before the last restore back in.
    #[serde(rename = "back")]
    is_undo: bool,
    /// How many data swaps the cluster had committed when this one was proposed. `None` until then.
    #[serde(rename = "since")]
    prior_swaps: Option<u64>,
    /// The number that identifies the cluster's data after a successful restore.
    #[serde(rename = "life")]
    incarnation: u64,
    /// An upgrade of a copy only, which leaves the cluster unchanged.
    #[serde(rename = "rehearses")]
    is_rehearsal: bool,
    /// The time limit of a major upgrade. `None` for any other job.
    #[serde(rename = "limit_s")]
    upgrade_limit_s: Option<u32>,
    /// Unix time of the data swap.
    #[serde(rename = "exchanged_ms")]
    swapped_ms: Option<u64>,
    /// The switchovers requested so far. Stored, so that the retry limit holds across agent restarts.
    #[serde(rename = "switchovers")]
    switchover_attempts: u32,
    /// Why the next switchover is not requested yet.
    blocker: String,
    #[serde(rename = "over")]
    finished: bool,
    error: String,
    /// Unix time.
    ended_ms: u64,
}

/// The status of the last restore, or `None` if none was ever requested. Blocking I/O.
pub(crate) fn status(agent_dir: &Path, exchange: &Path) -> Option<RestoreStatus> {
    let job = RestoreJob::read(agent_dir)?;
    let waiting = format!("waiting to switch over to this member: {}", job.blocker);
    let doing = match (job.finished, job.prior_swaps) {
        (true, _) => "",
        (false, None) if job.is_rehearsal => "upgrading a copy of the data; the cluster stays online",
        (false, None) if RestoreResult::outcome(exchange, job.id).is_none() && !job.is_undo => match job.upgrade_limit_s {
            Some(_) => "copying the data; the cluster stays online",
            None => "restoring the backup; the cluster stays online",
        },
        (false, None) if !job.blocker.is_empty() => &waiting,
        (false, None) => "promoting this member",
        (false, Some(_)) if job.upgrade_limit_s.is_some() => "upgrading the data",
        (false, Some(_)) => "swapping the data directories",
    };
    // A backup status from before the swap cannot show whether pre-restore data exist, so assume that they do.
    let is_stale = |at_ms: u64| job.swapped_ms.is_some_and(|swapped| at_ms <= swapped);
    let kept = backup_status::read(exchange).is_some_and(|backup| backup.kept || is_stale(backup.at_ms));
    let upgrade = match (job.is_rehearsal, job.upgrade_limit_s) {
        (true, _) => Some(UpgradeStep::Rehearse),
        (false, limit_s) => limit_s.map(|_| UpgradeStep::Begin),
    };
    let (doing, output, rehearsal) = (doing.to_owned(), RestoreResult::output(exchange), backup_status::rehearsal(exchange));
    let id = job.id.to_string();
    let RestoreJob { target, finished: over, error, ended_ms, .. } = job;
    Some(RestoreStatus { id, wish: target, doing, over, error, ended_ms, said: output, kept, upgrade, rehearsal })
}

/// Starts a restore or its dry run, from the given backup history or the cluster's own.
pub(crate) async fn start(
    preflight: &Preflight,
    cluster: &ClusterView,
    (target, history_id, options): (&RestoreAction, Option<String>, RestoreOptions),
    dry_run: bool,
) -> Result<Value, ActError> {
    let shared = &preflight.shared;
    let is_done_or_undo = matches!(target, RestoreAction::Undo | RestoreAction::Done);
    if (history_id.is_some() || options != RestoreOptions::default())
        && (is_done_or_undo || matches!(target, RestoreAction::Upgrade(_)))
    {
        return Err(ActError::Invalid(
            "--done, --undo and an upgrade do not read the backup repository: omit --backup-history, --backup, \
             --hold-events and --skip-transaction"
                .to_owned(),
        ));
    }
    if is_done_or_undo && dry_run {
        return Err(ActError::Invalid("--done and --undo have no dry run: nothing was done".to_owned()));
    }
    let Ok(mut unfinished) = timeout(REPLY_TIMEOUT, REQUEST_LOCK.lock()).await else {
        return Err(ActError::Unavailable("this member is handling another restore request: try again".to_owned()));
    };
    match RestoreJob::read(&shared.agent_dir).filter(|job| !job.finished) {
        Some(_) if *target == RestoreAction::Undo => return cancel(shared).await,
        Some(_) => return Err(ActError::Conflict("a restore is under way: GET /restore shows its progress".to_owned())),
        None => validate(shared, cluster, target)?,
    }
    // Refuse options that an older archiver would ignore. Such an archiver is recognized by a status without a member name.
    if options != RestoreOptions::default()
        && backup_status::read(&shared.exchange_dir).is_some_and(|status| status.member.is_empty())
    {
        return Err(ActError::Conflict("this `regent archive` is too old for --backup and --hold-events: restart it".to_owned()));
    }
    upgrade::validate(shared, cluster, target)?;
    let precheck = RestoreRequest {
        founding: history_id.clone(),
        options: options.clone(),
        ..new_request(shared, Some(target.clone()), !is_done_or_undo)
    };
    let output = match run_in_archiver(shared, precheck, &mut unfinished).await {
        // A timeout counts as success: the deletion continues in the background, and the data are already inaccessible.
        Err(ActError::Unavailable(_)) if *target == RestoreAction::Done => "deleting the pre-restore data".to_owned(),
        output => output?,
    };
    if dry_run || *target == RestoreAction::Done {
        return Ok(json!({ "message": output }));
    }
    let request = RestoreRequest { founding: history_id, options, ..new_request(shared, Some(target.clone()), false) };
    let is_undo = *target == RestoreAction::Undo;
    let (limit_s, is_rehearsal) =
        (upgrade::time_limit_s(shared, target), *target == RestoreAction::Upgrade(UpgradeStep::Rehearse));
    let job = RestoreJob {
        id: request.id,
        target: describe(target),
        is_undo,
        upgrade_limit_s: limit_s,
        is_rehearsal,
        request: (!is_undo).then(|| request.clone()),
        ..RestoreJob::default()
    };
    if !is_undo {
        submit(shared, &request).map_err(ActError::Conflict)?;
    }
    // The job comes last, because the next agent would resume it although this request has failed.
    job.write(shared).inspect_err(|_| discard_copy(shared)).map_err(ActError::Conflict)?;
    let id = job.id.to_string();
    spawn(preflight.clone(), job);
    Ok(json!({ "message": output, "result": "started: GET /restore shows the progress", "id": id }))
}

pub(crate) fn new_request(shared: &Shared, to: Option<RestoreAction>, dry_run: bool) -> RestoreRequest {
    RestoreRequest {
        id: regent_node::random::number(),
        to,
        founding: None,
        options: RestoreOptions::default(),
        dry_run,
        system_id: shared.state().system_id.clone(),
    }
}

/// Resumes a restore that the previous agent process started.
pub(crate) fn resume(preflight: Preflight) {
    if let Some(job) = RestoreJob::read(&preflight.shared.agent_dir).filter(|job| !job.finished) {
        tracing::info!(wish = job.target, "Resuming a restore");
        spawn(preflight, job);
    }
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
fn validate(shared: &Shared, cluster: &ClusterView, target: &RestoreAction) -> Result<(), ActError> {
    let refuse = |reason: &str| Err(ActError::Conflict(reason.to_owned()));
    if shared.host.get().is_none() {
        return refuse("a witness has no database: restore on another member");
    }
    let backup = backup_status::read(&shared.exchange_dir);
    if backup.is_none_or(|backup| clock::wall_ms().saturating_sub(backup.at_ms) > ARCHIVER_STALE_MS) {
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

/// Has the archiver run `regent restore`, and returns the output. A repeated request waits for the `unfinished` one.
async fn run_in_archiver(
    shared: &Shared,
    request: RestoreRequest,
    unfinished: &mut Option<(RestoreRequest, Instant)>,
) -> Result<String, ActError> {
    let is_repeated = |(last, at): &(RestoreRequest, Instant)| {
        at.elapsed() < ABANDONED_AFTER && *last == RestoreRequest { id: last.id, ..request.clone() } && !is_lost(shared, last)
    };
    let request = match unfinished.take().filter(is_repeated) {
        Some((last, _)) => last,
        None => submit(shared, &request).map(|()| request).map_err(ActError::Conflict)?,
    };
    let deadline = Instant::now() + REPLY_TIMEOUT;
    if let Some(output) = await_output(shared, &request, || Instant::now() < deadline).await.map_err(ActError::Conflict)? {
        return Ok(output);
    }
    *unfinished = Some((request, Instant::now()));
    Err(ActError::Unavailable(Reason::Preparing.tag("`regent archive` is still planning: repeat the request")))
}

/// Like [`run_in_archiver`], but waits as long as `keep_waiting` holds. Returns `None` if the command is still running.
pub(crate) async fn run_in_archiver_while(
    shared: &Shared,
    request: &RestoreRequest,
    keep_waiting: impl Fn() -> bool,
) -> Result<Option<String>, String> {
    submit(shared, request)?;
    await_output(shared, request, keep_waiting).await
}

fn submit(shared: &Shared, request: &RestoreRequest) -> Result<(), String> {
    request.submit(&shared.exchange_dir).map_err(|error| format!("cannot send the request to `regent archive`: {error}"))
}

/// Whether the archiver has neither `request` nor its result. It writes the result before it removes the request.
fn is_lost(shared: &Shared, request: &RestoreRequest) -> bool {
    RestoreRequest::read(&shared.exchange_dir).is_none_or(|pending| pending.id != request.id)
        && RestoreResult::outcome(&shared.exchange_dir, request.id).is_none()
}

async fn await_output(
    shared: &Shared,
    request: &RestoreRequest,
    keep_waiting: impl Fn() -> bool,
) -> Result<Option<String>, String> {
    while keep_waiting() {
        match RestoreResult::outcome(&shared.exchange_dir, request.id) {
            Some(true) => return Ok(Some(RestoreResult::output(&shared.exchange_dir))),
            Some(false) => return Err(last_line(&RestoreResult::output(&shared.exchange_dir))),
            None => sleep(FAST_POLL).await,
        }
    }
    Ok(None)
}

/// Cancels a restore or upgrade that has not changed the cluster's data yet.
async fn cancel(shared: &Arc<Shared>) -> Result<Value, ActError> {
    let guard = CANCEL_LOCK.lock().await;
    let job = RestoreJob::read(&shared.agent_dir).filter(|job| !job.finished);
    if job.as_ref().is_some_and(|job| job.prior_swaps.is_some()) && restore::is_upgrade_due(&shared.state(), shared.me) {
        return upgrade::cancel(shared).await;
    }
    let job = job.filter(|job| job.prior_swaps.is_none());
    let job = job.ok_or_else(|| ActError::Conflict("the data directories are being swapped: try again afterwards".to_owned()))?;
    let (id, error) = (job.id.to_string(), regent_journal::Restore::CANCELLED.to_owned());
    RestoreJob { finished: true, error, ended_ms: clock::wall_ms(), ..job }.write(shared).map_err(ActError::Conflict)?;
    drop(guard);
    discard_copy(shared);
    Ok(json!({ "message": "the running restore is cancelled: the cluster's data are unchanged", "id": id }))
}

/// Has the archiver remove the restored copy.
fn discard_copy(shared: &Shared) {
    if let Err(error) = new_request(shared, None, false).submit(&shared.exchange_dir) {
        tracing::warn!(%error, "Cannot remove the restored copy; it remains until the next restore");
    }
}

fn spawn(preflight: Preflight, job: RestoreJob) {
    let shared = Arc::clone(&preflight.shared);
    crate::task::spawn(async move {
        let id = job.id;
        let result = run_job(&preflight, job).await;
        let Some(job) = RestoreJob::read(&shared.agent_dir).filter(|job| job.id == id && !job.finished) else { return };
        let error = result.err().unwrap_or_default();
        tracing::info!(wish = job.target, error, "Restore ended");
        if !error.is_empty() && !job.is_undo {
            discard_copy(&shared);
        }
        let ended_ms = clock::wall_ms();
        let swapped_ms = job.prior_swaps.filter(|_| error.is_empty()).map(|_| ended_ms);
        if let Err(error) = (RestoreJob { finished: true, swapped_ms, error, ended_ms, ..job }).write(&shared) {
            tracing::error!(error, "Cannot record the end of the restore");
        }
    });
}

async fn run_job(preflight: &Preflight, mut job: RestoreJob) -> Result<(), String> {
    let shared = &*preflight.shared;
    if let Some(request) = job.request.as_ref().filter(|request| job.prior_swaps.is_none() && is_lost(shared, request)) {
        let _guard = CANCEL_LOCK.lock().await;
        if job.is_active(shared) {
            submit(shared, request)?;
        }
    }
    while !job.is_undo && job.prior_swaps.is_none() {
        match RestoreResult::outcome(&shared.exchange_dir, job.id) {
            Some(true) => break,
            Some(false) => return Err(last_line(&RestoreResult::output(&shared.exchange_dir))),
            None => sleep(SLOW_POLL).await,
        }
        if !job.is_active(shared) {
            return Ok(());
        }
    }
    if job.is_rehearsal {
        return Ok(());
    }
    if job.prior_swaps.is_none() {
        become_primary(preflight, &mut job).await?;
        let _guard = CANCEL_LOCK.lock().await;
        if !job.is_active(shared) {
            return Ok(());
        }
        let ticket = job.swap(shared).ticket(&shared.state()).ok_or("this member has no pre-restore data")?;
        (job.prior_swaps, job.incarnation) = (Some(ticket.since), ticket.life);
        job.write(shared)?;
    }
    swap_data(shared, &job).await
}

fn last_line(output: &str) -> String {
    output.lines().last().unwrap_or("`regent restore` failed without an error message").to_owned()
}

/// Makes this member primary, so that the pre-restore data that it retains include all writes. Also checks that all agents can
/// read the Raft command that swaps the data directories.
async fn become_primary(preflight: &Preflight, job: &mut RestoreJob) -> Result<(), String> {
    let shared = &*preflight.shared;
    let mut requested_at = Instant::now();
    let deadline = Instant::now() + PROMOTION_TIMEOUT;
    let (mut reason, mut ready_since): (_, Option<Instant>) = (String::new(), None);
    while Instant::now() < deadline {
        let cluster = shared.state();
        let next = job.swap(shared).become_primary(&cluster);
        let is_ready = next == Next::Done;
        if (is_ready && job.is_undo) || !job.is_active(shared) {
            return Ok(());
        }
        if is_ready {
            // Check the agents' versions again: restoring may have taken hours, and an older agent may have started meanwhile.
            let grace_over = ready_since.get_or_insert_with(Instant::now).elapsed() > REPORT_GRACE;
            match upgrade::recheck_agents(shared, job.upgrade_limit_s.is_some(), grace_over).await {
                Ok(()) => return Ok(()),
                Err(ActError::Conflict(message)) if grace_over => return Err(message),
                Err(error) => reason = error.to_string(),
            }
        } else if let (Next::Propose(command), Some(Phase::Serving)) = (next, cluster.phase_of(cluster.epoch)) {
            let blocker = switchover_blocker(preflight, &cluster, job.switchover_attempts, requested_at.elapsed()).await?;
            let _guard = CANCEL_LOCK.lock().await;
            if !job.is_active(shared) {
                return Ok(());
            }
            job.note_switchover(shared, blocker.as_deref())?;
            reason = match blocker {
                Some(blocker) => blocker,
                None => {
                    requested_at = Instant::now();
                    shared
                        .consensus()
                        .propose(*command, PROPOSE_TIMEOUT)
                        .await
                        .err()
                        .map(|error| error.to_string())
                        .unwrap_or_default()
                }
            };
        }
        sleep(SLOW_POLL).await;
    }
    Err(format!("this member could not switch to the new data within an hour: {reason}"))
}

/// Why the next switchover must wait. `elapsed` is the time since the last attempt. Fails if `attempts` has reached the retry
/// limit.
async fn switchover_blocker(
    preflight: &Preflight,
    state: &ClusterState,
    attempts: u32,
    elapsed: Duration,
) -> Result<Option<String>, String> {
    let last = state.history.back().map_or("", |entry| &entry.why);
    match retry::SWITCHOVER.pause(attempts) {
        None => Err(Reason::RetryLimitReached.tag(format!(
            "{attempts} switchovers to this member failed ({last}). The cluster's data are unchanged: run `regentctl switchover \
             --to {}`, then repeat the command",
            preflight.shared.me
        ))),
        Some(pause) if elapsed < pause => {
            Ok(Some(format!("attempt {attempts} failed ({last}); pausing for {} s", pause.as_secs())))
        }
        Some(_) => Ok(preflight.check_all(Some(preflight.shared.me)).await),
    }
}

/// Commits the data swap through Raft and waits for the member to execute it ([`regent_core::state::Restoring`]).
async fn swap_data(shared: &Shared, job: &RestoreJob) -> Result<(), String> {
    let (swap, ticket) = (job.swap(shared), Ticket { since: job.prior_swaps.unwrap_or_default(), life: job.incarnation });
    let deadline = Instant::now() + SWAP_TIMEOUT + Duration::from_secs(job.upgrade_limit_s.unwrap_or(0).into());
    let mut reason = String::new();
    while Instant::now() < deadline {
        match swap.advance(&shared.state(), ticket) {
            Next::Wait => {}
            Next::Done => return Ok(()),
            Next::Refused(reason) => return Err(reason),
            Next::Cancelled => {
                let current = status(&shared.agent_dir, &shared.exchange_dir);
                let output =
                    current.map(|current| current.said).filter(|output| job.upgrade_limit_s.is_some() && !output.is_empty());
                let reason = output.map_or_else(|| "see the agent log".to_owned(), |output| last_line(&output));
                return Err(format!("the data swap was cancelled: the cluster's data are unchanged; {reason}"));
            }
            Next::Propose(command) => match shared.consensus().propose(*command, PROPOSE_TIMEOUT).await {
                Ok(Applied::Rejected(rejection)) => reason = rejection.to_string(),
                Ok(_) => {}
                Err(error) => reason = error.to_string(),
            },
        }
        sleep(SLOW_POLL / 2).await;
    }
    if let Some(restoring) = shared.state().restoring.clone() {
        let _best_effort = shared.consensus().propose(Command::EndRestore { number: restoring.number }, PROPOSE_TIMEOUT).await;
    }
    Err(format!("the data swap timed out: {reason}"))
}

impl RestoreJob {
    fn swap(&self, shared: &Shared) -> Swap {
        Swap { member: shared.me, undo: self.is_undo, upgrade_limit_s: self.upgrade_limit_s, description: self.target.clone() }
    }

    /// Records why the switchover waits. Without a `blocker`, counts the attempt that is about to be made.
    fn note_switchover(&mut self, shared: &Shared, blocker: Option<&str>) -> Result<(), String> {
        if blocker == Some(&self.blocker) {
            return Ok(());
        }
        self.switchover_attempts += u32::from(blocker.is_none());
        blocker.unwrap_or_default().clone_into(&mut self.blocker);
        self.write(shared)
    }

    /// Whether the job is neither cancelled nor finished.
    fn is_active(&self, shared: &Shared) -> bool {
        Self::read(&shared.agent_dir).is_some_and(|saved| saved.id == self.id && !saved.finished)
    }

    fn read(agent_dir: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(agent_dir.join(PROGRESS_FILE)).ok()?).ok()
    }

    fn write(&self, shared: &Shared) -> Result<(), String> {
        let path = shared.agent_dir.join(PROGRESS_FILE);
        let written = serde_json::to_vec(self).map_err(std::io::Error::from).and_then(|text| write_private(&path, &text));
        written.map_err(|error| format!("cannot write {}: {error}", path.display()))
    }
}
