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
use regent_core::backup::{BackupStatus, RestoreStatus, WithComparison};
use regent_core::settings::{Acknowledge, Durability};
use regent_core::state::{Applied, Command};
use regent_core::switchover::Options;
use regent_core::view::{ClusterView, MemberView, SiteView};
use regent_core::{MemberId, Reason, Settings};
use regent_engine::traits::DatabaseEngine;
use regent_node::clock;
use regent_node::config::Config;
use regent_node::logs::LogControl;
use regent_node::state::backup_status;
use serde_json::{Value, json};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use self::primary::SwitchoverRequest;
use super::api_certificates::ApiCertificates;
use crate::data::{restore, snapshot_barrier};
use crate::event_loop::Event;
use crate::security::user_accounts;
use crate::server::preflight::Preflight;
use crate::shared::Shared;
use crate::standby::logical;

/// The timeout of an action's Raft proposal or request to a peer. If it expires, the outcome is unknown.
const ACTION_TIMEOUT: Duration = Duration::from_secs(5);
/// How long an action waits for a Raft leader. With a quorum, an election completes within this time.
const LEADER_WAIT: Duration = Duration::from_secs(2);
/// How long a status request waits for the leader's view, which has the status that each member reports to the leader. A member
/// list without that status would confuse operators.
const VIEW_TIMEOUT: Duration = Duration::from_millis(1500);
/// The timeout of one request to the leader or to the local event loop.
const RPC_TIMEOUT: Duration = Duration::from_millis(600);
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// The agent is alive if its event loop has run within this.
pub(crate) const LIVENESS_TIMEOUT: Duration = Duration::from_secs(5);

/// The API backend of an admitted member.
pub(crate) struct AgentBackend {
    shared: Arc<Shared>,
    preflight: Preflight,
    log_control: LogControl,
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

/// Merges the details that only this member knows about itself into the leader's view.
fn merge_local(mut view: ClusterView, local: &ClusterView, me: MemberId) -> ClusterView {
    let own = local.members.iter().find(|member| member.id == me);
    if let (Some(entry), Some(own)) = (view.members.iter_mut().find(|member| member.id == me), own) {
        // Keep the leader's warnings, because the leader compares the members' clocks and versions.
        *entry = MemberView { warnings: std::mem::take(&mut entry.warnings), ..own.clone() };
    }
    view.sync.attached = local.sync.attached.or(view.sync.attached);
    view
}

/// Whether the leader has a report from any other member, or has given up waiting for one. A new leader has none.
fn has_peer_reports(view: &ClusterView, leader: MemberId) -> bool {
    let is_known = |member: &MemberView| member.age_ms.is_some() || member.problems().has(Reason::MemberUnreachable);
    view.members.iter().any(|member| member.id != leader && is_known(member))
}

impl AgentBackend {
    pub(crate) fn new(config: &Config, shared: Arc<Shared>, engine: Option<Arc<dyn DatabaseEngine>>, logs: LogControl) -> Self {
        let base_backup_refusal = config.base_backup_refusal();
        Self { preflight: Preflight { shared: Arc::clone(&shared), engine }, shared, log_control: logs, base_backup_refusal }
    }

    /// A fresh view from the event loop, or the cached one if the loop does not reply in time.
    async fn local_view(&self) -> ClusterView {
        let (sender, receiver) = oneshot::channel();
        let request = async {
            self.shared.send(Event::GetCluster(sender)).await;
            receiver.await.ok()
        };
        timeout(self.shared.deadline(RPC_TIMEOUT), request).await.ok().flatten().unwrap_or_else(|| self.cluster())
    }

    /// Fetches the leader's view. The leader sends only its newest history entries, and the local state supplies the older ones.
    /// If the local state is too far behind for that, the leader's full history is fetched.
    async fn leader_view(&self, leader: MemberId) -> Option<ClusterView> {
        let with_history = |view: ClusterView| {
            let state = self.shared.state();
            Some(ClusterView { history: state.history_with_tail(view.history)?, ..view })
        };
        self.shared.leader_view(leader, RPC_TIMEOUT, with_history).await
    }

    /// Waits briefly for a Raft leader. There is none while the leadership moves away from a new primary.
    async fn await_leader(&self) -> Result<MemberId, ActError> {
        let mut leadership = self.shared.consensus().leadership();
        let known = timeout(self.shared.deadline(LEADER_WAIT), leadership.wait_for(|state| state.leader.is_some())).await;
        let leader = known.ok().and_then(|result| result.ok()?.leader);
        leader.ok_or_else(|| ActError::Unavailable("there is no Raft leader: a majority of the agents must be up".to_owned()))
    }

    async fn propose(&self, command: Command) -> Result<Value, ActError> {
        propose(&self.shared, command).await
    }
}

pub(crate) async fn propose(shared: &Shared, command: Command) -> Result<Value, ActError> {
    match shared.consensus().propose(command, shared.deadline(ACTION_TIMEOUT)).await {
        Ok(Applied::Rejected(rejection)) => Err(ActError::Conflict(rejection.to_string())),
        Ok(applied) => Ok(json!({ "result": applied.to_string() })),
        Err(error @ (ProposeError::NotLeader(_) | ProposeError::Timeout(_))) => Err(ActError::Unavailable(error.to_string())),
        Err(error @ ProposeError::Refused(_)) => Err(ActError::Conflict(error.to_string())),
        Err(error @ ProposeError::Unknown(_)) => Err(ActError::Unknown(error.to_string())),
    }
}

#[async_trait]
impl Backend for AgentBackend {
    fn member(&self) -> MemberView {
        self.shared.status().0.clone()
    }

    fn cluster(&self) -> ClusterView {
        self.shared.status_requested_ms.store(clock::wall_ms(), Ordering::Relaxed);
        let state = self.shared.state();
        ClusterView { history: state.history.iter().cloned().collect(), ..self.shared.status().1.clone() }
    }

    fn glance(&self) -> ClusterView {
        self.shared.scraped_ms.store(clock::wall_ms(), Ordering::Relaxed);
        self.shared.status().1.clone()
    }

    /// Queries the leader instead of a cache, so that a completed command is visible on every member.
    async fn told_cluster(&self) -> ClusterView {
        let deadline = Instant::now() + VIEW_TIMEOUT;
        let me = self.shared.me;
        loop {
            let view = self.local_view().await;
            // Return the local view at once if this member has no peers or has lost the quorum. If only the leader is missing,
            // keep waiting, because an election ends soon.
            let is_isolated = view.members.len() < 2 || self.shared.quorum_lost.load(Ordering::Relaxed);
            let is_leader = view.leader == Some(me);
            if is_isolated || (is_leader && has_peer_reports(&view, me)) || Instant::now() >= deadline {
                return recheck::refresh_primary(&self.shared, view).await;
            }
            if let Some(leader) = view.leader.filter(|_| !is_leader)
                && let Some(remote) = self.leader_view(leader).await
                && remote.leader == Some(leader)
                && !view.is_newer(&remote)
                && has_peer_reports(&remote, leader)
            {
                return recheck::refresh_primary(&self.shared, merge_local(remote, &view, me)).await;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    fn settings(&self) -> Settings {
        self.shared.consensus().state().borrow().state.settings.clone()
    }

    async fn check_settings(&self, settings: &Settings) -> Result<(), ActError> {
        let enables_memory = settings.acknowledge == Acknowledge::Memory && self.settings().acknowledge != Acknowledge::Memory;
        if enables_memory {
            self.check_memory_ack().await?;
        }
        if settings.durability == Durability::Strict && self.settings().durability != Durability::Strict {
            self.check_strict()?;
        }
        if settings.max_backlog_ms > 0 && self.settings().max_backlog_ms == 0 {
            self.check_throttle().await?;
        }
        if settings.stall_tolerance_ms > 0 && self.settings().stall_tolerance_ms == 0 {
            self.check_supported(|view| !view.knows_stall_tolerance && !view.id.is_source()).await?;
        }
        match (self.settings().change_data_capture, settings.change_data_capture) {
            (false, true) => self.check_cdc_on().await?,
            (true, false) => self.check_cdc_off().await?,
            _ => {}
        }
        let timings = |settings: &Settings| (settings.lease_ms, settings.rpc_timeout_ms, settings.stop_budget_ms);
        if timings(settings) == timings(&self.settings()) {
            return Ok(());
        }
        let members = self.told_cluster().await.members;
        let older = members.iter().filter(|member| !member.knows_stall_tolerance);
        let slowest = older.map(|member| member.election_max_ms).max().unwrap_or_default();
        settings.check_running(slowest).map_err(|error| ActError::Conflict(error.to_string()))
    }

    fn server(&self) -> ServerFacts {
        let system_id = self.shared.consensus().state().borrow().state.system_id.clone();
        let version = self.shared.server_version.load(Ordering::Relaxed);
        ServerFacts { version: (version > 0).then_some(version), system_id: (!system_id.is_empty()).then_some(system_id) }
    }

    fn site(&self) -> SiteView {
        let beginnings = self.shared.consensus().state().borrow().state.beginnings.clone();
        SiteView { servers: self.shared.server_tls(), beginnings }
    }

    fn may_hold_virtual_ip(&self) -> bool {
        self.shared.virtual_ip_checked_ms.store(clock::wall_ms(), Ordering::Relaxed);
        self.alive() && self.shared.may_hold_virtual_ip.load(Ordering::Relaxed)
    }

    fn alive(&self) -> bool {
        let last_loop = Duration::from_millis(self.shared.last_loop_ms.load(Ordering::Relaxed));
        clock::now().raw.saturating_sub(last_loop) < LIVENESS_TIMEOUT
    }

    async fn backups(&self) -> Option<BackupStatus> {
        self.backups_with_comparison().await.map(|status| status.inner)
    }

    async fn backups_with_comparison(&self) -> Option<WithComparison<BackupStatus>> {
        let directory = self.shared.exchange_dir.clone();
        // Read on a blocking thread, so that a hung disk delays only this request.
        let status = tokio::task::spawn_blocking(move || backup_status::read_with_comparison(&directory));
        timeout(RPC_TIMEOUT, status).await.ok()?.ok()?
    }

    async fn restore(&self) -> Result<Option<RestoreStatus>, ActError> {
        let (agent_dir, exchange) = (self.shared.agent_dir.clone(), self.shared.exchange_dir.clone());
        let status = tokio::task::spawn_blocking(move || restore::status(&agent_dir, &exchange));
        let status = timeout(RPC_TIMEOUT, status).await.ok().and_then(Result::ok);
        status.ok_or_else(|| ActError::Unavailable("disk I/O timed out on this member: try again".to_owned()))
    }

    async fn run_action(&self, action: Action) -> Result<Value, ActError> {
        self.run_for("", action, Options::default()).await
    }

    async fn run_for(&self, actor: &str, action: Action, options: Options) -> Result<Value, ActError> {
        tracing::info!(?action, ?options, "API action requested");
        self.check_not_stopped(&action)?;
        match action {
            Action::Switchover { take_over: true, .. } if options.keep_sessions => {
                Err(ActError::Invalid("a cutover cannot keep sessions".to_owned()))
            }
            Action::Switchover { take_over: true, dry_run, .. } if self.shared.migration.is_configured() => {
                logical::cut_over(&self.shared, false, dry_run).await
            }
            Action::Failover { take_over: true, allow_data_loss, dry_run, .. } if self.shared.migration.is_configured() => {
                logical::cut_over(&self.shared, allow_data_loss, dry_run).await
            }
            Action::Switchover { to, force, take_over: cutover, dry_run } => {
                self.switchover(SwitchoverRequest { to, force, cutover, dry_run, options, actor }).await
            }
            // The cluster fails over by itself when that loses no data. So a request that allows no data loss runs as a
            // switchover.
            Action::Failover { to, allow_data_loss: false, take_over: cutover, dry_run } => {
                self.switchover(SwitchoverRequest { to, force: false, cutover, dry_run, options, actor }).await
            }
            Action::Failover { to, take_over: cutover, dry_run, .. } => self.forced_failover(to, cutover, dry_run).await,
            Action::HandOver { to, dry_run } => self.demote_site(to, dry_run).await,
            Action::TakeBack { epoch } => self.undo_demotion(epoch).await,
            Action::Pause(paused) => self.propose(Command::Pause { paused }).await,
            Action::SetStopped { stopped, dry_run } => self.set_stopped(stopped, dry_run).await,
            Action::SetSettings(settings) => crate::operations::settings::set(&self.shared, settings, actor).await,
            Action::Reinit { member, force } => self.reclone(member, force, actor).await,
            Action::Verify { member } => self.start_consistency_check(member).await,
            Action::Cut(request) => snapshot_barrier::handle(&self.shared, &self.local_view().await, &request).await,
            Action::Backup => self.request_backup(actor).await,
            Action::Renew(request) => user_accounts::rotate(&self.shared, &request).await,
            Action::Restore { wish: request, founding: history_id, options, dry_run } => {
                let cluster = self.told_cluster().await;
                restore::start(&self.preflight, &cluster, (&request, history_id, options), (dry_run, actor)).await
            }
            Action::Recover { member, lost, dry_run } => self.recover_quorum(member, lost, dry_run).await,
            Action::Remove { member, force, dry_run } => self.remove_member(member, force, dry_run).await,
        }
    }

    fn set_log_level(&self, filter: &str) -> Result<(), String> {
        (self.log_control)(filter)
    }
}
