//! Handles `POST /restart`. Every refusal comes before the first member restarts.

use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use regent_api::ActError;
use regent_core::operation::{Kind, Operation, Status as Outcome};
use regent_core::state::{OperationsUpdate, RollingRestart};
use regent_core::{ClusterState, MemberId};
use serde::Deserialize;
use serde_json::{Value, json};

use super::decide::{ended, primary};
use super::describe;
use crate::operations::peer::{self, Request};
use crate::operations::record::{self, RecordError};
use crate::operations::status::{self, MemberStatus, Status};
use crate::shared::Shared;

const CHECK_TIMEOUT: Duration = Duration::from_secs(35);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RestartRequest {
    /// Names. Empty means all.
    members: Vec<String>,
    /// Skip the members that need no restart.
    pending: bool,
    /// Skip members that are down, and accept that unlogged tables are emptied.
    force: bool,
    /// Stop the restart in progress after its current member.
    cancel: bool,
    dry_run: bool,
}

impl RestartRequest {
    pub(crate) fn of(members: Vec<String>) -> Self {
        Self { members, ..Self::default() }
    }
}

/// Stops the rolling restart after its current member.
pub(in crate::operations) async fn cancel(shared: &Arc<Shared>, actor: &str) -> Result<(), ActError> {
    let request = RestartRequest { cancel: true, ..RestartRequest::default() };
    let reply = run(shared, request, Kind::Restart, actor).await?;
    let is_cancelled = reply["error"] == RollingRestart::CANCELLED;
    is_cancelled.then_some(()).ok_or_else(|| ActError::Conflict("it is starting or has ended: try again".to_owned()))
}

pub(crate) async fn run(shared: &Arc<Shared>, request: RestartRequest, kind: Kind, actor: &str) -> Result<Value, ActError> {
    let (presence, state) = (peer::presence(shared).await, shared.state());
    presence.require_current_majority(shared)?;
    let last = &state.operations.restart;
    if request.cancel || last.running {
        if request.cancel && last.running && !request.dry_run {
            let mut cancelled = ended(last, Some(RollingRestart::CANCELLED.to_owned()));
            cancelled.log.push(format!("cancelled by {actor}"));
            return presence.propose(shared, OperationsUpdate::Restart(cancelled.clone())).await.map(|()| describe(&cancelled));
        }
        return Ok(describe(last));
    }
    record::local(shared).admit(kind).map_err(RecordError::from)?;
    let members = status::of_all(shared, &presence, presence.newest_version, true).await;
    let selected = select(&state, &members, &request).map_err(ActError::Conflict)?;
    let queue: Vec<MemberId> = selected.iter().map(|(member, _)| member.id).collect();
    check_members(shared, &selected, request.force).await?;
    let mut restart = RollingRestart::default();
    (restart.version, restart.id, restart.running) = (last.version + 1, last.id + 1, !request.dry_run && !queue.is_empty());
    restart.selected.clone_from(&queue);
    (restart.participants, restart.queue) = (ready(&members).map(|(member, _)| member.id).collect(), queue);
    let skipped = members.iter().filter(|member| !restart.participants.contains(&member.id));
    restart.log = skipped.map(|member| format!("skipping {}, which is not ready", member.name)).collect();
    let mut reply = describe(&restart);
    reply["plan"] = selected.iter().map(|(member, status)| describe_member(&state, member, status)).collect();
    if restart.running {
        // The record is committed from the start, because it is the restart itself that a cancellation ends.
        let mut operation = Operation::new(kind, regent_node::random::number(), actor, &state);
        operation.committed = true;
        reply["operation"] = json!(record::begin(shared, &operation).await?);
        let started = presence.propose(shared, OperationsUpdate::Restart(restart)).await;
        if let Err(error @ (ActError::Conflict(_) | ActError::Unavailable(_))) = &started {
            record::end(shared, operation.key, Outcome::Failed, &error.to_string()).await;
        }
        started?;
    }
    Ok(reply)
}

async fn check_members(shared: &Arc<Shared>, selected: &[(&MemberStatus, &Status)], force: bool) -> Result<(), ActError> {
    let checks =
        selected.iter().map(|(member, _)| peer::call::<()>(shared, member.id, Request::CheckRestart { force }, CHECK_TIMEOUT));
    let results = join_all(checks).await;
    let refusals: Vec<String> = selected
        .iter()
        .zip(results)
        .filter_map(|((member, _), result)| Some(format!("{}: {}", member.name, result.err()?)))
        .collect();
    if !refusals.is_empty() {
        return Err(ActError::Conflict(format!("nothing was restarted: {}", refusals.join("; "))));
    }
    Ok(())
}

fn describe_member(state: &ClusterState, member: &MemberStatus, status: &Status) -> Value {
    let is_primary = primary(state) == Some(member.id);
    let in_place = status.lowers_standby_limit || !state.members.keys().any(|id| state.is_candidate(*id));
    json!({ "member": member.name, "reasons": status.restart_reasons(), "switchover": is_primary && !in_place, "in_place": is_primary && in_place })
}

fn ready(members: &[MemberStatus]) -> impl Iterator<Item = (&MemberStatus, &Status)> {
    members.iter().filter_map(|member| Some((member, member.status.as_ref().ok().filter(|status| status.ready)?)))
}

/// The members to restart, the primary last.
fn select<'a>(
    state: &ClusterState,
    members: &'a [MemberStatus],
    request: &RestartRequest,
) -> Result<Vec<(&'a MemberStatus, &'a Status)>, String> {
    if let Some(name) = request.members.iter().find(|name| members.iter().all(|member| member.name != **name)) {
        return Err(format!("there is no member '{name}'"));
    }
    if state.stopped || state.paused || state.restoring.is_some() {
        return Err("the cluster is stopped, paused or being restored: see `regentctl list`".to_owned());
    }
    let is_selected = |(member, status): &(&MemberStatus, &Status)| {
        let is_needed = !status.restart_reasons().is_empty() || !(request.pending || member.witness);
        is_needed && (request.members.is_empty() || request.members.contains(&member.name))
    };
    let mut selected: Vec<_> = ready(members).filter(is_selected).collect();
    selected.sort_by_key(|(member, _)| (primary(state) == Some(member.id), member.witness));
    for member in members.iter().filter(|member| !member.status.as_ref().is_ok_and(|status| status.ready)) {
        if primary(state) == Some(member.id) || request.members.contains(&member.name) {
            return Err(format!("{} is not ready: see `regentctl list`", member.name));
        }
        if !request.force {
            return Err(format!(
                "{} is not ready, so writes could stall while another member restarts: repair it, or use --force",
                member.name
            ));
        }
    }
    let agents = members.iter().filter(|member| member.status.is_ok()).count();
    if agents < members.len() && agents <= members.len() / 2 + 1 && selected.iter().any(|(_, status)| status.needs_new_agent()) {
        return Err("restarting another agent would cost the quorum: start the agents that are down".to_owned());
    }
    Ok(selected)
}
