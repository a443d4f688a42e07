//! The decisions of one member about its own server.
//!
//! ```text
//!   Order (ballot) ─┐                        ┌─► Persist, Arm, Kill, Op (one at a time), Announce
//!   supervisor ─────┤  [ Record ] durable    │
//!   probes, status ─┼─►[ Goal   ] ordered ───┼─► Answer, Notice, Renew
//!   state, grants ──┘  [ Server ] as it is   └─► Propose
//! ```
//!
//! Level-triggered: each event updates what is known, then `advance` compares what is with what is ordered and starts the next
//! operation, one at a time on the main lane. The lane of the sync set runs beside it ([`sync`]), because waiting for an
//! acknowledgement must never hold up a fence.

mod advance;
mod apply_time;
mod backoff;
mod dispatch;
mod drain;
mod events;
mod fencing;
mod following;
mod goal;
mod health;
mod health_policy;
mod lease_loop;
mod memory;
mod operation;
mod orders;
mod outage;
mod outcomes;
mod process;
mod promises;
mod reclone;
mod record;
mod report;
mod restoring;
mod server;
mod serving;
mod shutdown;
mod silent_primary;
mod starting;
mod sync;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub use events::{Input, Output};
pub use fencing::Fence;
pub use goal::Goal;
pub use health::{Health, ProbeKind};
pub use operation::{Aid, Op, OpOutcome, ServerFacts};
pub use record::{Exchange, Record};
pub use server::{HeldFacts, Server, What};
pub use silent_primary::Responder;
pub use sync::{AttachedReplica, SyncOp};

use backoff::StartLimiter;
use promises::Vacating;
use reclone::Reclone;

use crate::ids::{EngineKind, Epoch, MemberId, Nonce};
use crate::lease::Holder;
use crate::position::Position;
use crate::state::ClusterState;
use crate::time::{Clocks, Deadline};

/// One member's decisions.
#[derive(Debug)]
pub struct Member {
    pub(crate) config: MemberConfig,
    pub(crate) state: Arc<ClusterState>,
    pub(crate) record: Record,
    pub(crate) persisted: u64,
    pub(crate) persist_next: u64,
    /// What others may be told of `record.vacated`.
    pub(crate) vacated_durable: Epoch,
    /// The sync version by which the receiver is set up.
    pub(crate) receiver_version: u64,
    /// The write of the newest `record.sync_version`.
    pub(crate) version_seq: u64,
    /// The write of the newest `record.unsynced`.
    pub(crate) memory_seq: u64,
    pub(crate) supervisor: Option<Nonce>,
    pub(crate) server: Server,
    pub(crate) goal: Goal,
    pub(crate) goal_seq: u64,
    pub(crate) vacating: Option<Vacating>,
    pub(crate) empty_dir: bool,
    pub(crate) follow_not_before: Option<Clocks>,
    /// Separate from `follow_not_before`, which would delay the return into the sync set.
    pub(crate) disable_acks_not_before: Option<Clocks>,
    /// Since when it should receive, and nothing tries to.
    unheard_since: Option<Clocks>,
    /// See [`Input::FollowAnew`].
    pub(crate) follow_anew: bool,
    /// Failed attempts to follow since the last one that did not.
    pub(crate) follow_failures: u32,
    /// How the server ended while it was being started.
    pub(crate) start_ended: Option<String>,
    /// See [`OpOutcome::Waits`].
    pub(crate) waits: bool,
    /// Others are about to replace the primary, while the server starts.
    pub(crate) deserted: bool,
    pub(crate) admit_not_before: Option<Clocks>,
    /// When the running drain period started.
    drain_since: Option<Clocks>,
    pub(crate) started_at: Option<Clocks>,
    pub(crate) appointed_at: Option<Clocks>,
    /// See [`Op::Promote`].
    pub(crate) timeline: Option<u32>,
    pub(crate) op: Option<RunningOp>,
    pub(crate) op_next: u64,
    pub(crate) holder: Holder,
    pub(crate) armed: Option<(Epoch, Deadline)>,
    fencing: fencing::Fencing,
    pub(crate) health: Health,
    stalls: health_policy::Stalls,
    /// See [`crate::message::Report::stream_closed`].
    stream_closed: bool,
    silent_primary: silent_primary::SilentPrimary,
    outage: outage::OutageClock,
    pub(crate) status: Option<(Clocks, ServerFacts)>,
    /// The server's version, as it said last.
    pub(crate) version: String,
    /// When the server had applied all that its primary held, in the stream that it still has.
    pub(crate) applied_at: Option<Clocks>,
    apply_time: apply_time::ApplyTime,
    pub(crate) last_renew: Option<Clocks>,
    /// When the leader answered last.
    pub(crate) answered: Option<Clocks>,
    /// What the leader said last that the primary holds, and when.
    pub(crate) primary_held: Option<(Clocks, Position)>,
    pub(crate) sync: sync::SyncDriver,
    pub(crate) starts: StartLimiter,
    /// The live server is on its way out.
    pub(crate) dying: bool,
    /// Why the server was doomed, until it has ended.
    pub(crate) doomed_for: String,
    pub(crate) sync_hint: Option<(Epoch, u64, bool)>,
    pub(crate) primary_holds: Option<Position>,
    /// From whom to copy, where that is not the primary.
    pub(crate) donor: Option<MemberId>,
    pub(crate) reclone: Reclone,
    /// The restore that could not be carried out here.
    pub(crate) not_restored: Option<u64>,
    /// The write of the newest `record.exchange`.
    pub(crate) exchange_seq: u64,
    pub(crate) trouble: String,
    /// Since when it is asked to stop, and for how long it may wait for a successor.
    pub(crate) leaving: Option<(Clocks, Duration)>,
    shutdown: shutdown::Shutdown,
    pub(crate) serving_since: Option<Clocks>,
    /// See [`crate::message::Announce::awaits_replica`]: in this epoch.
    pub(crate) awaits_replica: Option<Epoch>,
    /// In how many statuses in a row the position has moved, or not all was applied.
    pub(crate) moves: u8,
    pub(crate) served_proposed: Option<(Epoch, u64, Clocks)>,
    pub(crate) publish_marks: BTreeMap<String, f64>,
    pub(crate) out: VecDeque<Output>,
}

/// What a member is told at start.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    /// Itself.
    pub id: MemberId,
    /// Votes only.
    pub witness: bool,
    /// The engine.
    pub engine: EngineKind,
    /// Random, drawn at each start of the agent.
    pub incarnation: u64,
    /// Where its database accepts connections.
    pub database_address: String,
    /// The machine's boot: another number after each. 0: not known, and then its server syncs before it acknowledges.
    pub boot: u64,
    /// How long a former primary keeps no client session: see [`Member::is_draining`].
    pub drain: Duration,
}

/// The operation that runs.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RunningOp {
    pub(crate) id: u64,
    pub(crate) op: Op,
    pub(crate) since: Clocks,
    /// The member's newest epoch when the operation began.
    pub(crate) epoch: Epoch,
}

// === impl Member ===

impl Member {
    /// A member with the record that it wrote last.
    #[must_use]
    pub fn new(config: MemberConfig, mut record: Record) -> Self {
        record.wake(config.boot, config.incarnation);
        record.received.get_or_insert(record.newest);
        let mut holder = Holder::default();
        // A late answer to the predecessor's request must match none of ours.
        holder.start_above((config.incarnation & 0xFFFF_FFFF) << 20);
        let vacated_durable = record.vacated;
        Self {
            config,
            vacated_durable,
            receiver_version: 0,
            version_seq: 0,
            memory_seq: 0,
            state: Arc::new(ClusterState::default()),
            record,
            persisted: 0,
            persist_next: 0,
            supervisor: None,
            server: Server::Unknown,
            goal: Goal::None,
            goal_seq: 0,
            vacating: None,
            empty_dir: false,
            follow_not_before: None,
            disable_acks_not_before: None,
            unheard_since: None,
            follow_anew: false,
            follow_failures: 0,
            start_ended: None,
            waits: false,
            deserted: false,
            admit_not_before: None,
            drain_since: None,
            started_at: None,
            appointed_at: None,
            timeline: None,
            op: None,
            op_next: 0,
            holder,
            armed: None,
            fencing: fencing::Fencing::default(),
            health: Health::default(),
            stalls: health_policy::Stalls::default(),
            stream_closed: false,
            silent_primary: silent_primary::SilentPrimary::default(),
            outage: outage::OutageClock::default(),
            status: None,
            version: String::new(),
            applied_at: None,
            apply_time: apply_time::ApplyTime::default(),
            last_renew: None,
            answered: None,
            primary_held: None,
            sync: sync::SyncDriver::default(),
            starts: StartLimiter::default(),
            dying: false,
            doomed_for: String::new(),
            sync_hint: None,
            primary_holds: None,
            donor: None,
            reclone: Reclone::default(),
            not_restored: None,
            exchange_seq: 0,
            trouble: String::new(),
            leaving: None,
            shutdown: shutdown::Shutdown::default(),
            serving_since: None,
            awaits_replica: None,
            moves: 0,
            served_proposed: None,
            publish_marks: BTreeMap::new(),
            out: VecDeque::new(),
        }
    }

    /// Takes one event, returns what is to be done, in order.
    pub fn step(&mut self, now: Clocks, input: Input) -> Vec<Output> {
        self.observe_writes(now);
        self.take(now, input);
        self.advance(now);
        self.drive_sync(now);
        self.let_all_in(now);
        self.out.drain(..).collect()
    }

    /// Writes a new record; returns the number that [`Input::Persisted`] will carry.
    pub(crate) fn persist(&mut self, change: impl FnOnce(&mut Record)) -> u64 {
        let mut next = self.record.clone();
        change(&mut next);
        invariant!(self.record.may_become(&next), "record of {} would go back: {:?} to {next:?}", self.config.id, self.record);
        self.record = next;
        self.persist_next += 1;
        self.out.push_back(Output::Persist { seq: self.persist_next, record: self.record.clone() });
        self.persist_next
    }

    pub(crate) fn is_durable(&self, seq: u64) -> bool {
        self.persisted >= seq
    }

    /// The newest epoch that this member knows of, by the state or by an order.
    #[must_use]
    pub fn newest_epoch(&self) -> Epoch {
        self.state.epoch.max(self.record.newest)
    }

    pub(crate) fn lease_fits(&self, epoch: Epoch, now: Clocks) -> bool {
        let settings = &self.state.settings;
        self.holder.left(epoch, now) > self.holder.scaled(Duration::from_millis(settings.stop_budget_ms), settings.lease())
    }
}
