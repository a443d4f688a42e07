//! MariaDB 10.11 and newer.
//!
//! The agent connects to `extra_port`, so exhausted client connections never lock it out. Its sessions write no binlog, except
//! for the marker of [`crate::traits::SyncReplication::confirm_rule`].
//!
//! There is no `offline_mode`: clients are kept out by `init_connect` ([`launch`]), which every server starts with.

mod accounts;
mod adopt;
mod copy;
mod ddl_log;
mod dump;
mod engine;
mod errant;
mod external;
mod hold;
mod launch;
mod marker;
mod memory_tables;
mod online_backup;
mod passwords;
mod proxy_lookups;
mod proxy_protocol;
mod read_only_bypass;
mod receive;
mod receiver_activity;
mod recover;
mod relay;
mod replaced;
mod review;
mod role;
mod stale_connection;
mod state;
mod sync;
mod temporary;
mod upgrade;
mod user_accounts;
mod write;

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex as StdMutex};

pub use copy::POSITION_FILES;
pub use ddl_log::DdlLog;
use receiver_activity::ReceiverActivity;
use regent_core::EngineKind;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;

use crate::config::Config;
use crate::error::{EngineError, Fault};
use crate::mysql_family::session::{Call, Lease, PersistentConnection, Session, SqlError, Target};
use crate::mysql_family::{commit_throttle, connection_reserve, events, external_files, log_retention};

/// The local MariaDB server.
pub struct Mariadb {
    pub(crate) config: Config,
    /// Orders; one at a time.
    control: Arc<PersistentConnection>,
    /// Questions: an order that blocks must not silence them.
    watch: PersistentConnection,
    /// The write probe: a stalled disk must not silence the questions either.
    probe: PersistentConnection,
    /// For `regent proxy`.
    lookups: PersistentConnection,
    client: Target,
    logged: Target,
    /// A marker that missed its deadline: it cannot be taken back, and waits for its replica. At most one.
    marker: Mutex<Option<JoinHandle<Result<(), SqlError>>>>,
    /// Held by a write of the agent's own that is history, until it is written; and by a demotion, for `read_only` does not bind
    /// the agent: after it, such a write would part this server from the next primary.
    logged_write: Arc<Mutex<()>>,
    /// Holds up the writes that `read_only` does not stop, from a demotion until the server follows or serves.
    held: Mutex<Option<Session>>,
    heard: StdMutex<ReceiverActivity>,
    /// Whether what the relay logs held when the server started is applied. A new agent does not know: then no position tells it.
    replayed: AtomicBool,
    /// Whether the tables are open that its start has emptied.
    opened: AtomicBool,
    /// Whether its system tables were looked at since its start.
    upgraded: AtomicBool,
    logs: log_retention::ConfiguredExpiry,
    places: connection_reserve::ConnectionReserve,
    brake: commit_throttle::CommitThrottle,
    events: events::Events,
    parts: crate::mysql_family::partial_restore::Restorer,
    reviewed: StdMutex<review::ReviewState>,
}

// === impl Mariadb ===

impl Mariadb {
    /// The engine of the server that `config` describes. Nothing is touched.
    ///
    /// # Errors
    /// [`Fault::Refused`]: a user's setting is Regent's own, or a name is reserved.
    pub fn new(config: Config) -> Result<Self, EngineError> {
        config.check(EngineKind::Mariadb)?;
        external_files::check(&config)?;
        if config.application.as_ref().is_some_and(|application| application.user.starts_with(accounts::ADMIN)) {
            let detail = "the application's account must not begin with 'regent'";
            return Err(EngineError::new("read the configuration", Fault::Refused, detail));
        }
        let target = |port| Target::new("127.0.0.1", port, accounts::ADMIN, &config.admin_password).without_tls();
        let kept = || PersistentConnection::new(target(config.admin_port).silent());
        let logged_write = Arc::default();
        Ok(Self {
            control: Arc::new(kept()),
            watch: kept(),
            probe: kept(),
            // The few connections of the admin port are kept for failovers.
            lookups: PersistentConnection::new(target(config.port)),
            client: target(config.port),
            logged: target(config.admin_port),
            marker: Mutex::new(None),
            events: events::Events::new(target(config.admin_port), Arc::clone(&logged_write)),
            logged_write,
            held: Mutex::default(),
            heard: StdMutex::default(),
            replayed: AtomicBool::new(false),
            opened: AtomicBool::new(false),
            upgraded: AtomicBool::new(false),
            logs: log_retention::ConfiguredExpiry::default(),
            places: connection_reserve::ConnectionReserve::of(EngineKind::Mariadb),
            brake: commit_throttle::CommitThrottle::of(EngineKind::Mariadb, &config),
            parts: crate::mysql_family::partial_restore::Restorer::new(EngineKind::Mariadb, &config),
            reviewed: StdMutex::default(),
            config,
        })
    }

    async fn control(&self, call: &Call) -> Result<Lease<'_>, EngineError> {
        Ok(self.control.lock(call).await?)
    }
}

impl std::fmt::Debug for Mariadb {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mariadb").field("config", &self.config).finish_non_exhaustive()
    }
}
