//! Two members with power fencing: the fence devices, the takeover and the moving votes.
//!
//! The simulated Raft log cannot fork. A takeover that would fork it is reported as a violation.

use std::time::Duration;

use regent_core::coordinator;
use regent_core::membership::{Roster, Step};
use regent_core::power_fencing::{Fencer, Input, Observation, Output, Power, VoteStep, Voters};
use regent_core::state::SyncMode;

use super::{World, id_of};
use crate::Control;
use crate::clock::{MS, Micros};

const DELAY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct PowerFencing {
    /// `None` while both vote.
    pub sole_voter: Option<usize>,
    hosts: [Host; 2],
    devices_down_until: Micros,
}

#[derive(Default)]
struct Host {
    is_off: bool,
    /// Fence devices report a suspended host as off.
    suspended_until: Micros,
    /// The suspended time that [`Control::PauseNotNoticed`] hides from the fencer.
    hidden_time: Micros,
    fencer: Fencer,
    /// The membership in this member's Raft log: its term, and the sole voter if there is one.
    membership: (u64, Option<usize>),
    running_power_off: Option<u64>,
}

impl World {
    pub(super) fn is_powered_off(&self, node: usize) -> bool {
        self.options.power_fencing && self.fencing.hosts[node].is_off
    }

    pub(super) fn start_fencer(&mut self, node: usize, incarnation: u64) {
        let host = &mut self.fencing.hosts[node];
        host.fencer = Fencer::new(id_of(1 - node), vec!["bmc".to_owned()], DELAY, None);
        host.running_power_off = None;
        if self.has_control(Control::ArmingSurvivesBoot) {
            self.arm_without_a_reply(node);
        }
        self.fencer_loop(node, incarnation);
    }

    fn arm_without_a_reply(&mut self, node: usize) {
        let Some(own) = self.observe(node) else { return };
        let fencer = &mut self.fencing.hosts[node].fencer;
        fencer.step(&own, Input::Reply(fencer.heartbeat(&own))).into_iter().for_each(|output| {
            self.on_fencer_output(node, self.nodes[node].incarnation, output);
        });
    }

    pub(super) fn suspend_host(&mut self, node: usize, duration: Micros) {
        self.coverage.hit("hosts suspended");
        self.fencing.hosts[node].suspended_until = self.now + duration;
        self.fencing.hosts[node].hidden_time += if self.has_control(Control::PauseNotNoticed) { duration } else { 0 };
        self.pause_machine(node, duration);
    }

    pub(super) fn break_fence_devices(&mut self, duration: Micros) {
        self.fencing.devices_down_until = self.now + duration;
    }

    pub(super) fn must_give_up_vote(&self, node: usize) -> bool {
        self.options.power_fencing && self.observe(node).is_some_and(|own| !self.fencing.hosts[node].fencer.may_exit(&own))
    }

    fn is_current_agent(&self, node: usize, incarnation: u64) -> bool {
        self.nodes[node].agent.as_ref().is_some_and(|agent| agent.incarnation == incarnation)
    }

    fn fencer_loop(&mut self, node: usize, incarnation: u64) {
        if !self.is_current_agent(node, incarnation) {
            return;
        }
        if self.nodes[node].is_agent_running(self.now) {
            self.step_fencer(node, incarnation, Input::Tick);
            self.reconcile_votes(node);
        }
        self.schedule(100 * MS, move |world| world.fencer_loop(node, incarnation));
    }

    fn observe(&self, node: usize) -> Option<Observation> {
        let (machine, (term, sole_voter)) = (&self.nodes[node], self.fencing.hosts[node].membership);
        let has_whole_log = self.fencing.sole_voter != Some(1 - node);
        let mut state = if has_whole_log { self.raft.newest_state() } else { &self.raft.states[machine.applied_index] }.clone();
        if self.has_control(Control::DegradedReplicaFences) {
            std::sync::Arc::make_mut(&mut state).sync.mode = SyncMode::Sync;
        }
        let voters = Voters::new(term, vec![voter_ids(sole_voter)]);
        let now = machine.clock.read(self.now.saturating_sub(self.fencing.hosts[node].hidden_time));
        Some(Observation::new(now, &machine.agent.as_ref()?.member, &state, voters, Duration::ZERO))
    }

    /// Runs `job` when the agent is not paused, unless it has exited.
    fn on_agent(&mut self, node: usize, incarnation: u64, job: impl FnOnce(&mut Self) + 'static) {
        match self.nodes[node].paused_until.saturating_sub(self.now) {
            _ if !self.is_current_agent(node, incarnation) => {}
            0 => job(self),
            pause => self.schedule(pause, move |world| world.on_agent(node, incarnation, job)),
        }
    }

    fn step_fencer(&mut self, node: usize, incarnation: u64, input: Input) {
        self.on_agent(node, incarnation, move |world| {
            let Some(own) = world.observe(node) else { return };
            for output in world.fencing.hosts[node].fencer.step(&own, input) {
                world.on_fencer_output(node, incarnation, output);
            }
        });
    }

    fn on_fencer_output(&mut self, node: usize, incarnation: u64, output: Output) {
        let peer = 1 - node;
        match output {
            Output::Send(request) => self.send(node, peer, move |world| {
                let Some(own) = world.observe(peer).filter(|_| world.nodes[peer].is_agent_running(world.now)) else { return };
                world.step_fencer(peer, world.nodes[peer].incarnation, Input::Request(request.clone()));
                let reply = world.fencing.hosts[peer].fencer.heartbeat(&own).answering(&request);
                world.send(peer, node, move |world| world.step_fencer(node, incarnation, Input::Reply(reply.clone())));
            }),
            // Only an operator's confirmation needs it.
            Output::Save(_) => {}
            Output::Check { id, .. } => self.schedule(200 * MS, move |world| world.answer_status(node, incarnation, id)),
            Output::PowerOff { id, .. } => self.run_fence_agent(node, incarnation, id),
            Output::CancelPowerOff => self.fencing.hosts[node].running_power_off = None,
            Output::TakeOver => {
                let delay = self.random.in_range(MS, 30 * MS) * self.nodes[node].disk_slowdown;
                self.schedule(delay, move |world| world.on_agent(node, incarnation, move |world| world.take_over(node)));
            }
            other => self.checks.fail("assertion of the core", format!("{other:?} is not simulated")),
        }
    }

    fn answer_status(&mut self, node: usize, incarnation: u64, id: u64) {
        let is_faked = self.has_control(Control::PowerOffNotVerified) && self.fencing.hosts[node].running_power_off == Some(id);
        let is_suspended = self.now < self.fencing.hosts[1 - node].suspended_until;
        let power = if self.is_powered_off(1 - node) || is_suspended || is_faked { Power::Off } else { Power::On };
        let result = if self.now < self.fencing.devices_down_until { Err("no answer".to_owned()) } else { Ok(power) };
        self.step_fencer(node, incarnation, Input::DeviceAnswered { id, result });
    }

    fn run_fence_agent(&mut self, node: usize, incarnation: u64, id: u64) {
        let state = self.raft.newest_state();
        let is_primary = state.primary.as_ref().is_some_and(|primary| primary.member == id_of(node));
        let verdict = self.checks.acked_writes.on_promotion(id_of(node), state.epoch, &self.nodes[node].server.data.write_ids);
        self.checks.record("stale_member_never_fences", if is_primary { Ok(()) } else { verdict });
        self.log(node, "fencing", || "runs the fence agent".to_owned());
        self.fencing.hosts[node].running_power_off = Some(id);
        // A device that is slower than the fencing delay lets both members switch each other off.
        let latency = self.random.in_range(10, if self.faults_off { 500 } else { 1500 }) * MS;
        self.schedule(200 * MS, move |world| {
            let is_sent = world.is_current_agent(node, incarnation) && world.fencing.hosts[node].running_power_off == Some(id);
            let is_sent = is_sent && world.now >= world.fencing.hosts[1 - node].suspended_until;
            if is_sent && world.now >= world.fencing.devices_down_until && !world.has_control(Control::PowerOffNotVerified) {
                world.schedule(latency, move |world| world.power_off(1 - node));
            }
            world.schedule(latency + 100 * MS, move |world| world.answer_status(node, incarnation, id));
        });
    }

    fn power_off(&mut self, node: usize) {
        let duration = self.random.in_range(50, 6000) * MS;
        self.coverage.hit("hosts powered off");
        self.fencing.hosts[node].is_off = true;
        self.schedule(duration, move |world| world.fencing.hosts[node].is_off = false);
        self.crash_machine(node, duration);
    }

    fn take_over(&mut self, node: usize) {
        let incarnation = self.nodes[node].incarnation;
        if self.fencing.hosts[node].membership.1.is_none() {
            if self.fencing.sole_voter.is_some() {
                self.checks.fail("one_side_continues", format!("{} takes over after its peer did", id_of(node)));
            }
            let is_primary = self.raft.newest_state().primary.as_ref().is_some_and(|primary| primary.member == id_of(node));
            self.coverage.hit(if is_primary { "takeovers by the primary" } else { "takeovers by the replica" });
            self.fencing.sole_voter = Some(node);
            self.step_down(node);
            self.start_election(node, true);
            self.fencing.hosts[node].membership = (self.raft.term, Some(node));
            let term = self.raft.term;
            self.schedule(10 * MS, move |world| {
                world.nodes[node].agent.iter_mut().for_each(|agent| agent.member.on_peer_powered_off());
                let notice = world.fencing.hosts[node].fencer.loss_notice(world.raft.newest_state().epoch);
                world.step_coordinator(node, incarnation, term, coordinator::Input::Notice(notice));
            });
        }
        self.step_fencer(node, incarnation, Input::TakeoverEnded);
    }

    /// The Raft leader replicates the membership, and moves the votes.
    fn reconcile_votes(&mut self, node: usize) {
        let peer = 1 - node;
        let is_connected = self.nodes[peer].is_agent_running(self.now) && self.network.is_connected(node, peer);
        let Some(own) = self.observe(node).filter(|_| self.raft.leader == Some(node) && is_connected) else { return };
        if self.random.chance(50) {
            return;
        }
        let roster = Roster {
            me: id_of(node),
            voters: voter_ids(self.fencing.sole_voter),
            connected: voter_ids(None),
            caught_up: voter_ids(None),
            ..Roster::default()
        };
        let step = self.fencing.hosts[node].fencer.vote_goal(&own).and_then(|goal| goal.next_step(id_of(peer), &roster));
        if let Some(VoteStep::Membership(Step::HandOver(_))) = step {
            self.start_election(peer, true);
        } else if let Some(step) = step {
            self.log(node, "votes", || format!("{step:?}"));
            self.fencing.sole_voter = matches!(step, VoteStep::Demote(_)).then_some(node);
            self.coverage.hit(if self.fencing.sole_voter.is_some() { "votes given up" } else { "votes regained" });
            self.fencing.hosts[node].membership = (self.raft.term, self.fencing.sole_voter);
        }
        self.fencing.hosts[peer].membership = self.fencing.hosts[node].membership;
    }
}

fn voter_ids(sole_voter: Option<usize>) -> std::collections::BTreeSet<regent_core::MemberId> {
    (0..2).filter(|node| sole_voter.is_none_or(|voter| voter == *node)).map(id_of).collect()
}
