//! The route that the agent sets for its router.

use regent_core::message::Announce;
use regent_core::{Epoch, MemberId};

/// The fencing token (generation, epoch), in the order in which nobody goes back.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Token {
    /// Raised only by a forced new cluster.
    pub generation: u64,
    /// The newest epoch known.
    pub epoch: Epoch,
}

/// Where connections go. The default holds everybody: nothing is known yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Route {
    /// The newest fencing token that the agent knows.
    pub token: Token,
    /// The primary of that epoch and the `host:port` of its server.
    pub primary: Option<(MemberId, String)>,
    /// Whether the primary is writable now; new read-write connections are held until it is.
    pub writable: bool,
    /// Its commits wait for a replica that has yet to log in: but for the first few, new read-write connections are held meanwhile.
    pub awaits_replica: bool,
    /// The primary is not writable because a planned demotion is running. Established sessions stay open.
    pub demoting: bool,
    /// The quorum is in doubt, and the primary may still resume. Established sessions to it stay open, even with `refuse`.
    pub may_resume: bool,
    /// `host:port` of the servers that may serve the read-only port.
    pub replicas: Vec<String>,
    /// No confirmation of a majority for a lease: refuse new connections on both ports, cut the existing ones.
    pub refuse: bool,
}

// === impl Route ===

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

    /// This route after an announcement of the same or a newer token; `None` if the announcement is older. Replicas stay
    /// within one epoch and are forgotten with it: one of them may be the new primary.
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
