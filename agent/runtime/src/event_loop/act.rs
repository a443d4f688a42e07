//! Executes the outputs of the state machines.

mod coordinate;
mod renew;
mod switch;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use regent_consensus::ProposeError;
use regent_core::message::{Answer, Notice, PeerReply, PeerRequest};
use regent_core::state::{Applied, Command};
use regent_core::{MemberId, coordinator, member};
use regent_node::clock;
pub(crate) use switch::{SwitchRequest, drive_switch};
use tokio::time::sleep;
use tracing::Instrument;

use super::{AnswerTo, Event, Runtime};
use crate::server::ops::Operator;
use crate::server::{ops, primary_probe};

/// A proposal waits this long for its outcome.
const PROPOSE: Duration = Duration::from_secs(2);
/// The supervisor answers small requests within this.
const ASK: Duration = Duration::from_secs(1);
/// A server's time to shut down after `regentctl stop`, where no service manager is counting.
const CLUSTER_STOP: Duration = Duration::from_secs(300);
/// Attempts to tell the leader of the end of a server.
const NOTICE_ATTEMPTS: u32 = 10;

// === impl Runtime ===

impl Runtime {
    pub(crate) fn act(&mut self, output: member::Output) {
        match output {
            member::Output::Persist { seq, record } => {
                self.records.send_replace((seq, record));
            }
            member::Output::Op { id, op } => self.run_op(id, op),
            member::Output::Supersede => std::mem::take(&mut self.superseded).cancel(),
            member::Output::SyncOp { id, op } => self.run_sync_op(id, op),
            member::Output::Arm { epoch, deadline } => self.arm(epoch, deadline),
            member::Output::Suspend { epoch } => self.switch(SwitchRequest::Suspend(epoch)),
            member::Output::Disarm { epoch } => self.switch(SwitchRequest::Disarm(epoch)),
            member::Output::Kill { reason } => self.kill(reason),
            member::Output::ProbePrimary(primary) => self.probe_primary(primary),
            member::Output::Renew(renew) => self.renew(renew),
            member::Output::Notice(notice) => self.tell(notice),
            member::Output::Answer { token, answer } => self.answer(token, answer),
            member::Output::Propose { id, proposal } => self.propose(id, *proposal),
            member::Output::Announce(announce) => {
                self.routing.announced(clock::now(), &announce);
                let peers: Vec<MemberId> = self.member.state().members.keys().copied().collect();
                for peer in peers.into_iter().filter(|peer| *peer != self.shared.me) {
                    let shared = Arc::clone(&self.shared);
                    let request = PeerRequest::Announce(announce.clone());
                    spawn(async move {
                        // Routers also learn it from the state, later: one attempt is enough.
                        let _lost = shared.consensus().call(peer, request, ASK).await;
                    });
                }
            }
            member::Output::Done => self.done = true,
        }
    }

    fn operator(&self) -> Option<Operator> {
        let engine = Arc::clone(self.engine.as_ref()?);
        let (shared, state) = (Arc::clone(&self.shared), self.plain_state.subscribe());
        let least = if self.member.state().stopped && !self.member.expects_leave() { CLUSTER_STOP } else { Duration::ZERO };
        let ends = self.member.live_epoch().filter(|_| self.member.is_ending_writes());
        Some(Operator { shared, engine, state, stop_patience: self.config.stop_patience().max(least), ends })
    }

    fn run_op(&mut self, id: u64, op: member::Op) {
        let Some(operator) = self.operator() else { return };
        let name = format!("{op:?}");
        tracing::debug!(op = name, "Operation begins");
        self.shared.generation.fetch_add(1, Ordering::Relaxed);
        if matches!(op, member::Op::Reclone { .. }) {
            self.reclone_progress = Some(0.0);
        }
        if matches!(op, member::Op::Promote { .. }) {
            self.shared.forget_rejoin();
        }
        let shared = Arc::clone(&self.shared);
        let (exited, superseded) = (self.exited.clone(), self.superseded.clone());
        let begun = clock::now();
        let metrics = Arc::clone(&self.metrics);
        let counted = op.clone();
        spawn(async move {
            let outcome = operator.run(op, exited, superseded).await;
            let took = clock::now().at_least_since(begun);
            let ok = !matches!(outcome, member::OpOutcome::Failed { .. });
            let refused = matches!(outcome, member::OpOutcome::Failed { refused: true, .. });
            match counted {
                member::Op::Follow { primary_holds: Some(_), .. } => metrics.rejoined("follow", ok, took),
                member::Op::Reclone { rewind, .. } => metrics.rejoined(if rewind { "rewind" } else { "reclone" }, ok, took),
                member::Op::SoftFence => metrics.fenced("soft", ok),
                // One that was refused has changed nothing, and nobody relied on it.
                member::Op::Demote if !refused => metrics.fenced("stop", ok),
                _ => {}
            }
            tracing::info!(op = name, ms = took.as_secs_f64() * 1000.0, ok, "Operation done");
            shared.generation.fetch_add(1, Ordering::Relaxed);
            shared.send(Event::Member(Box::new(member::Input::OpDone { id, outcome }))).await;
            shared.probe_now.notify_waiters();
        });
    }

    fn run_sync_op(&mut self, id: u64, op: member::SyncOp) {
        let Some(operator) = self.operator() else { return };
        let shared = Arc::clone(&self.shared);
        let exited = self.exited.clone();
        spawn(async move {
            let outcome = tokio::select! {
                outcome = operator.run_sync(op) => outcome,
                () = exited.cancelled() => Err("the server has exited".to_owned()),
            };
            shared.send(Event::Member(Box::new(member::Input::SyncOpDone { id, outcome }))).await;
        });
    }

    fn kill(&mut self, reason: String) {
        tracing::warn!(reason, "Killing the server");
        let shared = Arc::clone(&self.shared);
        let metrics = Arc::clone(&self.metrics);
        spawn(async move {
            let killed = ops::kill(&shared).await;
            metrics.fenced("kill", killed.is_some());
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

    fn tell(&mut self, notice: Notice) {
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
                        let reply = shared.consensus().call(leader, PeerRequest::Notice(notice.clone()), ASK).await;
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

    fn answer(&mut self, token: u64, mut answer: Answer) {
        if let Answer::Frozen(frozen) = &mut answer
            && let Some(error) = self.shared.conditions.disk()
        {
            // It could not take a single write.
            frozen.unfit.get_or_insert_with(|| error.to_string().into());
        }
        match self.answers.remove(&token) {
            Some(AnswerTo::Peer(reply)) => {
                let _gone = reply.send(answer);
            }
            Some(AnswerTo::Own(ballot)) => {
                if let Some((term, _)) = &self.coordinator {
                    let input = coordinator::Input::Answered { from: self.shared.me, ballot, answer: Some(answer) };
                    self.local.push_back(Event::Coordinator { term: *term, input: Box::new(input) });
                }
            }
            None => {}
        }
    }

    fn propose(&mut self, id: u64, proposal: Command) {
        let shared = Arc::clone(&self.shared);
        spawn(async move {
            let words = proposal.to_string();
            let applied = settle(&words, shared.consensus().propose(proposal, PROPOSE).await);
            shared.send(Event::Member(Box::new(member::Input::Proposed { id, applied }))).await;
        });
    }
}

/// What a task logs belongs to the failover that it works for.
fn spawn(task: impl Future<Output = ()> + Send + 'static) {
    tokio::spawn(task.in_current_span());
}

/// What is known of a proposal's outcome; `None` when nothing is.
fn settle(words: &str, result: Result<Applied, ProposeError>) -> Option<Applied> {
    match result {
        Ok(applied) => {
            tracing::info!(command = words, outcome = %applied, "Proposal");
            Some(applied)
        }
        Err(error) => {
            tracing::info!(command = words, %error, "Raft proposal returned no outcome");
            None
        }
    }
}
