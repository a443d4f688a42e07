//! The sync set, driven by the member that serves (docs/development/failover-protocol.md).
//!
//! ```text
//!   loosening:   commit to Raft ──► change the server
//!   tightening:  change the server ──► see it in force ──► commit to Raft, with the floor
//!
//!   Sync ──(too few attached)──► commit Degraded ──► release           only by a Degraded commit of this agent's own
//!   Degraded ──► commit members ──► receivers on ──► rule on ──► marker acknowledged, floor ──► commit Sync
//! ```
//!
//! One act at a time: while a proposal is unanswered the rule does not change, and the other way round.

mod actions;
mod backlog;
mod commit_throttle;
mod degradation;
mod members;
mod write_obstacle;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use backlog::{Backlog, Progress};

use super::{Member, Output, Server, What};
use crate::ids::{Epoch, MemberId};
use crate::message::{Memory, PeerSummary};
use crate::position::Position;
use crate::settings::{Durability, Settings};
use crate::state::{Applied, Phase, SyncChange, SyncMode};
use crate::time::Clocks;

/// MariaDB's servers wait for one acknowledgement of any replica: with more than two in the set all must answer a freeze.
const MARIADB_SET_MAX: usize = 2;
/// What is known of attached replicas does not count when it is older.
const FRESH: Duration = Duration::from_millis(2000);
/// Pause after a rule that nobody acknowledged under: while it is tried, clients wait.
const PROVE_AGAIN: Duration = Duration::from_secs(5);
/// Pause after an act that failed.
const RETRY: Duration = Duration::from_millis(500);

/// An operation on the lane of the sync set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SyncOp {
    /// Put this wait in force; 0 releases.
    SetRule {
        /// How many acknowledgements.
        required_acks: u32,
    },
    /// Prove the rule in force, read the floor.
    Confirm,
    /// Make it impossible for the member to acknowledge.
    Exclude(MemberId),
    /// Let the member attach again.
    Include(MemberId),
}

/// A replica as the serving server sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttachedReplica {
    /// Which.
    pub member: MemberId,
    /// Whether it can acknowledge.
    pub acknowledges: bool,
    /// Whether it streams.
    pub streaming: bool,
    /// Whether the server may still read its log up to where the replica is (MySQL, which says the same while it sends).
    pub seeks: bool,
}

/// State of the lane.
#[derive(Debug, Default)]
pub(crate) struct SyncDriver {
    /// What the server waits for, as this agent knows; `None` after an adoption.
    rule: Option<u32>,
    /// The members that the rule names.
    named: BTreeSet<MemberId>,
    attached: BTreeMap<MemberId, (AttachedReplica, Clocks)>,
    polled: Option<Clocks>,
    missing: BTreeMap<MemberId, Clocks>,
    too_few_since: Option<Clocks>,
    /// When the replicas' silence last had a cause that was not theirs.
    excused: Option<Clocks>,
    /// Since when commits have waited without any that went on: replicas look attached, and do not answer.
    stalled_since: Option<Clocks>,
    /// Whose streams are to be cut, so that only a connection that works counts again.
    to_cut: BTreeSet<MemberId>,
    peers: BTreeMap<MemberId, (PeerSummary, Clocks)>,
    report_age_max: Duration,
    backlog: Backlog,
    brake: commit_throttle::CommitThrottle,
    /// Excluded by us, at this sync version.
    excluded: BTreeMap<MemberId, u64>,
    /// Whether their accounts are locked is not known: a lock may have been copied, replicated, or set by a predecessor.
    unknown: BTreeSet<MemberId>,
    /// Whose account was looked at since this run began.
    met: BTreeSet<MemberId>,
    /// A predecessor's proposal may be undecided: nothing but a commit of our own until it is.
    barrier: bool,
    /// Replicas have acknowledged in this run: who was appointed alone is alone no more.
    accompanied: bool,
    running: Option<(u64, SyncOp)>,
    proposal: Option<Pending>,
    /// Losses of memory that were told before the floor under way is read.
    losses: BTreeMap<MemberId, u64>,
    /// Our last commit made this version; decide nothing before it is applied here.
    await_version: u64,
    step: Step,
    not_before: Option<Clocks>,
    /// Accounts could not be changed: a backup may hold a lock for hours.
    accounts_not_before: Option<Clocks>,
    /// Whose account the server refuses, and its words.
    refused: BTreeMap<MemberId, String>,
}

/// A proposal without an answer yet.
#[derive(Debug)]
struct Pending {
    id: u64,
    change: SyncChange,
    sent: Option<Clocks>,
    release: bool,
}

/// What the running sequence does next, once the act before it has ended.
#[derive(Debug, Default, PartialEq)]
enum Step {
    #[default]
    Idle,
    /// Our own `Degraded` is committed: the wait may be released.
    Release,
    /// The server waits for so many; next: prove it.
    Prove { members: BTreeSet<MemberId>, acks: u32 },
    /// Next: commit, with this floor.
    Commit { members: BTreeSet<MemberId>, acks: u32, floor: Position },
}

/// A replica's report that is older than this does not count: it comes with each of its renewals, and on with the next of ours.
fn report_age_max(settings: &Settings) -> Duration {
    (2 * settings.renew_interval() + Duration::from_secs(1)).max(FRESH)
}

// === impl SyncOp ===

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

// === impl SyncDriver ===

impl SyncDriver {
    pub(super) fn reset(&mut self) {
        *self = Self::default();
    }

    /// Nothing runs, nothing is missing, nothing is waited for.
    pub(crate) fn is_at_rest(&self) -> bool {
        let quiet = self.running.is_none() && self.proposal.is_none() && self.step == Step::Idle && !self.barrier;
        quiet && self.missing.is_empty() && self.too_few_since.is_none() && self.stalled_since.is_none()
    }

    pub(super) fn promoted(&mut self, required_acks: u32) {
        *self = Self { rule: Some(required_acks), ..Self::default() };
    }

    pub(super) fn adopted(&mut self) {
        *self = Self { barrier: true, accompanied: true, ..Self::default() };
    }

    pub(super) fn attached(&mut self, now: Clocks, replicas: Vec<AttachedReplica>) {
        self.attached = replicas.into_iter().map(|replica| (replica.member, (replica, now))).collect();
        self.polled = Some(now);
    }

    pub(super) fn peers(&mut self, now: Clocks, peers: Vec<PeerSummary>, settings: &Settings) {
        self.report_age_max = report_age_max(settings);
        self.peers = peers.into_iter().map(|peer| (peer.member, (peer, now))).collect();
    }

    pub(super) fn proposed(&mut self, now: Clocks, id: u64, applied: Option<Applied>) {
        let Some(pending) = self.proposal.take_if(|pending| pending.id == id) else { return };
        match applied {
            Some(Applied::Changed) => {
                self.await_version = pending.change.version + 1;
                self.barrier = false;
                self.accompanied |= pending.change.floor.is_some();
                self.step = if pending.release { Step::Release } else { Step::Idle };
            }
            Some(_) => {
                self.step = Step::Idle;
                self.not_before = Some(now.plus(RETRY));
            }
            // Unknown: the same command again. It is a compare-and-swap on the version, so at most one of the two applies.
            None => self.proposal = Some(Pending { sent: None, ..pending }),
        }
    }

    /// A status came: whether commits wait, and nothing was acknowledged since the last one.
    pub(super) fn commits_stand(&mut self, now: Clocks, stand: bool) {
        self.stalled_since = stand.then(|| self.stalled_since.unwrap_or(now));
    }

    /// Whether commits wait and none goes on.
    pub(super) fn is_standing(&self) -> bool {
        self.stalled_since.is_some()
    }

    /// Why replicas that are well stay out of the set.
    pub(super) fn warnings(&self) -> Vec<String> {
        self.refused.iter().map(|(member, why)| format!("{member} cannot join the sync set: {why}")).collect()
    }

    /// Replicas whose machines have forgotten something, however old their reports: each loss has a number of its own.
    fn told_losses(&self) -> BTreeMap<MemberId, u64> {
        let loss = |peer: &PeerSummary| if let Memory::Lost(loss) = peer.memory { Some((peer.member, loss)) } else { None };
        self.peers.values().filter_map(|(peer, _)| loss(peer)).collect()
    }

    fn streams(&self, member: MemberId, acknowledges: bool) -> bool {
        self.attached.get(&member).is_some_and(|(replica, _)| replica.streaming && (replica.acknowledges || !acknowledges))
    }

    /// Whether as many replicas acknowledge as commits wait for.
    pub(super) fn has_enough(&self) -> bool {
        let acknowledge =
            self.attached.iter().filter(|(member, (replica, _))| self.streams(**member, true) && !replica.seeks).count();
        self.rule.is_none_or(|rule| acknowledge as u64 >= u64::from(rule))
    }

    /// How many of them stream; `None` before the server was asked.
    pub(super) fn attached_of(&self, members: &BTreeSet<MemberId>) -> Option<u64> {
        self.polled.map(|_| members.iter().filter(|member| self.streams(**member, false)).count() as u64)
    }

    /// How far a replica that streams has come; `None` when it does not stream. An old report is a lower bound.
    fn progress(&self, member: MemberId, now: Clocks) -> Option<Progress> {
        let report = self.peers.get(&member).map(|(report, _)| report);
        self.streams(member, false).then(|| self.backlog.progress(now, member, report))
    }

    /// Neither the server nor the replicas have told yet how far they are.
    fn knows_little(&self) -> bool {
        self.backlog.is_empty() || self.peers.is_empty()
    }

    /// Compares the replicas that stream with what the server held at `at` and in the `window` before.
    fn measure(&mut self, at: Clocks, held: &Position, window: Duration) {
        if self.backlog.mark(at, held, window) {
            for (member, _) in self.attached.iter().filter(|(_, (replica, _))| replica.streaming) {
                self.backlog.look(at, *member, self.peers.get(member).map(|(report, _)| report));
            }
        }
    }

    /// Whether a replica is known to be unreachable, stopped or stalled.
    pub(super) fn is_impaired(&self, member: MemberId, now: Clocks) -> bool {
        self.peers.contains_key(&member) && self.peer(member, now).is_none_or(|peer| peer.stalled || peer.position.is_none())
    }

    /// Restarts the timers that lead to degradation and eviction.
    pub(super) fn excuse_replicas(&mut self, now: Clocks) {
        self.excused = Some(now);
        self.missing.values_mut().for_each(|since| *since = now);
    }

    pub(super) fn peer(&self, member: MemberId, now: Clocks) -> Option<&PeerSummary> {
        let (summary, at) = self.peers.get(&member)?;
        let age = now.at_most_since(*at) + Duration::from_millis(summary.age_ms);
        (age < self.report_age_max).then_some(summary)
    }
}

// === impl Member ===

impl Member {
    pub(super) fn drive_sync(&mut self, now: Clocks) {
        let Server::Up(What::Serving(epoch)) = self.server else { return };
        if self.state.epoch != epoch || matches!(self.state.phase_of(epoch), Some(Phase::Vacated { .. }) | None) {
            return;
        }
        self.propose_again(now);
        self.measure_replicas();
        if self.misses_renewals(now) || self.has_disk_fault() {
            // The fault may be here. Degrading would rule out a failover, or take effect just when the replicas are back.
            self.sync.excuse_replicas(now);
        }
        let silent = self.status.as_ref().is_some_and(|(at, _)| now.at_least_since(*at) > FRESH / 2);
        if self.is_suspended() || self.health.hangs() || (silent && self.health.may_wait_long(now)) {
            // It says nothing of its replicas, and could not be told to wait for none. Whoever degraded for it would keep complete
            // replicas from taking over.
            self.sync.too_few_since = None;
            return;
        }
        let fresh = FRESH.max(self.health.crowd_patience(now).unwrap_or_default());
        if self.sync.polled.is_some_and(|at| now.at_least_since(at) > fresh) {
            self.sync.attached.clear(); // A poll that fails proves nobody attached.
        }
        let polled = self.sync.polled.is_some();
        let waits = self.sync.not_before.is_some_and(|at| now.raw < at.raw);
        if self.sync.running.is_some() || self.sync.proposal.is_some() || !polled {
            return;
        }
        self.note_missing(now);
        match std::mem::take(&mut self.sync.step) {
            Step::Release if waits => self.sync.step = Step::Release,
            Step::Release => self.sync_op(SyncOp::SetRule { required_acks: 0 }),
            Step::Prove { members, acks } => {
                self.sync.step = Step::Prove { members, acks };
                self.sync.losses = self.sync.told_losses();
                self.sync_op(SyncOp::Confirm);
            }
            Step::Commit { members, acks, floor } => {
                self.propose_sync(now, SyncMode::Sync, members, acks, Some(floor), false);
            }
            Step::Idle if waits || self.state.sync.version < self.sync.await_version => {}
            Step::Idle => self.decide_sync(now, epoch),
        }
    }

    fn measure_replicas(&mut self) {
        let Some((at, facts)) = &self.status else { return };
        let settings = &self.state.settings;
        // So long the proof of the rule may wait for a replica, and writes with it.
        let trial = if self.state.sync.mode == SyncMode::Sync { Duration::ZERO } else { settings.sync_change_timeout() };
        self.sync.measure(*at, &facts.position, report_age_max(settings) + trial);
    }

    fn decide_sync(&mut self, now: Clocks, epoch: Epoch) {
        let (mode, durability) = (self.state.sync.mode, self.state.settings.durability);
        if self.sync.barrier {
            self.pass_barrier(now);
            return;
        }
        if self.sync.accounts_not_before.is_some_and(|at| now.raw < at.raw) {
            self.degrade_at_least(now);
            return;
        }
        if self.readmit(now) || self.exclude_stranger() || self.exclude_removed() {
            return;
        }
        match (durability, mode) {
            (Durability::Async, SyncMode::Async) => {
                let members = self.state.sync.members.clone();
                let leaves = |member: &MemberId| self.leaves(*member, now);
                let rest: BTreeSet<MemberId> = members.iter().filter(|member| !leaves(member)).copied().collect();
                if self.sync.rule != Some(0) {
                    self.propose_sync(now, SyncMode::Async, members, 0, None, true);
                } else if rest != members {
                    // It may be copied anew only once it is in no set, though nobody waits for it.
                    self.propose_sync(now, SyncMode::Async, rest, 0, None, false);
                }
            }
            (Durability::Async, _) => {
                let members = self.state.sync.members.clone();
                self.propose_sync(now, SyncMode::Async, members, 0, None, true);
            }
            (_, SyncMode::Sync) => self.keep_sync(now, epoch),
            (_, SyncMode::Degraded | SyncMode::Async | SyncMode::Outside) => self.recover_sync(now, epoch),
        }
    }

    /// The first act after an adoption: a commit of our own, after which no older proposal can be applied any more. The rule
    /// on the server stays as it is.
    fn pass_barrier(&mut self, now: Clocks) {
        let (mode, acks, set) = (self.state.sync.mode, self.state.sync.required_acks, self.state.sync.members.clone());
        match mode {
            SyncMode::Sync if acks == 0 => self.sync.barrier = false,
            SyncMode::Sync if self.has_enough(&set, acks) && !self.is_stalled(now) => {
                self.sync.too_few_since = None;
                self.sync.step = Step::Prove { members: set, acks };
            }
            SyncMode::Sync => self.degrade_in_time(now, set, acks),
            SyncMode::Degraded | SyncMode::Async | SyncMode::Outside => self.propose_sync(now, mode, set, acks, None, false),
        }
    }
}
