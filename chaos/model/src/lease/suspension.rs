//! Ends the suspension of a server whose lease expired: the server resumes in the same epoch, or is killed.

use super::holder::kill_server;
use super::state::{LeaseState, Server};
use super::{LeaseModel, Steps};
use crate::explore::{Label, Step};
use crate::safeguard::Safeguard;

impl LeaseModel {
    pub(super) fn end_suspension(&self, state: &LeaseState, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        let Server::Suspended(epoch) = current.server else { return };
        let leased = current.ticks_until_fence > 0 || !self.safeguards.has(Safeguard::ResumeNeedsLease);
        let same_epoch = current.armed_epoch == epoch || !self.safeguards.has(Safeguard::ResumeInSameEpoch);
        if leased && same_epoch {
            let mut next = *state;
            next.members[member].server = Server::Writable(epoch);
            steps.push(Step { label: Label::new("the server of {m} resumes in epoch {n}", member, epoch), fault: false, next });
        }
        let mut next = *state;
        kill_server(&mut next.members[member]);
        steps.push(Step { label: Label::new("the suspended server of {m} is killed", member, 0), fault: false, next });
    }

    /// The primary is reachable again, so the leader resumes granting leases, even if all earlier ones have expired.
    pub(super) fn cancel_failover(&self, state: &LeaseState, steps: &mut Steps) {
        let leader = &state.leader;
        let is_proposed = leader.pending_promotion.is_some() && self.safeguards.has(Safeguard::NoResumeAfterProposal);
        if leader.in_failover && !leader.primary_vacated && !is_proposed {
            let mut next = *state;
            next.leader.in_failover = false;
            steps.push(Step { label: Label::new("the leader cancels the failover", 0, 0), fault: false, next });
        }
    }
}
