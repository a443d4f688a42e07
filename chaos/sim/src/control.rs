//! Negative controls: safeguards switched off *around* the core. Each must lead to a violation, else the instrument is blind.

/// One safeguard that is off.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, clap::ValueEnum)]
pub enum Control {
    /// Every attached replica acknowledges, in the sync set or not.
    AcknowledgesOutsideTheSet,
    /// "Durable" is said before the record is: a crash of the agent forgets all of it.
    RecordForgotten,
    /// A restarted replica server attaches to its last primary by itself.
    ReconnectsByItself,
    /// A server tells its position before its receiver stops.
    PositionBeforeStop,
    /// A restarted replica server has lost the last that it acknowledged.
    ReceivedIsLost,
    /// Orders reach members under the newest ballot that these know.
    BallotIgnored,
    /// An answer to an older freeze counts for the newest.
    AnswerOfAnOlderFreeze,
    /// Clocks are wrong by up to a fifth: the kill, which comes early, hides a tenth.
    ClocksDrift,
    /// A new leader believes that it was elected long ago.
    NewLeaderDoesNotWait,
    /// A grant answers the newest request, whichever it was made for.
    GrantMatchesAnyRequest,
    /// Read-index rounds succeed without a majority.
    QuorumSkipped,
    /// The supervisor does not kill at the deadline.
    SwitchDoesNotFire,
    /// A server that is killed lets its waiting commits go first.
    KillReleases,
    /// `Appoint` and `SetSync` are applied whatever sync set they were decided for. Too rare for a test.
    VersionIgnored,
    /// No floor is recorded and none is asked for.
    FloorDropped,
    /// The wait is released when `Degraded` is proposed.
    ReleaseBeforeCommit,
    /// A promoted server opens for writes before its wait is in force.
    OpensBeforeTheWait,
    /// Excluded members stay attached. Too rare for a test.
    ExcludeDoesNothing,
    /// A rule is called proved without an acknowledgement, and the floor is from before.
    ProofSkipped,
    /// The supervisor tells that a server has ended before it has.
    EndToldEarly,
    /// A machine that has restarted takes its memory for the old one.
    MemoryNotMissed,
    /// The data directories are swapped before the member's record says so.
    SwapNotRecorded,
    /// A restarted agent draws a new ticket for a restore that has begun.
    TicketForgotten,
    /// An upgrade converts a copy from before the server was stopped.
    UpgradeOfAStaleCopy,
    /// A member continues alone although another one accepts connections.
    ReachableMembersIgnored,
    /// A member that continues alone uses the next epoch that it knows.
    EpochsNotSkipped,
    /// The supervisor does not verify a suspension, and the server stops late.
    SuspensionNotVerified,
    /// A server that reaches the suspension limit is resumed instead of killed.
    ResumedWithoutLease,
    /// Every primary is exempt from fencing, as if it were the sole voter.
    ExemptBesideOtherVoters,
}

// === impl Control ===

impl Control {
    /// Those that must be found within the seeds of a test.
    pub const FOUND: [Self; 27] = [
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
    ];

    /// Whether only the lease is without it: a cluster that waits for nobody's acknowledgement shows it soonest.
    #[must_use]
    pub fn is_of_the_lease(self) -> bool {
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
