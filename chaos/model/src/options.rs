//! How far a model goes.

/// Bounds of the models.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// Members, 2 to 4. Two are joined by a witness, which only votes.
    pub members: u8,
    /// Writes of clients, at most 4.
    pub writes: u8,
    /// The newest epoch.
    pub epochs: u8,
    /// Crashes of servers and agents, and copies.
    pub crashes: u8,
    /// Changes of coordinator.
    pub elections: u8,
    /// The newest ballot, at most 7.
    pub ballots: u8,
    /// The newest sync version that a primary proposes on.
    pub versions: u8,
    /// Requests for a lease that a member has under way, 1 or 2.
    pub requests: u8,
    /// Whether a person may shorten the lease.
    pub shorten: bool,
    /// Whether the cluster starts with one voter and grows.
    pub sole_voter: bool,
    /// Members that may not be promoted: a bit each.
    pub nofailover: u8,
    /// Whether replicas acknowledge what only their machine's memory has, and machines lose that.
    pub memory: bool,
    /// Judge only by what clients can see: lost writes, two writers. Longer counter-examples.
    pub visible: bool,
}

// === impl Bounds ===

impl Bounds {
    /// Where most counter-examples are.
    #[must_use]
    pub fn small() -> Self {
        Self {
            members: 3,
            writes: 1,
            epochs: 2,
            crashes: 1,
            elections: 0,
            ballots: 3,
            versions: 4,
            requests: 1,
            shorten: false,
            sole_voter: false,
            nofailover: 0,
            memory: false,
            visible: false,
        }
    }

    /// Members with a database.
    #[must_use]
    pub fn databases(&self) -> usize {
        usize::from(self.members)
    }

    /// Whether they fit into a state.
    ///
    /// # Errors
    /// Which one does not.
    pub fn check(&self) -> Result<(), String> {
        let limits = [
            ("members", self.members, 2, 4),
            ("writes", self.writes, 0, 4),
            ("epochs", self.epochs, 1, 200),
            ("ballots", self.ballots, 1, 7),
            ("requests", self.requests, 1, 2),
        ];
        let outside = limits.iter().find(|(_, value, least, most)| value < least || value > most);
        outside.map_or(Ok(()), |(name, value, least, most)| Err(format!("--{name} {value}: {least} to {most} are possible")))
    }
}
