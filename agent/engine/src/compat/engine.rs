//! The released [`Engine`] trait, as a facade over [`traits`].

use std::time::Duration;

use async_trait::async_trait;
use regent_core::{EngineKind, MemberId, Position};
use regent_supervisor::protocol::{Job, Rpc, Start, StopMode};

use crate::traits::{self, DatabaseEngine};
use crate::{
    ArchivedLog, Attached, Certificate, Contents, Demoted, Donor, EngineError, ExternalServer, Fault, FrozenState, Host,
    LOG_SCAN_TIMEOUT, MajorUpgrade, Parts, PasswordReset, Passwords, ReplicationTls, Secret, ServerChain, SourceEndpoint,
    SourceProfile, Status, SyncRule, TemporaryOps, Upstream, UserAccounts, Writer, postgres,
};

/// All of [`traits`] in one trait. Each method is documented there.
#[async_trait]
pub trait Engine: Send + Sync {
    fn kind(&self) -> EngineKind;
    fn wire(&self) -> &ReplicationTls;
    async fn prepare_start(&self, _host: &dyn Host) -> Result<(), EngineError> {
        Ok(())
    }
    fn note_acknowledge(&self, _acknowledge: regent_core::settings::Acknowledge) {}
    fn start(&self) -> Start;
    async fn start_behind(&self, host: &dyn Host, start: Start, _successor: &Position) -> Result<(), EngineError> {
        host.call_supervisor(Rpc::Start(start), LOG_SCAN_TIMEOUT).await.map(drop)
    }
    fn renew(&self, generated: &Secret) -> PasswordReset;
    fn passwords(&self) -> &dyn Passwords;
    fn people(&self) -> &dyn UserAccounts;
    fn stop_mode(&self) -> StopMode;
    async fn initialise(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError>;
    async fn adopt(&self, host: &dyn Host, members: &[MemberId], old: &SourceProfile) -> Result<(), EngineError>;
    async fn give_back(&self, host: &dyn Host, old: &SourceProfile) -> Result<(), EngineError>;
    async fn reclone(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError>;
    async fn rewind(&self, _host: &dyn Host, _donor: &Donor) -> Result<(), EngineError> {
        Err(EngineError::new("rewind", Fault::Server, "this engine does not support rewind"))
    }
    fn donation(&self, stdout: &std::path::Path) -> Option<Job>;
    async fn donates(&self, _begins: bool, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }
    async fn stopped_position(&self, host: &dyn Host) -> Result<Option<Position>, EngineError>;
    fn contents(&self) -> Option<Box<dyn Contents>> {
        None
    }
    fn parts(&self) -> &dyn Parts;
    fn alone(&self) -> Option<&dyn TemporaryOps> {
        None
    }
    fn successor(&self) -> Option<&dyn MajorUpgrade> {
        None
    }
    fn outside(&self, _source: &SourceEndpoint) -> Option<Box<dyn ExternalServer>> {
        None
    }
    fn logical(&self, _source: &SourceEndpoint, _cluster_id: &str) -> Option<postgres::LogicalMigration> {
        None
    }
    async fn recover(&self, host: &dyn Host, deadline: Duration) -> Result<(), EngineError> {
        let _ = (host, deadline);
        Ok(())
    }
    fn heed(&self, _exit_output: &str) {}
    async fn assist(&self, _host: &dyn Host, _source: Option<(&str, u16)>) -> Result<bool, EngineError> {
        Ok(false)
    }
    async fn end_recovery(&self, _host: &dyn Host) -> Result<(), EngineError> {
        Err(EngineError::new("end the recovery", Fault::Server, "this engine does not need it"))
    }
    async fn status(&self, deadline: Duration) -> Result<Status, EngineError>;
    async fn review(&self, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }
    async fn shown(&self, host: &dyn Host, deadline: Duration) -> Result<ServerChain, EngineError>;
    async fn renew_certificate(&self, _host: &dyn Host, _new: Certificate, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::new("renew the server's certificate", Fault::Refused, "this engine generates its own"))
    }
    async fn replace_chain(&self, _host: &dyn Host, _chain: String, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("replace chain"))
    }
    async fn demand_tls(&self, host: &dyn Host, demand: bool, deadline: Duration) -> Result<(), EngineError>;
    async fn probe_connect(&self, deadline: Duration) -> Result<(), EngineError>;
    async fn knock(&self, deadline: Duration) -> Result<(), EngineError> {
        self.probe_connect(deadline).await
    }
    async fn probe_write(&self, deadline: Duration) -> Result<(), EngineError>;
    async fn freeze(&self, host: &dyn Host, reach: Option<&Position>, deadline: Duration) -> Result<FrozenState, EngineError>;
    async fn follow(&self, upstream: &Upstream, deadline: Duration) -> Result<(), EngineError>;
    async fn pass_timelines(&self, _host: &dyn Host, _next: u32, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }
    async fn tend_archive(&self, _host: &dyn Host, _deadline: Duration) -> Result<postgres::ArchiveReport, EngineError> {
        Ok(postgres::ArchiveReport::default())
    }
    async fn keep_log(&self, _archived: Option<&ArchivedLog>, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }
    fn want_changes(&self, _wanted: bool) {}
    async fn changes(&self, _deadline: Duration) -> Result<Option<postgres::CdcHealth>, EngineError> {
        Ok(None)
    }
    async fn tend_clients(&self, _host: &dyn Host, _deadline: Duration) -> Result<postgres::ClientRulesStatus, EngineError> {
        Ok(postgres::ClientRulesStatus::default())
    }
    async fn promote(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError>;
    async fn demote(&self, deadline: Duration) -> Result<Demoted, EngineError>;
    async fn soft_fence(&self, deadline: Duration) -> Result<(), EngineError>;
    async fn admit_clients(&self, open: bool, deadline: Duration) -> Result<(), EngineError>;
    async fn close_clients(&self, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("close clients"))
    }
    async fn writers(&self, _deadline: Duration) -> Result<Vec<Writer>, EngineError> {
        Err(EngineError::unsupported("writers"))
    }
    async fn replay_blockers(&self, _deadline: Duration) -> Result<Vec<String>, EngineError> {
        Err(EngineError::unsupported("replay blockers"))
    }
    async fn record_events(&self, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("record events"))
    }
    async fn counts(&self, _sizes: bool, _deadline: Duration) -> Result<regent_core::counts::ServerCounters, EngineError> {
        Ok(regent_core::counts::ServerCounters::default())
    }
    async fn end_dead_clients(&self, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::unsupported("end dead clients"))
    }
    fn note_room(&self, _free_bytes: u64) {}
    fn note_replicas_room(&self, _free_bytes: Option<u64>) {}
    async fn attached(&self, deadline: Duration) -> Result<Vec<Attached>, EngineError>;
    async fn takes_origins(&self, _member: MemberId, _at: (&str, u16), _deadline: Duration) -> Result<bool, EngineError> {
        Ok(false)
    }
    async fn keep_places(&self, _disconnected: usize, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }
    async fn delay_commits(&self, _delay: Duration, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }
    async fn set_rule(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError>;
    async fn confirm_rule(&self, deadline: Duration) -> Result<Position, EngineError>;
    async fn exclude(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError>;
    async fn include(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError>;
    fn disconnect(&self) {}
    async fn hand_on(&self, _keeps_running: bool, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }
    async fn prepare_stop(&self, deadline: Duration) -> Result<(), EngineError>;
}

#[async_trait]
impl<T: DatabaseEngine + Parts> Engine for T {
    fn kind(&self) -> EngineKind {
        traits::DatabaseEngine::kind(self)
    }
    fn wire(&self) -> &ReplicationTls {
        traits::Tls::replication_tls(self)
    }
    async fn prepare_start(&self, host: &dyn Host) -> Result<(), EngineError> {
        traits::Lifecycle::prepare_start(self, host).await
    }
    fn note_acknowledge(&self, acknowledge: regent_core::settings::Acknowledge) {
        traits::Lifecycle::set_ack_mode(self, acknowledge)
    }
    fn start(&self) -> Start {
        traits::Lifecycle::start_request(self)
    }
    async fn start_behind(&self, host: &dyn Host, start: Start, successor: &Position) -> Result<(), EngineError> {
        traits::Lifecycle::start_as_former_primary(self, host, start, successor).await
    }
    fn renew(&self, generated: &Secret) -> PasswordReset {
        traits::Accounts::password_reset_start(self, generated)
    }
    fn passwords(&self) -> &dyn Passwords {
        traits::Accounts::password_rotation(self)
    }
    fn people(&self) -> &dyn UserAccounts {
        traits::Accounts::user_accounts(self)
    }
    fn stop_mode(&self) -> StopMode {
        traits::Lifecycle::stop_mode(self)
    }
    async fn initialise(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        traits::Lifecycle::initialise(self, host, members).await
    }
    async fn adopt(&self, host: &dyn Host, members: &[MemberId], old: &SourceProfile) -> Result<(), EngineError> {
        traits::Import::adopt(self, host, members, old).await
    }
    async fn give_back(&self, host: &dyn Host, old: &SourceProfile) -> Result<(), EngineError> {
        traits::Import::revert_adoption(self, host, old).await
    }
    async fn reclone(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        traits::Reclone::reclone(self, host, donor).await
    }
    async fn rewind(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        self.wal_recovery()
            .ok_or_else(|| EngineError::new("rewind", Fault::Server, "this engine does not support rewind"))?
            .rewind(host, donor)
            .await
    }
    fn donation(&self, stdout: &std::path::Path) -> Option<Job> {
        traits::Reclone::clone_donor_job(self, stdout)
    }
    async fn donates(&self, begins: bool, deadline: Duration) -> Result<(), EngineError> {
        traits::Reclone::set_serving_clone(self, begins, deadline).await
    }
    async fn stopped_position(&self, host: &dyn Host) -> Result<Option<Position>, EngineError> {
        traits::Lifecycle::stopped_position(self, host).await
    }
    fn contents(&self) -> Option<Box<dyn Contents>> {
        traits::Health::checksum_reader(self)
    }
    fn parts(&self) -> &dyn Parts {
        self
    }
    fn alone(&self) -> Option<&dyn TemporaryOps> {
        traits::Backup::temporary_server_ops(self)
    }
    fn successor(&self) -> Option<&dyn MajorUpgrade> {
        traits::Backup::major_upgrade(self)
    }
    fn outside(&self, source: &SourceEndpoint) -> Option<Box<dyn ExternalServer>> {
        traits::Import::external_server(self, source)
    }
    fn logical(&self, source: &SourceEndpoint, cluster_id: &str) -> Option<postgres::LogicalMigration> {
        traits::Import::logical_migration(self, source, cluster_id)
    }
    async fn recover(&self, host: &dyn Host, deadline: Duration) -> Result<(), EngineError> {
        traits::Lifecycle::recover(self, host, deadline).await
    }
    fn heed(&self, exit_output: &str) {
        let Some(engine) = self.wal_recovery() else { return };
        engine.record_start_failure(exit_output);
    }
    async fn assist(&self, host: &dyn Host, source: Option<(&str, u16)>) -> Result<bool, EngineError> {
        let Some(engine) = self.wal_recovery() else { return Ok(false) };
        engine.assist_recovery(host, source).await
    }
    async fn end_recovery(&self, host: &dyn Host) -> Result<(), EngineError> {
        self.wal_recovery()
            .ok_or_else(|| EngineError::new("end the recovery", Fault::Server, "this engine does not need it"))?
            .end_recovery(host)
            .await
    }
    async fn status(&self, deadline: Duration) -> Result<Status, EngineError> {
        traits::Health::status(self, deadline).await
    }
    async fn review(&self, deadline: Duration) -> Result<(), EngineError> {
        traits::Health::check_latent_faults(self, deadline).await
    }
    async fn shown(&self, host: &dyn Host, deadline: Duration) -> Result<ServerChain, EngineError> {
        traits::Tls::served_certificate_chain(self, host, deadline).await
    }
    async fn renew_certificate(&self, host: &dyn Host, new: Certificate, deadline: Duration) -> Result<(), EngineError> {
        traits::Tls::renew_certificate(self, host, new, deadline).await
    }
    async fn replace_chain(&self, host: &dyn Host, chain: String, deadline: Duration) -> Result<(), EngineError> {
        traits::Tls::replace_chain(self, host, chain, deadline).await
    }
    async fn demand_tls(&self, host: &dyn Host, demand: bool, deadline: Duration) -> Result<(), EngineError> {
        traits::Tls::set_tls_required(self, host, demand, deadline).await
    }
    async fn probe_connect(&self, deadline: Duration) -> Result<(), EngineError> {
        traits::Health::probe_connect(self, deadline).await
    }
    async fn knock(&self, deadline: Duration) -> Result<(), EngineError> {
        traits::Health::probe_liveness(self, deadline).await
    }
    async fn probe_write(&self, deadline: Duration) -> Result<(), EngineError> {
        traits::Health::probe_write(self, deadline).await
    }
    async fn freeze(&self, host: &dyn Host, reach: Option<&Position>, deadline: Duration) -> Result<FrozenState, EngineError> {
        traits::Replication::freeze_receiver(self, host, reach, deadline).await
    }
    async fn follow(&self, upstream: &Upstream, deadline: Duration) -> Result<(), EngineError> {
        traits::Replication::follow(self, upstream, deadline).await
    }
    async fn pass_timelines(&self, host: &dyn Host, next: u32, deadline: Duration) -> Result<(), EngineError> {
        let Some(engine) = self.wal_recovery() else { return Ok(()) };
        engine.skip_timeline_ids(host, next, deadline).await
    }
    async fn tend_archive(&self, host: &dyn Host, deadline: Duration) -> Result<postgres::ArchiveReport, EngineError> {
        let Some(engine) = self.wal_retention() else { return Ok(postgres::ArchiveReport::default()) };
        engine.maintain_wal_archive(host, deadline).await
    }
    async fn keep_log(&self, archived: Option<&ArchivedLog>, deadline: Duration) -> Result<(), EngineError> {
        traits::Backup::retain_unarchived_log(self, archived, deadline).await
    }
    fn want_changes(&self, wanted: bool) {
        let Some(engine) = self.wal_retention() else { return };
        engine.set_cdc_enabled(wanted);
    }
    async fn changes(&self, deadline: Duration) -> Result<Option<postgres::CdcHealth>, EngineError> {
        let Some(engine) = self.wal_retention() else { return Ok(None) };
        engine.check_cdc_consumers(deadline).await
    }
    async fn tend_clients(&self, host: &dyn Host, deadline: Duration) -> Result<postgres::ClientRulesStatus, EngineError> {
        let Some(engine) = self.client_control() else { return Ok(postgres::ClientRulesStatus::default()) };
        engine.apply_client_rules(host, deadline).await
    }
    async fn promote(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError> {
        traits::Replication::promote(self, rule, deadline).await
    }
    async fn demote(&self, deadline: Duration) -> Result<Demoted, EngineError> {
        traits::Replication::demote(self, deadline).await
    }
    async fn soft_fence(&self, deadline: Duration) -> Result<(), EngineError> {
        traits::Replication::soft_fence(self, deadline).await
    }
    async fn admit_clients(&self, open: bool, deadline: Duration) -> Result<(), EngineError> {
        traits::Replication::admit_clients(self, open, deadline).await
    }
    async fn close_clients(&self, deadline: Duration) -> Result<(), EngineError> {
        traits::Replication::close_clients(self, deadline).await
    }
    async fn writers(&self, deadline: Duration) -> Result<Vec<Writer>, EngineError> {
        traits::Replication::demotion_blockers(self, deadline).await
    }
    async fn replay_blockers(&self, deadline: Duration) -> Result<Vec<String>, EngineError> {
        traits::Replication::replay_blockers(self, deadline).await
    }
    async fn record_events(&self, deadline: Duration) -> Result<(), EngineError> {
        let Some(engine) = self.binlog_replication() else { return Ok(()) };
        engine.record_disabled_events(deadline).await
    }
    async fn counts(&self, sizes: bool, deadline: Duration) -> Result<regent_core::counts::ServerCounters, EngineError> {
        traits::Health::server_counters(self, sizes, deadline).await
    }
    async fn end_dead_clients(&self, deadline: Duration) -> Result<(), EngineError> {
        let Some(engine) = self.client_control() else { return Ok(()) };
        engine.end_dead_clients(deadline).await
    }
    fn note_room(&self, free_bytes: u64) {
        let Some(engine) = self.wal_retention() else { return };
        engine.set_free_space(free_bytes);
    }
    fn note_replicas_room(&self, free_bytes: Option<u64>) {
        let Some(engine) = self.wal_retention() else { return };
        engine.set_replica_free_space(free_bytes);
    }
    async fn attached(&self, deadline: Duration) -> Result<Vec<Attached>, EngineError> {
        traits::SyncReplication::connected_replicas(self, deadline).await
    }
    async fn takes_origins(&self, member: MemberId, at: (&str, u16), deadline: Duration) -> Result<bool, EngineError> {
        let Some(engine) = self.proxy_protocol() else { return Ok(false) };
        engine.accepts_proxy_protocol(member, at, deadline).await
    }
    async fn keep_places(&self, disconnected: usize, deadline: Duration) -> Result<(), EngineError> {
        let Some(engine) = self.binlog_replication() else { return Ok(()) };
        engine.reserve_replica_connections(disconnected, deadline).await
    }
    async fn delay_commits(&self, delay: Duration, deadline: Duration) -> Result<(), EngineError> {
        let Some(engine) = self.binlog_replication() else { return Ok(()) };
        engine.delay_commits(delay, deadline).await
    }
    async fn set_rule(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError> {
        traits::SyncReplication::set_sync_rule(self, rule, deadline).await
    }
    async fn confirm_rule(&self, deadline: Duration) -> Result<Position, EngineError> {
        traits::SyncReplication::confirm_sync_rule(self, deadline).await
    }
    async fn exclude(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError> {
        traits::SyncReplication::exclude_replica(self, member, deadline).await
    }
    async fn include(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError> {
        traits::SyncReplication::include_replica(self, member, deadline).await
    }
    fn disconnect(&self) {
        traits::Lifecycle::disconnect(self)
    }
    async fn hand_on(&self, keeps_running: bool, deadline: Duration) -> Result<(), EngineError> {
        let Some(engine) = self.binlog_replication() else { return Ok(()) };
        engine.prepare_agent_handover(keeps_running, deadline).await
    }
    async fn prepare_stop(&self, deadline: Duration) -> Result<(), EngineError> {
        traits::Lifecycle::prepare_stop(self, deadline).await
    }
}
