//! Replication between fake servers: connections, batches, acknowledgements.

use super::{World, id_of};
use crate::clock::{MS, Micros};
use crate::control::Control;
use crate::server::{Attached, Write};

/// A connection that is silent for longer is broken.
const BROKEN_AFTER: Micros = 1000 * MS;
/// Something under way is tried again after this.
const AGAIN: Micros = 30 * MS;
/// Most writes in one batch.
const BATCH: usize = 64;

/// A batch under way.
#[derive(Clone, Debug)]
struct Batch {
    from: usize,
    pid: u64,
    to: usize,
    connection: u64,
    writes: Vec<Write>,
    end: usize,
}

// === impl World ===

impl World {
    /// Each server looks after its connections.
    pub(super) fn server_tick(&mut self, node: usize) {
        self.watch_receiver(node);
        self.watch_attached(node);
        self.attach(node);
        self.apply_received(node);
        let jitter = self.random.within(0, 20 * MS);
        self.after(90 * MS + jitter, move |world| world.server_tick(node));
    }

    /// What a replica applies is on disk.
    fn apply_received(&mut self, node: usize) {
        let data = &self.nodes[node].server.data;
        let (synced, received) = (data.synced, data.history.len());
        if synced < received && self.nodes[node].server.answers(self.now) && self.random.chance(30) {
            self.nodes[node].server.data.synced = received;
        }
    }

    fn watch_receiver(&mut self, node: usize) {
        if !self.nodes[node].server.answers(self.now) {
            return;
        }
        let Some(receiver) = self.nodes[node].server.process.as_ref().and_then(|process| process.receiver) else { return };
        let Some(connection) = receiver.connection else { return };
        let upstream = &self.nodes[receiver.upstream].server;
        let known = upstream.process.as_ref().and_then(|process| process.attached.get(&node));
        let alive = known.is_some_and(|attached| attached.connection == connection);
        let passes = self.network.connects(receiver.upstream, node);
        let hears = alive && passes && upstream.answers(self.now);
        let timeout = BROKEN_AFTER.max(4 * self.raft.newest().settings.replication_heartbeat_ms() * MS);
        let broken = (passes && !alive) || self.now.saturating_sub(receiver.heard) > timeout;
        let now = self.now;
        if let Some(receiver) = self.nodes[node].server.process.as_mut().and_then(|process| process.receiver.as_mut()) {
            if hears {
                receiver.heard = now;
            } else if broken {
                receiver.connection = None;
            }
        }
    }

    fn watch_attached(&mut self, node: usize) {
        let Some(process) = &self.nodes[node].server.process else { return };
        let ended: Vec<usize> = process
            .attached
            .iter()
            .filter(|(replica, attached)| {
                let receiver = self.nodes[**replica].server.process.as_ref().and_then(|process| process.receiver);
                receiver.and_then(|receiver| receiver.connection) != Some(attached.connection)
            })
            .map(|(replica, _)| *replica)
            .collect();
        for replica in ended {
            if (self.network.connects(node, replica) || self.random.chance(10))
                && let Some(process) = &mut self.nodes[node].server.process
            {
                process.attached.remove(&replica);
            }
        }
    }

    /// A receiver without a connection tries to make one.
    pub(super) fn attach(&mut self, node: usize) {
        let Some(receiver) = self.nodes[node].server.process.as_ref().and_then(|process| process.receiver) else { return };
        let upstream = receiver.upstream;
        let server = &self.nodes[upstream].server;
        let possible = receiver.connection.is_none()
            && self.nodes[node].server.answers(self.now)
            && server.answers(self.now)
            && upstream != node
            && !server.data.locked.contains(&node)
            && self.network.connects(node, upstream);
        if !possible {
            return;
        }
        let held = &self.nodes[node].server.data.held;
        let sent = server.data.history.iter().position(|write| !held.contains(&write.id)).unwrap_or(server.data.history.len());
        let connection = self.fresh();
        let attached = Attached { connection, acknowledges: receiver.acknowledges, sent, busy: false };
        if let Some(process) = &mut self.nodes[upstream].server.process {
            process.attached.insert(node, attached);
        }
        let now = self.now;
        if let Some(receiver) = self.nodes[node].server.process.as_mut().and_then(|process| process.receiver.as_mut()) {
            receiver.connection = Some(connection);
            receiver.heard = now;
        }
        // What it holds already counts for commits that wait: it acknowledges its position when it attaches.
        let pid = self.nodes[upstream].server.process.as_ref().map_or(0, |process| process.pid);
        if receiver.acknowledges {
            self.acknowledge_up_to(node, upstream, pid, sent, self.now);
        }
        self.pump(upstream);
    }

    /// The receiver stops, nothing more comes.
    pub(super) fn stop_receiving(&mut self, node: usize) {
        if let Some(process) = &mut self.nodes[node].server.process {
            process.receiver = None;
        }
        if !self.is_off(Control::ReconnectsByItself) {
            self.nodes[node].server.data.upstream = None;
        }
    }

    /// A primary locks a replica's account and ends its stream.
    pub(super) fn exclude(&mut self, node: usize, replica: usize) {
        self.nodes[node].server.data.locked.insert(replica);
        if let Some(process) = &mut self.nodes[node].server.process {
            process.attached.remove(&replica);
        }
    }

    /// Sends what replicas lack, one batch at a time to each.
    pub(super) fn pump(&mut self, node: usize) {
        let server = &mut self.nodes[node].server;
        let Some(process) = &mut server.process else { return };
        let (pid, end) = (process.pid, server.data.history.len());
        let mut batches = Vec::new();
        for (replica, attached) in process.attached.iter_mut().filter(|(_, attached)| !attached.busy && attached.sent < end) {
            attached.busy = true;
            let end = end.min(attached.sent + BATCH);
            let writes = server.data.history[attached.sent..end].to_vec();
            batches.push(Batch { from: node, pid, to: *replica, connection: attached.connection, writes, end });
        }
        for batch in batches {
            let delay = self.network.delay(&mut self.random).min(20 * MS);
            self.after(delay, move |world| world.receive(batch));
        }
    }

    fn receive(&mut self, batch: Batch) {
        let Batch { from, pid, to, connection, .. } = batch;
        let receiver = self.nodes[to].server.process.as_ref().and_then(|process| process.receiver);
        let Some(receiver) = receiver.filter(|receiver| receiver.connection == Some(connection)) else { return };
        if !self.network.passes(from, to) || !self.nodes[to].server.answers(self.now) {
            self.after(AGAIN, move |world| world.receive(batch));
            return;
        }
        let upstream = self.nodes[from].server.process.as_mut().filter(|process| process.pid == pid);
        let attached = upstream.and_then(|process| process.attached.get_mut(&to));
        let Some(attached) = attached.filter(|attached| attached.connection == connection) else { return };
        attached.busy = false;
        attached.sent = batch.end;
        let verdict = self.checks.promises.changes(id_of(to), "receives");
        self.checks.judge("promise_kept", verdict);
        let data = &self.nodes[to].server.data;
        // A sync is of what comes: what came before may lie in another file.
        let syncs = !receiver.unsynced && data.synced == data.history.len();
        for write in batch.writes {
            self.nodes[to].server.append(write);
        }
        if syncs {
            self.nodes[to].server.data.synced = self.nodes[to].server.data.history.len();
        }
        let now = self.now;
        if let Some(receiver) = self.nodes[to].server.process.as_mut().and_then(|process| process.receiver.as_mut()) {
            receiver.heard = now;
        }
        if receiver.acknowledges {
            let disk = self.random.within(100, MS) * self.nodes[to].disk_slow;
            let until = self.now + BROKEN_AFTER;
            self.after(disk, move |world| world.acknowledge_up_to(to, from, pid, batch.end, until));
        }
        self.pump(from);
    }

    /// An acknowledgement under way: it counts even if the stream ends meanwhile.
    fn acknowledge_up_to(&mut self, replica: usize, primary: usize, pid: u64, end: usize, until: Micros) {
        let delay = self.random.within(100, MS);
        self.after(delay, move |world| {
            let passes = world.network.passes(replica, primary) && world.nodes[primary].server.answers(world.now);
            if !passes {
                if world.now < until {
                    world.after(AGAIN, move |world| world.acknowledge_up_to(replica, primary, pid, end, until));
                }
                return;
            }
            let Some(process) = world.nodes[primary].server.process.as_mut().filter(|process| process.pid == pid) else { return };
            for write in process.waiting.iter_mut().filter(|write| write.index < end) {
                write.by.insert(replica);
            }
            world.settle(primary);
        });
    }
}
