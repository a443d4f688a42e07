//! The faults that can block commits in `strict` mode: a member that is lost for good, and replicas that need a reclone.

use super::state::{Condition, DataState};
use super::{DataModel, Steps, orders, replica};
use crate::explore::{Label, Step};
use crate::safeguard::Safeguard;

impl DataModel {
    pub(super) fn strict_steps(&self, state: &DataState, member: usize, steps: &mut Steps) {
        if state.members[member].condition == Condition::NeedsReclone {
            self.repair(state, member, steps);
        } else if state.crashes < self.bounds.crashes && state.members.iter().all(|other| other.condition != Condition::Lost) {
            lose(state, member, steps);
            damage(state, member, steps);
        }
    }

    fn repair(&self, state: &DataState, member: usize, steps: &mut Steps) {
        let current = &state.members[member];
        let may_discard = !current.sync_view.in_set || self.safeguards.has(Safeguard::ReclonesInsideSet);
        if replica::serving_primary(state, member).is_none() || current.record.frozen_epoch > 0 || !may_discard {
            return;
        }
        let mut next = *state;
        let updated = &mut next.members[member];
        (updated.history, updated.flushed_writes, updated.condition) = (0, 0, Condition::Healthy);
        if current.sync_view.in_set && self.safeguards.has(Safeguard::RecloneReportsLoss) {
            replica::report_loss(&mut next, member);
        }
        steps.push(Step { label: Label::new("{m} is recloned", member, 0), fault: false, next });
    }
}

/// The other members stay healthy.
fn lose(state: &DataState, member: usize, steps: &mut Steps) {
    if state.members.iter().all(|other| other.condition == Condition::Healthy) {
        let mut next = DataState { crashes: state.crashes + 1, ..*state };
        orders::fence(&mut next.members[member]);
        next.members[member].condition = Condition::Lost;
        steps.push(Step { label: Label::new("{m} is lost for good", member, 0), fault: true, next });
    }
}

fn damage(state: &DataState, member: usize, steps: &mut Steps) {
    if replica::serving_primary(state, member).is_some() && !state.coordinator.in_failover {
        let mut next = DataState { crashes: state.crashes + 1, ..*state };
        next.members[member].condition = Condition::NeedsReclone;
        steps.push(Step { label: Label::new("{m} needs a reclone", member, 0), fault: true, next });
    }
}
