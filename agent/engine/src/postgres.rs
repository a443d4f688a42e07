//! PostgreSQL 15 and newer.
//!
//! ```text
//!             start: standby, detached, closed (settings)
//!                 │                            ┌─ follow ──► receives (receiver)
//!                 └──► in recovery ◄── freeze ─┘
//!                          │ promote (promotion): rule first, then a new timeline, then clients
//!                          ▼
//!                       primary ──► stop fast ──► stopped_position (directory) ──► start …
//! ```
//!
//! Every server starts in recovery, including a former primary. It replays its WAL, and becomes writable only by a promotion to a
//! new timeline.
//!
//! A running primary cannot be made read-only for existing sessions. So [`crate::traits::Replication::demote`] requests a
//! shutdown, and [`crate::traits::Replication::soft_fence`] refuses. A fast or immediate shutdown acknowledges no waiting commit:
//! its backend exits without answering the client.
//!
//! Three persistent connections use superuser-reserved slots: for commands, for status queries, and for commits that must wait.
//! The failover path opens no other, because `follow` opens them in advance.

mod adopt;
mod archiving;
mod as_owner;
mod cdc;
mod check_account;
mod clients;
mod compare;
mod contents;
mod copy_slot;
mod copy_watch;
mod counters;
mod dead_clients;
mod directory;
mod drain;
mod examine;
mod external;
mod hba;
mod initdb;
mod inquiry;
mod log_retention;
mod logical;
mod major_upgrade;
mod online_backup;
mod owned;
pub(crate) mod partial_restore;
mod passwords;
mod pending;
mod profiler;
mod programs;
mod promotion;
mod proxy_lookups;
mod receiver;
mod reload;
mod renew;
mod review;
mod rewind;
pub(crate) mod session;
mod settings;
mod status;
mod streams;
mod subscriptions;
mod sync_rule;
mod tablespaces;
mod temporary;
mod tls;
mod user_accounts;
mod user_code;
mod wal;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

pub use archiving::Archiving;
use async_trait::async_trait;
pub use cdc::Changes;
pub use clients::Admission;
pub(crate) use examine::examine;
pub use initdb::InitdbArgs;
use inquiry::Verdict;
pub use logical::{Compared, Logical, Survey};
pub use online_backup::OnlineBackup;
use regent_core::position::WalPosition;
use regent_core::{EngineKind, MemberId, Position};
use regent_supervisor::protocol::{Job, Start, StopMode};
use session::{Call, Lease, PersistentConnection, Target};
use tokio::time::Instant;

use crate::config::{Config, Secret};
use crate::error::{EngineError, Fault};
use crate::examine::Heritage;
use crate::host::Host;
use crate::password_recovery::Renewal;
use crate::profiler::Profiler;
use crate::replication_tls::{Certificate, ReplicationTls, Shown};
use crate::traits::*;
use crate::types::{Attached, Demoted, Donor, Held, Status, SyncRule, Upstream, Writer};
/// The local PostgreSQL server.
pub struct Postgres {
    pub(crate) config: Config,
    /// For orders.
    pub(crate) control: PersistentConnection,
    /// For looks and probes: never behind an order.
    status: PersistentConnection,
    /// For commits that wait for replicas.
    marker: PersistentConnection,
    /// For `regent proxy`.
    lookups: PersistentConnection,
    shared: Arc<Mutex<Memory>>,
    /// Held by whoever changes who may connect.
    door: tokio::sync::Mutex<clients::ClientRulesState>,
}

/// What is known of this run of the server; nothing that a decision rests on is lost with it.
#[derive(Default)]
struct Memory {
    /// How often it was started.
    starts: u64,
    /// The host and port that we follow.
    upstream: Option<(String, u16)>,
    /// When the stream was last seen, or was first missed.
    streamed: Option<Instant>,
    /// Since when every look has seen it stream.
    steady: Option<Instant>,
    /// Since when every look has found its replay paused.
    paused: Option<Instant>,
    inquired: Option<Instant>,
    verdict: Option<Verdict>,
    /// Why the last order to follow was refused.
    diverged: Option<String>,
    /// What commits are to wait for, whatever came of the last attempt to put it in force.
    wanted: Option<String>,
    /// [`crate::tcp_table::retries`] at the last check for dead clients.
    tcp_retries: Option<u64>,
    /// The rule that all walsenders have.
    in_force: Option<String>,
    /// The rule that a commit was seen to wait for.
    proven: Option<String>,
    /// The newest timeline that was seen, with its history: unreadable once the server is stopped.
    newest: Option<(u32, wal::Ancestors)>,
    /// The timeline that the next promotion must make, where it is not simply the next one.
    next: Option<u32>,
    /// Settings that this server must have at least, to start as a standby.
    least: BTreeMap<String, u64>,
    /// Databases and roles whose commits wait for nobody, as it was told last.
    unwaited: String,
    /// Free on the data volume, bytes; where it is known.
    room: Option<u64>,
    /// Major version of the server's programs; 0 until it was asked for.
    major: u32,
    /// Whether the server has just ended because it could not read the user's settings.
    misread: bool,
    pending: pending::Pending,
    /// The server lets the agent in without a password, until a promotion has written those of the configuration: beside its own, the one
    /// that was made for the application.
    renews: Option<Secret>,
    archive: archiving::Memory,
    /// By the last status.
    archive_is_off: bool,
    changes: cdc::Memory,
}

// === impl Postgres ===

impl Postgres {
    /// For the local server; connects on first use.
    ///
    /// # Errors
    /// [`Fault::Refused`] when `server_settings` names something that is Regent's own.
    pub fn new(config: Config) -> Result<Self, EngineError> {
        config.check(EngineKind::Postgres)?;
        let target = Target::new("127.0.0.1", config.port, "regent", &config.admin_password)
            .with_socket(config.run_dir.clone())
            .for_superuser();
        let marker = PersistentConnection::new(target.clone().with("synchronous_commit", "on").with("statement_timeout", "0"));
        let lookups = PersistentConnection::new(target.clone().with("statement_timeout", "2000"));
        let (control, status) =
            (PersistentConnection::new(target.clone()), PersistentConnection::new(target.with("statement_timeout", "5000")));
        Ok(Self { config, control, status, marker, lookups, shared: Arc::default(), door: tokio::sync::Mutex::default() })
    }

    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.shared.lock().expect("nothing panics while it holds the memory")
    }

    fn major(&self) -> u32 {
        self.memory().major
    }

    /// An agent that finds its server running has not looked at the programs: the server itself tells.
    fn note_major(&self, session: &mut Lease<'_>) {
        let mut memory = self.memory();
        if memory.major == 0 {
            memory.major = session.major().unwrap_or(0);
        }
    }
}

// === impl Memory ===

impl Memory {
    fn remember(&mut self, position: &WalPosition) {
        if self.newest.as_ref().is_none_or(|(timeline, _)| *timeline != position.timeline) {
            self.newest = Some((position.timeline, position.ancestors.clone()));
        }
    }

    fn ancestors_of(&self, timeline: u32) -> Option<wal::Ancestors> {
        self.newest.as_ref().filter(|(known, _)| *known == timeline).map(|(_, ancestors)| ancestors.clone())
    }

    fn forget_rule(&mut self) {
        self.in_force = None;
        self.proven = None;
    }

    fn forget_stream(&mut self) {
        self.streamed = Some(Instant::now());
        self.steady = None;
        self.paused = None;
        self.inquired = None;
        self.verdict = None;
        self.diverged = None;
    }
}

impl DatabaseEngine for Postgres {
    fn kind(&self) -> EngineKind {
        EngineKind::Postgres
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
        self.look_at_programs(host, false).await?;
        self.look_who_served(host).await;
        Ok(())
    }

    /// No start option depends on it.
    fn note_acknowledge(&self, _acknowledge: regent_core::settings::Acknowledge) {}

    fn start(&self) -> Start {
        let mut memory = self.memory();
        memory.forget_rule();
        memory.forget_stream();
        memory.upstream = None;
        memory.archive = archiving::Memory::default();
        memory.pending = pending::Pending::default();
        memory.renews = None;
        memory.starts += 1;
        memory.changes.begin();
        let mut start = settings::standby(&self.config, memory.major);
        settings::raise(&mut start, &memory.least);
        if std::mem::take(&mut memory.misread) {
            tracing::error!("the server cannot read its configuration file: starting without it");
            settings::leave_out_users(&mut start);
        }
        drop(memory);
        self.write_changes(&mut start);
        start
    }

    /// A former primary is rewound later instead.
    async fn start_behind(&self, host: &dyn Host, start: Start, _successor: &Position) -> Result<(), EngineError> {
        host.ask(regent_supervisor::protocol::Ask::Start(start), crate::READ_LOG).await.map(drop)
    }

    fn stop_mode(&self) -> StopMode {
        StopMode::Fast
    }

    async fn initialise(&self, host: &dyn Host, members: &[MemberId]) -> Result<(), EngineError> {
        self.initialise_now(host, members).await
    }

    async fn stopped_position(&self, host: &dyn Host) -> Result<Option<Position>, EngineError> {
        self.stopped_position_now(host).await
    }

    async fn recover(&self, host: &dyn Host, deadline: Duration) -> Result<(), EngineError> {
        self.detach_now(host, Call::new("detach", deadline)).await?;
        self.greet_clients(host).await;
        Ok(())
    }

    /// Idle connections do not delay a shutdown.
    fn disconnect(&self) {}

    async fn prepare_stop(&self, deadline: Duration) -> Result<(), EngineError> {
        self.checkpoint_now(Call::new("prepare the shutdown", deadline)).await
    }
}

#[async_trait]
impl Health for Postgres {
    async fn status(&self, deadline: Duration) -> Result<Status, EngineError> {
        let call = Call::new("read the server's state", deadline);
        session::despite_replay(|| self.status_now(call)).await
    }

    async fn review(&self, deadline: Duration) -> Result<(), EngineError> {
        self.review_now(Call::new("inspect the databases", deadline)).await
    }

    async fn probe_connect(&self, deadline: Duration) -> Result<(), EngineError> {
        let target = self.status.target().clone().by_tcp();
        target.connect(Call::new("open a connection", deadline)).await?.run("SELECT 1").await
    }

    /// A login hashes its password 4096 times, which is a quarter of all that an idle agent does.
    async fn knock(&self, deadline: Duration) -> Result<(), EngineError> {
        self.status.target().clone().by_tcp().knock(Call::new("open a connection", deadline)).await
    }

    async fn probe_write(&self, deadline: Duration) -> Result<(), EngineError> {
        self.probe_write_now(Call::new("write a probe", deadline)).await
    }

    async fn counts(&self, sizes: bool, deadline: Duration) -> Result<regent_core::counts::Counts, EngineError> {
        self.counts_now(sizes, Call::new("count", deadline)).await
    }

    fn profiler(&self) -> Box<dyn Profiler> {
        Box::new(profiler::PostgresProfiler::new(self.status.target().clone()))
    }

    fn contents(&self) -> Option<Box<dyn crate::Contents>> {
        Some(Box::new(contents::Reader::new(self.control.target().clone())))
    }
}

#[async_trait]
impl Replication for Postgres {
    async fn freeze(&self, host: &dyn Host, reach: Option<&Position>, deadline: Duration) -> Result<Held, EngineError> {
        self.freeze_now(host, reach, Call::new("freeze", deadline)).await
    }

    async fn follow(&self, upstream: &Upstream, deadline: Duration) -> Result<(), EngineError> {
        self.follow_now(upstream, Call::new("follow", deadline)).await
    }

    async fn promote(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError> {
        self.promote_now(rule, Call::new("promote", deadline)).await
    }

    /// Only the shutdown fences: sessions cannot be made read-only. Call [`crate::traits::Lifecycle::prepare_stop`] before.
    async fn demote(&self, deadline: Duration) -> Result<Demoted, EngineError> {
        self.dismiss_readers(deadline).await;
        // The history of this timeline is needed once the server is stopped, and cannot be read then.
        self.status_now(Call::new("demote", deadline)).await?;
        if let Err(error) = self.drain_clients().await {
            tracing::warn!(%error, "The shutdown terminates the remaining client sessions");
        }
        Ok(Demoted::StopIt)
    }

    /// Always refused: a session that is just being authenticated, or runs, cannot be made read-only. Stop the server fast,
    /// then immediately, then kill it; none of these acknowledges a commit that waits.
    async fn soft_fence(&self, _deadline: Duration) -> Result<(), EngineError> {
        Err(EngineError::new(
            "fence",
            Fault::Refused,
            "PostgreSQL cannot be fenced while it runs: use a fast shutdown, then kill it",
        ))
    }

    async fn admit_clients(&self, open: bool, deadline: Duration) -> Result<(), EngineError> {
        self.admit_now(open, Call::new("admit clients", deadline)).await
    }

    async fn close_clients(&self, deadline: Duration) -> Result<(), EngineError> {
        self.close_remote_clients(Call::new("close client sessions", deadline)).await
    }

    /// A fast shutdown waits for no statement or lock.
    async fn writers(&self, _deadline: Duration) -> Result<Vec<Writer>, EngineError> {
        Ok(Vec::new())
    }

    async fn replay_blockers(&self, deadline: Duration) -> Result<Vec<String>, EngineError> {
        self.replay_blockers_now(Call::new("find what blocks replay", deadline)).await
    }
}

#[async_trait]
impl SyncReplication for Postgres {
    async fn attached(&self, deadline: Duration) -> Result<Vec<Attached>, EngineError> {
        self.attached_now(Call::new("read the attached replicas", deadline)).await
    }

    async fn set_rule(&self, rule: &SyncRule, deadline: Duration) -> Result<(), EngineError> {
        self.set_rule_now(rule, Call::new("set the sync rule", deadline)).await
    }

    async fn confirm_rule(&self, deadline: Duration) -> Result<Position, EngineError> {
        self.confirm_rule_now(Call::new("confirm the sync rule", deadline)).await
    }

    async fn exclude(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError> {
        self.exclude_now(member, Call::new("exclude a member", deadline)).await
    }

    async fn include(&self, member: MemberId, deadline: Duration) -> Result<(), EngineError> {
        self.include_now(member, Call::new("include a member", deadline)).await
    }
}

#[async_trait]
impl Reclone for Postgres {
    async fn reclone(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        self.reclone_now(host, donor).await
    }

    fn donation(&self, _stdout: &Path) -> Option<Job> {
        None
    }

    /// The server itself serves copies.
    async fn donates(&self, _begins: bool, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }
}

#[async_trait]
impl Backup for Postgres {
    fn partial_restore(&self) -> &dyn crate::PartialRestore {
        self
    }

    fn alone(&self) -> Option<&dyn crate::TemporaryOps> {
        Some(self)
    }

    fn successor(&self) -> Option<&dyn crate::MajorUpgrade> {
        Some(self)
    }

    async fn keep_log(&self, stored: Option<&crate::Stored>, deadline: Duration) -> Result<(), EngineError> {
        self.keep_log_now(stored, Call::new("retain the WAL for archiving", deadline)).await
    }
}

#[async_trait]
impl Import for Postgres {
    async fn adopt(&self, host: &dyn Host, members: &[MemberId], old: &Heritage) -> Result<(), EngineError> {
        self.adopt_data(host, members, old).await
    }

    async fn give_back(&self, host: &dyn Host, old: &Heritage) -> Result<(), EngineError> {
        self.give_data_back(host, old).await
    }

    fn outside(&self, place: &crate::Place) -> Option<Box<dyn crate::ExternalServer>> {
        Some(Box::new(external::Server::new(&self.config, place)))
    }

    fn logical(&self, place: &crate::Place, cluster_id: &str) -> Option<Logical> {
        Some(Logical::new(&self.config, self.control.target(), place, cluster_id))
    }
}

impl Accounts for Postgres {
    fn renew(&self, made: &Secret) -> Renewal {
        self.without_password(made, self.start())
    }

    fn passwords(&self) -> &dyn crate::Passwords {
        self
    }

    fn people(&self) -> &dyn crate::UserAccounts {
        self
    }
}

#[async_trait]
impl Tls for Postgres {
    fn wire(&self) -> &ReplicationTls {
        &self.config.wire
    }

    async fn shown(&self, host: &dyn Host, deadline: Duration) -> Result<Shown, EngineError> {
        self.offer_tls(host, Call::new("offer TLS", deadline)).await?;
        crate::replication_tls::look(EngineKind::Postgres, self.config.port, deadline).await
    }

    async fn renew_certificate(&self, host: &dyn Host, new: Certificate, deadline: Duration) -> Result<(), EngineError> {
        self.renew_certificate_now(host, new, Call::new("renew the server's certificate", deadline)).await
    }

    /// The agent issues the certificate together with its chain.
    async fn replace_chain(&self, _host: &dyn Host, _chain: String, _deadline: Duration) -> Result<(), EngineError> {
        Ok(())
    }

    async fn demand_tls(&self, host: &dyn Host, demand: bool, deadline: Duration) -> Result<(), EngineError> {
        self.demand_tls_now(host, demand, Call::new("change member authentication", deadline)).await
    }
}

#[async_trait]
impl WalRecovery for Postgres {
    fn heed(&self, last_words: &str) {
        if settings::misread(last_words) {
            self.memory().misread = true;
        }
        self.memory().changes.heed(last_words);
        for (name, least) in settings::too_low(last_words) {
            tracing::warn!(name, least, "a standby needs at least its primary's value: the lower setting is not applied");
            self.memory().least.insert(name, least);
        }
    }

    async fn assist(&self, host: &dyn Host, source: Option<(&str, u16)>) -> Result<bool, EngineError> {
        self.assist_now(host, source).await
    }

    async fn end_recovery(&self, host: &dyn Host) -> Result<(), EngineError> {
        self.end_recovery_now(host).await
    }

    async fn rewind(&self, host: &dyn Host, donor: &Donor) -> Result<(), EngineError> {
        self.rewind_now(host, donor).await
    }

    async fn pass_timelines(&self, host: &dyn Host, next: u32, deadline: Duration) -> Result<(), EngineError> {
        self.pass_timelines_now(host, next, Call::new("choose the next timeline", deadline)).await
    }
}

#[async_trait]
impl WalRetention for Postgres {
    async fn tend_archive(&self, host: &dyn Host, deadline: Duration) -> Result<Archiving, EngineError> {
        self.tend_archive_now(host, Call::new("maintain the WAL archive", deadline)).await
    }

    fn want_changes(&self, wanted: bool) {
        self.memory().changes.want(wanted);
    }

    async fn changes(&self, deadline: Duration) -> Result<Option<Changes>, EngineError> {
        self.changes_now(Call::new("check the CDC consumers", deadline)).await.map(Some)
    }

    fn note_room(&self, free_bytes: u64) {
        self.memory().room = Some(free_bytes);
    }

    fn note_replicas_room(&self, free_bytes: Option<u64>) {
        self.memory().changes.note_replicas_room(free_bytes);
    }
}

#[async_trait]
impl ClientControl for Postgres {
    async fn tend_clients(&self, host: &dyn Host, deadline: Duration) -> Result<Admission, EngineError> {
        self.tend_clients_now(host, Call::new("load the client rules", deadline)).await
    }

    async fn end_dead_clients(&self, deadline: Duration) -> Result<(), EngineError> {
        self.end_dead_clients_now(Call::new("end the sessions of dead clients", deadline)).await
    }
}
