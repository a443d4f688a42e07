//! Ends the writes of a primary that shuts down without a successor.

use std::time::Duration;

use regent_core::member::OpOutcome;
use regent_core::message::Role;
use regent_core::view::MemberView;
use regent_core::{EngineKind, Epoch, Position};
use regent_engine::{Demoted, EngineError, Fault};
use regent_node::clock;
use regent_node::state::final_position::{self, FinalPosition};
use tokio::time::{Instant, sleep, timeout};

use super::stop::MIN_DEMOTE_TIMEOUT;
use super::{DEMOTE_TIMEOUT, Executor, TIMEOUT};
use crate::shutdown::{POLL, peer_statuses};

/// How long replicas get to receive the last transactions. Slower replicas receive them after the next start.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(30);

impl Executor {
    pub(super) async fn end_writes(&self, epoch: Epoch) -> Result<OpOutcome, EngineError> {
        let stopped = self.engine.kind() == EngineKind::Postgres;
        let position = if stopped { self.shut_down_postgres().await? } else { Some(self.make_read_only(epoch).await?) };
        if let Some(position) = &position {
            self.notify_archiver(epoch, position.clone(), clock::wall_ms()).await;
            // PostgreSQL's shutdown waits for its replicas by itself.
            if !stopped && timeout(CATCH_UP_TIMEOUT.min(self.stop_timeout / 3), self.await_replicas(position)).await.is_err() {
                tracing::warn!(%position, "Shutting down before all replicas have received the final position");
            }
        }
        Ok(OpOutcome::Final { position, stopped })
    }

    /// Stops PostgreSQL and returns its final position. A fast shutdown is always safe: if a commit waits for a replica,
    /// PostgreSQL closes the session and does not acknowledge the commit.
    async fn shut_down_postgres(&self) -> Result<Option<Position>, EngineError> {
        if let Err(error) = self.engine.demote(DEMOTE_TIMEOUT).await {
            tracing::warn!(%error, "The shutdown terminates all client sessions");
        }
        self.stop().await?;
        Ok(self.stopped_position().await.map(last_record_boundary))
    }

    /// Has the last commits archived after a switchover's demotion. All hosts may be powering off, so that no successor appears.
    pub(super) async fn demote_to_leave(&self, epoch: Epoch) -> Result<OpOutcome, EngineError> {
        let outcome = self.demote().await?;
        if let OpOutcome::Final { position: Some(position), .. } = &outcome {
            self.notify_archiver(epoch, last_record_boundary(position.clone()), clock::wall_ms()).await;
        }
        Ok(outcome)
    }

    /// Makes MySQL or MariaDB read-only and returns the final position. The server first waits for all running commits, so
    /// success proves that no commit waits for a replica.
    async fn make_read_only(&self, epoch: Epoch) -> Result<Position, EngineError> {
        let until = Instant::now() + self.stop_timeout / 3;
        let mut deadline = MIN_DEMOTE_TIMEOUT;
        loop {
            let error = match self.engine.demote(self.shared.deadline(deadline).min(self.stop_timeout / 3).max(deadline)).await {
                Ok(Demoted::Fenced(position)) => return Ok(position),
                Ok(Demoted::StopIt) => return Err(EngineError::new("shut down", Fault::Server, "the server is still writable")),
                Err(error) => error,
            };
            let queried_ms = clock::wall_ms();
            let status = self.engine.status(self.timeout()).await?;
            let acknowledges = |peer: &MemberView| peer.role == Role::Replica && peer.in_sync_set;
            let is_stuck = status.waiting_commits > 0 && !peer_statuses(&self.shared).await.iter().any(acknowledges);
            if is_stuck || Instant::now() >= until {
                self.notify_archiver(epoch, status.position, queried_ms).await;
                return Err(if is_stuck {
                    EngineError::new("shut down", Fault::Refused, "commits wait for a replica")
                } else {
                    error
                });
            }
            tracing::info!(%error, "Closing the sessions that block the shutdown");
            self.engine.close_blockers(TIMEOUT).await?;
            deadline = DEMOTE_TIMEOUT;
            sleep(POLL).await;
        }
    }

    async fn await_replicas(&self, position: &Position) {
        let is_behind =
            |peer: &MemberView| peer.role == Role::Replica && peer.held.as_ref().is_some_and(|pos| !pos.contains(position));
        while peer_statuses(&self.shared).await.iter().any(is_behind) {
            sleep(POLL).await;
        }
    }

    async fn notify_archiver(&self, epoch: Epoch, position: Position, at_ms: u64) {
        let (cluster_id, incarnation) = (self.established_cluster_id().unwrap_or_default(), self.state.borrow().life);
        let (end, directory) =
            (FinalPosition { cluster_id, incarnation, epoch, position, at_ms }, self.shared.exchange_dir.clone());
        let written = timeout(TIMEOUT, tokio::task::spawn_blocking(move || final_position::write(&directory, &end))).await;
        if !matches!(written, Ok(Ok(Ok(())))) {
            tracing::warn!(
                ?written,
                "Cannot pass the final position to the archiver: the last commits are archived after the next start"
            );
        }
    }
}

/// PostgreSQL's final position is one byte into the shutdown checkpoint, and a restore can only reach a record boundary.
fn last_record_boundary(mut position: Position) -> Position {
    if let Position::Postgres(wal) = &mut position {
        wal.lsn.0 -= 1;
    }
    position
}
