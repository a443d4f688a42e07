//! `regentctl operations`: lists, follows and cancels long operations.

use std::time::Duration;

use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use regent_client::Method;
use regent_core::operation::{OperationView, Status};
use regent_journal::export::time;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use crate::args::{Output, parse_duration};
use crate::change::confirm;
use crate::client::Client;
use crate::failure::Failure;
use crate::{tables, terminal};

const PATH: &str = "/operations";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// An agent may wait for an election, and then for its own write.
const REPLY_TIMEOUT: Duration = Duration::from_secs(15);

#[derive(Debug, clap::Subcommand)]
pub(crate) enum OperationsCommand {
    /// List the running operations, and the last 20 that have ended. This is the default.
    List,
    /// Print an operation's steps until it ends. Exit with 0 only if it is done.
    Follow {
        /// Follow this operation instead of the newest one.
        id: Option<u64>,
        /// Watch for this long. The operation continues afterwards.
        #[arg(long, default_value = "24h", value_parser = parse_duration)]
        wait: Duration,
    },
    /// Cancel an operation for good, even while its member is down.
    Cancel {
        /// Cancel the operation with this ID.
        id: u64,
        /// Skip the confirmation prompt.
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Serialize, Deserialize)]
pub(crate) struct OperationList {
    /// Oldest first.
    pub(crate) operations: Vec<OperationView>,
}

impl OperationList {
    pub(crate) fn running(&self) -> impl Iterator<Item = &OperationView> {
        self.operations.iter().filter(|operation| operation.status == Status::Running)
    }

    /// `None` selects the newest.
    fn find(&self, id: Option<u64>) -> Result<&OperationView, Failure> {
        let found = self.operations.iter().rfind(|operation| id.is_none_or(|id| id == operation.id));
        found.ok_or_else(|| Failure::Refused("there is no such operation: `regentctl operations` lists them".to_owned()))
    }
}

/// Asks all given members at once, because some may be down, cut off or of an older release. Also returns the one that answered.
pub(crate) async fn fetch(client: &Client) -> Result<(Client, OperationList), Failure> {
    let ask = async |member: Client| member.get(PATH).await.map(|listing| (member, listing));
    let mut replies: FuturesUnordered<_> = client.with_min_timeout(REPLY_TIMEOUT).each_member().map(ask).collect();
    let mut failure = Failure::Usage("no member's address is known".to_owned());
    while let Some(reply) = replies.next().await {
        match reply {
            Ok(found) => return Ok(found),
            // A member that cannot tell is the more important news than one that is too old.
            Err(_) if matches!(failure, Failure::Unreachable(_)) => {}
            Err(Failure::Refused(reason)) => failure = Failure::Refused(format!("the agents are older than 0.13: {reason}")),
            Err(other) => failure = other,
        }
    }
    Err(failure)
}

pub(crate) async fn run(client: &Client, command: Option<OperationsCommand>, output: Output) -> Result<(), Failure> {
    let client = &client.authenticated();
    let (member, listing) = fetch(client).await?;
    match command.unwrap_or(OperationsCommand::List) {
        OperationsCommand::List => crate::print(output, &listing, || table(&listing)),
        OperationsCommand::Follow { id, wait } => follow(client, listing.find(id)?.clone(), wait, output).await,
        OperationsCommand::Cancel { id, yes } => {
            confirm(yes, &format!("Cancel {}?", describe(listing.find(Some(id))?)))?;
            let cancelled = cancel(&member, id).await?;
            crate::print(output, &cancelled, || describe(&cancelled))
        }
    }
}

pub(crate) async fn cancel(member: &Client, id: u64) -> Result<OperationView, Failure> {
    let reply = member.send_change(Method::POST, PATH, &json!({ "cancel": id })).await?;
    let listing = OperationList::deserialize(reply).map_err(|error| Failure::OutcomeUnknown(error.to_string()))?;
    listing.find(Some(id)).cloned()
}

async fn follow(client: &Client, mut operation: OperationView, wait: Duration, output: Output) -> Result<(), Failure> {
    let (deadline, mut printed) = (Instant::now() + wait, String::new());
    while operation.status == Status::Running {
        if Instant::now() >= deadline {
            return Err(Failure::OutcomeUnknown(format!("operation {} has not ended yet: repeat the command", operation.id)));
        }
        let line = match fetch(client).await {
            Ok((_, listing)) => {
                operation = listing.find(Some(operation.id))?.clone();
                describe(&operation)
            }
            // Agents restart during some operations.
            Err(Failure::Unreachable(_)) => "waiting for a majority of the agents".to_owned(),
            Err(failure) => return Err(failure),
        };
        if operation.status == Status::Running {
            if line != printed {
                terminal::note(&line);
            }
            printed = line;
            sleep(POLL_INTERVAL).await;
        }
    }
    if operation.status == Status::Done || output == Output::Json {
        crate::print(output, &operation, || describe(&operation))?;
    }
    if operation.status == Status::Done { Ok(()) } else { Err(Failure::Refused(describe(&operation))) }
}

/// One line, such as "operation 4, reclone on db2, running: copied 40 %".
pub(crate) fn describe(operation: &OperationView) -> String {
    let place = operation.member.as_ref().map(|member| format!(" on {member}")).unwrap_or_default();
    format!("operation {}, {}{place}, {}: {}", operation.id, operation.title(), operation.status, operation.step)
}

/// How to wait for the operation that `reply` names. An older agent names none.
pub(crate) fn follow_hint(reply: &Value, otherwise: &str) -> String {
    reply["operation"]
        .as_u64()
        .map_or_else(|| otherwise.to_owned(), |id| format!("`regentctl operations follow {id}` waits for it"))
}

fn table(listing: &OperationList) -> String {
    let row = |operation: &OperationView| {
        [
            operation.id.to_string(),
            operation.title(),
            operation.member.clone().unwrap_or_else(|| "-".to_owned()),
            operation.actor.clone(),
            time(operation.started_ms),
            operation.status.to_string(),
            operation.step.clone(),
        ]
    };
    let rows: Vec<_> = listing.operations.iter().map(row).collect();
    if rows.is_empty() {
        return "no operation has run yet".to_owned();
    }
    tables::plain(["ID", "OPERATION", "MEMBER", "ASKED BY", "STARTED", "STATUS", "STEP"], &rows)
}
