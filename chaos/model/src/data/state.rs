//! The state of the data model.

use crate::options::Bounds;

pub(super) const MEMBERS_MAX: usize = 4;
pub(super) const WRITES_MAX: usize = 4;
pub(super) const BALLOTS_MAX: usize = 8;
pub(super) const NO_MEMBER: u8 = u8::MAX;

/// A bit mask of members.
pub(super) type Set = u8;
/// The writes that a server has: one bit for each, in the order in which they were executed.
pub(super) type History = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Data {
    pub raft: RaftState,
    /// The coordinator of the newest term.
    pub coordinator: Coordinator,
    pub members: [Member; MEMBERS_MAX],
    /// All orders ever sent, indexed by ballot.
    pub orders: [Orders; BALLOTS_MAX],
    /// Proposals in flight, from the primary's agent and from its previous process.
    pub proposals: [Option<SetSync>; 2],
    /// The number of client writes so far.
    pub written: u8,
    /// For each write, the epoch in which it was acknowledged to the client, or 0.
    pub acked_in: [u8; WRITES_MAX],
    pub crashes: u8,
    /// Changes of coordinator so far.
    pub elections: u8,
}

/// The replicated state that Raft has committed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct RaftState {
    pub epoch: u8,
    /// The primary of `epoch`.
    pub primary: u8,
    /// All members that were ever selected as primary.
    pub ever_primary: Set,
    /// The sync version. Each promotion and each `SetSync` increments it.
    pub version: u8,
    /// The sync set.
    pub set: Set,
    /// Whether commits wait for replicas. `false` means `Degraded`.
    pub sync: bool,
    /// The writes that every candidate for promotion must have.
    pub min_position: History,
    /// The rebooted members whose lost writes `min_position` covers.
    pub covered: Set,
}

/// The coordinator's volatile state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Coordinator {
    /// The number of the newest failover attempt or election.
    pub ballot: u8,
    /// Whether a failover is in progress.
    pub in_failover: bool,
    /// The history that each frozen member has reported.
    pub replies: [Option<History>; MEMBERS_MAX],
    /// A proposed promotion that is neither committed nor rejected.
    pub pending: Option<Promotion>,
}

/// A proposal that selects the primary of the next epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Promotion {
    pub member: u8,
    /// The epoch that the compare-and-swap expects.
    pub epoch: u8,
    /// The sync version that the compare-and-swap expects.
    pub version: u8,
    /// The candidate's history.
    pub min_position: History,
    /// The members whose replies were counted.
    pub counted: Set,
}

/// The primary's proposal to change the sync set or mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SetSync {
    pub proposer: u8,
    pub epoch: u8,
    /// The sync version that the compare-and-swap expects.
    pub version: u8,
    pub set: Set,
    /// `false`: `Degraded`.
    pub sync: bool,
    /// The new minimum promotion position, if any.
    pub min_position: Option<History>,
    /// The members that were known to have lost writes when `min_position` was read.
    pub covers: Set,
    /// Whether the proposer releases its commits once this is committed.
    pub release: bool,
    /// `false` once the proposing agent has crashed.
    pub awaited: bool,
}

/// The orders sent under one ballot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Orders {
    /// Freeze for this epoch; 0: no such order.
    pub freeze: u8,
    /// Follow this epoch's primary, which is to be promoted; 0: no such order.
    pub epoch: u8,
    pub primary: u8,
    /// The sync version when the order was sent.
    pub version: u8,
    /// The sync set when the order was sent.
    pub set: Set,
    /// Whether the primary's commits must wait for replicas.
    pub sync: bool,
}

/// One member: agent and server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Member {
    /// The server's writes. All are durable unless [`Bounds::memory`] is set.
    pub history: History,
    /// With [`Bounds::memory`], the writes that are certainly on disk.
    pub synced: History,
    /// A reboot may have lost writes that it acknowledged.
    pub lost_writes: bool,
    pub server: Server,
    pub record: Record,
    pub view: SyncView,
    /// Only used on a primary.
    pub step: SyncStep,
    /// On a primary, the replicas that are locked out of its server.
    pub excluded: Set,
    /// The upstream that the server reconnects to at startup. Only set when a safeguard is disabled.
    pub last_upstream: Option<u8>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Server {
    /// No process.
    Down,
    /// Read-only and not replicating.
    #[default]
    Detached,
    /// Replicates from the server of `primary`, whatever that server's epoch is.
    Following { primary: u8, acknowledges: bool },
    /// Has the lease, and is about to become writable.
    Granted {
        epoch: u8,
        /// Whether commits will wait for replicas.
        waits: bool,
    },
    Writable {
        epoch: u8,
        /// Whether commits wait for replicas.
        waits: bool,
    },
}

/// The member's durable record, which survives an agent crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Record {
    /// The newest ballot of an accepted order.
    pub ballot: u8,
    /// The epoch up to which a freeze was promised; 0: none.
    pub frozen: u8,
    /// The newest epoch that was followed or served.
    pub newest: u8,
    /// Its server never writes again in this epoch or an older one.
    pub vacated: u8,
}

/// What a member knows of the sync set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct SyncView {
    /// The newest sync version it knows.
    pub version: u8,
    pub in_set: bool,
}

/// The primary's next step in changing the sync set.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum SyncStep {
    #[default]
    Idle,
    /// The agent's own `Degraded` is committed, so it may release the waiting commits.
    Release,
    /// The agent has restarted, and must commit a proposal of its own before anything else.
    Barrier,
    /// The minimum promotion position was read too early (a safeguard is disabled).
    EarlyPosition(History),
}

impl Data {
    /// Member A is the primary of epoch 1. All others follow it and acknowledge.
    #[must_use]
    pub fn initial(bounds: &Bounds) -> Self {
        let databases = bounds.databases();
        let others: Set = (1..databases).fold(0, |set, member| set | bit(member));
        let record = Record { ballot: 1, newest: 1, ..Record::default() };
        let mut members = [Member::default(); MEMBERS_MAX];
        for member in &mut members[..databases] {
            let server = Server::Following { primary: 0, acknowledges: true };
            *member = Member { server, record, view: SyncView { version: 1, in_set: true }, ..Member::default() };
        }
        members[0].server = Server::Writable { epoch: 1, waits: true };
        members[0].view = SyncView { version: 1, in_set: false };
        let mut orders = [Orders::default(); BALLOTS_MAX];
        orders[1] = Orders { freeze: 0, epoch: 1, primary: 0, version: 1, set: others, sync: true };
        Self {
            raft: RaftState {
                epoch: 1,
                primary: 0,
                ever_primary: 1,
                version: 1,
                set: others,
                sync: true,
                min_position: 0,
                covered: 0,
            },
            coordinator: Coordinator { ballot: 1, in_failover: false, replies: [None; MEMBERS_MAX], pending: None },
            members,
            orders,
            proposals: [None; 2],
            written: 0,
            acked_in: [0; WRITES_MAX],
            crashes: 0,
            elections: 0,
        }
    }

    /// The writes that were acknowledged to clients in `epoch` or an older one.
    #[must_use]
    pub fn acked_up_to(&self, epoch: u8) -> History {
        let acked = (0..WRITES_MAX).filter(|write| (1..=epoch).contains(&self.acked_in[*write]));
        acked.fold(0, |all, write| all | 1 << write)
    }

    /// Whether `replica` is receiving from the writable server `primary`.
    #[must_use]
    pub fn is_attached(&self, replica: usize, primary: usize) -> bool {
        let writable = matches!(self.members[primary].server, Server::Writable { .. });
        let follows = matches!(self.members[replica].server, Server::Following { primary: id, .. } if usize::from(id) == primary);
        let locked_out = self.members[primary].excluded & bit(replica) != 0;
        writable && follows && !locked_out && is_prefix(self.members[replica].history, self.members[primary].history)
    }

    /// Whether `replica` is attached to `primary` and acknowledges its writes.
    #[must_use]
    pub fn acknowledges(&self, replica: usize, primary: usize) -> bool {
        let can_ack = matches!(self.members[replica].server, Server::Following { acknowledges: true, .. });
        can_ack && self.is_attached(replica, primary)
    }

    /// This state, followed by the equivalent state with members B and C swapped.
    pub(super) fn symmetries(&self, bounds: &Bounds) -> Vec<Self> {
        let mut states = vec![*self];
        if bounds.databases() >= 3 && bounds.nofailover == 0 {
            states.push(self.swapped(1, 2));
        }
        states
    }

    fn swapped(&self, one: usize, other: usize) -> Self {
        let id = |id: u8| match usize::from(id) {
            id if id == one => other as u8,
            id if id == other => one as u8,
            _ => id,
        };
        let set = |set: Set| {
            let both = set & (bit(one) | bit(other));
            let one_bit = both == bit(one) || both == bit(other);
            if one_bit { set ^ (bit(one) | bit(other)) } else { set }
        };
        let mut state = *self;
        state.members.swap(one, other);
        state.coordinator.replies.swap(one, other);
        state.raft.primary = id(state.raft.primary);
        (state.raft.set, state.raft.ever_primary) = (set(state.raft.set), set(state.raft.ever_primary));
        state.raft.covered = set(state.raft.covered);
        if let Some(promotion) = &mut state.coordinator.pending {
            (promotion.member, promotion.counted) = (id(promotion.member), set(promotion.counted));
        }
        for orders in &mut state.orders {
            (orders.primary, orders.set) = (id(orders.primary), set(orders.set));
        }
        for proposal in state.proposals.iter_mut().flatten() {
            (proposal.proposer, proposal.set, proposal.covers) = (id(proposal.proposer), set(proposal.set), set(proposal.covers));
        }
        for member in &mut state.members {
            member.excluded = set(member.excluded);
            member.last_upstream = member.last_upstream.map(id);
            if let Server::Following { primary, .. } = &mut member.server {
                *primary = id(*primary);
            }
        }
        state
    }
}

impl Server {
    /// The epoch in which the server is writable or may become so.
    #[must_use]
    pub fn lease_epoch(self) -> Option<u8> {
        match self {
            Self::Granted { epoch, .. } | Self::Writable { epoch, .. } => Some(epoch),
            _ => None,
        }
    }
}

#[must_use]
pub(super) fn bit(member: usize) -> Set {
    1 << member
}

#[must_use]
pub(super) fn is_prefix(part: History, whole: History) -> bool {
    let up_to_last = (1_u16 << (8 - part.leading_zeros())) - 1;
    u16::from(whole) & up_to_last == u16::from(part)
}

#[must_use]
pub(super) fn common_prefix(one: History, other: History) -> History {
    let differ = one ^ other;
    if differ == 0 { one } else { one & ((1 << differ.trailing_zeros()) - 1) }
}
