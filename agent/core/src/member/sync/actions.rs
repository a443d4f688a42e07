//! Starts the server operations and Raft proposals that change synchronous replication, and handles their results. The "rule" is
//! the number of acknowledgements that commits wait for. To "release" commits is to set it to 0.

use std::collections::{BTreeMap, BTreeSet};

use super::{CONFIRM_RETRY, Member, Output, PendingProposal, RETRY_PAUSE, Server, ServerMode, Step, SyncOp};
use crate::ids::MemberId;
use crate::position::Position;
use crate::settings::Durability;
use crate::state::{Command, SyncChange, SyncMode};
use crate::time::Clocks;

impl Member {
    pub(super) fn start_sync_op(&mut self, op: SyncOp) {
        self.last_op_id += 1;
        if let SyncOp::SetRule { required_acks } = &op {
            invariant!(
                self.sync.proposal.is_none(),
                "the synchronous replication settings change while a proposal is unanswered"
            );
            self.sync.server_required_acks = Some(*required_acks);
            self.sync.configured_replicas = self.other_databases();
        }
        self.sync.running_op = Some((self.last_op_id, op.clone()));
        self.outputs.push_back(Output::SyncOp { id: self.last_op_id, op });
    }

    pub(in crate::member) fn on_sync_op_done(&mut self, now: Clocks, id: u64, outcome: Result<Option<Position>, String>) {
        let Some((_, op)) = self.sync.running_op.take_if(|(running, _)| *running == id) else { return };
        let step = std::mem::take(&mut self.sync.step);
        match (op, outcome) {
            (SyncOp::Confirm, Ok(Some(min_position))) => {
                if let Step::Confirm { members, acks } = step {
                    self.sync.step = Step::Commit { members, acks, min_position };
                }
            }
            (SyncOp::SetRule { required_acks }, Ok(_)) => {
                // A stricter rule is confirmed next. A release ends the sequence.
                self.sync.step = if required_acks > 0 { step } else { Step::Idle };
            }
            (SyncOp::Include(member), Ok(_)) => {
                self.sync.excluded.remove(&member);
                self.sync.maybe_locked.remove(&member);
                self.sync.unlock_errors.remove(&member);
            }
            (SyncOp::Exclude(_), Ok(_)) => {}
            (SyncOp::Exclude(member), Err(_)) => {
                self.sync.excluded.remove(&member);
                // A member that was removed from the cluster goes back into `tracked_accounts`, so that locking its replication
                // account is retried.
                let retry_set = if self.state.members.contains_key(&member) {
                    &mut self.sync.maybe_locked
                } else {
                    &mut self.sync.tracked_accounts
                };
                retry_set.insert(member);
                self.sync.accounts_not_before = Some(now.plus(RETRY_PAUSE));
            }
            (SyncOp::SetRule { required_acks: 0 }, Err(_)) => {
                self.sync.release_not_before = Some(now.plus(RETRY_PAUSE));
                // The Raft entry with which this agent allowed the release is still the newest, so retry without a new proposal.
                self.sync.step = Step::Release;
            }
            (SyncOp::Confirm | SyncOp::SetRule { .. }, _) => self.abort_ack_increase(now),
            (SyncOp::Include(member), Err(error)) => {
                self.sync.unlock_errors.insert(member, error);
                self.sync.accounts_not_before = Some(now.plus(RETRY_PAUSE));
            }
        }
    }

    /// Handles a failure to set or confirm a higher acknowledgement count. Before it releases waiting client commits, this agent
    /// must commit `Degraded` mode to Raft again.
    pub(super) fn abort_ack_increase(&mut self, now: Clocks) {
        self.sync.confirm_not_before = Some(now.plus(CONFIRM_RETRY));
        if self.state.sync.mode == SyncMode::Degraded && self.state.settings.durability == Durability::Sync {
            let (members, acks) = (self.state.sync.members.clone(), self.state.sync.required_acks);
            self.sync.to_disconnect.clone_from(&members);
            self.propose_sync(now, SyncMode::Degraded, members, acks, None, true);
        }
    }

    pub(super) fn propose_sync(
        &mut self,
        now: Clocks,
        mode: SyncMode,
        members: BTreeSet<MemberId>,
        required_acks: u32,
        min_position: Option<Position>,
        release: bool,
    ) {
        let Server::Up(ServerMode::Serving(epoch)) = self.server else { return };
        let recalled = if min_position.is_some() { self.sync.reboot_losses.clone() } else { BTreeMap::new() };
        let (member, version) = (self.config.id, self.state.sync.version);
        let change = SyncChange { member, epoch, version, mode, members, required_acks, floor: min_position, recalled };
        self.last_op_id += 1;
        self.sync.proposal = Some(PendingProposal { id: self.last_op_id, change, sent: None, releases_commits: release });
        self.send_proposal(now);
    }

    pub(super) fn send_proposal(&mut self, now: Clocks) {
        let Some(pending) = &mut self.sync.proposal else { return };
        if pending.sent.is_some() {
            return;
        }
        pending.sent = Some(now);
        let proposal = Box::new(Command::SetSync(pending.change.clone()));
        self.outputs.push_back(Output::Propose { id: pending.id, proposal });
    }
}
