//! Accepts or refuses the coordinator's orders, and records the resulting promises.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Goal, Member, Op, Output, RunningOp, Server, What};
use crate::ids::{Ballot, Epoch, MemberId};
use crate::message::{Announce, Answer, Order};
use crate::position::Position;
use crate::state::ClusterState;
use crate::time::Clocks;

/// Orders that wait for one freeze.
const TOKENS_MAX: usize = 16;
/// Why a member neither answers nor is appointed: nobody can say whose data it has.
const EXCHANGES: &str = "its data directory is being swapped";
/// Why a member is not appointed whose data are of no use.
pub(super) const TO_BE_COPIED: &str = "must be recloned";

// === impl Member ===

impl Member {
    pub(super) fn take_state(&mut self, state: Arc<ClusterState>) {
        if state.epoch < self.state.epoch {
            return;
        }
        if state.epoch > self.state.epoch {
            self.primary_held = None;
        }
        self.state = state;
        self.recall();
        if let Some(live) = self.live_epoch()
            && self.state.epoch > live
        {
            self.doom(&format!("{} was selected as primary", self.state.epoch));
        }
    }

    pub(super) fn order(&mut self, now: Clocks, token: u64, order: Order) {
        let refusal = self.refusal(&order);
        if let Some(reason) = refusal {
            self.out.push_back(Output::Answer { token, answer: Answer::Refused { reason } });
            return;
        }
        match order {
            Order::Freeze { ballot, epoch, reach, .. } => self.order_freeze(token, ballot, epoch, reach),
            Order::Follow { ballot, epoch, primary, sync_version, in_sync_set, primary_holds, donor } => {
                self.donor = donor;
                self.order_follow(ballot, epoch, primary, sync_version);
                self.sync_hint = Some((epoch, sync_version, in_sync_set));
                self.primary_holds = primary_holds;
                self.out.push_back(Output::Answer { token, answer: Answer::Accepted });
            }
            Order::Promote { ballot, epoch, grant, required_acks, timeline, commit_ms, .. } => {
                self.timeline = timeline;
                self.order_promote(now, ballot, epoch, grant, required_acks, commit_ms);
                self.out.push_back(Output::Answer { token, answer: Answer::Accepted });
            }
            Order::Demote { ballot, epoch } => self.order_demote(token, ballot, epoch),
            Order::Initialise { ballot } => {
                if self.goal != Goal::Initialise {
                    self.goal_seq = self.persist(|record| record.ballot = ballot);
                    self.goal = Goal::Initialise;
                }
                self.out.push_back(Output::Answer { token, answer: Answer::Accepted });
            }
        }
    }

    /// Why an order is not obeyed.
    fn refusal(&mut self, order: &Order) -> Option<String> {
        if self.config.witness {
            return Some("a witness has no database".to_owned());
        }
        if order.ballot() < self.record.ballot {
            return Some(format!("ballot {} is older than {}", order.ballot(), self.record.ballot));
        }
        let epoch = order.epoch();
        match order {
            Order::Initialise { .. } => {
                let fits = self.newest_epoch() == Epoch(0) && !self.record.has_data && self.empty_dir;
                (!fits).then(|| "the data directory is not empty, or the cluster has had a primary".to_owned())
            }
            _ if epoch < self.newest_epoch() => Some(format!("{epoch} is older than {}", self.newest_epoch())),
            Order::Freeze { forced, .. } => self.freeze_refusal(epoch, *forced),
            Order::Follow { primary, .. } => {
                let own = *primary == self.config.id || self.live_epoch() == Some(epoch);
                own.then(|| format!("is itself the primary of {epoch}"))
            }
            Order::Promote { .. } => self.promote_refusal(epoch),
            Order::Demote { .. } => match &self.server {
                Server::Up(What::Serving(live)) if *live == epoch => None,
                Server::Up(What::Demoting(live)) if *live == epoch => Some("is being demoted".to_owned()),
                _ => Some(format!("is not the primary of {epoch}")),
            },
        }
    }

    fn freeze_refusal(&mut self, epoch: Epoch, forced: bool) -> Option<String> {
        if self.live_epoch().is_some_and(|live| live <= epoch) {
            // The coordinator replaces us: whatever it knows, two of us must not write.
            self.doom("a change of primary is in progress");
            return Some("was primary and is fencing itself".to_owned());
        }
        if self.record.exchange.is_some() {
            return Some(EXCHANGES.to_owned());
        }
        if self.expects_leave() {
            return Some("is shutting down".to_owned());
        }
        // It may be the only one left that holds what was acknowledged.
        if self.in_sync_set(epoch) {
            self.forget_what_may_wait();
        }
        // A history that had parted was not acknowledged in this epoch: whoever is waited for may answer. Data that a person gave up
        // may lack anything.
        if self.reclone.wanted.is_some() && !self.reclone.parted && !forced {
            return Some(TO_BE_COPIED.to_owned());
        }
        self.deserted = self.is_opening();
        match (&self.server, self.op.as_ref().map(|running| &running.op)) {
            (_, Some(Op::Reclone { .. })) => Some("is being recloned".to_owned()),
            (Server::Up(What::Doomed) | Server::Down { .. } | Server::Unknown, _) => Some("its server is not running".to_owned()),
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
            return Some(EXCHANGES.to_owned());
        }
        if let Some(why) = self.forgot_floor(epoch) {
            return Some(why);
        }
        let Some(nonce) = self.supervisor else { return Some("its supervisor does not answer".to_owned()) };
        if self.record.appointed.is_some_and(|(appointed, under)| appointed == epoch && under != nonce) {
            return Some(format!("the promotion in {epoch} names another supervisor"));
        }
        match (&self.server, &self.goal) {
            (Server::Up(What::Doomed) | Server::Down { .. } | Server::Unknown, _) => Some("its server is not running".to_owned()),
            (Server::Up(What::Demoting(_)), _) => Some("is being demoted".to_owned()),
            _ => None,
        }
    }

    fn order_freeze(&mut self, token: u64, ballot: Ballot, epoch: Epoch, reach: Option<Position>) {
        if let Goal::Freeze { ballot: promised, epoch: up_to, tokens, .. } = &mut self.goal
            && *promised == ballot
            && *up_to == epoch
        {
            if tokens.len() < TOKENS_MAX {
                tokens.push(token);
            }
            return;
        }
        self.give_up_goal("superseded by a newer command");
        self.goal_seq = self.persist(|record| {
            record.ballot = ballot;
            record.frozen = Some((ballot, epoch));
        });
        self.goal = Goal::Freeze { ballot, epoch, reach, tokens: vec![token] };
    }

    fn order_follow(&mut self, ballot: Ballot, epoch: Epoch, primary: MemberId, sync_version: u64) {
        if self.live_epoch().is_some() {
            self.doom(&format!("{epoch} belongs to {primary}"));
        }
        self.deserted = false;
        let wanted = Goal::Follow { epoch, primary };
        if self.goal == wanted && self.record.frozen.is_none() && self.record.newest == epoch {
            if ballot > self.record.ballot {
                self.persist(|record| record.ballot = ballot);
            }
            return;
        }
        self.give_up_goal("thawed");
        // A server that runs receives at once; see `yields_history`.
        let runs = matches!(&self.server, Server::Up(what) if *what != What::Doomed) && !self.is_unheard();
        self.goal_seq = self.persist(|record| {
            record.wrote_last &= !runs;
            record.ballot = ballot;
            record.frozen = None;
            record.newest = epoch;
            record.sync_version = record.sync_version.max(sync_version);
        });
        self.version_seq = self.goal_seq;
        self.follow_not_before = None;
        self.follow_failures = 0;
        self.goal = wanted;
    }

    fn order_promote(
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
        self.give_up_goal("appointed");
        self.goal_seq = self.persist(|record| {
            record.ballot = ballot;
            record.frozen = None;
            record.newest = epoch;
            record.received = Some(epoch);
            record.appointed = Some((epoch, nonce));
            record.has_data = true;
        });
        self.goal = Goal::Serve { epoch, required_acks };
        // By force, it may have been one that was to be copied: its history is the cluster's now.
        self.reclone = super::Reclone::default();
        self.appointed_at = Some(now);
        self.publish_marks = BTreeMap::from([("promote".to_owned(), commit_ms)]);
        self.last_renew = None;
        if let Some((request, lease_ms)) = grant {
            self.take_grant(now, request, epoch, lease_ms, false);
        }
    }

    fn order_demote(&mut self, token: u64, ballot: Ballot, epoch: Epoch) {
        self.give_up_goal("demoted");
        self.goal_seq = self.persist(|record| record.ballot = ballot);
        self.goal = Goal::Demote { epoch, token, prepared: false };
    }

    /// Answers the orders that wait for a goal which is given up. An operation of that goal ends by itself, but asks nobody any
    /// more who may be dead: the next goal's stands behind it.
    pub(super) fn give_up_goal(&mut self, why: &str) {
        if matches!(self.op, Some(RunningOp { op: Op::Follow { .. }, .. })) {
            self.out.push_back(Output::Supersede);
        }
        let tokens = match &mut self.goal {
            Goal::Freeze { tokens, .. } => std::mem::take(tokens),
            Goal::Demote { token, .. } => vec![*token],
            _ => Vec::new(),
        };
        for token in tokens {
            self.out.push_back(Output::Answer { token, answer: Answer::Refused { reason: why.to_owned() } });
        }
    }

    pub(super) fn announce(&mut self, epoch: Epoch, writable: bool) {
        let generation = self.state.created.as_ref().map_or(0, |created| created.generation);
        self.out.push_back(Output::Announce(Announce {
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
