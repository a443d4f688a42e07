//! Adds members to a cluster with one voter. A sole voter is not fenced when its lease expires. That exemption must end before
//! other members vote.

use super::state::LeaseState;
use super::{LeaseModel, Steps};
use crate::explore::{Label, Step};
use crate::safeguard::Safeguard;

impl LeaseModel {
    pub(super) fn grow_cluster(&self, state: &LeaseState, steps: &mut Steps) {
        let mut next = *state;
        let must_wait = state.members[0].fencing_exempt && self.safeguards.has(Safeguard::FenceBeforeSecondVoter);
        let template = if state.raft.sole_member {
            next.raft.sole_member = false;
            "other members join as learners"
        } else if !state.raft.others_vote && !must_wait {
            next.raft.others_vote = true;
            "the learners become voters"
        } else {
            return;
        };
        steps.push(Step { label: Label::new(template, 0, 0), fault: false, next });
    }
}
