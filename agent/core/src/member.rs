//! The decisions of one member about its own server.
//!
//! ```text
//!   Order (ballot) ─┐                        ┌─► Persist, Arm, Kill, Op (one at a time), Announce
//!   supervisor ─────┤  [ Record ] durable    │
//!   probes, status ─┼─►[ Goal   ] desired ───┼─► Answer, Notice, Renew
//!   state, grants ──┘  [ Server ] observed   └─► Propose
//! ```
//!
//! Level-triggered: each event updates the observed state. Then `advance` compares it with the goal and starts the next
//! operation. Server operations run one at a time. Changes to the sync set, the replicas that may acknowledge commits, run
//! separately ([`sync`]), because waiting for an acknowledgement must never delay fencing.

mod advance;
mod apply_time;
mod backoff;
mod dispatch;
mod drain;
mod durable_replies;
mod events;
mod fencing;
mod following;
mod goal;
mod health;
mod health_policy;
mod lease_loop;
mod operation;
mod orders;
mod outage;
mod outcomes;
mod planned_restart;
mod process;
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
mod unsynced_writes;

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

pub use events::{Input, Output};
pub use fencing::Fence;
pub use goal::Goal;
pub use health::{Health, ProbeKind};
pub use operation::{Op, OpOutcome, ServerFacts, StartupAction};
pub use record::{DataSwap, Record};
pub use server::{FrozenFacts, Server, ServerMode};
pub use silent_primary::{NET_TIMEOUT, Responder};
pub use sync::{AttachedReplica, SyncOp};

use backoff::StartLimiter;
use durable_replies::StepDown;
use reclone::Reclone;

pub use crate::compat::names::member::*;
use crate::ids::{EngineKind, Epoch, MemberId, Nonce};
use crate::lease::Holder;
use crate::position::Position;
use crate::state::ClusterState;
use crate::time::{Clocks, Deadline};

/// The reason that a primary reports for its step-down in a switchover.
pub(crate) const DEMOTED: &str = "switchover";

/// Stands in [`Record::vacated_reason`] while a demotion runs, and begins the reason of a step-down that it did not complete.
pub(crate) const DEMOTING: &str = "interrupted demotion";

/// Whether a primary stepped down for this `reason` because it was being demoted.
pub(crate) fn is_demotion(reason: &str) -> bool {
    reason == DEMOTED || reason.starts_with(DEMOTING)
}

/// The state machine of one member.
#[derive(Debug)]
pub struct Member {
    pub(crate) config: MemberConfig,
    pub(crate) state: Arc<ClusterState>,
    pub(crate) record: Record,
    pub(crate) durable_seq: u64,
    pub(crate) last_persist_seq: u64,
    /// The newest epoch from which the member has durably stepped down. Reports use this, because `record.vacated` may not be on
    /// disk yet.
    pub(crate) stepped_down_epoch: Epoch,
    /// The sync set version for which the receiver is configured.
    pub(crate) receiver_sync_version: u64,
    /// The sequence number of the last write of `record.sync_version`.
    pub(crate) sync_version_seq: u64,
    /// The sequence number of the last write of `record.unsynced`, which marks that received transactions may not be on disk.
    pub(crate) unsynced_seq: u64,
    pub(crate) supervisor: Option<Nonce>,
    pub(crate) server: Server,
    pub(crate) goal: Goal,
    /// The sequence number of the record write that must be durable before the member acts on `goal`.
    pub(crate) goal_seq: u64,
    pub(crate) step_down: Option<StepDown>,
    /// The final position of the last demotion. A Raft leader that is elected during the switchover asks for it again.
    pub(crate) demoted_at: Option<(Epoch, Position)>,
    pub(crate) empty_dir: bool,
    pub(crate) follow_not_before: Option<Clocks>,
    /// The earliest next attempt to turn off the receiver's acknowledgements. It is separate from `follow_not_before`, which
    /// would also delay turning them back on when this member rejoins the sync set.
    pub(crate) disable_acks_not_before: Option<Clocks>,
    /// Since when the receiver has been stopped although it should run.
    receiver_stopped_at: Option<Clocks>,
    /// The receiver must be reconfigured, because the replication password has changed.
    pub(crate) reset_receiver: bool,
    /// Consecutive failed attempts to start replication.
    pub(crate) follow_failures: u32,
    /// Why the server exited during its start.
    pub(crate) startup_exit_reason: Option<String>,
    /// The starting server has replayed all its WAL and waits for more.
    pub(crate) needs_wal: bool,
    /// A rolling restart has reached this member.
    restart_requested: bool,
    /// A failover began while this server was starting.
    pub(crate) failover_pending: bool,
    pub(crate) admit_not_before: Option<Clocks>,
    /// When this former primary began to close client sessions that were meant for the primary.
    drain_since: Option<Clocks>,
    pub(crate) started_at: Option<Clocks>,
    pub(crate) promoted_at: Option<Clocks>,
    /// PostgreSQL: the timeline to promote to. `None` means the server's current timeline plus one.
    pub(crate) timeline: Option<u32>,
    pub(crate) running_op: Option<RunningOp>,
    pub(crate) last_op_id: u64,
    pub(crate) lease: Holder,
    /// The lease deadline that the supervisor has agreed to enforce.
    pub(crate) armed_deadline: Option<(Epoch, Deadline)>,
    fencing: fencing::Fencing,
    pub(crate) health: Health,
    stalls: health_policy::StallState,
    /// When the replication connection was closed: see [`crate::message::Report::stream_closed`].
    stream_closed_at: Option<Clocks>,
    /// When the last message from the primary arrived, or this member was told to follow it.
    last_received: Option<Clocks>,
    /// No promotion up to this epoch has left out a transaction that the data may have.
    skips_checked: Epoch,
    /// When the last freeze was ordered, even if this member refused it.
    freeze_ordered_at: Option<Clocks>,
    /// The last order was the freeze of a forced failover, or the promotion that followed it.
    accepts_loss: bool,
    silent_primary: silent_primary::SilentPrimary,
    outage: outage::OutageClock,
    pub(crate) status: Option<(Clocks, ServerFacts)>,
    /// Whether the server refuses clients. It outlasts `status`, which an operation clears.
    is_closed: bool,
    /// The server's last reported version.
    pub(crate) server_version: String,
    /// When the server was last fully caught up with its primary, on the current replication connection.
    pub(crate) caught_up_at: Option<Clocks>,
    /// Since when the primary is known to have written more than this replica has received.
    pub(crate) behind_since: Option<Clocks>,
    apply_time: apply_time::ApplyTime,
    pub(crate) last_renew: Option<Clocks>,
    /// When the leader last replied.
    pub(crate) last_reply: Option<Clocks>,
    /// The primary's position in the leader's last reply, and when that arrived.
    pub(crate) primary_position: Option<(Clocks, Position)>,
    /// The last request before the current epoch. Replies up to it may have the former primary's position.
    last_request_of_former_epoch: Option<u64>,
    pub(crate) sync: sync::SyncDriver,
    pub(crate) start_limiter: StartLimiter,
    /// The primary's server is about to exit.
    pub(crate) dying: bool,
    /// Set from the kill request until the server has exited.
    pub(crate) kill_reason: String,
    /// From the last order to follow: the epoch, the sync set version, and whether this member is in the set.
    pub(crate) sync_set_from_order: Option<(Epoch, u64, bool)>,
    pub(crate) primary_min_position: Option<Position>,
    /// The member to clone, if it is not the primary.
    pub(crate) donor: Option<MemberId>,
    pub(crate) reclone: Reclone,
    /// The number of the restore that failed on this member.
    pub(crate) failed_restore: Option<u64>,
    /// The sequence number of the last write of `record.exchange`, the pending data directory swap.
    pub(crate) swap_seq: u64,
    pub(crate) problem: String,
    /// When the agent was asked to shut down, and how long it may wait for a successor.
    pub(crate) shutdown_request: Option<(Clocks, Duration)>,
    shutdown: shutdown::Shutdown,
    pub(crate) serving_since: Option<Clocks>,
    /// The epoch in which [`crate::message::Announce::awaits_replica`] is set.
    pub(crate) awaits_replica: Option<Epoch>,
    /// Consecutive status polls that showed a new position or an apply lag.
    pub(crate) busy_polls: u8,
    pub(crate) serving_proposal: Option<(Epoch, u64, Clocks)>,
    pub(crate) phases_ms: BTreeMap<String, f64>,
    pub(crate) outputs: VecDeque<Output>,
}

/// A member's configuration at startup.
#[derive(Clone, Debug)]
pub struct MemberConfig {
    pub id: MemberId,
    /// The member votes and has no database.
    pub witness: bool,
    pub engine: EngineKind,
    /// A random ID for this run of the agent.
    pub incarnation: u64,
    /// Where its database accepts connections.
    pub database_address: String,
    /// Identifies the host's current boot. 0 if unknown, in which case the server syncs to disk before it acknowledges.
    pub boot: u64,
    /// How long a former primary keeps closing client sessions: see [`Member::is_draining`].
    pub drain: Duration,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct RunningOp {
    pub(crate) id: u64,
    pub(crate) op: Op,
    pub(crate) started_at: Clocks,
    /// The member's newest epoch when the operation began.
    pub(crate) epoch: Epoch,
    /// [`Member::accepts_loss`] when the operation began.
    pub(crate) accepts_loss: bool,
}

impl Member {
    /// Creates a member from its last persisted record.
    #[must_use]
    pub fn new(config: MemberConfig, mut record: Record) -> Self {
        record.detect_reboot(config.boot, config.incarnation);
        let skips_checked = *record.received.get_or_insert(record.newest);
        let mut lease = Holder::default();
        // Start request numbers at a random offset, so that a late reply to the previous agent process matches no new request.
        lease.start_above((config.incarnation & 0xFFFF_FFFF) << 20);
        let stepped_down_epoch = record.vacated;
        Self {
            config,
            stepped_down_epoch,
            receiver_sync_version: 0,
            sync_version_seq: 0,
            unsynced_seq: 0,
            state: Arc::new(ClusterState::default()),
            record,
            durable_seq: 0,
            last_persist_seq: 0,
            supervisor: None,
            server: Server::Unknown,
            goal: Goal::None,
            goal_seq: 0,
            step_down: None,
            demoted_at: None,
            empty_dir: false,
            follow_not_before: None,
            disable_acks_not_before: None,
            receiver_stopped_at: None,
            reset_receiver: false,
            follow_failures: 0,
            startup_exit_reason: None,
            needs_wal: false,
            restart_requested: false,
            failover_pending: false,
            admit_not_before: None,
            drain_since: None,
            started_at: None,
            promoted_at: None,
            timeline: None,
            running_op: None,
            last_op_id: 0,
            lease,
            armed_deadline: None,
            fencing: fencing::Fencing::default(),
            health: Health::default(),
            stalls: health_policy::StallState::default(),
            stream_closed_at: None,
            last_received: None,
            skips_checked,
            freeze_ordered_at: None,
            accepts_loss: false,
            silent_primary: silent_primary::SilentPrimary::default(),
            outage: outage::OutageClock::default(),
            status: None,
            is_closed: false,
            server_version: String::new(),
            caught_up_at: None,
            behind_since: None,
            apply_time: apply_time::ApplyTime::default(),
            last_renew: None,
            last_reply: None,
            primary_position: None,
            last_request_of_former_epoch: None,
            sync: sync::SyncDriver::default(),
            start_limiter: StartLimiter::default(),
            dying: false,
            kill_reason: String::new(),
            sync_set_from_order: None,
            primary_min_position: None,
            donor: None,
            reclone: Reclone::default(),
            failed_restore: None,
            swap_seq: 0,
            problem: String::new(),
            shutdown_request: None,
            shutdown: shutdown::Shutdown::default(),
            serving_since: None,
            awaits_replica: None,
            busy_polls: 0,
            serving_proposal: None,
            phases_ms: BTreeMap::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Handles one event and returns the actions to perform, in order.
    pub fn step(&mut self, now: Clocks, input: Input) -> Vec<Output> {
        self.observe_writes(now);
        self.dispatch(now, input);
        self.advance(now);
        self.drive_sync(now);
        self.admit_all_clients(now);
        self.outputs.drain(..).collect()
    }

    /// Writes a new record; returns the number that [`Input::Persisted`] will carry.
    pub(crate) fn persist(&mut self, change: impl FnOnce(&mut Record)) -> u64 {
        let mut next = self.record.clone();
        change(&mut next);
        invariant!(self.record.may_become(&next), "record of {} would go back: {:?} to {next:?}", self.config.id, self.record);
        self.record = next;
        self.last_persist_seq += 1;
        self.outputs.push_back(Output::Persist { seq: self.last_persist_seq, record: self.record.clone() });
        self.last_persist_seq
    }

    pub(crate) fn is_durable(&self, seq: u64) -> bool {
        self.durable_seq >= seq
    }

    /// The newest epoch that this member knows of, from the cluster state or from a coordinator's order.
    #[must_use]
    pub fn newest_epoch(&self) -> Epoch {
        self.state.epoch.max(self.record.newest)
    }

    pub(crate) fn has_lease_margin(&self, epoch: Epoch, now: Clocks) -> bool {
        let settings = &self.state.settings;
        self.lease.left(epoch, now) > self.lease.scale_to_grant(Duration::from_millis(settings.stop_budget_ms), settings.lease())
    }
}
