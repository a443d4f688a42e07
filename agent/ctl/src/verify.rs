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

/// Time between two looks while a comparison is under way.
const LOOK: Duration = Duration::from_millis(500);

/// One replica, for programs.
#[derive(Debug, Serialize)]
struct Line<'a> {
    id: MemberId,
    name: &'a str,
    /// `None`: its agent does not tell.
    verify: Option<&'a VerifyView>,
}

/// Shows how the replicas stand, after a new comparison if one is wanted.
pub(crate) async fn run(
    client: &Client,
    member: Option<&str>,
    now: bool,
    wait: Option<Duration>,
    output: Output,
) -> Result<(), Failure> {
    let mut view = client.cluster().await?;
    let only = member.map(|member| find(&view, member).map(|member| member.id)).transpose()?;
    if now || wait.is_some() {
        let before = view;
        let begun = client
            .change(Method::POST, "/verify", &json!(requests::Verify { member: only.map(|only| only.to_string()) }))
            .await?;
        for failed in begun["failed"].as_array().into_iter().flatten() {
            terminal::note(&format!("regentctl: {}", failed.as_str().unwrap_or_default()));
        }
        view = match wait {
            Some(limit) => ended(client, &before, only, limit).await?,
            None => client.cluster().await?,
        };
    }
    let lines: Vec<Line<'_>> = replicas(&view, only).map(Line::of).collect();
    crate::print(output, &lines, || tables::verify(replicas(&view, only)))?;
    let differ = replicas(&view, only).filter(|member| verify(member).is_some_and(|verify| !verify.differences.is_empty()));
    let names: Vec<&str> = differ.map(|member| member.name.as_str()).collect();
    if wait.is_some() && !names.is_empty() {
        return Err(Failure::Refused(format!("not equal to the primary: {}", names.join(", "))));
    }
    Ok(())
}

/// Until each replica is proven equal anew, or differs.
async fn ended(client: &Client, before: &ClusterView, only: Option<MemberId>, limit: Duration) -> Result<ClusterView, Failure> {
    let end = Instant::now() + limit;
    let proven = |view: &ClusterView, id| {
        view.members.iter().find(|member| member.id == id).and_then(verify).and_then(|verify| verify.proven_at_ms)
    };
    loop {
        // One that does not answer now may be back in a moment.
        if let Ok(view) = client.cluster().await {
            let is_over = |member: &MemberView| {
                let Some(verify) = verify(member) else { return false };
                let new = verify.proven_at_ms > proven(before, member.id);
                verify.progress.is_none() && (new || !verify.differences.is_empty())
            };
            if replicas(&view, only).all(is_over) {
                return Ok(view);
            }
        }
        if Instant::now() >= end {
            return Err(Failure::Unknown(format!(
                "the check did not finish within {limit:?} and continues: see 'regentctl verify'"
            )));
        }
        sleep(LOOK).await;
    }
}

fn replicas(view: &ClusterView, only: Option<MemberId>) -> impl Iterator<Item = &MemberView> {
    let compared = |member: &&MemberView| member.role != Role::Witness && view.primary != Some(member.id);
    view.members.iter().filter(compared).filter(move |member| only.is_none_or(|only| only == member.id))
}

fn verify(member: &MemberView) -> Option<&VerifyView> {
    member.verify.as_deref()
}

// === impl Line ===

impl<'a> Line<'a> {
    fn of(member: &'a MemberView) -> Self {
        Self { id: member.id, name: &member.name, verify: verify(member) }
    }
}
