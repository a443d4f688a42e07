//! Restores a captured session on a new server connection. Until then the session is parked, and costs no server anything.

use std::sync::Arc;
use std::time::Duration;

use regent_core::MemberId;
use tokio::net::TcpStream;
use tokio::sync::OwnedSemaphorePermit;
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::Session;
use crate::attachment::{Attachment, RECONNECT_PAUSE};
use crate::error::{Cause, Error, Result};
use crate::peer::{Peer, Side};
use crate::protocol::Protocol;
use crate::route::Route;
use crate::shared::Shared;
use crate::tracker::{Gate, Phase};

/// Idle sessions reconnect only after this time, so that busy ones go first.
const IDLE_DELAY: Duration = Duration::from_secs(1);
/// How long MySQL's agent may take to fill the authentication cache after a promotion.
const AUTH_CACHE_WAIT: Duration = Duration::from_secs(3);
/// The client waits during a login ahead of time.
const SPARE_LOGIN_TIMEOUT: Duration = Duration::from_millis(300);

/// A connection to the replica that is about to be promoted.
pub(super) struct Spare<P: Protocol> {
    member: MemberId,
    server: Peer,
    login: P::Login,
}

impl<P: Protocol> Session<'_, P> {
    /// Takes a busy session's login out of the pause. If it fails, the session logs in after the promotion.
    pub(super) async fn log_in_ahead(&mut self, round: u64) -> Result<()> {
        let shared = self.shared;
        let successor = shared.route.borrow().successor.clone();
        let Some(target) = successor.filter(|_| self.reader.is_none() && self.phase() != Phase::Replication) else {
            return Ok(());
        };
        let _turn = tokio::select! {
            biased;
            () = shared.wait_for_route(|route| route.successor.is_none().then_some(())) => return Ok(()),
            turn = shared.idle_permits.acquire() => turn,
            ended = self.relay_until(Gate::Open) => return ended,
        };
        let logging_in = Box::pin(async {
            let stream = TcpStream::connect(&*shared.dns.resolve(&target.address).await.ok()?).await.ok()?;
            let mut server = Peer::new(Side::Server, stream);
            let mut login = self.protocol.log_in_again(&mut server, &target, self.relay.client.is_tls()).await.ok()?;
            P::rehearse_restore(&mut server, &mut login).await.ok()?;
            Some(Box::new(Spare { member: target.member, server, login }))
        });
        self.spare = timeout(SPARE_LOGIN_TIMEOUT, logging_in).await.ok().flatten();
        if self.phase() == Phase::Idle {
            self.protocol.set_held(true);
            let rehearsed =
                timeout(shared.args.hold_timeout, Box::pin(self.protocol.rehearse_capture(&mut self.relay, round))).await;
            self.protocol.set_held(false);
            let _the_drain_decides = self.split_unmovable(rehearsed.map_err(|_| Cause::UnknownState)?)?;
        }
        Ok(())
    }

    pub(super) async fn leave_server(&mut self) {
        self.protocol.quit(&mut self.relay.server.output);
        self.relay.server.close().await;
        self.relay.server.disconnect();
        self.attachment = None;
    }

    /// Reconnects at the client's next request, or when it is this idle session's turn.
    pub(super) async fn move_later(&mut self, state: &P::State, deadline: Instant) -> Result<()> {
        let shared = self.shared;
        self.leave_server().await;
        if !self.relay.client.input.is_empty() {
            return self.move_now(state, deadline).await;
        }
        self.moving = None;
        let turn = tokio::select! {
            read = self.relay.client.fill(1) => read.map(|()| None)?,
            turn = reconnect_turn(shared) => turn,
            () = shared.stop.cancelled() => return Err(Cause::Shutdown.into()),
        };
        if P::is_quit(&self.relay.client.input) {
            return Err(Error::ClientGone);
        }
        let (started, moved) = (Instant::now(), self.move_now(state, shared.hold_deadline()).await);
        if let Some(turn) = turn {
            // Idle sessions take at most half of one CPU from the server.
            tokio::spawn(async move { (sleep(started.elapsed().min(IDLE_DELAY)).await, turn) });
        }
        moved
    }

    async fn move_now(&mut self, state: &P::State, deadline: Instant) -> Result<()> {
        let (shared, wanted, mut cache_deadline) = (self.shared, self.wanted(), None);
        loop {
            let connecting = async {
                if let Some(spare) = self.spare.take()
                    && let attachment = shared.attach(wanted, &[], deadline).await?
                    && attachment.target.member == spare.member
                {
                    return Ok((attachment, spare.server, Some(spare.login)));
                }
                shared.connect(wanted, deadline).await.map(|(attachment, server)| (attachment, server, None))
            };
            let (attachment, mut server, login) = tokio::select! {
                biased;
                // A client that has given up must not have its request run.
                error = self.relay.client.closed() => return Err(error),
                connected = connecting => connected?,
            };
            let is_spare = login.is_some();
            let target = Arc::clone(&attachment.target);
            let restoring = Box::pin(async {
                let login = match login {
                    Some(login) => login,
                    None => self.protocol.log_in_again(&mut server, &target, self.relay.client.is_tls()).await?,
                };
                self.restore(attachment, server, login, state).await
            });
            match timeout_at(deadline, shared.within_epoch(&target, restoring)).await.map_err(|_| Cause::NoPrimary)? {
                // The server has seen none of the client's requests, so another attempt repeats nothing.
                Err(error @ (Error::ServerGone(_) | Error::Close(Cause::Failover))) => {
                    tracing::debug!(%error, "Move interrupted")
                }
                // The server may have closed the spare connection with any error.
                Err(_) if is_spare => {}
                Err(Error::NotCached)
                    if Instant::now() < *cache_deadline.get_or_insert_with(|| Instant::now() + AUTH_CACHE_WAIT) => {}
                result => return result.map_err(|error| self.restore_failure(error)),
            }
            sleep(RECONNECT_PAUSE).await;
        }
    }

    pub(super) async fn restore(
        &mut self,
        attachment: Attachment,
        server: Peer,
        login: P::Login,
        state: &P::State,
    ) -> Result<()> {
        self.relay.server = server;
        self.protocol.restore(&mut self.relay, &attachment.target, login, state).await?;
        (self.target, self.attachment) = (Arc::clone(&attachment.target), Some(attachment));
        self.protocol.set_held(false);
        self.shared.metrics.moved_sessions.inc();
        Ok(())
    }

    pub(super) fn restore_failure(&self, error: Error) -> Error {
        if matches!(error, Error::Close(_)) {
            return error;
        }
        tracing::warn!(client = %self.client_address, %error, "Cannot restore the session");
        Cause::RestoreFailed.into()
    }
}

/// Idle sessions reconnect one at a time, and not during a switchover.
async fn reconnect_turn(shared: &Shared) -> Option<OwnedSemaphorePermit> {
    let is_calm = |route: &Route| route.target.is_some() && route.step.is_none();
    sleep(IDLE_DELAY).await;
    let turn = Arc::clone(&shared.reconnect_turn).acquire_owned().await.ok();
    while !is_calm(&shared.route.borrow()) {
        shared.wait_for_route(|route| is_calm(route).then_some(())).await;
        sleep(IDLE_DELAY).await;
    }
    turn
}
