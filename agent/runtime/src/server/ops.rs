//! Runs the core's operations on the local server through the engine and the supervisor, each within its deadline.

mod address;
mod errant;
mod follow;
mod freeze;
mod reclone;
mod shutdown;
mod site;
mod start;
mod stop;

use std::sync::Arc;
use std::time::Duration;

pub(crate) use address::host_for_replication;
use regent_core::member::{Op, OpOutcome, SyncOp};
use regent_core::restore::is_upgrade_due;
use regent_core::{ClusterState, MemberId, Position};
use regent_engine::traits::{DatabaseEngine, WalRecovery};
use regent_engine::{EngineError, Fault, SyncRule};
use regent_supervisor::protocol::{Ask, Done, Job};
pub(crate) use stop::kill;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::data::upgrade;
use crate::shared::Shared;

/// Between two looks whether the agent's account works by now.
const DENIED_AGAIN: Duration = Duration::from_secs(1);
/// How often it is tried to mark the data directory.
const CLAIM_ATTEMPTS: u32 = 5;
/// Freeze, follow, pause, admit.
const SHORT: Duration = Duration::from_secs(3);
/// A primary tells what it does within this.
const ASK_PRIMARY: Duration = Duration::from_millis(500);
/// The least deadline of a promotion. The lease bounds it as well.
const PROMOTE: Duration = Duration::from_secs(10);
/// A planned stop of writes.
const DEMOTE: Duration = Duration::from_secs(4);
/// Longest sync of a copy that the kernel has in its memory still.
pub(crate) const SWAP_IN: Duration = Duration::from_secs(3600);

/// Runs operations; one clone per running operation.
#[derive(Clone)]
pub(crate) struct Operator {
    pub(crate) shared: Arc<Shared>,
    pub(crate) engine: Arc<dyn DatabaseEngine>,
    pub(crate) state: watch::Receiver<Arc<ClusterState>>,
    /// For an orderly stop of the server; then SIGKILL.
    pub(crate) stop_patience: Duration,
    /// The epoch that [`Op::Demote`] ends, if it belongs to a shutdown.
    pub(crate) ends: Option<regent_core::Epoch>,
}

// === impl Operator ===

impl Operator {
    /// Runs one operation; ends early when the server has ended. When `superseded` is cancelled, it waits for nothing any more that
    /// only the primary could bring: a freeze must not stand behind a question to a dead one.
    pub(crate) async fn run(self, op: Op, exited: CancellationToken, superseded: CancellationToken) -> OpOutcome {
        let (shown, name) = (format!("{op:?}"), op.name());
        let bounded =
            !matches!(op, Op::Reclone { .. } | Op::TakeIn { .. } | Op::Initialise | Op::EndRecovery | Op::Stop | Op::Demote);
        let work = self.perform(op, superseded);
        let result = if bounded {
            tokio::select! {
                result = work => result,
                () = exited.cancelled() => Err(EngineError::new(name, Fault::Unreachable, "the server has exited")),
            }
        } else {
            work.await
        };
        self.shared.conditions.operation(name, result.as_ref().err());
        let outcome = result.unwrap_or_else(failed);
        if let OpOutcome::Failed { reason, .. } = &outcome {
            tracing::warn!(op = shown, reason, "Operation failed");
        }
        outcome
    }

    async fn perform(&self, op: Op, superseded: CancellationToken) -> Result<OpOutcome, EngineError> {
        match op {
            Op::Initialise => self.initialise().await,
            Op::Start => self.start().await,
            Op::EndRecovery => self.wal_recovery()?.end_recovery(self.shared.host()).await.map(|()| OpOutcome::Done),
            Op::Freeze { reach } => self.freeze(reach.as_ref()).await,
            Op::Follow { primary, acknowledges, unsynced, primary_holds, mine } => {
                let followed = self.follow(primary, (acknowledges, unsynced), primary_holds, mine, superseded).await;
                followed.map_err(|error| self.or_kept(primary, error))
            }
            Op::PauseReceiver => self.engine.pause_receiver(SHORT).await.map(|()| OpOutcome::Done),
            Op::Promote { required_acks, timeline } => self.promote(required_acks, timeline).await,
            Op::PrepareStop => self.prepare_stop().await,
            Op::Demote if let Some(epoch) = self.ends => self.end_writes(epoch).await,
            Op::Demote => self.demote().await,
            Op::SoftFence => self.soft_fence().await,
            Op::Stop => self.settle_and_stop().await,
            Op::Admit => self.engine.admit_clients(true, SHORT).await.map(|()| OpOutcome::Done),
            Op::TakeIn { now, life, new } => Ok(self.take_in(Job::TakeIn { now, life, new }).await),
            Op::Reclone { donor, rewind } => self.reclone(donor, rewind).await.map(|()| OpOutcome::Done),
        }
    }

    async fn promote(&self, required_acks: u32, timeline: Option<u32>) -> Result<OpOutcome, EngineError> {
        // The coordinator decides when to give up. Its timeout can be one doubling ahead of the state that this member has applied.
        let deadline = PROMOTE.max(self.state.borrow().promotion_timeout() * 2);
        if let Some((next, recovery)) = timeline.zip(self.engine.wal_recovery()) {
            recovery.pass_timelines(self.shared.host(), next, deadline).await?;
        }
        self.engine.promote(&self.rule(required_acks), deadline).await?;
        self.claim();
        Ok(OpOutcome::Done)
    }

    /// Only one answer says that nothing was changed: after all others it is done again.
    async fn take_in(&self, job: Job) -> OpOutcome {
        let mut exchanged = match self.stop().await {
            Ok(()) => self.shared.host().ask(Ask::Run(job.clone()), SWAP_IN).await,
            Err(error) => Err(error),
        };
        if matches!(exchanged, Ok(Done::Absent)) && is_upgrade_due(&self.state.borrow().clone(), self.shared.me) {
            exchanged = match upgrade::end(&self.shared, &self.state).await {
                Ok(()) => self.shared.host().ask(Ask::Run(job), SWAP_IN).await,
                Err(reason) => return OpOutcome::Failed { reason, refused: true, diverged: false, unknown: false },
            };
        }
        let (reason, refused) = match exchanged {
            Ok(Done::Absent) => ("there are no restored data to swap in".to_owned(), true),
            Ok(_) => return OpOutcome::Done,
            Err(error) => (error.to_string(), false),
        };
        OpOutcome::Failed { reason, refused, diverged: false, unknown: !refused }
    }

    fn wal_recovery(&self) -> Result<&dyn WalRecovery, EngineError> {
        self.engine
            .wal_recovery()
            .ok_or_else(|| EngineError::new("recover", regent_engine::Fault::Server, "this engine has no WAL"))
    }

    fn others(&self) -> Vec<MemberId> {
        let state = self.state.borrow().clone();
        state.databases().map(|(id, _)| id).filter(|id| *id != self.shared.me).collect()
    }

    fn rule(&self, required_acks: u32) -> SyncRule {
        SyncRule { required_acks, others: self.others() }
    }

    fn databases(&self) -> Vec<MemberId> {
        self.state.borrow().databases().map(|(id, _)| id).collect()
    }

    async fn initialise(&self) -> Result<OpOutcome, EngineError> {
        let members = self.databases();
        let mut broken = self.shared.broken.subscribe();
        let host = self.shared.host();
        tokio::select! {
            made = self.engine.initialise(host, &members) => made.map(|()| OpOutcome::Done),
            // The engine would wait for it: its server is not expected to end but by an orderly stop.
            Ok(()) = broken.changed() => {
                let reason = broken.borrow().clone();
                let _none = host.ask(Ask::CancelJob, SHORT).await;
                Err(EngineError::new("initialise", Fault::Server, reason))
            }
        }
    }

    /// The identity of the cluster, once it has had a primary: before that, whoever has data may found it.
    fn proven_cluster(&self) -> Option<String> {
        let state = self.state.borrow();
        state.primary.as_ref().and(state.created.as_ref()).map(|created| created.cluster_id.clone())
    }

    /// Notes in the data directory whose data it holds: whoever follows or serves is known to be on the cluster's history.
    fn claim(&self) {
        let Some(cluster) = self.proven_cluster() else { return };
        let shared = Arc::clone(&self.shared);
        tokio::spawn(async move {
            for _ in 0..CLAIM_ATTEMPTS {
                let ask = Ask::Claim { cluster: cluster.clone(), proven: true };
                match shared.host().ask(ask, SHORT).await {
                    Ok(_) => return,
                    // The data volume's probe may be under way.
                    Err(error) => tracing::debug!(%error, "The data directory is not marked yet"),
                }
                sleep(SHORT).await;
            }
        });
    }

    /// The server outside that takes the writes.
    fn outside(&self) -> Result<Box<dyn regent_engine::ExternalServer>, EngineError> {
        let refused = || EngineError::new("find the source server", Fault::Refused, "this member cannot replicate from one");
        let place = self.shared.outside.as_ref().ok_or_else(refused)?.reach(&*self.engine)?;
        self.engine.outside(&place).ok_or_else(refused)
    }

    /// Runs one operation of the sync set.
    pub(crate) async fn run_sync(self, op: SyncOp) -> Result<Option<Position>, String> {
        let timeout = self.state.borrow().settings.sync_change_timeout();
        let result = match &op {
            SyncOp::SetRule { required_acks } => self.engine.set_rule(&self.rule(*required_acks), timeout).await.map(|()| None),
            SyncOp::Confirm => self.engine.confirm_rule(timeout).await.map(Some),
            SyncOp::Exclude(member) => self.engine.exclude(*member, timeout).await.map(|()| None),
            SyncOp::Include(member) => self.engine.include(*member, timeout).await.map(|()| None),
        };
        self.shared.conditions.operation(op.name(), result.as_ref().err());
        match result {
            Ok(position) => {
                tracing::info!(?op, "Sync set operation done");
                Ok(position)
            }
            Err(error) => {
                tracing::warn!(?op, %error, "Sync set operation failed");
                Err(error.to_string())
            }
        }
    }
}

fn failed(error: EngineError) -> OpOutcome {
    OpOutcome::Failed {
        refused: error.fault.is_refusal(),
        diverged: error.fault == Fault::Diverged,
        unknown: error.fault == Fault::Timeout,
        reason: error.to_string(),
    }
}
