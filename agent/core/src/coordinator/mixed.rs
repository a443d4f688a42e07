//! Servers of different versions: an upgrade under way, member by member.
//!
//! A replica follows an older or equal server only. The primary is upgraded last, so it is not counted among those that would be left
//! behind: whoever replaces it is newer then.

use super::Coordinator;
use crate::ids::MemberId;
use crate::versions::left_behind;

// === impl Coordinator ===

impl Coordinator {
    /// Who could not follow `member` if it replaced `former`, for people. Members that never told their version are no obstacle.
    pub(super) fn outrun(&self, member: MemberId, former: MemberId) -> Option<String> {
        let engine = self.state.engine()?;
        let version = |id: MemberId| self.seen.get(&id).map_or("", |seen| &seen.report.version);
        let others = self.state.staying_databases().map(|(id, _)| id).filter(|id| *id != member && *id != former);
        let (older, said) = left_behind(engine, version(member), others.map(|id| (id, version(id))))?;
        Some(format!("{older} ({said}) cannot replicate from {member} ({}): upgrade {older} next", version(member)))
    }
}
