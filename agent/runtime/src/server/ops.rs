//! Runs the operations that `regent-core` requests on the local server, through the engine and the supervisor, each within its
//! deadline.

mod address;
mod errant;
mod follow;
mod freeze;
mod reclone;
mod shutdown;
pub(crate) mod site;
mod start;
mod stop;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

pub(crate) use address::host_for_replication;
use regent_core::member::{Op, OpOutcome, SyncOp};
use regent_core::restore::is_upgrade_due;
use regent_core::{ClusterState, MemberId, Position};
use regent_engine::traits::{DatabaseEngine, WalRecovery};
use regent_engine::{EngineError, Fault, SyncRule};
use regent_supervisor::protocol::{Job, Rpc, RpcReply};
pub(crate) use stop::kill;
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

use crate::data::restore::accounts as restored_accounts;
use crate::data::upgrade;
use crate::shared::Shared;

/// The pause after the server has rejected the agent's account.
const LOGIN_RETRY_DELAY: Duration = Duration::from_secs(1);
/// Attempts to mark the data directory with the cluster ID.
const MARK_DIR_ATTEMPTS: u32 = 5;
/// The timeout for short operations, such as starting or stopping replication and admitting clients.
const TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for a status request to the primary's agent.
const PEER_TIMEOUT: Duration = Duration::from_millis(500);
/// The minimum deadline of a promotion. The lease bounds it as well.
const PROMOTE_TIMEOUT: Duration = Duration::from_secs(10);
const DEMOTE_TIMEOUT: Duration = Duration::from_secs(4);
const CONFIRMATION_DOUBLINGS_MAX: u32 = 2;

/// The timeout for swapping in a new data directory, including the sync of data that are still in the page cache.
pub(crate) const SWAP_TIMEOUT: Duration = Duration::from_secs(3600);

/// Runs operations. Each running operation has its own instance.
#[derive(Clone)]
pub(crate) struct Executor {
    pub(crate) shared: Arc<Shared>,
    pub(crate) engine: Arc<dyn DatabaseEngine>,
    pub(crate) state: watch::Receiver<Arc<ClusterState>>,
    /// Time for a clean shutdown of the server, before SIGKILL.
    pub(crate) stop_timeout: Duration,
    /// The epoch that [`Op::Demote`] ends. Set only if the demotion is part of a shutdown.
    pub(crate) ending_epoch: Option<regent_core::Epoch>,
    /// The epoch that a switchover ends because this member shuts down.
    pub(crate) leaving_epoch: Option<regent_core::Epoch>,
    /// See [`regent_core::member::Member::accepts_loss`].
    pub(crate) accepts_loss: bool,
    /// See [`regent_core::member::Member::data_predate_restore`].
    pub(crate) data_predate_restore: bool,
}

/// An operation as the log names it.
pub(crate) fn label(op: &Op, name_of: impl Fn(MemberId) -> String) -> String {
    match op {
        Op::Follow { primary, .. } => format!("Follow {}", name_of(*primary)),
        Op::Reclone { donor, rewind } => format!("{} from {}", if *rewind { "Rewind" } else { "Reclone" }, name_of(*donor)),
        other => format!("{other:?}").chars().take_while(char::is_ascii_alphabetic).collect(),
    }
}

impl Executor {
    /// Runs one operation, and ends early if the server exits. Once `superseded` is cancelled, it stops waiting for the primary,
    /// because a failover must not queue behind a request to a dead primary.
    pub(crate) async fn run(self, op: Op, label: &str, exited: CancellationToken, superseded: CancellationToken) -> OpOutcome {
        let name = op.name();
        let needs_server =
            !matches!(op, Op::Reclone { .. } | Op::TakeIn { .. } | Op::Initialise | Op::EndRecovery | Op::Stop | Op::Demote);
        if matches!(op, Op::Start | Op::Initialise | Op::Reclone { .. } | Op::TakeIn { .. }) {
            crate::operations::validate::make_way(&self.shared).await;
        }
        let work = self.perform(op, superseded);
        let result = if needs_server {
            tokio::select! {
                result = work => result,
                () = exited.cancelled() => Err(EngineError::new(name, Fault::Unreachable, "the server has exited")),
            }
        } else {
            work.await
        };
        self.shared.conditions.record_operation(name, result.as_ref().err());
        if result.as_ref().is_err_and(|error| error.fault == Fault::Diverged) {
            crate::data::unreplayable::report(&self.shared, &*self.engine).await;
        }
        let outcome = result.unwrap_or_else(failed_outcome);
        if let OpOutcome::Failed { reason, .. } = &outcome {
            tracing::warn!(op = label, reason, "Operation failed");
        }
        outcome
    }

    async fn perform(&self, op: Op, superseded: CancellationToken) -> Result<OpOutcome, EngineError> {
        let is_planned = self.ending_epoch.or(self.leaving_epoch).is_some();
        if matches!(op, Op::PrepareStop | Op::Stop) || op == Op::Demote && is_planned {
            Box::pin(crate::operations::parameters::save_before_stop(&self.shared)).await;
        }
        match op {
            Op::Initialise => self.initialise().await,
            Op::Start => self.start().await,
            Op::EndRecovery => self.wal_recovery()?.end_recovery(self.shared.host()).await.map(|()| OpOutcome::Done),
            Op::Freeze { reach } => self.stop_replication(reach.as_ref()).await,
            Op::Follow { primary, acknowledges, unsynced, primary_holds: primary_pos, mine: local } => {
                let followed = self.follow(primary, (acknowledges, unsynced), primary_pos, local, superseded).await;
                followed.map_err(|error| self.protect_unreplicated_writes(primary, error))
            }
            Op::PauseReceiver => self.engine.pause_receiver(self.timeout()).await.map(|()| OpOutcome::Done),
            Op::Promote { required_acks, timeline } => self.promote(required_acks, timeline).await,
            Op::PrepareStop => self.prepare_stop().await,
            Op::Demote if let Some(epoch) = self.ending_epoch => self.end_writes(epoch).await,
            Op::Demote if let Some(epoch) = self.leaving_epoch => self.demote_to_leave(epoch).await,
            Op::Demote => self.demote().await,
            Op::SoftFence => self.soft_fence().await,
            Op::Stop => self.apply_and_stop().await,
            Op::Admit => self.engine.admit_clients(true, self.timeout()).await.map(|()| OpOutcome::Done),
            Op::TakeIn { now: current, life: target, new } => {
                Box::pin(restored_accounts::save(&self.shared, &*self.engine, target)).await;
                Ok(self.swap_data(Job::TakeIn { now: current, life: target, new }).await)
            }
            Op::Reclone { donor, rewind } => {
                super::reclone::track(&self.shared, self.reclone(donor, rewind)).await.map(|()| OpOutcome::Done)
            }
        }
    }

    async fn promote(&self, required_acks: u32, timeline: Option<u32>) -> Result<OpOutcome, EngineError> {
        // Allow twice the timeout: the Raft leader decides when to give up, and may have doubled the timeout in a cluster state
        // that this member has not applied yet.
        let deadline = PROMOTE_TIMEOUT.max(self.state.borrow().slow_promotion_timeout() * 2);
        if let Some((next, recovery)) = timeline.zip(self.engine.wal_recovery()) {
            recovery.skip_timeline_ids(self.shared.host(), next, deadline).await?;
        }
        self.give_up_unapplied(deadline).await?;
        Box::pin(restored_accounts::apply(&self.shared, &*self.engine, deadline)).await?;
        self.engine.promote(&self.sync_rule(required_acks), deadline).await?;
        self.mark_data_dir();
        Ok(OpOutcome::Done)
    }

    /// Replaces the data directory with restored data. If the supervisor has no such data (`Absent`), nothing has changed and the
    /// operation is refused. After any other failure of the swap, the outcome is unknown and the operation is retried.
    async fn swap_data(&self, job: Job) -> OpOutcome {
        let mut swapped = match self.stop().await {
            Ok(()) => self.shared.host().call_supervisor(Rpc::Run(job.clone()), SWAP_TIMEOUT).await,
            Err(error) => Err(error),
        };
        if matches!(swapped, Ok(RpcReply::Absent)) && is_upgrade_due(&self.state.borrow().clone(), self.shared.me) {
            swapped = match upgrade::finish(&self.shared, &self.state).await {
                Ok(()) => self.shared.host().call_supervisor(Rpc::Run(job), SWAP_TIMEOUT).await,
                Err(reason) => return OpOutcome::Failed { reason, refused: true, diverged: false, unknown: false },
            };
        }
        let (reason, refused) = match swapped {
            Ok(RpcReply::Absent) => ("there are no restored data to swap in".to_owned(), true),
            Ok(_) => return OpOutcome::Done,
            Err(error) => (error.to_string(), false),
        };
        OpOutcome::Failed { reason, refused, diverged: false, unknown: !refused }
    }

    /// The timeout of a short operation.
    fn timeout(&self) -> Duration {
        self.shared.deadline(TIMEOUT)
    }

    fn wal_recovery(&self) -> Result<&dyn WalRecovery, EngineError> {
        self.engine
            .wal_recovery()
            .ok_or_else(|| EngineError::new("recover", regent_engine::Fault::Server, "this engine has no WAL"))
    }

    fn other_members(&self) -> Vec<MemberId> {
        let state = self.state.borrow().clone();
        state.databases().map(|(id, _)| id).filter(|id| *id != self.shared.me).collect()
    }

    fn sync_rule(&self, required_acks: u32) -> SyncRule {
        SyncRule { required_acks, others: self.other_members() }
    }

    fn database_members(&self) -> Vec<MemberId> {
        self.state.borrow().databases().map(|(id, _)| id).collect()
    }

    async fn initialise(&self) -> Result<OpOutcome, EngineError> {
        crate::operations::defaults::record(&self.shared).await;
        let members = self.database_members();
        let mut crash = self.shared.crash_reason.subscribe();
        let host = self.shared.host();
        tokio::select! {
            result = self.engine.initialise(host, &members) => result.map(|()| OpOutcome::Done),
            // The engine does not expect its server to crash, and would keep waiting for it.
            Ok(()) = crash.changed() => {
                let reason = crash.borrow().clone();
                let _cancelled = host.call_supervisor(Rpc::CancelJob, TIMEOUT).await;
                Err(EngineError::new("initialise", Fault::Server, reason))
            }
        }
    }

    /// The cluster ID, once the cluster has had a primary. Until then, any member with data may bootstrap it.
    fn established_cluster_id(&self) -> Option<String> {
        let state = self.state.borrow();
        state.primary.as_ref().and(state.created.as_ref()).map(|created| created.cluster_id.clone())
    }

    /// Marks the data directory with the cluster ID. Call it once the server replicates or is promoted, which proves that its
    /// data belong to this cluster.
    fn mark_data_dir(&self) {
        let Some(cluster) = self.established_cluster_id() else { return };
        let shared = Arc::clone(&self.shared);
        crate::task::spawn(async move {
            for _ in 0..MARK_DIR_ATTEMPTS {
                let rpc = Rpc::Claim { cluster: cluster.clone(), proven: true };
                match shared.host().call_supervisor(rpc, TIMEOUT).await {
                    Ok(_) => return,
                    // Retry, because the supervisor may be busy probing the data volume.
                    Err(error) => tracing::debug!(%error, "Cannot write the cluster marker to the data directory yet"),
                }
                sleep(TIMEOUT).await;
            }
        });
    }

    fn external_primary(&self) -> Result<Box<dyn regent_engine::ExternalServer>, EngineError> {
        let refused =
            || EngineError::new("find the source server", Fault::Refused, "this member cannot replicate from a source server");
        let endpoint = self.shared.external.as_ref().ok_or_else(refused)?.trusted_endpoint(&*self.engine)?;
        self.engine.external_server(&endpoint).ok_or_else(refused)
    }

    /// Runs one operation on the sync set, the replicas that may acknowledge commits.
    pub(crate) async fn run_sync_set_op(self, op: SyncOp) -> Result<Option<Position>, String> {
        // Each confirmation that times out gives the next one longer, or a slow replica would never become synchronous.
        let late = self.shared.late_confirmations.load(Relaxed).min(CONFIRMATION_DOUBLINGS_MAX);
        let timeout = self.state.borrow().settings.sync_change_timeout() * (1 << late);
        let result = match &op {
            SyncOp::SetRule { required_acks } => {
                self.engine.set_sync_rule(&self.sync_rule(*required_acks), timeout).await.map(|()| None)
            }
            SyncOp::Confirm => self.engine.confirm_sync_rule(timeout).await.map(Some),
            SyncOp::Exclude(member) => self.engine.exclude_replica(*member, timeout).await.map(|()| None),
            SyncOp::Include(member) => self.engine.include_replica(*member, timeout).await.map(|()| None),
        };
        match &result {
            Err(error) if error.fault == Fault::Timeout => self.shared.late_confirmations.store(late + 1, Relaxed),
            Ok(_) if op == SyncOp::Confirm => self.shared.late_confirmations.store(0, Relaxed),
            _ => {}
        }
        self.shared.conditions.record_operation(op.name(), result.as_ref().err());
        let label = match op {
            SyncOp::Exclude(member) => format!("Exclude {}", self.shared.name_of(member)),
            SyncOp::Include(member) => format!("Include {}", self.shared.name_of(member)),
            other => format!("{other:?}"),
        };
        match result {
            Ok(position) => {
                tracing::info!(op = label, "Sync set operation done");
                Ok(position)
            }
            Err(error) => {
                tracing::warn!(op = label, %error, "Sync set operation failed");
                Err(error.to_string())
            }
        }
    }
}

/// For a step that changes nothing, so that its timeout leaves no doubt about the server's state.
fn as_refusal(error: EngineError) -> EngineError {
    if error.fault == Fault::Timeout { EngineError { fault: Fault::Refused, ..error } } else { error }
}

fn failed_outcome(error: EngineError) -> OpOutcome {
    OpOutcome::Failed {
        refused: error.fault.is_refusal(),
        diverged: error.fault == Fault::Diverged,
        unknown: error.fault == Fault::Timeout,
        reason: error.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_names_members_and_omits_internal_fields() {
        let ops = [Op::Reclone { donor: MemberId(2), rewind: true }, Op::Freeze { reach: None }, Op::Start];
        assert_eq!(ops.map(|op| label(&op, |member| format!("db-{}", member.0))), ["Rewind from db-2", "Freeze", "Start"]);
    }
}
