//! In-place restore of a running cluster: sends the request to one member and follows its progress.

mod last;
mod partial;
mod recorded;

use std::time::Duration;

use last::LastRestores;
pub(crate) use partial::OnlyArgs;
use regent_client::Method;
use regent_core::backup::{BackupStatus, RestoreAction, RestoreStatus, backup_member};
use regent_core::health::Health;
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Reason, requests};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::args::{Output, Restore, RestoreTo};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long to keep polling an unreachable agent, which may restart during a restore.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(120);
const PLANNING_TIMEOUT: Duration = Duration::from_secs(1800);

pub(crate) async fn run(client: &Client, args: &Restore, output: Output) -> Result<(), Failure> {
    if args.only.only.is_some() {
        return partial::run(client, args, output).await;
    }
    let to = args.to.action();
    if args.member.is_none() && matches!(to, None | Some(RestoreAction::Undo)) && recorded::handle(client, args, output).await? {
        return Ok(());
    }
    let view = if to.is_some() { client.cluster_after_election().await? } else { client.cluster().await? };
    let runner = match (&args.member, &to) {
        (Some(member), _) => crate::member::find(&view, member)?,
        (None, Some(RestoreAction::At(_) | RestoreAction::Before(_) | RestoreAction::Latest)) => {
            // Prefer a member that still holds the data replaced by an earlier restore, so that its reply can report that data.
            let runner = match RollbackData::find(client, &view).await.holders.first() {
                Some(&holder) => Some(holder),
                None => choose_member(&view).and_then(|id| view.members.iter().find(|member| member.id == id)),
            };
            runner.ok_or_else(|| Failure::Refused("no member can run a restore".to_owned()))?
        }
        (None, Some(RestoreAction::Done)) => return delete_rollback_data(client, &view, args, output).await,
        (None, _) => find_restoring_member(client, &view, to.as_ref()).await?,
    };
    let agent = client.for_members(&[&runner.api_address]);
    let Some(to) = to else {
        let status: RestoreStatus = agent.get("/restore").await?;
        return crate::print_status(output, "/restore", &status, || format_status(&status));
    };
    let is_done_or_undo = matches!(to, RestoreAction::Done | RestoreAction::Undo);
    let request = |dry_run| {
        let (history_id, backup) = (args.founding.clone(), args.backup.clone());
        let mut body =
            json!(requests::Restore { to: to.clone(), founding: history_id, backup, hold_events: args.hold_events, dry_run });
        // Older agents refuse a field that they do not know.
        if !args.skip_transaction.is_empty() {
            body["skip_transactions"] = json!(args.skip_transaction);
        }
        body
    };
    if !is_done_or_undo {
        let plan = send(&agent, &request(true)).await?;
        if args.dry_run {
            return crate::print(output, &plan, || message_of(&plan));
        }
        // The restore prints the plan too, so print it here only before a prompt or with `--no-wait`.
        if output == Output::Table && (!args.yes || args.no_wait) {
            println!("{}", plan_of(&plan));
        }
    }
    let question = match to {
        RestoreAction::Done => format!("Delete the replaced data on {}?", runner.name),
        RestoreAction::Undo => "Undo the restore? Writes made since then will be lost.".to_owned(),
        _ => format!(
            "Restore {} to this target? Later writes are kept on {} ({}) until --done.",
            view.name,
            runner.name,
            runner.host()
        ),
    };
    confirm(args.yes, &question)?;
    let reply = send(&agent, &request(false)).await?;
    if args.no_wait || to == RestoreAction::Done || reply["result"].is_null() {
        return crate::print(output, &reply, || message_of(&reply));
    }
    let status = follow_progress(&agent, output).await?;
    if output == Output::Table {
        let next = match to {
            RestoreAction::Undo => "`regentctl restore --done` deletes the data of the undone restore",
            _ => "Check the data, then confirm with `regentctl restore --done` or roll back with `regentctl restore --undo`",
        };
        println!("{} now has {}, and the replicas are being recloned. {next}.", view.name, status.wish);
    }
    Ok(())
}

/// Sends a request to `/restore`, and repeats it while the member is planning. That takes longer as the repository grows.
pub(crate) async fn send(agent: &Client, request: &Value) -> Result<Value, Failure> {
    let started = Instant::now();
    loop {
        match agent.send_change(Method::POST, "/restore", request).await {
            Err(failure) if failure.has(Reason::Preparing) && started.elapsed() < PLANNING_TIMEOUT => {
                crate::terminal::note(&format!("planning for {} s: nothing has changed yet", started.elapsed().as_secs()));
            }
            reply => return reply,
        }
    }
}

/// Chooses the member that runs the restore. A replica is preferred, to keep the load off the primary. But a restore on a replica
/// needs a switchover, which an unreachable synchronous replica could block. In that case the primary is chosen.
fn choose_member(view: &ClusterView) -> Option<regent_core::MemberId> {
    let blocks = |member: &MemberView| member.in_sync_set && Health::of(member, view).reachable.known() == Some(false);
    if view.members.iter().any(blocks) { view.primary } else { backup_member(view) }
}

/// Polls until the restore ends, and prints its progress or its final status as JSON. Fails if the restore failed.
pub(crate) async fn follow_progress(agent: &Client, output: Output) -> Result<RestoreStatus, Failure> {
    let (mut last_reply, mut printed, mut step) = (Instant::now(), String::new(), String::new());
    loop {
        match agent.get::<RestoreStatus>("/restore").await {
            Ok(status) => {
                last_reply = Instant::now();
                if output == Output::Table {
                    let new = status.said.strip_prefix(&printed).unwrap_or(&status.said).trim();
                    if !new.is_empty() {
                        println!("{new}");
                    }
                    if !status.doing.is_empty() && status.doing != step {
                        println!("{}.", status.doing);
                    }
                }
                if status.over {
                    if output == Output::Json {
                        crate::print_status(output, "/restore", &status, String::new)?;
                    }
                    return if status.error.is_empty() { Ok(status) } else { Err(Failure::Refused(status.error)) };
                }
                (printed, step) = (status.said, status.doing);
            }
            Err(failure) if last_reply.elapsed() > UNREACHABLE_TIMEOUT => {
                return Err(Failure::OutcomeUnknown(format!("{failure}: `regentctl operations` shows or cancels the restore")));
            }
            Err(_) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// The member that runs a restore or has pre-restore data. For `--status`, also one whose restore has ended.
async fn find_restoring_member<'v>(
    client: &Client,
    view: &'v ClusterView,
    to: Option<&RestoreAction>,
) -> Result<&'v MemberView, Failure> {
    let last = LastRestores::ask(client, view).await;
    let holder = view.kept_by.and_then(|id| view.members.iter().find(|member| member.id == id));
    let found = if to.is_some() { last.to_undo(holder)? } else { last.newest()? };
    if let (None, Err(silence)) = (to, last.require_all_answers()) {
        crate::terminal::note(&format!("regentctl: {silence}"));
    }
    found.ok_or_else(|| no_rollback_data_error("there are no pre-restore data, and no restore is in progress"))
}

/// The error for when no member reports pre-restore data. It includes a hint on restores of a stopped cluster, because the agents
/// do not know about the pre-restore data that such a restore keeps.
fn no_rollback_data_error(finding: &str) -> Failure {
    let hint =
        "a restore of a stopped cluster is not listed here: end it with `regent restore --done` or `--undo` on each member";
    Failure::Refused(Reason::NoRollbackData.tag(format!("{finding}; {hint}")))
}

/// `--done`: each member deletes its pre-restore data.
async fn delete_rollback_data(client: &Client, view: &ClusterView, args: &Restore, output: Output) -> Result<(), Failure> {
    let RollbackData { holders, unreachable } = RollbackData::find(client, view).await;
    let reachable = report_unreachable(view, &unreachable);
    let Some(first) = holders.first() else {
        recorded::require_none_running(client).await?;
        reachable?;
        // The cluster still names the member that kept them, so this command is a repetition.
        view.kept_by.ok_or_else(|| no_rollback_data_error("there are no pre-restore data"))?;
        let message = "the replaced data are deleted already";
        return crate::print(output, &json!({ "message": message }), || message.to_owned());
    };
    confirm(args.yes, &format!("Delete the replaced data on {} and the other members?", first.name))?;
    for member in holders {
        let agent = client.for_members(&[&member.api_address]);
        let mut reply = agent.send_change(Method::POST, "/restore", &json!(requests::Restore::from(RestoreAction::Done))).await?;
        reply["member"] = json!(member.name);
        crate::print(output, &reply, || format!("{}: {}", member.name, message_of(&reply)))?;
    }
    reachable
}

/// Fails if the member that ran the restore is unreachable. Warns about other members.
fn report_unreachable(view: &ClusterView, unreachable: &[&MemberView]) -> Result<(), Failure> {
    let mut result = Ok(());
    for member in unreachable {
        let message = format!("{} keeps any pre-restore data, because it is unreachable: repeat this later", member.name);
        match view.kept_by == Some(member.id) {
            true => result = Err(Failure::Unreachable(message)),
            false => crate::terminal::note(&format!("regentctl: {message}")),
        }
    }
    result
}

/// Which members have pre-restore data, and which could not be asked.
#[derive(Default)]
struct RollbackData<'v> {
    holders: Vec<&'v MemberView>,
    unreachable: Vec<&'v MemberView>,
}

impl<'v> RollbackData<'v> {
    async fn find(client: &Client, view: &'v ClusterView) -> Self {
        let mut found = Self::default();
        for member in view.members.iter().filter(|member| !member.id.is_source()) {
            let reply = client.get_raw(&member.api_address, "/backups").await.ok();
            let Some(reply) = reply.filter(|reply| reply.status.is_success() || view.kept_by != Some(member.id)) else {
                found.unreachable.push(member);
                continue;
            };
            // Another member that replies with an error does not count as unreachable. A witness, for example, has no backups to
            // report.
            if reply.status.is_success()
                && let Ok(backups) = serde_json::from_slice(&reply.body)
                && has_rollback_data(&client.for_members(&[&member.api_address]), &backups).await
            {
                found.holders.push(member);
            }
        }
        found
    }
}

async fn has_rollback_data(member: &Client, backups: &BackupStatus) -> bool {
    // The archiver's report may predate a restore that has just ended, so also check the restore's status.
    backups.kept
        || member.get::<RestoreStatus>("/restore").await.is_ok_and(|last| last.kept && last.over && last.error.is_empty())
}

pub(crate) fn message_of(value: &Value) -> String {
    value["message"].as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// The dry run's message without its "nothing was changed" ending, to print before the real run.
pub(crate) fn plan_of(dry_run: &Value) -> String {
    message_of(dry_run).trim_end_matches("Nothing was changed: this was a dry run.").trim_end().to_owned()
}

fn format_status(status: &RestoreStatus) -> String {
    let outcome = match (status.over, status.error.as_str()) {
        (false, _) => status.doing.clone(),
        (true, "") => "done".to_owned(),
        (true, regent_journal::Restore::CANCELLED) => status.error.clone(),
        (true, error) => format!("failed: {error}"),
    };
    format!("{}\n{}: {outcome}", status.said, status.wish).trim_start().to_owned()
}

impl RestoreTo {
    /// `None` for `--status`.
    fn action(&self) -> Option<RestoreAction> {
        match (&self.at, &self.before) {
            (Some(at), _) => Some(RestoreAction::At(at.clone())),
            (_, Some(transaction)) => Some(RestoreAction::Before(transaction.clone())),
            _ if self.latest => Some(RestoreAction::Latest),
            _ if self.done => Some(RestoreAction::Done),
            _ if self.undo => Some(RestoreAction::Undo),
            _ => None,
        }
    }
}
