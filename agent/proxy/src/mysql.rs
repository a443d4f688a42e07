//! The protocol of MySQL and MariaDB.

mod connection;
mod effects;
mod handshake;
mod kill;
mod ledger;
mod lexer;
mod login;
mod programs;
mod reply;
mod state;
mod statements;
mod tracker;
mod variables;
mod wire;

use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::BytesMut;
pub use handshake::HandshakeResponse;
pub(crate) use programs::{prefetch_for_drain, prefetch_programs};
use regent_connlimit::{LoginSlot, LoginSlots};
use regent_core::MemberId;
use tokio::time::{Instant, sleep, timeout_at};
pub use tracker::MysqlTracker;

use self::connection::Connection;
use self::handshake::Greeting;
use self::kill::Registration;
use self::login::Credential;
use self::programs::{Lookup, Programs};
use self::wire::Packets;
use crate::attachment::{Attachment, Wanted};
use crate::catalog_cache::CatalogCache;
use crate::error::{Cause, Error, Result};
use crate::peer::Peer;
use crate::protocol::Protocol;
use crate::relay::Relay;
use crate::route::Target;
use crate::shared::Shared;
use crate::tracker::HEAD_MAX;

/// Limits pending handshakes: the server greets first, so even a silent client occupies a server connection.
const HANDSHAKES_MAX: usize = 32;
/// After this time without a handshake, a client loses its slot to a waiting one.
const HANDSHAKE_GRACE: Duration = Duration::from_secs(3);

const QUIT: &[u8] = &[1, 0, 0, 0, wire::command::COM_QUIT];

/// What all MySQL and MariaDB sessions share.
pub(crate) struct SharedState {
    handshake_slots: Arc<LoginSlots>,
    connection_ids: kill::ConnectionIds,
    user_variables: variables::NameCache,
    system_variables: CatalogCache<variables::Catalog>,
    stored_programs: CatalogCache<Programs>,
    prefetched_programs: Mutex<Option<(Instant, Programs)>>,
}

pub(crate) struct Mysql {
    shared: Arc<Shared>,
    tracker: MysqlTracker,
    /// The greeting of the current server.
    greeting: Greeting,
    handshake: HandshakeResponse,
    user: String,
    /// `None` if the login cannot be repeated.
    credential: Option<Credential>,
    registration: Registration,
    /// The current server, and when the session arrived there.
    member: MemberId,
    connected_at: Instant,
    /// The pending query for how stored programs affect session state. `capture` starts it, and `resume` takes its result.
    program_lookup: Option<Lookup>,
}

impl Default for SharedState {
    fn default() -> Self {
        let (connection_ids, user_variables, system_variables, stored_programs) = Default::default();
        Self {
            handshake_slots: LoginSlots::new(HANDSHAKES_MAX),
            connection_ids,
            user_variables,
            system_variables,
            stored_programs,
            prefetched_programs: Mutex::default(),
        }
    }
}

impl Mysql {
    async fn connect(
        shared: &Arc<Shared>,
        client: &mut Packets<'_>,
        from: IpAddr,
        wanted: Wanted,
    ) -> Result<(Self, Attachment, Peer)> {
        let (slot, deadline) = (shared.mysql.handshake_slots.request(from), shared.hold_deadline());
        let connecting = async {
            timeout_at(deadline, slot.granted()).await.map_err(|_| Cause::NoPrimary)?;
            shared.connect(wanted, deadline).await
        };
        let (attachment, mut server) = tokio::select! {
            error = client.peer.closed() => return Err(error),
            connected = connecting => connected?,
        };
        let accepting = Box::pin(Self::accept(shared, client, Packets::new(&mut server), &attachment.target, slot));
        Ok((shared.within_epoch(&attachment.target, accepting).await?, attachment, server))
    }

    async fn accept(
        shared: &Arc<Shared>,
        client: &mut Packets<'_>,
        mut server: Packets<'_>,
        target: &Target,
        slot: LoginSlot,
    ) -> Result<Self> {
        let first = server.read().await?;
        let greeting = Greeting::parse(&first).inspect_err(|_| client.write(&first))?;
        let registration = Registration::new(shared);
        client.write(&greeting.for_client(registration.client_id, &target.trust));
        let mut handshake = tokio::select! {
            handshake = login::read_handshake(shared, client) => handshake?,
            () = async { sleep(HANDSHAKE_GRACE).await; slot.yield_to_waiter().await } => return Err(Error::ClientGone),
        };
        drop(slot);
        login::send_handshake(&mut server, target, &handshake, client.peer.is_tls()).await?;
        let user = String::from_utf8_lossy(&handshake.user).into_owned();
        let (credential, ok) =
            login::authenticate_client(shared, client, &mut server, &user, &mut handshake, greeting.nonce()).await?;
        let mut tracker = MysqlTracker::new(&handshake, &greeting, &ok)?;
        tracker.resolve_id = Some(registration.map_to_server(target.member, greeting.connection_id()));
        client.write(&ok);
        Ok(Self {
            shared: Arc::clone(shared),
            tracker,
            greeting,
            handshake,
            user,
            credential,
            registration,
            member: target.member,
            connected_at: Instant::now(),
            program_lookup: None,
        })
    }

    fn check_tracked_state(&self) -> Result<()> {
        let blocker = self.credential.as_ref().map_or(Some(Cause::Login), |_| self.tracker.session_move_blocker());
        blocker.map_or(Ok(()), |cause| Err(Error::Unmovable(cause)))
    }

    fn connection<'a>(&self, relay: &'a mut Relay) -> Connection<'a> {
        Connection::new(&mut relay.server, self.tracker.deprecate_eof, self.greeting.is_mariadb())
    }
}

impl Protocol for Mysql {
    type Tracker = MysqlTracker;
    type State = state::State;
    type Login = Greeting;

    const FOLLOW_UP_WAIT: Duration = Duration::from_millis(50);

    async fn log_in(shared: &Arc<Shared>, client: &mut Peer, from: IpAddr, wanted: Wanted) -> Result<(Self, Attachment, Peer)> {
        let mut client = Packets::new(client);
        let result = Self::connect(shared, &mut client, from, wanted).await;
        match &result {
            Ok(_) | Err(Error::ClientGone | Error::Rejected { .. }) => {}
            Err(Error::Close(cause)) => client.write_error(&cause.message()),
            Err(error) => client.write_error(&format!("regent proxy: {}", error.public_message())),
        }
        result
    }

    fn tracker(&mut self) -> &mut MysqlTracker {
        &mut self.tracker
    }

    fn user_and_id(&self) -> (&str, u64) {
        (&self.user, self.greeting.connection_id().into())
    }

    /// Checks only the state that the tracker has recorded, because any query would change the session's `ROW_COUNT()` and
    /// warnings.
    async fn ensure_movable(&mut self, _: &mut Relay, round: u64) -> Result<()> {
        self.check_tracked_state()?;
        let programs = Lookup::start(&self.shared, round).result(&self.shared).await;
        self.tracker.ledger.check_programs(&programs).map_err(Error::Unmovable)
    }

    async fn confirm_capture(&mut self) -> Result<()> {
        self.resume().await;
        self.tracker.ledger.check_programs(&self.tracker.ledger.programs).map_err(Error::Unmovable)
    }

    async fn capture(&mut self, relay: &mut Relay, round: u64) -> Result<Self::State> {
        self.check_tracked_state()?;
        let idle_since = relay.activity.since.max(self.connected_at);
        // The shared list may be older than a program that this session has created.
        let needs_own_list = self.tracker.ledger.has_defined_program;
        let lookup = Lookup::start(&self.shared, round);
        if lookup.has_failed() {
            // Before any query overwrites the session's last results, so that it can go on if the switchover is refused.
            self.tracker.ledger.check_programs(&programs::Programs::Unknown).map_err(Error::Unmovable)?;
        }
        self.program_lookup = Some(if needs_own_list { Lookup::default() } else { lookup });
        let mut connection = self.connection(relay);
        // Query the warning count: MariaDB keeps warnings until a statement uses a table, so the last reply may not show them.
        let warnings = connection.query_number("SELECT @@warning_count LIMIT 1").await;
        self.tracker.ledger.mark_results_lost(!matches!(warnings, Ok(Some(0))));
        warnings?;
        self.read_state(&mut connection, round, idle_since).await
    }

    async fn resume(&mut self) {
        if let Some(lookup) = &self.program_lookup {
            self.tracker.ledger.programs = lookup.result(&self.shared).await;
        }
        self.program_lookup = None;
    }

    async fn log_in_again(&self, server: &mut Peer, target: &Target, use_tls: bool) -> Result<Greeting> {
        let mut server = Packets::new(server);
        let greeting = Greeting::parse(&server.read().await?)?;
        if !greeting.is_same_major(&self.greeting) {
            return Err(Cause::MajorVersion.into());
        }
        let credential = self.credential.as_ref().ok_or(Cause::Login)?;
        let auth = credential.respond(&self.handshake.plugin, &greeting.nonce())?;
        login::send_handshake(&mut server, target, &self.handshake.with_auth(auth), use_tls).await?;
        login::authenticate_again(&mut server, credential).await?;
        Ok(greeting)
    }

    async fn restore(&mut self, relay: &mut Relay, target: &Arc<Target>, greeting: Greeting, state: &Self::State) -> Result<()> {
        self.resume().await;
        self.tracker.ledger.check_programs(&self.tracker.ledger.programs)?;
        state.restore(&mut self.connection(relay), &mut self.tracker).await?;
        self.tracker.resolve_id = Some(self.registration.map_to_server(target.member, greeting.connection_id()));
        (self.greeting, self.member, self.connected_at) = (greeting, target.member, Instant::now());
        Ok(())
    }

    fn has_request(input: &[u8]) -> bool {
        wire::payload_length(input).is_some_and(|length| input.len() >= HEAD_MAX.min(wire::HEADER_LEN + length))
    }

    fn begins_transaction(&self, input: &[u8]) -> bool {
        self.tracker.begins_transaction(input.get(wire::HEADER_LEN..).unwrap_or_default())
    }

    fn quit(&mut self, output: &mut BytesMut) {
        self.registration.unmap();
        output.extend_from_slice(QUIT);
    }

    fn is_quit(input: &[u8]) -> bool {
        input == QUIT
    }

    fn write_refusal(message: &str, output: &mut BytesMut) {
        wire::write_error(0, message, output);
    }

    /// Uses sequence number 1, so the client reads the error as the reply to its next command.
    fn write_retryable_error(message: &str, output: &mut BytesMut) {
        wire::write_error(1, message, output);
    }
}
