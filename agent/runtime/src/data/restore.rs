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
use regent_core::backup::{RestoreOptions, RestoreStatus, RestoreWish, UpgradeStep};
use regent_core::restore::{self, Next, Swap, Ticket};
use regent_core::state::{Applied, Command, Phase};
use regent_core::view::ClusterView;
use regent_core::{ClusterState, Reason, retry};
use regent_node::clock;
use regent_node::state::backup_status;
use regent_node::state::exchange::STEP;
use regent_node::state::restore_request::{RestoreRequest, RestoreResult};
use regent_sys::file::write_private;
use regent_sys::fs;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::upgrade;
use crate::server::preflight::Preflight;
use crate::shared::Shared;

/// A wish is answered within this.
const ANSWER: Duration = Duration::from_secs(4);
const LOOK: Duration = Duration::from_millis(50);
const LOOK_AGAIN: Duration = Duration::from_millis(500);
/// An archive process that has told nothing for so long does not run, ms.
const SILENT: u64 = 60_000;
/// A change is agreed on within this, or its outcome is unknown.
const ACT: Duration = Duration::from_secs(5);
/// So long this member tries to become primary, with what is ready: a person can give it up before.
const BECOMES: Duration = Duration::from_secs(3600);
/// Another agent leads after each change of the primary; by then it has heard everybody who is there.
const HEARD: Duration = Duration::from_secs(10);
/// The exchange is over within this, or was called off.
const EXCHANGE: Duration = Duration::from_secs(1800);

/// Who gives a restore up, and who proposes its exchange, take turns.
static TURN: Mutex<()> = Mutex::const_new(());

/// How far it is.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
struct Step {
    /// Of the wish that brings the backup back.
    id: u64,
    wish: String,
    /// What an earlier restore has kept is wanted.
    back: bool,
    /// How many exchanges the cluster had agreed on when this one was proposed.
    since: Option<u64>,
    /// The life whose data the cluster has when it has succeeded.
    life: u64,
    /// It ends before the cluster has anything of it.
    rehearses: bool,
    /// The data come to another major version, within this, s.
    limit_s: Option<u32>,
    /// When the data had been exchanged, ms since 1970.
    exchanged_ms: Option<u64>,
    /// The switchovers requested so far. A restarted agent keeps to the limit.
    switchovers: u32,
    /// Why the next one is not requested yet.
    blocker: String,
    over: bool,
    error: String,
    /// When it ended, ms since 1970.
    ended_ms: u64,
}

/// What [`ask`] has to say about a restore; `None` where none was ever asked for. Blocks.
pub(crate) fn told(home: &Path, exchange: &Path) -> Option<RestoreStatus> {
    let step = Step::read(home)?;
    let waiting = format!("waiting to switch over to this member: {}", step.blocker);
    let doing = match (step.over, step.since) {
        (true, _) => "",
        (false, None) if step.rehearses => "upgrading a copy of the data; the cluster stays online",
        (false, None) if RestoreResult::of(exchange, step.id).is_none() && !step.back => match step.limit_s {
            Some(_) => "copying the data; the cluster stays online",
            None => "restoring the backup; the cluster stays online",
        },
        (false, None) if !step.blocker.is_empty() => &waiting,
        (false, None) => "promoting this member",
        (false, Some(_)) if step.limit_s.is_some() => "upgrading the data",
        (false, Some(_)) => "swapping the data directories",
    };
    // What was told before says nothing of what is kept since.
    let is_older = |at_ms: u64| step.exchanged_ms.is_some_and(|exchanged| at_ms <= exchanged);
    let kept = backup_status::read(exchange).is_some_and(|told| told.kept || is_older(told.at_ms));
    let upgrade = match (step.rehearses, step.limit_s) {
        (true, _) => Some(UpgradeStep::Rehearse),
        (false, limit_s) => limit_s.map(|_| UpgradeStep::Begin),
    };
    let (doing, said, rehearsal) = (doing.to_owned(), RestoreResult::said(exchange), backup_status::rehearsal(exchange));
    let id = step.id.to_string();
    let Step { wish, over, error, ended_ms, .. } = step;
    Some(RestoreStatus { id, wish, doing, over, error, ended_ms, said, kept, upgrade, rehearsal })
}

/// Begins one, out of the backups that are named or the cluster's own; or only says what it would do.
pub(crate) async fn ask(
    preflight: &Preflight,
    cluster: &ClusterView,
    (wish, founding, options): (&RestoreWish, Option<String>, RestoreOptions),
    dry_run: bool,
) -> Result<Value, ActError> {
    let shared = &preflight.shared;
    let ends = matches!(wish, RestoreWish::Undo | RestoreWish::Done);
    if (founding.is_some() || options != RestoreOptions::default()) && (ends || matches!(wish, RestoreWish::Upgrade(_))) {
        return Err(ActError::Invalid(
            "--done, --undo and an upgrade do not read the backup repository: omit --backup-history (--founding), --backup and \
             --hold-events"
                .to_owned(),
        ));
    }
    if ends && dry_run {
        return Err(ActError::Invalid("--done and --undo have no dry run: nothing was done".to_owned()));
    }
    match Step::read(&shared.home).filter(|step| !step.over) {
        Some(_) if *wish == RestoreWish::Undo => return give_up(shared).await,
        Some(_) => return Err(ActError::Conflict("a restore is under way: GET /restore shows its progress".to_owned())),
        None => see_able(shared, cluster, wish)?,
    }
    // An archiver of an earlier release names no member, and would ignore the options.
    if options != RestoreOptions::default()
        && backup_status::read(&shared.exchange).is_some_and(|status| status.member.is_empty())
    {
        return Err(ActError::Conflict("this `regent archive` is too old for --backup and --hold-events: restart it".to_owned()));
    }
    upgrade::see_able(shared, cluster, wish)?;
    let checks =
        RestoreRequest { founding: founding.clone(), options: options.clone(), ..wanted(shared, Some(wish.clone()), !ends) };
    let said = match run(shared, &checks).await {
        // It goes on by itself, and what it removes is out of reach already.
        Err(ActError::Unavailable(_)) if *wish == RestoreWish::Done => "deleting the pre-restore data".to_owned(),
        said => said?,
    };
    if dry_run || *wish == RestoreWish::Done {
        return Ok(json!({ "message": said }));
    }
    let wanted = RestoreRequest { founding, options, ..wanted(shared, Some(wish.clone()), false) };
    let back = *wish == RestoreWish::Undo;
    let (limit_s, rehearses) = (upgrade::limit_s(shared, wish), *wish == RestoreWish::Upgrade(UpgradeStep::Rehearse));
    let step = Step { id: wanted.id, wish: words(wish), back, limit_s, rehearses, ..Step::default() };
    step.write(shared).map_err(ActError::Conflict)?;
    if !back {
        wanted
            .ask(&shared.exchange)
            .map_err(|error| ActError::Conflict(format!("cannot send the request to `regent archive`: {error}")))?;
    }
    let id = step.id.to_string();
    spawn(preflight.clone(), step);
    Ok(json!({ "message": said, "result": "started: GET /restore shows the progress", "id": id }))
}

pub(crate) fn wanted(shared: &Shared, to: Option<RestoreWish>, dry_run: bool) -> RestoreRequest {
    RestoreRequest {
        id: regent_node::random::number(),
        to,
        founding: None,
        options: RestoreOptions::default(),
        dry_run,
        system_id: state(shared).system_id.clone(),
    }
}

/// What an agent before this one has begun goes on.
pub(crate) fn resume(preflight: Preflight) {
    if let Some(step) = Step::read(&preflight.shared.home).filter(|step| !step.over) {
        tracing::info!(wish = step.wish, "Resuming a restore");
        spawn(preflight, step);
    }
}

fn words(wish: &RestoreWish) -> String {
    match wish {
        RestoreWish::At(at) => format!("the data committed up to {at}"),
        RestoreWish::Before(transaction) => format!("everything before {transaction}"),
        RestoreWish::Latest => "everything that was archived".to_owned(),
        RestoreWish::Undo => "the data from before the last restore".to_owned(),
        RestoreWish::Done => "the current data".to_owned(),
        RestoreWish::Upgrade(UpgradeStep::Rehearse) => "a copy in the next major version".to_owned(),
        RestoreWish::Upgrade(_) => "the data in the next major version".to_owned(),
    }
}

/// Refuses what cannot work, whatever is wished for.
fn see_able(shared: &Shared, cluster: &ClusterView, wish: &RestoreWish) -> Result<(), ActError> {
    let refuse = |why: &str| Err(ActError::Conflict(why.to_owned()));
    if shared.host.get().is_none() {
        return refuse("a witness has no database: restore on another member");
    }
    let told = backup_status::read(&shared.exchange);
    if told.is_none_or(|told| clock::wall_ms().saturating_sub(told.at_ms) > SILENT) {
        return refuse("`regent archive` is not running on this member: it holds the keys of the backup repository");
    }
    if !shared.takes_in.load(Ordering::Relaxed) {
        return refuse("the supervisor of this member is older than its agent: restart it first (on Kubernetes: delete the pod)");
    }
    // A lost host must not block a restore. `become_primary` checks again, and first waits for those that are merely late.
    let heard: Vec<_> = cluster.members.iter().filter(|member| member.age_ms.is_some()).cloned().collect();
    upgrade::see_known(&heard, false)?;
    restore::obstacle(&state(shared), shared.me, wish).map_or(Ok(()), refuse)
}

/// Has the archive process run `regent restore`, and returns what that said.
async fn run(shared: &Shared, wanted: &RestoreRequest) -> Result<String, ActError> {
    let until = Instant::now() + ANSWER;
    let ended = run_while(shared, wanted, || Instant::now() < until).await.map_err(ActError::Conflict)?;
    ended.ok_or_else(|| {
        ActError::Unavailable("`regent archive` does not answer: the backup repository may be slow; try again".to_owned())
    })
}

/// The same for as long as `waits` says; `None`: it goes on.
pub(crate) async fn run_while(
    shared: &Shared,
    wanted: &RestoreRequest,
    waits: impl Fn() -> bool,
) -> Result<Option<String>, String> {
    wanted.ask(&shared.exchange).map_err(|error| format!("cannot send the request to `regent archive`: {error}"))?;
    while waits() {
        match RestoreResult::of(&shared.exchange, wanted.id) {
            Some(true) => return Ok(Some(RestoreResult::said(&shared.exchange))),
            Some(false) => return Err(last_line(&RestoreResult::said(&shared.exchange))),
            None => sleep(LOOK).await,
        }
    }
    Ok(None)
}

/// The cluster never had anything of it.
async fn give_up(shared: &Arc<Shared>) -> Result<Value, ActError> {
    let turn = TURN.lock().await;
    let step = Step::read(&shared.home).filter(|step| !step.over);
    if step.as_ref().is_some_and(|step| step.since.is_some()) && restore::is_upgrade_due(&state(shared), shared.me) {
        return upgrade::call_off(shared).await;
    }
    let step = step.filter(|step| step.since.is_none());
    let step =
        step.ok_or_else(|| ActError::Conflict("the data directories are being swapped: try again afterwards".to_owned()))?;
    let (id, error) = (step.id.to_string(), regent_journal::Restore::CANCELLED.to_owned());
    Step { over: true, error, ended_ms: clock::wall_ms(), ..step }.write(shared).map_err(ActError::Conflict)?;
    drop(turn);
    forget(shared);
    Ok(json!({ "message": "the running restore is cancelled: the cluster's data are unchanged", "id": id }))
}

/// What was brought back is removed.
fn forget(shared: &Shared) {
    if let Err(error) = wanted(shared, None, false).ask(&shared.exchange) {
        tracing::warn!(%error, "Cannot remove the restored copy; it remains until the next restore");
    }
}

fn spawn(preflight: Preflight, step: Step) {
    let shared = Arc::clone(&preflight.shared);
    tokio::spawn(async move {
        let id = step.id;
        let ended = drive(&preflight, step).await;
        let Some(step) = Step::read(&shared.home).filter(|step| step.id == id && !step.over) else { return };
        let error = ended.err().unwrap_or_default();
        tracing::info!(wish = step.wish, error, "Restore ended");
        if !error.is_empty() && !step.back {
            forget(&shared);
        }
        let ended_ms = clock::wall_ms();
        let exchanged_ms = step.since.filter(|_| error.is_empty()).map(|_| ended_ms);
        if let Err(error) = (Step { over: true, exchanged_ms, error, ended_ms, ..step }).write(&shared) {
            tracing::error!(error, "Cannot record the end of the restore");
        }
    });
}

async fn drive(preflight: &Preflight, mut step: Step) -> Result<(), String> {
    let shared = &*preflight.shared;
    while !step.back && step.since.is_none() {
        match RestoreResult::of(&shared.exchange, step.id) {
            Some(true) => break,
            Some(false) => return Err(last_line(&RestoreResult::said(&shared.exchange))),
            None => sleep(LOOK_AGAIN).await,
        }
        if !step.goes_on(shared) {
            return Ok(());
        }
    }
    if step.rehearses {
        return Ok(());
    }
    if step.since.is_none() {
        become_primary(preflight, &mut step).await?;
        let _turn = TURN.lock().await;
        if !step.goes_on(shared) {
            return Ok(());
        }
        let ticket = step.swap(shared).ticket(&state(shared)).ok_or("this member has no pre-restore data")?;
        (step.since, step.life) = (Some(ticket.since), ticket.life);
        step.write(shared)?;
    }
    exchange(shared, &step).await
}

fn last_line(said: &str) -> String {
    said.lines().last().unwrap_or("`regent restore` failed without an error message").to_owned()
}

pub(crate) fn state(shared: &Shared) -> Arc<ClusterState> {
    Arc::clone(&shared.consensus().state().borrow().state)
}

/// The primary has everything: so what is kept afterwards is complete. All agents can read what is proposed next.
async fn become_primary(preflight: &Preflight, step: &mut Step) -> Result<(), String> {
    let shared = &*preflight.shared;
    let mut requested = Instant::now();
    let until = Instant::now() + BECOMES;
    let (mut why, mut since): (_, Option<Instant>) = (String::new(), None);
    while Instant::now() < until {
        let now = state(shared);
        let next = step.swap(shared).become_primary(&now);
        let may = next == Next::Done;
        if (may && step.back) || !step.goes_on(shared) {
            return Ok(());
        }
        if may {
            // What is ready may have taken hours, and an older agent may have come meanwhile.
            let all_heard = since.get_or_insert_with(Instant::now).elapsed() > HEARD;
            match upgrade::see_known_still(shared, step.limit_s.is_some(), all_heard).await {
                Ok(()) => return Ok(()),
                Err(ActError::Conflict(older)) if all_heard => return Err(older),
                Err(error) => why = error.to_string(),
            }
        } else if let (Next::Propose(command), Some(Phase::Serving)) = (next, now.phase_of(now.epoch)) {
            let blocker = switchover_blocker(preflight, &now, step.switchovers, requested.elapsed()).await?;
            let _turn = TURN.lock().await;
            if !step.goes_on(shared) {
                return Ok(());
            }
            step.note_switchover(shared, blocker.as_deref())?;
            why = match blocker {
                Some(blocker) => blocker,
                None => {
                    requested = Instant::now();
                    shared.consensus().propose(*command, ACT).await.err().map(|error| error.to_string()).unwrap_or_default()
                }
            };
        }
        sleep(LOOK_AGAIN).await;
    }
    Err(format!("this member could not switch to the new data within an hour: {why}"))
}

/// Why no switchover is requested now, `elapsed` after the last of `attempts`. Fails at the limit.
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
        Some(_) => Ok(preflight.objection(Some(preflight.shared.me)).await),
    }
}

/// Agreed on by all; the member does it ([`regent_core::state::Restoring`]).
async fn exchange(shared: &Shared, step: &Step) -> Result<(), String> {
    let (swap, ticket) = (step.swap(shared), Ticket { since: step.since.unwrap_or_default(), life: step.life });
    let until = Instant::now() + EXCHANGE + Duration::from_secs(step.limit_s.unwrap_or(0).into());
    let mut why = String::new();
    while Instant::now() < until {
        match swap.advance(&state(shared), ticket) {
            Next::Wait => {}
            Next::Done => return Ok(()),
            Next::Refused(why) => return Err(why),
            Next::Cancelled => {
                let told = told(&shared.home, &shared.exchange);
                let said = told.map(|told| told.said).filter(|said| step.limit_s.is_some() && !said.is_empty());
                let why = said.map_or_else(|| "see the agent log".to_owned(), |said| last_line(&said));
                return Err(format!("the data swap was cancelled: the cluster's data are unchanged; {why}"));
            }
            Next::Propose(command) => match shared.consensus().propose(*command, ACT).await {
                Ok(Applied::Rejected(rejection)) => why = rejection.to_string(),
                Ok(_) => {}
                Err(error) => why = error.to_string(),
            },
        }
        sleep(LOOK_AGAIN / 2).await;
    }
    if let Some(restoring) = state(shared).restoring.clone() {
        let _stays = shared.consensus().propose(Command::EndRestore { number: restoring.number }, ACT).await;
    }
    Err(format!("the data swap timed out: {why}"))
}

// === impl Step ===

impl Step {
    fn swap(&self, shared: &Shared) -> Swap {
        Swap { member: shared.me, undo: self.back, upgrade_limit_s: self.limit_s, description: self.wish.clone() }
    }

    /// Records why the switchover waits, or counts it before it is requested.
    fn note_switchover(&mut self, shared: &Shared, blocker: Option<&str>) -> Result<(), String> {
        if blocker == Some(&self.blocker) {
            return Ok(());
        }
        self.switchovers += u32::from(blocker.is_none());
        blocker.unwrap_or_default().clone_into(&mut self.blocker);
        self.write(shared)
    }

    /// Whether nobody has given it up.
    fn goes_on(&self, shared: &Shared) -> bool {
        Self::read(&shared.home).is_some_and(|now| now.id == self.id && !now.over)
    }

    fn read(home: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(home.join(STEP)).ok()?).ok()
    }

    fn write(&self, shared: &Shared) -> Result<(), String> {
        let path = shared.home.join(STEP);
        let written = serde_json::to_vec(self).map_err(std::io::Error::from).and_then(|text| write_private(&path, &text));
        written.map_err(|error| format!("cannot write {}: {error}", path.display()))
    }
}
