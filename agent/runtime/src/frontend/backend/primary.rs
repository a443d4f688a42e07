//! API actions that change the primary: switchover, cutover to another cluster, its rollback, and forced failover.

use std::sync::Arc;
use std::time::Duration;

use regent_api::{ActError, Backend as _};
use regent_core::logical::NOTHING_TO_TAKE;
use regent_core::state::Command;
use regent_core::{Epoch, MemberId, Reason, standby};
use regent_node::clock;
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::AgentBackend;

/// How long a target of a switchover may look unfit before it is refused.
const JUST_BACK: Duration = Duration::from_secs(2);
/// What follows is told by the history.
const BEGUN: &str = "started: GET /history shows the result";
/// For who asks for a change of primary where a server outside, or another site, takes the writes.
const STANDS_BY: &str = "this cluster replicates from a source server or another site, and this request would block writes \
     there: to do that, run `regentctl take-over` (upgrade regentctl if it lacks the command)";

// === impl AgentBackend ===

impl AgentBackend {
    /// Whether a switchover is allowed and, with `preflight`, whether it would be quick.
    async fn check(&self, to: Option<MemberId>, preflight: bool) -> Result<(), ActError> {
        if preflight && let Some(blocker) = self.preflight.blocker(to).await {
            return Err(ActError::NotReady(blocker));
        }
        self.preflight.obstacle(self.leader().await?, to).await?.map_or(Ok(()), |obstacle| Err(ActError::Conflict(obstacle)))
    }

    /// The leader knows replicas by reports: one that has just come back or caught up looks unfit for a moment.
    async fn check_patiently(&self, to: Option<MemberId>, preflight: bool) -> Result<(), ActError> {
        let until = Instant::now() + JUST_BACK;
        let mut was_behind = false;
        loop {
            match self.check(to, preflight).await {
                Err(error) if Instant::now() < until => was_behind |= matches!(error, ActError::NotReady(_)),
                Err(ActError::Conflict(obstacle)) if was_behind => return Err(ActError::NotReady(obstacle)),
                checked => return checked,
            }
            sleep(Duration::from_millis(100)).await;
        }
    }

    /// The epoch in which something is asked for. Only who says so takes the writes from outside of the cluster.
    fn epoch_for(&self, take_over: bool) -> Result<Epoch, ActError> {
        let state = Arc::clone(&self.shared.consensus().state().borrow().state);
        match (state.stands_by(), take_over) {
            (true, false) => Err(ActError::Conflict(STANDS_BY.to_owned())),
            (false, true) => Err(ActError::Conflict(Reason::NotAStandby.tag(NOTHING_TO_TAKE))),
            _ => Ok(state.epoch),
        }
    }

    pub(super) async fn switchover(
        &self,
        to: Option<MemberId>,
        force: bool,
        take_over: bool,
        dry_run: bool,
    ) -> Result<Value, ActError> {
        self.epoch_for(take_over)?;
        self.check_patiently(to, !force).await?;
        if !force && let Some(behind) = self.told_cluster().await.left_behind(to) {
            return Err(ActError::Conflict(format!("{behind}, or use --force")));
        }
        // It may have changed while the obstacles were looked for.
        let epoch = self.epoch_for(take_over)?;
        let state = Arc::clone(&self.shared.consensus().state().borrow().state);
        let name = |id: MemberId| state.members.get(&id).map_or_else(|| id.to_string(), |member| member.name.clone());
        let target = to.map_or_else(|| "the best candidate".to_owned(), name);
        if dry_run {
            let outside = self.shared.outside.as_ref().filter(|_| state.stands_by()).zip(state.created.as_ref());
            if let Some((outside, created)) = outside
                && let Some(refusal) = outside.refusal(&created.cluster_id).await
            {
                return Err(ActError::Conflict(refusal));
            }
            return Ok(json!({ "dry_run": true, "message": format!("would hand over to {target}"), "epoch": epoch }));
        }
        let reason = "requested through the API".to_owned();
        let mut answer = self.propose(Command::RequestSwitchover { epoch, to, allow_data_loss: false, reason }).await?;
        answer["message"] = json!(BEGUN);
        Ok(answer)
    }

    /// Another cluster, which follows this one, is to take the writes. Asked again while it has them, this makes another epoch: whatever
    /// was said for the one before counts no more.
    pub(super) async fn hand_over(&self, heir: String, dry_run: bool) -> Result<Value, ActError> {
        let state = Arc::clone(&self.shared.consensus().state().borrow().state);
        let command = standby::hand_over(&state, heir, clock::wall_ms())
            .ok_or_else(|| ActError::Conflict("this cluster is itself a standby and accepts no writes".to_owned()))?;
        if state.stands_by() {
            if dry_run {
                return Ok(json!({ "dry_run": true, "message": "writes are stopped here", "epoch": state.epoch }));
            }
            let mut answer = self.propose(command).await?;
            answer["epoch"] = json!(state.epoch);
            return Ok(answer);
        }
        let members = self.told_cluster().await.members;
        let older: Vec<&str> =
            members.iter().filter(|view| view.age_ms.is_some() && !view.hands_over).map(|view| view.name.as_str()).collect();
        if !older.is_empty() {
            let names = older.join(", ");
            return Err(ActError::Conflict(format!(
                "older agents do not support standby clusters: upgrade those of {names} first"
            )));
        }
        self.check_patiently(Some(MemberId::OUTSIDE), false).await?;
        if dry_run {
            return Ok(json!({ "dry_run": true, "message": "would stop all writes here", "epoch": state.epoch }));
        }
        let mut answer = self.propose(command).await?;
        answer["message"] = json!(BEGUN);
        answer["epoch"] = json!(state.epoch);
        Ok(answer)
    }

    /// The cluster that had the writes since `epoch` has never served.
    pub(super) async fn take_back(&self, epoch: Epoch) -> Result<Value, ActError> {
        let state = Arc::clone(&self.shared.consensus().state().borrow().state);
        let command = standby::take_back(&state, epoch);
        self.propose(command.ok_or_else(|| ActError::Conflict("this cluster has not handed over to another cluster".to_owned()))?)
            .await
    }

    pub(super) async fn failover(
        &self,
        to: Option<MemberId>,
        allow_data_loss: bool,
        take_over: bool,
        dry_run: bool,
    ) -> Result<Value, ActError> {
        if !allow_data_loss {
            // Whatever loses nothing is done by itself, or is a switchover.
            return self.switchover(to, false, take_over, dry_run).await;
        }
        self.leader().await?;
        let (epoch, shot) = (self.epoch_for(take_over)?, self.shot());
        if to.is_some() && to == shot.1.primary {
            return Err(ActError::Conflict("that member is the primary: it accepts writes again as soon as it can".to_owned()));
        }
        if dry_run {
            let message = "would fence the primary, then promote the most advanced replica, or the one named, even if it lacks \
                 acknowledged writes";
            return Ok(json!({ "dry_run": true, "message": message, "status": shot.1.status }));
        }
        let reason = "forced by the API, loss of data accepted".to_owned();
        let mut answer = self.propose(Command::RequestSwitchover { epoch, to, allow_data_loss: true, reason }).await?;
        answer["message"] = json!(BEGUN);
        Ok(answer)
    }
}
