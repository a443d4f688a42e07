//! Drives Raft's timers.
//!
//! openraft's ticker checks five times per heartbeat whether a heartbeat or an election is due. On a leader, or on a follower
//! that receives its leader's messages, these checks add no safety and cause half of all wake-ups. So this module enables the
//! ticker only while an election may be due.
//!
//! ```text
//!   leader      this module sends heartbeats by the [`HeartbeatSchedule`]                             ticker off
//!   follower    hears its leader: no election is due for the minimum election timeout                 ticker off
//!               silence ─► ticker on, until a leader is heard again
//! ```

use std::time::Duration;

use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::{Instant as _, ServerState};
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::heartbeat::HeartbeatSchedule;
use crate::raft::{Metrics, Raft};

/// Sends heartbeats, and turns openraft's ticker on and off, until Raft stops.
pub(super) struct RaftTimers {
    pub(super) raft: Raft,
    pub(super) schedule: HeartbeatSchedule,
    /// No election is due for this long after a message from the leader.
    pub(super) election_delay: Duration,
    /// When the last message from a leader arrived.
    pub(super) leader_contact: watch::Receiver<Instant>,
}

impl RaftTimers {
    pub(super) async fn run(mut self) {
        let (mut metrics, mut server) = (self.raft.metrics(), self.raft.server_metrics());
        loop {
            let is_leader = server.borrow_and_update().state == ServerState::Leader;
            let running = match is_leader {
                true => self.step_as_leader(&mut metrics).await,
                false => tokio::select! {
                    changed = server.changed() => changed.ok(),
                    result = self.step_as_follower() => result,
                },
            };
            if running.is_none() {
                return;
            }
        }
    }

    /// Waits until the next heartbeat is sent or a reply arrives. Returns `None` if Raft has stopped.
    async fn step_as_leader(&mut self, metrics: &mut Metrics) -> Option<()> {
        self.raft.runtime_config().tick(false);
        let now = Instant::now();
        let due = self.schedule.next_due(now, acked_by_all(metrics, now)).max(now);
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

    /// Waits for a message from a leader, or until an election may be due. Returns `None` if Raft has stopped.
    async fn step_as_follower(&mut self) -> Option<()> {
        let until = *self.leader_contact.borrow_and_update() + self.election_delay;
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
