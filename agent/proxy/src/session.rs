//! One client session, from login to disconnect.

mod balancing;
mod boundary;
mod moving;
mod survey;
mod switchover;

use std::convert::Infallible;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use regent_connlimit::Slot;
use regent_net::Gauged;
use regent_proxyapi::UnmovableSession;
use tokio::time::{sleep_until, timeout};

use self::balancing::Reader;
use crate::attachment::{Attachment, Wanted};
use crate::error::{Cause, Error, Result};
use crate::peer::Peer;
use crate::protocol::Protocol;
use crate::relay::{Activity, Relay};
use crate::route::{Drain, Route, Target};
use crate::shared::{Counted, Shared, lock};
use crate::tracker::{Gate, Phase, Tracker as _};

/// The time limit of a login, in addition to the wait for a primary.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(15);

struct Session<'a, P: Protocol> {
    shared: &'a Shared,
    protocol: P,
    relay: Relay,
    client_address: SocketAddr,
    /// The current server, or the last one while the session is parked.
    target: Arc<Target>,
    /// The session gives it up while it is held or parked.
    attachment: Option<Attachment>,
    spare: Option<Box<moving::Spare<P>>>,
    /// Set on the read-only port.
    reader: Option<Reader>,
    /// Kept until the session has ended, so that a tally cannot miss it.
    moving: Option<Counted<'a>>,
}

/// What has happened to a session's server.
enum Change {
    Replaced,
    Drained(Drain),
    /// The replica of a read-only session is now the primary.
    Promoted(Attachment),
}

pub(crate) async fn serve<P: Protocol>(shared: &Arc<Shared>, mut client: Peer, from: SocketAddr, slot: Slot, wanted: Wanted) {
    // The futures of rare steps, such as the login and a switchover, are boxed so that an idle session needs little memory.
    let login = timeout(shared.args.hold_timeout + LOGIN_TIMEOUT, Box::pin(P::log_in(shared, &mut client, from.ip(), wanted)));
    let login = tokio::select! {
        login = login => login.unwrap_or(Err(Error::ClientGone)),
        () = slot.evicted() => return shared.metrics.refused_connections.inc(),
        () = shared.stop.cancelled() => return,
    };
    match login {
        Ok(_) if !slot.try_set_active() => return shared.metrics.refused_connections.inc(),
        Ok((protocol, attachment, server)) => {
            let _counted = Gauged::new(&shared.metrics.sessions);
            let (relay, target) = (Relay { client, server, activity: Activity::new() }, Arc::clone(&attachment.target));
            let (attachment, reader) = (Some(attachment), (wanted == Wanted::Replica).then(|| Reader::new(None)));
            let mut session =
                Session { shared, protocol, relay, client_address: from, target, attachment, reader, spare: None, moving: None };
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

fn change_of(shared: &Shared, route: &Route, target: &Target) -> Option<Change> {
    match &route.target {
        _ if route.supersedes(target) => Some(Change::Replaced),
        Some(primary) if target.token.is_none() && primary.member == target.member => {
            Some(Change::Promoted(shared.attach_to(primary)))
        }
        _ => route.drain_of(target).map(Change::Drained),
    }
}

impl<P: Protocol> Session<'_, P> {
    async fn run(&mut self) -> Result<Infallible> {
        let (shared, mut surveys) = (self.shared, None);
        loop {
            let (target, review) = (self.target(), self.reader.as_ref().map(|reader| reader.next_review));
            self.moving = None;
            // A session unsubscribes before it moves, so that no survey waits for it.
            let next_survey = surveys.get_or_insert_with(|| shared.surveys.subscribe()).recv();
            tokio::select! {
                biased;
                change = shared.wait_for_route(|route| change_of(shared, route, &target)) => {
                    surveys = None;
                    Box::pin(self.follow(change)).await?;
                }
                () = shared.stop.cancelled() => return Box::pin(self.shut_down()).await,
                survey = next_survey => if let Ok(survey) = survey
                    && let Some(state) = Box::pin(shared.within_epoch(&target, self.answer_survey(survey))).await?
                {
                    surveys = None;
                    Box::pin(self.move_later(&state, shared.hold_deadline())).await?;
                },
                Some(()) = async { sleep_until(review?).await; Some(()) } => {
                    surveys = None;
                    Box::pin(self.review_server()).await?;
                }
                () = shared.wait_for_route(|route| route.step.is_none().then_some(())), if self.spare.is_some() => self.spare = None,
                ended = self.relay.run(self.protocol.tracker(), Gate::Open) => ended?,
            }
        }
    }

    async fn follow(&mut self, change: Change) -> Result<()> {
        match change {
            Change::Replaced => return Err(Cause::Failover.into()),
            Change::Promoted(attachment) => (self.target, self.attachment) = (Arc::clone(&attachment.target), Some(attachment)),
            Change::Drained(drain) => {
                self.moving = Some(self.shared.moving.enter());
                self.switch_over(drain).await?;
            }
        }
        Ok(())
    }

    fn target(&self) -> Arc<Target> {
        Arc::clone(&self.target)
    }

    fn wanted(&self) -> Wanted {
        if self.reader.is_some() { Wanted::Replica } else { Wanted::Primary { since: self.target.token } }
    }

    fn describe(&self, cause: Cause) -> UnmovableSession {
        let ((user, id), reason, detail) = (self.protocol.user_and_id(), cause.label().to_owned(), cause.detail().to_owned());
        UnmovableSession { id, user: user.to_owned(), client: self.client_address.to_string(), reason, detail }
    }

    async fn relay_until(&mut self, gate: Gate) -> Result<()> {
        self.relay.run(self.protocol.tracker(), gate).await
    }

    fn phase(&mut self) -> Phase {
        self.protocol.tracker().phase()
    }

    async fn shut_down(&mut self) -> Result<Infallible> {
        let (shared, target) = (self.shared, self.target());
        if self.phase() != Phase::Replication {
            let finishing = shared.within_epoch(&target, self.relay_until(Gate::FinishTransaction));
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
            lock(&self.shared.closed).add(self.describe(cause));
            tracing::info!(client = %self.client_address, user = self.protocol.user_and_id().0, reason = cause.label(), "Closed a session: {error}");
            // Send an error only if no reply is outstanding. Otherwise it would claim that the running request has failed.
            if matches!(self.phase(), Phase::Idle | Phase::InTransaction) {
                let message = cause.message_after(if self.is_lagging() { "its replica lags and " } else { "" });
                P::write_retryable_error(&message, &mut self.relay.client.output);
            }
        }
        self.relay.client
    }
}
