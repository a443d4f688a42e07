//! Replication between fake servers: connections, batches, acknowledgements.

use super::{World, id_of};
use crate::clock::{MS, Micros};
use crate::control::Control;
use crate::server::{Sender, Write};

/// A connection that receives nothing for this long is broken.
const STREAM_TIMEOUT: Micros = 1000 * MS;
const RETRY_INTERVAL: Micros = 30 * MS;
const MAX_BATCH_WRITES: usize = 64;

/// A batch of writes in flight.
#[derive(Clone, Debug)]
struct Batch {
    from: usize,
    pid: u64,
    to: usize,
    connection: u64,
    writes: Vec<Write>,
    end_index: usize,
}

impl World {
    /// Maintains a server's replication connections.
    pub(super) fn server_tick(&mut self, node: usize) {
        self.check_receiver_connection(node);
        self.prune_senders(node);
        self.connect_receiver(node);
        self.apply_received(node);
        let jitter = self.random.in_range(0, 20 * MS);
        self.schedule(90 * MS + jitter, move |world| world.server_tick(node));
    }

    /// Sometimes marks all received writes as on disk. This simulates the replica applying them, which also syncs them.
    fn apply_received(&mut self, node: usize) {
        let data = &self.nodes[node].server.data;
        let (synced, received) = (data.synced_len, data.history.len());
        if synced < received && self.nodes[node].server.responds(self.now) && self.random.chance(30) {
            self.nodes[node].server.data.synced_len = received;
        }
    }

    fn check_receiver_connection(&mut self, node: usize) {
        if !self.nodes[node].server.responds(self.now) {
            return;
        }
        let Some(receiver) = self.nodes[node].server.process.as_ref().and_then(|process| process.receiver) else { return };
        let Some(connection) = receiver.connection else { return };
        let upstream = &self.nodes[receiver.upstream].server;
        let sender = upstream.process.as_ref().and_then(|process| process.senders.get(&node));
        let alive = sender.is_some_and(|sender| sender.connection == connection);
        let reachable = self.network.is_connected(receiver.upstream, node);
        let has_heartbeat = alive && reachable && upstream.responds(self.now);
        let timeout = STREAM_TIMEOUT.max(4 * self.raft.newest_state().settings.replication_heartbeat_ms() * MS);
        let broken = (reachable && !alive) || self.now.saturating_sub(receiver.heard_at) > timeout;
        let now = self.now;
        if let Some(receiver) = self.nodes[node].server.process.as_mut().and_then(|process| process.receiver.as_mut()) {
            if has_heartbeat {
                receiver.heard_at = now;
            } else if broken {
                receiver.connection = None;
            }
        }
    }

    fn prune_senders(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].server.process else { return };
        let disconnected: Vec<usize> = process
            .senders
            .iter()
            .filter(|(replica, sender)| {
                let receiver = self.nodes[**replica].server.process.as_ref().and_then(|process| process.receiver);
                receiver.and_then(|receiver| receiver.connection) != Some(sender.connection)
            })
            .map(|(replica, _)| *replica)
            .collect();
        for replica in disconnected {
            if (self.network.is_connected(node, replica) || self.random.chance(10))
                && let Some(process) = &mut self.nodes[node].server.process
            {
                process.senders.remove(&replica);
            }
        }
    }

    /// A disconnected receiver tries to connect.
    pub(super) fn connect_receiver(&mut self, node: usize) {
        let Some(receiver) = self.nodes[node].server.process.as_ref().and_then(|process| process.receiver) else { return };
        let upstream = receiver.upstream;
        let server = &self.nodes[upstream].server;
        let can_connect = receiver.connection.is_none()
            && self.nodes[node].server.responds(self.now)
            // The kernel holds a connection until a slow server's next turn.
            && server.responds(self.now + self.slowness)
            && upstream != node
            && !server.data.locked_replicas.contains(&node)
            && self.network.is_connected(node, upstream);
        if !can_connect {
            return;
        }
        let writes = &self.nodes[node].server.data.write_ids;
        let sent = server.data.history.iter().position(|write| !writes.contains(&write.id)).unwrap_or(server.data.history.len());
        let connection = self.next_id();
        let sender = Sender { connection, acknowledges: receiver.acknowledges, sent_len: sent, batch_in_flight: false };
        if let Some(process) = &mut self.nodes[upstream].server.process {
            process.senders.insert(node, sender);
        }
        let now = self.now;
        if let Some(receiver) = self.nodes[node].server.process.as_mut().and_then(|process| process.receiver.as_mut()) {
            receiver.connection = Some(connection);
            receiver.heard_at = now;
        }
        // A replica acknowledges its position when it attaches, which counts for commits that are already waiting.
        let pid = self.nodes[upstream].server.process.as_ref().map_or(0, |process| process.pid);
        if receiver.acknowledges {
            self.acknowledge_up_to(node, upstream, pid, sent, self.now);
        }
        self.send_batches(upstream);
    }

    pub(super) fn stop_receiving(&mut self, node: usize) {
        if let Some(process) = &mut self.nodes[node].server.process {
            process.receiver = None;
        }
        if !self.has_control(Control::ReconnectsByItself) {
            self.nodes[node].server.data.upstream = None;
        }
    }

    /// A primary locks a replica's account and ends its stream.
    pub(super) fn exclude_replica(&mut self, node: usize, replica: usize) {
        self.nodes[node].server.data.locked_replicas.insert(replica);
        if let Some(process) = &mut self.nodes[node].server.process {
            process.senders.remove(&replica);
        }
    }

    /// Sends each replica the writes that it lacks, one batch at a time.
    pub(super) fn send_batches(&mut self, node: usize) {
        let server = &mut self.nodes[node].server;
        let Some(process) = &mut server.process else { return };
        let (pid, end) = (process.pid, server.data.history.len());
        let mut batches = Vec::new();
        for (replica, sender) in process.senders.iter_mut().filter(|(_, sender)| !sender.batch_in_flight && sender.sent_len < end)
        {
            sender.batch_in_flight = true;
            let end = end.min(sender.sent_len + MAX_BATCH_WRITES);
            let writes = server.data.history[sender.sent_len..end].to_vec();
            batches.push(Batch { from: node, pid, to: *replica, connection: sender.connection, writes, end_index: end });
        }
        for batch in batches {
            let delay = self.network.random_delay(&mut self.random).min(20 * MS);
            self.schedule(delay, move |world| world.receive_batch(batch));
        }
    }

    fn receive_batch(&mut self, batch: Batch) {
        let Batch { from, pid, to, connection, .. } = batch;
        let receiver = self.nodes[to].server.process.as_ref().and_then(|process| process.receiver);
        let Some(receiver) = receiver.filter(|receiver| receiver.connection == Some(connection)) else { return };
        if !self.network.can_send(from, to) || !self.nodes[to].server.responds(self.now) {
            self.schedule(RETRY_INTERVAL, move |world| world.receive_batch(batch));
            return;
        }
        let upstream = self.nodes[from].server.process.as_mut().filter(|process| process.pid == pid);
        let sender = upstream.and_then(|process| process.senders.get_mut(&to));
        let Some(sender) = sender.filter(|sender| sender.connection == connection) else { return };
        sender.batch_in_flight = false;
        sender.sent_len = batch.end_index;
        let verdict = self.checks.freezes.on_data_change(id_of(to), "receives");
        self.checks.record("promise_kept", verdict);
        let data = &self.nodes[to].server.data;
        // An fsync covers only this batch, as earlier unsynced writes may be in another file. So mark the history as synced only
        // if all earlier writes are synced.
        let syncs = !receiver.skips_fsync && data.synced_len == data.history.len();
        for write in batch.writes {
            self.nodes[to].server.append(write);
        }
        if syncs {
            self.nodes[to].server.data.synced_len = self.nodes[to].server.data.history.len();
        }
        let now = self.now;
        if let Some(receiver) = self.nodes[to].server.process.as_mut().and_then(|process| process.receiver.as_mut()) {
            receiver.heard_at = now;
        }
        if receiver.acknowledges {
            let delay = self.random.in_range(100, MS) * self.nodes[to].disk_slowdown;
            let until = self.now + STREAM_TIMEOUT;
            self.schedule(delay, move |world| world.acknowledge_up_to(to, from, pid, batch.end_index, until));
        }
        self.send_batches(from);
    }

    /// Sends an acknowledgement, which counts even if the stream ends while it is in flight.
    fn acknowledge_up_to(&mut self, replica: usize, primary: usize, pid: u64, end: usize, retry_until: Micros) {
        let delay = self.random.in_range(100, MS);
        self.schedule(delay, move |world| {
            let reachable = world.network.can_send(replica, primary) && world.nodes[primary].server.responds(world.now);
            if !reachable {
                if world.now < retry_until {
                    world.schedule(RETRY_INTERVAL, move |world| world.acknowledge_up_to(replica, primary, pid, end, retry_until));
                }
                return;
            }
            let Some(process) = world.nodes[primary].server.process.as_mut().filter(|process| process.pid == pid) else { return };
            for write in process.waiting_commits.iter_mut().filter(|write| write.index < end) {
                write.acked_by.insert(replica);
            }
            world.finish_commits(primary);
        });
    }
}
