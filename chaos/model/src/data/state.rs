//! The state of the data model.

use crate::options::Bounds;

pub(super) const MEMBERS_MAX: usize = 4;
pub(super) const WRITES_MAX: usize = 4;
pub(super) const BALLOTS_MAX: usize = 8;
pub(super) const NO_MEMBER: u8 = u8::MAX;

/// A bit mask of members.
pub(super) type MemberSet = u8;
/// The writes that a server has: one bit for each, in the order in which they were executed.
pub(super) type History = u8;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct DataState {
    pub raft: RaftState,
    /// The failover coordinator, which is the newest Raft leader.
    pub coordinator: Coordinator,
    pub members: [Member; MEMBERS_MAX],
    /// All orders that coordinators have sent to members, indexed by ballot (see [`Coordinator::ballot`]).
    pub orders: [Orders; BALLOTS_MAX],
    /// Sync set proposals in flight. There are two slots, because a proposal can outlive a crash of the primary's agent.
    pub proposals: [Option<SetSync>; 2],
    /// The number of client writes so far.
    pub write_count: u8,
    /// For each write, the epoch in which it was acknowledged to the client, or 0.
    pub ack_epochs: [u8; WRITES_MAX],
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
    pub ever_primary: MemberSet,
    /// Incremented by each promotion and each `SetSync`.
    pub sync_version: u8,
    /// The replicas that may acknowledge commits.
    pub sync_set: MemberSet,
    /// Whether commits wait for replicas. `false` means `Degraded`.
    pub is_synchronous: bool,
    /// The writes that every candidate for promotion must have.
    pub min_position: History,
    /// The rebooted members that will have regained their lost writes once they reach `min_position`.
    pub covered_members: MemberSet,
}

/// The coordinator's volatile state.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Coordinator {
    /// The number of the newest failover attempt or election.
    pub ballot: u8,
    pub in_failover: bool,
    /// The history that each member reported when it froze (stopped receiving for the failover).
    pub replies: [Option<History>; MEMBERS_MAX],
    /// A proposed promotion that is neither committed nor rejected.
    pub pending_promotion: Option<Promotion>,
}

/// A proposal that selects the primary of the next epoch.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Promotion {
    pub member: u8,
    /// Raft rejects the proposal unless this is still the current epoch.
    pub epoch: u8,
    /// Raft rejects the proposal unless this is still the current [`RaftState::sync_version`].
    pub sync_version: u8,
    /// The candidate's history, which becomes the new [`RaftState::min_position`].
    pub min_position: History,
    /// The sync set members whose reported histories were used to select the candidate.
    pub counted_members: MemberSet,
}

/// The primary's proposal to change the sync set or mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SetSync {
    pub proposer: u8,
    pub epoch: u8,
    /// Raft rejects the proposal unless this is still the current [`RaftState::sync_version`].
    pub sync_version: u8,
    pub sync_set: MemberSet,
    /// Whether commits are to wait for replicas. `false` proposes `Degraded` mode.
    pub is_synchronous: bool,
    /// The new minimum promotion position, if any.
    pub min_position: Option<History>,
    /// The members that were known to have lost writes when `min_position` was read.
    pub covered_members: MemberSet,
    /// Whether the primary releases its waiting client commits once Raft commits this proposal.
    pub releases_commits: bool,
    /// Whether the proposing agent still waits for the outcome. `false` once it has crashed.
    pub proposer_waits: bool,
}

/// The orders sent under one ballot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Orders {
    /// Members must stop receiving from this epoch's primary and report their history. 0 if not ordered.
    pub freeze_epoch: u8,
    /// The epoch in which `primary` must be promoted and the other members must follow it. 0 if not ordered.
    pub epoch: u8,
    pub primary: u8,
    /// The sync version when the order was sent.
    pub sync_version: u8,
    /// The sync set when the order was sent.
    pub sync_set: MemberSet,
    /// Whether the primary's commits must wait for replicas.
    pub is_synchronous: bool,
}

/// One member: agent and server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Member {
    /// The server's writes. All are durable unless [`Bounds::memory_acks`] is set.
    pub history: History,
    /// With [`Bounds::memory_acks`], the writes that are certainly on disk.
    pub flushed_writes: History,
    /// A reboot may have lost writes that this member acknowledged.
    pub lost_writes: bool,
    pub condition: Condition,
    pub server: Server,
    pub record: DurableRecord,
    pub sync_view: SyncView,
    /// Only used on a primary.
    pub sync_step: SyncStep,
    /// On a primary, the replicas that are locked out of its server.
    pub excluded_replicas: MemberSet,
    /// The upstream that the server reconnects to at startup. Only set if the safeguard `ServersStartDetached` is disabled.
    pub last_upstream: Option<u8>,
}

/// Changes only with [`Bounds::strict`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Condition {
    #[default]
    Healthy,
    /// It cannot replicate or be promoted.
    NeedsReclone,
    /// Its server never starts again.
    Lost,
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
    LeaseGranted {
        epoch: u8,
        /// Whether commits will wait for replicas.
        commits_wait: bool,
    },
    Writable {
        epoch: u8,
        /// Whether commits wait for replicas.
        commits_wait: bool,
    },
}

/// The member's durable record, which survives an agent crash.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct DurableRecord {
    /// The newest ballot of an accepted order.
    pub ballot: u8,
    /// The member has promised not to receive or write in this epoch or an older one. 0 if it is not frozen.
    pub frozen_epoch: u8,
    /// The newest epoch in which the member was a replica or the primary.
    pub newest_epoch: u8,
    /// The newest epoch that the member gave up as primary. Its server never writes again in it or an older one.
    pub vacated_epoch: u8,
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
    /// Raft has committed this agent's `Degraded` proposal, so the agent may release the waiting client commits.
    ReleaseCommits,
    /// The agent has restarted, and must commit a proposal of its own before anything else.
    AgentRestarted,
    /// The minimum promotion position, read too early: before commits waited for replicas. Occurs only if the safeguard
    /// `MinPositionAfterSyncWait` is disabled.
    EarlyPosition(History),
}

impl DataState {
    /// Member A is the primary of epoch 1. All others follow it and acknowledge.
    #[must_use]
    pub fn initial(bounds: &Bounds) -> Self {
        let databases = bounds.database_count();
        let others: MemberSet = (1..databases).fold(0, |set, member| set | bit(member));
        let record = DurableRecord { ballot: 1, newest_epoch: 1, ..DurableRecord::default() };
        let mut members = [Member::default(); MEMBERS_MAX];
        for member in &mut members[..databases] {
            let server = Server::Following { primary: 0, acknowledges: true };
            *member = Member { server, record, sync_view: SyncView { version: 1, in_set: true }, ..Member::default() };
        }
        members[0].server = Server::Writable { epoch: 1, commits_wait: true };
        members[0].sync_view = SyncView { version: 1, in_set: false };
        let mut orders = [Orders::default(); BALLOTS_MAX];
        orders[1] = Orders { freeze_epoch: 0, epoch: 1, primary: 0, sync_version: 1, sync_set: others, is_synchronous: true };
        Self {
            raft: RaftState {
                epoch: 1,
                primary: 0,
                ever_primary: 1,
                sync_version: 1,
                sync_set: others,
                is_synchronous: true,
                min_position: 0,
                covered_members: 0,
            },
            coordinator: Coordinator { ballot: 1, in_failover: false, replies: [None; MEMBERS_MAX], pending_promotion: None },
            members,
            orders,
            proposals: [None; 2],
            write_count: 0,
            ack_epochs: [0; WRITES_MAX],
            crashes: 0,
            elections: 0,
        }
    }

    /// The writes that were acknowledged to clients in `epoch` or an older one.
    #[must_use]
    pub fn acked_up_to(&self, epoch: u8) -> History {
        let acked = (0..WRITES_MAX).filter(|write| (1..=epoch).contains(&self.ack_epochs[*write]));
        acked.fold(0, |all, write| all | 1 << write)
    }

    /// Whether the current primary is writable.
    #[must_use]
    pub fn is_serving(&self) -> bool {
        matches!(self.members[usize::from(self.raft.primary)].server, Server::Writable { epoch, .. } if epoch == self.raft.epoch)
    }

    /// Whether any replica acknowledges the writes of `primary`.
    #[must_use]
    pub fn gets_acks(&self, primary: usize) -> bool {
        (0..MEMBERS_MAX).any(|replica| self.acknowledges(replica, primary))
    }

    /// Whether `replica` is receiving from the writable server `primary`.
    #[must_use]
    pub fn is_attached(&self, replica: usize, primary: usize) -> bool {
        let writable = matches!(self.members[primary].server, Server::Writable { .. });
        let follows = matches!(self.members[replica].server, Server::Following { primary: id, .. } if usize::from(id) == primary);
        let locked_out = self.members[primary].excluded_replicas & bit(replica) != 0;
        let follows = follows && self.members[replica].condition == Condition::Healthy;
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
        if bounds.database_count() >= 3 && bounds.nofailover == 0 {
            states.push(self.with_members_swapped(1, 2));
        }
        states
    }

    fn with_members_swapped(&self, one: usize, other: usize) -> Self {
        let id = |id: u8| match usize::from(id) {
            id if id == one => other as u8,
            id if id == other => one as u8,
            _ => id,
        };
        let set = |set: MemberSet| {
            let both = set & (bit(one) | bit(other));
            let one_bit = both == bit(one) || both == bit(other);
            if one_bit { set ^ (bit(one) | bit(other)) } else { set }
        };
        let mut state = *self;
        state.members.swap(one, other);
        state.coordinator.replies.swap(one, other);
        state.raft.primary = id(state.raft.primary);
        (state.raft.sync_set, state.raft.ever_primary) = (set(state.raft.sync_set), set(state.raft.ever_primary));
        state.raft.covered_members = set(state.raft.covered_members);
        if let Some(promotion) = &mut state.coordinator.pending_promotion {
            (promotion.member, promotion.counted_members) = (id(promotion.member), set(promotion.counted_members));
        }
        for orders in &mut state.orders {
            (orders.primary, orders.sync_set) = (id(orders.primary), set(orders.sync_set));
        }
        for proposal in state.proposals.iter_mut().flatten() {
            (proposal.proposer, proposal.sync_set, proposal.covered_members) =
                (id(proposal.proposer), set(proposal.sync_set), set(proposal.covered_members));
        }
        for member in &mut state.members {
            member.excluded_replicas = set(member.excluded_replicas);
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
            Self::LeaseGranted { epoch, .. } | Self::Writable { epoch, .. } => Some(epoch),
            _ => None,
        }
    }
}

#[must_use]
pub(super) fn bit(member: usize) -> MemberSet {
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
