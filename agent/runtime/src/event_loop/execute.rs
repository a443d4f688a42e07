//! Executes the outputs of the state machines.

mod coordinate;
mod dead_man_switch;
mod renew;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

pub(crate) use coordinate::SentOrder;
pub(crate) use dead_man_switch::{DeadManRequest, drive_dead_man_switch};
use regent_consensus::ProposeError;
use regent_core::message::{Answer, Notice, PeerReply, PeerRequest};
use regent_core::state::{Applied, Command};
use regent_core::{MemberId, coordinator, member};
use regent_node::clock;
use tokio::time::sleep;
use tracing::Instrument;

use super::{Event, OrderCaller, Runtime};
use crate::server::mount_guard::MountGuard;
use crate::server::ops::Executor;
use crate::server::{ops, primary_probe};

const PROPOSE_TIMEOUT: Duration = Duration::from_secs(2);
const RPC_TIMEOUT: Duration = Duration::from_secs(1);
/// A server's time to shut down after `regentctl stop`, when no service manager's timeout applies.
const CLUSTER_STOP_TIMEOUT: Duration = Duration::from_secs(300);
/// Attempts to notify the Raft leader that a server has ended.
const NOTICE_ATTEMPTS: u32 = 10;

impl Runtime {
    pub(crate) fn execute(&mut self, output: member::Output) {
        match output {
            member::Output::Persist { seq, record } => {
                self.record_tx.send_replace((seq, record));
            }
            member::Output::Op { id, op } => self.run_op(id, op),
            member::Output::Supersede => std::mem::take(&mut self.op_superseded).cancel(),
            member::Output::SyncOp { id, op } => self.run_sync_op(id, op),
            member::Output::Arm { epoch, deadline } => self.arm(epoch, deadline),
            member::Output::Suspend { epoch } => self.send_to_dead_man_switch(DeadManRequest::Suspend(epoch)),
            member::Output::Disarm { epoch } => self.send_to_dead_man_switch(DeadManRequest::Disarm(epoch)),
            member::Output::Kill { reason } => self.kill(reason),
            member::Output::ProbePrimary(primary) => self.probe_primary(primary),
            member::Output::Renew(renew) => self.send_renewal(renew),
            member::Output::Notice(notice) => self.send_notice(notice),
            member::Output::Answer { token, answer } => self.reply_to_order(token, answer),
            member::Output::Propose { id, proposal } => self.propose(id, *proposal),
            member::Output::Announce(announce) => {
                self.routing.on_announce(clock::now(), &announce);
                let peers: Vec<MemberId> = self.member.state().members.keys().copied().collect();
                for peer in peers.into_iter().filter(|peer| *peer != self.shared.me) {
                    let shared = Arc::clone(&self.shared);
                    let request = PeerRequest::Announce(announce.clone());
                    spawn(async move {
                        // One attempt is enough, because routers also learn the primary from the replicated state, a little later.
                        let _best_effort = shared.consensus().call(peer, request, RPC_TIMEOUT).await;
                    });
                }
            }
            member::Output::Done => self.done = true,
        }
    }

    fn executor(&self) -> Option<Executor> {
        let engine = Arc::clone(self.engine.as_ref()?);
        let (shared, state) = (Arc::clone(&self.shared), self.state_tx.subscribe());
        let is_rolling = self.member.is_restart_requested() && !self.member.expects_shutdown()
            || self.shared.operations.restarts_agent.load(std::sync::atomic::Ordering::Relaxed);
        let is_planned = is_rolling || self.member.state().stopped && !self.member.expects_shutdown();
        let min = if is_planned { CLUSTER_STOP_TIMEOUT } else { Duration::ZERO };
        let ending_epoch = self.member.writable_epoch().filter(|_| self.member.is_ending_writes());
        let leaving_epoch = self.member.writable_epoch().filter(|_| self.member.expects_shutdown());
        let stop_timeout = self.config.stop_timeout().max(min);
        Some(Executor {
            shared,
            engine,
            state,
            stop_timeout,
            ending_epoch,
            leaving_epoch,
            accepts_loss: self.member.accepts_loss(),
            data_predate_restore: self.member.data_predate_restore(),
        })
    }

    fn run_op(&mut self, id: u64, op: member::Op) {
        let Some(executor) = self.executor() else { return };
        let name = crate::server::ops::label(&op, |member| self.shared.name_of(member));
        tracing::debug!(?op, "Operation begins");
        self.shared.operation_counter.fetch_add(1, Ordering::Relaxed);
        if matches!(op, member::Op::Reclone { .. }) {
            self.reclone_progress = Some(0.0);
        }
        if matches!(op, member::Op::Promote { .. }) {
            self.shared.clear_rejoin_method();
        }
        let shared = Arc::clone(&self.shared);
        let (exited, superseded) = (self.server_exited.clone(), self.op_superseded.clone());
        let started = clock::now();
        let metrics = Arc::clone(&self.metrics);
        let metric_op = op.clone();
        let mount_guard = (op == member::Op::Start).then(|| MountGuard::new(&self.config, &shared));
        spawn(async move {
            let outcome = executor.run(op, &name, exited, superseded).await;
            let elapsed = clock::now().at_least_since(started);
            let ok = !matches!(outcome, member::OpOutcome::Failed { .. });
            let refused = matches!(outcome, member::OpOutcome::Failed { refused: true, .. });
            match metric_op {
                member::Op::Follow { primary_holds: Some(_), .. } => metrics.record_rejoin("follow", ok, elapsed),
                member::Op::Reclone { rewind, .. } => {
                    metrics.record_rejoin(if rewind { "rewind" } else { "reclone" }, ok, elapsed)
                }
                member::Op::SoftFence => metrics.record_fence("soft", ok),
                // A refused demotion changed nothing, so it does not count as a failed fence.
                member::Op::Demote if !refused => metrics.record_fence("stop", ok),
                _ => {}
            }
            tracing::info!(op = name, ms = elapsed.as_secs_f64() * 1000.0, ok, "Operation done");
            if let Some(guard) = mount_guard.filter(|_| !ok)
                && guard.is_data_dir_deleted().await
            {
                shared.send(Event::DataDirEmpty).await;
            }
            shared.operation_counter.fetch_add(1, Ordering::Relaxed);
            shared.send(Event::Member(Box::new(member::Input::OpDone { id, outcome }))).await;
            shared.wake_probes.notify_waiters();
        });
    }

    fn run_sync_op(&mut self, id: u64, op: member::SyncOp) {
        let Some(executor) = self.executor() else { return };
        let shared = Arc::clone(&self.shared);
        let exited = self.server_exited.clone();
        spawn(async move {
            let outcome = tokio::select! {
                outcome = executor.run_sync_set_op(op) => outcome,
                () = exited.cancelled() => Err("the server has exited".to_owned()),
            };
            shared.send(Event::Member(Box::new(member::Input::SyncOpDone { id, outcome }))).await;
        });
    }

    fn kill(&mut self, reason: String) {
        tracing::warn!(reason = self.shared.with_names(&reason), "Killing the server");
        let shared = Arc::clone(&self.shared);
        let metrics = Arc::clone(&self.metrics);
        spawn(async move {
            let killed = ops::kill(&shared).await;
            metrics.record_fence("kill", killed.is_some());
            if killed == Some(false) {
                let reason = format!("had already stopped before the kill: {reason}");
                shared.send(Event::Member(Box::new(member::Input::NotRunning { reason }))).await;
            }
        });
    }

    fn probe_primary(&self, primary: MemberId) {
        let shared = Arc::clone(&self.shared);
        let address = self.member.state().members.get(&primary).map(|info| info.database_address.clone()).unwrap_or_default();
        spawn(async move {
            let responder = primary_probe::probe(&shared, primary, &address).await;
            shared.send(Event::Member(Box::new(member::Input::PrimaryProbed { primary, responder }))).await;
        });
    }

    fn send_notice(&mut self, notice: Notice) {
        if self.coordinator.is_some() {
            self.coordinator_step(coordinator::Input::Notice(notice));
            return;
        }
        let shared = Arc::clone(&self.shared);
        let leadership = self.leadership.clone();
        spawn(async move {
            for _ in 0..NOTICE_ATTEMPTS {
                let leader = leadership.borrow().leader;
                match leader {
                    Some(leader) if leader == shared.me => {
                        let (reply, _ignored) = tokio::sync::oneshot::channel();
                        shared.send(Event::Notice(notice, reply)).await;
                        return;
                    }
                    Some(leader) => {
                        let reply = shared.consensus().call(leader, PeerRequest::Notice(notice.clone()), RPC_TIMEOUT).await;
                        if matches!(reply, Ok(PeerReply::Done)) {
                            return;
                        }
                    }
                    None => {}
                }
                sleep(Duration::from_millis(50)).await;
            }
        });
    }

    fn reply_to_order(&mut self, token: u64, mut answer: Answer) {
        if let Answer::Frozen(frozen) = &mut answer
            && let Some(error) = self.shared.conditions.disk_error()
        {
            // Report this member as ineligible for promotion, because with a disk fault it could not accept writes.
            frozen.unfit.get_or_insert_with(|| error.to_string().into());
        }
        match self.pending_orders.remove(&token) {
            Some(OrderCaller::Peer(reply)) => {
                let _sent = reply.send(answer);
            }
            Some(OrderCaller::Local(ballot)) => {
                if let Some((term, _)) = &self.coordinator {
                    let input = coordinator::Input::Answered { from: self.shared.me, ballot, answer: Some(answer) };
                    self.local_events.push_back(Event::Coordinator { term: *term, input: Box::new(input) });
                }
            }
            None => {}
        }
    }

    fn propose(&mut self, id: u64, proposal: Command) {
        let shared = Arc::clone(&self.shared);
        spawn(async move {
            let text = shared.with_names(&proposal.to_string());
            let applied = log_outcome(&text, shared.consensus().propose(proposal, shared.deadline(PROPOSE_TIMEOUT)).await);
            shared.send(Event::Member(Box::new(member::Input::Proposed { id, applied }))).await;
        });
    }
}

/// Spawns `task` in the current span, so that its log lines are attributed to the failover.
fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    crate::task::spawn(task.in_current_span());
}

/// Logs and returns a proposal's outcome. `None` means that it is unknown.
fn log_outcome(text: &str, result: Result<Applied, ProposeError>) -> Option<Applied> {
    match result {
        Ok(applied) => {
            tracing::info!(command = text, outcome = %applied, "Proposal");
            Some(applied)
        }
        Err(error) => {
            tracing::info!(command = text, %error, "Raft proposal returned no outcome");
            None
        }
    }
}
