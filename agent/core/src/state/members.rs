//! Cluster membership. Ids are never reused, and each is bound to one Raft directory.

use super::{Applied, ClusterState, MemberInfo, Phase, Rejection, SyncMode};
use crate::ids::{Epoch, MemberId};

/// Epochs and member ids to skip after quorum loss, because the lost members may have used them.
pub const QUORUM_LOSS_GAP: u64 = 16;

/// Sync set versions to skip after quorum loss. The gap is large because a flapping replica uses up versions quickly.
const SYNC_VERSION_GAP: u64 = 1_000_000;

type ApplyResult = Result<Applied, Rejection>;

impl ClusterState {
    pub(super) fn add_member(&mut self, id: MemberId, info: MemberInfo, directory: Option<u64>) -> ApplyResult {
        let highest = self.highest_id();
        let known = self.members.get(&id);
        if known.is_none() && id <= highest {
            return Err(Rejection::SpentId { id, highest });
        }
        if let (Some(bound), Some(requested)) = (self.directories.get(&id), directory)
            && *bound != requested
        {
            return Err(Rejection::OtherDirectory(id));
        }
        let bound = directory.is_none() || self.directories.get(&id) == directory.as_ref();
        if known == Some(&info) && bound {
            return Ok(Applied::Unchanged);
        }
        if known.is_none() {
            let replaced = self.members.iter().filter(|(_, other)| other.is_same_node(&info)).map(|(other, _)| *other);
            self.retiring.extend(replaced);
            self.highest_id = id;
        }
        self.members.insert(id, info);
        if let Some(directory) = directory {
            self.directories.insert(id, directory);
        }
        Ok(Applied::Changed)
    }

    /// Marks all other members for removal, and stops commits from waiting for them. A member that returns with its old Raft
    /// directory is told that it was removed. Skips the epochs and member ids that the lost members may have committed.
    pub(super) fn recover_quorum(&mut self, member: MemberId) -> ApplyResult {
        if !self.members.contains_key(&member) {
            return Err(Rejection::NoSuchMember(member));
        }
        if let Some(created) = &mut self.created {
            created.generation = created.generation.saturating_add(1);
        }
        self.highest_id = MemberId(self.highest_id().0.saturating_add(QUORUM_LOSS_GAP));
        self.retiring = self.members.keys().copied().filter(|id| *id != member).collect();
        self.directories.retain(|id, _| *id == member);
        self.epoch = Epoch(self.epoch.0.saturating_add(QUORUM_LOSS_GAP));
        if let Some(primary) = &mut self.primary {
            primary.epoch = self.epoch;
            if !primary.member.is_source() {
                primary.phase = Phase::Vacated { reason: "a majority of the members was lost".to_owned(), position: None };
            }
        }
        self.sync.version += SYNC_VERSION_GAP;
        if self.sync.mode == SyncMode::Sync {
            self.sync.mode = SyncMode::Degraded;
        }
        self.sync.members.clear();
        self.sync.required_acks = 0;
        self.switchover = None;
        self.restoring = None;
        Ok(Applied::Changed)
    }

    /// Whether `id` was declared lost in a recovery from quorum loss.
    #[must_use]
    pub fn is_declared_lost(&self, id: MemberId) -> bool {
        self.retiring.contains(&id) && !self.directories.contains_key(&id)
    }

    pub(super) fn retire_member(&mut self, id: MemberId) -> ApplyResult {
        if !self.members.contains_key(&id) {
            return Err(Rejection::NoSuchMember(id));
        }
        if self.primary.as_ref().is_some_and(|primary| primary.member == id) {
            return Err(Rejection::InUse(id));
        }
        Ok(if self.retiring.insert(id) { Applied::Changed } else { Applied::Unchanged })
    }

    pub(super) fn remove_member(&mut self, id: MemberId) -> ApplyResult {
        let primary = self.primary.as_ref().is_some_and(|primary| primary.member == id);
        if primary || self.sync.members.contains(&id) {
            return Err(Rejection::InUse(id));
        }
        self.highest_id = self.highest_id();
        self.retiring.remove(&id);
        self.directories.remove(&id);
        Ok(if self.members.remove(&id).is_some() { Applied::Changed } else { Applied::Unchanged })
    }
}
