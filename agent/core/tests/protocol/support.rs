//! Fixtures: a three-member cluster, a harness for one member, and a clock.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use regent_core::member::{Input, Member, MemberConfig, Op, OpOutcome, Output, Record, ServerFacts};
use regent_core::message::{
    AckedWrites, Answer, FrozenAnswer, Order, PeerSummary, Renew, RenewReply, Report, Role, ServerStatus,
};
use regent_core::position::GtidSet;
use regent_core::state::{
    Applied, ClusterIdentity, Command, MemberInfo, PromotionDecision, PromotionReason, SyncChange, SyncMode, Tags,
};
use regent_core::{Ballot, Clocks, ClusterState, Deadline, EngineKind, Epoch, MemberId, Nonce, Position, Settings, coordinator};

pub(crate) const A: MemberId = MemberId(1);
pub(crate) const B: MemberId = MemberId(2);
pub(crate) const C: MemberId = MemberId(3);
pub(crate) const ORIGIN_UUID: &str = "00000001-0000-4000-8000-000000000000";
pub(crate) const NONCE: Nonce = Nonce(7);
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(4);

pub(crate) fn clock_at(ms: u64) -> Clocks {
    Clocks::default().plus(Duration::from_millis(1_000_000 + ms))
}

pub(crate) fn ballot(term: u64, attempt: u64) -> Ballot {
    Ballot { term, attempt }
}

/// The first `count` transactions of the first primary.
pub(crate) fn position(count: u64) -> Position {
    let mut set = GtidSet::default();
    if count > 0 {
        set.insert(ORIGIN_UUID, 1, count);
    }
    Position::Mysql(set)
}

pub(crate) fn member_info(tags: Tags) -> MemberInfo {
    MemberInfo { database_address: "127.0.0.1:1".to_owned(), tags, ..MemberInfo::default() }
}

/// The status of a writable server with `count` transactions.
pub(crate) fn server_facts(count: u64) -> ServerFacts {
    ServerFacts {
        writable: true,
        position: position(count),
        origin: String::new(),
        system_id: String::new(),
        version: String::new(),
        receiver: None,
        acknowledges: false,
        diverged: false,
        error: String::new(),
        lag_ms: 0,
        unapplied: None,
        unapplied_bytes: None,
        open: true,
        waits_at: None,
        outdated: false,
    }
}

/// A cluster of A, B and C before its first promotion.
pub(crate) fn created_cluster() -> ClusterState {
    let members: BTreeMap<MemberId, MemberInfo> = [A, B, C].into_iter().map(|id| (id, member_info(Tags::default()))).collect();
    let created = ClusterIdentity { name: "t".to_owned(), cluster_id: "t".to_owned(), generation: 1, engine: EngineKind::Mysql };
    let mut state = ClusterState::default();
    assert_eq!(state.apply(Command::Create { created, settings: Settings::fast(), members }), Applied::Changed);
    state
}

pub(crate) fn promotion(state: &ClusterState, member: MemberId, count: u64, replied: &[MemberId]) -> PromotionDecision {
    PromotionDecision {
        member,
        epoch: state.epoch,
        sync_version: state.sync.version,
        floor: position(count),
        origin: ORIGIN_UUID.to_owned(),
        system_id: String::new(),
        answered: replied.iter().copied().collect(),
        reason: PromotionReason::Crash,
        why: "crash".to_owned(),
        in_vain: 0,
        at_ms: 0,
        phases_ms: BTreeMap::new(),
        lost: 0,
        forced: false,
        life: None,
    }
}

/// A is primary of epoch 1, B and C are in the sync set, and commits wait for one acknowledgement.
pub(crate) fn serving_cluster() -> ClusterState {
    let mut state = created_cluster();
    let first = promotion(&state, A, 0, &[]);
    assert_eq!(state.apply(Command::Appoint(first)), Applied::Changed);
    assert_eq!(state.apply(Command::Serving { member: A, epoch: Epoch(1), phases_ms: BTreeMap::new() }), Applied::Changed);
    assert_eq!(state.sync.members, BTreeSet::from([B, C]));
    state
}

/// Commits `members` as the sync set, as the primary would.
pub(crate) fn set_sync_members(state: &mut ClusterState, members: &[MemberId]) {
    let change = SyncChange {
        member: state.primary.as_ref().expect("a primary").member,
        epoch: state.epoch,
        version: state.sync.version,
        mode: SyncMode::Sync,
        members: members.iter().copied().collect(),
        required_acks: 1,
        floor: state.sync.floor.clone().or_else(|| Some(position(1))),
        recalled: BTreeMap::new(),
    };
    assert_eq!(state.apply(Command::SetSync(change)), Applied::Changed);
}

/// The lease renewal of member `from` in [`serving_cluster`].
pub(crate) fn renew(from: MemberId, leaving: bool) -> Box<Renew> {
    let role = if from == A { Role::Primary } else { Role::Replica };
    let report = Report {
        server: ServerStatus::Running,
        role,
        epoch: Epoch(1),
        position: Some(position(9)),
        leaving,
        ..Report::default()
    };
    let lease_for = (from == A).then_some(Epoch(1));
    Box::new(Renew { from, incarnation: 1, request: 1, nonce: Some(NONCE), lease_for, report })
}

/// A member state machine with its last persisted record and its clock.
pub(crate) struct Harness {
    pub(crate) member: Member,
    pub(crate) persisted: Record,
    pub(crate) now: u64,
}

impl Harness {
    /// Returns member B just after its agent has started. The supervisor has reported that the MySQL server is already running.
    pub(crate) fn start(record: Record, state: &ClusterState) -> Self {
        Self::with_engine(EngineKind::Mysql, record, state)
    }

    /// Like [`Harness::start`], with a server of `engine`.
    pub(crate) fn with_engine(engine: EngineKind, record: Record, state: &ClusterState) -> Self {
        let mut harness = Self::unconnected(engine, record, state);
        harness.step(Input::SupervisorUp { nonce: NONCE, running: true, armed: None, empty: false });
        harness
    }

    /// B before it has connected to its supervisor.
    pub(crate) fn unconnected(engine: EngineKind, record: Record, state: &ClusterState) -> Self {
        Self::booted(1, engine, record, state)
    }

    /// Like [`Harness::unconnected`], on a machine with boot id `boot`.
    pub(crate) fn booted(boot: u64, engine: EngineKind, record: Record, state: &ClusterState) -> Self {
        let mut harness = Self::stateless(boot, engine, record);
        harness.step(Input::State(Arc::new(state.clone())));
        harness
    }

    /// B before it has any cluster state.
    pub(crate) fn stateless(boot: u64, engine: EngineKind, record: Record) -> Self {
        let config = MemberConfig {
            id: B,
            witness: false,
            engine,
            incarnation: 1,
            database_address: "127.0.0.1:1".to_owned(),
            boot,
            drain: DRAIN_TIMEOUT,
        };
        Self { member: Member::new(config, record.clone()), persisted: record, now: 0 }
    }

    /// Handles one input. Nothing is persisted until [`Harness::persist`].
    pub(crate) fn step(&mut self, input: Input) -> Vec<Output> {
        self.now += 1;
        self.member.step(clock_at(self.now), input)
    }

    /// Persists the newest record in `outputs`.
    pub(crate) fn persist(&mut self, outputs: &[Output]) -> Vec<Output> {
        let newest = outputs.iter().rev().find_map(|output| match output {
            Output::Persist { seq, record } => Some((*seq, record.clone())),
            _ => None,
        });
        let Some((seq, record)) = newest else { return Vec::new() };
        self.persisted = record;
        self.step(Input::Persisted { seq })
    }

    /// Delivers an order, and persists the resulting record.
    pub(crate) fn order(&mut self, order: Order) -> Vec<Output> {
        let mut outputs = self.step(Input::Order { token: 1, order });
        outputs.extend(self.persist(&outputs.clone()));
        outputs
    }

    /// Sends a freeze (stop receiving and report the position) to the member at `count` transactions, and returns its reply.
    pub(crate) fn freeze(&mut self, ballot: Ballot, epoch: Epoch, count: u64) -> Option<Answer> {
        let outputs = self.order(Order::Freeze { ballot, epoch, reach: None, forced: false });
        let id = op(&outputs).map(|(id, _)| id)?;
        answer(&self.step(Input::OpDone { id, outcome: ready_at(count) }))
    }
}

/// The outcome of a start or freeze: the server has `count` transactions and can be promoted.
pub(crate) fn ready_at(count: u64) -> OpOutcome {
    OpOutcome::Held { position: position(count), origin: String::new(), system_id: String::new(), unfit: None }
}

/// The outcome of following a primary from which the member has diverged.
pub(crate) fn diverged() -> OpOutcome {
    OpOutcome::Failed { reason: "holds more than the primary".to_owned(), refused: false, diverged: true, unknown: false }
}

pub(crate) fn follow(ballot: Ballot, epoch: Epoch, primary: MemberId) -> Order {
    Order::Follow { ballot, epoch, primary, sync_version: 1, in_sync_set: true, primary_holds: Some(position(0)), donor: None }
}

pub(crate) fn answer(outputs: &[Output]) -> Option<Answer> {
    outputs.iter().find_map(|output| match output {
        Output::Answer { answer, .. } => Some(answer.clone()),
        _ => None,
    })
}

pub(crate) fn op(outputs: &[Output]) -> Option<(u64, Op)> {
    outputs.iter().find_map(|output| match output {
        Output::Op { id, op } => Some((*id, op.clone())),
        _ => None,
    })
}

pub(crate) fn refused(outputs: &[Output]) -> bool {
    matches!(answer(outputs), Some(Answer::Refused { .. }))
}

/// The id of B's lease request for epoch 2.
pub(crate) fn lease_request_id(outputs: &[Output]) -> Option<u64> {
    outputs.iter().find_map(|output| match output {
        Output::Renew(renew) if renew.lease_for == Some(Epoch(2)) => Some(renew.request),
        _ => None,
    })
}

/// The ballot, if `output` sends a freeze order.
pub(crate) fn sent_freeze_ballot(output: &coordinator::Output) -> Option<Ballot> {
    if let coordinator::Output::Send { order: Order::Freeze { ballot, .. }, .. } = output { Some(*ballot) } else { None }
}

/// The ids of the Raft read-index rounds in `outputs`.
pub(crate) fn read_index_ids(outputs: &[coordinator::Output]) -> Vec<u64> {
    let read = |output: &coordinator::Output| if let coordinator::Output::Read { id } = output { Some(*id) } else { None };
    outputs.iter().filter_map(read).collect()
}

/// The freeze reply of a replica in epoch 1 with nine transactions.
pub(crate) fn frozen_answer(ballot: Ballot) -> FrozenAnswer {
    FrozenAnswer {
        ballot,
        epoch: Epoch(1),
        position: position(9),
        origin: String::new(),
        unfit: None,
        memory: AckedWrites::Whole,
        received: None,
        life: None,
        lives: None,
        lease_request: None,
    }
}

/// The summary that B receives about a replica with nine transactions.
pub(crate) fn peer(member: MemberId, acknowledges: bool) -> PeerSummary {
    PeerSummary {
        member,
        age_ms: 0,
        sync_version: 9,
        acknowledges,
        followed: Epoch(2),
        wants_reclone: false,
        position: Some(position(9)),
        lag_ms: Some(0),
        unapplied: None,
        receives: false,
        memory: AckedWrites::Whole,
        wrong: false,
        stalled: false,
    }
}

/// Orders B to serve epoch 2, and returns the grant for its lease request.
pub(crate) fn lease_grant(b: &mut Harness) -> Option<Input> {
    let mut outputs = b.order(promote(3, Epoch(2)));
    outputs.extend(b.step(Input::Tick));
    let request = lease_request_id(&outputs)?;
    Some(Input::Renewed(RenewReply::Granted { request, epoch: Epoch(2), lease_ms: 1000, peers: Vec::new(), sole_voter: false }))
}

/// Grants a lease and arms the dead-man's switch. Returns the promote operation.
pub(crate) fn start_promotion(b: &mut Harness) -> Option<(u64, Op)> {
    let grant = lease_grant(b)?;
    let (epoch, deadline) = armed_deadline(&b.step(grant))?;
    op(&b.step(Input::Armed { epoch, deadline, ok: true }))
}

/// B, which serves epoch 2.
pub(crate) fn promoted_primary() -> Harness {
    let mut b = Harness::start(Record::default(), &serving_cluster());
    let (id, _) = start_promotion(&mut b).expect("the promotion starts");
    b.step(Input::OpDone { id, outcome: OpOutcome::Done });
    b
}

pub(crate) fn promote(term: u64, epoch: Epoch) -> Order {
    Order::Promote {
        ballot: ballot(term, 1),
        epoch,
        grant: None,
        sync_version: 2,
        required_acks: 1,
        timeline: None,
        commit_ms: 0.0,
    }
}

pub(crate) fn armed_deadline(outputs: &[Output]) -> Option<(Epoch, Deadline)> {
    outputs.iter().find_map(|output| match output {
        Output::Arm { epoch, deadline } => Some((*epoch, *deadline)),
        _ => None,
    })
}

/// Defines `$all`, the variant names of the enum `$kind`, and the function `$name`, which returns a value's variant name. A new
/// variant causes a compile error until it is listed. [`assert_covered`] then requires a test case for it.
macro_rules! variants {
    ($all:ident, $name:ident, $kind:ident: $($variant:ident)+) => {
        const $all: &[&str] = &[$(stringify!($variant)),+];

        fn $name(value: &$kind) -> &'static str {
            match value {
                $($kind::$variant { .. } => stringify!($variant)),+
            }
        }
    };
}
pub(crate) use variants;

/// Asserts that the cases of a table-driven test cover every variant.
#[track_caller]
pub(crate) fn assert_covered(all: &[&str], covered: &BTreeSet<&str>) {
    let missing: Vec<_> = all.iter().filter(|name| !covered.contains(*name)).collect();
    assert!(missing.is_empty(), "no test case covers {missing:?}");
}
