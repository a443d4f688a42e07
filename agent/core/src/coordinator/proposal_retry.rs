//! Retries the Raft proposals that the coordinator must wait for, until their outcome is known.
//!
//! A leader that briefly loses its majority rejects proposals, yet may remain leader. Without a retry, the coordinator would then
//! wait forever for a commit or for the loss of its leadership. Each command names its epoch or request, so at most one copy is
//! applied, and a late retry is equivalent to a slow first attempt.

use std::time::Duration;

use super::{Coordinator, Output};
use crate::state::Command;
use crate::time::Clocks;

/// The initial and the maximum pause before a retry.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(1));

/// A proposal whose outcome is not known.
#[derive(Debug)]
pub(crate) struct PendingProposal {
    proposal: Command,
    /// `None` while an attempt is in flight.
    retry_at: Option<Clocks>,
    pause: Duration,
}

impl Coordinator {
    /// Like [`Coordinator::propose`], but retries until the outcome is known. All attempts have the same ID.
    pub(super) fn propose_with_retry(&mut self, proposal: Command) -> u64 {
        let id = self.propose(proposal.clone());
        self.proposals.insert(id, PendingProposal { proposal, retry_at: None, pause: RETRY_PAUSE.0 });
        id
    }

    /// Schedules a retry unless the outcome is `known`.
    pub(super) fn finish_attempt(&mut self, now: Clocks, id: u64, known: bool) {
        if known {
            self.proposals.remove(&id);
        } else if let Some(pending) = self.proposals.get_mut(&id) {
            pending.retry_at = Some(now.plus(pending.pause));
            pending.pause = (pending.pause * 2).min(RETRY_PAUSE.1);
        }
    }

    pub(super) fn retry_proposals(&mut self, now: Clocks) {
        for (id, pending) in &mut self.proposals {
            if pending.retry_at.take_if(|at| now.raw >= at.raw).is_some() {
                self.outputs.push_back(Output::Propose { id: *id, proposal: Box::new(pending.proposal.clone()) });
            }
        }
    }
}
