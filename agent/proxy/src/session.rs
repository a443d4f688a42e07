//! One client session, from login to disconnect.

mod survey;
mod switchover;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use regent_connlimit::Slot;
use regent_net::Gauged;
use tokio::time::timeout;

use crate::error::{Cause, Error, Result};
use crate::peer::Peer;
use crate::protocol::Protocol;
use crate::relay::Relay;
use crate::shared::{Attachment, Shared};
use crate::topology::Token;
use crate::tracker::{Gate, Phase, Tracker as _};

/// The time limit of a login, in addition to the wait for a primary.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);

struct Session<'a, P> {
    shared: &'a Shared,
    protocol: P,
    relay: Relay,
    client_address: SocketAddr,
    /// The epoch in which the server is primary.
    epoch_token: Token,
    /// The right to send requests to the primary. The session gives it up while it is held for a switchover.
    attachment: Option<Attachment>,
}

pub(crate) async fn serve<P: Protocol>(shared: &Arc<Shared>, mut client: Peer, from: SocketAddr, slot: Slot) {
    // The futures of rare steps, such as the login and a switchover, are boxed so that an idle session needs little memory.
    let login = timeout(shared.args.hold_timeout + LOGIN_TIMEOUT, Box::pin(P::log_in(shared, &mut client, from.ip())));
    let login = tokio::select! {
        login = login => login.unwrap_or(Err(Error::ClientGone)),
        () = slot.evicted() => return shared.metrics.refused_connections.inc(),
        () = shared.stop.cancelled() => return,
    };
    match login {
        Ok(_) if !slot.try_set_active() => return shared.metrics.refused_connections.inc(),
        Ok((protocol, attachment, server)) => {
            let _counted = Gauged::new(&shared.metrics.sessions);
            let (relay, token) = (Relay { client, server, busy_since: None }, attachment.target.token);
            let mut session =
                Session { shared, protocol, relay, client_address: from, epoch_token: token, attachment: Some(attachment) };
            let Err(error) = session.run().await;
            client = session.end(&error);
        }
        Err(Error::Close(cause)) => shared.metrics.count_closed(cause),
        // The server logs the logins that it rejects.
        Err(Error::ClientGone | Error::Rejected { .. }) => {}
        Err(error) => tracing::warn!(client = %from, %error, "Login failed"),
    }
    slot.set_idle();
    client.close().await;
}

impl<P: Protocol> Session<'_, P> {
    async fn run(&mut self) -> Result<Infallible> {
        let shared = self.shared;
        let mut surveys = shared.surveys.subscribe();
        loop {
            let token = self.epoch_token;
            let change = shared
                .wait_for_route(|route| if route.token == token { route.drain.map(Ok) } else { Some(Err(Cause::Failover)) });
            tokio::select! {
                biased;
                drain = change => {
                    // Unsubscribe, so that no switchover dry run (survey) waits for this session while it moves.
                    drop(surveys);
                    Box::pin(self.switch_over(drain?)).await?;
                    surveys = shared.surveys.subscribe();
                }
                () = shared.stop.cancelled() => return Box::pin(self.shut_down()).await,
                survey = surveys.recv() => if let Ok(survey) = survey {
                    Box::pin(shared.within_epoch(token, self.answer_survey(survey))).await?;
                },
                ended = self.relay.run(self.protocol.tracker(), Gate::Open) => ended?,
            }
        }
    }

    async fn relay_until(&mut self, gate: Gate) -> Result<()> {
        self.relay.run(self.protocol.tracker(), gate).await
    }

    fn phase(&mut self) -> Phase {
        self.protocol.tracker().phase()
    }

    async fn shut_down(&mut self) -> Result<Infallible> {
        let shared = self.shared;
        if self.phase() != Phase::Replication {
            let finishing = shared.within_epoch(self.epoch_token, self.relay_until(Gate::FinishTransaction));
            timeout(shared.args.drain_timeout, finishing).await.unwrap_or(Ok(()))?;
        }
        Err(Cause::Shutdown.into())
    }

    /// Splits errors: the inner `Err` means that the session cannot move to a new primary, the outer that it must end.
    fn split_unmovable<T>(&self, result: Result<T>) -> Result<Result<T, Cause>> {
        match result {
            Ok(value) => Ok(Ok(value)),
            Err(Error::Unmovable(cause)) => Ok(Err(cause)),
            Err(error @ Error::Rejected { .. }) => {
                tracing::warn!(client = %self.client_address, %error, "Cannot read the session's state");
                Ok(Err(Cause::UnknownState))
            }
            Err(error) => Err(error),
        }
    }

    /// Closes the server connection and returns the client connection. Any final reply or error is queued in its output.
    fn end(mut self, error: &Error) -> Peer {
        if let Error::Close(cause) = *error
            && self.phase() != Phase::Quitting
        {
            if self.phase() == Phase::Busy && cause != Cause::Protocol {
                self.relay.forward_pending_reply(self.protocol.tracker());
            }
            self.shared.metrics.count_closed(cause);
            tracing::info!(client = %self.client_address, user = self.protocol.user_and_id().0, reason = cause.label(), "Closed a session: {error}");
            // Send an error only if no reply is outstanding. Otherwise it would claim that the running request has failed.
            if matches!(self.phase(), Phase::Idle | Phase::InTransaction) {
                P::write_retryable_error(&cause.message(), &mut self.relay.client.output);
            }
        }
        self.relay.client
    }
}
