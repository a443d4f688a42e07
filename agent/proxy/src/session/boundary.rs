//! Brings a session to the end of its transaction, and reads its state there.

use std::time::Duration;

use tokio::sync::SemaphorePermit;
use tokio::time::{Instant, timeout, timeout_at};

use super::Session;
use crate::error::{Cause, Result};
use crate::protocol::Protocol;
use crate::relay::STALL_TIME;
use crate::route::Drain;
use crate::tracker::{Gate, Phase, Tracker as _};

/// The proxy stops forwarding new requests of open transactions this long before the drain's time limit, so that the primary's
/// demotion does not interrupt a running request.
const HOLD_MARGIN: Duration = Duration::from_millis(100);
/// How long to wait for the request that may release a lock, a temporary table or a cursor.
const TRANSIENT_WAIT: Duration = Duration::from_millis(200);
/// A session without a request for this long counts as idle.
const IDLE_TIME: Duration = Duration::from_secs(1);

/// A session's state, or why it cannot move.
pub(super) type Captured<P> = Result<<P as Protocol>::State, Cause>;

impl<'a, P: Protocol> Session<'a, P> {
    /// Lets the transaction finish, and reads the state. `None` if the server's drain ends first, or another one begins.
    pub(super) async fn stop_at_boundary(&mut self, drain: Drain, announced: Option<Drain>) -> Result<Option<Captured<P>>> {
        let (shared, target) = (self.shared, self.target());
        loop {
            tokio::select! {
                biased;
                () = shared.wait_for_route(|route| (route.drain_of(&target) != announced).then_some(())) => return Ok(None),
                finished = self.finish_transaction(drain) => finished?,
            }
            self.protocol.set_held(true);
            if self.phase() != Phase::Idle {
                return Ok(Some(Err(Cause::Transaction)));
            }
            if !self.wait_out_release().await? {
                let state = self.capture(drain).await?;
                if !self.may_let_go(state.as_ref().err().copied(), drain).await? {
                    return Ok(Some(state));
                }
            }
            self.admit_request().await?;
        }
    }

    /// Whether the client has sent a request that may remove the obstacle in time.
    pub(super) async fn may_let_go(&mut self, obstacle: Option<Cause>, drain: Drain) -> Result<bool> {
        let is_transient = obstacle.is_some_and(Cause::is_transient) && drain.started.elapsed() < drain.budget * 3 / 4;
        Ok(is_transient && self.has_request_by(Instant::now() + TRANSIENT_WAIT).await?)
    }

    /// Continues on the same connection.
    pub(super) async fn resume(&mut self) {
        Box::pin(self.protocol.resume()).await;
        self.protocol.set_held(false);
    }

    pub(super) async fn admit_request(&mut self) -> Result<()> {
        self.resume().await;
        Ok(self.protocol.tracker().forward_client_data(
            &mut self.relay.client.input,
            &mut self.relay.server.output,
            Gate::Open,
        )?)
    }

    /// Returns whether a request may run before the current release ends. Until then, reading the state would be in vain.
    async fn wait_out_release(&mut self) -> Result<bool> {
        let (shared, is_primary) = (self.shared, self.target.token.is_some());
        tokio::select! {
            biased;
            () = shared.wait_for_route(|route| (!is_primary || route.release().is_none()).then_some(())) => return Ok(false),
            read = self.read_request() => read?,
        }
        let may_run = self.release_rule();
        Ok(shared
            .wait_for_route(|route| route.release().map_or(Some(false), |transactions| may_run(transactions).then_some(true)))
            .await)
    }

    /// Whether the waiting request may run in a release, given whether that admits transactions. A session whose last transaction
    /// stalled would stall again. The rule affects only the order of requests, never a result.
    pub(super) fn release_rule(&self) -> impl Fn(bool) -> bool + use<P> {
        let (begins, has_stalled) = (self.protocol.begins_transaction(&self.relay.client.input), self.relay.activity.has_stalled);
        move |transactions| !begins || (transactions && !has_stalled)
    }

    pub(super) async fn capture(&mut self, drain: Drain) -> Result<Captured<P>> {
        let shared = self.shared;
        let captured = timeout(shared.args.hold_timeout, async {
            // Wait for a permit only until the drain's time limit, so that blocked queries cannot keep other sessions waiting.
            let permit = timeout_at(drain.started + drain.budget, shared.capture_permits.acquire()).await;
            let state = Box::pin(self.protocol.capture(&mut self.relay, drain.id)).await?;
            drop(permit);
            // The restore repeats this check, so a slow one need not use up the drain.
            timeout_at(drain.started + drain.budget / 2, Box::pin(self.protocol.confirm_capture())).await.unwrap_or(Ok(()))?;
            Ok(state)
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
            self.relay_and_report_stall().await?;
            while self.protocol.tracker().expects_follow_up()
                && self.relay.client.input.is_empty()
                && self.has_request_by(self.relay.activity.since + P::FOLLOW_UP_WAIT).await?
            {
                self.relay_and_report_stall().await?;
            }
            Ok(())
        };
        match timeout_at(drain.started + drain.budget.saturating_sub(HOLD_MARGIN), finishing).await {
            Ok(finished) => finished,
            Err(_) => self.relay_until(Gate::FinishRequest).await,
        }
    }

    /// A transaction that waits for its client may really wait for another session of that client, which the drain holds.
    async fn relay_and_report_stall(&mut self) -> Result<()> {
        while self.relay.activity.time_in(Phase::InTransaction) < STALL_TIME {
            self.end_stalled_request();
            if let Ok(finished) = timeout(STALL_TIME / 4, self.relay_until(Gate::FinishTransaction)).await {
                return finished;
            }
        }
        let _counted = self.target.token.map(|_| self.shared.stalled.enter());
        self.relay_until(Gate::FinishTransaction).await
    }

    /// A client that is about to continue its request does so on the same server.
    pub(super) fn end_stalled_request(&mut self) {
        if self.relay.activity.time_in(Phase::Busy) >= STALL_TIME {
            self.protocol.end_open_request(&mut self.relay.server.output);
        }
    }

    async fn read_request(&mut self) -> Result<()> {
        while !P::has_request(&self.relay.client.input) {
            self.relay.client.read().await?;
        }
        Ok(())
    }

    async fn has_request_by(&mut self, deadline: Instant) -> Result<bool> {
        timeout_at(deadline, self.read_request()).await.map_or(Ok(false), |read| read.map(|()| true))
    }

    /// Idle sessions take turns, so that thousands of them do not overload the server. Returns `None` as soon as the session is
    /// not idle, or its server is drained.
    pub(super) async fn idle_turn(&mut self) -> Result<Option<SemaphorePermit<'a>>> {
        let (shared, target) = (self.shared, self.target());
        if self.relay.activity.time_in(Phase::Idle) < IDLE_TIME {
            return Ok(None);
        }
        tokio::select! {
            biased;
            read = self.relay.client.fill(1) => read.map(|()| None),
            read = self.relay.server.fill(1) => read.map(|()| None),
            _ = shared.wait_for_route(|route| route.drain_of(&target)) => Ok(None),
            permit = shared.idle_permits.acquire() => Ok(permit.ok()),
        }
    }
}
