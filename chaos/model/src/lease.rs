//! Model of the lease: which server may write, and until when (docs/development/failover-protocol.md).
//!
//! ```text
//!   holder:  sends ───────────────── sent + lease ► suspended        Request: Sent ► Confirmed ► Granted
//!   leader:     round ► replies ───────────────── replied + lease + margin ► next epoch
//! ```
//!
//! The model has two members, each with an agent, a supervisor and a server, and two possible Raft leaders. Time advances in
//! ticks. There is no data, so either member may be promoted once the old epoch has ended. An epoch ends when its leases expire
//! or it is vacated. [`crate::data`] covers quorum fencing.

mod holder;
mod leader;
mod sole_voter;
mod state;
mod suspension;

pub use state::Lease;

use crate::explore::{Model, Step, letter};
use crate::options::Bounds;
use crate::safeguard::Safeguards;
use state::Server;

#[derive(Clone, Copy, Debug)]
pub struct LeaseModel {
    pub bounds: Bounds,
    pub safeguards: Safeguards,
}

/// The transitions out of one state.
pub(crate) type Steps = Vec<Step<Lease>>;

impl Model for LeaseModel {
    type State = Lease;

    fn initial(&self) -> Lease {
        if self.bounds.sole_voter { Lease::sole_voter() } else { Lease::initial() }
    }

    fn steps(&self, state: &Lease) -> Steps {
        let mut steps = Steps::with_capacity(16);
        self.tick_steps(state, &mut steps);
        self.leader_steps(state, &mut steps);
        self.grow(state, &mut steps);
        for member in 0..2 {
            self.holder_steps(state, member, &mut steps);
            self.end_suspension(state, member, &mut steps);
        }
        steps
    }

    fn violated(&self, state: &Lease) -> Option<&'static str> {
        if writers(state).count() > 1 {
            return Some("one_writer");
        }
        // The old epoch must be fenced when the new one is committed, even before the new primary is writable.
        writers(state).any(|epoch| epoch < state.raft.epoch).then_some("the_old_epoch_is_fenced")
    }

    fn symmetries(&self, state: &Lease) -> Vec<Lease> {
        vec![*state]
    }

    fn is_recovered(&self, state: &Lease) -> bool {
        writers(state).any(|epoch| epoch == state.raft.epoch) || state.raft.epoch >= self.bounds.epochs
    }

    fn describe(&self, state: &Lease) -> String {
        let raft = &state.raft;
        let mut line = format!("epoch {} of {}", raft.epoch, letter(raft.primary));
        for (index, member) in (0..).zip(&state.members) {
            let server = match member.server {
                Server::Down => "off".to_owned(),
                Server::ReadOnly => "closed".to_owned(),
                Server::Promoting(epoch) => format!("about to open in {epoch}"),
                Server::Writable(epoch) => format!("OPEN in {epoch}"),
                Server::Suspended(epoch) => format!("suspended in {epoch}"),
            };
            let (left, armed) = (member.lease_left, member.armed);
            line.push_str(&format!("; {} {server}, lease {left}, armed {armed}, vacated {}", letter(index), member.vacated));
        }
        let leader = &state.leader;
        let leader_id = usize::from(leader.current);
        line.push_str(&format!(
            "; leader {} waits {} and {}",
            letter(leader.current + 23),
            leader.inherited,
            leader.granted[leader_id]
        ));
        if leader.in_failover {
            line.push_str(", replaces");
        }
        line
    }
}

/// The epoch of each writable server.
fn writers(state: &Lease) -> impl Iterator<Item = u8> {
    state.members.iter().filter_map(|member| match member.server {
        Server::Writable(epoch) => Some(epoch),
        _ => None,
    })
}
