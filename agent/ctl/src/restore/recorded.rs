//! Answers `restore --status` and `restore --undo` from the cluster's record, which needs no reply from the restoring member.

use regent_core::Reason;
use regent_core::backup::RestoreStatus;
use regent_core::operation::{Kind, OperationView, Refusal, Status};
use serde_json::json;

use super::{format_status, message_of};
use crate::args::{Output, Restore};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;
use crate::{operations, terminal};

/// Returns `false` if the members must be asked: the record has less detail than they, and older agents keep none.
pub(super) async fn handle(client: &Client, args: &Restore, output: Output) -> Result<bool, Failure> {
    let asking = if args.to.undo { client.authenticated() } else { client.clone() };
    let Ok((agent, listing)) = operations::fetch(&asking).await else { return Ok(false) };
    let Some(newest) = listing.operations.iter().rfind(|operation| operation.kind.is_restore()) else { return Ok(false) };
    if !args.to.undo {
        return print_if_silent(client, newest, output).await;
    }
    if newest.status != Status::Running || newest.kind == Kind::Undo {
        return Ok(false);
    }
    confirm(args.yes, &format!("Cancel {}?", operations::describe(newest)))?;
    // By its ID, because a plain undo would roll the restore back if that has ended meanwhile.
    operations::cancel(&agent, newest.id).await?;
    let what = if newest.kind == Kind::Upgrade { "the upgrade" } else { "the running restore" };
    let reply = json!({ "message": format!("{what} is cancelled: the cluster's data are unchanged"), "id": newest.key, "operation": newest.id });
    crate::print(output, &reply, || message_of(&reply)).map(|()| true)
}

/// For `--done`, which finds no replaced data before the swap.
pub(super) async fn require_none_running(client: &Client) -> Result<(), Failure> {
    let Ok((_, listing)) = operations::fetch(client).await else { return Ok(()) };
    let Some(running) = listing.running().find(|operation| operation.kind.is_restore()) else { return Ok(()) };
    Err(Failure::Refused(Reason::OperationRunning.tag(Refusal::Blocked { id: running.id, kind: running.kind }.to_string())))
}

async fn print_if_silent(client: &Client, operation: &OperationView, output: Output) -> Result<bool, Failure> {
    let view = client.cluster().await?;
    if let Some(member) = view.members.iter().find(|member| Some(&member.name) == operation.member.as_ref())
        && let Ok(own) = client.for_members(&[&member.api_address]).get::<RestoreStatus>("/restore").await
        && own.id == operation.key
        && (own.over || operation.status == Status::Running)
    {
        return Ok(false);
    }
    terminal::note(&format!("regentctl: this is the cluster's record of operation {}, not its member's report", operation.id));
    let step_if = |is_shown: bool| if is_shown { operation.step.clone() } else { String::new() };
    let over = operation.status != Status::Running;
    let (doing, error) = match operation.status {
        Status::Cancelled => (String::new(), regent_journal::Restore::CANCELLED.to_owned()),
        status => (step_if(!over), step_if(status == Status::Failed)),
    };
    let ended_ms = if over { operation.updated_ms } else { 0 };
    let status = RestoreStatus {
        id: operation.key.clone(),
        wish: operation.title(),
        doing,
        over,
        error,
        ended_ms,
        ..RestoreStatus::default()
    };
    crate::print_status(output, "/restore", &status, || format_status(&status)).map(|()| true)
}
