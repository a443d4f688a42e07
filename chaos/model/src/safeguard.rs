//! The protocol safeguards in the models. Each can be disabled.
//!
//! The *sync set* is the set of replicas whose acknowledgements count for a commit. The *minimum promotion position* is a
//! replication position, stored in Raft, that a member must have reached to be promoted. In `Degraded` mode the primary commits
//! without waiting for replicas. The *coordinator* is the part of the Raft leader that runs failovers.

use crate::options::Bounds;

macro_rules! safeguards {
    ($($(#[doc = $doc:literal])+ $variant:ident $name:literal $part:ident [$($field:ident = $value:literal),*];)+) => {
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Safeguard {
            $($(#[doc = $doc])+ $variant,)+
        }

        impl Safeguard {
            pub const ALL: &'static [Self] = &[$(Self::$variant),+];

            /// Its name on the command line: `--without NAME`.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)+ }
            }

            #[must_use]
            pub fn part(self) -> Part {
                match self { $(Self::$variant => Part::$part,)+ }
            }

            /// The smallest bounds known to give a counterexample without this safeguard.
            #[must_use]
            #[allow(clippy::needless_update)]
            pub fn bounds(self) -> Bounds {
                match self { $(Self::$variant => Bounds { $($field: $value,)* ..Bounds::small() },)+ }
            }

            /// The description that `--list` prints.
            #[must_use]
            pub fn description(self) -> &'static str {
                match self { $(Self::$variant => concat!($($doc),+),)+ }
            }
        }
    };
}

/// The part of the protocol that a model covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// [`crate::data`].
    Data,
    /// [`crate::lease`].
    Lease,
    /// [`crate::fencing`].
    Fencing,
}

safeguards! {
    /// A member durably records a freeze (it stops receiving for a failover) before it replies.
    FreezeIsDurable "freeze-is-durable" Data [];
    /// A restarted server does not resume replication by itself.
    ServersStartDetached "servers-start-detached" Data [client_visible_only = true];
    /// Members refuse orders with an older ballot (the number of an election or failover attempt).
    OrdersCarryBallots "orders-carry-ballots" Data [];
    /// A new coordinator orders nothing before an entry of its own term is applied.
    OwnTermEntryFirst "own-term-entry-first" Data [elections = 1];
    /// A failover is not cancelled while its promotion is pending.
    AwaitPendingPromotion "undecided-appoint-is-waited-for" Data [];
    /// A promotion is rejected if the sync set has changed.
    PromotionChecksVersion "appoint-checks-sync-version" Data [];
    /// A failover needs more than `s - k` replies (sync set size minus required acks). A majority is not enough.
    RepliesOverlapAckQuorum "answers-exceed-set-minus-acks" Data [members = 4];
    /// The receiver stops before the member reports its position.
    StopThenReport "stop-then-report" Data [];
    /// A candidate must have every write that the counted members reported, including members that must not be promoted.
    NofailoverRepliesCount "union-of-all-answers" Data [nofailover = 2];
    /// A candidate must have the minimum promotion position.
    MinPositionRequired "floor-is-required" Data [epochs = 3, ballots = 4];
    /// A promotion records a minimum promotion position.
    MinPositionAtPromotion "floor-at-appoint" Data [epochs = 3, ballots = 4];
    /// A sync set change records a minimum promotion position.
    MinPositionAtSetSync "floor-at-set-sync" Data [];
    /// A smaller sync set takes effect on the server before it is committed to Raft.
    ShrinkOnServerFirst "tighten-server-first" Data [client_visible_only = true];
    /// `Degraded` mode is committed to Raft before waiting client commits are released.
    CommitThenRelease "commit-then-release" Data [];
    /// An agent releases waiting commits only after a `Degraded` that it proposed itself.
    OwnDegradedCommit "own-degraded-commit" Data [crashes = 2, sync_versions = 6];
    /// A member acknowledges only while it is in the sync set.
    OnlySyncSetAcknowledges "only-the-set-acknowledges" Data [client_visible_only = true];
    /// The minimum promotion position is read only after commits have begun to wait for replicas.
    MinPositionAfterSyncWait "floor-after-rule" Data [];
    /// The sync rule (the server's wait for replicas) is verified to be in effect before it is committed.
    SyncWaitVerified "rule-is-proved" Data [];
    /// A member of the sync set does not discard its data for a reclone.
    SyncReplicaKeepsData "set-member-keeps-data" Data [];
    /// A member's view of the sync set never goes back, even after an agent restart.
    SyncViewIsMonotonic "view-never-goes-back" Data [crashes = 2, client_visible_only = true];
    /// A frozen member does not discard its data for a reclone.
    FrozenKeepsData "promise-keeps-data" Data [];
    /// The sync rule does not change while a proposal is pending.
    OneChangeAtATime "one-act-at-a-time" Data [client_visible_only = true];
    /// While `Degraded`, only the current primary can be promoted.
    DegradedRefusesFailover "degraded-refuses-failover" Data [];
    /// The wait for replicas takes effect before the server becomes writable.
    SyncWaitBeforeWrites "rule-before-open" Data [epochs = 3, ballots = 4];
    /// The coordinator uses the committed number of required acknowledgements, not the desired one.
    CommittedAcksCount "committed-acks-count" Data [];
    /// The removal of a member leaves the sync set as it is.
    RemovalKeepsSyncSet "removal-keeps-the-set" Data [client_visible_only = true];
    /// A member durably records the newest epoch in which it followed a primary.
    NewestEpochIsDurable "newest-epoch-is-durable" Data [];
    /// A former primary is promoted with all others in its sync set, because they may still be attached to it.
    RepromotionUsesFullSyncSet "returning-primary-counts-all" Data [epochs = 4, ballots = 5];
    /// Writes that a replica has acknowledged survive a crash of its server.
    ReceivedIsDurable "received-is-durable" Data [];
    /// The reply of a member that lost unsynced writes in a reboot does not count.
    RebootedNotCounted "forgetful-are-silent" Data [memory_acks = true];
    /// A rebooted member counts again only when it has caught up with the minimum promotion position.
    CatchUpAfterReboot "caught-up-first" Data [memory_acks = true];
    /// The position that a rebooted member must reach is read after the reboot.
    PositionAfterReboot "loss-before-floor" Data [memory_acks = true];
    /// A candidate that rebooted after its selection is promoted only if it still has the minimum promotion position.
    RecheckAfterReboot "forgetful-hold-the-floor" Data [memory_acks = true];
    /// A freeze for an older epoch does not prevent promoting the current primary again.
    OldEpochFreezeIgnored "old-freeze-is-void" Data [crashes = 0, epochs = 3, ballots = 4, sync_versions = 1];
    /// In `strict` mode, a replica can join the sync set while no member of the set acknowledges.
    JoinsWithoutAck "joins-without-ack" Data [strict = true, epochs = 1];
    /// A restarted agent commits a proposal of its own before it calls an eviction off.
    BarrierBeforeReadmission "barrier-before-readmission" Data [strict = true];
    /// In `strict` mode, a replica that cannot leave the sync set is recloned inside it.
    ReclonesInsideSet "reclones-inside-set" Data [strict = true, crashes = 2, epochs = 1];
    /// A replica that is recloned inside the sync set reports its writes as lost.
    RecloneReportsLoss "reclone-reports-loss" Data [strict = true];
    /// Clocks drift apart by less than the lease's safety margin.
    ClocksWithinMargin "clocks-within-margin" Lease [crashes = 0];
    /// A lease is granted only after a majority has confirmed the leader.
    MajorityConfirms "majority-confirms" Lease [crashes = 0, elections = 1];
    /// The majority confirms the leader after the lease request has arrived, not before.
    RoundAfterRequest "round-after-request" Lease [crashes = 0, elections = 1];
    /// The holder counts its lease from the time it sent the request.
    DeadlineFromSending "deadline-from-sending" Lease [crashes = 0];
    /// A new leader waits until the leases that its predecessors granted have expired.
    NewLeaderWaits "new-leader-waits" Lease [crashes = 0, elections = 1];
    /// A new leader's wait for old leases begins when the votes are counted.
    LeaseWaitFromElection "wait-from-votes" Lease [crashes = 0, elections = 1];
    /// A re-elected leader does not rely on what it knew in an earlier term.
    ReelectionResets "leader-forgets" Lease [crashes = 0, elections = 2];
    /// A new leader waits for the longest lease of the epoch.
    LongestLeaseCounts "longest-lease-counts" Lease [crashes = 0, elections = 1, may_shorten_lease = true];
    /// No lease is granted during a failover.
    NoGrantInFailover "no-grant-while-replacing" Lease [crashes = 0, epochs = 3];
    /// A primary never resumes an epoch that it has vacated (given up).
    VacatedIsFinal "vacated-is-final" Lease [crashes = 0];
    /// A member durably records a vacated epoch before it reports it.
    VacatedIsDurable "vacated-is-durable" Lease [];
    /// The supervisor gets its fencing deadline before any command that could make the server writable.
    DeadlineBeforeWrites "armed-first" Lease [crashes = 0, epochs = 3];
    /// A deadline that was armed for an older epoch does not cover a newer one.
    DeadlinePerEpoch "armed-for-one-epoch" Lease [crashes = 0, epochs = 3, may_shorten_lease = true];
    /// A lease grant applies only to the request that it answers.
    GrantMatchesRequest "grant-matches-request" Lease [crashes = 0, requests = 2];
    /// A suspended server resumes only under an unexpired lease.
    ResumeNeedsLease "resume-needs-lease" Lease [crashes = 0];
    /// A suspended server resumes only under a lease for the epoch in which it was suspended.
    ResumeInSameEpoch "resume-in-same-epoch" Lease [crashes = 0];
    /// A failover is not cancelled once its promotion has been proposed.
    NoResumeAfterProposal "no-resume-after-proposal" Lease [crashes = 0];
    /// A sole voter's supervisor enforces the lease again before another member votes.
    FenceBeforeSecondVoter "fence-before-second-voter" Lease [crashes = 0, sole_voter = true];
    /// A member takes over only after a fence device has confirmed that its peer is off.
    OffIsConfirmed "off-is-confirmed" Fencing [client_visible_only = true];
    /// A member that has booted may not fence until its peer has answered.
    BootDisarms "boot-disarms" Fencing [client_visible_only = true];
    /// The peer's answer counts only if the member's Raft log has the peer's last takeover.
    ArmingNeedsCurrentLog "arming-needs-current-log" Fencing [client_visible_only = true];
    /// The answer of a peer that is fencing does not count.
    FencerArmsNobody "fencer-arms-nobody" Fencing [client_visible_only = true];
    /// A restarted agent may not fence until its peer has answered.
    RestartDisarms "restart-disarms" Fencing [client_visible_only = true];
    /// A member that was suspended may not fence or take over until its peer has answered.
    PauseDisarms "pause-disarms" Fencing [client_visible_only = true];
    /// A takeover checks again that the member has not begun to give up its vote.
    TakeoverRechecksVoters "takeover-rechecks-voters" Fencing [client_visible_only = true];
    /// A replica does not fence if its Raft log has a `Degraded` entry, even one that is not known to be committed.
    UnappliedEntriesCount "unapplied-entries-count" Fencing [];
}

/// A bit mask of the enabled safeguards.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Safeguards(u128);

impl Safeguards {
    pub const ALL: Self = Self(u128::MAX);

    #[must_use]
    pub fn without(self, safeguard: Safeguard) -> Self {
        Self(self.0 & !(1 << safeguard as u32))
    }

    #[must_use]
    pub fn has(self, safeguard: Safeguard) -> bool {
        self.0 & (1 << safeguard as u32) != 0
    }
}

impl Part {
    pub const ALL: [Self; 3] = [Self::Data, Self::Lease, Self::Fencing];

    /// Its name on the command line: `--part NAME`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Data => "data",
            Self::Lease => "lease",
            Self::Fencing => "fencing",
        }
    }

    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|part| part.name() == name)
    }
}

impl Safeguard {
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|safeguard| safeguard.name() == name)
    }
}
