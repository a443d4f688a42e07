//! Cluster membership. Ids are never reused, and each is bound to one Raft directory.

use super::{Applied, ClusterState, MemberInfo, Phase, Rejection, SyncMode};
use crate::ids::{Epoch, MemberId};

/// So many epochs and ids may have been given by members that are lost.
pub const LEFT_OUT: u64 = 16;

/// So many changes of the sync set: a flapping replica makes one after the other.
const VERSIONS: u64 = 1_000_000;

type Verdict = Result<Applied, Rejection>;

// === impl ClusterState ===

impl ClusterState {
    pub(super) fn add_member(&mut self, id: MemberId, info: MemberInfo, directory: Option<u64>) -> Verdict {
        let highest = self.highest_id();
        let known = self.members.get(&id);
        if known.is_none() && id <= highest {
            return Err(Rejection::SpentId { id, highest });
        }
        if let (Some(bound), Some(asked)) = (self.directories.get(&id), directory)
            && *bound != asked
        {
            return Err(Rejection::OtherDirectory(id));
        }
        let bound = directory.is_none() || self.directories.get(&id) == directory.as_ref();
        if known == Some(&info) && bound {
            return Ok(Applied::Unchanged);
        }
        if known.is_none() {
            let stands_for = self.members.iter().filter(|(_, other)| other.is_same_place(&info)).map(|(other, _)| *other);
            self.retiring.extend(stands_for);
            self.highest_id = id;
        }
        self.members.insert(id, info);
        if let Some(directory) = directory {
            self.directories.insert(id, directory);
        }
        Ok(Applied::Changed)
    }

    /// The others are to be removed, and whoever comes back with the directory of one of them is told so. They may have agreed on
    /// epochs and members that nobody here knows: those numbers are left out, and no copy of theirs is waited for.
    pub(super) fn go_on_alone(&mut self, member: MemberId) -> Verdict {
        if !self.members.contains_key(&member) {
            return Err(Rejection::NoSuchMember(member));
        }
        if let Some(created) = &mut self.created {
            created.generation = created.generation.saturating_add(1);
        }
        self.highest_id = MemberId(self.highest_id().0.saturating_add(LEFT_OUT));
        self.retiring = self.members.keys().copied().filter(|id| *id != member).collect();
        self.directories.retain(|id, _| *id == member);
        self.epoch = Epoch(self.epoch.0.saturating_add(LEFT_OUT));
        if let Some(primary) = &mut self.primary {
            primary.epoch = self.epoch;
            if !primary.member.is_outside() {
                primary.phase = Phase::Vacated { reason: "a majority of the members was lost".to_owned(), position: None };
            }
        }
        self.sync.version += VERSIONS;
        if self.sync.mode == SyncMode::Sync {
            self.sync.mode = SyncMode::Degraded;
        }
        self.sync.members.clear();
        self.sync.required_acks = 0;
        self.switchover = None;
        self.restoring = None;
        Ok(Applied::Changed)
    }

    /// Whether `id` was lost when another member went on alone.
    #[must_use]
    pub fn is_given_up(&self, id: MemberId) -> bool {
        self.retiring.contains(&id) && !self.directories.contains_key(&id)
    }

    pub(super) fn retire_member(&mut self, id: MemberId) -> Verdict {
        if !self.members.contains_key(&id) {
            return Err(Rejection::NoSuchMember(id));
        }
        if self.primary.as_ref().is_some_and(|primary| primary.member == id) {
            return Err(Rejection::InUse(id));
        }
        Ok(if self.retiring.insert(id) { Applied::Changed } else { Applied::Unchanged })
    }

    pub(super) fn remove_member(&mut self, id: MemberId) -> Verdict {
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
