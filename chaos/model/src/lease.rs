//! Model of the lease: which server may write, and until when (docs/development/failover-protocol.md).
//!
//! ```text
//!   holder:  sends ───────────────── sent + lease ► suspended        Request: Sent ► Confirmed ► Granted
//!   leader:     round ► replies ───────────────── replied + lease + margin ► next epoch
//! ```
//!
//! The model has two members, each with an agent, a supervisor and a server, and two possible Raft leaders. Time advances in
//! ticks. There is no data, so either member may be promoted once the old epoch has ended. An epoch ends when its leases expire
//! or its primary *vacates* it (permanently stops writing). [`crate::data`] covers quorum fencing, in which replicas stop
//! acknowledging.
//!
//! It covers grants, drifting clocks, suspension, cancelled failovers, elections and a shortened lease, and assumes that Raft
//! commits in a single order. With `--sole-voter`, the cluster grows from one voter. It checks `one_writer` and
//! `the_old_epoch_is_fenced`.

mod holder;
mod leader;
mod sole_voter;
mod state;
mod suspension;

pub use state::LeaseState;

use crate::explore::{Model, Step, member_letter};
use crate::options::Bounds;
use crate::safeguard::Safeguards;
use state::Server;

#[derive(Clone, Copy, Debug)]
pub struct LeaseModel {
    pub bounds: Bounds,
    pub safeguards: Safeguards,
}

/// The transitions out of one state.
pub(crate) type Steps = Vec<Step<LeaseState>>;

impl Model for LeaseModel {
    type State = LeaseState;

    fn initial(&self) -> LeaseState {
        if self.bounds.sole_voter { LeaseState::sole_voter() } else { LeaseState::initial() }
    }

    fn steps(&self, state: &LeaseState) -> Steps {
        let mut steps = Steps::with_capacity(16);
        self.tick_steps(state, &mut steps);
        self.leader_steps(state, &mut steps);
        self.grow_cluster(state, &mut steps);
        for member in 0..2 {
            self.holder_steps(state, member, &mut steps);
            self.end_suspension(state, member, &mut steps);
        }
        steps
    }

    fn violated_invariant(&self, state: &LeaseState) -> Option<&'static str> {
        if writable_epochs(state).count() > 1 {
            return Some("one_writer");
        }
        // The old epoch must be fenced when the new one is committed, even before the new primary is writable.
        writable_epochs(state).any(|epoch| epoch < state.raft.epoch).then_some("the_old_epoch_is_fenced")
    }

    fn symmetries(&self, state: &LeaseState) -> Vec<LeaseState> {
        vec![*state]
    }

    fn is_recovered(&self, state: &LeaseState) -> bool {
        writable_epochs(state).any(|epoch| epoch == state.raft.epoch) || state.raft.epoch >= self.bounds.epochs
    }

    fn describe(&self, state: &LeaseState) -> String {
        let raft = &state.raft;
        let mut line = format!("epoch {} of {}", raft.epoch, member_letter(raft.primary));
        for (index, member) in (0..).zip(&state.members) {
            let server = match member.server {
                Server::Down => "off".to_owned(),
                Server::ReadOnly => "closed".to_owned(),
                Server::Promoting(epoch) => format!("about to open in {epoch}"),
                Server::Writable(epoch) => format!("OPEN in {epoch}"),
                Server::Suspended(epoch) => format!("suspended in {epoch}"),
            };
            let (left, armed) = (member.lease_left, member.ticks_until_fence);
            line.push_str(&format!(
                "; {} {server}, lease {left}, armed {armed}, vacated {}",
                member_letter(index),
                member.vacated_epoch
            ));
        }
        let leader = &state.leader;
        let leader_id = usize::from(leader.current);
        line.push_str(&format!(
            "; leader {} waits {} and {}",
            member_letter(leader.current + 23),
            leader.inherited_ticks_left,
            leader.grant_ticks_left[leader_id]
        ));
        if leader.in_failover {
            line.push_str(", replaces");
        }
        line
    }
}

/// The epoch of each writable server.
fn writable_epochs(state: &LeaseState) -> impl Iterator<Item = u8> {
    state.members.iter().filter_map(|member| match member.server {
        Server::Writable(epoch) => Some(epoch),
        _ => None,
    })
}
