//! Takes a session through the drain of its server.
//!
//! ```text
//!   finish the transaction ──► capture ──► hold ──┬─ refused ──► continue on the same connection
//!              ▲                                  ├─ new primary ──► log in, restore, continue
//!              └──────────── released ────────────┘
//! ```

use regent_net::Gauged;
use tokio::time::{Instant, sleep_until};

use super::Session;
use crate::attachment::{Attachment, Wanted};
use crate::error::{Cause, Error, Result};
use crate::protocol::Protocol;
use crate::route::{Drain, Route};
use crate::shared::lock;
use crate::tracker::{Gate, Phase};

enum HoldEnd {
    /// The drain has ended, and the server is still the primary.
    Refused(Attachment),
    /// The waiting request may run, and the drain goes on.
    Released(Attachment),
    Demoted,
}

impl<P: Protocol> Session<'_, P> {
    /// Returns when the session can run again.
    pub(super) async fn switch_over(&mut self, drain: Drain) -> Result<()> {
        let (shared, target) = (self.shared, self.target());
        let state = match shared.within_epoch(&target, self.stop_at_boundary(drain, Some(drain))).await {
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
        match &state {
            Ok(state) if self.wanted() == Wanted::Replica => return self.move_later(state, deadline).await,
            Err(cause) if target.token.is_none() => return self.run_until_replica_stops(*cause, drain).await,
            _ => {}
        }
        let held = Gauged::new(&shared.metrics.held_sessions);
        match self.hold(state.as_ref().err().copied(), deadline).await? {
            HoldEnd::Refused(attachment) => {
                self.attachment = Some(attachment);
                self.resume().await;
                Ok(())
            }
            HoldEnd::Released(attachment) => {
                self.attachment = Some(attachment);
                self.admit_request().await
            }
            HoldEnd::Demoted => {
                self.relay.server.disconnect();
                let (state, wanted) = (state?, self.wanted());
                tokio::select! {
                    error = self.relay.client.closed() => return Err(error),
                    attached = shared.attach(wanted, &[], deadline) => drop((attached?, held)),
                }
                self.move_later(&state, deadline).await
            }
        }
    }

    async fn hold(&mut self, obstacle: Option<Cause>, deadline: Instant) -> Result<HoldEnd> {
        let unmovable = obstacle.map(|cause| self.describe(cause));
        unmovable.iter().for_each(|session| lock(&self.shared.unmovable).add(session.clone()));
        self.attachment = None;
        let end = self.wait_while_held(deadline).await;
        unmovable.iter().for_each(|session| lock(&self.shared.unmovable).remove(session));
        end
    }

    async fn wait_while_held(&mut self, deadline: Instant) -> Result<HoldEnd> {
        let (shared, target) = (self.shared, self.target());
        loop {
            let (has_request, may_run) = (P::has_request(&self.relay.client.input), self.release_rule());
            let end = |route: &Route| match &route.target {
                _ if route.supersedes(&target) => Some(HoldEnd::Demoted),
                Some(same) if route.drain.is_none() => Some(HoldEnd::Refused(shared.attach_to(same))),
                Some(same) if has_request && route.release().is_some_and(&may_run) => {
                    Some(HoldEnd::Released(shared.attach_to(same)))
                }
                _ => None,
            };
            tokio::select! {
                biased;
                read = self.relay.client.read(), if self.relay.client.has_capacity() => read?,
                _ = self.relay.server.closed() => return Ok(HoldEnd::Demoted),
                end = shared.wait_for_route(end) => return Ok(end),
                () = sleep_until(deadline) => return Err(Cause::NoPrimary.into()),
                () = shared.stop.cancelled() => return Err(Cause::Shutdown.into()),
            }
        }
    }

    /// A replica commits nothing, so a session that cannot move need not be held.
    async fn run_until_replica_stops(&mut self, cause: Cause, drain: Drain) -> Result<()> {
        let (shared, target) = (self.shared, self.target());
        self.attachment = None;
        self.resume().await;
        let cancelled =
            shared.wait_for_route(|route| (route.drain_of(&target) != Some(drain)).then(|| shared.attach_to(&target)));
        tokio::select! {
            attachment = cancelled => self.attachment = Some(attachment),
            Err(error) = self.relay_until(Gate::Open) => return Err(if let Error::ServerGone(_) = error { cause.into() } else { error }),
        }
        Ok(())
    }
}
