//! A cluster grows from one voter, whose server is never fenced.

use super::state::Lease;
use super::{LeaseModel, Steps};
use crate::explore::{Step, What};
use crate::safeguard::Safeguard;

impl LeaseModel {
    pub(super) fn grow(&self, state: &Lease, steps: &mut Steps) {
        let mut next = *state;
        let must_wait = state.members[0].exempt && self.safeguards.has(Safeguard::FenceBeforeSecondVoter);
        let sentence = if state.agreed.alone {
            next.agreed.alone = false;
            "other members join as learners"
        } else if !state.agreed.others_vote && !must_wait {
            next.agreed.others_vote = true;
            "the learners become voters"
        } else {
            return;
        };
        steps.push(Step { what: What::new(sentence, 0, 0), fault: false, next });
    }
}
