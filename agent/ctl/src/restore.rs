//! In-place restore of a running cluster: sends the request to one member and follows its progress.

use std::time::Duration;

use regent_client::Method;
use regent_core::backup::{BackupStatus, RestoreStatus, RestoreWish, maker};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Reason, requests};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::args::{Output, Restore, RestoreTo};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;

/// Between two looks.
const LOOK: Duration = Duration::from_millis(500);
/// An agent may start anew meanwhile.
const SILENT: Duration = Duration::from_secs(120);

/// `regentctl restore`
pub(crate) async fn run(client: &Client, wish: &Restore, output: Output) -> Result<(), Failure> {
    let view = client.cluster().await?;
    let to = wish.to.read();
    let by = match (&wish.member, &to) {
        (Some(member), _) => crate::member::find(&view, member)?,
        (None, Some(RestoreWish::At(_) | RestoreWish::Before(_) | RestoreWish::Latest)) => {
            // Whoever keeps something is the one to say so.
            let by = match keeps(client, &view).await {
                Some(keeps) => Some(keeps),
                None => restorer(&view).and_then(|id| view.members.iter().find(|member| member.id == id)),
            };
            by.ok_or_else(|| Failure::Refused("no member can run a restore".to_owned()))?
        }
        (None, Some(RestoreWish::Done)) => return done(client, &view, wish, output).await,
        (None, _) => who_has(client, &view, to.as_ref()).await?,
    };
    let there = client.to(&[&by.api_address]);
    let Some(to) = to else {
        let status: RestoreStatus = there.get("/restore").await?;
        return crate::print(output, &status, || shown(&status));
    };
    let ends = matches!(to, RestoreWish::Done | RestoreWish::Undo);
    let request = |dry_run| {
        let (founding, backup) = (wish.founding.clone(), wish.backup.clone());
        json!(requests::Restore { to: to.clone(), founding, backup, hold_events: wish.hold_events, dry_run })
    };
    if !ends {
        let plan = there.change(Method::POST, "/restore", &request(true)).await?;
        if wish.dry_run {
            return crate::print(output, &plan, || words(&plan));
        }
        // The restore itself prints the plan again.
        if output == Output::Table && (!wish.yes || wish.no_wait) {
            println!("{}", plan_of(&plan));
        }
    }
    let question = match to {
        RestoreWish::Done => format!("Delete the replaced data on {}?", by.name),
        RestoreWish::Undo => "Undo the restore? Writes made since then will be lost.".to_owned(),
        _ => format!("Restore {} to this target? Later writes are kept on {} until --done.", view.name, by.name),
    };
    confirm(wish.yes, &question)?;
    let begun = there.change(Method::POST, "/restore", &request(false)).await?;
    if wish.no_wait || to == RestoreWish::Done || begun["result"].is_null() {
        return crate::print(output, &begun, || words(&begun));
    }
    let status = follow(&there, output).await?;
    if output == Output::Table {
        let next = match to {
            RestoreWish::Undo => "`regentctl restore --done` deletes the data of the undone restore",
            _ => "Check the data, then confirm with `regentctl restore --done` or roll back with `regentctl restore --undo`",
        };
        println!("{} now has {}, and the replicas are being recloned. {next}.", view.name, status.wish);
    }
    Ok(())
}

/// A replica spares the primary the work, but needs a switchover. An unreachable member of the sync set may block that.
fn restorer(view: &ClusterView) -> Option<regent_core::MemberId> {
    let blocks = |member: &MemberView| member.in_sync_set && Reason::MemberUnreachable.is_in(&member.why_not);
    if view.members.iter().any(blocks) { view.primary } else { maker(view) }
}

/// Until it has ended; what is said meanwhile is shown, or how it ended as JSON. Fails where the restore has failed.
pub(crate) async fn follow(there: &Client, output: Output) -> Result<RestoreStatus, Failure> {
    let (mut heard, mut said, mut doing) = (Instant::now(), String::new(), String::new());
    loop {
        match there.get::<RestoreStatus>("/restore").await {
            Ok(status) => {
                heard = Instant::now();
                if output == Output::Table {
                    let new = status.said.strip_prefix(&said).unwrap_or(&status.said).trim();
                    if !new.is_empty() {
                        println!("{new}");
                    }
                    if !status.doing.is_empty() && status.doing != doing {
                        println!("{}.", status.doing);
                    }
                }
                if status.over {
                    if output == Output::Json {
                        crate::print(output, &status, String::new)?;
                    }
                    return if status.error.is_empty() { Ok(status) } else { Err(Failure::Refused(status.error)) };
                }
                (said, doing) = (status.said, status.doing);
            }
            Err(failure) if heard.elapsed() > SILENT => {
                return Err(Failure::Unknown(format!("{failure}: `regentctl restore --status` shows the result")));
            }
            Err(_) => {}
        }
        sleep(LOOK).await;
    }
}

/// The member that restores, or keeps something.
async fn who_has<'v>(client: &Client, view: &'v ClusterView, to: Option<&RestoreWish>) -> Result<&'v MemberView, Failure> {
    let mut ended = None;
    for member in &view.members {
        if let Ok(status) = client.to(&[&member.api_address]).get::<RestoreStatus>("/restore").await {
            if !status.over && to != Some(&RestoreWish::Done) {
                return Ok(member);
            }
            ended = Some(member);
        }
    }
    let keeper = view.kept_by.and_then(|id| view.members.iter().find(|member| member.id == id));
    let found = if to.is_some() { keeper } else { ended };
    found.ok_or_else(|| no_rollback_data("there are no pre-restore data, and no restore is in progress"))
}

/// Agents do not know what an offline restore has kept.
fn no_rollback_data(finding: &str) -> Failure {
    let hint =
        "a restore of a stopped cluster is not listed here: end it with `regent restore --done` or `--undo` on each member";
    Failure::Refused(Reason::NoRollbackData.tag(format!("{finding}; {hint}")))
}

/// Each member removes what it keeps.
async fn done(client: &Client, view: &ClusterView, wish: &Restore, output: Output) -> Result<(), Failure> {
    let Some(first) = keeps(client, view).await else {
        return Err(no_rollback_data("there are no pre-restore data"));
    };
    confirm(wish.yes, &format!("Delete the replaced data on {} and the other members?", first.name))?;
    for member in &view.members {
        let there = client.to(&[&member.api_address]);
        if has_rollback_data(&there).await {
            let answer = there.change(Method::POST, "/restore", &json!(requests::Restore::from(RestoreWish::Done))).await?;
            crate::print(output, &answer, || format!("{}: {}", member.name, words(&answer)))?;
        }
    }
    Ok(())
}

/// The first member that keeps data of before a restore.
async fn keeps<'v>(client: &Client, view: &'v ClusterView) -> Option<&'v MemberView> {
    for member in &view.members {
        if has_rollback_data(&client.to(&[&member.api_address])).await {
            return Some(member);
        }
    }
    None
}

async fn has_rollback_data(member: &Client) -> bool {
    let Ok(backups) = member.get::<BackupStatus>("/backups").await else { return false };
    // The archiver's report may be older than a restore that has just ended.
    backups.kept
        || member.get::<RestoreStatus>("/restore").await.is_ok_and(|last| last.kept && last.over && last.error.is_empty())
}

pub(crate) fn words(value: &Value) -> String {
    value["message"].as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// What a dry run printed, for use before the real run.
pub(crate) fn plan_of(dry_run: &Value) -> String {
    words(dry_run).trim_end_matches("Nothing was changed: this was a dry run.").trim_end().to_owned()
}

fn shown(status: &RestoreStatus) -> String {
    let how = match (status.over, status.error.as_str()) {
        (false, _) => status.doing.clone(),
        (true, "") => "done".to_owned(),
        (true, error) => format!("failed: {error}"),
    };
    format!("{}\n{}: {how}", status.said, status.wish)
}

// === impl RestoreTo ===

impl RestoreTo {
    /// `None`: only how far it is.
    fn read(&self) -> Option<RestoreWish> {
        match (&self.at, &self.before) {
            (Some(at), _) => Some(RestoreWish::At(at.clone())),
            (_, Some(transaction)) => Some(RestoreWish::Before(transaction.clone())),
            _ if self.latest => Some(RestoreWish::Latest),
            _ if self.done => Some(RestoreWish::Done),
            _ if self.undo => Some(RestoreWish::Undo),
            _ => None,
        }
    }
}
