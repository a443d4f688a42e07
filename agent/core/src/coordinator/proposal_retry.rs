//! Retries blocking proposals until their outcome is known.
//!
//! A leader that briefly loses its majority rejects proposals, yet may remain leader. Then neither a commit nor the end of this
//! coordinator would reveal the outcome. Each command names its epoch or request, so at most one copy is applied, and a late
//! retry is equivalent to a slow first attempt.

use std::time::Duration;

use super::{Coordinator, Output};
use crate::state::Command;
use crate::time::Clocks;

/// Between a proposal without an outcome and its copy: at first, and at most.
const AGAIN: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// A proposal whose outcome is not known.
#[derive(Debug)]
pub(crate) struct PendingProposal {
    proposal: Command,
    /// When it is made again; `None` while it is under way.
    again: Option<Clocks>,
    pause: Duration,
}

// === impl Coordinator ===

impl Coordinator {
    /// As [`Coordinator::propose`]; all copies have the same id.
    pub(super) fn insist(&mut self, proposal: Command) -> u64 {
        let id = self.propose(proposal.clone());
        self.unsettled.insert(id, PendingProposal { proposal, again: None, pause: AGAIN.0 });
        id
    }

    /// A proposal has ended, with an outcome that is `known` or without one.
    pub(super) fn settle(&mut self, now: Clocks, id: u64, known: bool) {
        if known {
            self.unsettled.remove(&id);
        } else if let Some(unsettled) = self.unsettled.get_mut(&id) {
            unsettled.again = Some(now.plus(unsettled.pause));
            unsettled.pause = (unsettled.pause * 2).min(AGAIN.1);
        }
    }

    pub(super) fn propose_again(&mut self, now: Clocks) {
        for (id, unsettled) in &mut self.unsettled {
            if unsettled.again.take_if(|at| now.raw >= at.raw).is_some() {
                self.out.push_back(Output::Propose { id: *id, proposal: Box::new(unsettled.proposal.clone()) });
            }
        }
    }
}
