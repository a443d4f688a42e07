//! Starts the sync lane's server operations and proposals, and handles their results.

use std::collections::{BTreeMap, BTreeSet};

use super::{Member, Output, PROVE_AGAIN, Pending, RETRY, Server, Step, SyncOp, What};
use crate::ids::MemberId;
use crate::position::Position;
use crate::settings::Durability;
use crate::state::{Command, SyncChange, SyncMode};
use crate::time::Clocks;

// === impl Member ===

impl Member {
    pub(super) fn sync_op(&mut self, op: SyncOp) {
        self.op_next += 1;
        if let SyncOp::SetRule { required_acks } = &op {
            invariant!(self.sync.proposal.is_none(), "the rule changes while a proposal is unanswered");
            self.sync.rule = Some(*required_acks);
            self.sync.named = self.others();
        }
        self.sync.running = Some((self.op_next, op.clone()));
        self.out.push_back(Output::SyncOp { id: self.op_next, op });
    }

    pub(in crate::member) fn sync_op_done(&mut self, now: Clocks, id: u64, outcome: Result<Option<Position>, String>) {
        let Some((_, op)) = self.sync.running.take_if(|(running, _)| *running == id) else { return };
        let step = std::mem::take(&mut self.sync.step);
        match (op, outcome) {
            (SyncOp::Confirm, Ok(Some(floor))) => {
                if let Step::Prove { members, acks } = step {
                    self.sync.step = Step::Commit { members, acks, floor };
                }
            }
            (SyncOp::SetRule { required_acks }, Ok(_)) => {
                // A tightened rule is proved next; a released one is the end of the sequence.
                self.sync.step = if required_acks > 0 { step } else { Step::Idle };
            }
            (SyncOp::Include(member), Ok(_)) => {
                self.sync.excluded.remove(&member);
                self.sync.unknown.remove(&member);
                self.sync.refused.remove(&member);
            }
            (SyncOp::Exclude(_), Ok(_)) => {}
            (SyncOp::Exclude(member), Err(_)) => {
                self.sync.excluded.remove(&member);
                // One that was removed from the cluster is met again, and locked out again.
                let again = if self.state.members.contains_key(&member) { &mut self.sync.unknown } else { &mut self.sync.met };
                again.insert(member);
                self.sync.accounts_not_before = Some(now.plus(RETRY));
            }
            (SyncOp::SetRule { required_acks: 0 }, Err(_)) => {
                self.sync.not_before = Some(now.plus(RETRY));
                // The commit that allows the release is ours and the newest: try again.
                self.sync.step = Step::Release;
            }
            (SyncOp::Confirm | SyncOp::SetRule { .. }, _) => self.give_up_tightening(now),
            (SyncOp::Include(member), Err(why)) => {
                self.sync.refused.insert(member, why);
                self.sync.accounts_not_before = Some(now.plus(RETRY));
            }
        }
    }

    /// The tighter rule could not be proved: while the state is not `Sync`, a release needs a `Degraded` of our own again.
    pub(super) fn give_up_tightening(&mut self, now: Clocks) {
        self.sync.not_before = Some(now.plus(PROVE_AGAIN));
        if self.state.sync.mode == SyncMode::Degraded && self.state.settings.durability == Durability::Sync {
            let (members, acks) = (self.state.sync.members.clone(), self.state.sync.required_acks);
            self.sync.to_cut.clone_from(&members);
            self.propose_sync(now, SyncMode::Degraded, members, acks, None, true);
        }
    }

    pub(super) fn propose_sync(
        &mut self,
        now: Clocks,
        mode: SyncMode,
        members: BTreeSet<MemberId>,
        required_acks: u32,
        floor: Option<Position>,
        release: bool,
    ) {
        let Server::Up(What::Serving(epoch)) = self.server else { return };
        let recalled = if floor.is_some() { self.sync.losses.clone() } else { BTreeMap::new() };
        let (member, version) = (self.config.id, self.state.sync.version);
        let change = SyncChange { member, epoch, version, mode, members, required_acks, floor, recalled };
        self.op_next += 1;
        self.sync.proposal = Some(Pending { id: self.op_next, change, sent: None, release });
        self.propose_again(now);
    }

    pub(super) fn propose_again(&mut self, now: Clocks) {
        let Some(pending) = &mut self.sync.proposal else { return };
        if pending.sent.is_some() {
            return;
        }
        pending.sent = Some(now);
        let proposal = Box::new(Command::SetSync(pending.change.clone()));
        self.out.push_back(Output::Propose { id: pending.id, proposal });
    }
}
