//! `regentctl verify`: consistency checks of the replicas against the primary.

use std::time::Duration;

use regent_client::Method;
use regent_core::message::Role;
use regent_core::verify::VerifyView;
use regent_core::view::{ClusterView, MemberView};
use regent_core::{MemberId, requests};
use serde::Serialize;
use serde_json::json;
use tokio::time::{Instant, sleep};

use crate::args::Output;
use crate::client::Client;
use crate::failure::Failure;
use crate::member::find;
use crate::tables;
use crate::terminal;

const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// One replica in the JSON output.
#[derive(Debug, Serialize)]
struct ReplicaResult<'a> {
    id: MemberId,
    name: &'a str,
    /// The consistency status. `None` if the replica's agent reports none.
    verify: Option<&'a VerifyView>,
}

/// Prints the replicas' consistency status. With `now` or `wait`, starts a new check first.
pub(crate) async fn run(
    client: &Client,
    member: Option<&str>,
    now: bool,
    wait: Option<Duration>,
    output: Output,
) -> Result<(), Failure> {
    let mut view = client.cluster_after_election().await?;
    let only = member.map(|member| find(&view, member).map(|member| member.id)).transpose()?;
    if now || wait.is_some() {
        let before = view;
        let reply = client
            .send_change(Method::POST, "/verify", &json!(requests::Verify { member: only.map(|only| only.to_string()) }))
            .await?;
        for failed in reply["failed"].as_array().into_iter().flatten() {
            terminal::note(&format!("regentctl: {}", failed.as_str().unwrap_or_default()));
        }
        view = match wait {
            Some(timeout) => wait_for_results(client, &before, only, timeout).await?,
            None => client.cluster().await?,
        };
    }
    let results: Vec<ReplicaResult<'_>> = replicas(&view, only).map(ReplicaResult::of).collect();
    crate::print(output, &results, || tables::consistency_checks(replicas(&view, only)))?;
    let mismatched =
        replicas(&view, only).filter(|member| verify_status(member).is_some_and(|verify| !verify.differences.is_empty()));
    let names: Vec<&str> = mismatched.map(|member| member.name.as_str()).collect();
    if wait.is_some() && !names.is_empty() {
        return Err(Failure::Refused(format!("not equal to the primary: {}", names.join(", "))));
    }
    Ok(())
}

/// Waits until each replica has passed a new check or is found to differ.
async fn wait_for_results(
    client: &Client,
    before: &ClusterView,
    only: Option<MemberId>,
    timeout: Duration,
) -> Result<ClusterView, Failure> {
    let deadline = Instant::now() + timeout;
    let last_match = |view: &ClusterView, id| {
        view.members.iter().find(|member| member.id == id).and_then(verify_status).and_then(|verify| verify.proven_at_ms)
    };
    loop {
        // Ignore errors, because the member may be unreachable only briefly.
        if let Ok(view) = client.cluster().await {
            let is_finished = |member: &MemberView| {
                let Some(verify) = verify_status(member) else { return false };
                let new = verify.proven_at_ms > last_match(before, member.id);
                verify.progress.is_none() && (new || !verify.differences.is_empty())
            };
            if replicas(&view, only).all(is_finished) {
                return Ok(view);
            }
        }
        if Instant::now() >= deadline {
            return Err(Failure::OutcomeUnknown(format!(
                "the check did not finish within {timeout:?} and continues: see 'regentctl verify'"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn replicas(view: &ClusterView, only: Option<MemberId>) -> impl Iterator<Item = &MemberView> {
    let is_replica = |member: &&MemberView| member.role != Role::Witness && view.primary != Some(member.id);
    view.members.iter().filter(is_replica).filter(move |member| only.is_none_or(|only| only == member.id))
}

fn verify_status(member: &MemberView) -> Option<&VerifyView> {
    member.verify.as_deref()
}

impl<'a> ReplicaResult<'a> {
    fn of(member: &'a MemberView) -> Self {
        Self { id: member.id, name: &member.name, verify: verify_status(member) }
    }
}
