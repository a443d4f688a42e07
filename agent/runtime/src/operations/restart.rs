//! The rolling restart. The Raft leader records each step in the replicated state, and the member that a step names restarts
//! itself. So the restart outlives the operator's terminal, and the restart of any agent.

mod decide;
pub(super) mod own_turn;
pub(crate) mod request;

use std::sync::Arc;
use std::time::Duration;

use decide::{Decision, Progress};
use regent_api::ActError;
use regent_core::state::{OperationsUpdate, RollingRestart};
use serde_json::{Value, json};
use tokio::time::{Instant, sleep};

use super::{peer, status};
use crate::server::preflight::Preflight;
use crate::shared::Shared;
use crate::switchover::{self, Obstacle};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Each attempt may hold the sessions for a whole drain.
const ABORTED_RETRY_DELAY: Duration = Duration::from_secs(10);
const ACTOR: &str = "rolling restart";

pub(super) fn describe(restart: &RollingRestart) -> Value {
    json!({ "id": restart.id, "running": restart.running, "error": restart.error, "log": restart.log })
}

pub(super) async fn coordinate(shared: Arc<Shared>) {
    let (mut states, started, mut progress) = (shared.consensus().state(), Instant::now(), Progress::default());
    while states.wait_for(|applied| applied.state.operations.restart.running).await.is_ok() {
        if shared.consensus().leadership().borrow().leader != Some(shared.me) {
            progress = Progress::default();
        } else if let Err(error) = step(&shared, &mut progress, started.elapsed()).await {
            tracing::debug!(%error, "The rolling restart waits");
            progress.obstacle = shared.with_names(&error.to_string());
        }
        sleep(POLL_INTERVAL).await;
    }
}

async fn step(shared: &Arc<Shared>, progress: &mut Progress, now: Duration) -> Result<(), ActError> {
    // The state is read first. A decision from it is refused if another step was committed meanwhile.
    let (state, presence) = (shared.state(), peer::presence(shared).await);
    let members = status::of_all(shared, &presence, 0, true).await;
    let statuses = members.into_iter().filter_map(|member| Some((member.id, member.status.ok()?))).collect();
    let record = |next: RollingRestart| presence.propose(shared, OperationsUpdate::Restart(next));
    match progress.decide(&state, &statuses, now) {
        Decision::Wait => Ok(()),
        Decision::Record(next) => record(next).await,
        Decision::SwitchOver(next) => {
            let preflight = Preflight { shared: Arc::clone(shared), engine: shared.operations.engine.clone() };
            let policy = shared.switchover_policy();
            match switchover::check_and_prepare(&preflight, None, policy).await {
                Ok(()) => {}
                Err(Obstacle::Preparing(stage)) => {
                    progress.prepares(now, switchover::preparation_limit(policy));
                    let Some(noted) = progress.note(&state.operations.restart, &stage, now) else { return Ok(()) };
                    return record(noted).await;
                }
                Err(Obstacle::Blocked(obstacle)) => return Err(ActError::NotReady(obstacle)),
                Err(Obstacle::Aborted(reason)) => {
                    sleep(ABORTED_RETRY_DELAY).await;
                    return Err(ActError::Conflict(reason));
                }
            }
            // Recording comes first, so that no later leader requests a second switchover.
            record(next).await?;
            switchover::propose(shared, state.epoch, None, "requested by a rolling restart").await.map(drop)
        }
        Decision::RollBack(changes) => {
            let restored = state.operations.configuration.with_changes(changes, ACTOR, regent_node::clock::wall_ms());
            presence.propose(shared, OperationsUpdate::Configuration(restored)).await
        }
    }
}
