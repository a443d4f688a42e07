//! Tracks received transactions that may exist only in the host's memory (`acknowledge: memory`).
//!
//! ```text
//!   before it receives so      record.unsynced = this boot
//!   the agent starts, another boot ──► record.lost, a new number: reports and answers say so, and it counts as silent
//!   the primary hears of it, then reads a floor ──► SetSync{floor, recalled: that number}
//!   it holds that floor ──► it counts again
//! ```
//!
//! Everything that it acknowledged was in the primary's history before the loss was reported. So it is covered by that floor, the
//! minimum promotion position of every later candidate.

use super::{Member, Record, Server, ServerFacts, What};
use crate::ids::{EngineKind, Epoch};
use crate::message::Memory;
use crate::settings::Acknowledge;

// === impl Record ===

impl Record {
    /// The agent starts. By its `incarnation` this loss, if it is one, is told from all others.
    pub(super) fn wake(&mut self, boot: u64, incarnation: u64) {
        if self.unsynced.take_if(|noted| *noted != boot).is_some() {
            self.lost = Some(incarnation);
        }
    }

    /// Whether all that was acknowledged is known.
    pub(super) fn memory(&self) -> Memory {
        self.lost.map_or(Memory::Whole, Memory::Lost)
    }
}

// === impl Member ===

impl Member {
    /// Whether the server may leave what it receives to its kernel: the cluster wants it, and the disk knows in whose memory that is.
    /// `None`: not noted yet.
    pub(super) fn may_be_unsynced(&mut self) -> Option<bool> {
        let boot = self.config.boot;
        let wanted = self.state.settings.acknowledge == Acknowledge::Memory;
        if !wanted || boot == 0 || self.config.engine == EngineKind::Postgres {
            return Some(false);
        }
        if self.record.unsynced != Some(boot) {
            self.memory_seq = self.persist(|record| record.unsynced = Some(boot));
        }
        self.is_durable(self.memory_seq).then_some(true)
    }

    /// The server syncs what it receives again, and has applied all that came before.
    pub(super) fn note_synced(&mut self, facts: &ServerFacts) {
        let syncs = matches!(self.server, Server::Up(What::Following { unsynced: false, .. })) && self.op.is_none();
        if syncs && facts.streams() && facts.lag_ms == 0 {
            self.is_synced();
        }
    }

    /// All that the server holds is on its disk.
    pub(super) fn is_synced(&mut self) {
        if self.record.unsynced.is_some() {
            self.memory_seq = self.persist(|record| record.unsynced = None);
        }
    }

    /// A floor that was read after the loss was told has all that may be forgotten. Before the server holds that, it may still be
    /// appointed for what it held once.
    pub(super) fn recall(&mut self) {
        let sync = &self.state.sync;
        let told = self.record.lost.is_some() && sync.recalled.get(&self.config.id) == self.record.lost.as_ref();
        let holds = sync.floor.as_ref().zip(self.facts()).is_some_and(|(floor, facts)| facts.position.contains(floor));
        if told && holds {
            self.persist(|record| record.lost = None);
        }
    }

    /// Why it must not be promoted: it may have been chosen for what it held before its machine restarted.
    pub(super) fn forgot_floor(&self, epoch: Epoch) -> Option<String> {
        self.record.lost?;
        let floor = self.state.sync.floor.as_ref().filter(|_| self.state.epoch == epoch);
        let holds = floor.zip(self.facts()).is_some_and(|(floor, facts)| facts.position.contains(floor));
        (!holds).then(|| "its host rebooted, so it may have lost writes since it was selected as primary".to_owned())
    }
}
