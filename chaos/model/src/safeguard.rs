//! The safeguards of the protocol that the models have, each of which can be switched off.

use crate::options::Bounds;

macro_rules! safeguards {
    ($($(#[doc = $doc:literal])+ $variant:ident $name:literal $part:ident [$($field:ident = $value:literal),*];)+) => {
        /// One safeguard.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Safeguard {
            $($(#[doc = $doc])+ $variant,)+
        }

        impl Safeguard {
            /// All of them.
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// Its name on the command line: `--without NAME`.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            /// Which model has it.
            #[must_use]
            pub fn part(self) -> Part {
                match self { $(Self::$variant => Part::$part,)+ }
            }

            /// The smallest bounds within which its absence is known to show.
            #[must_use]
            #[allow(clippy::needless_update)]
            pub fn bounds(self) -> Bounds {
                match self { $(Self::$variant => Bounds { $($field: $value,)* ..Bounds::small() },)+ }
            }

            /// What it says.
            #[must_use]
            pub fn says(self) -> &'static str {
                match self { $(Self::$variant => concat!($($doc),+),)+ }
            }
        }
    };
}

/// Which model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// [`crate::data`].
    Data,
    /// [`crate::lease`].
    Lease,
}

safeguards! {
    /// A freeze is durable before it is answered.
    FreezeIsDurable "freeze-is-durable" Data [];
    /// A restarted server attaches to nobody by itself.
    ServersStartDetached "servers-start-detached" Data [visible = true];
    /// Orders of an older ballot are refused.
    OrdersCarryBallots "orders-carry-ballots" Data [];
    /// A new coordinator orders nothing before an entry of its own term is applied.
    OwnTermEntryFirst "own-term-entry-first" Data [elections = 1];
    /// A replacement is not called off while its appointment is undecided.
    UndecidedAppointIsWaitedFor "undecided-appoint-is-waited-for" Data [];
    /// An appointment is void once the sync set has changed.
    AppointChecksSyncVersion "appoint-checks-sync-version" Data [];
    /// More than `s - k` answers are needed, a majority is not enough.
    AnswersExceedSetMinusAcks "answers-exceed-set-minus-acks" Data [members = 4];
    /// The receiver stops before the position is told.
    StopThenReport "stop-then-report" Data [];
    /// A candidate holds the union of all counted answers, those of members that may not be promoted included.
    UnionOfAllAnswers "union-of-all-answers" Data [nofailover = 2];
    /// Nobody who lacks the floor is appointed.
    FloorIsRequired "floor-is-required" Data [epochs = 3, ballots = 4];
    /// An appointment records a floor.
    FloorAtAppoint "floor-at-appoint" Data [epochs = 3, ballots = 4];
    /// A change of the sync set records a floor.
    FloorAtSetSync "floor-at-set-sync" Data [];
    /// A narrower set is in force on the server before it is committed.
    TightenServerFirst "tighten-server-first" Data [visible = true];
    /// `Degraded` is committed before commits are released.
    CommitThenRelease "commit-then-release" Data [];
    /// Only a `Degraded` of this agent's own releases commits.
    OwnDegradedCommit "own-degraded-commit" Data [crashes = 2, versions = 6];
    /// A member acknowledges only while it is in the sync set.
    OnlyTheSetAcknowledges "only-the-set-acknowledges" Data [visible = true];
    /// The floor is read after the rule is in force.
    FloorAfterRule "floor-after-rule" Data [];
    /// A rule is proved in force before it is committed.
    RuleIsProved "rule-is-proved" Data [];
    /// A member of the sync set discards nothing.
    SetMemberKeepsData "set-member-keeps-data" Data [];
    /// What a member knows of the sync set never goes back, not by a restart of its agent either.
    ViewNeverGoesBack "view-never-goes-back" Data [crashes = 2, visible = true];
    /// A frozen member discards nothing.
    PromiseKeepsData "promise-keeps-data" Data [];
    /// The rule does not change while a proposal is unanswered.
    OneActAtATime "one-act-at-a-time" Data [visible = true];
    /// While `Degraded`, only the member that serves is appointed.
    DegradedRefusesFailover "degraded-refuses-failover" Data [];
    /// The wait is in force before writes open.
    RuleBeforeOpen "rule-before-open" Data [epochs = 3, ballots = 4];
    /// The coordinator counts with the acknowledgements that are committed, not with those that are wished for.
    CommittedAcksCount "committed-acks-count" Data [];
    /// The removal of a member leaves the sync set as it is.
    RemovalKeepsTheSet "removal-keeps-the-set" Data [visible = true];
    /// The newest epoch that was followed is durable.
    NewestEpochIsDurable "newest-epoch-is-durable" Data [];
    /// The set of a primary that was one before has all others, whose receivers may never have left it.
    ReturningPrimaryCountsAll "returning-primary-counts-all" Data [epochs = 4, ballots = 5];
    /// What a replica has acknowledged survives its server.
    ReceivedIsDurable "received-is-durable" Data [];
    /// Whoever has lost its machine's memory is no answer that is counted.
    ForgetfulAreSilent "forgetful-are-silent" Data [memory = true];
    /// It counts again once it holds a floor that was read after its loss.
    CaughtUpFirst "caught-up-first" Data [memory = true];
    /// No older floor will do.
    LossBeforeFloor "loss-before-floor" Data [memory = true];
    /// Whoever has lost its machine's memory since it was chosen is promoted only if it holds the floor still.
    ForgetfulHoldTheFloor "forgetful-hold-the-floor" Data [memory = true];
    /// A freeze for older epochs does not keep the member that the state names from being appointed again.
    OldFreezeIsVoid "old-freeze-is-void" Data [crashes = 0, epochs = 3, ballots = 4, versions = 1];
    /// Clocks differ by less than the margin.
    ClocksWithinMargin "clocks-within-margin" Lease [crashes = 0];
    /// A lease is granted only after a majority has confirmed the leader.
    MajorityConfirms "majority-confirms" Lease [crashes = 0, elections = 1];
    /// That round starts after the request has arrived.
    RoundAfterRequest "round-after-request" Lease [crashes = 0, elections = 1];
    /// The holder counts from the instant it sent the request.
    DeadlineFromSending "deadline-from-sending" Lease [crashes = 0];
    /// A new leader waits for the grants of its predecessors.
    NewLeaderWaits "new-leader-waits" Lease [crashes = 0, elections = 1];
    /// That wait begins when the votes are counted.
    WaitFromVotes "wait-from-votes" Lease [crashes = 0, elections = 1];
    /// A leader that regains office trusts nothing of its past.
    LeaderForgets "leader-forgets" Lease [crashes = 0, elections = 2];
    /// A new leader waits for the longest lease of the epoch.
    LongestLeaseCounts "longest-lease-counts" Lease [crashes = 0, elections = 1, shorten = true];
    /// Nothing is granted while a replacement is under way.
    NoGrantWhileReplacing "no-grant-while-replacing" Lease [crashes = 0, epochs = 3];
    /// An epoch that was vacated stays so.
    VacatedIsFinal "vacated-is-final" Lease [crashes = 0];
    /// A vacated epoch is durable before it is told.
    VacatedIsDurable "vacated-is-durable" Lease [];
    /// The switch is armed before the first command that could open the server.
    ArmedFirst "armed-first" Lease [crashes = 0, epochs = 3];
    /// A deadline that was armed for an older epoch does not stand for a newer one.
    ArmedForOneEpoch "armed-for-one-epoch" Lease [crashes = 0, epochs = 3, shorten = true];
    /// A grant matches one request.
    GrantMatchesRequest "grant-matches-request" Lease [crashes = 0, requests = 2];
    /// A suspended server resumes only under an unexpired lease.
    ResumeNeedsLease "resume-needs-lease" Lease [crashes = 0];
    /// That lease is for the epoch in which the server was suspended.
    ResumeInSameEpoch "resume-in-same-epoch" Lease [crashes = 0];
    /// A failover is not cancelled once its promotion has been proposed.
    NoResumeAfterProposal "no-resume-after-proposal" Lease [crashes = 0];
    /// A sole voter's supervisor enforces the lease again before another member votes.
    FenceBeforeSecondVoter "fence-before-second-voter" Lease [crashes = 0, sole_voter = true];
}

/// Which safeguards are on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Safeguards(u64);

// === impl Safeguards ===

impl Safeguards {
    /// All of them.
    pub const ALL: Self = Self(u64::MAX);

    /// All but one more.
    #[must_use]
    pub fn without(self, safeguard: Safeguard) -> Self {
        Self(self.0 & !(1 << safeguard as u64))
    }

    /// Whether it is on.
    #[must_use]
    pub fn has(self, safeguard: Safeguard) -> bool {
        self.0 & (1 << safeguard as u64) != 0
    }
}

// === impl Part ===

impl Part {
    /// Its name on the command line: `--part NAME`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Lease => "lease",
        }
    }

    /// The one of that name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        [Self::Data, Self::Lease].into_iter().find(|part| part.name() == name)
    }
}

// === impl Safeguard ===

impl Safeguard {
    /// The one of that name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|safeguard| safeguard.name() == name)
    }
}
