//! The API backend. It serves status from memory and makes changes through Raft proposals.

mod members;
mod primary;
mod recheck;
mod settings;
mod stop;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use async_trait::async_trait;
use regent_api::{ActError, Action, Api, ApiOptions, Backend, Diagnostics, MemberServices, Metrics, ProxyBackend, ServerFacts};
use regent_consensus::ProposeError;
use regent_core::backup::{BackupStatus, RestoreStatus};
use regent_core::settings::Acknowledge;
use regent_core::state::{Applied, Command};
use regent_core::view::{ClusterView, MemberView, SiteView};
use regent_core::{MemberId, Settings};
use regent_engine::traits::DatabaseEngine;
use regent_node::clock;
use regent_node::config::Config;
use regent_node::logs::LogControl;
use regent_node::state::backup_status;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use super::api_certificates::ApiCertificates;
use crate::data::{restore, snapshot_barrier};
use crate::event_loop::Event;
use crate::security::user_accounts;
use crate::server::preflight::Preflight;
use crate::shared::Shared;
use crate::standby::logical;

/// A change is agreed on within this, or its outcome is unknown.
const ACT: Duration = Duration::from_secs(5);
/// An election is over within this, if a majority is there.
const LEADER: Duration = Duration::from_secs(2);
/// The leader's view of the cluster is waited for this long; somebody looks, so a bare list would only puzzle.
const TOLD: Duration = Duration::from_millis(1500);
/// One question to the leader, or to this agent's own loop.
const ASK: Duration = Duration::from_millis(600);
/// How often the agent's own view is looked at meanwhile.
const LOOK: Duration = Duration::from_millis(20);
/// The loop has turned within this, or the agent is not alive.
pub(crate) const ALIVE: Duration = Duration::from_secs(5);

/// The agent at work, for its API.
pub(crate) struct AgentBackend {
    shared: Arc<Shared>,
    preflight: Preflight,
    logs: LogControl,
    base_backup_refusal: Option<String>,
}

/// Opens the API port.
pub(crate) fn serve(
    config: &Config,
    certificates: ApiCertificates,
    backend: Arc<dyn Backend>,
    metrics: Arc<Metrics>,
    diagnostics: Option<Arc<dyn Diagnostics>>,
    proxies: Option<Arc<dyn ProxyBackend>>,
) -> anyhow::Result<Api> {
    let options = ApiOptions {
        tls: Some(Arc::new(certificates)),
        token_file: config.token_file.clone(),
        token_needs_tls: config.token_needs_tls,
        ..ApiOptions::new(SocketAddr::new(config.listen.host, config.listen.api))
    };
    let services = MemberServices {
        named_tokens_file: config.named_tokens_file.clone(),
        diagnostics,
        proxy_token_file: config.proxy_token_file.clone(),
        proxies,
    };
    Ok(Api::start_for_member(options, backend, metrics, services)?)
}

/// The leader's view, with what this member alone knows of itself.
fn with_own(mut told: ClusterView, own: &ClusterView, me: MemberId) -> ClusterView {
    let mine = own.members.iter().find(|member| member.id == me);
    if let (Some(place), Some(mine)) = (told.members.iter_mut().find(|member| member.id == me), mine) {
        // The leader compares clocks and versions.
        *place = MemberView { warnings: std::mem::take(&mut place.warnings), ..mine.clone() };
    }
    told.sync.attached = own.sync.attached.or(told.sync.attached);
    told
}

/// Whether a leader has had a report of another member: a new one knows nothing yet.
fn heard(view: &ClusterView, leader: MemberId) -> bool {
    view.members.iter().any(|member| member.id != leader && member.age_ms.is_some())
}

// === impl AgentBackend ===

impl AgentBackend {
    pub(crate) fn new(config: &Config, shared: Arc<Shared>, engine: Option<Arc<dyn DatabaseEngine>>, logs: LogControl) -> Self {
        let base_backup_refusal = config.base_backup_refusal();
        Self { preflight: Preflight { shared: Arc::clone(&shared), engine }, shared, logs, base_backup_refusal }
    }

    /// The agent's own view, made for this question; the last one if its loop does not answer in time.
    async fn cluster_now(&self) -> ClusterView {
        let (sender, receiver) = oneshot::channel();
        let ask = async {
            self.shared.send(Event::ShowCluster(sender)).await;
            receiver.await.ok()
        };
        timeout(ASK, ask).await.ok().flatten().unwrap_or_else(|| self.cluster())
    }

    /// The leader's view. Most of it is the history, which this member has itself unless it is behind.
    async fn cluster_of(&self, leader: MemberId) -> Option<ClusterView> {
        let with_history = |told: ClusterView| {
            let state = Arc::clone(&self.shared.consensus().state().borrow().state);
            Some(ClusterView { history: state.history_ending(told.history)?, ..told })
        };
        self.shared.picture_of(leader, ASK, with_history).await
    }

    fn shot(&self) -> Arc<(MemberView, ClusterView)> {
        Arc::clone(&self.shared.snapshot.read().unwrap_or_else(std::sync::PoisonError::into_inner))
    }

    /// Waits a moment for one: the leadership moves away from each new primary, and nobody leads meanwhile.
    async fn leader(&self) -> Result<MemberId, ActError> {
        let mut leadership = self.shared.consensus().leadership();
        let known = timeout(LEADER, leadership.wait_for(|now| now.leader.is_some())).await;
        let leader = known.ok().and_then(|seen| seen.ok()?.leader);
        leader.ok_or_else(|| ActError::Unavailable("there is no Raft leader: a majority of the agents must be up".to_owned()))
    }

    async fn propose(&self, command: Command) -> Result<Value, ActError> {
        match self.shared.consensus().propose(command, ACT).await {
            Ok(Applied::Rejected(rejection)) => Err(ActError::Conflict(rejection.to_string())),
            Ok(applied) => Ok(json!({ "result": applied.to_string() })),
            Err(error @ (ProposeError::NotLeader(_) | ProposeError::Timeout(_))) => Err(ActError::Unavailable(error.to_string())),
            Err(error @ ProposeError::Refused(_)) => Err(ActError::Conflict(error.to_string())),
            Err(error @ ProposeError::Unknown(_)) => Err(ActError::Unknown(error.to_string())),
        }
    }
}

#[async_trait]
impl Backend for AgentBackend {
    fn member(&self) -> MemberView {
        self.shot().0.clone()
    }

    fn cluster(&self) -> ClusterView {
        self.shared.cluster_wanted.store(clock::wall_ms(), Ordering::Relaxed);
        let state = Arc::clone(&self.shared.consensus().state().borrow().state);
        ClusterView { history: state.history.iter().cloned().collect(), ..self.shot().1.clone() }
    }

    fn glance(&self) -> ClusterView {
        self.shared.cluster_glanced.store(clock::wall_ms(), Ordering::Relaxed);
        self.shot().1.clone()
    }

    /// What a command has reported is seen by whoever looks next, at any member: the leader is asked, not remembered.
    async fn told_cluster(&self) -> ClusterView {
        let until = Instant::now() + TOLD;
        let me = self.shared.me;
        loop {
            let view = self.cluster_now().await;
            // During an election nobody leads either, but somebody will in a moment.
            let alone = view.members.len() < 2 || self.shared.cut_off.load(Ordering::Relaxed);
            let leads = view.leader == Some(me);
            if alone || (leads && heard(&view, me)) || Instant::now() >= until {
                return recheck::primary(&self.shared, view).await;
            }
            if let Some(leader) = view.leader.filter(|_| !leads)
                && let Some(told) = self.cluster_of(leader).await
                && told.leader == Some(leader)
                && !view.is_newer(&told)
                && heard(&told, leader)
            {
                return recheck::primary(&self.shared, with_own(told, &view, me)).await;
            }
            sleep(LOOK).await;
        }
    }

    fn settings(&self) -> Settings {
        self.shared.consensus().state().borrow().state.settings.clone()
    }

    async fn check_settings(&self, settings: &Settings) -> Result<(), ActError> {
        let chosen = settings.acknowledge == Acknowledge::Memory && self.settings().acknowledge != Acknowledge::Memory;
        if chosen {
            self.check_memory().await?;
        }
        if settings.max_backlog_ms > 0 && self.settings().max_backlog_ms == 0 {
            self.check_brake().await?;
        }
        if settings.stall_tolerance_ms > 0 && self.settings().stall_tolerance_ms == 0 {
            self.check_known(|view| !view.knows_stall_tolerance && !view.id.is_outside()).await?;
        }
        match (self.settings().change_data_capture, settings.change_data_capture) {
            (false, true) => self.check_capture().await?,
            (true, false) => self.check_readers().await?,
            _ => {}
        }
        let times = |settings: &Settings| (settings.lease_ms, settings.rpc_timeout_ms, settings.stop_budget_ms);
        if times(settings) == times(&self.settings()) {
            return Ok(());
        }
        let members = self.told_cluster().await.members;
        let older = members.iter().filter(|member| !member.knows_stall_tolerance);
        let slowest = older.map(|member| member.election_max_ms).max().unwrap_or_default();
        settings.check_running(slowest).map_err(|unsafe_now| ActError::Conflict(unsafe_now.to_string()))
    }

    fn server(&self) -> ServerFacts {
        let system_id = self.shared.consensus().state().borrow().state.system_id.clone();
        let version = self.shared.server_version.load(Ordering::Relaxed);
        ServerFacts { version: (version > 0).then_some(version), system_id: (!system_id.is_empty()).then_some(system_id) }
    }

    fn site(&self) -> SiteView {
        let beginnings = self.shared.consensus().state().borrow().state.beginnings.clone();
        SiteView { servers: self.shared.servers(), beginnings }
    }

    fn alive(&self) -> bool {
        let turned = Duration::from_millis(self.shared.turned_ms.load(Ordering::Relaxed));
        clock::now().raw.saturating_sub(turned) < ALIVE
    }

    async fn backups(&self) -> Option<BackupStatus> {
        let directory = self.shared.exchange.clone();
        // A disk that hangs holds up nothing but this answer.
        let told = tokio::task::spawn_blocking(move || backup_status::read(&directory));
        timeout(ASK, told).await.ok()?.ok()?
    }

    async fn restore(&self) -> Result<Option<RestoreStatus>, ActError> {
        let (home, exchange) = (self.shared.home.clone(), self.shared.exchange.clone());
        let told = tokio::task::spawn_blocking(move || restore::told(&home, &exchange));
        let told = timeout(ASK, told).await.ok().and_then(Result::ok);
        told.ok_or_else(|| ActError::Unavailable("disk I/O timed out on this member: try again".to_owned()))
    }

    async fn act(&self, action: Action) -> Result<Value, ActError> {
        tracing::info!(?action, "API action requested");
        self.check_not_stopped(&action)?;
        match action {
            Action::Switchover { take_over: true, dry_run, .. } if self.shared.moving_in.is_wanted() => {
                logical::take_over(&self.shared, false, dry_run).await
            }
            Action::Failover { take_over: true, allow_data_loss, dry_run, .. } if self.shared.moving_in.is_wanted() => {
                logical::take_over(&self.shared, allow_data_loss, dry_run).await
            }
            Action::Switchover { to, force, take_over, dry_run } => self.switchover(to, force, take_over, dry_run).await,
            Action::Failover { to, allow_data_loss, take_over, dry_run } => {
                self.failover(to, allow_data_loss, take_over, dry_run).await
            }
            Action::HandOver { to, dry_run } => self.hand_over(to, dry_run).await,
            Action::TakeBack { epoch } => self.take_back(epoch).await,
            Action::Pause(paused) => self.propose(Command::Pause { paused }).await,
            Action::SetStopped { stopped, dry_run } => self.set_stopped(stopped, dry_run).await,
            Action::SetSettings(settings) => self.propose(Command::SetSettings { settings }).await,
            Action::Reinit { member, force } => self.reinit(member, force).await,
            Action::Verify { member } => self.verify(member).await,
            Action::Cut(wish) => snapshot_barrier::ask(&self.shared, &self.cluster_now().await, &wish).await,
            Action::Backup => self.backup().await,
            Action::Renew(wish) => user_accounts::renew(&self.shared, &wish).await,
            Action::Restore { wish, founding, options, dry_run } => {
                let cluster = self.told_cluster().await;
                restore::ask(&self.preflight, &cluster, (&wish, founding, options), dry_run).await
            }
            Action::Recover { member, lost, dry_run } => self.recover(member, lost, dry_run).await,
            Action::Remove { member, force, dry_run } => self.remove(member, force, dry_run).await,
        }
    }

    fn set_log_level(&self, filter: &str) -> Result<(), String> {
        (self.logs)(filter)
    }
}
