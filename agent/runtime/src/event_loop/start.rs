//! Agent startup. All validation happens before the server is touched.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, RwLock};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use regent_api::Metrics as ApiMetrics;
use regent_consensus::{Consensus, Options, Timings};
use regent_core::member::{Input, Member, MemberConfig, Record};
use regent_core::{EngineKind, MemberId, Reason};
use regent_engine::traits::DatabaseEngine;
use regent_net::DnsCache;
use regent_node::config::Config;
use regent_node::disk_reserve;
use regent_node::logs::LogControl;
use regent_node::pod::PodContext;
use regent_node::setup::{check, make_engine};
use regent_node::state::exchange;
use regent_node::state::record::RecordFile;
use regent_router::{FirstSender, Router, RouterOptions};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::handler::Handler;
use super::proxy_view::ProxyView;
use super::routing::Routing;
use super::span::FailoverSpan;
use super::{Event, QUEUE_LEN, Runtime, listener, status};
use crate::compat::agent_handoff;
use crate::data::{cdc, restore};
use crate::frontend::api_bridge::ApiBridge;
use crate::frontend::api_certificates::ApiCertificates;
use crate::frontend::backend;
use crate::frontend::backend::AgentBackend;
use crate::frontend::conditions::Conditions;
use crate::frontend::diagnostics::AgentDiagnostics;
use crate::frontend::metrics::Metrics;
use crate::journal::Journal;
use crate::kubernetes::KubernetesReporter;
use crate::membership::joining::Membership;
use crate::membership::leaving::Departure;
use crate::membership::{joining, leaving, members, quorum_loss};
use crate::operations::{self, Operations, OperationsApi};
use crate::proxies::Proxies;
use crate::proxies::backend::AgentProxyBackend;
use crate::security::password_recovery::PasswordRecovery;
use crate::security::passwords::RotationStatus;
use crate::security::{certificate, passwords, replication_tls};
use crate::server::preflight::Preflight;
use crate::server::probes::Prober;
use crate::shared::Shared;
use crate::{Exit, HostProcess, standby};

/// Router limits, far above what a server accepts.
const CONNECTIONS_MAX: usize = 20_000;
const HELD_CLIENTS_MAX: usize = 5_000;
const SUPERVISOR_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs an agent until it is asked to stop. Client connections are served on the `traffic` runtime.
pub async fn run(config: Config, logs: LogControl, in_pod: Option<PodContext>, traffic: &Handle) -> anyhow::Result<()> {
    Box::pin(run_agent(config, logs, in_pod, None, traffic)).await.map(drop)
}

/// Like [`run`], for an agent that a rolling restart can replace. `config` has only the host's files.
pub async fn run_on_host(
    config: Config,
    logs: LogControl,
    process: Arc<dyn HostProcess>,
    traffic: &Handle,
) -> anyhow::Result<Exit> {
    Box::pin(run_agent(config, logs, None, Some(process), traffic)).await
}

async fn run_agent(
    mut config: Config,
    logs: LogControl,
    in_pod: Option<PodContext>,
    process: Option<Arc<dyn HostProcess>>,
    traffic: &Handle,
) -> anyhow::Result<Exit> {
    regent_node::ports::reserve(config.server_ports());
    crate::tick::align(&config.cluster);
    regent_sys::fs::create_dir_all(&config.directory).with_context(|| format!("cannot create {}", config.directory.display()))?;
    disk_reserve::release_if_full(&config.directory);
    if let Err(error) = operations::reconcile::inherit(&mut config) {
        tracing::warn!("Cannot take over the configuration from before the restore or upgrade: {error:#}");
    }
    let config = Arc::new(config);
    // Reports configuration errors before any request to the cluster.
    check(&config)?;
    if let Some(message) = regent_node::config::ignored_files::warning(&config) {
        tracing::info!("{message}");
    }
    let registry = ApiMetrics::registry(&config.cluster, &config.member.name)?;
    let api_metrics = Arc::new(ApiMetrics::register(&registry)?);
    let fencing = super::power_fencing::PowerFencing::open(&config, &registry)?;
    let membership = joining::resolve_identity(&config, &api_metrics, &logs).await?;
    let me = membership.id;
    if let Some(exchange) = &config.exchange {
        exchange::migrate_status(&config.directory, exchange);
    }
    let records = RecordFile::new(&config.directory, &config.cluster, me.0);
    leaving::inherit_record(&config.directory, &records)?;
    let record = records.read().map_err(|message| anyhow!(message))?;
    let engine = make_engine(&config, me)?;
    // Set up the replication certificate before anything starts the server.
    let cert_issuer = engine.as_ref().map(|engine| replication_tls::CertIssuer::new(&config, me, engine.as_ref())).transpose()?;
    if let Some(engine) = &engine {
        engine.replication_tls().set_runtime(traffic.clone());
    }
    let metrics = Arc::new(Metrics::new(Arc::clone(&api_metrics), me));
    let dns = crate::dns_file::open(&config.directory);
    let router = start_router(&config, &registry, traffic, Arc::clone(&dns))?;
    let (sender, events) = mpsc::channel(QUEUE_LEN);
    let operations = Operations::new(&config, process.clone(), engine.clone());
    let shared = Arc::new(new_shared(&config, &membership, in_pod.as_ref(), sender, &api_metrics, operations, traffic));
    let consensus = start_consensus(&config, &membership, &shared, engine.clone(), dns).await?;
    let raft = api_metrics.raft.clone();
    consensus.on_write(move |elapsed| raft.fsync(elapsed));
    // A witness needs no special handling of its pod's termination, because it has no server that outlives its agent. It shuts
    // down as it does outside Kubernetes, handing over the Raft leadership.
    let departure = in_pod
        .as_ref()
        .filter(|_| !config.witness)
        .map(|in_pod| Departure::new(&shared, &config, &membership, in_pod.scale_down_check()));
    // In a pod, a removed member joins again as a new one, because the StatefulSet determines the membership.
    joining::maintain_membership(&config, &membership, &shared, in_pod.is_some());
    members::start(&shared);
    crate::task::spawn(crate::builds::watch(Arc::clone(&shared)));
    if !config.witness {
        listener::connect(&config, &shared, engine.clone(), departure.clone())?;
    }
    operations::start(&shared);
    let standby = engine.as_ref().and_then(|engine| standby::Standby::start(&shared, engine));
    let records = spawn_record_writer(records, &shared, record.clone());
    let (state_tx, state_rx) = watch::channel(Arc::clone(&consensus.state().borrow().state));
    crate::task::spawn(crate::data::drill::serve(Arc::clone(&shared)));
    if let Some(engine) = &engine {
        crate::server::verify::start(&shared, engine.as_ref(), state_rx.clone());
        crate::warming::start(&shared, engine);
        passwords::start(&shared, engine, state_rx.clone());
        crate::security::user_accounts::start(&shared, engine, &config);
        crate::data::snapshot_barrier::init(&shared, engine);
        crate::task::spawn(crate::server::incidents::keep_saved(Arc::clone(&shared)));
        crate::task::spawn(crate::server::reachability::watch(Arc::clone(&shared)));
        crate::task::spawn(crate::server::errant::watch(Arc::clone(&shared), Arc::clone(engine)));
        cdc::start(&shared, engine, state_rx.clone());
        if let Some(source) = config.move_in.as_ref().filter(|source| source.logical) {
            crate::standby::logical::spawn(&shared, engine, source);
        }
        restore::resume(Preflight { shared: Arc::clone(&shared), engine: Some(Arc::clone(engine)) });
        crate::frontend::proxy_protocol::start(&config, engine, state_rx.clone(), router.handle());
        if let Some(cert_issuer) = cert_issuer {
            replication_tls::TlsManager::new(&shared, engine, state_rx.clone(), cert_issuer).start();
        }
        Prober { shared: Arc::clone(&shared), engine: Arc::clone(engine), state: state_rx }.start();
    }
    if config.is_backup_host() {
        crate::task::spawn(replication_tls::watch_peers(Arc::clone(&shared)));
    }
    let backend = Arc::new(ApiBridge::new(AgentBackend::new(&config, Arc::clone(&shared), engine.clone(), logs)));
    let journal = Journal::start(&config, &shared).context("cannot start the journal's thread")?;
    let api = {
        let operations = OperationsApi::new(&shared, Arc::<ApiBridge<AgentBackend>>::clone(&backend));
        let _traffic = traffic.enter();
        let certificates = ApiCertificates::of_member(membership.tls.clone(), consensus.state());
        let diagnostics = AgentDiagnostics::start(&config, &shared, engine.as_ref(), &journal, operations, traffic);
        let proxies = Arc::new(AgentProxyBackend::new(Arc::clone(&shared), engine.clone()));
        backend::serve(&config, certificates, backend, api_metrics, Some(diagnostics), Some(proxies))?
    };
    traffic.spawn(crate::frontend::exporter::serve(config.listen.host));
    certificate::watch(membership.tls.clone());
    crate::task::spawn(disk_reserve::maintain(config.directory.clone()));
    watch_signals(&shared, departure.as_ref(), engine.as_ref());
    if let Some(engine) = &engine {
        agent_handoff::on_signal(&shared, engine);
    }
    tracing::info!(
        member = config.member.name,
        cluster = config.cluster,
        record = status::summarize_record(&record),
        "Agent started"
    );
    let needs_reclone = shared.skips.borrow().are_pending(&record);
    let mut member = Member::new(
        MemberConfig {
            id: me,
            witness: config.witness,
            engine: config.engine,
            incarnation: regent_node::random::number(),
            database_address: config.database_address(),
            boot: regent_node::boot::id(),
            drain: Duration::from_millis(config.drain_ms),
        },
        record,
    );
    member.set_cloned_in(shared.skips.borrow().epoch);
    let outage = super::outage::OutageLog::open(&config.directory, &mut member);
    let (dead_man_tx, requests) = mpsc::channel(64);
    crate::task::spawn(super::execute::drive_dead_man_switch(Arc::clone(&shared), requests));
    // A pod has no other users.
    if in_pod.is_none() {
        crate::task::spawn(crate::data::exchange_check::watch(Arc::clone(&shared)));
    }
    let kube = in_pod.map(|in_pod| KubernetesReporter::start(in_pod, &shared, &config.directory, &registry)).transpose()?;
    let runtime = Runtime {
        shared: Arc::clone(&shared),
        config,
        member,
        coordinator: None,
        engine,
        standby,
        other_site: standby::site_check::start(&shared),
        state: consensus.state(),
        state_tx,
        leadership: consensus.leadership(),
        record_tx: records,
        dead_man_tx,
        local_events: needs_reclone.then_some(Event::Reclone).into_iter().collect(),
        next_token: 0,
        pending_orders: BTreeMap::new(),
        pending_renewals: BTreeMap::new(),
        sent_orders: BTreeMap::new(),
        early_renewals: Vec::new(),
        leader: None,
        server_exited: CancellationToken::new(),
        op_superseded: CancellationToken::new(),
        routing: Routing::new(regent_node::clock::now()),
        fencing,
        proxy_view: ProxyView::default(),
        router: router.handle(),
        probes: BTreeMap::new(),
        position_polled_ms: None,
        reclone_progress: None,
        leader_view: None,
        bootstrap_proposed_at: None,
        member_info_proposed_at: None,
        timings_differ_since: None,
        last_step_at: regent_node::clock::now(),
        published_epoch: None,
        departure,
        kube,
        metrics,
        span: FailoverSpan::default(),
        outage,
        journal,
        status_published_at: None,
        leader_view_fetched_at: None,
        done: false,
    };
    runtime.run(events).await;
    tracing::info!("Agent stopped");
    api.shutdown().await;
    router.shutdown().await;
    consensus.shutdown().await;
    Ok(prepare_exit(&shared, process.as_deref()).await)
}

/// In a rolling restart, ends the supervisor too, so that the service manager starts the installed one.
async fn prepare_exit(shared: &Shared, process: Option<&dyn HostProcess>) -> Exit {
    if !shared.operations.restarts_agent.load(Ordering::Relaxed) {
        return Exit::Shutdown;
    }
    if let Some(host) = shared.host.get().filter(|_| process.is_some_and(HostProcess::has_service_manager))
        && let Err(error) = host.call_supervisor(regent_supervisor::protocol::Rpc::Exit, SUPERVISOR_EXIT_TIMEOUT).await
    {
        tracing::warn!(%error, "The supervisor may keep running its previous version");
    }
    Exit::Restart
}

fn new_shared(
    config: &Config,
    membership: &Membership,
    in_pod: Option<&PodContext>,
    events: mpsc::Sender<Event>,
    metrics: &Arc<ApiMetrics>,
    operations: Operations,
    traffic: &Handle,
) -> Shared {
    let external = config.move_in.as_ref().filter(|source| source.is_primary());
    Shared {
        me: membership.id,
        directory_id: membership.directory_id,
        agent_dir: config.directory.clone(),
        exchange_dir: config.exchange().to_owned(),
        run_dir: config.database.as_ref().map_or(&config.directory, |database| &database.run_dir).clone(),
        stateful_set: in_pod.map(|in_pod| members::database_stateful_set(&in_pod.stateful_set(), config.witness).to_owned()),
        events,
        server_up: AtomicBool::new(false),
        suspended: AtomicBool::new(false),
        server_version: AtomicU32::new(0),
        serving: AtomicBool::new(false),
        wrote_last: AtomicBool::new(false),
        may_add_voter: AtomicBool::new(false),
        unattached_replicas: AtomicUsize::new(0),
        commit_delay: watch::Sender::default(),
        draining: watch::Sender::default(),
        scraped_ms: AtomicU64::new(0),
        disk_responds: AtomicBool::new(true),
        volume: watch::Sender::default(),
        operation_counter: AtomicU64::new(0),
        wake_probes: Notify::new(),
        exhaustion: crate::server::exhaustion::Exhaustion::default(),
        late_confirmations: Default::default(),
        saturation: crate::server::cpu_saturation::ServerSaturation::default(),
        poll_interval: watch::Sender::new(regent_core::pace::STATUS_POLL),
        crash_reason: watch::Sender::default(),
        incidents: crate::server::incidents::Incidents::load(&config.directory),
        log_readers: watch::Sender::default(),
        purge_warning: watch::Sender::default(),
        exchange_warning: watch::Sender::default(),
        schema_hazards: watch::Sender::default(),
        downgrade_warning: watch::Sender::default(),
        unreachable_reason: watch::Sender::default(),
        mount_error: watch::Sender::default(),
        errant_suspects: watch::Sender::default(),
        reported_transaction: watch::Sender::default(),
        skips: watch::Sender::new(crate::server::unapplied::Skips::load(&config.directory)),
        startup_action: watch::Sender::default(),
        quorum_lost: AtomicBool::new(false),
        may_hold_virtual_ip: AtomicBool::new(false),
        virtual_ip_checked_ms: AtomicU64::new(0),
        fencing: watch::Sender::default(),
        status_requested_ms: AtomicU64::new(0),
        last_loop_ms: AtomicU64::new(0),
        cached_status: RwLock::new(Arc::default()),
        consensus: OnceLock::new(),
        host: OnceLock::new(),
        rejoin_method: RwLock::default(),
        builds: watch::Sender::new(crate::builds::initial_builds()),
        // Start with `true`, because a previous agent may have left a replaced data directory.
        has_old_data: AtomicBool::new(true),
        serving_clone: AtomicBool::new(false),
        membership_status: RwLock::default(),
        conditions: Conditions::new(Arc::clone(metrics)),
        tls: membership.tls.clone(),
        password_rotation: RotationStatus::default(),
        password_recovery: in_pod.map(|_| PasswordRecovery::in_pod(config)).unwrap_or_default(),
        accounts: crate::security::user_accounts::UserAccounts::default(),
        snapshot_barrier: crate::data::snapshot_barrier::SnapshotBarrier::default(),
        verify: crate::server::verify::VerifyState::new(config.verify_percent),
        can_swap_data: AtomicBool::new(false),
        clears_cluster_marker: AtomicBool::new(false),
        db_tls: replication_tls::TlsStatus::default(),
        client_rules: crate::security::client_rules::RulesStatus::default(),
        cdc: crate::data::cdc::CdcStatus::default(),
        external: external.and_then(|source| regent_node::external::ExternalPrimary::new(source, &config.directory)),
        proxies: Proxies::new(membership.id, config.engine),
        preparation: Default::default(),
        warming: crate::warming::Warming::new(traffic.clone()),
        operations,
        demotion_prepare_time: watch::Sender::default(),
        migration: crate::standby::logical::MigrationHandle::default(),
    }
}

fn start_router(
    config: &Config,
    registry: &prometheus::Registry,
    traffic: &Handle,
    dns: Arc<DnsCache>,
) -> anyhow::Result<Router> {
    raise_file_limit();
    let _traffic = traffic.enter();
    let host = config.listen.host;
    let max_connections = regent_router::connections_that_fit(CONNECTIONS_MAX);
    if max_connections < CONNECTIONS_MAX {
        tracing::info!(max_connections, "The router's connection limit is reduced by the memory or open file limit");
    }
    let options = RouterOptions {
        read_write: SocketAddr::new(host, config.listen.read_write),
        read_only: config.listen.read_only.map(|port| SocketAddr::new(host, port)),
        speaks: if config.engine == EngineKind::Postgres { FirstSender::Client } else { FirstSender::Server },
        hold: Duration::from_millis(config.router_hold_ms),
        max_connections,
        max_held: HELD_CLIENTS_MAX,
        tells_origins: config.tell_client_addresses,
    };
    let virtual_ip = config.virtual_ip.as_ref().map(|virtual_ip| virtual_ip.address);
    Ok(Router::start_with_virtual_ip(options, registry, dns, config.router_allow.clone(), virtual_ip)?)
}

/// Raises the soft limit on open files, usually 1024, to the hard limit, because each routed client takes two.
fn raise_file_limit() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(%error, allowed = limit.current, "Cannot raise the open file limit for the router");
    }
}

async fn start_consensus(
    config: &Config,
    membership: &Membership,
    shared: &Arc<Shared>,
    engine: Option<Arc<dyn DatabaseEngine>>,
    dns: Arc<DnsCache>,
) -> anyhow::Result<Consensus> {
    quorum_loss::finish_recovery(config, membership).await?;
    let peers = config.members.iter().filter(|member| member.id != membership.id.0);
    let options = Options {
        id: membership.id,
        admitted: membership.admitted,
        cluster: config.cluster.clone(),
        raft_dir: joining::raft_dir(config),
        peers: peers.map(|member| (MemberId(member.id), member.peer.clone())).collect(),
        timings: Timings::of(&config.settings),
        tls: membership.tls.clone(),
        listen: SocketAddr::new(config.listen.host, config.listen.peer),
        handler: Arc::new(Handler { shared: Arc::clone(shared), engine, status_lock: Default::default() }),
    };
    let consensus = Consensus::start_with_dns(options, dns).await?;
    consensus.learn_addresses(&membership.peers);
    if shared.consensus.set(consensus.clone()).is_err() {
        bail!("the consensus was set twice");
    }
    watch_raft_failure(&consensus, shared);
    Ok(consensus)
}

/// Kills the server and exits if Raft fails permanently, because this member then has no right to write.
fn watch_raft_failure(consensus: &Consensus, shared: &Arc<Shared>) {
    let mut failure = consensus.failure();
    let shared = Arc::clone(shared);
    crate::task::spawn(async move {
        while failure.changed().await.is_ok() {
            let reason = failure.borrow().clone();
            if let Some(reason) = reason {
                fence_and_exit(&shared, &format!("Raft has stopped: {reason}")).await;
            }
        }
    });
}

/// Fences the server and exits the process, because the agent can no longer keep the protocol's guarantees.
pub(crate) async fn fence_and_exit(shared: &Shared, reason: &str) -> ! {
    tracing::error!(reason, "{}", Reason::AgentAborted.tag("The agent cannot continue; fencing the server"));
    if shared.host.get().is_some() {
        crate::server::ops::kill(shared).await;
    }
    std::process::exit(70)
}

/// Spawns a task that persists the member's newest durable state. A failed write ends the agent.
fn spawn_record_writer(file: RecordFile, shared: &Arc<Shared>, record: Record) -> watch::Sender<(u64, Record)> {
    let (sender, mut receiver) = watch::channel((0, record));
    let shared = Arc::clone(shared);
    crate::task::spawn(async move {
        while receiver.changed().await.is_ok() {
            let (seq, record) = receiver.borrow_and_update().clone();
            let file = file.clone();
            match tokio::task::spawn_blocking(move || file.write(&record)).await {
                Ok(Ok(())) => shared.send(Event::Member(Box::new(Input::Persisted { seq }))).await,
                Ok(Err(error)) => fence_and_exit(&shared, &format!("cannot write the agent's state file: {error}")).await,
                Err(error) => fence_and_exit(&shared, &format!("cannot write the agent's state file: {error}")).await,
            }
        }
    });
    sender
}

/// Handles SIGTERM and SIGINT. In a pod, a signal to the agent alone means an upgrade: the server keeps running, and the next
/// agent takes over the lease. The pod's termination arrives through the supervisor instead, because sidecars are signalled only
/// after the database container has exited.
fn watch_signals(shared: &Arc<Shared>, departure: Option<&Arc<Departure>>, engine: Option<&Arc<dyn DatabaseEngine>>) {
    use tokio::signal::unix::{SignalKind, signal};
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let (shared, departure, engine) = (Arc::clone(shared), departure.cloned(), engine.cloned());
        crate::task::spawn(async move {
            let Ok(mut signals) = signal(kind) else { return };
            while signals.recv().await.is_some() {
                if let Some(departure) = &departure {
                    departure.finish().await;
                    if let Some(engine) = &engine {
                        agent_handoff::on_exit(&shared, engine.as_ref()).await;
                    }
                    tracing::info!("Exit requested: the server keeps running, and the next agent takes over its lease");
                    std::process::exit(0);
                }
                tracing::info!("Shutdown requested: handing over this member's roles first");
                shared.operations.restarts_agent.store(false, Ordering::Relaxed);
                shared.send(Event::Stop).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use regent_node::config::TlsFiles;
    use regent_node::setup::load_tls;

    use super::*;

    const CONFIG: &str = r#"
cluster: demo
engine: mysql
member: { id: 1, name: m1 }
directory: /tmp/agent
listen: { host: 127.0.0.1, peer: 1, api: 2, read_write: 3 }
members: [{ id: 1, name: m1, peer: "127.0.0.1:1", api: "127.0.0.1:2", database: "127.0.0.1:4" }]
database: { data_dir: /d, run_dir: /r, port: 4, admin_password_file: /a, replication_password_file: /b }
supervisor: { socket: /s }
tls: { development: /tls }
"#;

    #[test]
    fn agents_starting_concurrently_share_one_development_ca() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("regent.yaml");
        std::fs::write(&path, CONFIG).expect("written");
        let mut config = Config::load(&path).expect("load the configuration");
        // Repeat, because the race does not occur every time.
        for round in 0..10 {
            config.tls = TlsFiles::Development { development: dir.path().join(format!("tls{round}")) };
            let barrier = Barrier::new(3);
            let start = |id: u64| {
                barrier.wait();
                load_tls(&config, Some(MemberId(id))).expect("a certificate").view().signed_by.clone()
            };
            let [first, second, third] = thread::scope(|scope| {
                let agents = [1, 2, 3].map(|id| scope.spawn(move || start(id)));
                agents.map(|agent| agent.join().expect("join the thread"))
            });
            assert!(first == second && first == third, "{first}, {second}, {third}");
        }
    }
}
