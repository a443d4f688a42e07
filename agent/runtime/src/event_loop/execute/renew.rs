//! Sends this member's lease renewals to the Raft leader and, on the leader, answers all members' renewals.

use std::sync::Arc;
use std::time::Instant;

use regent_core::message::{PeerReply, PeerRequest, Renew, RenewReply};
use regent_core::{coordinator, member};
use regent_node::clock;

use super::spawn;
use crate::event_loop::{Event, RenewCaller, Runtime};

/// Renewals that a new leader queues until its coordinator starts: one per member, plus a margin.
const EARLY_RENEWALS_MAX: usize = 32;

impl Runtime {
    /// Sends a renewal to the Raft leader, which may be this agent.
    pub(super) fn send_renewal(&mut self, mut renew: Box<Renew>) {
        renew.report.rejoin = self.shared.rejoin_method();
        renew.report.election_max_ms = self.shared.consensus().timings().election_max_ms;
        renew.report.wall_ms = clock::wall_ms();
        self.complete_report(&mut renew.report);
        if self.coordinator.is_some() {
            self.on_renewal(renew, RenewCaller::Local(Instant::now()));
            return;
        }
        let Some(leader) = self.leadership.borrow().leader.filter(|leader| *leader != self.shared.me) else {
            if renew.lease_for.is_some() {
                self.metrics.record_renewal_failure("no_leader");
            }
            return;
        };
        let shared = Arc::clone(&self.shared);
        // A grant is of use for as long as the lease that it would give.
        let timeout = self.member.state().settings.lease();
        let metrics = Arc::clone(&self.metrics);
        spawn(async move {
            let started = Instant::now();
            let wants_lease = renew.lease_for.is_some();
            let reply = shared.consensus().call(leader, PeerRequest::Renew(renew), timeout).await;
            let Ok(PeerReply::Renew(reply)) = reply else {
                if wants_lease {
                    metrics.record_renewal_failure("timeout");
                }
                tracing::debug!(?reply, "The Raft leader did not answer the lease renewal");
                return;
            };
            if let RenewReply::Denied { reason, .. } = &reply {
                tracing::debug!(reason, "Renewal denied");
            }
            if let Some(age_ms) = quorum_age(&reply) {
                shared.send(Event::QuorumAge(age_ms)).await;
            }
            metrics.record_renewal(&reply, started.elapsed());
            shared.send(Event::Member(Box::new(member::Input::Renewed(reply)))).await;
        });
    }

    pub(in crate::event_loop) fn on_renewal(&mut self, mut renew: Box<Renew>, reply: RenewCaller) {
        renew.report.clock_ahead_ms = clock_ahead_ms(renew.report.wall_ms, clock::wall_ms());
        if self.coordinator.is_none() {
            // A new leader queues renewals until an entry of its term is applied and its coordinator starts. On a follower,
            // dropping the sender replies "not leader".
            if self.leadership.borrow().leader == Some(self.shared.me) && self.early_renewals.len() < EARLY_RENEWALS_MAX {
                self.early_renewals.push((renew, reply));
            }
            return;
        }
        let token = self.new_token();
        self.pending_renewals.insert(token, reply);
        self.coordinator_step(coordinator::Input::Renew { token, renew });
    }

    pub(super) fn reply_to_renewal(&mut self, token: u64, mut reply: RenewReply) {
        if let RenewReply::Noted { quorum_age_ms, .. } = &mut reply {
            // A single member is its own quorum, and gets no acknowledgements.
            let is_single = self.member.state().members.len() == 1;
            *quorum_age_ms = if is_single { Some(0) } else { self.leadership.borrow().last_quorum_acked_ms() };
        }
        match self.pending_renewals.remove(&token) {
            Some(RenewCaller::Peer(sender)) => {
                let _sent = sender.send(reply);
            }
            Some(RenewCaller::Local(started)) => {
                if let Some(age_ms) = quorum_age(&reply) {
                    self.routing.on_quorum(clock::now(), age_ms);
                }
                self.metrics.record_renewal(&reply, started.elapsed());
                self.local_events.push_back(Event::Member(Box::new(member::Input::Renewed(reply))));
            }
            None => {}
        }
    }
}

/// How far a peer's clock is ahead of the local one. 0 if the peer reported no time.
fn clock_ahead_ms(peer: u64, local: u64) -> i64 {
    let ms = |time: u64| i64::try_from(time).unwrap_or(i64::MAX);
    if peer == 0 { 0 } else { ms(peer).saturating_sub(ms(local)) }
}

/// Milliseconds since a quorum last confirmed the leader that sent `reply`.
fn quorum_age(reply: &RenewReply) -> Option<u64> {
    match reply {
        RenewReply::Granted { .. } => Some(0),
        RenewReply::Noted { quorum_age_ms, .. } => *quorum_age_ms,
        RenewReply::Denied { .. } => None,
    }
}
