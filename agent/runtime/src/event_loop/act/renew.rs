//! Lease renewals: sends this member's to the Raft leader and, on the leader, answers them.

use std::sync::Arc;
use std::time::Instant;

use regent_core::message::{PeerReply, PeerRequest, Renew, RenewReply};
use regent_core::{coordinator, member};
use regent_node::clock;

use super::spawn;
use crate::event_loop::{Event, RenewTo, Runtime};

/// Renewals that a new leader keeps until it coordinates: one of each member, and some.
const EARLY_MAX: usize = 32;

// === impl Runtime ===

impl Runtime {
    /// To the leader: this agent's own coordinator, or another's.
    pub(super) fn renew(&mut self, mut renew: Box<Renew>) {
        renew.report.rejoin = self.shared.rejoin();
        renew.report.election_max_ms = self.shared.consensus().timings().election_max_ms;
        renew.report.wall_ms = clock::wall_ms();
        self.complete(&mut renew.report);
        if self.coordinator.is_some() {
            self.take_renew(renew, RenewTo::Own(Instant::now()));
            return;
        }
        let Some(leader) = self.leadership.borrow().leader.filter(|leader| *leader != self.shared.me) else {
            if renew.lease_for.is_some() {
                self.metrics.renew_failed("no_leader");
            }
            return;
        };
        let shared = Arc::clone(&self.shared);
        let time = self.member.state().settings.rpc_timeout();
        let metrics = Arc::clone(&self.metrics);
        spawn(async move {
            let begun = Instant::now();
            let wants_lease = renew.lease_for.is_some();
            let reply = shared.consensus().call(leader, PeerRequest::Renew(renew), time).await;
            let Ok(PeerReply::Renew(reply)) = reply else {
                if wants_lease {
                    metrics.renew_failed("timeout");
                }
                tracing::debug!(?reply, "Renewal not answered");
                return;
            };
            if let RenewReply::Denied { reason, .. } = &reply {
                tracing::debug!(reason, "Renewal denied");
            }
            if let Some(age_ms) = quorum_age(&reply) {
                shared.send(Event::Quorum(age_ms)).await;
            }
            metrics.renewed(&reply, begun.elapsed());
            shared.send(Event::Member(Box::new(member::Input::Renewed(reply)))).await;
        });
    }

    pub(in crate::event_loop) fn take_renew(&mut self, mut renew: Box<Renew>, reply: RenewTo) {
        renew.report.clock_ahead_ms = ahead_ms(renew.report.wall_ms, clock::wall_ms());
        if self.coordinator.is_none() {
            // Elected a moment ago, it coordinates as soon as an entry of its term is applied. Otherwise: dropping the sender
            // answers "not leader".
            if self.leadership.borrow().leader == Some(self.shared.me) && self.early.len() < EARLY_MAX {
                self.early.push((renew, reply));
            }
            return;
        }
        let token = self.token();
        self.renewals.insert(token, reply);
        self.coordinator_step(coordinator::Input::Renew { token, renew });
    }

    pub(super) fn reply(&mut self, token: u64, mut reply: RenewReply) {
        if let RenewReply::Noted { quorum_age_ms, .. } = &mut reply {
            // The only member is a majority, and nobody confirms that.
            let alone = self.member.state().members.len() == 1;
            *quorum_age_ms = if alone { Some(0) } else { self.leadership.borrow().last_quorum_acked_ms() };
        }
        match self.renewals.remove(&token) {
            Some(RenewTo::Peer(sender)) => {
                let _gone = sender.send(reply);
            }
            Some(RenewTo::Own(begun)) => {
                if let Some(age_ms) = quorum_age(&reply) {
                    self.routing.quorum(clock::now(), age_ms);
                }
                self.metrics.renewed(&reply, begun.elapsed());
                self.local.push_back(Event::Member(Box::new(member::Input::Renewed(reply))));
            }
            None => {}
        }
    }
}

/// How far a clock that said `told` just now is ahead of ours, ms; 0 where nothing was told.
fn ahead_ms(told: u64, ours: u64) -> i64 {
    let ms = |time: u64| i64::try_from(time).unwrap_or(i64::MAX);
    if told == 0 { 0 } else { ms(told).saturating_sub(ms(ours)) }
}

/// How long ago, ms, a majority confirmed the leader that gave this answer.
fn quorum_age(reply: &RenewReply) -> Option<u64> {
    match reply {
        RenewReply::Granted { .. } => Some(0),
        RenewReply::Noted { quorum_age_ms, .. } => *quorum_age_ms,
        RenewReply::Denied { .. } => None,
    }
}
