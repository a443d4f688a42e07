//! Elections, proposals, commits, application with lag.

use std::collections::BTreeMap;
use std::sync::Arc;

use regent_core::coordinator::{self, Coordinator};
use regent_core::settings::{Acknowledge, Durability};
use regent_core::state::{Applied, AppointReason, Command, Created, MemberInfo, Phase, SyncMode};
use regent_core::{Clocks, Epoch, MemberId, Position, Settings, member};

use super::{World, id_of, node_of};
use crate::clock::MS;
use crate::control::Control;
use crate::raft::{Reply, Undecided};

/// How often followers are looked at.
const TICK: u64 = 10 * MS;
/// A voter that heard its leader within this refuses.
const LEADER_LEASE: u64 = 60 * MS;

// === impl World ===

impl World {
    pub(super) fn raft_tick(&mut self) {
        for node in 0..self.nodes.len() {
            if self.nodes[node].is_awake(self.now) {
                self.listen(node);
            }
        }
        let jitter = self.random.within(0, MS);
        self.after(TICK + jitter, Self::raft_tick);
    }

    /// One member looks for a leader, hears of newer terms, catches up, or stands for election.
    fn listen(&mut self, node: usize) {
        let hears = |other: &usize| self.nodes[*other].is_awake(self.now) && self.network.connects(node, *other);
        let reachable: Vec<usize> = (0..self.nodes.len()).filter(hears).collect();
        let newest = reachable.iter().map(|other| self.nodes[*other].term_seen).max().unwrap_or(0);
        self.nodes[node].term_seen = self.nodes[node].term_seen.max(newest);
        let leading = self.nodes[node].agent.as_ref().and_then(|agent| agent.leading);
        let minority = reachable.len() < self.quorum();
        if let Some(term) = leading
            && (term < self.nodes[node].term_seen || (minority && self.random.chance(2)))
        {
            self.step_down(node);
        }
        let leader = self.raft.leader.filter(|leader| {
            let leads = self.nodes[*leader].agent.as_ref().is_some_and(|agent| agent.leading == Some(self.raft.term));
            reachable.contains(leader) && leads
        });
        if let Some(leader) = leader {
            self.nodes[node].heard_at = self.now;
            if self.nodes[node].leader_hint.replace(leader) != Some(leader) {
                let incarnation = self.nodes[node].incarnation;
                self.member_in(node, incarnation, member::Input::Leader);
            }
            if self.nodes[node].applied + 1 < self.raft.states.len() && self.random.chance(10) {
                self.apply(node);
            }
        } else if self.now.saturating_sub(self.nodes[node].heard_at) > self.nodes[node].patience {
            self.nodes[node].patience = self.random.within(100, 200) * MS;
            self.nodes[node].heard_at = self.now;
            self.elect(node, false);
        }
    }

    pub(super) fn quorum(&self) -> usize {
        if self.survivor.is_some() { 1 } else { self.nodes.len() / 2 + 1 }
    }

    fn has_majority(&self, node: usize) -> bool {
        let hears = |other: &usize| self.nodes[*other].is_awake(self.now) && self.network.connects(node, *other);
        self.nodes[node].is_awake(self.now) && (0..self.nodes.len()).filter(hears).count() >= self.quorum()
    }

    fn step_down(&mut self, node: usize) {
        if let Some(agent) = &mut self.nodes[node].agent {
            agent.leading = None;
            agent.coordinator = None;
            agent.renewals.clear();
        }
        if self.raft.leader == Some(node) {
            self.raft.leader = None;
        }
        self.log(node, "raft", || "leads no more".to_owned());
    }

    /// Stands for election: those in reach vote at once; the votes are counted a moment later.
    pub(super) fn elect(&mut self, node: usize, forced: bool) {
        if !self.nodes[node].is_awake(self.now) {
            return;
        }
        let lease = if forced { 0 } else { LEADER_LEASE };
        let votes = |other: &usize| {
            let voter = &self.nodes[*other];
            let willing = *other == node || forced || self.now.saturating_sub(voter.heard_at) >= lease;
            willing && voter.is_awake(self.now) && self.network.connects(node, *other)
        };
        let voters: Vec<usize> = (0..self.nodes.len()).filter(votes).collect();
        if voters.len() < self.quorum() {
            return;
        }
        self.raft.term += 1;
        self.raft.leader = None;
        let term = self.raft.term;
        for voter in voters {
            self.nodes[voter].term_seen = term;
            self.nodes[voter].heard_at = self.now;
        }
        let kept = self.random.below(self.raft.undecided.len() + 1);
        for lost in self.raft.undecided.split_off(kept) {
            if matches!(lost.command, Command::Appoint(_)) {
                self.coverage.note("undecided appointments that died");
            }
        }
        for survivor in &mut self.raft.undecided {
            survivor.reply = None;
            if matches!(survivor.command, Command::Appoint(_)) {
                self.coverage.note("undecided appointments that survived");
            }
        }
        let incarnation = self.nodes[node].incarnation;
        let delay = self.random.within(500, 5 * MS);
        self.after(delay, move |world| world.elected(node, incarnation, term));
    }

    fn elected(&mut self, node: usize, incarnation: u64, term: u64) {
        let alive = self.nodes[node].is_awake(self.now) && self.nodes[node].incarnation == incarnation;
        if self.raft.term != term || !alive {
            return;
        }
        self.raft.leader = Some(node);
        self.nodes[node].leader_hint = Some(node);
        if let Some(agent) = &mut self.nodes[node].agent {
            agent.leading = Some(term);
            agent.coordinator = None;
        }
        self.log(node, "raft", || format!("leads term {term}"));
        self.after(MS, move |world| world.lead(node, incarnation, term));
    }

    /// The entry of its own term is committed, and with it what it inherited: the coordinator begins.
    fn lead(&mut self, node: usize, incarnation: u64, term: u64) {
        let same = self.nodes[node].agent.as_ref().is_some_and(|agent| agent.leading == Some(term));
        if self.raft.term != term || !same || self.nodes[node].incarnation != incarnation {
            return;
        }
        if !self.has_majority(node) {
            self.after(20 * MS, move |world| world.lead(node, incarnation, term));
            return;
        }
        for entry in std::mem::take(&mut self.raft.undecided) {
            self.commit(entry);
        }
        self.apply(node);
        let state = Arc::clone(&self.raft.states[self.nodes[node].applied]);
        let mut elected_at = self.nodes[node].clock.read(self.now);
        if self.is_off(Control::NewLeaderDoesNotWait) {
            let long = std::time::Duration::from_secs(10);
            elected_at = Clocks { boot: elected_at.boot.saturating_sub(long), raw: elected_at.raw.saturating_sub(long) };
        }
        let created = state.created.is_some();
        if let Some(agent) = &mut self.nodes[node].agent {
            agent.renewals.clear();
            agent.coordinator = Some((term, Coordinator::new(id_of(node), term, state, elected_at)));
        }
        self.coverage.note("new coordinators");
        self.log(node, "raft", || format!("coordinates in term {term}"));
        if !created {
            let command = self.create();
            self.raft_propose(node, term, command, None);
        }
    }

    fn create(&self) -> Command {
        let info = |node: usize| MemberInfo {
            name: format!("m{}", node + 1),
            witness: self.nodes[node].witness,
            database_address: format!("127.0.0.1:{}", 3000 + node),
            ..MemberInfo::default()
        };
        let members: BTreeMap<MemberId, MemberInfo> = (0..self.nodes.len()).map(|node| (id_of(node), info(node))).collect();
        let mut settings = Settings::fast();
        settings.durability = self.options.durability;
        settings.acknowledge = if self.options.memory { Acknowledge::Memory } else { Acknowledge::Disk };
        settings.sync.degrade_after_ms = 800;
        settings.sync.evict_after_ms = 2000;
        if self.options.stall_tolerance_ms > 0 {
            settings = settings.with_stall_tolerance(self.options.stall_tolerance_ms);
        }
        let created =
            Created { name: "sim".to_owned(), cluster_id: "sim".to_owned(), generation: 1, engine: self.options.engine };
        Command::Create { created, settings, members }
    }

    /// A proposal to the leader of `term`; it hangs where that leads no more.
    pub(super) fn raft_propose(&mut self, node: usize, term: u64, command: Command, reply: Option<Reply>) {
        let leads = self.nodes[node].agent.as_ref().is_some_and(|agent| agent.leading == Some(term));
        if self.raft.term != term || self.raft.leader != Some(node) || !leads {
            return;
        }
        self.raft.next += 1;
        let id = self.raft.next;
        self.raft.undecided.push(Undecided { id, command, reply });
        let often = if self.is_off(Control::VersionIgnored) { 60 } else { 10 };
        let slow = !self.calm && self.random.chance(often);
        let delay = if slow { self.random.within(20, 600) * MS } else { self.random.within(MS, 5 * MS) };
        self.after(delay, move |world| world.try_commit(term, id));
    }

    fn try_commit(&mut self, term: u64, id: u64) {
        let Some(leader) = self.raft.leader.filter(|_| self.raft.term == term) else { return };
        if !self.raft.undecided.iter().any(|entry| entry.id == id) {
            return;
        }
        if !self.has_majority(leader) {
            self.after(20 * MS, move |world| world.try_commit(term, id));
            return;
        }
        let (now, later) = std::mem::take(&mut self.raft.undecided).into_iter().partition(|entry| entry.id <= id);
        self.raft.undecided = later;
        let now: Vec<Undecided> = now;
        for entry in now {
            self.commit(entry);
        }
    }

    fn commit(&mut self, entry: Undecided) {
        let Undecided { mut command, reply, .. } = entry;
        self.weaken(&mut command);
        let words = command.to_string();
        let before = Arc::clone(self.raft.newest());
        let mut state = (*before).clone();
        let applied = state.apply(command.clone());
        let by = self.raft.leader.unwrap_or(0);
        self.log(by, "commit", || format!("{words}: {applied}"));
        if applied == Applied::Changed {
            self.raft.states.push(Arc::new(state));
            self.judge_commit(&before, &command);
            for node in 0..self.nodes.len() {
                let lag = if self.random.chance(10) { self.random.within(MS, 400 * MS) } else { self.random.within(100, 4 * MS) };
                let lag = if self.raft.leader == Some(node) { 0 } else { lag };
                self.after(lag, move |world| {
                    if world.raft.leader.is_some_and(|leader| world.network.connects(leader, node)) {
                        world.apply(node);
                    }
                });
            }
        }
        if let Some(reply) = reply {
            self.after(0, move |world| reply(world, applied));
        }
    }

    /// Negative controls: the command without what makes it safe.
    fn weaken(&self, command: &mut Command) {
        let newest = self.raft.newest().sync.version;
        let none = Position::empty(self.options.engine);
        match command {
            Command::Appoint(appointment) => {
                if self.is_off(Control::VersionIgnored) {
                    appointment.sync_version = newest;
                }
                if self.is_off(Control::FloorDropped) {
                    appointment.floor = none;
                }
            }
            Command::SetSync(change) => {
                if self.is_off(Control::VersionIgnored) {
                    change.version = newest;
                }
                if self.is_off(Control::FloorDropped) && change.floor.is_some() {
                    change.floor = Some(none);
                }
            }
            _ => {}
        }
    }

    fn judge_commit(&mut self, before: &regent_core::ClusterState, command: &Command) {
        match command {
            Command::Appoint(appointment) => {
                let epoch: Epoch = self.raft.newest().epoch;
                let verdict = self.checks.epochs.committed(epoch);
                self.checks.judge("epochs_grow", verdict);
                self.judge_life(before.life, node_of(appointment.member));
                if !self.may_decline() {
                    self.holds_acknowledged(node_of(appointment.member), epoch);
                }
                let former = before.primary.as_ref();
                let vacated = former.is_some_and(|former| matches!(former.phase, Phase::Vacated { .. }));
                let live = former.is_some_and(|former| {
                    let supervisor = self.nodes[node_of(former.member)].supervisor;
                    !vacated && supervisor.is_some_and(|supervisor| supervisor.armed.is_some())
                });
                let what = match appointment.reason {
                    AppointReason::Bootstrap => "first appointments",
                    AppointReason::Restart if before.switchover.is_some() => "rollbacks",
                    AppointReason::Restart => "restarts in place",
                    AppointReason::Switchover => "switchovers",
                    _ => "failovers",
                };
                self.coverage.note(what);
                if what == "failovers" {
                    self.coverage.note(if live { "failovers by quorum fence" } else { "failovers after the lease" });
                }
            }
            Command::SetSync(change) if !change.recalled.is_empty() => self.coverage.note("memories made good"),
            Command::SetSync(change) => match (before.sync.mode, change.mode) {
                (SyncMode::Sync, SyncMode::Degraded) => self.coverage.note("degraded"),
                (SyncMode::Degraded, SyncMode::Sync) => self.coverage.note("synchronous again"),
                (SyncMode::Sync, SyncMode::Sync) if change.members.len() < before.sync.members.len() => {
                    self.coverage.note("evictions");
                }
                _ => {}
            },
            _ => {}
        }
    }

    /// Whether a member may have lost or swapped its data since it was chosen. Then its data are judged when it opens.
    pub(super) fn may_decline(&self) -> bool {
        self.options.memory || self.raft.newest().lives > 0
    }

    pub(super) fn holds_acknowledged(&mut self, node: usize, epoch: Epoch) {
        let verdict = self.checks.acked.appointed(id_of(node), epoch, &self.nodes[node].server.data.held);
        if self.options.durability != Durability::Async {
            self.checks.judge("no_acked_loss", verdict);
        }
    }

    /// A member applies what is committed, and its decisions hear of it.
    fn apply(&mut self, node: usize) {
        let newest = self.raft.states.len() - 1;
        if !self.nodes[node].is_awake(self.now) || self.nodes[node].applied >= newest {
            return;
        }
        self.nodes[node].applied = newest;
        self.tell_state(node);
    }

    pub(super) fn tell_state(&mut self, node: usize) {
        let state = Arc::clone(&self.raft.states[self.nodes[node].applied]);
        let Some(agent) = &self.nodes[node].agent else { return };
        let incarnation = agent.incarnation;
        let term = agent.coordinator.as_ref().map(|(term, _)| *term);
        self.member_in(node, incarnation, member::Input::State(Arc::clone(&state)));
        if let Some(term) = term {
            self.coordinator_in(node, incarnation, term, coordinator::Input::State(state));
        }
    }
}
