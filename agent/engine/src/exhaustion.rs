//! The shared resources that a server's clients can use up. The server then refuses work, but is healthy: it recovers when those
//! sessions end, and a successor would meet the same clients.

use regent_core::EngineKind;
use regent_core::counts::ServerCounters;

use crate::{EngineError, Fault};

/// The most sessions that a report names.
pub(crate) const HOLDERS_MAX: usize = 3;

/// Sessions that hold less temporary space than this have not filled a volume.
pub(crate) const TEMPORARY_BYTES_MIN: u64 = 32 << 20;

const SHORT_SESSIONS: u64 = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Resource {
    Connections,
    Locks,
    Memory,
    /// Threads, open files or transaction slots, as an error reports them. The cause may be outside the server.
    Handles,
    /// The server has as many files open as it may.
    Files,
    PreparedStatements,
    TemporarySpace,
}

impl Resource {
    /// The resource that an error of the agent's own statement says is lacking. It only ever spares a server.
    #[must_use]
    pub fn lacking_in(error: &EngineError) -> Option<Self> {
        let code = error.detail.strip_suffix(')').and_then(|rest| rest.rsplit_once('(')).map_or("", |(_, code)| code);
        let says = |text| error.detail.contains(text);
        Some(match (error.fault, code) {
            (Fault::TooManyConnections, _) => Self::Connections,
            (Fault::DiskFull, _) => Self::TemporarySpace,
            (_, "53200") if says("shared memory") => Self::Locks,
            (_, "1206") => Self::Locks,
            (_, "53200" | "1037" | "1038" | "1041" | "3170" | "4081" | "4082") => Self::Memory,
            (_, "53000" | "53400" | "1135" | "1637") => Self::Handles,
            _ if says("Cannot allocate memory") => Self::Memory,
            _ if says("could not fork") || says("Too many open files") => Self::Handles,
            _ => return None,
        })
    }

    /// Whether applications have no connection slot left, except those that the agent's own short sessions keep taking.
    #[must_use]
    pub fn lacks_connections(kind: EngineKind, counters: &ServerCounters) -> bool {
        let reserved = if kind == EngineKind::Postgres { u64::from(crate::postgres::RESERVED_CONNECTIONS) } else { 0 };
        counters.connections.zip(counters.connections_max).is_some_and(|(used, max)| used + reserved + SHORT_SESSIONS >= max)
    }

    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Connections => "connection slots",
            Self::Locks => "lock table",
            Self::Memory => "memory",
            Self::Handles => "threads or handles",
            Self::Files => "open files",
            Self::PreparedStatements => "prepared statements",
            Self::TemporarySpace => "temporary space",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lack_of_a_shared_resource_counts() {
        for (detail, resource) in [
            ("out of shared memory (53200)", Some(Resource::Locks)),
            ("out of memory (53200)", Some(Resource::Memory)),
            ("Too many active concurrent transactions (1637)", Some(Resource::Handles)),
            ("could not open file \"global/pg_filenode.map\": No such file or directory (58P01)", None),
        ] {
            assert_eq!(Resource::lacking_in(&EngineError::new("probe", Fault::Server, detail)), resource, "{detail}");
        }
    }
}
