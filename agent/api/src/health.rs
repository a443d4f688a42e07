//! Decides which health check paths return 200.
//!
//! `/primary` returns 200 only while the database reports that it is writable *and* the member holds a lease of the newest epoch.
//! A replica's checks follow its [`Health`].

use regent_core::Reason;
use regent_core::health::{Answer, Health};
use regent_core::message::{Role, ServerStatus};
use regent_core::state::Phase;
use regent_core::view::{ClusterView, MemberView};

use crate::lag::{LagError, LagLimit};
use crate::query::Query;

/// A health check by a load balancer or the kubelet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    Primary,
    /// A replica within the lag limit.
    Replica,
    /// The primary or a replica.
    ReadOnly,
    /// A replica in the sync set (the replicas that may acknowledge commits).
    Sync,
    /// A replica outside the sync set.
    Async,
    /// The primary or a replica in the sync set.
    ReadOnlySync,
    /// Patroni's standby leader. It always fails, because Regent has no such role.
    StandbyLeader,
    /// The database server responds, and is not a replica that keeps crashing.
    Health,
    /// The agent makes progress.
    Liveness,
    Readiness,
}

/// An invalid or unsupported query parameter.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum CheckError {
    #[error(transparent)]
    Lag(#[from] LagError),
    /// A Patroni filter that Regent lacks. Rejecting it is safer than ignoring it.
    #[error("parameter '{0}' is not supported: only lag, replication_state=streaming and mode are")]
    Parameter(String),
}

impl Check {
    /// The health check that `path` requests, if any. Patroni's aliases are accepted too.
    pub(crate) fn from_path(path: &str) -> Option<Self> {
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

    pub(crate) fn passes(
        self,
        member: &MemberView,
        cluster: &ClusterView,
        alive: bool,
        query: &Query,
    ) -> Result<bool, CheckError> {
        let lag = query.get("lag").map(|text| LagLimit::parse(text, cluster.engine)).transpose()?;
        for (name, value) in query {
            match name.as_str() {
                "lag" | "mode" => {}
                "replication_state" if value == "streaming" => {}
                _ => return Err(CheckError::Parameter(name.clone())),
            }
        }
        let primary = is_primary(member, cluster);
        let health = Health::of(member, cluster);
        let streams = query.get("replication_state").is_none() || health.streaming.is_yes();
        let is_wanted = member.role == Role::Replica && member.server == ServerStatus::Running && streams;
        let is_wanted = is_wanted && lag.is_none_or(|lag| lag.allows(member) && health.readable.known().is_some());
        // Reads go on without a quorum, unless the check asks for recent data.
        let replica = is_wanted && health.readable.known() != Some(false);
        let replicates = is_wanted && !health.is_stale();
        let in_sync = cluster.is_synchronous(member);
        Ok(match self {
            Self::Primary => primary,
            Self::Replica => replica,
            Self::ReadOnly => primary || replica,
            // A member that drains its clients stays ready, because it acknowledges commits and its router works.
            Self::Readiness => primary || replicates,
            Self::Sync => is_wanted && health.readable.is_yes() && in_sync,
            Self::Async => replica && !in_sync,
            Self::ReadOnlySync => primary || (is_wanted && health.readable.is_yes() && in_sync),
            Self::StandbyLeader => false,
            Self::Health => member.server == ServerStatus::Running && health.readable != Answer::No(Reason::ServerCrashing),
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
