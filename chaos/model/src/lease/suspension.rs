//! A suspended server continues in its epoch, or is killed.

use super::holder::end;
use super::state::{Lease, Server};
use super::{LeaseModel, Steps};
use crate::explore::{Step, What};
use crate::safeguard::Safeguard;

impl LeaseModel {
    pub(super) fn end_suspension(&self, state: &Lease, member: usize, steps: &mut Steps) {
        let me = &state.members[member];
        let Server::Suspended(epoch) = me.server else { return };
        let leased = me.armed > 0 || !self.safeguards.has(Safeguard::ResumeNeedsLease);
        let same_epoch = me.armed_epoch == epoch || !self.safeguards.has(Safeguard::ResumeInSameEpoch);
        if leased && same_epoch {
            let mut next = *state;
            next.members[member].server = Server::Open(epoch);
            steps.push(Step { what: What::new("the server of {m} resumes in epoch {n}", member, epoch), fault: false, next });
        }
        let mut next = *state;
        end(&mut next.members[member]);
        steps.push(Step { what: What::new("the suspended server of {m} is killed", member, 0), fault: false, next });
    }

    /// The primary is heard again, so the leader grants leases again, even if all earlier ones have expired.
    pub(super) fn cancel_replacement(&self, state: &Lease, steps: &mut Steps) {
        let leader = &state.leader;
        let is_proposed = leader.undecided.is_some() && self.safeguards.has(Safeguard::NoResumeAfterProposal);
        if leader.replacing && !leader.told && !is_proposed {
            let mut next = *state;
            next.leader.replacing = false;
            steps.push(Step { what: What::new("the leader cancels the failover", 0, 0), fault: false, next });
        }
    }
}
