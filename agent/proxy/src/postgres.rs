//! The PostgreSQL protocol.

mod batch;
mod cancel;
mod catalog;
mod custom_settings;
mod deferred;
mod ledger;
mod login;
mod parse_context;
mod scan;
mod scram;
mod startup;
mod state;
mod tracker;
mod wire;

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::BytesMut;
pub(crate) use custom_settings::is_custom_setting;
pub use scram::ScramServer;
pub use startup::Startup;
pub use tracker::PostgresTracker;

use self::cancel::{Backend, Registration};
use self::login::{Credential, StartupReply};
use crate::attachment::{Attachment, Wanted};
use crate::catalog_cache::CatalogCache;
use crate::error::{Cause, Error, Result};
use crate::peer::Peer;
use crate::protocol::Protocol;
use crate::relay::Relay;
use crate::route::Target;
use crate::shared::Shared;
use crate::tracker::HEAD_MAX;

const ADMIN_SHUTDOWN: &str = "57P01";
const CONNECTION_REJECTED: &str = "08004";
const TERMINATE: &[u8] = &[wire::request::TERMINATE, 0, 0, 0, 4];

/// What all PostgreSQL sessions share.
#[derive(Default)]
pub(crate) struct SharedState {
    cancel_keys: cancel::Keys,
    catalog: CatalogCache<catalog::Catalog>,
    /// See [`ledger::Ledger::any_reads_sequence`].
    any_reads_sequence: Arc<AtomicBool>,
}

pub(crate) struct Postgres {
    shared: Arc<Shared>,
    tracker: PostgresTracker,
    startup: Startup,
    /// `None` if the login cannot be repeated.
    credential: Option<Credential>,
    cancel_registration: Registration,
}

impl Postgres {
    async fn accept(shared: &Arc<Shared>, client: &mut Peer, wanted: Wanted) -> Result<(Self, Attachment, Peer)> {
        let (packet, binding) = startup::negotiate(shared, client).await?;
        if let Some(key) = cancel::requested_key(&packet) {
            cancel::forward(shared, key, client.is_tls()).await;
            return Err(Error::ClientGone);
        }
        let startup = Startup::parse(packet)?;
        let (attachment, mut server) = tokio::select! {
            error = client.closed() => return Err(error),
            connected = shared.connect(wanted, shared.hold_deadline()) => connected?,
        };
        let target = Arc::clone(&attachment.target);
        let login = Box::pin(async {
            startup::send(&mut server, &target, &startup.packet, client.is_tls()).await?;
            let credential = login::authenticate_client(shared, client, &mut server, &startup.user, binding).await?;
            Ok((credential, login::read_startup_reply(&mut server, &mut client.output).await?))
        });
        let (credential, reply) = shared.within_epoch(&target, login).await?;
        let mut tracker = PostgresTracker::new(&startup);
        tracker.parameters = reply.parameters;
        tracker.ledger.any_reads_sequence = Arc::clone(&shared.postgres.any_reads_sequence);
        let cancel_registration = Registration::new(shared, Backend { target, key: reply.cancel_key, held: false });
        Ok((Self { shared: Arc::clone(shared), tracker, startup, credential, cancel_registration }, attachment, server))
    }
}

impl Protocol for Postgres {
    type Tracker = PostgresTracker;
    type State = state::State;
    type Login = StartupReply;

    /// Long, because a client that cannot read the ID of its committed row may insert it again.
    const FOLLOW_UP_WAIT: Duration = Duration::from_millis(250);

    async fn log_in(shared: &Arc<Shared>, client: &mut Peer, _: IpAddr, wanted: Wanted) -> Result<(Self, Attachment, Peer)> {
        let result = Self::accept(shared, client, wanted).await;
        match &result {
            Ok(_) | Err(Error::ClientGone | Error::Rejected { .. }) => {}
            Err(Error::Close(cause)) => Self::write_refusal(&cause.message(), &mut client.output),
            Err(error) => Self::write_refusal(&format!("regent proxy: {}", error.public_message()), &mut client.output),
        }
        result
    }

    fn tracker(&mut self) -> &mut PostgresTracker {
        &mut self.tracker
    }

    fn user_and_id(&self) -> (&str, u64) {
        (&self.startup.user, self.cancel_registration.backend_pid().into())
    }

    fn set_held(&self, held: bool) {
        self.cancel_registration.backend.send_modify(|backend| backend.held = held);
    }

    async fn ensure_movable(&mut self, relay: &mut Relay, round: u64) -> Result<()> {
        self.check_movable(relay, round).await.map(drop)
    }

    async fn capture(&mut self, relay: &mut Relay, round: u64) -> Result<Self::State> {
        let plan = self.check_movable(relay, round).await?;
        self.read_state(relay, plan).await
    }

    async fn log_in_again(&self, server: &mut Peer, target: &Target, use_tls: bool) -> Result<StartupReply> {
        startup::send(server, target, &self.startup.packet, use_tls).await?;
        login::reauthenticate(server, self.credential.as_ref().ok_or(Cause::Login)?).await?;
        let reply = login::read_startup_reply(server, &mut BytesMut::new()).await?;
        if reply.parameters.major_version() != self.tracker.parameters.major_version() {
            return Err(Cause::MajorVersion.into());
        }
        Ok(reply)
    }

    async fn restore(
        &mut self,
        relay: &mut Relay,
        target: &Arc<Target>,
        mut reply: StartupReply,
        state: &Self::State,
    ) -> Result<()> {
        state.restore(&mut relay.server, &mut reply.parameters, &mut self.tracker).await?;
        self.tracker.parameters.update(reply.parameters, &mut relay.client.output);
        self.cancel_registration.backend.send_replace(Backend { target: Arc::clone(target), key: reply.cancel_key, held: true });
        Ok(())
    }

    async fn rehearse_capture(&mut self, relay: &mut Relay, round: u64) -> Result<()> {
        self.capture(relay, round).await.map(drop)
    }

    async fn rehearse_restore(server: &mut Peer, login: &mut StartupReply) -> Result<()> {
        state::rehearsal()?.run(server, &mut login.parameters, &mut BytesMut::new()).await.map(drop)
    }

    fn has_request(input: &[u8]) -> bool {
        wire::header(input).map_or(true, |header| header.is_some_and(|(_, size)| input.len() >= HEAD_MAX.min(size)))
    }

    fn begins_transaction(&self, input: &[u8]) -> bool {
        self.tracker.begins_transaction(input)
    }

    fn end_open_request(&mut self, output: &mut BytesMut) {
        self.tracker.end_preparation(output);
    }

    fn quit(&mut self, output: &mut BytesMut) {
        output.extend_from_slice(TERMINATE);
    }

    fn is_quit(input: &[u8]) -> bool {
        input == TERMINATE
    }

    fn write_refusal(message: &str, output: &mut BytesMut) {
        wire::write_fatal(CONNECTION_REJECTED, message, output);
    }

    fn write_retryable_error(message: &str, output: &mut BytesMut) {
        wire::write_fatal(ADMIN_SHUTDOWN, message, output);
    }
}
