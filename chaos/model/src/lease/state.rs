//! The state of the lease model.

/// The initial lease length, in ticks.
pub(super) const LONG_LEASE: u8 = 2;
/// The length after an operator has shortened the lease.
pub(super) const SHORT_LEASE: u8 = 1;
/// The allowance for clock drift: the leader waits this many ticks longer than the holder writes.
pub(super) const DRIFT_MARGIN: u8 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaseState {
    pub raft: RaftState,
    pub leader: Leader,
    pub members: [Member; 2],
    /// The total ticks that the members' clocks have missed.
    pub drift: u8,
    pub crashes: u8,
    pub elections: u8,
}

/// The replicated state that Raft has committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RaftState {
    pub epoch: u8,
    /// The primary of `epoch`.
    pub primary: u8,
    /// The current lease length.
    pub lease_ticks: u8,
    /// The longest lease length that was in effect in this epoch.
    pub max_lease_ticks: u8,
    /// The primary is the only member.
    pub sole_member: bool,
    /// Other members vote, so the cluster can decide without the primary.
    pub others_vote: bool,
}

/// The volatile state of the two agents that can be Raft leader.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Leader {
    /// The agent that was elected last. The other one may not know that yet.
    pub current: u8,
    /// A bit mask of the agents that have been leader.
    pub ever_led: u8,
    /// For each agent, the ticks until its grants expire.
    pub grant_ticks_left: [u8; 2],
    /// Ticks until the grants of previous leaders expire.
    pub inherited_ticks_left: u8,
    pub in_failover: bool,
    /// The primary has reported that it permanently stopped writing in this epoch.
    pub primary_vacated: bool,
    /// The member whose promotion is proposed but not yet committed.
    pub pending_promotion: Option<u8>,
    /// For each agent, whether a majority confirmed its leadership before the lease request arrived. Only set if the safeguard
    /// `RoundAfterRequest` is disabled.
    pub early_round: [bool; 2],
    /// Ticks left of a candidate's wait for old leases to expire, which it began before the votes were counted. Only set if the
    /// safeguard `LeaseWaitFromElection` is disabled.
    pub early_wait: Option<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Member {
    pub server: Server,
    pub lease_epoch: u8,
    /// Ticks until the agent's lease expires.
    pub lease_left: u8,
    /// Ticks until the supervisor fences the server. 0 if it has no deadline.
    pub ticks_until_fence: u8,
    /// The epoch to which the supervisor's deadline applies.
    pub armed_epoch: u8,
    /// The supervisor ignores the deadline, because the member was the sole voter.
    pub fencing_exempt: bool,
    /// The server never becomes writable again in this epoch or an older one.
    pub vacated_epoch: u8,
    /// Lease requests in flight, newest last.
    pub requests: [Option<Request>; 2],
}

/// A request for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    pub epoch: u8,
    /// Ticks since it was sent, by the sender's clock.
    pub age: u8,
    pub stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    /// In flight, or waiting at a leader.
    Sent,
    /// After the request arrived, a majority has confirmed that the agent with this number is still the Raft leader.
    Confirmed(u8),
    /// A grant of this length is in flight.
    Granted(u8),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Server {
    /// No process.
    Down,
    #[default]
    ReadOnly,
    /// The agent has checked the lease of this epoch, but the command that allows writes has not run yet.
    Promoting(u8),
    Writable(u8),
    /// Writable, but stopped by the supervisor at the lease deadline.
    Suspended(u8),
}

impl LeaseState {
    /// Like [`Self::initial`], before any other member has joined.
    pub(super) fn sole_voter() -> Self {
        let mut state = Self::initial();
        (state.raft.sole_member, state.raft.others_vote, state.members[0].fencing_exempt) = (true, false, true);
        state
    }

    /// Member A is writable in epoch 1 under a fresh lease. All leases granted by earlier leaders have expired.
    #[must_use]
    pub fn initial() -> Self {
        let primary = Member {
            server: Server::Writable(1),
            lease_epoch: 1,
            lease_left: LONG_LEASE,
            ticks_until_fence: LONG_LEASE,
            armed_epoch: 1,
            ..Member::default()
        };
        Self {
            raft: RaftState {
                epoch: 1,
                primary: 0,
                lease_ticks: LONG_LEASE,
                max_lease_ticks: LONG_LEASE,
                sole_member: false,
                others_vote: true,
            },
            leader: Leader {
                current: 0,
                ever_led: 1,
                grant_ticks_left: [LONG_LEASE + DRIFT_MARGIN, 0],
                inherited_ticks_left: 0,
                in_failover: false,
                primary_vacated: false,
                pending_promotion: None,
                early_round: [false; 2],
                early_wait: None,
            },
            members: [primary, Member::default()],
            drift: 0,
            crashes: 0,
            elections: 0,
        }
    }
}
