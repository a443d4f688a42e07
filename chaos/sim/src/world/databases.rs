//! Writes and their acknowledgements, opening and closing, start and end of server processes.

use regent_core::Epoch;
use regent_core::member::Fence;
use regent_core::settings::Durability;

use super::{World, id_of};
use crate::check::{fenced_before_promote, one_writer};
use crate::clock::MS;
use crate::control::Control;
use crate::server::{Process, Receiver, Waiting, WriteId};

// === impl World ===

impl World {
    /// Clients try every server: a stale primary is found out only by those who still talk to it.
    pub(super) fn clients_write(&mut self) {
        for node in 0..self.nodes.len() {
            let server = &self.nodes[node].server;
            let takes = server.answers(self.now) && server.process.as_ref().is_some_and(|process| process.writable.is_some());
            if takes {
                self.write(node, true);
            }
        }
        let pause = self.random.within(5 * MS, 25 * MS);
        self.after(pause, Self::clients_write);
    }

    /// Executes one write on a server; returns its number.
    pub(super) fn write(&mut self, node: usize, client: bool) -> WriteId {
        let id = WriteId::try_from(self.fresh()).unwrap_or(WriteId::MAX);
        let index = self.nodes[node].server.execute(id);
        let Some(process) = &mut self.nodes[node].server.process else { return id };
        if process.rule > 0 {
            process.waiting.push(Waiting { id, index, client, by: std::collections::BTreeSet::new() });
        } else if client {
            self.acknowledge(node, id);
        }
        self.pump(node);
        id
    }

    /// A client is told that its write is safe.
    pub(super) fn acknowledge(&mut self, node: usize, id: WriteId) {
        let machine = &self.nodes[node];
        let Some(epoch) = machine.server.process.as_ref().map(|process| process.epoch) else { return };
        let me = id_of(node);
        let armed = machine.supervisor.and_then(|supervisor| supervisor.armed);
        let leased = one_writer::leased(me, epoch, armed, machine.clock.read(self.now));
        let newest = self.raft.newest();
        let (newest_epoch, primary) =
            (newest.epoch, newest.primary.as_ref().map_or(node, |primary| super::node_of(primary.member)));
        let server = &self.nodes[primary].server;
        // Until it has opened, nothing is lost: it may have to forgo its appointment.
        let opened = server.process.as_ref().is_some_and(|process| process.epoch == newest_epoch);
        let newest_epoch = if self.options.memory && !opened { epoch } else { newest_epoch };
        let held = &server.data.held;
        let acked = self.checks.acked.acknowledged((me, epoch), id, newest_epoch, held);
        let vacated = self.checks.vacated.writes(me, epoch);
        if self.options.durability != Durability::Async {
            self.checks.judge("no_acked_loss", acked);
        }
        self.checks.judge("one_writer", leased);
        self.checks.judge("vacated_is_final", vacated);
    }

    /// Acknowledges every waiting commit that has what it waits for.
    pub(super) fn settle(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].server.process else { return };
        let rule = process.rule as usize;
        let (ready, waiting) = std::mem::take(&mut process.waiting).into_iter().partition(|write| write.by.len() >= rule);
        process.waiting = waiting;
        let ready: Vec<Waiting> = ready;
        for write in ready.into_iter().filter(|write| write.client) {
            self.acknowledge(node, write.id);
        }
    }

    /// Sets how many acknowledgements commits wait for; 0 releases those that wait.
    pub(super) fn set_rule(&mut self, node: usize, required_acks: u32) {
        let Some(process) = &mut self.nodes[node].server.process else { return };
        process.rule = required_acks;
        self.settle(node);
    }

    /// The server becomes writable.
    pub(super) fn open(&mut self, node: usize, epoch: Epoch) {
        let me = id_of(node);
        let able = self.able();
        let machine = &self.nodes[node];
        let armed = machine.supervisor.and_then(|supervisor| supervisor.armed);
        let leased = one_writer::leased(me, epoch, armed, machine.clock.read(self.now));
        let opened = self.checks.epochs.opened(me, epoch);
        let vacated = self.checks.vacated.writes(me, epoch);
        let promised = self.checks.promises.opens(me, epoch);
        if self.may_decline() {
            self.holds_acknowledged(node, epoch);
        }
        self.checks.judge("fenced_before_promote", fenced_before_promote::check(me, epoch, &able));
        self.checks.judge("one_writer", leased);
        self.checks.judge("epochs_grow", opened);
        self.checks.judge("vacated_is_final", vacated);
        self.checks.judge("promise_kept", promised);
        self.judge_served_data(node, epoch);
        if let Some(process) = &mut self.nodes[node].server.process {
            process.writable = Some(epoch);
            process.epoch = epoch;
            process.open = true;
        }
        self.log(node, "writable", || epoch.to_string());
    }

    /// No new writes; what waits goes on waiting.
    pub(super) fn close(&mut self, node: usize) {
        if let Some(process) = &mut self.nodes[node].server.process {
            process.writable = None;
        }
    }

    pub(super) fn start_process(&mut self, node: usize) {
        let pid = self.fresh();
        let received = self.nodes[node].server.data.upstream;
        if received.is_some() && self.is_off(Control::ReceivedIsLost) {
            self.nodes[node].server.truncate(3);
        }
        let by_itself = received.filter(|_| self.is_off(Control::ReconnectsByItself));
        let receiver = by_itself.map(|upstream| Receiver {
            upstream,
            acknowledges: true,
            unsynced: false,
            connection: None,
            heard: self.now,
        });
        self.nodes[node].server.process = Some(Process {
            pid,
            writable: None,
            epoch: Epoch(0),
            rule: 0,
            waiting: Vec::new(),
            receiver,
            attached: std::collections::BTreeMap::new(),
            open: false,
            hung_until: 0,
            suspended: false,
        });
        self.log(node, "server", || "runs".to_owned());
    }

    /// SIGKILL, or the end of a clean stop: the agent hears of it, if it is the same that ran then.
    pub(super) fn stop_process(&mut self, node: usize) {
        if self.nodes[node].server.process.is_none() {
            return;
        }
        if self.is_off(Control::KillReleases) && self.nodes[node].server.answers(self.now) {
            self.set_rule(node, 0);
        }
        // A known limit: who is just being promoted would be the only one that may take over, and nobody could help it.
        let promoted = self.nodes[node].record.promoted;
        let ended = self.nodes[node].server.process.take();
        if let Some(supervisor) = &mut self.nodes[node].supervisor {
            supervisor.fence = Fence::Kill;
        }
        self.coverage.note("servers ended");
        let closes = ended.is_some_and(|process| match process.writable {
            Some(epoch) => promoted == Some(epoch),
            None => process.receiver.is_some(),
        });
        // Only PostgreSQL's servers start so, and its replicas acknowledge what is on their disks.
        // A known limit: such a replica needs a primary to start, so it cannot be the survivor of a quorum loss.
        if closes
            && self.random.chance(10)
            && !self.options.memory
            && self.options.maintenance != Some(crate::Maintenance::QuorumLoss)
        {
            self.nodes[node].server.data.closed = true;
            self.coverage.note("starts that let nobody in");
        }
        self.log(node, "server", || "has ended".to_owned());
        let Some(incarnation) = self.nodes[node].agent.as_ref().map(|agent| agent.incarnation) else { return };
        if self.nodes[node].supervisor.is_none() {
            return;
        }
        let delay = self.random.within(500, 10 * MS);
        self.after(delay, move |world| {
            let reason = "killed".to_owned();
            world.member_in(node, incarnation, regent_core::member::Input::Exited { reason });
        });
    }
}
