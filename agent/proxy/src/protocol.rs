//! What a session needs from a wire protocol.

use std::net::IpAddr;
use std::sync::Arc;

use bytes::BytesMut;

use crate::error::Result;
use crate::peer::Peer;
use crate::relay::Relay;
use crate::shared::{Attachment, Shared};
use crate::topology::Target;
use crate::tracker::Tracker;

/// The part of a session that is specific to the PostgreSQL or MySQL protocol. Its futures are not safe to cancel: a caller that
/// drops one must close the server connection.
pub(crate) trait Protocol: Sized {
    type Tracker: Tracker;
    /// The session state that [`Self::capture`] reads from the old primary and [`Self::restore`] applies on the new one.
    type State;

    /// Logs a new client in. On failure, `client.output` holds the error for the client.
    async fn log_in(shared: &Arc<Shared>, client: &mut Peer, from: IpAddr) -> Result<(Self, Attachment, Peer)>;

    fn tracker(&mut self) -> &mut Self::Tracker;

    /// The account, and the server's ID for the session.
    fn user_and_id(&self) -> (&str, u64);

    /// Records whether the client's requests are held in the proxy.
    fn set_held(&self, _held: bool) {}

    /// Fails if the idle session could not move to a new primary. The check is invisible to the client. `round` identifies the
    /// switchover or dry run, within which sessions may share lookups.
    async fn ensure_movable(&mut self, relay: &mut Relay, round: u64) -> Result<()>;

    /// Reads the state of the idle session.
    async fn capture(&mut self, relay: &mut Relay, round: u64) -> Result<Self::State>;

    /// Called when the session continues on the connection whose state was captured.
    async fn resume(&mut self) {}

    /// Logs in on a new server connection, restores the state and checks it.
    async fn restore(&mut self, relay: &mut Relay, target: &Arc<Target>, state: &Self::State) -> Result<()>;

    /// An error for a client that has not logged in.
    fn write_refusal(message: &str, output: &mut BytesMut);

    /// An error that makes pools discard the connection.
    fn write_retryable_error(message: &str, output: &mut BytesMut);
}
