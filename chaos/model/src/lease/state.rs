//! One state of the model of the lease.

/// Length of a lease, ticks.
pub(super) const LONG: u8 = 2;
/// Length after it was shortened.
pub(super) const SHORT: u8 = 1;
/// What a grantor waits longer than a holder writes, ticks.
pub(super) const MARGIN: u8 = 1;

/// Everything.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Lease {
    /// What Raft has committed.
    pub agreed: Agreed,
    /// The leaders' memory.
    pub leader: Leader,
    /// Both members.
    pub members: [Member; 2],
    /// Ticks that members' clocks have lost.
    pub lost: u8,
    /// Crashes so far.
    pub crashes: u8,
    /// Elections so far.
    pub elections: u8,
}

/// The replicated state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Agreed {
    /// The newest epoch.
    pub epoch: u8,
    /// Who is appointed in it.
    pub primary: u8,
    /// The length of a lease now.
    pub lease: u8,
    /// The longest that was valid in this epoch.
    pub longest: u8,
    /// The primary is the only member.
    pub alone: bool,
    /// Other members vote, so the cluster can decide without the primary.
    pub others_vote: bool,
}

/// Who leads, and what the two that may lead remember.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Leader {
    /// Who was elected last. The other may not know it yet.
    pub office: u8,
    /// Who ever led: a bit each.
    pub led: u8,
    /// Ticks until the grants that each of them gave are over.
    pub granted: [u8; 2],
    /// Ticks until the grants of predecessors are over.
    pub inherited: u8,
    /// Whether a replacement is under way.
    pub replacing: bool,
    /// Whether the primary said that it has vacated the epoch.
    pub told: bool,
    /// Who was proposed, undecided.
    pub undecided: Option<u8>,
    /// A round that was started for no request (a safeguard is off).
    pub round: [bool; 2],
    /// Ticks that a candidate has left of its wait (a safeguard is off).
    pub standing: Option<u8>,
}

/// One member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Member {
    /// Its server.
    pub server: Server,
    /// Its agent's lease: of which epoch.
    pub lease_epoch: u8,
    /// Ticks that are left of it.
    pub lease_left: u8,
    /// Ticks until the supervisor fences; 0: not armed.
    pub armed: u8,
    /// For which epoch.
    pub armed_epoch: u8,
    /// The supervisor ignores the deadline, because the member was the sole voter.
    pub exempt: bool,
    /// Its server never opens again in this epoch or an older one.
    pub vacated: u8,
    /// What it asked for, the newest last.
    pub requests: [Option<Request>; 2],
}

/// A request for a lease.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Request {
    /// For which epoch.
    pub epoch: u8,
    /// Ticks since it was sent, by the sender's clock.
    pub age: u8,
    /// How far it has come.
    pub stage: Stage,
}

/// How far a request has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Stage {
    /// On its way, or with a leader.
    Sent,
    /// A majority has confirmed this leader, after the request arrived.
    Confirmed(u8),
    /// A grant of this length is on its way back.
    Granted(u8),
}

/// A server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Server {
    /// No process.
    Off,
    /// Read-only.
    #[default]
    Closed,
    /// The lease was looked at, the command that opens it has not run yet.
    Opening(u8),
    /// Open for writes.
    Open(u8),
    /// Writable, but stopped by the supervisor at the lease deadline.
    Suspended(u8),
}

// === impl Lease ===

impl Lease {
    /// Like [`Self::first`], before any other member has joined.
    pub(super) fn of_sole_voter() -> Self {
        let mut state = Self::first();
        (state.agreed.alone, state.agreed.others_vote, state.members[0].exempt) = (true, false, true);
        state
    }

    /// A is open in epoch 1, under a fresh lease of a leader that has waited already.
    #[must_use]
    pub fn first() -> Self {
        let open = Member {
            server: Server::Open(1),
            lease_epoch: 1,
            lease_left: LONG,
            armed: LONG,
            armed_epoch: 1,
            ..Member::default()
        };
        Self {
            agreed: Agreed { epoch: 1, primary: 0, lease: LONG, longest: LONG, alone: false, others_vote: true },
            leader: Leader {
                office: 0,
                led: 1,
                granted: [LONG + MARGIN, 0],
                inherited: 0,
                replacing: false,
                told: false,
                undecided: None,
                round: [false; 2],
                standing: None,
            },
            members: [open, Member::default()],
            lost: 0,
            crashes: 0,
            elections: 0,
        }
    }
}
