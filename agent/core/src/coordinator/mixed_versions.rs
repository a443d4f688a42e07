//! Mixed server versions during a rolling upgrade.
//!
//! A replica can replicate only from an older or equal version. The primary is upgraded last, so its successor is necessarily
//! newer, and it does not count among the members that would be left behind.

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
