//! Runs the Raft instance, and restarts it for new timings or a takeover, because openraft reads both only at its start.
//!
//! To Raft this is an ordinary restart of the member. The peer port, the router and the applied state are not affected.

use std::sync::Arc;
use std::time::Duration;

use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, timeout};

use super::SHUTDOWN_TIMEOUT;
use super::options::Timings;
use super::takeover::TakeoverRequest;
use super::timers::RaftTimers;
use super::watcher::Watcher;
use crate::peer::Peers;
use crate::peer::network::NetworkFactory;
use crate::raft::{CurrentRaft, Raft};
use crate::store::{LogStore, StateMachine};

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Starts Raft instances, and holds the state that survives their restarts.
pub(super) struct Launcher {
    pub(super) cluster: String,
    pub(super) peers: Arc<Peers>,
    pub(super) log: LogStore,
    /// A state machine with no entries applied. Each instance gets a clone.
    pub(super) machine: StateMachine,
}

pub(super) struct Runner {
    pub(super) launcher: Launcher,
    pub(super) current: CurrentRaft,
    pub(super) watcher: Watcher,
    pub(super) timings: watch::Receiver<Timings>,
    pub(super) takeovers: mpsc::Receiver<TakeoverRequest>,
    /// When the last message from a leader arrived.
    pub(super) leader_contact: watch::Receiver<Instant>,
}

impl Launcher {
    pub(super) async fn start(&self, timings: Timings) -> Result<Raft, String> {
        let config = timings.config(&self.cluster).validate().map_err(|error| error.to_string())?;
        self.peers.delays.set_timings(timings);
        let factory = NetworkFactory { peers: Arc::clone(&self.peers) };
        let raft = Raft::new(self.peers.own_id.0, Arc::new(config), factory, self.log.clone(), self.machine.clone()).await;
        raft.map_err(|error| error.to_string())
    }

    async fn stop(&self, old: &Raft) -> Result<(), String> {
        old.shutdown().await.map_err(|error| error.to_string())?;
        // Flush first, because a new instance assumes that all it reads is durable. Like every Raft write, this has no timeout.
        self.log.flush().await.map_err(|error| error.to_string())?;
        let released = async {
            while self.machine.has_clones() {
                sleep(POLL_INTERVAL).await;
            }
        };
        timeout(SHUTDOWN_TIMEOUT, released).await.map_err(|_| "the state machine did not stop".to_owned())
    }
}

impl Runner {
    /// Runs until Raft fails. `timings` are those of the current instance.
    pub(super) async fn run(mut self, mut timings: Timings) {
        loop {
            let raft = self.current.get();
            let peers = Arc::clone(&self.launcher.peers);
            let timers = RaftTimers { raft: raft.clone(), peers, leader_contact: self.leader_contact.clone() };
            self.watcher.metrics = raft.metrics();
            let takeover = tokio::select! {
                _failed = async { tokio::join!(self.watcher.run(), timers.run()) } => return,
                Some(request) = self.takeovers.recv() => Some(request),
                Ok(()) = self.timings.changed() => {
                    timings = *self.timings.borrow_and_update();
                    tracing::info!(?timings, "Restarting Raft with new timings");
                    None
                }
            };
            self.watcher.forget_leader();
            if let Err(error) = self.restart(timings, takeover).await {
                return self.watcher.fail(format!("cannot restart Raft: {error}"));
            }
        }
    }

    async fn restart(&self, timings: Timings, takeover: Option<TakeoverRequest>) -> Result<(), String> {
        self.launcher.stop(&self.current.get()).await?;
        let is_alone = match &takeover {
            Some((peer, _)) => self.launcher.drop_vote(*peer).await.map_err(|error| error.to_string())?,
            None => false,
        };
        self.current.set(self.launcher.start(timings).await?);
        if is_alone {
            self.current.get().trigger().elect(false).await.map_err(|error| error.to_string())?;
        }
        if let Some((_, reply)) = takeover {
            let _gone = reply.send(is_alone);
        }
        Ok(())
    }
}
