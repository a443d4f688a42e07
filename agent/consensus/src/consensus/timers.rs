//! Drives Raft's timers.
//!
//! openraft's ticker checks five times per heartbeat whether a heartbeat or an election is due. On a leader, or a follower that
//! hears its leader, that adds no safety and causes half of all wake-ups. So it runs only while an election may be due.
//!
//! ```text
//!   leader      heartbeats from here, as [`HeartbeatSchedule`] says                                   ticker off
//!   follower    hears its leader: no election is due for as long as the shortest time-out             ticker off
//!               silence ─► ticker on, until a leader is heard again
//! ```

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Instant as _, ServerState};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::heartbeat::HeartbeatSchedule;
use crate::raft::{Metrics, Raft};

/// Runs until Raft ends.
pub(super) struct RaftTimers {
    pub(super) raft: Raft,
    pub(super) schedule: HeartbeatSchedule,
    /// No election is due for this long after a message from the leader.
    pub(super) grace: Duration,
    /// When the last message from a leader arrived.
    pub(super) leader_contact: watch::Receiver<Instant>,
}

impl RaftTimers {
    pub(super) async fn run(mut self) {
        let (mut metrics, mut server) = (self.raft.metrics(), self.raft.server_metrics());
        loop {
            let is_leader = server.borrow_and_update().state == ServerState::Leader;
            let running = match is_leader {
                true => self.lead(&mut metrics).await,
                false => tokio::select! {
                    changed = server.changed() => changed.ok(),
                    result = self.follow() => result,
                },
            };
            if running.is_none() {
                return;
            }
        }
    }

    /// Waits until the next heartbeat is sent or a reply arrives. Returns `None` if Raft has stopped.
    async fn lead(&mut self, metrics: &mut Metrics) -> Option<()> {
        self.raft.runtime_config().tick(false);
        let now = Instant::now();
        let due = self.schedule.due(now, acked_by_all(metrics, now)).max(now);
        if due > now {
            tokio::select! {
                biased;
                () = sleep_until(due) => {}
                changed = metrics.changed() => return changed.ok(),
            }
        }
        self.schedule.record_sent(due, Instant::now());
        self.raft.trigger().heartbeat().await.ok()
    }

    /// Waits for a message from a leader, or for the end of `grace`. Returns `None` if Raft has stopped.
    async fn follow(&mut self) -> Option<()> {
        let until = *self.leader_contact.borrow_and_update() + self.grace;
        let due = until <= Instant::now();
        self.raft.runtime_config().tick(due);
        tokio::select! {
            changed = self.leader_contact.changed() => changed.ok(),
            () = sleep_until(until), if !due => Some(()),
        }
    }
}

/// The send time of the newest message that all other members acknowledged: a heartbeat, entries or a lease renewal round.
fn acked_by_all(metrics: &mut Metrics, now: Instant) -> Option<Instant> {
    let metrics = metrics.borrow_and_update();
    let others = metrics.heartbeat.as_ref()?.iter().filter(|(id, _)| **id != metrics.id);
    let oldest =
        others.map(|(_, sent)| sent.map(|sent| sent.elapsed())).try_fold(Duration::ZERO, |oldest, age| Some(oldest.max(age?)))?;
    now.checked_sub(oldest)
}
