//! The primary's management of the sync set, the replicas that may acknowledge commits (docs/development/failover-protocol.md).
//! The "rule" is the number of acknowledgements that the server's commits wait for. To "release" is to set it to 0. The "marker"
//! is a test transaction whose acknowledgement proves that the rule is in force. The "minimum promotion position" is a position
//! of the primary that any later primary must have reached.
//!
//! ```text
//!   loosening:   commit to Raft ──► change the server
//!   tightening:  change the server ──► confirm it ──► commit to Raft, with the minimum promotion position
//!
//!   Sync ──(too few attached)──► commit Degraded ──► release           only after this agent's own Degraded commit
//!   Degraded ──► commit members ──► receivers on ──► rule on ──► marker acknowledged, read position ──► commit Sync
//! ```
//!
//! The rule never changes while a proposal is pending, and vice versa.

mod actions;
mod backlog;
mod commit_throttle;
mod degradation;
mod members;
mod unblocking;
mod write_obstacle;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use backlog::{Backlog, Progress};

use super::{Member, Output, Server, ServerMode};
use crate::ids::{Epoch, MemberId};
use crate::message::{AckedWrites, PeerSummary};
use crate::position::Position;
use crate::settings::{Durability, Settings};
use crate::state::{Applied, Phase, SyncChange, SyncMode};
use crate::time::Clocks;

/// MariaDB waits for only one acknowledgement, so a failover needs the position of every member of the set. Keep the set small.
const MARIADB_SYNC_SET_MAX: usize = 2;
/// A status that is older than this says nothing about the replicas.
const STATUS_TTL: Duration = Duration::from_secs(1);
/// The pause after no replica acknowledged under a stricter rule. It is long because each attempt blocks client commits.
const CONFIRM_RETRY: Duration = Duration::from_secs(5);
/// The pause after a failed action.
const RETRY_PAUSE: Duration = Duration::from_millis(500);

/// A change to the server's synchronous replication. It runs independently of other server operations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncOp {
    /// Set how many acknowledgements commits wait for. 0 releases waiting commits.
    SetRule { required_acks: u32 },
    /// Confirm that the rule is in force, and read the minimum promotion position.
    Confirm,
    /// Make it impossible for the member to acknowledge.
    Exclude(MemberId),
    /// Let an excluded member connect again.
    Include(MemberId),
}

/// A replica as the primary's server sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttachedReplica {
    pub member: MemberId,
    /// Whether it can acknowledge.
    pub acknowledges: bool,
    pub streaming: bool,
    /// MySQL: the primary may still be scanning its binlog for the replica's position. This is uncertain, because the binlog dump
    /// thread shows the same state while it sends events.
    pub seeks: bool,
}

/// The primary's state for managing the sync set.
#[derive(Debug, Default)]
pub(crate) struct SyncDriver {
    /// How many acknowledgements the server waits for. `None` if unknown after an agent restart.
    server_required_acks: Option<u32>,
    /// The replicas last listed in the server's synchronous replication settings.
    configured_replicas: BTreeSet<MemberId>,
    connected_replicas: BTreeMap<MemberId, (AttachedReplica, Clocks)>,
    polled_at: Option<Clocks>,
    missing_since: BTreeMap<MemberId, Clocks>,
    too_few_acks_since: Option<Clocks>,
    /// The last time at which a local fault may have made the replicas look absent. The degrade timeout counts from here.
    timer_reset_at: Option<Clocks>,
    /// Since when commits have waited without progress. Replicas may look attached and yet not acknowledge.
    stalled_since: Option<Clocks>,
    /// Replicas that stopped acknowledging but still look connected. They are disconnected, so that they must reconnect before
    /// the primary relies on them again.
    to_disconnect: BTreeSet<MemberId>,
    peers: BTreeMap<MemberId, (PeerSummary, Clocks)>,
    report_age_max: Duration,
    backlog: Backlog,
    throttle: commit_throttle::CommitThrottle,
    /// The replicas that this agent has locked out, with the sync set version at that time.
    excluded: BTreeMap<MemberId, u64>,
    /// Replicas whose account may be locked. A lock can be cloned, replicated, or left by an earlier agent.
    maybe_locked: BTreeSet<MemberId>,
    /// Replicas that were queued for an account unlock since this primary or agent started.
    tracked_accounts: BTreeSet<MemberId>,
    /// Set after an agent restart. A sync set change that the previous agent process proposed may still be committed. So this
    /// agent must first commit a change of its own, which raises the version and voids the older proposal.
    needs_barrier_commit: bool,
    /// Whether any replica has acknowledged since the promotion. Until then, a primary promoted without replicas degrades
    /// immediately.
    had_acks: bool,
    /// The sync set version at which the only replica was confirmed to be powered off.
    replica_off_at: Option<u64>,
    running_op: Option<(u64, SyncOp)>,
    proposal: Option<PendingProposal>,
    /// Replicas that may have lost writes in a reboot, each with the ID of its loss. They are collected before the new minimum
    /// promotion position is read, so that position includes the lost writes.
    reboot_losses: BTreeMap<MemberId, u64>,
    /// The sync set version that this agent last committed to Raft. Decisions wait until the local cluster state has that
    /// version.
    committed_version: u64,
    step: Step,
    /// The end of the pause after a failed change. It does not delay the release of waiting commits.
    not_before: Option<Clocks>,
    /// The end of the pause after a failed confirmation. It does not delay degrading.
    confirm_not_before: Option<Clocks>,
    release_not_before: Option<Clocks>,
    /// No account is locked or unlocked before this time. Set after a failure, because a backup may block account changes for
    /// hours.
    accounts_not_before: Option<Clocks>,
    /// Replicas whose account could not be unlocked, with the server's error.
    unlock_errors: BTreeMap<MemberId, String>,
}

/// A proposal without an answer yet.
#[derive(Debug)]
struct PendingProposal {
    id: u64,
    change: SyncChange,
    sent: Option<Clocks>,
    releases_commits: bool,
}

/// The next step of the running change.
#[derive(Debug, Default, PartialEq)]
enum Step {
    #[default]
    Idle,
    /// Raft has committed this agent's change to `Degraded` mode, so client commits may stop waiting for replicas.
    Release,
    /// Confirm that the server waits for `acks` acknowledgements.
    Confirm { members: BTreeSet<MemberId>, acks: u32 },
    /// Commit the sync set to Raft.
    Commit { members: BTreeSet<MemberId>, acks: u32, min_position: Position },
}

/// The usual age limit of a replica's report. A report takes one renewal to reach the leader, and another to reach the
/// primary.
fn report_age_max(settings: &Settings) -> Duration {
    (2 * settings.renew_interval() + Duration::from_secs(1)).max(Duration::from_secs(2))
}

impl SyncOp {
    /// All names, for metrics.
    pub const NAMES: [&'static str; 4] = ["set_rule", "confirm_rule", "exclude", "include"];

    /// Its name in metrics and messages.
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::SetRule { .. } => "set_rule",
            Self::Confirm => "confirm_rule",
            Self::Exclude(_) => "exclude",
            Self::Include(_) => "include",
        }
    }
}

impl SyncDriver {
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Whether no change is running, no replica is missing, and no commit is stalled.
    pub(crate) fn is_idle(&self) -> bool {
        let quiet = self.running_op.is_none() && self.proposal.is_none() && self.step == Step::Idle && !self.needs_barrier_commit;
        quiet && self.missing_since.is_empty() && self.too_few_acks_since.is_none() && self.stalled_since.is_none()
    }

    pub(super) fn on_promoted(&mut self, required_acks: u32) {
        *self = Self { server_required_acks: Some(required_acks), ..Self::default() };
    }

    pub(super) fn on_adopted(&mut self) {
        *self = Self { needs_barrier_commit: true, had_acks: true, ..Self::default() };
    }

    pub(super) fn set_attached(&mut self, now: Clocks, replicas: Vec<AttachedReplica>) {
        self.connected_replicas = replicas.into_iter().map(|replica| (replica.member, (replica, now))).collect();
        self.polled_at = Some(now);
    }

    pub(super) fn set_peers(&mut self, now: Clocks, peers: Vec<PeerSummary>, settings: &Settings) {
        self.report_age_max = report_age_max(settings).max(settings.patience());
        self.peers = peers.into_iter().map(|peer| (peer.member, (peer, now))).collect();
    }

    pub(super) fn on_proposed(&mut self, now: Clocks, id: u64, applied: Option<Applied>) {
        let Some(pending) = self.proposal.take_if(|pending| pending.id == id) else { return };
        match applied {
            Some(Applied::Changed) => {
                self.committed_version = pending.change.version + 1;
                self.needs_barrier_commit = false;
                self.had_acks |= pending.change.floor.is_some();
                self.step = if pending.releases_commits { Step::Release } else { Step::Idle };
            }
            Some(_) => {
                self.step = Step::Idle;
                self.not_before = Some(now.plus(RETRY_PAUSE));
            }
            // Outcome unknown: retry. The command is a compare-and-swap on the version, so at most one copy applies.
            None => self.proposal = Some(PendingProposal { sent: None, ..pending }),
        }
    }

    /// Tracks since when commits have stalled. `stalled` means that commits are waiting, and nothing was acknowledged since the
    /// previous status.
    pub(super) fn set_stalled(&mut self, now: Clocks, stalled: bool) {
        self.stalled_since = stalled.then(|| self.stalled_since.unwrap_or(now));
    }

    pub(super) fn commits_stalled(&self) -> bool {
        self.stalled_since.is_some()
    }

    /// Why healthy replicas stay out of the set.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.unlock_errors.iter().map(|(member, error)| format!("{member} cannot join the sync set: {error}")).collect()
    }

    /// The replicas that may have lost writes in a reboot. Stale reports count too, because each loss has a unique ID.
    fn reported_losses(&self) -> BTreeMap<MemberId, u64> {
        let loss = |peer: &PeerSummary| if let AckedWrites::Lost(loss) = peer.memory { Some((peer.member, loss)) } else { None };
        self.peers.values().filter_map(|(peer, _)| loss(peer)).collect()
    }

    fn streams(&self, member: MemberId, must_ack: bool) -> bool {
        self.connected_replicas.get(&member).is_some_and(|(replica, _)| replica.streaming && (replica.acknowledges || !must_ack))
    }

    /// Whether as many replicas acknowledge as commits wait for.
    pub(super) fn has_enough_acks(&self) -> bool {
        let acking = self
            .connected_replicas
            .iter()
            .filter(|(member, (replica, _))| self.streams(**member, true) && !replica.seeks)
            .count();
        self.server_required_acks.is_none_or(|rule| acking as u64 >= u64::from(rule))
    }

    /// How many of `members` are streaming. `None` before the first poll.
    pub(super) fn count_streaming(&self, members: &BTreeSet<MemberId>) -> Option<u64> {
        self.polled_at.map(|_| members.iter().filter(|member| self.streams(**member, false)).count() as u64)
    }

    /// A replica's catch-up progress, or `None` if it is not streaming. Even a stale report is used, as a lower bound of that
    /// progress.
    fn progress(&self, member: MemberId, now: Clocks) -> Option<Progress> {
        let report = self.peers.get(&member).map(|(report, _)| report);
        self.streams(member, false).then(|| self.backlog.progress(now, member, report))
    }

    /// Whether the primary's position or the replicas' positions are still unknown.
    fn lacks_positions(&self) -> bool {
        self.backlog.is_empty() || self.peers.is_empty()
    }

    /// Compares the streaming replicas with the primary's `position` at `at`, and with its positions in the preceding `window`.
    fn measure_catch_up(&mut self, at: Clocks, position: &Position, window: Duration) {
        if self.backlog.sample(at, position, window) {
            for (member, _) in self.connected_replicas.iter().filter(|(_, (replica, _))| replica.streaming) {
                self.backlog.observe(at, *member, self.peers.get(member).map(|(report, _)| report));
            }
        }
    }

    /// Whether a replica is known to be unreachable, stopped or stalled.
    pub(super) fn is_impaired(&self, member: MemberId, now: Clocks) -> bool {
        self.peers.contains_key(&member) && self.peer(member, now).is_none_or(|peer| peer.stalled || peer.position.is_none())
    }

    /// Restarts the timers that lead to degradation and eviction.
    pub(super) fn restart_timers(&mut self, now: Clocks) {
        self.timer_reset_at = Some(now);
        self.missing_since.values_mut().for_each(|since| *since = now);
    }

    pub(super) fn peer(&self, member: MemberId, now: Clocks) -> Option<&PeerSummary> {
        let (summary, at) = self.peers.get(&member)?;
        let age = now.at_most_since(*at) + Duration::from_millis(summary.age_ms);
        (age < self.report_age_max).then_some(summary)
    }
}

impl Member {
    pub(super) fn drive_sync(&mut self, now: Clocks) {
        let Server::Up(ServerMode::Serving(epoch)) = self.server else { return };
        if self.state.epoch != epoch || matches!(self.state.phase_of(epoch), Some(Phase::Vacated { .. }) | None) {
            return;
        }
        self.send_proposal(now);
        self.measure_replicas();
        if self.misses_renewals(now) || self.has_disk_fault() {
            // The primary itself may be at fault, so postpone degrading. Degrading would rule out a failover, or take effect just
            // when the replicas are back.
            self.sync.restart_timers(now);
        }
        let is_stale = self.status.as_ref().is_some_and(|(at, _)| now.at_least_since(*at) > STATUS_TTL);
        // A slow agent has not seen the acknowledgements that came after its last status.
        let is_late = is_stale && self.sync.commits_stalled();
        if self.is_suspended() || self.health.is_hung() || (is_stale && self.health.may_wait_long(now)) || is_late {
            // The server can neither list its replicas nor change its rule. Do not degrade: that would only prevent a failover to
            // up-to-date replicas.
            self.sync.too_few_acks_since = None;
            return;
        }
        let ttl = self.state.settings.patience().max(self.health.overload_timeout(now).unwrap_or_default());
        if self.sync.polled_at.is_some_and(|at| now.at_least_since(at) > ttl) {
            self.sync.connected_replicas.clear(); // Without a recent poll, no replica counts as attached.
        }
        if self.sync.proposal.is_some() || self.sync.polled_at.is_none() {
            return;
        }
        match self.sync.running_op {
            None => self.take_sync_step(now, epoch),
            // The confirmation waits for an acknowledgement, like the clients' commits.
            Some((_, SyncOp::Confirm)) => _ = self.add_unconfirmed(now, epoch),
            Some(_) => {}
        }
    }

    fn take_sync_step(&mut self, now: Clocks, epoch: Epoch) {
        let backing_off = self.sync.not_before.is_some_and(|at| now.raw < at.raw);
        self.track_missing_replicas(now);
        match std::mem::take(&mut self.sync.step) {
            Step::Release if self.sync.release_not_before.is_some_and(|at| now.raw < at.raw) => self.sync.step = Step::Release,
            Step::Release => self.start_sync_op(SyncOp::SetRule { required_acks: 0 }),
            Step::Confirm { members, acks } => {
                self.sync.step = Step::Confirm { members, acks };
                self.sync.reboot_losses = self.sync.reported_losses();
                self.start_sync_op(SyncOp::Confirm);
            }
            Step::Commit { members, acks, min_position } => {
                self.propose_sync(now, SyncMode::Sync, members, acks, Some(min_position), false);
            }
            Step::Idle
                if self.state.sync.version < self.sync.committed_version || self.unblock_commits(now, epoch) || backing_off => {}
            Step::Idle => self.decide_sync(now, epoch),
        }
    }

    fn measure_replicas(&mut self) {
        let Some((at, facts)) = &self.status else { return };
        let settings = &self.state.settings;
        // When synchronous replication is turned back on, its confirmation and any client commits may wait this long for a
        // replica. So a replica that is up to this far behind is treated as caught up.
        let confirm_time = if self.state.sync.mode == SyncMode::Sync { Duration::ZERO } else { settings.sync_change_timeout() };
        self.sync.measure_catch_up(*at, &facts.position, report_age_max(settings) + confirm_time);
    }

    fn decide_sync(&mut self, now: Clocks, epoch: Epoch) {
        let (mode, durability) = (self.state.sync.mode, self.state.settings.durability);
        let is_paused = |until: Option<Clocks>| until.is_some_and(|at| now.raw < at.raw);
        if self.sync.needs_barrier_commit && !is_paused(self.sync.confirm_not_before) {
            self.commit_barrier(now);
            return;
        }
        if is_paused(self.sync.confirm_not_before) || is_paused(self.sync.accounts_not_before) {
            self.degrade_if_needed(now);
            return;
        }
        if self.readmit(now) || self.exclude_unlisted() || self.exclude_removed() {
            return;
        }
        match (durability, mode) {
            (Durability::Async, SyncMode::Async) => {
                let members = self.state.sync.members.clone();
                let leaves = |member: &MemberId| self.must_leave(*member, now);
                let rest: BTreeSet<MemberId> = members.iter().filter(|member| !leaves(member)).copied().collect();
                if self.sync.server_required_acks != Some(0) {
                    self.propose_sync(now, SyncMode::Async, members, 0, None, true);
                } else if rest != members {
                    // A member may be recloned only outside the set, even though no commit waits for it.
                    self.propose_sync(now, SyncMode::Async, rest, 0, None, false);
                }
            }
            (Durability::Async, _) => {
                let members = self.state.sync.members.clone();
                self.propose_sync(now, SyncMode::Async, members, 0, None, true);
            }
            (_, SyncMode::Sync) => self.maintain_sync(now, epoch),
            (_, SyncMode::Degraded | SyncMode::Async | SyncMode::Outside) => self.recover_sync(now, epoch),
        }
    }

    /// A restarted agent first commits a new sync set version to Raft, which voids the previous agent's pending proposals. The
    /// server's rule is unchanged.
    fn commit_barrier(&mut self, now: Clocks) {
        let (mode, acks, set) = (self.state.sync.mode, self.state.sync.required_acks, self.state.sync.members.clone());
        match mode {
            SyncMode::Sync if acks == 0 => self.sync.needs_barrier_commit = false,
            SyncMode::Sync if self.has_enough_acks(&set, acks) && !self.are_acks_stalled(now) => {
                self.sync.too_few_acks_since = None;
                self.sync.step = Step::Confirm { members: set, acks };
            }
            SyncMode::Sync => self.degrade_after_timeout(now, set, acks),
            SyncMode::Degraded | SyncMode::Async | SyncMode::Outside => self.propose_sync(now, mode, set, acks, None, false),
        }
    }
}
