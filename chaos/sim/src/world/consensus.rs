//! Simulated Raft: elections, proposals, commits, and delayed apply. An `incarnation` identifies one agent process.

use std::collections::BTreeMap;
use std::sync::Arc;

use regent_core::coordinator::{self, Coordinator};
use regent_core::settings::{Acknowledge, Durability};
use regent_core::state::{Applied, ClusterIdentity, Command, MemberInfo, Phase, PromotionReason, SyncMode};
use regent_core::{Clocks, Epoch, MemberId, Position, Settings, member};

use super::{World, id_of, node_of};
use crate::clock::MS;
use crate::control::Control;
use crate::raft::{PendingEntry, Reply};

/// The interval at which each node checks for a leader.
const TICK_INTERVAL: u64 = 10 * MS;
/// A voter refuses to vote if it has heard from its leader within this time.
const LEADER_LEASE: u64 = 60 * MS;

impl World {
    pub(super) fn raft_tick(&mut self) {
        for node in 0..self.nodes.len() {
            if self.nodes[node].is_agent_running(self.now) {
                self.raft_step(node);
            }
        }
        let jitter = self.random.in_range(0, MS);
        self.schedule(TICK_INTERVAL + jitter, Self::raft_tick);
    }

    /// One node finds the leader, learns newer terms, catches up, or starts an election.
    fn raft_step(&mut self, node: usize) {
        let reaches = |other: &usize| self.answers_in_time(*other) && self.network.is_connected(node, *other);
        let reachable: Vec<usize> = (0..self.nodes.len()).filter(reaches).collect();
        let newest = reachable.iter().map(|other| self.nodes[*other].term_seen).max().unwrap_or(0);
        self.nodes[node].term_seen = self.nodes[node].term_seen.max(newest);
        let leader_term = self.nodes[node].agent.as_ref().and_then(|agent| agent.leader_term);
        let minority = reachable.len() < self.quorum_size(node);
        if let Some(term) = leader_term
            && (term < self.nodes[node].term_seen || (minority && self.random.chance(2)))
        {
            self.step_down(node);
        }
        let leader = self.raft.leader.filter(|leader| {
            let is_leader = self.nodes[*leader].agent.as_ref().is_some_and(|agent| agent.leader_term == Some(self.raft.term));
            reachable.contains(leader) && is_leader
        });
        if let Some(leader) = leader {
            self.nodes[node].leader_heard_at = self.now;
            if self.nodes[node].leader_hint.replace(leader) != Some(leader) {
                let incarnation = self.nodes[node].incarnation;
                self.step_member(node, incarnation, member::Input::Leader);
            }
            if self.nodes[node].applied_index + 1 < self.raft.states.len() && self.random.chance(10) {
                self.apply_committed(node);
            }
        } else if self.now.saturating_sub(self.nodes[node].leader_heard_at)
            > self.nodes[node].election_timeout + 2 * self.tolerated_delay()
        {
            self.nodes[node].election_timeout = self.random.in_range(100, 200) * MS;
            self.nodes[node].leader_heard_at = self.now;
            self.start_election(node, false);
        }
    }

    /// How many members `node` must reach, including itself. A member without a vote can never lead.
    pub(super) fn quorum_size(&self, node: usize) -> usize {
        match self.survivor.or(self.fencing.sole_voter) {
            Some(voter) if voter == node => 1,
            Some(_) => usize::MAX,
            None => self.nodes.len() / 2 + 1,
        }
    }

    pub(super) fn has_majority(&self, node: usize) -> bool {
        let reaches = |other: &usize| self.answers_in_time(*other) && self.network.is_connected(node, *other);
        self.nodes[node].is_agent_running(self.now) && (0..self.nodes.len()).filter(reaches).count() >= self.quorum_size(node)
    }

    pub(super) fn step_down(&mut self, node: usize) {
        if let Some(agent) = &mut self.nodes[node].agent {
            agent.leader_term = None;
            agent.coordinator = None;
            agent.pending_renewals.clear();
        }
        if self.raft.leader == Some(node) {
            self.raft.leader = None;
        }
        self.log(node, "raft", || "leads no more".to_owned());
    }

    /// Starts an election. Reachable nodes vote immediately, and the votes are counted after a short delay.
    pub(super) fn start_election(&mut self, node: usize, forced: bool) {
        if !self.nodes[node].is_agent_running(self.now) {
            return;
        }
        let lease = if forced { 0 } else { LEADER_LEASE };
        let grants_vote = |other: &usize| {
            let voter = &self.nodes[*other];
            let willing = *other == node || forced || self.now.saturating_sub(voter.leader_heard_at) >= lease;
            willing && self.answers_in_time(*other) && self.network.is_connected(node, *other)
        };
        let voters: Vec<usize> = (0..self.nodes.len()).filter(grants_vote).collect();
        if voters.len() < self.quorum_size(node) {
            return;
        }
        self.raft.term += 1;
        self.raft.leader = None;
        let term = self.raft.term;
        for voter in voters {
            self.nodes[voter].term_seen = term;
            self.nodes[voter].leader_heard_at = self.now;
        }
        let kept = self.random.index_below(self.raft.pending.len() + 1);
        for lost in self.raft.pending.split_off(kept) {
            if matches!(lost.command, Command::Appoint(_)) {
                self.coverage.hit("undecided appointments that died");
            }
        }
        for entry in &mut self.raft.pending {
            entry.reply = None;
            if matches!(entry.command, Command::Appoint(_)) {
                self.coverage.hit("undecided appointments that survived");
            }
        }
        let incarnation = self.nodes[node].incarnation;
        let delay = self.random.in_range(500, 5 * MS);
        self.schedule(delay, move |world| world.become_leader(node, incarnation, term));
    }

    fn become_leader(&mut self, node: usize, incarnation: u64, term: u64) {
        let alive = self.answers_in_time(node) && self.nodes[node].incarnation == incarnation;
        if self.raft.term != term || !alive {
            return;
        }
        self.raft.leader = Some(node);
        self.nodes[node].leader_hint = Some(node);
        if let Some(agent) = &mut self.nodes[node].agent {
            agent.leader_term = Some(term);
            agent.coordinator = None;
        }
        self.log(node, "raft", || format!("leads term {term}"));
        self.schedule(MS, move |world| world.start_coordinator(node, incarnation, term));
    }

    /// Commits the entries left from earlier terms, as a new leader's first entry does, and starts the coordinator.
    fn start_coordinator(&mut self, node: usize, incarnation: u64, term: u64) {
        let is_leader = self.nodes[node].agent.as_ref().is_some_and(|agent| agent.leader_term == Some(term));
        if self.raft.term != term || !is_leader || self.nodes[node].incarnation != incarnation {
            return;
        }
        if !self.has_majority(node) {
            self.schedule(20 * MS, move |world| world.start_coordinator(node, incarnation, term));
            return;
        }
        for entry in std::mem::take(&mut self.raft.pending) {
            self.commit(entry);
        }
        self.apply_committed(node);
        let state = Arc::clone(&self.raft.states[self.nodes[node].applied_index]);
        let mut elected_at = self.nodes[node].clock.read(self.now);
        if self.has_control(Control::NewLeaderDoesNotWait) {
            let age = std::time::Duration::from_secs(10);
            elected_at = Clocks { boot: elected_at.boot.saturating_sub(age), raw: elected_at.raw.saturating_sub(age) };
        }
        let created = state.created.is_some();
        if let Some(agent) = &mut self.nodes[node].agent {
            agent.pending_renewals.clear();
            let mut coordinator = Coordinator::new(id_of(node), term, state, elected_at);
            coordinator.inherit_silence(agent.member.primary_silence(elected_at));
            agent.coordinator = Some((term, coordinator));
        }
        self.coverage.hit("new coordinators");
        self.log(node, "raft", || format!("coordinates in term {term}"));
        if !created {
            let command = self.bootstrap_command();
            self.raft_propose(node, term, command, None);
        }
    }

    fn bootstrap_command(&self) -> Command {
        let info = |node: usize| MemberInfo {
            name: format!("m{}", node + 1),
            witness: self.nodes[node].witness,
            database_address: format!("127.0.0.1:{}", 3000 + node),
            ..MemberInfo::default()
        };
        let members: BTreeMap<MemberId, MemberInfo> = (0..self.nodes.len()).map(|node| (id_of(node), info(node))).collect();
        let mut settings = Settings::fast();
        settings.durability = self.options.durability;
        settings.acknowledge = if self.options.memory_acks { Acknowledge::Memory } else { Acknowledge::Disk };
        settings.sync.degrade_after_ms = 800;
        settings.sync.evict_after_ms = 2000;
        if self.options.stall_tolerance_ms > 0 {
            settings = settings.with_stall_tolerance(self.options.stall_tolerance_ms);
        }
        let created =
            ClusterIdentity { name: "sim".to_owned(), cluster_id: "sim".to_owned(), generation: 1, engine: self.options.engine };
        Command::Create { created, settings, members }
    }

    /// Submits a proposal to `node`. It is dropped without a reply if `node` is no longer the leader of `term`.
    pub(super) fn raft_propose(&mut self, node: usize, term: u64, command: Command, reply: Option<Reply>) {
        let is_leader = self.nodes[node].agent.as_ref().is_some_and(|agent| agent.leader_term == Some(term));
        if self.raft.term != term || self.raft.leader != Some(node) || !is_leader {
            return;
        }
        self.raft.last_id += 1;
        let id = self.raft.last_id;
        self.raft.pending.push(PendingEntry { id, command, reply });
        let slow_percent = if self.has_control(Control::VersionIgnored) { 60 } else { 10 };
        let slow = !self.faults_off && self.random.chance(slow_percent);
        let delay = if slow { self.random.in_range(20, 600) * MS } else { self.random.in_range(MS, 5 * MS) };
        self.schedule(delay + self.slowness, move |world| world.try_commit(term, id));
    }

    fn try_commit(&mut self, term: u64, id: u64) {
        let Some(leader) = self.raft.leader.filter(|_| self.raft.term == term) else { return };
        if !self.raft.pending.iter().any(|entry| entry.id == id) {
            return;
        }
        if !self.has_majority(leader) {
            self.schedule(20 * MS, move |world| world.try_commit(term, id));
            return;
        }
        let (ready, later) = std::mem::take(&mut self.raft.pending).into_iter().partition(|entry| entry.id <= id);
        self.raft.pending = later;
        let ready: Vec<PendingEntry> = ready;
        for entry in ready {
            self.commit(entry);
        }
    }

    fn commit(&mut self, entry: PendingEntry) {
        let PendingEntry { mut command, reply, .. } = entry;
        self.strip_safeguards(&mut command);
        let text = command.to_string();
        let before = Arc::clone(self.raft.newest_state());
        let mut state = (*before).clone();
        let applied = state.apply(command.clone());
        let leader_node = self.raft.leader.unwrap_or(0);
        self.log(leader_node, "commit", || format!("{text}: {applied}"));
        if applied == Applied::Changed {
            self.raft.states.push(Arc::new(state));
            self.check_commit(&before, &command);
            for node in 0..self.nodes.len() {
                let lag =
                    if self.random.chance(10) { self.random.in_range(MS, 400 * MS) } else { self.random.in_range(100, 4 * MS) };
                let lag = if self.raft.leader == Some(node) { 0 } else { lag };
                self.schedule(lag, move |world| {
                    if world.raft.leader.is_some_and(|leader| world.network.is_connected(leader, node)) {
                        world.apply_committed(node);
                    }
                });
            }
        }
        if let Some(reply) = reply {
            self.schedule(0, move |world| reply(world, applied));
        }
    }

    /// Makes a command pass the sync set version check, or clears its minimum promotion position, if this run disables that
    /// safeguard.
    fn strip_safeguards(&self, command: &mut Command) {
        let newest = self.raft.newest_state().sync.version;
        let empty = Position::empty(self.options.engine);
        match command {
            Command::Appoint(promotion) => {
                if self.has_control(Control::VersionIgnored) {
                    promotion.sync_version = newest;
                }
                if self.has_control(Control::FloorDropped) {
                    promotion.floor = empty;
                }
            }
            Command::SetSync(change) => {
                if self.has_control(Control::VersionIgnored) {
                    change.version = newest;
                }
                if self.has_control(Control::FloorDropped) && change.floor.is_some() {
                    change.floor = Some(empty);
                }
            }
            _ => {}
        }
    }

    fn check_commit(&mut self, before: &regent_core::ClusterState, command: &Command) {
        match command {
            Command::Appoint(promotion) => {
                let epoch: Epoch = self.raft.newest_state().epoch;
                let verdict = self.checks.epochs.on_commit(epoch);
                self.checks.record("epochs_grow", verdict);
                self.check_data_swap(before.life, node_of(promotion.member));
                if !self.defers_lost_write_check() {
                    self.check_acked_writes(node_of(promotion.member), epoch);
                }
                let former = before.primary.as_ref();
                let vacated = former.is_some_and(|former| matches!(former.phase, Phase::Vacated { .. }));
                let has_lease = former.is_some_and(|former| {
                    let supervisor = self.nodes[node_of(former.member)].supervisor;
                    !vacated && supervisor.is_some_and(|supervisor| supervisor.armed_lease.is_some())
                });
                let event = match promotion.reason {
                    PromotionReason::Bootstrap => "first appointments",
                    PromotionReason::Restart if before.switchover.is_some() => "rollbacks",
                    PromotionReason::Restart => "restarts in place",
                    PromotionReason::Switchover => "switchovers",
                    _ => "failovers",
                };
                self.coverage.hit(event);
                if event == "failovers" {
                    self.coverage.hit(if has_lease { "failovers by quorum fence" } else { "failovers after the lease" });
                }
            }
            Command::SetSync(change) if !change.recalled.is_empty() => self.coverage.hit("memories made good"),
            Command::SetSync(change) => match (before.sync.mode, change.mode) {
                (SyncMode::Sync, SyncMode::Degraded) => self.coverage.hit("degraded"),
                (SyncMode::Degraded, SyncMode::Sync) => self.coverage.hit("synchronous again"),
                (SyncMode::Sync, SyncMode::Sync) if change.members.len() < before.sync.members.len() => {
                    self.coverage.hit("evictions");
                }
                _ => {}
            },
            _ => {}
        }
    }

    /// Whether the check for lost writes waits until the new primary is writable, instead of running when it is selected. That is
    /// needed with in-memory acks or restores, because a reboot or a restore may change the server's data in between.
    pub(super) fn defers_lost_write_check(&self) -> bool {
        self.options.memory_acks || self.raft.newest_state().lives > 0
    }

    pub(super) fn check_acked_writes(&mut self, node: usize, epoch: Epoch) {
        let verdict = self.checks.acked_writes.on_promotion(id_of(node), epoch, &self.nodes[node].server.data.write_ids);
        if self.options.durability != Durability::Async {
            self.checks.record("no_acked_loss", verdict);
        }
    }

    /// Applies the committed entries on a node, and passes the new state to its state machines.
    fn apply_committed(&mut self, node: usize) {
        let newest = self.raft.states.len() - 1;
        if !self.nodes[node].is_agent_running(self.now) || self.nodes[node].applied_index >= newest {
            return;
        }
        self.nodes[node].applied_index = newest;
        self.publish_state(node);
    }

    pub(super) fn publish_state(&mut self, node: usize) {
        let state = Arc::clone(&self.raft.states[self.nodes[node].applied_index]);
        let Some(agent) = &self.nodes[node].agent else { return };
        let incarnation = agent.incarnation;
        let term = agent.coordinator.as_ref().map(|(term, _)| *term);
        self.step_member(node, incarnation, member::Input::State(Arc::clone(&state)));
        if let Some(term) = term {
            self.step_coordinator(node, incarnation, term, coordinator::Input::State(state));
        }
    }
}
