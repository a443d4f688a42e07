//! PostgreSQL 15 and newer.
//!
//! ```text
//!             start: standby, no upstream, no clients (settings)
//!                 │                            ┌─ follow ──► streaming (receiver)
//!                 └──► in recovery ◄── freeze ─┘
//!                          │ promote (promotion): synchronous_standby_names, then a new timeline, then clients
//!                          ▼
//!                       primary ──► stop fast ──► stopped_position (directory) ──► start …
//! ```
//!
//! The names in parentheses are submodules. `freeze` stops streaming and reports the position for a failover.
//!
//! Every server starts in recovery, including a former primary. It replays its WAL, and becomes writable only by a promotion to a
//! new timeline.
//!
//! A running primary cannot be made read-only for existing sessions. So [`crate::traits::Replication::demote`] requests a
//! shutdown, and [`crate::traits::Replication::soft_fence`] refuses. A fast or immediate shutdown acknowledges no waiting commit:
//! its backend exits without answering the client.
//!
//! Three persistent connections use superuser-reserved slots: for commands, for status queries, and for commits that wait for
//! replicas. A replica opens them in advance, so a failover needs no new connection.

mod adopt;
mod archiving;
mod as_owner;
mod binaries;
mod cdc;
mod check_account;
mod clients;
mod compare;
mod consistency;
mod copy_slot;
mod copy_watch;
mod counters;
mod dead_clients;
mod declared;
mod diagnosis;
mod directory;
mod drain;
mod examine;
mod external;
mod hba;
mod holders;
mod initdb;
mod log_retention;
mod logical;
mod major_upgrade;
mod managed;
mod member_slots;
mod online_backup;
mod parameters;
pub(crate) mod partial_restore;
mod password_recovery;
mod passwords;
mod profiler;
mod promotion;
mod proxy_lookups;
mod receiver;
mod relations;
mod reload;
mod review;
mod rewind;
mod run_state;
mod server_log;
pub(crate) mod session;
mod settings;
mod stalled_standby;
mod status;
mod subscriber_durability;
mod subscriptions;
mod sync_rule;
mod tablespaces;
mod temporary;
mod tls;
mod user_accounts;
mod user_code;
mod wal;
mod warming;

use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

pub use archiving::ArchiveReport;
use async_trait::async_trait;
pub use cdc::CdcHealth;
pub use clients::ClientRulesStatus;
pub(crate) use examine::run_preflight;
pub use initdb::InitdbArgs;
pub use logical::{CompareProgress, LogicalMigration, Survey};
pub use online_backup::OnlineBackup;
use regent_core::{EngineKind, MemberId, Position};
use regent_supervisor::protocol::{Job, Start, StopMode};
use run_state::RunState;
use session::{Call, PersistentConnection, SessionGuard, Target};
pub(crate) use settings::RESERVED_CONNECTIONS;

pub use crate::compat::names::postgres::*;
use crate::config::{Config, Secret};
use crate::error::{EngineError, Fault};
use crate::examine::SourceProfile;
use crate::host::Host;
use crate::live_config::LiveConfig;
use crate::password_recovery::PasswordReset;
use crate::profiler::Profiler;
use crate::replication_tls::{Certificate, ReplicationTls, ServerChain};
use crate::traits::*;
use crate::types::{Attached, Demoted, Donor, FrozenState, Status, SyncRule, Upstream, Writer};
/// The local PostgreSQL server.
pub struct Postgres {
    pub(crate) config: Config,
    live: LiveConfig,
    /// For commands that change the server's state.
    pub(crate) control: PersistentConnection,
    /// For status queries and probes, so that they never wait for a command.
    status: PersistentConnection,
    /// For marker commits: test transactions that wait for the replicas' acknowledgements.
    marker: PersistentConnection,
    /// For looking up password verifiers on behalf of `regent proxy`.
    lookups: PersistentConnection,
    state: Arc<Mutex<RunState>>,
    /// Locked while client authentication is changed.
    hba: tokio::sync::Mutex<clients::ClientRulesState>,
}

impl Postgres {
    /// For the local server; connects on first use.
    ///
    /// # Errors
    /// [`Fault::Refused`]: `server_settings` names a parameter that Regent manages.
    pub fn new(config: Config) -> Result<Self, EngineError> {
        config.check(EngineKind::Postgres)?;
        let target = Target::new("127.0.0.1", config.port, "regent", &config.admin_password)
            .with_socket(config.run_dir.clone())
            .for_superuser();
        let marker = PersistentConnection::new(
            target.clone().with_setting("synchronous_commit", "on").with_setting("statement_timeout", "0"),
        );
        let lookups = PersistentConnection::new(target.clone().with_setting("statement_timeout", "2000"));
        let (control, status) = (
            PersistentConnection::new(target.clone()),
            PersistentConnection::new(target.with_setting("statement_timeout", "5000")),
        );
        Ok(Self {
            live: LiveConfig::new(&config),
            config,
            control,
            status,
            marker,
            lookups,
            state: Arc::default(),
            hba: tokio::sync::Mutex::default(),
        })
    }

    fn state(&self) -> MutexGuard<'_, RunState> {
        self.state.lock().expect("nothing panics while it holds the memory")
    }

    /// The configuration of a short start during a repair. All its parameters go on the command line, `ALTER SYSTEM` values last.
    fn repair_config(&self) -> Config {
        let mut config = Config::clone(&self.live.desired());
        config.server_settings.extend(self.state().overrides.clone().unwrap_or_default());
        config
    }

    fn major(&self) -> u32 {
        self.state().major
    }

    /// Takes the major version from a session if it is still unknown. The agent normally reads it from the binaries before a
    /// start, which does not happen if it finds the server already running.
    fn detect_major(&self, session: &mut SessionGuard<'_>) {
        let mut state = self.state();
        if state.major == 0 {
            state.major = session.major().unwrap_or(0);
        }
    }
}

impl DatabaseEngine for Postgres {
    fn kind(&self) -> EngineKind {
        EngineKind::Postgres
    }

    fn administration(&self) -> Option<&dyn Administration> {
        Some(self)
    }

    fn declared_objects(&self) -> Option<&dyn crate::traits::DeclaredObjects> {
        Some(self)
    }

    fn wal_recovery(&self) -> Option<&dyn WalRecovery> {
        Some(self)
    }

    fn wal_retention(&self) -> Option<&dyn WalRetention> {
        Some(self)
    }

    fn client_control(&self) -> Option<&dyn ClientControl> {
        Some(self)
    }

    fn binlog_replication(&self) -> Option<&dyn BinlogReplication> {
        None
    }

    fn proxy_protocol(&self) -> Option<&dyn ProxyProtocol> {
        None
    }
}

#[async_trait]
impl Lifecycle for Postgres {
    async fn prepare_start(&self, host: &dyn Host) -> Result<(), EngineError> {
        self.check_version(host, false).await?;
        self.detect_former_primary(host).await;
        Ok(())
    }

    /// No startup option depends on the acknowledgement mode.
    fn set_ack_mode(&self, _acknowledge: regent_core::settings::Acknowledge) {}

    fn start_request(&self) -> Start {
        let mut state = self.state();
        state.reset_sync_rule();
        state.reset_stream();
        state.upstream = None;
        state.archive = archiving::ArchiveState::default();
        state.stall = stalled_standby::StallState::default();
        state.pending_reset = None;
        state.start_count += 1;
        state.cdc.on_start();
        let mut start = settings::standby_start(&self.live.start(), state.major);
        if let Some(overrides) = &state.overrides {
            parameters::make_reloadable(&mut start, overrides);
        }
        settings::apply_minimums(&mut start, &state.min_settings);
        if std::mem::take(&mut state.has_config_error) {
            tracing::error!("the server cannot read its configuration file: starting without it");
            settings::skip_user_config(&mut start);
        }
        drop(state);
        self.add_cdc_args(&mut start);
        start
    }

    /// Ignores the new primary's position: a former primary is rewound later instead.
    async fn start_as_former_primary(&self, host: &dyn Host, start: Start, _successor: &Position) -> Result<(), EngineError> {
        host.call_supervisor(regent_supervisor::protocol::Rpc::Start(start), crate::LOG_SCAN_TIMEOUT).await.map(drop)
    }

    fn stop_mode(&self) -> StopMode {
        StopMode::Fast
    }

    async fn initialise(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        self.initialise_data_dir(host, members).await
    }

    async fn stopped_position(&self, host: &dyn Host) -> Result<Option<Position>, EngineError> {
        self.read_shutdown_position(host).await
    }

    async fn recover(&self, host: &dyn Host, deadline: Duration) -> Result<(), EngineError> {
        self.stop_startup_streaming(host, Call::new("detach", deadline)).await?;
        self.init_client_rules(host).await;
        Ok(())
    }

    /// Nothing to do, because idle connections do not delay a shutdown.
    fn disconnect(&self) {}

    async fn prepare_stop(&self, deadline: Duration) -> Result<(), EngineError> {
        self.run_checkpoint(Call::new("prepare the shutdown", deadline)).await
    }
}

#[async_trait]
impl Health for Postgres {
    async fn status(&self, deadline: Duration) -> Result<Status, EngineError> {
        let call = Call::new("read the server's state", deadline);
        session::retry_on_conflict(|| self.query_status(call)).await
    }

    async fn check_latent_faults(&self, deadline: Duration) -> Result<(), EngineError> {
        self.report_latent_problems(Call::new("inspect the databases", deadline)).await
    }

    async fn schema_hazards(&self, deadline: Duration) -> Result<Vec<String>, EngineError> {
        self.subscription_warning(Call::new("find asynchronous subscriptions", deadline)).await.map(Vec::from_iter)
    }

    async fn probe_connect(&self, deadline: Duration) -> Result<(), EngineError> {
        let target = self.status.target().clone().tcp_only();
        target.connect(Call::new("open a connection", deadline)).await?.run("SELECT 1").await
    }

    /// Skips authentication, because a login hashes the password 4096 times, which would be a quarter of an idle agent's work.
    async fn probe_liveness(&self, deadline: Duration) -> Result<(), EngineError> {
        self.status.target().clone().tcp_only().probe(Call::new("open a connection", deadline)).await
    }

    async fn probe_write(&self, deadline: Duration) -> Result<(), EngineError> {
        self.run_write_probe(Call::new("write a probe", deadline)).await
    }

    async fn server_counters(&self, sizes: bool, deadline: Duration) -> Result<regent_core::counts::ServerCounters, EngineError> {
        self.query_counters(sizes, Call::new("count", deadline)).await
    }

    async fn resource_holders(&self, resource: crate::Resource, deadline: Duration) -> Result<Vec<String>, EngineError> {
        self.query_holders(resource, Call::new("find the holders of a resource", deadline)).await
    }

    fn profiler(&self) -> Box<dyn Profiler> {
        Box::new(profiler::PostgresProfiler::new(self.status.target().clone()))
    }

    fn cache_warmer(&self) -> Option<Box<dyn crate::warming::CacheWarmer>> {
        Some(Box::new(warming::Warmer::new(self.control.target().clone())))
    }

    fn checksum_reader(&self) -> Option<Box<dyn crate::Contents>> {
        Some(Box::new(consistency::Reader::new(self.control.target().clone())))
    }
}

#[async_trait]
impl Replication for Postgres {
    async fn freeze_receiver(
        &self,
        host: &dyn Host,
        wait_for: Option<&Position>,
        deadline: Duration,
    ) -> Result<FrozenState, EngineError> {
        self.stop_streaming_at(host, wait_for, Call::new("freeze", deadline)).await
    }

    async fn prepare_follow(&self, host: &dyn Host) -> Result<(), EngineError> {
        self.store_pass_file(host).await
    }

    async fn follow(&self, upstream: &Upstream, deadline: Duration) -> Result<(), EngineError> {
        self.follow_upstream(upstream, Call::new("follow", deadline)).await
    }

    async fn promote(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError> {
        self.promote_standby(rule, Call::new("promote", deadline)).await
    }

    /// Drains the clients and returns [`Demoted::StopIt`]. The agent must then stop the server, because sessions cannot be made
    /// read-only. Call [`crate::traits::Lifecycle::prepare_stop`] first.
    async fn demote(&self, deadline: Duration) -> Result<Demoted, EngineError> {
        self.disconnect_consumers(deadline).await;
        // Cache the timeline history now: it is needed once the server is stopped, and cannot be read then.
        self.query_status(Call::new("demote", deadline)).await?;
        if let Err(error) = self.drain_clients().await {
            tracing::warn!(%error, "The shutdown terminates the remaining client sessions");
        }
        Ok(Demoted::StopIt)
    }

    /// Always refused, because running or authenticating sessions cannot be made read-only. Use a fast shutdown, then an
    /// immediate one, then a kill. None of these acknowledges a waiting commit.
    async fn soft_fence(&self, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::new(
            "fence",
            Fault::Refused,
            "PostgreSQL cannot be fenced while it runs: use a fast shutdown, then kill it",
        ))
    }

    async fn admit_clients(&self, open: bool, deadline: Duration) -> Result<(), EngineError> {
        self.admit_or_block_clients(open, Call::new("admit clients", deadline)).await
    }

    async fn close_clients(&self, deadline: Duration) -> Result<(), EngineError> {
        self.close_remote_clients(Call::new("close client sessions", deadline)).await
    }

    /// Always empty, because a fast shutdown waits for no statement or lock.
    async fn demotion_blockers(&self, _deadline: Duration) -> Result<Vec<Writer>, EngineError> {
        Ok(Vec::new())
    }

    async fn replay_blockers(&self, deadline: Duration) -> Result<Vec<String>, EngineError> {
        self.query_replay_blockers(Call::new("find what blocks replay", deadline)).await
    }
}

#[async_trait]
impl SyncReplication for Postgres {
    async fn connected_replicas(&self, deadline: Duration) -> Result<Vec<Attached>, EngineError> {
        self.query_connected_replicas(Call::new("read the attached replicas", deadline)).await
    }

    async fn set_sync_rule(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError> {
        self.apply_rule(rule, Call::new("configure synchronous replication", deadline)).await
    }

    async fn confirm_sync_rule(&self, deadline: Duration) -> Result<Position, EngineError> {
        self.confirm_rule_with_test_commit(Call::new("confirm synchronous replication", deadline)).await
    }

    async fn exclude_replica(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError> {
        self.disable_member_login(member, Call::new("exclude a member", deadline)).await
    }

    async fn include_replica(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError> {
        self.enable_member_login(member, Call::new("include a member", deadline)).await
    }
}

#[async_trait]
impl Reclone for Postgres {
    async fn reclone(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        self.reclone_member(host, donor).await
    }

    fn clone_donor_job(&self, _stdout: &Path) -> Option<Job> {
        None
    }

    /// Nothing to do: the server itself streams base backups.
    async fn set_serving_clone(&self, _is_starting: bool, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }
}

#[async_trait]
impl Backup for Postgres {
    fn partial_restore(&self) -> &dyn crate::PartialRestore {
        self
    }

    fn temporary_server_ops(&self) -> Option<&dyn crate::TemporaryOps> {
        Some(self)
    }

    fn major_upgrade(&self) -> Option<&dyn crate::MajorUpgrade> {
        Some(self)
    }

    async fn log_readers(&self, _own: &Position, deadline: Duration) -> Result<Vec<(String, Option<Position>)>, EngineError> {
        self.physical_readers(Call::new("list the readers of the WAL", deadline)).await
    }

    async fn retain_unarchived_log(&self, archived: Option<&crate::ArchivedLog>, deadline: Duration) -> Result<(), EngineError> {
        self.retain_wal(archived, Call::new("retain the WAL for archiving", deadline)).await
    }
}

#[async_trait]
impl Import for Postgres {
    async fn adopt(&self, host: &dyn Host, members: &[MemberId], old: &SourceProfile) -> Result<(), EngineError> {
        self.adopt_data(host, members, old).await
    }

    async fn revert_adoption(&self, host: &dyn Host, old: &SourceProfile) -> Result<(), EngineError> {
        self.undo_adoption(host, old).await
    }

    fn external_server(&self, endpoint: &crate::SourceEndpoint) -> Option<Box<dyn crate::ExternalServer>> {
        Some(Box::new(external::Server::new(&self.config, endpoint)))
    }

    fn logical_migration(&self, endpoint: &crate::SourceEndpoint, cluster_id: &str) -> Option<LogicalMigration> {
        Some(LogicalMigration::new(&self.config, self.control.target(), endpoint, cluster_id))
    }
}

impl Accounts for Postgres {
    fn password_reset_start(&self, generated: &Secret) -> PasswordReset {
        self.with_trust_auth(generated, self.start_request())
    }

    fn password_rotation(&self) -> &dyn crate::Passwords {
        self
    }

    fn user_accounts(&self) -> &dyn crate::UserAccounts {
        self
    }
}

#[async_trait]
impl Tls for Postgres {
    fn replication_tls(&self) -> &ReplicationTls {
        &self.config.wire
    }

    async fn served_certificate_chain(&self, host: &dyn Host, deadline: Duration) -> Result<ServerChain, EngineError> {
        self.offer_tls(host, Call::new("offer TLS", deadline)).await?;
        crate::replication_tls::read_chain(EngineKind::Postgres, self.config.port, deadline).await
    }

    async fn renew_certificate(&self, host: &dyn Host, new: Certificate, deadline: Duration) -> Result<(), EngineError> {
        self.install_certificate(host, new, Call::new("renew the server's certificate", deadline)).await
    }

    /// Nothing to do, because the agent issues the certificate together with its chain.
    async fn replace_chain(&self, _host: &dyn Host, _chain: String, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    async fn set_tls_required(&self, host: &dyn Host, required: bool, deadline: Duration) -> Result<(), EngineError> {
        self.require_tls(host, required, Call::new("change member authentication", deadline)).await
    }
}

#[async_trait]
impl WalRecovery for Postgres {
    fn record_start_failure(&self, log_tail: &str) {
        if settings::is_config_error(log_tail) {
            self.state().has_config_error = true;
        }
        self.state().cdc.on_exit(log_tail);
        for (name, minimum) in settings::parse_required_minimums(log_tail) {
            tracing::warn!(
                name,
                minimum,
                "a standby needs at least its primary's value: `regentctl restart` applies the lower one"
            );
            self.state().min_settings.insert(name, minimum);
        }
    }

    fn reveals_standby_minimum(&self, log_tail: &str) -> bool {
        let known = &self.state().min_settings;
        settings::parse_required_minimums(log_tail).iter().any(|(name, minimum)| known.get(name) < Some(minimum))
    }

    async fn lacks_standby_minimum(&self, host: &dyn Host, deadline: Duration) -> Result<bool, EngineError> {
        self.is_below_primary(host, Call::new("compare the limits with the primary's", deadline)).await
    }

    async fn assist_recovery(&self, host: &dyn Host, source: Option<(&str, u16)>) -> Result<bool, EngineError> {
        self.unblock_standby(host, source).await
    }

    async fn end_recovery(&self, host: &dyn Host) -> Result<(), EngineError> {
        self.finish_crash_recovery(host).await
    }

    async fn rewind(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        self.rewind_to_donor(host, donor).await
    }

    async fn skip_timeline_ids(&self, host: &dyn Host, next: u32, deadline: Duration) -> Result<(), EngineError> {
        self.skip_timelines(host, next, Call::new("choose the next timeline", deadline)).await
    }
}

#[async_trait]
impl WalRetention for Postgres {
    async fn maintain_wal_archive(&self, host: &dyn Host, deadline: Duration) -> Result<ArchiveReport, EngineError> {
        self.maintain_archive(host, Call::new("maintain the WAL archive", deadline)).await
    }

    async fn wal_start(&self, deadline: Duration) -> Result<Option<regent_core::position::Lsn>, EngineError> {
        wal::oldest_segment_start(&mut self.status.lock(Call::new("find the start of the WAL", deadline)).await?).await
    }

    async fn checkpoint_beyond(&self, wal_bytes: u64, deadline: Duration) -> Result<(), EngineError> {
        self.release_wal(wal_bytes, Call::new("write a checkpoint to free WAL", deadline)).await
    }

    fn set_cdc_enabled(&self, enabled: bool) {
        self.state().cdc.set_enabled(enabled);
    }

    async fn check_cdc_consumers(&self, deadline: Duration) -> Result<Option<CdcHealth>, EngineError> {
        self.check_cdc(Call::new("check the CDC consumers", deadline)).await.map(Some)
    }

    fn set_free_space(&self, free_bytes: u64) {
        self.state().free_space = Some(free_bytes);
    }

    fn set_replica_free_space(&self, free_bytes: Option<u64>) {
        self.state().cdc.set_replica_free_bytes(free_bytes);
    }
}

#[async_trait]
impl ClientControl for Postgres {
    async fn apply_client_rules(&self, host: &dyn Host, deadline: Duration) -> Result<ClientRulesStatus, EngineError> {
        self.sync_client_rules(host, Call::new("load the client rules", deadline)).await
    }

    async fn end_dead_clients(&self, deadline: Duration) -> Result<(), EngineError> {
        self.terminate_dead_clients(Call::new("end the sessions of dead clients", deadline)).await
    }
}
