//! API actions on individual members: removal, recovery from quorum loss, consistency check, backup and reclone.

use std::collections::BTreeSet;
use std::time::Duration;

use regent_api::{ActError, Backend as _};
use regent_consensus::CallError;
use regent_core::message::{PeerReply, PeerRequest, Role};
use regent_core::verify::{Reply, VerifyRequest};
use regent_core::view::MemberView;
use regent_core::{MemberId, Reason};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{ACTION_TIMEOUT, AgentBackend, LEADER_WAIT, POLL_INTERVAL};
use crate::membership::members;
use crate::membership::quorum_loss::LostMembers;

const MEMBER_TIMEOUT: Duration = Duration::from_secs(1);

impl AgentBackend {
    pub(super) async fn remove_member(&self, member: MemberId, force: bool, dry_run: bool) -> Result<Value, ActError> {
        let deadline = Instant::now() + LEADER_WAIT;
        let (leader, reply) = loop {
            let leader = self.await_leader().await?;
            let reply = if leader == self.shared.me {
                Ok(members::mark_for_removal(&self.shared, member, force, dry_run).await)
            } else {
                self.shared.consensus().call(leader, PeerRequest::Retire { member, force, dry_run }, ACTION_TIMEOUT).await
            };
            // A retry is safe, because a former leader has changed nothing.
            let leader_changed = matches!(reply, Ok(PeerReply::NotLeader(_)) | Err(CallError::NotLeader(_)));
            if !leader_changed || Instant::now() >= deadline {
                break (leader, reply);
            }
            sleep(POLL_INTERVAL).await;
        };
        match reply {
            Ok(PeerReply::Obstacle(None)) if dry_run => {
                Ok(json!({ "dry_run": true, "message": format!("{member} would be removed") }))
            }
            Ok(PeerReply::Obstacle(None)) => Ok(json!({ "result": format!("{member} will be removed") })),
            Ok(PeerReply::Obstacle(Some(reason))) => Err(ActError::Conflict(reason)),
            Ok(PeerReply::NotLeader(_)) => Err(ActError::Unavailable("the Raft leader has changed: try again".to_owned())),
            Ok(other) => Err(ActError::Unknown(format!("the leader {leader} answered {other:?}"))),
            Err(error) if error.outcome_unknown() => Err(ActError::Unknown(error.to_string())),
            Err(error) => Err(ActError::Unavailable(error.to_string())),
        }
    }

    pub(super) async fn recover_quorum(
        &self,
        member: MemberId,
        lost: BTreeSet<MemberId>,
        dry_run: bool,
    ) -> Result<Value, ActError> {
        let me = self.shared.me;
        if member != me {
            return Err(ActError::Unavailable(format!("this is {me}: send the recovery request to {member} itself")));
        }
        let lost = LostMembers::validate(&self.shared, &lost).await.map_err(ActError::Conflict)?;
        if dry_run {
            return Ok(
                json!({ "dry_run": true, "message": format!("the agent of {me} would restart as the only member, and fence its server if it is primary") }),
            );
        }
        lost.start_recovery(&self.shared).map_err(|error| ActError::Conflict(format!("{error:#}")))?;
        Ok(json!({ "result": format!("{me} restarts as the only member") }))
    }

    /// Starts a consistency check on `member` or on all replicas. The reply lists those that failed to start it.
    pub(super) async fn start_consistency_check(&self, member: Option<MemberId>) -> Result<Value, ActError> {
        let cluster = self.told_cluster().await;
        if member.is_some() && member == cluster.primary {
            return Err(ActError::Conflict("that member is the primary: the others are compared with it".to_owned()));
        }
        let is_replica = |view: &&MemberView| view.role != Role::Witness && cluster.primary != Some(view.id);
        let targets =
            cluster.members.iter().filter(is_replica).map(|view| view.id).filter(|id| member.is_none_or(|member| member == *id));
        let (mut started, mut failed) = (Vec::new(), Vec::new());
        for id in targets {
            let request = Box::new(VerifyRequest::Begin);
            let reply = match id == self.shared.me {
                true => Ok(PeerReply::Verify(Box::new(self.shared.verify.handle(&self.shared, *request).await))),
                false => self.shared.consensus().call(id, PeerRequest::Verify(request), MEMBER_TIMEOUT).await,
            };
            match reply {
                Ok(PeerReply::Verify(reply)) if *reply == Reply::Begun => started.push(id),
                Ok(PeerReply::Verify(reply)) => failed.push(format!("{id}: {reply:?}")),
                Ok(other) => failed.push(format!("{id}: {other:?}")),
                Err(error) => failed.push(error.to_string()),
            }
        }
        if started.is_empty() {
            let reason = if failed.is_empty() { "there is no replica".to_owned() } else { failed.join("; ") };
            return Err(ActError::Conflict(format!("no consistency check was started: {reason}")));
        }
        Ok(json!({ "result": "begun", "members": started, "failed": failed }))
    }

    /// Requests a base backup from the local archiver.
    pub(super) async fn request_backup(&self, actor: &str) -> Result<Value, ActError> {
        if let Some(reason) = &self.base_backup_refusal {
            return Err(ActError::Conflict(Reason::WrongMember.tag(reason)));
        }
        let status = self.backups().await.ok_or_else(|| {
            ActError::Conflict(
                "`regent archive` is not running on this member: configure `backup` and start it on all members".to_owned(),
            )
        })?;
        if !status.doing.is_empty() {
            return Err(ActError::Conflict(format!("{} is already {}", self.shared.name_of(self.shared.me), status.doing)));
        }
        crate::data::backup::request(&self.shared, actor).await
    }

    pub(super) async fn reclone(&self, member: MemberId, force: bool, actor: &str) -> Result<Value, ActError> {
        let cluster = self.told_cluster().await;
        let view = cluster.members.iter().find(|view| view.id == member);
        let Some(view) = view else { return Err(ActError::Invalid(format!("there is no member {member}"))) };
        if cluster.primary == Some(member) {
            return Err(ActError::Conflict(format!("{member} is the primary: switch over first")));
        }
        if !force && (view.why_not.is_empty() || view.only_drains()) {
            return Err(ActError::Conflict(format!("{member} looks healthy: use --force to reclone it anyway")));
        }
        crate::server::reclone::request(&self.shared, member, actor).await
    }
}
