//! MariaDB's implementation of the engine traits.

use std::path::Path;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use regent_core::message::Ineligible;
use regent_core::{EngineKind, MemberId, Position};
use regent_supervisor::protocol::{Job, Start, StopMode};

use super::state::ServerState;
use super::{Mariadb, accounts, copy, external, former_primary, launch, memory_tables, receive, sync, upgrade, write};
use crate::config::Secret;
use crate::error::{EngineError, Fault};
use crate::examine::SourceProfile;
use crate::failed_transaction::FailedTransaction;
use crate::host::Host;
use crate::mysql_family::follow_lock;
use crate::mysql_family::profiler::MysqlProfiler;
use crate::mysql_family::session::{APPLY_TIMEOUT, Call};
use crate::mysql_family::{blockers, clients, lock_diagnosis, log_retention, tls};
use crate::password_recovery::PasswordReset;
use crate::profiler::Profiler;
use crate::replication_tls::{Certificate, ReplicationTls, ServerChain};
use crate::traits::*;
use crate::types::{Attached, Demoted, Donor, FrozenState, Status, SyncRule, Upstream, Writer};

impl DatabaseEngine for Mariadb {
    fn kind(&self) -> EngineKind {
        EngineKind::Mariadb
    }

    fn administration(&self) -> Option<&dyn crate::traits::Administration> {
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
        Some(self)
    }
}

#[async_trait]
impl Lifecycle for Mariadb {
    /// Nothing to prepare: the startup options do not depend on the server version.
    async fn prepare_start(&self, _host: &dyn Host) -> Result<(), EngineError> {
        Ok(())
    }

    /// No startup option depends on the acknowledgement mode.
    fn set_ack_mode(&self, _acknowledge: regent_core::settings::Acknowledge) {}

    fn start_request(&self) -> Start {
        self.relay_logs_replayed.store(false, Ordering::Relaxed);
        self.memory_tables_open.store(false, Ordering::Relaxed);
        if let Ok(mut lock) = self.write_lock.try_lock() {
            *lock = None;
        }
        self.upgrade_checked.store(false, Ordering::Relaxed);
        crate::mysql_family::secret_options::move_to_file(launch::start(&self.admin.live.start()), &self.config.data_dir)
    }

    async fn start_as_former_primary(&self, host: &dyn Host, start: Start, successor: &Position) -> Result<(), EngineError> {
        former_primary::start(host, &self.admin.live.started(), start, successor).await
    }

    fn stop_mode(&self) -> StopMode {
        StopMode::Term
    }

    async fn initialise(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        copy::initialise(host, &self.config, members).await
    }

    async fn stopped_position(&self, _host: &dyn Host) -> Result<Option<Position>, EngineError> {
        Ok(None)
    }

    async fn recover(&self, host: &dyn Host, deadline: Duration) -> Result<(), EngineError> {
        self.apply_received(host, deadline).await
    }

    /// Nothing to do: idle connections do not delay a shutdown.
    fn disconnect(&self) {}

    async fn prepare_stop(&self, _deadline: Duration) -> Result<(), EngineError> {
        // Nothing to prepare: a demotion sets `read_only` without a shutdown, and crash recovery has little to read.
        Ok(())
    }
}

#[async_trait]
impl Health for Mariadb {
    async fn status(&self, deadline: Duration) -> Result<Status, EngineError> {
        let call = Call::new("read the status", deadline);
        let mut sql = self.monitor.lock(&call).await?;
        let state = ServerState::read(&mut sql, &call).await?;
        Ok(Status {
            writable: !state.read_only,
            position: state.position()?,
            origin: state.server_id.clone(),
            system_id: String::new(),
            version: state.version.clone(),
            receiver: state.channel.as_ref().map(|channel| self.receiver_status(&state, channel)),
            open: state.init_connect.is_empty(),
            waiting_commits: state.waiting_commits,
            acknowledged: String::new(),
        })
    }

    async fn check_latent_faults(&self, deadline: Duration) -> Result<(), EngineError> {
        self.run_table_checks(Call::new("check the tables", deadline)).await
    }

    async fn schema_hazards(&self, deadline: Duration) -> Result<Vec<String>, EngineError> {
        let call = Call::new("find tables without a key", deadline);
        crate::mysql_family::keyless_tables::warning(&mut self.binlog_target.connect(&call).await?, &call)
            .await
            .map(Vec::from_iter)
    }

    async fn probe_connect(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("open a connection", deadline);
        Ok(self.client_target.connect(&call).await?.run(&call, "SELECT 1").await?)
    }

    /// A MariaDB login is cheap, so the liveness probe makes a full connection.
    async fn probe_liveness(&self, deadline: Duration) -> Result<(), EngineError> {
        self.probe_connect(deadline).await
    }

    async fn probe_write(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("write a probe", deadline);
        let result = match self.probe.lock(&call).await {
            Ok(mut sql) => write::probe(&mut sql, &call).await,
            Err(failed) => Err(failed.into()),
        };
        let Err(failed) = result else { return Ok(()) };
        Err(lock_diagnosis::explain_slow_probe(failed, write::PROBE, &self.monitor, "information_schema.processlist").await)
    }

    async fn server_counters(&self, sizes: bool, deadline: Duration) -> Result<regent_core::counts::ServerCounters, EngineError> {
        let call = Call::new("count", deadline);
        // Use the admin port, because clients may have taken all connection slots of the client port.
        crate::mysql_family::counters::read_counters(&self.binlog_target, "information_schema.PROCESSLIST", sizes, &call).await
    }

    async fn exhausted_resource(&self, deadline: Duration) -> Result<Option<crate::Resource>, EngineError> {
        crate::mysql_family::holders::exhausted_resource(&self.monitor, deadline).await
    }

    async fn resource_holders(&self, resource: crate::Resource, deadline: Duration) -> Result<Vec<String>, EngineError> {
        if resource == crate::Resource::TemporarySpace {
            return super::temporary_space::holders(&self.client_target, deadline).await;
        }
        crate::mysql_family::holders::query(EngineKind::Mariadb, &self.monitor, resource, deadline).await
    }

    fn profiler(&self) -> Box<dyn Profiler> {
        // Use the client port, because the few connections of the admin port are kept for failovers.
        Box::new(MysqlProfiler::new(EngineKind::Mariadb, self.client_target.clone()))
    }

    fn cache_warmer(&self) -> Option<Box<dyn crate::warming::CacheWarmer>> {
        Some(Box::new(crate::mysql_family::warming::Warmer::new(EngineKind::Mariadb, self.client_target.clone())))
    }

    fn checksum_reader(&self) -> Option<Box<dyn crate::Contents>> {
        Some(Box::new(crate::verify::Mariadb::new(self.binlog_target.clone())))
    }
}

#[async_trait]
impl Replication for Mariadb {
    async fn freeze_receiver(
        &self,
        _host: &dyn Host,
        catch_up_to: Option<&Position>,
        deadline: Duration,
    ) -> Result<FrozenState, EngineError> {
        let call = Call::new("freeze", deadline);
        let mut sql = self.control(&call).await?;
        follow_lock::wait_for_holder((EngineKind::Mariadb, &self.config), &mut sql, &call).await?;
        self.replay(&mut sql, &call).await?;
        let mut frozen = receive::freeze(&mut sql, &call, catch_up_to).await?;
        // Give the system table check a short timeout and ignore its errors: a stalled disk must not disqualify a candidate.
        if frozen.unfit.is_none()
            && matches!(upgrade::newer_schema_version(&mut sql, &call.within(APPLY_TIMEOUT), &self.config).await, Ok(Some(_)))
        {
            frozen.unfit = Some(Ineligible::Older);
        }
        Ok(frozen)
    }

    async fn follow(&self, upstream: &Upstream, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("follow", deadline);
        let follow = Box::pin(async {
            let mut sql = self.control(&call).await?;
            self.unlock_writes(&mut sql, &call, false).await?;
            self.replay(&mut sql, &call).await?;
            if !self.memory_tables_open.swap(true, Ordering::Relaxed) {
                memory_tables::open(&mut sql, &call).await;
            }
            receive::follow(&mut sql, &call, &self.config, upstream).await
        });
        follow_lock::holding((EngineKind::Mariadb, &self.config), &self.control, &call, follow).await
    }

    async fn pause_receiver(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("pause the receiver", deadline);
        Ok(self.control(&call).await?.run(&call, "STOP SLAVE IO_THREAD").await?)
    }

    async fn promote(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError> {
        self.become_writable(rule, deadline).await
    }

    async fn demote(&self, deadline: Duration) -> Result<Demoted, EngineError> {
        self.stop_writes(deadline).await
    }

    async fn soft_fence(&self, deadline: Duration) -> Result<(), EngineError> {
        self.fence(deadline).await
    }

    async fn admit_clients(&self, open: bool, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new(if open { "admit clients" } else { "block clients" }, deadline);
        let mut sql = self.control(&call).await?;
        write::admit_clients(&mut sql, &call, open).await?;
        if open { Ok(()) } else { write::end_clients(&mut sql, &call).await }
    }

    async fn close_clients(&self, deadline: Duration) -> Result<(), EngineError> {
        clients::close_tcp_clients(EngineKind::Mariadb, &self.control, deadline).await
    }

    async fn close_blockers(&self, deadline: Duration) -> Result<(), EngineError> {
        clients::close_blockers(EngineKind::Mariadb, &self.control, deadline).await
    }

    async fn demotion_blockers(&self, deadline: Duration) -> Result<Vec<Writer>, EngineError> {
        blockers::list_writers(EngineKind::Mariadb, &self.monitor, deadline).await
    }

    async fn replay_blockers(&self, deadline: Duration) -> Result<Vec<String>, EngineError> {
        blockers::replay_blockers(EngineKind::Mariadb, &self.monitor, deadline).await
    }
}

#[async_trait]
impl SyncReplication for Mariadb {
    async fn connected_replicas(&self, deadline: Duration) -> Result<Vec<Attached>, EngineError> {
        let call = Call::new("list the replicas", deadline);
        let mut sql = self.monitor.lock(&call).await?;
        sync::list_replicas(&mut sql, &call).await
    }

    async fn set_sync_rule(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("configure synchronous replication", deadline);
        let mut sql = self.control(&call).await?;
        sync::set_semi_sync(&mut sql, &call, rule).await
    }

    async fn confirm_sync_rule(&self, deadline: Duration) -> Result<Position, EngineError> {
        self.write_marker(deadline).await
    }

    async fn exclude_replica(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("exclude a member", deadline);
        let mut sql = self.control(&call).await?;
        tokio::time::timeout_at(call.deadline, sync::exclude(&mut sql, &call, member))
            .await
            .unwrap_or_else(|_| Err(call.error(Fault::Timeout, format!("{member} is still attached"))))
    }

    async fn include_replica(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("include a member", deadline);
        let mut sql = self.control(&call).await?;
        sync::include(&mut sql, &call, &self.config, member).await
    }
}

#[async_trait]
impl Reclone for Mariadb {
    async fn reclone(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        copy::reclone(host, &self.config, donor).await
    }

    fn clone_donor_job(&self, stdout: &Path) -> Option<Job> {
        Some(copy::donor_job(&self.config, stdout))
    }

    async fn set_serving_clone(&self, is_starting: bool, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("prepare to serve a clone", deadline);
        receive::set_serial_apply(&mut *self.control(&call).await?, &call, is_starting).await
    }

    async fn check_donation(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("read the DDL log", deadline);
        let connection = super::PersistentConnection::new(self.binlog_target.clone().unlogged());
        let log = async { super::DdlLog::load(&mut *connection.lock(&call).await?, &call, &self.config.data_dir).await };
        // Only warn if the log is unreadable: a server parameter that forbids this query must not make every clone fail.
        let log = log.await.inspect_err(|error| tracing::warn!(%error, "Cannot check the clone for concurrent DDL"));
        log.map_or(Ok(()), |log| log.check_nothing_recreated())
    }
}

#[async_trait]
impl Backup for Mariadb {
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
        crate::mysql_family::binlog_purge::readers(&mut self.binlog_target.connect(&call).await?, &call, self.kind(), own).await
    }

    async fn retain_unarchived_log(&self, archived: Option<&crate::ArchivedLog>, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("retain the binary logs for archiving", deadline);
        // Use a separate connection, so that health probes never wait for binlog retention.
        log_retention::retain(
            &mut self.binlog_target.connect(&call).await?,
            &call,
            &self.admin.live.desired(),
            &self.log_expiry,
            archived,
        )
        .await
    }
}

#[async_trait]
impl Import for Mariadb {
    async fn adopt(&self, host: &dyn Host, members: &[MemberId], old: &SourceProfile) -> Result<(), EngineError> {
        self.adopt_data(host, members, &old.gtid_state).await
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

impl Accounts for Mariadb {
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
impl Tls for Mariadb {
    fn replication_tls(&self) -> &ReplicationTls {
        &self.config.wire
    }

    async fn served_certificate_chain(&self, _host: &dyn Host, deadline: Duration) -> Result<ServerChain, EngineError> {
        crate::replication_tls::read_chain(EngineKind::Mariadb, self.config.port, deadline).await
    }

    async fn renew_certificate(&self, host: &dyn Host, new: Certificate, deadline: Duration) -> Result<(), EngineError> {
        self.config.wire.renew(host, EngineKind::Mariadb, new).await?;
        let call = Call::new("renew the server's certificate", deadline);
        Ok(self.probe.lock(&call).await?.run(&call, "FLUSH LOCAL SSL").await?)
    }

    /// Nothing to do: the agent issues the certificate together with its chain.
    async fn replace_chain(&self, _host: &dyn Host, _chain: String, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    async fn set_tls_required(&self, _host: &dyn Host, required: bool, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("change member authentication", deadline);
        Ok(tls::set_required(&mut *self.control(&call).await?, &call, required).await?)
    }
}

#[async_trait]
impl BinlogReplication for Mariadb {
    fn errant_transactions(&self) -> Option<&dyn ErrantTransactions> {
        Some(self)
    }

    async fn repeat_acknowledgement(&self, received: &Position, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("release the commits that a replica has", deadline);
        super::stuck_commits::release_received(&mut *self.monitor.lock(&call).await?, &call, received).await
    }

    async fn abandon_commits_that_block_clone(&self, deadline: Duration) -> Result<usize, EngineError> {
        let call = Call::new("end the commits that block a clone", deadline);
        super::stuck_commits::abandon(&mut *self.monitor.lock(&call).await?, &call).await
    }

    async fn failed_transaction(&self, deadline: Duration) -> Result<Option<FailedTransaction>, EngineError> {
        let call = Call::new("find the failed transaction", deadline);
        super::relay::failed_transaction(&mut *self.monitor.lock(&call).await?, &call).await
    }

    async fn failed_applier(&self, deadline: Duration) -> Result<Option<FrozenState>, EngineError> {
        let call = Call::new("read the applied position", deadline);
        ServerState::read(&mut *self.control(&call).await?, &call).await?.failed_applier()
    }

    async fn skip_failed_transaction(&self, gtid: &str, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("skip a transaction", deadline);
        let mut sql = self.control(&call).await?;
        FailedTransaction::require(super::relay::failed_transaction(&mut sql, &call).await?, gtid)?;
        super::relay::skip(&mut sql, &call, gtid).await?;
        // A restarted server does not know what it has received, so the next freeze must wait for the end of the replay.
        self.relay_logs_replayed.store(false, std::sync::atomic::Ordering::Relaxed);
        // The applier goes on by itself after this wait, and the status shows whether it has stopped again.
        if let Err(error) = super::relay::replay(&mut sql, &call.within(Duration::from_secs(1))).await {
            tracing::info!(%error, "The relay log after the skipped transaction is not fully applied yet");
        }
        Ok(())
    }

    async fn discard_relay_logs(&self, deadline: Duration) -> Result<(), EngineError> {
        let call = Call::new("discard the relay logs", deadline);
        Ok(self.control(&call).await?.run(&call, "STOP SLAVE; RESET SLAVE ALL").await?)
    }

    async fn purge_binlogs(
        &self,
        bytes: u64,
        is_spare: &(dyn for<'p> Fn(&'p Position) -> bool + Sync),
        deadline: Duration,
    ) -> Result<u64, EngineError> {
        let call = Call::new("purge binlogs", deadline);
        crate::mysql_family::binlog_purge::purge(&mut self.binlog_target.connect(&call).await?, &call, bytes, is_spare).await
    }

    async fn binlog_start(&self, deadline: Duration) -> Result<Option<Position>, EngineError> {
        let call = Call::new("find the start of the binlog", deadline);
        super::copy::binlog_start(&mut *self.monitor.lock(&call).await?, &call).await.map(Some)
    }

    async fn reserve_replica_connections(&self, disconnected: usize, deadline: Duration) -> Result<(), EngineError> {
        self.connection_reserve
            .adjust(&self.control, disconnected, &Call::new("reserve connection slots for replicas", deadline))
            .await
    }

    async fn delay_commits(&self, delay: Duration, deadline: Duration) -> Result<(), EngineError> {
        self.throttle.set(&self.control, delay, &Call::new("delay commits", deadline)).await
    }

    async fn record_disabled_events(&self, deadline: Duration) -> Result<(), EngineError> {
        self.events.record_disabled(&self.monitor, deadline).await
    }

    async fn prepare_agent_handover(&self, keeps_running: bool, deadline: Duration) -> Result<(), EngineError> {
        if !keeps_running {
            return Ok(());
        }
        let call = Call::new("hand the server over to another agent", deadline);
        self.throttle.set(&self.control, Duration::ZERO, &call).await?;
        self.connection_reserve.adjust(&self.control, 0, &call).await
    }
}

#[async_trait]
impl ProxyProtocol for Mariadb {
    async fn accepts_proxy_protocol(
        &self,
        member: MemberId,
        address: (&str, u16),
        deadline: Duration,
    ) -> Result<bool, EngineError> {
        self.accepts_proxy(member, address, Call::new("check the server's PROXY protocol support", deadline)).await
    }
}
