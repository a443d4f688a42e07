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
pub(super) struct Pulse {
    pub(super) raft: Raft,
    pub(super) rhythm: HeartbeatSchedule,
    /// A silence that is too short for an election.
    pub(super) quiet: Duration,
    /// When a leader was heard last.
    pub(super) heard: watch::Receiver<Instant>,
}

// === impl Pulse ===

impl Pulse {
    pub(super) async fn run(mut self) {
        let (mut metrics, mut server) = (self.raft.metrics(), self.raft.server_metrics());
        loop {
            let leads = server.borrow_and_update().state == ServerState::Leader;
            let goes_on = match leads {
                true => self.lead(&mut metrics).await,
                false => tokio::select! {
                    changed = server.changed() => changed.ok(),
                    heard = self.follow() => heard,
                },
            };
            if goes_on.is_none() {
                return;
            }
        }
    }

    /// Until the next heartbeat is sent, or an answer comes. `None`: Raft has ended.
    async fn lead(&mut self, metrics: &mut Metrics) -> Option<()> {
        self.raft.runtime_config().tick(false);
        let now = Instant::now();
        let due = self.rhythm.due(now, heard_by_all(metrics, now)).max(now);
        if due > now {
            tokio::select! {
                biased;
                () = sleep_until(due) => {}
                changed = metrics.changed() => return changed.ok(),
            }
        }
        self.rhythm.sent(due, Instant::now());
        self.raft.trigger().heartbeat().await.ok()
    }

    /// Until a leader is heard, or has been silent for too long. `None`: Raft has ended.
    async fn follow(&mut self) -> Option<()> {
        let until = *self.heard.borrow_and_update() + self.quiet;
        let due = until <= Instant::now();
        self.raft.runtime_config().tick(due);
        tokio::select! {
            changed = self.heard.changed() => changed.ok(),
            () = sleep_until(until), if !due => Some(()),
        }
    }
}

/// When the newest message was sent that every other member has answered: a heartbeat, entries, or the round of a renewal.
fn heard_by_all(metrics: &mut Metrics, now: Instant) -> Option<Instant> {
    let metrics = metrics.borrow_and_update();
    let others = metrics.heartbeat.as_ref()?.iter().filter(|(id, _)| **id != metrics.id);
    let oldest =
        others.map(|(_, sent)| sent.map(|sent| sent.elapsed())).try_fold(Duration::ZERO, |oldest, age| Some(oldest.max(age?)))?;
    now.checked_sub(oldest)
}
