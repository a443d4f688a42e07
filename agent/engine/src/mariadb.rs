//! MariaDB 10.11 and newer.
//!
//! The agent connects to `extra_port`, so exhausted client connections never lock it out. Its sessions write no binlog, except
//! for the marker write that proves semi-sync is in force ([`crate::traits::SyncReplication::confirm_sync_rule`]).
//!
//! There is no `offline_mode`: clients are kept out by `init_connect` ([`launch`]), which every server starts with.

pub(crate) mod accounts;
mod adopt;
mod copy;
mod ddl_log;
mod declared;
mod dump;
mod engine;
mod errant;
mod external;
mod former_primary;
pub(crate) mod launch;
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
mod role;
mod stale_connection;
mod state;
mod stuck_commits;
mod sync;
mod table_checks;
mod temporary;
mod temporary_space;
mod upgrade;
mod user_accounts;
mod write;
mod write_lock;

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
use crate::live_config::LiveConfig;
use crate::mysql_family::other_engines::OtherEngines;
use crate::mysql_family::parameters::Administrator;
use crate::mysql_family::session::{Call, PersistentConnection, Session, SessionGuard, SqlError, Target};
use crate::mysql_family::{commit_throttle, connection_reserve, events, external_files, log_retention};

/// The local MariaDB server.
pub struct Mariadb {
    pub(crate) config: Config,
    admin: Administrator,
    /// For commands, one at a time.
    control: Arc<PersistentConnection>,
    /// For status queries, so that a blocked command does not delay them.
    monitor: PersistentConnection,
    /// For the write probe, so that a stalled disk does not delay status queries either.
    probe: PersistentConnection,
    /// For the lookups of `regent proxy`, such as password verifiers and stored programs.
    lookups: PersistentConnection,
    /// Connects to the client port.
    client_target: Target,
    /// Connects to the admin port, with binary logging enabled.
    binlog_target: Target,
    /// A semi-sync marker write that missed its deadline. It cannot be cancelled, and keeps waiting for a replica. At most one.
    pending_marker: Mutex<Option<JoinHandle<Result<(), SqlError>>>>,
    /// Serializes the agent's binlogged writes with a demotion. The agent bypasses `read_only`, so such a write after a demotion
    /// would make this server diverge from the next primary.
    binlog_write_mutex: Arc<Mutex<()>>,
    /// Blocks the writes that bypass `read_only`, from a demotion until the server replicates or is promoted.
    write_lock: Mutex<Option<Session>>,
    receiver_activity: StdMutex<ReceiverActivity>,
    /// Whether the relay logs left from before the server's start have been applied. Replication positions cannot tell, so a
    /// restarted agent assumes that they have not.
    relay_logs_replayed: AtomicBool,
    /// Whether the agent has opened the MEMORY tables since the server's start. The first access logs a table's truncation, so on
    /// a replica the agent opens them first, without binlog ([`memory_tables`]).
    memory_tables_open: AtomicBool,
    /// Whether the system tables were checked since the server's start.
    upgrade_checked: AtomicBool,
    log_expiry: log_retention::ConfiguredExpiry,
    connection_reserve: connection_reserve::ConnectionReserve,
    throttle: commit_throttle::CommitThrottle,
    events: events::Events,
    restorer: crate::mysql_family::partial_restore::Restorer,
    table_check_state: StdMutex<table_checks::TableCheckState>,
    other_engines: OtherEngines,
}

impl Mariadb {
    /// Validates `config`. Does not contact the server.
    ///
    /// # Errors
    /// [`Fault::Refused`]: the user has set a parameter that Regent manages, or a name is reserved.
    pub fn new(config: Config) -> Result<Self, EngineError> {
        config.check(EngineKind::Mariadb)?;
        external_files::check_layout(&config)?;
        if config.application.as_ref().is_some_and(|application| application.user.starts_with(accounts::ADMIN)) {
            let detail = "the application's account must not begin with 'regent'";
            return Err(EngineError::new("read the configuration", Fault::Refused, detail));
        }
        let target = |port| Target::new("127.0.0.1", port, accounts::ADMIN, &config.admin_password).without_tls();
        let persistent = || PersistentConnection::new(target(config.admin_port).unlogged());
        let binlog_write_mutex = Arc::default();
        Ok(Self {
            admin: Administrator {
                kind: EngineKind::Mariadb,
                live: LiveConfig::new(&config),
                target: target(config.admin_port).unlogged(),
                arguments: |config| launch::start(config).args,
            },
            control: Arc::new(persistent()),
            monitor: persistent(),
            probe: persistent(),
            // Use the client port, because the few connections of the admin port are kept for failovers.
            lookups: PersistentConnection::new(target(config.port)),
            client_target: target(config.port),
            binlog_target: target(config.admin_port),
            pending_marker: Mutex::new(None),
            events: events::Events::new(target(config.admin_port), Arc::clone(&binlog_write_mutex)),
            binlog_write_mutex,
            write_lock: Mutex::default(),
            receiver_activity: StdMutex::default(),
            relay_logs_replayed: AtomicBool::new(false),
            memory_tables_open: AtomicBool::new(false),
            upgrade_checked: AtomicBool::new(false),
            log_expiry: log_retention::ConfiguredExpiry::default(),
            connection_reserve: connection_reserve::ConnectionReserve::new(EngineKind::Mariadb),
            throttle: commit_throttle::CommitThrottle::new(EngineKind::Mariadb, &config),
            restorer: crate::mysql_family::partial_restore::Restorer::new(EngineKind::Mariadb, &config),
            table_check_state: StdMutex::default(),
            other_engines: OtherEngines::default(),
            config,
        })
    }

    async fn control(&self, call: &Call) -> Result<SessionGuard<'_>, EngineError> {
        Ok(self.control.lock(call).await?)
    }
}

impl std::fmt::Debug for Mariadb {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Mariadb").field("config", &self.config).finish_non_exhaustive()
    }
}
