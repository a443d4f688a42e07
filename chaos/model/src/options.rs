//! The bounds of an exploration.

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// 2 to 4. A cluster of two also has a witness, which only votes.
    pub members: u8,
    /// Client writes, at most 4.
    pub writes: u8,
    /// The highest epoch.
    pub epochs: u8,
    /// The total of server crashes, agent crashes and reclones.
    pub crashes: u8,
    /// The number of Raft leader changes.
    pub elections: u8,
    /// The highest ballot (the sequence number of elections and failover attempts), at most 7.
    pub ballots: u8,
    /// Limits changes of the sync set (the synchronous replicas): a primary proposes none once the set has this version.
    pub sync_versions: u8,
    /// Lease requests in flight per member, 1 or 2.
    pub requests: u8,
    /// Whether an operator may shorten the lease.
    pub may_shorten_lease: bool,
    /// Whether the cluster starts with one voter and grows.
    pub sole_voter: bool,
    /// A bit mask of the members that must not be promoted.
    pub nofailover: u8,
    /// Whether replicas acknowledge writes before they are on disk. A power failure can lose such writes.
    pub memory_acks: bool,
    /// Whether commits never stop waiting for replicas. A member may then be lost for good, and replicas may need a reclone.
    pub strict: bool,
    /// Check only what clients can observe: lost writes and two writers. Gives longer counterexamples.
    pub client_visible_only: bool,
}

impl Bounds {
    /// Bounds that are enough for most counterexamples.
    #[must_use]
    pub fn small() -> Self {
        Self {
            members: 3,
            writes: 1,
            epochs: 2,
            crashes: 1,
            elections: 0,
            ballots: 3,
            sync_versions: 4,
            requests: 1,
            may_shorten_lease: false,
            sole_voter: false,
            nofailover: 0,
            memory_acks: false,
            strict: false,
            client_visible_only: false,
        }
    }

    /// The number of members with a database.
    #[must_use]
    pub fn database_count(&self) -> usize {
        usize::from(self.members)
    }

    /// Checks that the bounds fit the fixed-size state.
    pub fn check(&self) -> Result<(), String> {
        let limits = [
            ("members", self.members, 2, 4),
            ("writes", self.writes, 0, 4),
            ("epochs", self.epochs, 1, 200),
            ("ballots", self.ballots, 1, 7),
            ("requests", self.requests, 1, 2),
        ];
        let invalid = limits.iter().find(|(_, value, min, max)| value < min || value > max);
        invalid.map_or(Ok(()), |(name, value, min, max)| Err(format!("--{name} {value}: {min} to {max} are possible")))
    }
}
