//! API actions that change the primary: switchover, cutover to another cluster, its rollback, and forced failover.

use std::cmp::Reverse;
use std::time::Duration;

use regent_api::{ActError, Backend as _};
use regent_core::logical::NOT_A_STANDBY;
use regent_core::message::{Role, ServerStatus};
use regent_core::state::{Command, Phase};
use regent_core::switchover::{Options, Policy};
use regent_core::view::{ClusterView, MemberView};
use regent_core::{Epoch, MemberId, Reason, preflight, standby};
use regent_node::clock;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::AgentBackend;
use crate::switchover;
use crate::switchover::requested::Requested;

/// How long a switchover target may appear ineligible before it is refused.
const TARGET_GRACE: Duration = Duration::from_secs(2);
/// Each repeated request is an entry in the audit log.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);
/// A caller that does not ask for progress expects the switchover to begin within 10 s.
const BRIEF_STAGE_TIMEOUT: Duration = Duration::from_secs(2);
const CHECK_VALIDITY: Duration = Duration::from_millis(500);
const STARTED_MESSAGE: &str = "started: GET /history shows the result";
/// The refusal of a switchover or failover while a source server or another site accepts the writes.
const STANDBY_REFUSAL: &str = "this cluster replicates from a source server or another site, and this request would block writes \
     there: to do that, run `regentctl cutover` (upgrade regentctl if it lacks the command)";

#[derive(Clone, Copy)]
pub(super) struct SwitchoverRequest<'a> {
    pub(super) to: Option<MemberId>,
    pub(super) force: bool,
    pub(super) cutover: bool,
    pub(super) dry_run: bool,
    pub(super) options: Options,
    pub(super) actor: &'a str,
}

impl AgentBackend {
    /// Whether a switchover is allowed and, with `preflight`, whether it would be quick.
    async fn check_switchover(&self, to: Option<MemberId>, preflight: bool) -> Result<(), ActError> {
        if preflight && let Some(blocker) = self.preflight.stall_reason(to).await {
            return Err(ActError::NotReady(blocker));
        }
        self.preflight
            .refusal_reason(self.await_leader().await?, to)
            .await?
            .map_or(Ok(()), |obstacle| Err(ActError::Conflict(obstacle)))
    }

    /// Repeats [`Self::check_switchover`] until it passes or [`TARGET_GRACE`] ends. Status reports reach the leader late, so a
    /// replica that has just returned or caught up may still look ineligible.
    async fn check_with_retry(&self, to: Option<MemberId>, preflight: bool) -> Result<(), ActError> {
        let deadline = Instant::now() + TARGET_GRACE;
        let mut was_behind = false;
        loop {
            match self.check_switchover(to, preflight).await {
                Err(error) if Instant::now() < deadline => was_behind |= matches!(error, ActError::NotReady(_)),
                Err(ActError::Conflict(obstacle)) if was_behind || self.is_joining_sync_set(to).await => {
                    return Err(ActError::NotReady(obstacle));
                }
                result => return result,
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// Whether a target has just returned: it is about to replicate, or the primary is about to make it synchronous.
    async fn is_joining_sync_set(&self, to: Option<MemberId>) -> bool {
        let (state, members) = (self.shared.state(), self.told_cluster().await.members);
        let role_of = |id| members.iter().find(|member| member.id == id && may_become_ready(member)).map(|member| member.role);
        let streams = |id| role_of(id) == Some(Role::Replica);
        let is_repointed = |id| matches!(role_of(id), Some(Role::Detached | Role::Frozen));
        preflight::future_targets(&state, to).any(|id| streams(id) || is_repointed(id))
            || preflight::promotion_targets(&state, to).any(is_repointed)
    }

    /// The current epoch. Requires `cutover` on a standby cluster and rejects it on any other, so that a cutover is always
    /// explicit.
    fn checked_epoch(&self, cutover: bool) -> Result<Epoch, ActError> {
        let state = self.shared.state();
        match (state.is_standby(), cutover) {
            (true, false) => Err(ActError::Conflict(STANDBY_REFUSAL.to_owned())),
            (false, true) => Err(ActError::Conflict(Reason::NotAStandby.tag(NOT_A_STANDBY))),
            _ => Ok(state.epoch),
        }
    }

    pub(super) async fn switchover(&self, request: SwitchoverRequest<'_>) -> Result<Value, ActError> {
        let SwitchoverRequest { to, force, cutover, dry_run, options, actor } = request;
        let policy = self.shared.switchover_policy().for_request(options, force).map_err(ActError::Invalid)?;
        if dry_run {
            return Ok(self.dry_run(self.check_request(request).await?, to, policy));
        }
        if cutover {
            return self.request_switchover(self.check_request(request).await?, to).await;
        }
        let mut requested = Requested::open(&self.shared, actor, to)?;
        let result = Box::pin(self.prepare_and_request(&mut requested, request, policy)).await;
        if let Err(error) = &result {
            requested.close(&self.shared, error, options.progress).await;
        }
        result
    }

    /// Returns the epoch in which the checks have passed.
    async fn check_request(
        &self,
        SwitchoverRequest { to, force, cutover, .. }: SwitchoverRequest<'_>,
    ) -> Result<Epoch, ActError> {
        self.checked_epoch(cutover)?;
        self.check_with_retry(to, !force).await?;
        if !force && let Some(behind) = self.told_cluster().await.version_conflict(to) {
            return Err(ActError::Conflict(format!("{behind}, or use --force")));
        }
        let state = self.shared.state();
        let source = self.shared.external.as_ref().filter(|_| state.is_standby()).zip(state.created.as_ref());
        if let Some((source, created)) = source
            && let Some(refusal) = source.cutover_refusal(&created.cluster_id).await
        {
            return Err(ActError::Conflict(refusal));
        }
        // Read the epoch again, because it may have changed during the checks.
        self.checked_epoch(cutover)
    }

    fn dry_run(&self, epoch: Epoch, to: Option<MemberId>, policy: Policy) -> Value {
        let state = self.shared.state();
        let name = |id: MemberId| state.members.get(&id).map_or_else(|| id.to_string(), |member| member.name.clone());
        let message = format!("would hand over to {}", to.map_or_else(|| "the best candidate".to_owned(), name));
        json!({ "dry_run": true, "message": message, "epoch": epoch, "keep_sessions": policy.keep_sessions })
    }

    async fn prepare_and_request(
        &self,
        requested: &mut Requested,
        request: SwitchoverRequest<'_>,
        policy: Policy,
    ) -> Result<Value, ActError> {
        let (epoch, to, started) = (self.check_request(request).await?, request.to, Instant::now());
        let id = requested.begin(&self.shared).await?;
        requested.check_deadline(policy)?;
        if request.options.progress {
            switchover::poll_for(&self.shared, to, policy, PROGRESS_INTERVAL).await?;
        } else {
            switchover::prepare_within(&self.shared, to, policy, BRIEF_STAGE_TIMEOUT).await?;
        }
        if started.elapsed() > CHECK_VALIDITY {
            self.check_with_retry(to, !request.force).await?;
        }
        requested.commit(&self.shared).await?;
        switchover::drain_early(&self.shared, policy).await?;
        let mut reply = self.request_switchover(epoch, to).await?;
        reply["operation"] = json!(id);
        Ok(reply)
    }

    async fn request_switchover(&self, epoch: Epoch, to: Option<MemberId>) -> Result<Value, ActError> {
        let mut reply = switchover::propose(&self.shared, epoch, to, "requested through the API").await?;
        reply["message"] = json!(STARTED_MESSAGE);
        Ok(reply)
    }

    /// Stops writes in this cluster for a cutover to the standby cluster whose ID is `successor`. A repeated request starts a new
    /// epoch, which voids all messages of the previous epoch, such as a delayed rollback.
    pub(super) async fn demote_site(&self, successor: String, dry_run: bool) -> Result<Value, ActError> {
        let state = self.shared.state();
        let command = standby::hand_over(&state, successor, clock::wall_ms())
            .ok_or_else(|| ActError::Conflict("this cluster is itself a standby and accepts no writes".to_owned()))?;
        if state.is_standby() {
            if dry_run {
                return Ok(json!({ "dry_run": true, "message": "writes are stopped here", "epoch": state.epoch }));
            }
            let mut reply = self.propose(command).await?;
            reply["epoch"] = json!(state.epoch);
            return Ok(reply);
        }
        let members = self.told_cluster().await.members;
        let agents = members.iter().filter(|view| view.age_ms.is_some() && !view.id.is_source());
        let older: Vec<&str> = agents.filter(|view| !view.hands_over).map(|view| view.name.as_str()).collect();
        if !older.is_empty() {
            let names = older.join(", ");
            return Err(ActError::Conflict(format!(
                "older agents do not support standby clusters: upgrade those of {names} first"
            )));
        }
        // The request itself must not be refused, because it may fence this site after it was declared lost.
        if dry_run {
            self.check_with_retry(Some(MemberId::SOURCE), false).await?;
            return Ok(json!({ "dry_run": true, "message": "would stop all writes here", "epoch": state.epoch }));
        }
        let mut reply = self.propose(command).await?;
        reply["message"] = json!(STARTED_MESSAGE);
        reply["epoch"] = json!(state.epoch);
        Ok(reply)
    }

    /// Rolls back the [`Self::demote_site`] of `epoch`. The standby cluster must not have accepted any writes since.
    pub(super) async fn undo_demotion(&self, epoch: Epoch) -> Result<Value, ActError> {
        let state = self.shared.state();
        let command = standby::undo_hand_over(&state, epoch);
        self.propose(command.ok_or_else(|| ActError::Conflict("this cluster has not handed over to another cluster".to_owned()))?)
            .await
    }

    pub(super) async fn forced_failover(&self, to: Option<MemberId>, cutover: bool, dry_run: bool) -> Result<Value, ActError> {
        self.await_leader().await?;
        let (epoch, snapshot) = (self.checked_epoch(cutover)?, self.shared.status());
        if to.is_some() && to == snapshot.1.primary {
            return Err(ActError::Conflict("that member is the primary: it accepts writes again as soon as it can".to_owned()));
        }
        if dry_run {
            self.check_source_is_down().await?;
            let fence = if cutover { "" } else { "fence the primary, then " };
            let successor = describe_successor(&self.told_cluster().await, to);
            let message = format!("would {fence}promote {successor}, even if it lacks acknowledged writes");
            return Ok(json!({ "dry_run": true, "message": message, "status": snapshot.1.status }));
        }
        let reason = "forced by the API, loss of data accepted".to_owned();
        let mut reply = self.propose(Command::RequestSwitchover { epoch, to, allow_data_loss: true, reason }).await?;
        reply["message"] = json!(STARTED_MESSAGE);
        Ok(reply)
    }

    /// Foresees the plainest refusal of a forced cutover. The report of a source that has just been lost gets time to change.
    async fn check_source_is_down(&self) -> Result<(), ActError> {
        let deadline = Instant::now() + TARGET_GRACE * 2;
        let is_up = |member: &MemberView| {
            member.id.is_source() && matches!(member.server, ServerStatus::Running | ServerStatus::Unhealthy)
        };
        let is_refused = |view: ClusterView| !matches!(view.phase, Some(Phase::Vacated { .. })) && view.members.iter().any(is_up);
        while is_refused(self.told_cluster().await) {
            if Instant::now() >= deadline {
                return Err(ActError::Conflict(
                    Reason::SourceStillUp
                        .tag("the source server is still up: cut over without --lost, or stop it permanently first"),
                ));
            }
            sleep(Duration::from_millis(100)).await;
        }
        Ok(())
    }
}

/// Whether a short wait can make the member a switchover's target.
fn may_become_ready(member: &MemberView) -> bool {
    member.server == ServerStatus::Running && !member.problems().has_any(&[Reason::DataMismatch, Reason::MemberUnreachable])
}

/// Only a forecast, because the leader chooses after it has stopped the replicas' receivers.
fn describe_successor(view: &ClusterView, to: Option<MemberId>) -> String {
    let replicas = || view.members.iter().filter(|member| Some(member.id) != view.primary && !member.id.is_source());
    // A diverged member's own writes add to its position, so a cutover first compares what each lacks of the source's.
    let is_standby = view.primary.is_some_and(MemberId::is_source);
    let progress = |member: &MemberView| {
        let has_followed = member.warning_of(&[Reason::NeverFollowedSite]).is_none();
        Some((member.lag.filter(|_| is_standby).map(Reverse), has_followed, member.position_amount?))
    };
    let furthest = replicas().filter_map(progress).max();
    let best = replicas().filter(|member| furthest.is_some() && progress(member) == furthest);
    let best = best.map(|member| member.name.as_str()).collect::<Vec<_>>().join(" or ");
    match replicas().find(|member| Some(member.id) == to) {
        Some(named) if progress(named) < furthest => format!("{} and discard the later writes of {best}", named.name),
        Some(named) => named.name.clone(),
        None if best.is_empty() => "the most advanced replica".to_owned(),
        None if furthest.is_some_and(|(_, has_followed, _)| !has_followed) => {
            format!("the most advanced replica (now {best}), which lacks all writes since the other site took over")
        }
        None => format!("the most advanced replica (now {best})"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn switchover_does_not_wait_for_a_target_that_is_unreachable_or_has_incorrect_rows() {
        let member =
            |reason: Reason| MemberView { server: ServerStatus::Running, why_not: reason.tag("x"), ..MemberView::default() };
        let reasons = [Reason::NotAdmitted, Reason::DataMismatch, Reason::MemberUnreachable];
        assert_eq!(reasons.map(|reason| may_become_ready(&member(reason))), [true, false, false]);
    }

    #[test]
    fn dry_run_names_the_most_advanced_replicas() {
        let member = |(id, position_amount)| MemberView {
            id: MemberId(id),
            name: format!("m{id}"),
            position_amount,
            ..MemberView::default()
        };
        let members = (1..).zip([Some(9), Some(7), None, Some(5), Some(7)]).map(member).collect();
        let view = ClusterView { primary: Some(MemberId(1)), members, ..ClusterView::default() };
        assert_eq!(
            [None, Some(2), Some(4)].map(|to| describe_successor(&view, to.map(MemberId))),
            ["the most advanced replica (now m2 or m5)", "m2", "m4 and discard the later writes of m2 or m5"]
        );
    }

    #[test]
    fn dry_run_says_if_no_member_has_followed_the_lost_site() {
        let warnings = vec![Reason::NeverFollowedSite.tag("x")];
        let member =
            MemberView { id: MemberId(1), name: "m1".to_owned(), position_amount: Some(9), warnings, ..MemberView::default() };
        let view = ClusterView { primary: Some(MemberId::SOURCE), members: vec![member], ..ClusterView::default() };
        assert!(describe_successor(&view, None).ends_with("(now m1), which lacks all writes since the other site took over"));
    }

    #[test]
    fn dry_run_of_a_cutover_names_the_member_that_lacks_least_of_the_source() {
        let member = |id, lag, amount| MemberView {
            id: MemberId(id),
            name: format!("m{id}"),
            lag: Some(lag),
            position_amount: Some(amount),
            ..MemberView::default()
        };
        let members = vec![member(1, 7, 102), member(2, 1, 8)];
        let view = ClusterView { primary: Some(MemberId::SOURCE), members, ..ClusterView::default() };
        assert_eq!(describe_successor(&view, None), "the most advanced replica (now m2)");
    }
}
