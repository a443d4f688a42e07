//! Tracks received transactions that may exist only in the host's memory (`acknowledge: memory`).
//!
//! ```text
//!   before receiving without fsync  ──► record.unsynced = this boot
//!   the agent starts after a reboot ──► record.lost = a new loss ID; it is reported, and its failover answers do not count
//!   the primary learns of the loss  ──► it reads its position ──► SetSync{floor: that position, recalled: the loss ID}
//!   the replica reaches `floor`     ──► its answers count again
//! ```
//!
//! When the loss is reported, the primary has every write that the replica acknowledged. So `floor`, the position that every
//! later promotion candidate must have, includes the lost writes.

use super::{Member, Record, Server, ServerFacts, ServerMode};
use crate::ids::{EngineKind, Epoch};
use crate::message::AckedWrites;
use crate::settings::Acknowledge;

impl Record {
    /// Records a possible loss of writes if the host rebooted while received transactions may have been only in memory. Runs when
    /// the agent starts. The random ID of this agent run becomes the unique ID of a possible loss.
    pub(super) fn detect_reboot(&mut self, boot: u64, run_id: u64) {
        if self.unsynced.take_if(|recorded| *recorded != boot).is_some() {
            self.lost = Some(run_id);
        }
    }

    /// Whether acknowledged writes may have been lost.
    pub(super) fn acked_writes(&self) -> AckedWrites {
        self.lost.map_or(AckedWrites::Whole, AckedWrites::Lost)
    }
}

impl Member {
    /// Whether the server may acknowledge without fsync. The settings must allow it. `None` until the boot ID is durably recorded.
    pub(super) fn may_skip_fsync(&mut self) -> Option<bool> {
        let boot = self.config.boot;
        let enabled = self.state.settings.acknowledge == Acknowledge::Memory;
        if !enabled || boot == 0 || self.config.engine == EngineKind::Postgres {
            return Some(false);
        }
        if self.record.unsynced != Some(boot) {
            self.unsynced_seq = self.persist(|record| record.unsynced = Some(boot));
        }
        self.is_durable(self.unsynced_seq).then_some(true)
    }

    /// Clears `record.unsynced` once the receiver uses fsync again and the server has applied everything received earlier.
    pub(super) fn check_synced(&mut self, facts: &ServerFacts) {
        let syncs = matches!(self.server, Server::Up(ServerMode::Following { unsynced: false, .. })) && self.running_op.is_none();
        if syncs && facts.streams() && facts.lag_ms == 0 {
            self.mark_synced();
        }
    }

    /// Records that everything the server has received is on disk.
    pub(super) fn mark_synced(&mut self) {
        if self.record.unsynced.is_some() {
            self.unsynced_seq = self.persist(|record| record.unsynced = None);
        }
    }

    /// Clears the loss once the server reaches a minimum promotion position that was read after the loss was reported, and so
    /// includes all lost writes. Until then, the member could still be selected on the basis of its pre-reboot position.
    pub(super) fn clear_recovered_loss(&mut self) {
        let sync = &self.state.sync;
        let is_covered = self.record.lost.is_some() && sync.recalled.get(&self.config.id) == self.record.lost.as_ref();
        let caught_up = sync.floor.as_ref().zip(self.facts()).is_some_and(|(min, facts)| facts.position.contains(min));
        if is_covered && caught_up {
            self.persist(|record| record.lost = None);
        }
    }

    /// Refuses a promotion that may be based on the position from before the host rebooted.
    pub(super) fn reboot_refusal(&self, epoch: Epoch) -> Option<String> {
        self.record.lost?;
        let min = self.state.sync.floor.as_ref().filter(|_| self.state.epoch == epoch);
        let caught_up = min.zip(self.facts()).is_some_and(|(min, facts)| facts.position.contains(min));
        (!caught_up).then(|| "its host rebooted, so it may have lost writes since it was selected as primary".to_owned())
    }
}
