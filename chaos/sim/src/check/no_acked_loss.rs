//! Every primary has all writes that were acknowledged before its promotion.

use std::collections::BTreeSet;

use regent_core::{Epoch, MemberId};

use crate::server::WriteId;

/// The writes that were acknowledged to clients.
#[derive(Debug, Default)]
pub struct NoAckedLoss {
    acked: BTreeSet<WriteId>,
}

impl NoAckedLoss {
    /// Replaces the writes that must survive, as after a restore or an accepted data loss. Returns the previous set.
    pub fn replace(&mut self, writes: BTreeSet<WriteId>) -> BTreeSet<WriteId> {
        std::mem::replace(&mut self.acked, writes)
    }

    /// How many writes were acknowledged.
    #[must_use]
    pub fn count(&self) -> usize {
        self.acked.len()
    }

    /// Records an acknowledged write. Fails if a newer epoch has begun and its primary's `writes` lack it.
    pub fn on_ack(
        &mut self,
        (member, epoch): (MemberId, Epoch),
        id: WriteId,
        newest: Epoch,
        writes: &BTreeSet<WriteId>,
    ) -> Result<(), String> {
        self.acked.insert(id);
        if newest > epoch && !writes.contains(&id) {
            return Err(format!("{member} acknowledges write {id} in {epoch}, {newest} has begun without it"));
        }
        Ok(())
    }

    /// Fails if the `writes` of the promoted `member` lack an acknowledged write.
    pub fn on_promotion(&self, member: MemberId, epoch: Epoch, writes: &BTreeSet<WriteId>) -> Result<(), String> {
        let lost: Vec<&WriteId> = self.acked.difference(writes).take(5).collect();
        if lost.is_empty() { Ok(()) } else { Err(format!("{member} was appointed in {epoch} without acknowledged {lost:?}")) }
    }
}
