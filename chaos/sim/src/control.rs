//! Negative controls: each disables a safeguard outside `regent_core`. The checks must then report a violation, which proves that
//! they can detect that failure.
//!
//! A *freeze* orders a member to stop replicating and report its position for a failover, and a *ballot* numbers the failover
//! attempt. The *member record* is the state that an agent keeps on disk. A *ticket* is the durable identifier of one restore.

/// A disabled safeguard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, clap::ValueEnum)]
pub enum Control {
    /// Every attached replica acknowledges, in the sync set or not.
    AcknowledgesOutsideTheSet,
    /// The member record is reported as durable but is not, so an agent crash loses it.
    RecordForgotten,
    /// A restarted replica server attaches to its last primary by itself.
    ReconnectsByItself,
    /// A server reports its position before its receiver stops.
    PositionBeforeStop,
    /// A restarted replica has lost the last writes that it acknowledged.
    ReceivedIsLost,
    /// An outdated order is delivered with the newest ballot that the member knows.
    BallotIgnored,
    /// A reply to an older freeze counts for the newest one.
    AnswerOfAnOlderFreeze,
    /// Clocks drift by up to 20%, because the supervisor's early kill masks 10%.
    ClocksDrift,
    /// A new leader believes that it was elected long ago.
    NewLeaderDoesNotWait,
    /// A lease grant is matched to the newest request instead of its own.
    GrantMatchesAnyRequest,
    /// Read-index rounds succeed without a majority.
    QuorumSkipped,
    /// The supervisor does not kill at the deadline.
    SwitchDoesNotFire,
    /// A server releases its waiting commits when it is killed.
    KillReleases,
    /// `Appoint` and `SetSync` skip the sync version check. Violations are too rare for a test.
    VersionIgnored,
    /// No minimum promotion position is recorded or required.
    FloorDropped,
    /// Waiting commits are released as soon as `Degraded` is proposed.
    ReleaseBeforeCommit,
    /// A promoted server becomes writable before its commits wait for replicas.
    OpensBeforeTheWait,
    /// Excluded members stay attached. Too rare for a test.
    ExcludeDoesNothing,
    /// The wait for replicas is confirmed without an acknowledged marker, and with the old minimum promotion position.
    ProofSkipped,
    /// The supervisor reports a server exit before it has happened.
    EndToldEarly,
    /// The agent does not notice a reboot, which may have lost unsynced writes.
    MemoryNotMissed,
    /// The data directories are swapped before the member's record says so.
    SwapNotRecorded,
    /// A restarted agent creates a new ticket for a restore that has already begun.
    TicketForgotten,
    /// An upgrade converts a copy from before the server was stopped.
    UpgradeOfAStaleCopy,
    /// A recovery from quorum loss proceeds although another member accepts connections.
    ReachableMembersIgnored,
    /// A recovery from quorum loss continues with the next epoch instead of skipping ahead.
    EpochsNotSkipped,
    /// The supervisor does not verify a suspension, and the server stops late.
    SuspensionNotVerified,
    /// A server that reaches the suspension limit is resumed instead of killed.
    ResumedWithoutLease,
    /// Every primary is exempt from fencing, as if it were the sole voter.
    ExemptBesideOtherVoters,
    /// A fence device reports a power-off that did not happen.
    PowerOffNotVerified,
    /// A member does not notice that its host has been off, and may fence at once.
    ArmingSurvivesBoot,
    /// A replica fences although the primary commits without it.
    DegradedReplicaFences,
    /// A member does not notice that its host was suspended.
    PauseNotNoticed,
    /// A quorum round fails after half an election timeout, although a lease from it would still be valid.
    LateRepliesDropped,
    /// Members replace a Raft leader that is only slow.
    ElectionsIgnoreDelays,
}

impl Control {
    /// The controls whose violations are frequent enough that the tests must detect them.
    pub const DETECTED_BY_TESTS: [Self; 33] = [
        Self::AcknowledgesOutsideTheSet,
        Self::RecordForgotten,
        Self::ReconnectsByItself,
        Self::PositionBeforeStop,
        Self::ReceivedIsLost,
        Self::BallotIgnored,
        Self::AnswerOfAnOlderFreeze,
        Self::ClocksDrift,
        Self::NewLeaderDoesNotWait,
        Self::GrantMatchesAnyRequest,
        Self::QuorumSkipped,
        Self::SwitchDoesNotFire,
        Self::KillReleases,
        Self::FloorDropped,
        Self::ReleaseBeforeCommit,
        Self::OpensBeforeTheWait,
        Self::ProofSkipped,
        Self::EndToldEarly,
        Self::MemoryNotMissed,
        Self::SwapNotRecorded,
        Self::TicketForgotten,
        Self::UpgradeOfAStaleCopy,
        Self::ReachableMembersIgnored,
        Self::EpochsNotSkipped,
        Self::SuspensionNotVerified,
        Self::ResumedWithoutLease,
        Self::ExemptBesideOtherVoters,
        Self::PowerOffNotVerified,
        Self::ArmingSurvivesBoot,
        Self::DegradedReplicaFences,
        Self::PauseNotNoticed,
        Self::LateRepliesDropped,
        Self::ElectionsIgnoreDelays,
    ];

    /// Whether this control weakens only the lease. An `async` cluster relies on the lease alone, so it fails soonest.
    #[must_use]
    pub fn affects_lease(self) -> bool {
        matches!(
            self,
            Self::ClocksDrift
                | Self::NewLeaderDoesNotWait
                | Self::GrantMatchesAnyRequest
                | Self::QuorumSkipped
                | Self::SwitchDoesNotFire
                | Self::EndToldEarly
                | Self::SuspensionNotVerified
                | Self::ResumedWithoutLease
                | Self::ExemptBesideOtherVoters
        )
    }
}
