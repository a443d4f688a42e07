//! What a session needs from a wire protocol.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;

use crate::attachment::{Attachment, Wanted};
use crate::error::Result;
use crate::peer::Peer;
use crate::relay::Relay;
use crate::route::Target;
use crate::shared::Shared;
use crate::tracker::Tracker;

/// The part of a session that is specific to the PostgreSQL or MySQL protocol. Its futures are not safe to cancel: a caller that
/// drops one must close the server connection.
pub(crate) trait Protocol: Sized {
    type Tracker: Tracker;
    /// The session state that [`Self::capture`] reads from the old primary and [`Self::restore`] applies on the new one.
    type State;
    /// What a server says when the proxy logs in again.
    type Login;

    /// How long after a reply the proxy waits for a request that depends on it.
    const FOLLOW_UP_WAIT: Duration;

    /// Logs a new client in. On failure, `client.output` holds the error for the client.
    async fn log_in(shared: &Arc<Shared>, client: &mut Peer, from: IpAddr, wanted: Wanted) -> Result<(Self, Attachment, Peer)>;

    fn tracker(&mut self) -> &mut Self::Tracker;

    /// The account, and the server's ID for the session.
    fn user_and_id(&self) -> (&str, u64);

    /// Records whether the client's requests are held in the proxy.
    fn set_held(&self, _held: bool) {}

    /// Ends a request that the client has left open, if the client cannot notice that.
    fn end_open_request(&mut self, _output: &mut BytesMut) {}

    /// Fails if the idle session could not move to a new primary. The check is invisible to the client. `round` identifies the
    /// switchover or dry run, within which sessions may share lookups.
    async fn ensure_movable(&mut self, relay: &mut Relay, round: u64) -> Result<()>;

    /// Reads the state of the idle session.
    async fn capture(&mut self, relay: &mut Relay, round: u64) -> Result<Self::State>;

    /// Called when the session continues on the connection whose state was captured.
    async fn resume(&mut self) {}

    /// Completes the checks of [`Self::capture`] that need an agent. It is safe to cancel.
    async fn confirm_capture(&mut self) -> Result<()> {
        Ok(())
    }

    /// Logs in on a new server connection. It leaves the session unchanged.
    async fn log_in_again(&self, server: &mut Peer, target: &Target, use_tls: bool) -> Result<Self::Login>;

    /// Restores the state after that login, and checks it.
    async fn restore(&mut self, relay: &mut Relay, target: &Arc<Target>, login: Self::Login, state: &Self::State) -> Result<()>;

    /// Fills the server's caches for [`Self::capture`], where that is invisible to the client.
    async fn rehearse_capture(&mut self, _relay: &mut Relay, _round: u64) -> Result<()> {
        Ok(())
    }

    /// The same for [`Self::restore`], on a new connection.
    async fn rehearse_restore(_server: &mut Peer, _login: &mut Self::Login) -> Result<()> {
        Ok(())
    }

    /// Whether enough of a request has arrived for the tracker to forward it.
    fn has_request(input: &[u8]) -> bool;

    /// Whether the first request in `input` is likely to begin a transaction.
    fn begins_transaction(&self, input: &[u8]) -> bool;

    /// Writes the message that ends the session on its present server.
    fn quit(&mut self, output: &mut BytesMut);

    /// Whether `input` is that message.
    fn is_quit(input: &[u8]) -> bool;

    /// An error for a client that has not logged in.
    fn write_refusal(message: &str, output: &mut BytesMut);

    /// An error that makes pools discard the connection.
    fn write_retryable_error(message: &str, output: &mut BytesMut);
}
