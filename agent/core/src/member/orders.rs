//! Accepts or refuses the coordinator's orders, and persists what the member has agreed to.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{DEMOTED, DEMOTING, Goal, Member, Op, Output, RunningOp, Server, ServerMode};
use crate::ids::{Ballot, Epoch, MemberId};
use crate::message::{Announce, Answer, Order};
use crate::position::Position;
use crate::state::ClusterState;
use crate::time::Clocks;

/// How many repeats of one freeze order (stop replicating for a failover) may await an answer.
const MAX_PENDING_FREEZES: usize = 16;
/// Why a freeze or promotion is refused while it is unknown whether the directory holds the old or the restored data.
const SWAP_IN_PROGRESS: &str = "its data directory is being swapped";
/// Why a member with unusable data is not promoted.
pub(super) const NEEDS_RECLONE: &str = "must be recloned";

impl Member {
    pub(super) fn on_state(&mut self, state: Arc<ClusterState>) {
        if state.epoch < self.state.epoch {
            return;
        }
        if state.epoch > self.state.epoch {
            self.primary_position = None;
            self.last_request_of_former_epoch = self.state.primary.as_ref().map(|_| self.lease.last_request());
        }
        self.state = state;
        self.clear_recovered_loss();
        if let Some(live) = self.writable_epoch()
            && self.state.epoch > live
        {
            self.kill(&format!("a successor was selected as primary in {}", self.state.epoch));
        }
    }

    pub(super) fn on_order(&mut self, now: Clocks, token: u64, order: Order) {
        let refusal = self.order_refusal(&order);
        self.freeze_ordered_at = matches!(order, Order::Freeze { .. }).then_some(now);
        if let Some(reason) = refusal {
            self.outputs.push_back(Output::Answer { token, answer: Answer::Refused { reason } });
            return;
        }
        self.accepts_loss = match order {
            Order::Freeze { forced, .. } => forced,
            Order::Promote { .. } => self.accepts_loss,
            _ => false,
        };
        match order {
            Order::Freeze { ballot, epoch, reach, .. } => self.on_freeze_order(token, ballot, epoch, reach),
            Order::Follow { ballot, epoch, primary, sync_version, in_sync_set, primary_holds, donor } => {
                self.donor = donor;
                self.on_follow_order(ballot, epoch, primary, sync_version);
                self.sync_set_from_order = Some((epoch, sync_version, in_sync_set));
                self.primary_min_position = primary_holds;
                self.outputs.push_back(Output::Answer { token, answer: Answer::Accepted });
            }
            Order::Promote { ballot, epoch, grant, required_acks, timeline, commit_ms, .. } => {
                self.timeline = timeline;
                self.on_promote_order(now, ballot, epoch, grant, required_acks, commit_ms);
                self.outputs.push_back(Output::Answer { token, answer: Answer::Accepted });
            }
            Order::Demote { ballot, epoch } => self.on_demote_order(token, ballot, epoch),
            Order::Initialise { ballot } => {
                if self.goal != Goal::Initialise {
                    self.goal_seq = self.persist(|record| record.ballot = ballot);
                    self.goal = Goal::Initialise;
                }
                self.outputs.push_back(Output::Answer { token, answer: Answer::Accepted });
            }
        }
    }

    /// Whether the operator has accepted the loss of acknowledged writes in the failover that this member takes part in. It may
    /// then give up transactions that it has received and cannot apply.
    #[must_use]
    pub fn accepts_loss(&self) -> bool {
        self.accepts_loss
    }

    fn order_refusal(&mut self, order: &Order) -> Option<String> {
        if self.config.witness {
            return Some("a witness has no database".to_owned());
        }
        if order.ballot() < self.record.ballot {
            return Some(format!("ballot {} is older than {}", order.ballot(), self.record.ballot));
        }
        let epoch = order.epoch();
        match order {
            Order::Initialise { .. } => {
                let is_new = self.newest_epoch() == Epoch(0) && !self.record.has_data && self.empty_dir;
                (!is_new).then(|| "the data directory is not empty, or the cluster has had a primary".to_owned())
            }
            _ if epoch < self.newest_epoch() => Some(format!("{epoch} is older than {}", self.newest_epoch())),
            Order::Freeze { forced, .. } => self.freeze_refusal(epoch, *forced),
            Order::Follow { primary, .. } => {
                let is_primary = *primary == self.config.id || self.writable_epoch() == Some(epoch);
                is_primary.then(|| format!("is itself the primary of {epoch}"))
            }
            Order::Promote { .. } => self.promote_refusal(epoch),
            Order::Demote { ballot, .. } => match &self.server {
                Server::Up(ServerMode::Serving(live)) if *live == epoch => None,
                Server::Up(ServerMode::Demoting(live)) if *live == epoch => {
                    // A new Raft leader continues the switchover.
                    (*ballot == self.record.ballot).then(|| "is being demoted".to_owned())
                }
                _ if self.demoted_at.as_ref().is_some_and(|(demoted, _)| *demoted == epoch) => None,
                _ => Some(format!("is not the primary of {epoch}")),
            },
        }
    }

    fn freeze_refusal(&mut self, epoch: Epoch, forced: bool) -> Option<String> {
        if self.writable_epoch().is_some_and(|live| live <= epoch) {
            // The coordinator is replacing this primary. Whatever its reason, there must not be two writers.
            self.kill("a change of primary is in progress");
            return Some("was primary and is fencing itself".to_owned());
        }
        if self.record.exchange.is_some() {
            return Some(SWAP_IN_PROGRESS.to_owned());
        }
        if self.expects_shutdown() {
            return Some("is shutting down".to_owned());
        }
        // This member may have the only remaining copy of acknowledged writes, so cancel a reclone that can wait.
        if self.in_sync_set(epoch) {
            self.cancel_deferrable_reclone();
        }
        // A diverged member may report its position, because its extra writes were not acknowledged in this epoch. Data that an
        // operator has discarded may lack any write, so refuse unless the failover is forced.
        if self.reclone.reason.is_some() && !self.reclone.diverged && !forced {
            return Some(NEEDS_RECLONE.to_owned());
        }
        self.failover_pending = self.is_starting();
        match (&self.server, self.running_op.as_ref().map(|running| &running.op)) {
            (_, Some(Op::Reclone { .. })) => Some("is being recloned".to_owned()),
            (Server::Up(ServerMode::Doomed) | Server::Down { .. } | Server::Unknown, _) => {
                Some("its server is not running".to_owned())
            }
            _ if self.supervisor.is_none() => Some("its supervisor does not answer".to_owned()),
            _ => None,
        }
    }

    fn promote_refusal(&self, epoch: Epoch) -> Option<String> {
        if epoch <= self.record.vacated {
            return Some(format!("has stepped down in {epoch}"));
        }
        if self.record.forbids(epoch) {
            return Some(format!("has stopped replicating {epoch} for a failover"));
        }
        if self.record.exchange.is_some() {
            return Some(SWAP_IN_PROGRESS.to_owned());
        }
        if let Some(reason) = self.reboot_refusal(epoch) {
            return Some(reason);
        }
        let Some(nonce) = self.supervisor else { return Some("its supervisor does not answer".to_owned()) };
        if self.record.appointed.is_some_and(|(recorded, supervisor)| recorded == epoch && supervisor != nonce) {
            return Some(format!("the promotion in {epoch} names another supervisor"));
        }
        match (&self.server, &self.goal) {
            (Server::Up(ServerMode::Doomed) | Server::Down { .. } | Server::Unknown, _) => {
                Some("its server is not running".to_owned())
            }
            (Server::Up(ServerMode::Demoting(_)), _) => Some("is being demoted".to_owned()),
            _ => None,
        }
    }

    fn on_freeze_order(&mut self, token: u64, ballot: Ballot, epoch: Epoch, catch_up_to: Option<Position>) {
        if let Goal::Freeze { ballot: promised, epoch: up_to, tokens, .. } = &mut self.goal
            && *promised == ballot
            && *up_to == epoch
        {
            if tokens.len() < MAX_PENDING_FREEZES {
                tokens.push(token);
            }
            return;
        }
        self.abandon_goal("superseded by a newer command");
        self.goal_seq = self.persist(|record| {
            record.ballot = ballot;
            record.frozen = Some((ballot, epoch));
        });
        self.goal = Goal::Freeze { ballot, epoch, reach: catch_up_to, tokens: vec![token] };
    }

    fn on_follow_order(&mut self, ballot: Ballot, epoch: Epoch, primary: MemberId, sync_version: u64) {
        if self.writable_epoch().is_some() {
            self.kill(&format!("{epoch} belongs to {primary}"));
        }
        self.failover_pending = false;
        let goal = Goal::Follow { epoch, primary };
        if self.goal == goal && self.record.frozen.is_none() && self.record.newest == epoch {
            if ballot > self.record.ballot {
                self.persist(|record| record.ballot = ballot);
            }
            return;
        }
        self.abandon_goal("thawed");
        // A running server starts receiving immediately, so clear `wrote_last` in this same write: see `clear_wrote_last`.
        let runs = matches!(&self.server, Server::Up(mode) if *mode != ServerMode::Doomed) && !self.awaits_first_status();
        self.goal_seq = self.persist(|record| {
            record.wrote_last &= !runs;
            record.ballot = ballot;
            record.frozen = None;
            record.newest = epoch;
            record.sync_version = record.sync_version.max(sync_version);
        });
        self.sync_version_seq = self.goal_seq;
        self.follow_not_before = None;
        self.follow_failures = 0;
        self.goal = goal;
    }

    fn on_promote_order(
        &mut self,
        now: Clocks,
        ballot: Ballot,
        epoch: Epoch,
        grant: Option<(u64, u64)>,
        required_acks: u32,
        commit_ms: f64,
    ) {
        if matches!(&self.goal, Goal::Serve { epoch: serving, .. } if *serving == epoch) {
            return;
        }
        let Some(nonce) = self.supervisor else { return };
        self.abandon_goal("appointed");
        self.goal_seq = self.persist(|record| {
            record.ballot = ballot;
            record.frozen = None;
            record.newest = epoch;
            record.received = Some(epoch);
            record.appointed = Some((epoch, nonce));
            record.has_data = true;
        });
        self.goal = Goal::Serve { epoch, required_acks };
        // A forced failover may promote a member that awaited a reclone. Its history is now the cluster's, so cancel the reclone.
        self.reclone = super::Reclone::default();
        self.promoted_at = Some(now);
        self.phases_ms = BTreeMap::from([("promote".to_owned(), commit_ms)]);
        self.last_renew = None;
        if let Some((request, lease_ms)) = grant {
            self.accept_grant(now, request, epoch, lease_ms, false);
        }
    }

    fn on_demote_order(&mut self, token: u64, ballot: Ballot, epoch: Epoch) {
        if let Some((_, position)) = self.demoted_at.clone().filter(|(demoted, _)| *demoted == epoch) {
            return self.step_down(epoch, DEMOTED, Some(position), Some(token));
        }
        self.abandon_goal("demoted");
        self.goal_seq = self.persist(|record| (record.ballot, record.vacated_reason) = (ballot, DEMOTING.to_owned()));
        self.goal = Goal::Demote { epoch, token, prepared: false };
    }

    /// Refuses the unanswered orders that belong to the current goal. A running `Follow` operation would block the next
    /// operation, so it is told to stop waiting for other members, which may be dead.
    pub(super) fn abandon_goal(&mut self, reason: &str) {
        if matches!(self.running_op, Some(RunningOp { op: Op::Follow { .. }, .. })) {
            self.outputs.push_back(Output::Supersede);
        }
        let tokens = match &mut self.goal {
            Goal::Freeze { tokens, .. } => std::mem::take(tokens),
            Goal::Demote { token, .. } => vec![*token],
            _ => Vec::new(),
        };
        for token in tokens {
            self.outputs.push_back(Output::Answer { token, answer: Answer::Refused { reason: reason.to_owned() } });
        }
    }

    pub(super) fn announce_to_routers(&mut self, epoch: Epoch, writable: bool) {
        let generation = self.state.created.as_ref().map_or(0, |created| created.generation);
        self.outputs.push_back(Output::Announce(Announce {
            generation,
            epoch,
            primary: self.config.id,
            database_address: self.config.database_address.clone(),
            writable,
            awaits_replica: writable && self.awaits_replica == Some(epoch),
            demoting: self.is_demoting(),
        }));
    }
}
