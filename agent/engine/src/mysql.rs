//! MySQL 8.4 and newer: semi-synchronous replication with GTIDs.
//!
//! The agent's persistent connections use TLS to the admin port on 127.0.0.1, which is exempt from `max_connections` and offline
//! mode. Only a new connection to the client port shows whether clients can connect, so `probe_connect` opens one there.
//!
//! * `control`: commands.
//! * `status`: status queries.
//! * `unlogged`: account changes, with `sql_log_bin=0`.
//! * `probe`: the write probe, also with `sql_log_bin=0`.
//! * `marker`: binlogged writes. They wait for a replica's acknowledgement, so they have a connection of their own.
//! * `lookups`: queries for `regent proxy`.
//!
//! SIGTERM or switching semi-sync off would release commits that no replica has acknowledged. This module releases them only on
//! an explicit request to wait for no replicas.

pub(crate) mod accounts;
mod adopt;
mod agent_exit;
mod auth_cache;
mod binlog_position;
mod by_position;
mod certificate;
mod commit_lock;
mod copy_watch;
mod declared;
mod donor_relay;
mod dump;
mod dump_job;
mod errant;
mod external;
mod hash;
mod init_connect;
mod passwords;
mod primary;
mod proxy_lookups;
mod read_only_bypass;
mod reclone;
mod replica;
pub(crate) mod settings;
mod snapshot_barrier;
mod state;
mod stuck_clone;
mod stuck_commits;
mod sync_set;
mod temporary;
mod user_accounts;
mod xa;

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

pub(crate) use accounts::check_account_sql;
use async_trait::async_trait;
use regent_core::settings::Acknowledge;
use regent_core::{EngineKind, MemberId, Position, server_settings};
use regent_supervisor::protocol::{Job, Rpc, Start, StopMode};

use crate::config::{Config, Secret, other_engine_files};
use crate::error::{EngineError, Fault};
use crate::examine::SourceProfile;
use crate::failed_transaction::FailedTransaction;
use crate::host::Host;
use crate::live_config::LiveConfig;
use crate::mysql_family::follow_lock;
use crate::mysql_family::other_engines::OtherEngines;
use crate::mysql_family::parameters::Administrator;
use crate::mysql_family::plugins;
use crate::mysql_family::profiler::MysqlProfiler;
use crate::mysql_family::session::{Call, PersistentConnection, SessionGuard, Target};
use crate::mysql_family::{
    blockers, clients, commit_throttle, connection_reserve, events, external_files, lock_diagnosis, log_retention, tls,
};
use crate::password_recovery::PasswordReset;
use crate::profiler::Profiler;
use crate::replication_tls::{ReplicationTls, ServerChain};
use crate::traits::*;
use crate::types::{Attached, Demoted, Donor, FrozenState, Status, SyncRule, Upstream, Writer};
use crate::{LOG_SCAN_TIMEOUT, password_recovery, types};

/// For starting the applier after a restart.
const RECOVER_TIMEOUT: Duration = Duration::from_secs(10);
const COMPONENTS_TIMEOUT: Duration = Duration::from_secs(10);

/// The agent's account.
const AGENT: &str = "regent";

/// The local MySQL server.
pub struct Mysql {
    pub(crate) config: Config,
    admin: Administrator,
    control: PersistentConnection,
    status: PersistentConnection,
    unlogged: PersistentConnection,
    /// The write probe has its own connection, because an account change on `unlogged` may wait for a backup's lock.
    probe: PersistentConnection,
    /// For the binlogged marker write, whose acknowledgement proves that semi-sync is in force.
    marker: PersistentConnection,
    /// For `regent proxy`.
    lookups: PersistentConnection,
    client_port: Target,
    /// Set once the client port has refused a login without TLS.
    needs_tls: AtomicBool,
    admin_port: Target,
    auth_cache: auth_cache::AuthCache,
    other_engines: OtherEngines,
    /// When to remove the replication channel that a promotion has left. It takes nine flushes, which must not delay the first
    /// commits.
    stale_channel: Mutex<Option<tokio::time::Instant>>,
    /// This agent or its predecessor may have left a writable server rejecting logins: see [`Mysql::abandon_commits`].
    may_reject_clients: AtomicBool,
    /// All members, as listed in the last `follow` call. Their accounts must exist once this server is the primary.
    members: Mutex<BTreeSet<MemberId>>,
    /// Whether replicas acknowledge from disk or from memory. It affects the server's options at the next start.
    acknowledge: Mutex<Acknowledge>,
    log_expiry: log_retention::ConfiguredExpiry,
    connection_reserve: connection_reserve::ConnectionReserve,
    throttle: commit_throttle::CommitThrottle,
    events: events::Events,
    restorer: crate::mysql_family::partial_restore::Restorer,
}

impl Mysql {
    /// Validates `config`. Does not contact the server.
    ///
    /// # Errors
    /// [`crate::Fault::Refused`]: the user has set a parameter that Regent manages, or an ID or port is missing.
    pub fn new(config: Config) -> Result<Self, EngineError> {
        config.check(EngineKind::Mysql)?;
        external_files::check_layout(&config)?;
        let admin_port = Target::new("127.0.0.1", config.admin_port, AGENT, &config.admin_password);
        let unlogged = admin_port.clone().unlogged();
        Ok(Self {
            admin: Administrator {
                kind: EngineKind::Mysql,
                live: LiveConfig::new(&config),
                target: unlogged.clone(),
                arguments: |config| settings::arguments(config, Acknowledge::Disk),
            },
            control: PersistentConnection::new(admin_port.clone()),
            status: PersistentConnection::new(admin_port.clone()),
            unlogged: PersistentConnection::new(unlogged.clone()),
            probe: PersistentConnection::new(unlogged),
            marker: PersistentConnection::new(admin_port.clone()),
            lookups: PersistentConnection::new(admin_port.clone().with_setup("SET SESSION max_execution_time = 2000")),
            needs_tls: false.into(),
            client_port: Target::new("127.0.0.1", config.port, AGENT, &config.admin_password),
            // `Events` gets a mutex that demotions do not take: `super_read_only` applies to the agent too, so the agent cannot
            // write to a demoted server.
            events: events::Events::new(admin_port.clone(), Arc::default()),
            admin_port,
            auth_cache: auth_cache::AuthCache::new(&config),
            other_engines: OtherEngines::default(),
            stale_channel: Mutex::default(),
            may_reject_clients: AtomicBool::new(true),
            members: Mutex::default(),
            acknowledge: Mutex::default(),
            log_expiry: log_retention::ConfiguredExpiry::default(),
            connection_reserve: connection_reserve::ConnectionReserve::new(EngineKind::Mysql),
            throttle: commit_throttle::CommitThrottle::new(EngineKind::Mysql, &config),
            restorer: crate::mysql_family::partial_restore::Restorer::new(EngineKind::Mysql, &config),
            config,
        })
    }

    async fn install_components(&self) -> Result<(), EngineError> {
        let (config, call) = (self.admin.live.started(), Call::new("install the components", COMPONENTS_TIMEOUT));
        let Some(list) = settings::user_value(&config, plugins::COMPONENTS) else { return Ok(()) };
        // A promotion needs this connection too, so the server cannot become writable meanwhile.
        Ok(plugins::install_components(&mut *self.control(&call).await?, &call, list).await?)
    }

    async fn control(&self, call: &Call) -> Result<SessionGuard<'_>, EngineError> {
        Ok(self.control.lock(call).await?)
    }

    /// The path of a file in the run directory, as the server sees it.
    fn run_file(&self, name: &str) -> std::path::PathBuf {
        self.config.run_dir.join(name)
    }

    /// Files that a killed server leaves and that keep the next one from starting.
    fn stale_files(&self) -> Vec<std::path::PathBuf> {
        ["mysql.sock", "mysql.sock.lock", "mysqld.pid"].map(|name| self.run_file(name)).to_vec()
    }
}

impl DatabaseEngine for Mysql {
    fn kind(&self) -> EngineKind {
        EngineKind::Mysql
    }

    fn administration(&self) -> Option<&dyn Administration> {
        Some(&self.admin)
    }

    fn declared_objects(&self) -> Option<&dyn crate::traits::DeclaredObjects> {
        Some(self)
    }

    fn wal_recovery(&self) -> Option<&dyn WalRecovery> {
        None
    }

    fn wal_retention(&self) -> Option<&dyn WalRetention> {
        None
    }

    fn client_control(&self) -> Option<&dyn ClientControl> {
        None
    }

    fn binlog_replication(&self) -> Option<&dyn BinlogReplication> {
        Some(self)
    }

    fn proxy_protocol(&self) -> Option<&dyn ProxyProtocol> {
        None
    }
}

#[async_trait]
impl Lifecycle for Mysql {
    /// Nothing to prepare: the startup options do not depend on the server version.
    async fn prepare_start(&self, _host: &dyn Host) -> Result<(), EngineError> {
        Ok(())
    }

    fn set_ack_mode(&self, acknowledge: Acknowledge) {
        *self.acknowledge.lock().unwrap_or_else(PoisonError::into_inner) = acknowledge;
    }

    fn start_request(&self) -> Start {
        let config = self.admin.live.start();
        let mut args = settings::arguments(&config, *self.acknowledge.lock().unwrap_or_else(PoisonError::into_inner));
        args.extend(certificate::arguments(&config));
        let env = vec![("MALLOC_ARENA_MAX".into(), "4".into())];
        let foreign = other_engine_files(EngineKind::Mysql);
        let mut remove = self.stale_files();
        remove.push(password_recovery::INIT_FILE.into());
        let owned = server_settings::managed_mysql_family(EngineKind::Mysql);
        let files = self.config.wire.start_files(EngineKind::Mysql);
        let start = Start { args, env, files, remove, foreign, owned, cut_relay_log: true, ..Start::default() };
        crate::mysql_family::secret_options::move_to_file(start, &config.data_dir)
    }

    async fn start_as_former_primary(&self, host: &dyn Host, start: Start, successor: &Position) -> Result<(), EngineError> {
        host.call_supervisor(Rpc::Start(Start { successor: Some(successor.to_string()), ..start }), LOG_SCAN_TIMEOUT)
            .await
            .map(drop)
    }

    fn stop_mode(&self) -> StopMode {
        StopMode::Term
    }

    async fn initialise(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        self.initialise_data(host, members).await
    }

    async fn stopped_position(&self, _host: &dyn Host) -> Result<Option<Position>, EngineError> {
        Ok(None)
    }

    async fn recover(&self, _host: &dyn Host, deadline: Duration) -> Result<(), EngineError> {
        // A missing component must not keep the server down. It shows as drift.
        if let Err(error) = self.install_components().await {
            tracing::warn!(%error, "The server lacks a component");
        }
        self.apply_received(&Call::new("apply the relay log", deadline.min(RECOVER_TIMEOUT))).await
    }

    fn disconnect(&self) {
        for connection in [&self.control, &self.status, &self.unlogged, &self.probe, &self.marker, &self.lookups] {
            connection.disconnect();
        }
    }

    async fn prepare_stop(&self, deadline: Duration) -> Result<(), EngineError> {
        // A MySQL demotion does not stop the server, so there is little to prepare. The flush only keeps the redo log short, in
        // case the server is killed.
        let call = Call::new("flush the logs", deadline);
        Ok(self.control(&call).await?.run(&call, "FLUSH NO_WRITE_TO_BINLOG ENGINE LOGS").await?)
    }
}

#[async_trait]
impl Health for Mysql {
    async fn status(&self, deadline: Duration) -> Result<Status, EngineError> {
        let call = Call::new("read the status", deadline);
        let mut session = self.status.lock(&call).await?;
        let mut status = state::State::read(&mut session, &call).await?.status();
        // The performance schema lacks the backlog's size in bytes, so query it separately, but only if there is a backlog.
        if let Some(receiver) = status.receiver.as_mut().filter(|receiver| receiver.unapplied > Some(0)) {
            let row = session.row(&call, "SHOW REPLICA STATUS").await?;
            receiver.unapplied_bytes = row.and_then(|row| crate::mysql_family::relay_log::unapplied_bytes(&row, "Source"));
        }
        Ok(status)
    }

    async fn check_latent_faults(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("check the tables", deadline);
        self.other_engines.check(EngineKind::Mysql, &mut self.admin_port.connect(&call).await?, &call).await
    }

    async fn schema_hazards(&self, deadline: Duration) -> Result<Vec<String>, EngineError> {
        let call = Call::new("find tables without a key", deadline);
        crate::mysql_family::keyless_tables::warning(&mut self.admin_port.connect(&call).await?, &call).await.map(Vec::from_iter)
    }

    async fn probe_connect(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("open a connection", deadline);
        let mut session = self.client_port.connect(&call).await?;
        Ok(session.run(&call, "SELECT 1").await?)
    }

    /// Skips TLS on this loopback connection, because an idle agent would pay for a handshake every second.
    async fn probe_liveness(&self, deadline: Duration) -> Result<(), EngineError> {
        if !self.needs_tls.load(Ordering::Relaxed) {
            let call = Call::new("open a connection", deadline);
            match self.client_port.clone().without_tls().without_setup().connect(&call).await.map_err(EngineError::from) {
                Err(error) if !matches!(error.fault, Fault::Timeout | Fault::Unreachable | Fault::TooManyConnections) => {
                    self.needs_tls.store(true, Ordering::Relaxed);
                }
                result => return result.map(drop),
            }
        }
        self.probe_connect(deadline).await
    }

    async fn probe_write(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("write a probe", deadline);
        let result = match self.probe.lock(&call).await {
            Ok(mut session) => session.run(&call, accounts::PROBE).await,
            Err(failed) => Err(failed),
        };
        let Err(failed) = result else { return Ok(()) };
        Err(lock_diagnosis::explain_slow_probe(failed.into(), accounts::PROBE, &self.status, "performance_schema.processlist")
            .await)
    }

    async fn server_counters(&self, sizes: bool, deadline: Duration) -> Result<regent_core::counts::ServerCounters, EngineError> {
        let call = Call::new("count", deadline);
        crate::mysql_family::counters::read_counters(&self.admin_port, "performance_schema.processlist", sizes, &call).await
    }

    async fn exhausted_resource(&self, deadline: Duration) -> Result<Option<crate::Resource>, EngineError> {
        crate::mysql_family::holders::exhausted_resource(&self.status, deadline).await
    }

    async fn resource_holders(&self, resource: crate::Resource, deadline: Duration) -> Result<Vec<String>, EngineError> {
        crate::mysql_family::holders::query(EngineKind::Mysql, &self.status, resource, deadline).await
    }

    fn profiler(&self) -> Box<dyn Profiler> {
        Box::new(MysqlProfiler::new(EngineKind::Mysql, self.admin_port.clone()))
    }

    fn cache_warmer(&self) -> Option<Box<dyn crate::warming::CacheWarmer>> {
        Some(Box::new(crate::mysql_family::warming::Warmer::new(EngineKind::Mysql, self.admin_port.clone())))
    }

    fn checksum_reader(&self) -> Option<Box<dyn crate::Contents>> {
        Some(Box::new(crate::verify::Mysql::new(self.admin_port.clone())))
    }
}

#[async_trait]
impl Replication for Mysql {
    async fn freeze_receiver(
        &self,
        _host: &dyn Host,
        catch_up_to: Option<&Position>,
        deadline: Duration,
    ) -> Result<FrozenState, EngineError> {
        self.stop_receiving(catch_up_to, &Call::new("freeze", deadline)).await
    }

    async fn follow(&self, upstream: &Upstream, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("follow", deadline);
        let follow = Box::pin(self.receive_from(upstream, &call));
        follow_lock::holding((EngineKind::Mysql, &self.config), &self.control, &call, follow).await
    }

    async fn pause_receiver(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("pause the receiver", deadline);
        Ok(self.control(&call).await?.run(&call, "STOP REPLICA IO_THREAD").await?)
    }

    async fn promote(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError> {
        self.become_writable(rule, &Call::new("promote", deadline)).await?;
        self.events.spawn_restore_statuses();
        self.auth_cache.warm();
        Ok(())
    }

    async fn demote(&self, deadline: Duration) -> Result<Demoted, EngineError> {
        self.stop_writes(&Call::new("demote", deadline)).await
    }

    async fn soft_fence(&self, deadline: Duration) -> Result<(), EngineError> {
        self.fence(&Call::new("fence", deadline)).await
    }

    async fn admit_clients(&self, open: bool, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("admit clients", deadline);
        let sql = match open {
            true => format!("SET GLOBAL offline_mode = OFF; {}", xa::admit_clients_sql(&self.admin.live.started())),
            false => "SET GLOBAL offline_mode = ON".to_owned(),
        };
        self.control(&call).await?.run(&call, &sql).await?;
        if open {
            self.repair_init_connect(&call).await?;
            self.auth_cache.warm();
        }
        Ok(())
    }

    async fn close_clients(&self, deadline: Duration) -> Result<(), EngineError> {
        clients::close_tcp_clients(EngineKind::Mysql, &self.control, deadline).await
    }

    async fn close_blockers(&self, deadline: Duration) -> Result<(), EngineError> {
        clients::close_blockers(EngineKind::Mysql, &self.control, deadline).await
    }

    async fn demotion_blockers(&self, deadline: Duration) -> Result<Vec<Writer>, EngineError> {
        blockers::list_writers(EngineKind::Mysql, &self.status, deadline).await
    }

    async fn replay_blockers(&self, deadline: Duration) -> Result<Vec<String>, EngineError> {
        blockers::replay_blockers(EngineKind::Mysql, &self.status, deadline).await
    }
}

#[async_trait]
impl SyncReplication for Mysql {
    async fn connected_replicas(&self, deadline: Duration) -> Result<Vec<Attached>, EngineError> {
        self.list_replicas(&Call::new("list the replicas", deadline)).await
    }

    async fn set_sync_rule(&self, rule: &types::SyncRule, deadline: Duration) -> Result<(), EngineError> {
        self.apply_sync_rule(rule, &Call::new("configure synchronous replication", deadline)).await
    }

    async fn confirm_sync_rule(&self, deadline: Duration) -> Result<Position, EngineError> {
        self.commit_marker(&Call::new("confirm synchronous replication", deadline)).await
    }

    async fn exclude_replica(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError> {
        self.lock_member_account(member, &Call::new("exclude a member", deadline)).await
    }

    async fn include_replica(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError> {
        self.unlock_member_account(member, &Call::new("include a member", deadline)).await
    }
}

#[async_trait]
impl Reclone for Mysql {
    async fn reclone(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        self.clone_donor(host, donor).await
    }

    fn clone_donor_job(&self, _stdout: &Path) -> Option<Job> {
        // The donor's server serves clones itself (`CLONE INSTANCE FROM`).
        None
    }

    /// A MySQL donor needs no preparation.
    async fn set_serving_clone(&self, _is_starting: bool, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }
}

#[async_trait]
impl Backup for Mysql {
    fn partial_restore(&self) -> &dyn crate::PartialRestore {
        &self.restorer
    }

    fn temporary_server_ops(&self) -> Option<&dyn crate::TemporaryOps> {
        Some(self)
    }

    /// No upgrade step is needed: a newer server opens the data as they are.
    fn major_upgrade(&self) -> Option<&dyn crate::MajorUpgrade> {
        None
    }

    async fn log_readers(&self, own: &Position, deadline: Duration) -> Result<Vec<(String, Option<Position>)>, EngineError> {
        let call = Call::new("list the readers of the binlog", deadline);
        crate::mysql_family::binlog_purge::readers(&mut self.admin_port.connect(&call).await?, &call, self.kind(), own).await
    }

    async fn retain_unarchived_log(&self, archived: Option<&crate::ArchivedLog>, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("retain the binary logs for archiving", deadline);
        // Use a separate connection, so that health probes never wait for binlog retention.
        log_retention::retain(
            &mut self.admin_port.connect(&call).await?,
            &call,
            &self.admin.live.desired(),
            &self.log_expiry,
            archived,
        )
        .await
    }
}

#[async_trait]
impl Import for Mysql {
    async fn adopt(&self, host: &dyn Host, members: &[MemberId], _old: &SourceProfile) -> Result<(), EngineError> {
        self.adopt_data(host, members).await
    }

    async fn revert_adoption(&self, host: &dyn Host, _old: &SourceProfile) -> Result<(), EngineError> {
        self.undo_adoption(host).await
    }

    fn external_server(&self, source: &crate::SourceEndpoint) -> Option<Box<dyn crate::ExternalServer>> {
        Some(Box::new(external::SourceServer::new(&self.config, source)))
    }

    /// Not needed: migration uses binlog replication.
    fn logical_migration(&self, _source: &crate::SourceEndpoint, _cluster_id: &str) -> Option<crate::postgres::LogicalMigration> {
        None
    }
}

impl Accounts for Mysql {
    fn restored_data_start(&self, generated: &Secret) -> PasswordReset {
        accounts::RESTORE_DIALECT.password_reset(&self.config, generated, self.start_request())
    }

    fn password_reset_start(&self, generated: &Secret) -> PasswordReset {
        accounts::PASSWORD_RESET_DIALECT.password_reset(&self.config, generated, self.start_request())
    }

    fn password_rotation(&self) -> &dyn crate::Passwords {
        self
    }

    fn user_accounts(&self) -> &dyn crate::UserAccounts {
        self
    }
}

#[async_trait]
impl Tls for Mysql {
    fn replication_tls(&self) -> &ReplicationTls {
        &self.config.wire
    }

    async fn served_certificate_chain(&self, _host: &dyn Host, deadline: Duration) -> Result<ServerChain, EngineError> {
        crate::replication_tls::read_chain(EngineKind::Mysql, self.config.port, deadline).await
    }

    async fn renew_certificate(&self, host: &dyn Host, new: crate::Certificate, deadline: Duration) -> Result<(), EngineError> {
        self.install_certificate(host, new, &Call::new("renew the server's certificate", deadline)).await
    }

    async fn replace_chain(&self, host: &dyn Host, chain: String, deadline: Duration) -> Result<(), EngineError> {
        self.install_chain(host, chain, &Call::new("replace the server's certificate chain", deadline)).await
    }

    async fn set_tls_required(&self, _host: &dyn Host, required: bool, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("change member authentication", deadline);
        Ok(tls::set_required(&mut *self.unlogged.lock(&call).await?, &call, required).await?)
    }
}

#[async_trait]
impl BinlogReplication for Mysql {
    fn errant_transactions(&self) -> Option<&dyn ErrantTransactions> {
        Some(self)
    }

    async fn repeat_acknowledgement(&self, _received: &Position, deadline: Duration) -> Result<(), EngineError> {
        self.write_second_marker(&Call::new("ask for an acknowledgement", deadline)).await
    }

    async fn abandon_commits_that_block_clone(&self, deadline: Duration) -> Result<usize, EngineError> {
        self.abandon_commits(&Call::new("end the commits that block a clone", deadline)).await
    }

    async fn abort_clone_that_blocks_applier(&self, deadline: Duration) -> Result<bool, EngineError> {
        let call = Call::new("find a clone that blocks the applier", deadline);
        stuck_clone::abort(&mut *self.status.lock(&call).await?, &call).await
    }

    async fn failed_transaction(&self, deadline: Duration) -> Result<Option<FailedTransaction>, EngineError> {
        let call = Call::new("find the failed transaction", deadline);
        state::failed_transaction(&mut *self.status.lock(&call).await?, &call).await
    }

    async fn failed_applier(&self, deadline: Duration) -> Result<Option<FrozenState>, EngineError> {
        let call = Call::new("read the applied position", deadline);
        Ok(state::State::read(&mut *self.control(&call).await?, &call).await?.failed_applier())
    }

    async fn skip_failed_transaction(&self, gtid: &str, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("skip a transaction", deadline);
        FailedTransaction::require(self.failed_transaction(deadline).await?, gtid)?;
        self.commit_empty_and_resume(gtid, &call).await
    }

    async fn discard_relay_logs(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("discard the relay logs", deadline);
        Ok(self.control(&call).await?.run(&call, "STOP REPLICA; RESET REPLICA ALL").await?)
    }

    async fn purge_binlogs(
        &self,
        bytes: u64,
        is_spare: &(dyn for<'p> Fn(&'p Position) -> bool + Sync),
        deadline: Duration,
    ) -> Result<u64, EngineError> {
        let call = Call::new("purge binlogs", deadline);
        crate::mysql_family::binlog_purge::purge(&mut self.admin_port.connect(&call).await?, &call, bytes, is_spare).await
    }

    async fn binlog_start(&self, deadline: Duration) -> Result<Option<Position>, EngineError> {
        let call = Call::new("find the start of the binlog", deadline);
        let row = self.status.lock(&call).await?.row(&call, "SELECT @@GLOBAL.gtid_purged AS purged").await?;
        row.map(|row| state::parse_gtids(row.text("purged"), &call).map(Position::Mysql)).transpose()
    }

    async fn reserve_replica_connections(&self, disconnected: usize, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("reserve connection slots for replicas", deadline);
        if disconnected > 0 {
            self.repair_init_connect(&call).await?;
        }
        self.connection_reserve.adjust(&self.control, disconnected, &call).await
    }

    async fn delay_commits(&self, delay: Duration, deadline: Duration) -> Result<(), EngineError> {
        self.throttle.set(&self.control, delay, &Call::new("delay commits", deadline)).await
    }

    async fn record_disabled_events(&self, deadline: Duration) -> Result<(), EngineError> {
        self.events.record_disabled(&self.status, deadline).await
    }

    async fn prepare_agent_handover(&self, keeps_running: bool, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("hand the server over to another agent", deadline);
        let clear = Box::pin(self.clear_source_ca(keeps_running, &call));
        follow_lock::holding((EngineKind::Mysql, &self.config), &self.control, &call, clear).await?;
        if !keeps_running {
            return Ok(());
        }
        self.throttle.set(&self.control, Duration::ZERO, &call).await?;
        self.connection_reserve.adjust(&self.control, 0, &call).await
    }
}
