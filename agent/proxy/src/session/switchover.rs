//! Takes a session through a switchover.
//!
//! ```text
//!   finish the transaction ──► capture ──► hold ──┬─ refused ──► continue on the same connection
//!                                                 └─ new primary ──► log in, restore, continue
//! ```

use std::time::Duration;

use regent_net::Gauged;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Session;
use crate::error::{Cause, Error, Result};
use crate::protocol::Protocol;
use crate::shared::RECONNECT_PAUSE;
use crate::topology::Drain;
use crate::tracker::{Gate, Phase, Tracker as _};

/// How long to wait for a request that depends on the previous one, such as `SELECT lastval()`.
const FOLLOW_UP_WAIT: Duration = Duration::from_millis(50);
/// The proxy stops forwarding new requests of open transactions this long before the drain's time limit, so that the primary's
/// demotion does not interrupt a running request.
const HOLD_MARGIN: Duration = Duration::from_millis(100);
/// Idle sessions reconnect after a random delay in this range, so that busy ones go first.
const IDLE_DELAY_MS: std::ops::Range<u64> = 1000..4000;

impl<P: Protocol> Session<'_, P> {
    /// Returns when the session can run again.
    pub(super) async fn switch_over(&mut self, drain: Drain) -> Result<()> {
        let (shared, token) = (self.shared, self.epoch_token);
        let state = match shared.within_epoch(token, self.stop_at_boundary(drain)).await {
            Ok(Some(state)) => state,
            Ok(None) => return Ok(()),
            Err(Error::ServerGone(_) | Error::Close(Cause::Failover)) => {
                return Err(Error::Close(match self.phase() {
                    Phase::Replication => Cause::Replication,
                    Phase::Idle => Cause::UnknownState,
                    _ => Cause::Transaction,
                }));
            }
            Err(error) => return Err(error),
        };
        let deadline = shared.hold_deadline();
        self.hold(state.as_ref().err().copied(), deadline).await?;
        if self.attachment.is_none() {
            Box::pin(self.move_to_primary(&state?, deadline)).await?;
        } else {
            Box::pin(self.protocol.resume()).await;
        }
        self.protocol.set_held(false);
        Ok(())
    }

    /// Lets the transaction finish, then returns the session's state or why it cannot move. `None` if the drain ends first.
    async fn stop_at_boundary(&mut self, drain: Drain) -> Result<Option<Result<P::State, Cause>>> {
        let shared = self.shared;
        loop {
            tokio::select! {
                biased;
                () = shared.wait_for_route(|route| (route.drain != Some(drain)).then_some(())) => return Ok(None),
                finished = self.finish_transaction(drain) => finished?,
            }
            self.protocol.set_held(true);
            if self.phase() != Phase::Idle {
                return Ok(Some(Err(Cause::Transaction)));
            }
            let state = self.capture(drain).await?;
            let is_transient =
                state.as_ref().is_err_and(|cause| cause.is_transient()) && drain.started.elapsed() < drain.budget / 2;
            if !is_transient || !self.has_request_within(FOLLOW_UP_WAIT * 4).await? {
                return Ok(Some(state));
            }
            Box::pin(self.protocol.resume()).await;
            self.protocol.set_held(false);
            self.protocol.tracker().forward_client_data(
                &mut self.relay.client.input,
                &mut self.relay.server.output,
                Gate::Open,
            )?;
        }
    }

    async fn capture(&mut self, drain: Drain) -> Result<Result<P::State, Cause>> {
        let shared = self.shared;
        let captured = timeout(shared.args.hold_timeout, async {
            // Wait for a permit only until the drain's time limit, so that blocked queries cannot keep other sessions waiting.
            let _permit = timeout_at(drain.started + drain.budget, shared.capture_permits.acquire()).await;
            Box::pin(self.protocol.capture(&mut self.relay, drain.id)).await
        })
        .await;
        self.split_unmovable(captured.map_err(|_| Cause::UnknownState)?)
    }

    async fn finish_transaction(&mut self, drain: Drain) -> Result<()> {
        if self.phase() == Phase::Replication {
            self.attachment = None;
            return self.relay_until(Gate::Open).await;
        }
        let finishing = async {
            self.relay_until(Gate::FinishTransaction).await?;
            while self.protocol.tracker().expects_follow_up()
                && self.relay.client.input.is_empty()
                && self.has_request_within(FOLLOW_UP_WAIT).await?
            {
                self.relay_until(Gate::FinishTransaction).await?;
            }
            Ok(())
        };
        match timeout_at(drain.started + drain.budget.saturating_sub(HOLD_MARGIN), finishing).await {
            Ok(finished) => finished,
            Err(_) => self.relay_until(Gate::FinishRequest).await,
        }
    }

    async fn has_request_within(&mut self, time: Duration) -> Result<bool> {
        timeout(time, self.relay.client.fill(1)).await.map_or(Ok(false), |read| read.map(|()| true))
    }

    /// Holds the session until a primary is available. Afterwards `attachment` is set only if the session can stay on its
    /// connection, because its server is still the primary of the same epoch.
    async fn hold(&mut self, unmovable: Option<Cause>, deadline: Instant) -> Result<()> {
        let shared = self.shared;
        let _counted = Gauged::new(&shared.metrics.held_sessions);
        self.attachment = None;
        tokio::select! {
            biased;
            error = self.relay.client.closed() => return Err(error),
            _ = self.relay.server.closed() => {}
            () = shared.wait_until_superseded(self.epoch_token) => {}
            attached = shared.attach(Some(self.epoch_token), deadline) => {
                self.attachment = Some(attached?).filter(|attachment| attachment.target.token == self.epoch_token);
            }
        }
        if self.attachment.is_some() {
            return Ok(());
        }
        self.relay.server.disconnect();
        if let Some(cause) = unmovable {
            return Err(cause.into());
        }
        tokio::select! {
            error = self.relay.client.closed() => Err(error),
            attached = shared.attach(Some(self.epoch_token), deadline) => attached.map(drop),
        }
    }

    async fn move_to_primary(&mut self, state: &P::State, mut deadline: Instant) -> Result<()> {
        let shared = self.shared;
        if self.relay.client.input.is_empty() {
            let delay = Duration::from_millis(rand::random_range(IDLE_DELAY_MS));
            shared.stop.run_until_cancelled(self.has_request_within(delay)).await.ok_or(Cause::Shutdown)??;
            deadline = shared.hold_deadline();
        }
        loop {
            let (attachment, server) = tokio::select! {
                biased;
                // A client that has given up must not have its request run.
                error = self.relay.client.closed() => return Err(error),
                connected = shared.connect(Some(self.epoch_token), deadline) => connected?,
            };
            self.relay.server = server;
            let token = attachment.target.token;
            let restoring = Box::pin(self.protocol.restore(&mut self.relay, &attachment.target, state));
            match timeout_at(deadline, shared.within_epoch(token, restoring)).await.map_err(|_| Cause::NoPrimary)? {
                Ok(()) => {
                    (self.epoch_token, self.attachment) = (token, Some(attachment));
                    shared.metrics.moved_sessions.inc();
                    return Ok(());
                }
                // The server has seen none of the client's requests, so another attempt repeats nothing.
                Err(error @ (Error::ServerGone(_) | Error::Close(Cause::Failover))) => {
                    tracing::debug!(%error, "Move interrupted")
                }
                Err(error @ Error::Close(_)) => return Err(error),
                Err(error) => {
                    tracing::warn!(client = %self.client_address, %error, "Cannot restore the session");
                    return Err(Cause::RestoreFailed.into());
                }
            }
            drop(attachment);
            sleep(RECONNECT_PAUSE).await;
        }
    }
}
