//! The route that the agent sets for its router.

use regent_core::message::Announce;
use regent_core::{Epoch, MemberId};

/// The fencing token, ordered by generation and then epoch. No component returns to an older token.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token {
    /// Increases only with a forced recovery from quorum loss.
    pub generation: u64,
    /// The newest epoch known.
    pub epoch: Epoch,
}

/// Where connections go. The default route has no primary, so all connections are held.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The newest fencing token that the agent knows.
    pub token: Token,
    /// The primary of that epoch and the `host:port` of its server.
    pub primary: Option<(MemberId, String)>,
    /// Whether the primary is writable now; new read-write connections are held until it is.
    pub writable: bool,
    /// The primary's commits wait for a replica that has not connected yet. All but the first few new read-write connections are
    /// held meanwhile.
    pub awaits_replica: bool,
    /// The primary is not writable because a planned demotion is running. Established sessions stay open.
    pub demoting: bool,
    /// The primary may still resume writes, even if no quorum is confirmed now. Established sessions to it stay open, even with
    /// `refuse`.
    pub may_resume: bool,
    /// `host:port` of the servers that may serve the read-only port.
    pub replicas: Vec<String>,
    /// No quorum was confirmed for one lease. Both ports refuse new connections and close existing ones.
    pub refuse: bool,
}

impl Route {
    /// The address for read-write connections, if there is one now.
    #[must_use]
    pub fn writable_address(&self) -> Option<&str> {
        let (_, address) = self.primary.as_ref()?;
        (self.writable && !self.refuse).then_some(address.as_str())
    }

    /// Whether established read-write sessions may continue.
    pub(crate) fn keeps_sessions(&self) -> bool {
        self.writable || self.demoting || self.may_resume
    }

    /// This route, updated with the state that a primary has announced, or `None` if the announcement's token is older. A newer
    /// token clears the replicas, because one of them may be the new primary.
    #[must_use]
    pub fn announced(&self, announce: &Announce) -> Option<Self> {
        let token = Token { generation: announce.generation, epoch: announce.epoch };
        if token < self.token {
            return None;
        }
        Some(Self {
            token,
            primary: Some((announce.primary, announce.database_address.clone())),
            writable: announce.writable,
            awaits_replica: announce.awaits_replica,
            demoting: announce.demoting,
            replicas: if token == self.token { self.replicas.clone() } else { Vec::new() },
            may_resume: self.may_resume,
            refuse: self.refuse,
        })
    }
}
