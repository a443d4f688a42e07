//! The health paths: which of them a member answers with 200.
//!
//! `/primary` is 200 only while the member's database says that it is writable *and* the member holds a lease of the newest
//! epoch. A replica is healthy while it runs and receives; frozen, detached or recloning it is not.

use regent_core::message::{Role, ServerStatus};
use regent_core::state::{Phase, SyncMode};
use regent_core::view::{ClusterView, MemberView};

use crate::lag::{Lag, LagError};
use crate::query::Query;

/// A question of a load balancer or of the kubelet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    /// May this member's server be written to?
    Primary,
    /// Is it a replica, near enough?
    Replica,
    /// Either.
    ReadOnly,
    /// A replica of the sync set?
    Sync,
    /// A replica outside it?
    Async,
    /// The primary or a replica of the sync set?
    ReadOnlySync,
    /// A standby cluster's primary: never, there are none.
    StandbyLeader,
    /// Does the server answer?
    Health,
    /// Does the agent?
    Liveness,
    /// May it be counted as ready?
    Readiness,
}

/// A parameter that cannot be obeyed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CheckError {
    /// The lag.
    #[error(transparent)]
    Lag(#[from] LagError),
    /// A filter that Patroni has and Regent has not: better refused than ignored.
    #[error("parameter '{0}' is not supported: only lag, replication_state=streaming and mode are")]
    Parameter(String),
}

// === impl Check ===

impl Check {
    /// The check of a path, with Patroni's aliases.
    pub(crate) fn of(path: &str) -> Option<Self> {
        Some(match path {
            "/" | "/primary" | "/read-write" | "/master" | "/leader" => Self::Primary,
            "/replica" => Self::Replica,
            "/read-only" => Self::ReadOnly,
            "/sync" | "/synchronous" | "/quorum" => Self::Sync,
            "/async" | "/asynchronous" => Self::Async,
            "/read-only-sync" | "/read-only-synchronous" | "/read-only-quorum" => Self::ReadOnlySync,
            "/standby-leader" | "/standby_leader" => Self::StandbyLeader,
            "/health" => Self::Health,
            "/liveness" | "/livez" => Self::Liveness,
            "/readiness" | "/readyz" => Self::Readiness,
            _ => return None,
        })
    }

    /// Whether the answer is 200.
    pub(crate) fn passes(
        self,
        member: &MemberView,
        cluster: &ClusterView,
        alive: bool,
        query: &Query,
    ) -> Result<bool, CheckError> {
        let lag = query.get("lag").map(|text| Lag::parse(text, cluster.engine)).transpose()?;
        for (name, value) in query {
            match name.as_str() {
                "lag" | "mode" => {}
                "replication_state" if value == "streaming" => {}
                _ => return Err(CheckError::Parameter(name.clone())),
            }
        }
        let primary = is_primary(member, cluster);
        let replicates = is_replica(member) && lag.is_none_or(|lag| lag.allows(member));
        let replica = replicates && !member.draining;
        let in_sync = member.in_sync_set && cluster.sync.mode == SyncMode::Sync;
        Ok(match self {
            Self::Primary => primary,
            Self::Replica => replica,
            Self::ReadOnly => primary || replica,
            // A draining member acknowledges commits, and its router works.
            Self::Readiness => primary || replicates,
            Self::Sync => replica && in_sync,
            Self::Async => replica && !in_sync,
            Self::ReadOnlySync => primary || (replica && in_sync),
            Self::StandbyLeader => false,
            Self::Health => member.server == ServerStatus::Running,
            Self::Liveness => alive,
        })
    }
}

/// Whether the server of `member` is writable under a lease of the newest epoch.
pub(crate) fn is_primary(member: &MemberView, cluster: &ClusterView) -> bool {
    member.role == Role::Primary
        && member.writable
        && member.server == ServerStatus::Running
        && member.lease_ms.is_some_and(|left| left > 0)
        && member.epoch == cluster.epoch
        && cluster.primary == Some(member.id)
        && !matches!(cluster.phase, None | Some(Phase::Vacated { .. }))
}

/// Whether the server of `member` runs and receives from the primary.
pub(crate) fn is_replica(member: &MemberView) -> bool {
    member.role == Role::Replica && member.server == ServerStatus::Running
}
