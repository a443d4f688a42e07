//! Runs the coordinator while this agent is the Raft leader.

use std::sync::Arc;

use regent_core::coordinator::{Coordinator, Input};
use regent_core::{MemberId, member};
use regent_node::clock;

use super::{RenewCaller, Runtime};

impl Runtime {
    /// Starts or stops the coordinator after a change of Raft leadership. It starts once this agent leads and has applied an
    /// entry of its term. It stops when that leadership ends, and each term gets a new coordinator.
    pub(crate) fn on_leadership(&mut self) {
        let leadership = *self.leadership.borrow_and_update();
        let current = self.coordinator.as_ref().map(|(term, _)| *term);
        match (leadership.is_leader, current) {
            (true, Some(term)) if term == leadership.term => {}
            (true, _) => {
                tracing::info!(term = leadership.term, "Coordinator started on this agent");
                let state = Arc::clone(&self.state.borrow().state);
                let mut coordinator = Coordinator::new(self.shared.me, leadership.term, state, clock::now());
                coordinator.inherit_silence(self.member.primary_silence(clock::now()));
                self.pending_renewals.clear();
                self.coordinator = Some((leadership.term, coordinator));
                // Tick now, because only a tick tells the coordinator the wall-clock time, and a promotion can begin before the
                // next regular tick.
                self.coordinator_step(Input::Tick { wall_ms: clock::wall_ms() });
            }
            (false, Some(term)) => {
                let leader = leadership.leader.map(|id| self.shared.name_of(id));
                tracing::info!(term, leader, "Coordinator stopped on this agent");
                self.coordinator = None;
                self.pending_renewals.clear();
            }
            (false, None) => {}
        }
        self.update_leader(leadership);
    }

    /// Handles a change of the Raft leader. A new leader has no status reports yet, so this member sends one immediately.
    fn update_leader(&mut self, leadership: regent_consensus::Leadership) {
        if leadership.leader != Some(self.shared.me) {
            self.early_renewals.clear();
        } else if leadership.is_leader {
            for (renew, reply) in std::mem::take(&mut self.early_renewals) {
                // Skip a caller that stopped waiting, because it has sent a newer renewal.
                if !matches!(&reply, RenewCaller::Peer(caller) if caller.is_closed()) {
                    self.on_renewal(renew, reply);
                }
            }
        }
        let is_ready = |leader: &MemberId| *leader != self.shared.me || leadership.is_leader;
        let leader = leadership.leader.filter(is_ready).map(|leader| (leader, leadership.term));
        if leader != self.leader {
            self.leader = leader;
            // This member may have been elected after its address changed. Propose the new address now, because no lease renewal
            // reaches this member until the address is committed.
            self.member_info_proposed_at = None;
            self.propose_member_info();
            self.member_step(member::Input::Leader);
        }
    }
}
