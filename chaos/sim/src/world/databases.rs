//! Simulated servers: writes and acknowledgements, allowing and blocking writes, process start and exit.

use regent_core::Epoch;
use regent_core::member::Fence;
use regent_core::settings::Durability;

use super::{World, id_of};
use crate::check::{fenced_before_promote, one_writer};
use crate::clock::MS;
use crate::control::Control;
use crate::server::{Process, Receiver, WaitingCommit, WriteId};

impl World {
    /// Clients write to every writable server, because a stale primary is detected only if it receives a write.
    pub(super) fn client_write_loop(&mut self) {
        for node in 0..self.nodes.len() {
            let server = &self.nodes[node].server;
            let accepts =
                server.responds(self.now) && server.process.as_ref().is_some_and(|process| process.writable_epoch.is_some());
            if accepts {
                self.execute_write(node, true);
            }
        }
        let pause = self.random.in_range(5 * MS, 25 * MS);
        self.schedule(pause, Self::client_write_loop);
    }

    /// Executes one write on a server.
    pub(super) fn execute_write(&mut self, node: usize, from_client: bool) -> WriteId {
        let id = WriteId::try_from(self.next_id()).unwrap_or(WriteId::MAX);
        let index = self.nodes[node].server.execute(id);
        let Some(process) = &mut self.nodes[node].server.process else { return id };
        if process.required_acks > 0 {
            process.waiting_commits.push(WaitingCommit { id, index, from_client, acked_by: std::collections::BTreeSet::new() });
        } else if from_client {
            self.acknowledge_to_client(node, id);
        }
        self.send_batches(node);
        id
    }

    /// Acknowledges a write to its client, and checks the invariants.
    pub(super) fn acknowledge_to_client(&mut self, node: usize, id: WriteId) {
        let machine = &self.nodes[node];
        let Some(epoch) = machine.server.process.as_ref().map(|process| process.epoch) else { return };
        let member = id_of(node);
        let armed = machine.supervisor.and_then(|supervisor| supervisor.armed_lease);
        let leased = one_writer::check_lease(member, epoch, armed, machine.clock.read(self.now));
        let newest = self.raft.newest_state();
        let (newest_epoch, primary) =
            (newest.epoch, newest.primary.as_ref().map_or(node, |primary| super::node_of(primary.member)));
        let server = &self.nodes[primary].server;
        // If replicas acknowledge from memory, the selected primary may lose writes in a reboot and then decline its promotion.
        // So check it for lost writes only once it has been writable.
        let has_served = server.process.as_ref().is_some_and(|process| process.epoch == newest_epoch);
        let newest_epoch = if self.options.memory_acks && !has_served { epoch } else { newest_epoch };
        let writes = &server.data.write_ids;
        let acked = self.checks.acked_writes.on_ack((member, epoch), id, newest_epoch, writes);
        let vacated = self.checks.vacated_epochs.on_write(member, epoch);
        if self.options.durability != Durability::Async {
            self.checks.record("no_acked_loss", acked);
        }
        self.checks.record("one_writer", leased);
        self.checks.record("vacated_is_final", vacated);
    }

    /// Completes every waiting commit that has enough replica acknowledgements.
    pub(super) fn finish_commits(&mut self, node: usize) {
        let Some(process) = &mut self.nodes[node].server.process else { return };
        let required = process.required_acks as usize;
        let (ready, waiting) =
            std::mem::take(&mut process.waiting_commits).into_iter().partition(|write| write.acked_by.len() >= required);
        process.waiting_commits = waiting;
        let ready: Vec<WaitingCommit> = ready;
        for write in ready.into_iter().filter(|write| write.from_client) {
            self.acknowledge_to_client(node, write.id);
        }
    }

    /// Sets how many replica acknowledgements a commit needs. 0 releases all waiting commits.
    pub(super) fn set_required_acks(&mut self, node: usize, required_acks: u32) {
        let Some(process) = &mut self.nodes[node].server.process else { return };
        process.required_acks = required_acks;
        self.finish_commits(node);
    }

    pub(super) fn allow_writes(&mut self, node: usize, epoch: Epoch) {
        let member = id_of(node);
        let writers = self.writers();
        let machine = &self.nodes[node];
        let armed = machine.supervisor.and_then(|supervisor| supervisor.armed_lease);
        let leased = one_writer::check_lease(member, epoch, armed, machine.clock.read(self.now));
        let epoch_order = self.checks.epochs.on_writable(member, epoch);
        let vacated = self.checks.vacated_epochs.on_write(member, epoch);
        let freeze_kept = self.checks.freezes.on_writable(member, epoch);
        if self.defers_lost_write_check() {
            self.check_acked_writes(node, epoch);
        }
        self.checks.record("fenced_before_promote", fenced_before_promote::check(member, epoch, &writers));
        self.checks.record("one_writer", leased);
        self.checks.record("epochs_grow", epoch_order);
        self.checks.record("vacated_is_final", vacated);
        self.checks.record("promise_kept", freeze_kept);
        self.check_served_data(node, epoch);
        if let Some(process) = &mut self.nodes[node].server.process {
            process.writable_epoch = Some(epoch);
            process.epoch = epoch;
            process.admits_clients = true;
        }
        self.log(node, "writable", || epoch.to_string());
    }

    /// Rejects new writes. Commits that already wait for replicas keep waiting.
    pub(super) fn block_writes(&mut self, node: usize) {
        if let Some(process) = &mut self.nodes[node].server.process {
            process.writable_epoch = None;
        }
    }

    pub(super) fn start_process(&mut self, node: usize) {
        let pid = self.next_id();
        let last_upstream = self.nodes[node].server.data.upstream;
        if last_upstream.is_some() && self.has_control(Control::ReceivedIsLost) {
            self.nodes[node].server.truncate(3);
        }
        let reconnect_to = last_upstream.filter(|_| self.has_control(Control::ReconnectsByItself));
        let receiver = reconnect_to.map(|upstream| Receiver {
            upstream,
            acknowledges: true,
            skips_fsync: false,
            connection: None,
            heard_at: self.now,
        });
        self.nodes[node].server.process = Some(Process {
            pid,
            writable_epoch: None,
            epoch: Epoch(0),
            required_acks: 0,
            waiting_commits: Vec::new(),
            receiver,
            senders: std::collections::BTreeMap::new(),
            admits_clients: false,
            hung_until: 0,
            suspended: false,
        });
        self.log(node, "server", || "runs".to_owned());
    }

    /// Ends the server, by SIGKILL or a clean stop. Only the current agent process is notified, not a later one.
    pub(super) fn stop_process(&mut self, node: usize) {
        if self.nodes[node].server.process.is_none() {
            return;
        }
        if self.has_control(Control::KillReleases) && self.nodes[node].server.responds(self.now) {
            self.set_required_acks(node, 0);
        }
        // A restarted server may block in recovery until it replicates from a primary. Do not simulate that for a server that
        // exits in mid-promotion. It is a known limit: the server would be the only candidate, with no primary to replicate from.
        let promoted = self.nodes[node].record.promoted;
        let exited = self.nodes[node].server.process.take();
        if let Some(supervisor) = &mut self.nodes[node].supervisor {
            supervisor.fence_mode = Fence::Kill;
        }
        self.coverage.hit("servers ended");
        let may_need_recovery = exited.is_some_and(|process| match process.writable_epoch {
            Some(epoch) => promoted == Some(epoch),
            None => process.receiver.is_some(),
        });
        // Sometimes make the next start block in recovery. Only PostgreSQL does that, and its replicas acknowledge from disk, so
        // runs in which replicas acknowledge from memory are excluded. Runs with a quorum loss are excluded too (a known limit):
        // the only surviving member would need a primary in order to start.
        if may_need_recovery
            && self.random.chance(10)
            && !self.options.memory_acks
            && self.options.maintenance != Some(crate::Maintenance::QuorumLoss)
        {
            self.nodes[node].server.data.needs_recovery = true;
            self.coverage.hit("starts that let nobody in");
        }
        self.log(node, "server", || "has ended".to_owned());
        let Some(incarnation) = self.nodes[node].agent.as_ref().map(|agent| agent.incarnation) else { return };
        if self.nodes[node].supervisor.is_none() {
            return;
        }
        let delay = self.random.in_range(500, 10 * MS);
        self.schedule(delay, move |world| {
            let reason = "killed".to_owned();
            world.step_member(node, incarnation, regent_core::member::Input::Exited { reason });
        });
    }
}
