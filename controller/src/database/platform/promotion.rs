//! Promotes a standby Database, once for each new value of an annotation.

use kube::ResourceExt as _;
use regent_client::Request;
use regent_core::view::ClusterView;
use regent_core::{Reason, Reasons};
use serde_json::json;

use super::Platform;
use super::site::ACTIVE;
use super::status::{PlatformStatus, SiteStatus};
use crate::cluster::agents::{AgentError, CALL_TIMEOUT};
use crate::database::kind::Database;
use crate::database::problem::Problem;
use crate::database::stored::patch_status;

/// Annotation: `planned` or `forced`. A suffix after `/` makes the request distinct.
pub(crate) const PROMOTE: &str = "regent.dev/promote";
const IN_PROGRESS: &str = "promoting";

/// A manifest that still has the annotation must not promote a recreated standby.
pub(super) fn initial_status(database: &Database) -> SiteStatus {
    let Some(request) = database.annotations().get(PROMOTE) else { return SiteStatus::default() };
    let message = "ignored: it was already set when the site was created".to_owned();
    SiteStatus { requested: request.clone(), message, ..SiteStatus::default() }
}

/// The agent's advice is for users of regentctl.
fn refusal(cause: &str) -> String {
    match Reasons::parse(cause).find(&[Reason::SourceStillUp, Reason::NoCandidate]) {
        Some(Reason::SourceStillUp) => {
            "refused: the active site is still up: ask for a planned promotion, or stop it permanently first".to_owned()
        }
        Some(_) => format!("refused: {cause}: repair the replicas of that site, or set members: 3 there"),
        None => format!("refused: {cause}"),
    }
}

impl Platform<'_> {
    pub(super) async fn promote(&self, status: &mut PlatformStatus) -> Result<(), Problem> {
        let Some(status) = &mut status.site else { return Ok(()) };
        if let Some(request) = self.database.annotations().get(PROMOTE).filter(|request| **request != status.requested) {
            // Record the request first, so that a restarted controller does not repeat it at an unexpected time.
            let recorded = SiteStatus { requested: request.clone(), message: IN_PROGRESS.to_owned(), ..status.clone() };
            patch_status(self.client, self.database, json!({ "site": recorded }), None).await?;
            *status = recorded;
            if let Err(cause) = self.request_promotion(request).await {
                status.message = refusal(&cause);
            }
        } else if status.message == IN_PROGRESS {
            status.message = if status.role == ACTIVE { "promoted".to_owned() } else { self.promotion_progress().await };
        }
        if status.message == IN_PROGRESS { Err(Problem::new("Changing", "promoting this standby".to_owned())) } else { Ok(()) }
    }

    fn leader_pod(&self) -> Option<&str> {
        let view = self.observed.view.as_ref()?;
        view.members.iter().find(|member| Some(member.id) == view.leader).map(|member| member.name.as_str())
    }

    async fn request_promotion(&self, request: &str) -> Result<(), String> {
        let (path, is_forced) = match request.split('/').next() {
            Some("planned") => ("/switchover?take_over", false),
            Some("forced") => ("/failover?take_over", true),
            _ => return Err("the value must be planned or forced".to_owned()),
        };
        let pod = self.leader_pod().ok_or("no majority of this Database's agents answers")?;
        for dry_run in [true, false] {
            match self.agents.post(pod, path, &json!({ "allow_data_loss": is_forced, "dry_run": dry_run })).await {
                Err(AgentError::Refused { text, .. } | AgentError::NotReady(text)) => return Err(text),
                Err(error) if dry_run => return Err(error.to_string()),
                // Without a reply, the cluster's state shows whether the request arrived.
                _ => {}
            }
        }
        Ok(())
    }

    async fn promotion_progress(&self) -> String {
        let reply = self.agents.send(self.leader_pod().unwrap_or_default(), Request::get("/cluster"), CALL_TIMEOUT).await;
        let has_ended = |view: &ClusterView| {
            view.switchover.is_none()
                && view.primary.is_some_and(regent_core::MemberId::is_source)
                && view.phase == Some(regent_core::state::Phase::Serving)
        };
        match reply.ok().and_then(|reply| reply.json().ok()).filter(has_ended) {
            Some(view) => refusal(view.history.last().map_or(&view.status, |entry| &entry.why)),
            None => IN_PROGRESS.to_owned(),
        }
    }
}
