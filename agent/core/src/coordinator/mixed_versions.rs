//! Mixed server versions during a rolling upgrade.
//!
//! A replica can replicate only from an older or equal version. The primary is upgraded last, so its successor is necessarily
//! newer. The version check therefore ignores whether the former primary can follow its successor.

use super::Coordinator;
use crate::ids::MemberId;
use crate::versions::outdated_replica;

impl Coordinator {
    /// Describes a replica that is too old to replicate from `member` once `member` replaces `former`. Ignores unknown versions.
    pub(super) fn version_conflict(&self, member: MemberId, former: MemberId) -> Option<String> {
        let engine = self.state.engine()?;
        let version = |id: MemberId| self.reports.get(&id).map_or("", |last| &last.report.version);
        let others = self.state.active_databases().map(|(id, _)| id).filter(|id| *id != member && *id != former);
        let (older, old_version) = outdated_replica(engine, version(member), others.map(|id| (id, version(id))))?;
        Some(format!("{older} ({old_version}) cannot replicate from {member} ({}): upgrade {older} next", version(member)))
    }
}
