//! Putting an agent together: everything that can be refused is refused before a server is touched.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock, RwLock};
use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use regent_api::Metrics as Figures;
use regent_consensus::{Consensus, Holder, Options, Timings, Tls, certs};
use regent_core::member::{Input, Member, MemberConfig, Record};
use regent_core::{EngineKind, MemberId};
use regent_engine::traits::DatabaseEngine;
use regent_engine::{Mariadb, Mysql, Postgres};
use regent_router::{Router, RouterOptions, Speaks};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use tokio::runtime::Handle;
use tokio::sync::{Notify, mpsc, watch};
use tokio_util::sync::CancellationToken;

use super::handler::Handler;
use super::joining::{self, Place};
use super::leaving::{self, Departure};
use super::passwords::{self, Changing};
use super::probes::Prober;
use super::renewal::Lost;
use super::routing::Routing;
use super::span::FailoverSpan;
use super::{
    Event, QUEUE, Runtime, Shared, alone, certificate, changes, hand_on, listener, members, restoring, snapshot, stand_by, wire,
};
use crate::api_certificates::ApiCertificates;
use crate::at_home::AtHome;
use crate::backend::{self, AgentBackend};
use crate::conditions::Conditions;
use crate::config::{Config, TlsFiles};
use crate::kubernetes::{InPod, Outside};
use crate::logs::LogControl;
use crate::metrics::Metrics;
use crate::record_file::RecordFile;
use crate::{exchange, reserve};

/// Routers' limits: far above what a member's server takes.
const CONNECTIONS_MAX: usize = 20_000;
const HELD_MAX: usize = 5_000;

/// Runs an agent until it is asked to stop; what clients send is served on `traffic`.
pub(crate) async fn run(config: Config, logs: LogControl, in_pod: Option<InPod>, traffic: &Handle) -> anyhow::Result<()> {
    let config = Arc::new(config);
    crate::ports::keep(config.server_ports());
    super::beat::agree(&config.cluster);
    std::fs::create_dir_all(&config.directory).with_context(|| format!("cannot make {}", config.directory.display()))?;
    reserve::open(&config.directory);
    // Whatever else is wrong with the settings shows before a cluster is asked for anything.
    check(&config)?;
    if let Some(said) = crate::unread::settings(&config) {
        tracing::info!("{said}");
    }
    let registry = Figures::registry(&config.cluster, &config.member.name)?;
    let figures = Arc::new(Figures::register(&registry)?);
    let place = joining::find_place(&config, &figures, &logs).await?;
    let me = place.id;
    if let Some(exchange) = &config.exchange {
        exchange::bring(&config.directory, exchange);
    }
    let records = RecordFile::new(&config.directory, &config.cluster, me.0);
    leaving::keep_promises(&config.directory, &records)?;
    let record = records.read().map_err(|message| anyhow!(message))?;
    let engine = make_engine(&config, me)?;
    // Before anything starts the server.
    let certifier = engine.as_ref().map(|engine| wire::Certifier::new(&config, me, engine.as_ref())).transpose()?;
    if let Some(engine) = &engine {
        engine.wire().carry_on(traffic.clone());
    }
    let metrics = Arc::new(Metrics::new(Arc::clone(&figures), me));
    let router = start_router(&config, &registry, traffic)?;
    let (sender, events) = mpsc::channel(QUEUE);
    let shared = Arc::new(share(&config, &place, in_pod.as_ref(), sender, &figures));
    let consensus = start_consensus(&config, &place, &shared, engine.clone()).await?;
    let raft = figures.raft.clone();
    consensus.on_write(move |took| raft.fsync(took));
    let departure = in_pod.as_ref().map(|in_pod| Departure::new(&shared, &config, &place, in_pod.tenure()));
    // Who is a member of a pod's cluster is for its StatefulSet to say.
    joining::belong(&config, &place, &shared, in_pod.is_some());
    members::keep(&shared);
    if !config.witness {
        listener::connect(&config, &shared, engine.clone(), departure.clone())?;
    }
    let stand_by = engine.as_ref().and_then(|engine| stand_by::StandBy::start(&shared, engine));
    let records = write_records(records, &shared, record.clone());
    let (plain_state, plain) = watch::channel(Arc::clone(&consensus.state().borrow().state));
    if let Some(engine) = &engine {
        super::verify::start(&shared, engine.as_ref(), plain.clone());
        passwords::keep(&shared, engine, plain.clone());
        super::people::keep(&shared, engine, &config);
        super::cut::keep(&shared, engine);
        changes::keep(&shared, engine, plain.clone());
        if let Some(move_in) = config.move_in.as_ref().filter(|move_in| move_in.logical) {
            super::logical::keep(&shared, engine, move_in);
        }
        restoring::resume(&shared);
        super::origins::keep(&config, engine, plain.clone(), router.handle());
        if let Some(certifier) = certifier {
            wire::Keeper::new(&shared, engine, plain.clone(), certifier).start();
        }
        Prober { shared: Arc::clone(&shared), engine: Arc::clone(engine), state: plain }.start();
    }
    let backend = Arc::new(AtHome::new(AgentBackend::new(Arc::clone(&shared), engine.clone(), logs)));
    let api = {
        let _traffic = traffic.enter();
        let certificates = ApiCertificates::of_member(place.tls.clone(), consensus.state());
        backend::serve(&config, certificates, backend, figures)?
    };
    certificate::keep(place.tls.clone());
    tokio::spawn(reserve::keep(config.directory.clone()));
    watch_signals(&shared, departure.as_ref(), engine.as_ref());
    if let Some(engine) = &engine {
        hand_on::when_asked(&shared, engine);
    }
    tracing::info!(member = %shared.me, cluster = config.cluster, record = snapshot::words(&record), "Agent runs");
    let mut member = Member::new(
        MemberConfig {
            id: me,
            witness: config.witness,
            engine: config.engine,
            incarnation: crate::random::number(),
            database_address: config.database_address(),
            boot: crate::boot::number(),
            drain: Duration::from_millis(config.drain_ms),
        },
        record,
    );
    let outage = super::outage::OutageLog::open(&config.directory, &mut member);
    let (switch, asks) = mpsc::channel(64);
    tokio::spawn(super::act::drive_switch(Arc::clone(&shared), asks));
    let outside = in_pod.map(|in_pod| Outside::start(in_pod, &shared, &config.directory, &registry)).transpose()?;
    let runtime = Runtime {
        shared: Arc::clone(&shared),
        config,
        member,
        coordinator: None,
        engine,
        stand_by,
        state: consensus.state(),
        plain_state,
        leadership: consensus.leadership(),
        records,
        switch,
        local: std::collections::VecDeque::new(),
        next_token: 0,
        answers: BTreeMap::new(),
        renewals: BTreeMap::new(),
        early: Vec::new(),
        leader: None,
        exited: CancellationToken::new(),
        superseded: CancellationToken::new(),
        routing: Routing::new(crate::clock::now()),
        router: router.handle(),
        probes: BTreeMap::new(),
        held_ms: None,
        reclone_progress: None,
        leader_view: None,
        create_proposed: None,
        described: None,
        published: None,
        departure,
        outside,
        metrics,
        span: FailoverSpan::default(),
        outage,
        wanted: None,
        fetched: None,
        done: false,
    };
    runtime.turn(events).await;
    tracing::info!("Agent ends");
    api.shutdown().await;
    router.shutdown().await;
    consensus.shutdown().await;
    Ok(())
}

/// What [`run`] would refuse, without starting anything.
pub(crate) fn check(config: &Config) -> anyhow::Result<()> {
    regent_consensus::tls::install_provider();
    check_engine(config)?;
    if !matches!(config.tls, TlsFiles::Development { .. }) {
        load_tls(config, config.written_id())?;
    }
    Ok(())
}

/// The same, but for the certificates.
pub(crate) fn check_engine(config: &Config) -> anyhow::Result<()> {
    make_engine(config, config.written_id().unwrap_or(MemberId(1))).map(drop)
}

/// What the loop and its tasks share.
fn share(config: &Config, place: &Place, in_pod: Option<&InPod>, events: mpsc::Sender<Event>, figures: &Arc<Figures>) -> Shared {
    let stands_by = config.move_in.as_ref().filter(|move_in| move_in.is_primary());
    Shared {
        me: place.id,
        directory: place.directory,
        home: config.directory.clone(),
        exchange: config.exchange().to_owned(),
        run_dir: config.database.as_ref().map_or(&config.directory, |database| &database.run_dir).clone(),
        stateful_set: in_pod.map(InPod::stateful_set),
        events,
        server_up: AtomicBool::new(false),
        server_version: AtomicU32::new(0),
        serving: AtomicBool::new(false),
        wrote_last: AtomicBool::new(false),
        shut_out: AtomicUsize::new(0),
        commit_delay: watch::Sender::default(),
        draining: watch::Sender::default(),
        cluster_glanced: AtomicU64::new(0),
        disk_answers: AtomicBool::new(true),
        volume: watch::Sender::default(),
        generation: AtomicU64::new(0),
        probe_now: Notify::new(),
        crowd: super::crowd::Crowd::default(),
        status_pace: watch::Sender::new(regent_core::pace::LOOK),
        broken: watch::Sender::default(),
        outgrown: watch::Sender::default(),
        aid: watch::Sender::default(),
        cut_off: AtomicBool::new(false),
        cluster_wanted: AtomicU64::new(0),
        turned_ms: AtomicU64::new(0),
        snapshot: RwLock::new(Arc::default()),
        consensus: OnceLock::new(),
        host: OnceLock::new(),
        rejoin: RwLock::default(),
        // One may be left from before.
        old_kept: AtomicBool::new(true),
        donating: AtomicBool::new(false),
        membership: RwLock::default(),
        conditions: Conditions::new(Arc::clone(figures)),
        tls: place.tls.clone(),
        changing: Changing::default(),
        passwords: in_pod.map(|_| Lost::in_pod(config)).unwrap_or_default(),
        people: super::people::People::default(),
        cutting: super::cut::Cutting::default(),
        verify: super::verify::Verifying::new(config.verify_percent),
        takes_in: AtomicBool::new(false),
        disowns: AtomicBool::new(false),
        wire: wire::Told::default(),
        clients: super::clients::Known::default(),
        changes: super::changes::Told::default(),
        outside: stands_by.and_then(|move_in| stand_by::Known::new(move_in, &config.directory)),
        moving_in: super::logical::MovingIn::default(),
    }
}

/// The engine of the member's own server.
pub(crate) fn make_engine(config: &Config, me: MemberId) -> anyhow::Result<Option<Arc<dyn DatabaseEngine>>> {
    let Some(engine) = config.engine_config(me).map_err(|message| anyhow!(message))? else { return Ok(None) };
    let engine = engine_of(config.engine, engine)?;
    if let Some(move_in) = &config.move_in {
        stand_by::Known::introduce(&*engine, move_in);
    }
    Ok(Some(engine))
}

/// The engine of a server that is described by `config`.
pub(crate) fn engine_of(kind: EngineKind, config: regent_engine::Config) -> anyhow::Result<Arc<dyn DatabaseEngine>> {
    Ok(match kind {
        EngineKind::Mysql => Arc::new(Mysql::new(config)?),
        EngineKind::Mariadb => Arc::new(Mariadb::new(config)?),
        EngineKind::Postgres => Arc::new(Postgres::new(config)?),
    })
}

/// The certificate of member `id`; of a newcomer where it has none yet.
pub(super) fn load_tls(config: &Config, id: Option<MemberId>) -> anyhow::Result<Tls> {
    let holder = id.map_or(Holder::Newcomer, Holder::Member);
    Ok(match &config.tls {
        TlsFiles::Files { ca, cert, key } => Tls::load(ca, cert, key)?,
        TlsFiles::Authority { ca, ca_key } => Tls::issue(ca, ca_key, &config.cluster, holder)?,
        TlsFiles::Development { development } => {
            let members: Vec<(u64, String)> = config.members.iter().map(|member| (member.id, member.name.clone())).collect();
            // Agents that start together on one machine: whoever comes second takes what the first has made.
            std::fs::create_dir_all(development).with_context(|| format!("cannot make {}", development.display()))?;
            let folder = std::fs::File::open(development)?;
            folder.lock().with_context(|| format!("cannot lock {}", development.display()))?;
            certs::create(development, &config.cluster, &members)?;
            drop(folder);
            tracing::warn!(directory = %development.display(), "Development certificates: not for production");
            Tls::issue(&development.join("ca.pem"), &development.join("ca.key"), &config.cluster, holder)?
        }
    })
}

fn start_router(config: &Config, registry: &prometheus::Registry, traffic: &Handle) -> anyhow::Result<Router> {
    allow_open_files();
    let _traffic = traffic.enter();
    let host = config.listen.host;
    let max_connections = regent_router::connections_that_fit(CONNECTIONS_MAX);
    if max_connections < CONNECTIONS_MAX {
        tracing::info!(max_connections, "The router takes fewer clients than it could: memory or open files are limited");
    }
    let options = RouterOptions {
        read_write: SocketAddr::new(host, config.listen.read_write),
        read_only: config.listen.read_only.map(|port| SocketAddr::new(host, port)),
        speaks: if config.engine == EngineKind::Postgres { Speaks::Client } else { Speaks::Server },
        hold: Duration::from_millis(config.router_hold_ms),
        max_connections,
        max_held: HELD_MAX,
        tells_origins: config.tell_client_addresses,
    };
    Ok(Router::start(options, registry)?)
}

/// A forwarded client takes two open files; the usual limit is 1024 until a process asks for more.
fn allow_open_files() {
    let limit = getrlimit(Resource::Nofile);
    if let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: limit.maximum, ..limit }) {
        tracing::warn!(%error, allowed = limit.current, "The router cannot have more open files");
    }
}

async fn start_consensus(
    config: &Config,
    place: &Place,
    shared: &Arc<Shared>,
    engine: Option<Arc<dyn DatabaseEngine>>,
) -> anyhow::Result<Consensus> {
    alone::obey(config, place).await?;
    let peers = config.members.iter().filter(|member| member.id != place.id.0);
    let options = Options {
        id: place.id,
        admitted: place.admitted,
        cluster: config.cluster.clone(),
        raft_dir: joining::raft_dir(config),
        peers: peers.map(|member| (MemberId(member.id), member.peer.clone())).collect(),
        timings: Timings::of(&config.settings),
        tls: place.tls.clone(),
        listen: SocketAddr::new(config.listen.host, config.listen.peer),
        handler: Arc::new(Handler { shared: Arc::clone(shared), engine, showing: Default::default() }),
    };
    let consensus = Consensus::start(options).await?;
    consensus.learn_addresses(&place.peers);
    if shared.consensus.set(consensus.clone()).is_err() {
        bail!("the consensus was set twice");
    }
    watch_failure(&consensus, shared);
    Ok(consensus)
}

/// Raft that has ended for good leaves this member without a right to write: the server is killed, the process ends.
fn watch_failure(consensus: &Consensus, shared: &Arc<Shared>) {
    let mut failure = consensus.failure();
    let shared = Arc::clone(shared);
    tokio::spawn(async move {
        while failure.changed().await.is_ok() {
            let reason = failure.borrow().clone();
            if let Some(reason) = reason {
                die(&shared, &format!("Raft has ended: {reason}")).await;
            }
        }
    });
}

/// Fences, and ends the process: a promise that cannot be kept must not be made.
pub(super) async fn die(shared: &Shared, reason: &str) -> ! {
    tracing::error!(reason, "The agent cannot go on; fencing the server");
    if shared.host.get().is_some() {
        super::ops::kill(shared).await;
    }
    std::process::exit(70)
}

/// Writes records one after the other, always the newest; a write that fails ends the agent.
fn write_records(file: RecordFile, shared: &Arc<Shared>, record: Record) -> watch::Sender<(u64, Record)> {
    let (sender, mut receiver) = watch::channel((0, record));
    let shared = Arc::clone(shared);
    tokio::spawn(async move {
        while receiver.changed().await.is_ok() {
            let (seq, record) = receiver.borrow_and_update().clone();
            let file = file.clone();
            match tokio::task::spawn_blocking(move || file.write(&record)).await {
                Ok(Ok(())) => shared.send(Event::Member(Box::new(Input::Persisted { seq }))).await,
                Ok(Err(error)) => die(&shared, &format!("cannot write the member's record: {error}")).await,
                Err(error) => die(&shared, &format!("cannot write the member's record: {error}")).await,
            }
        }
    });
    sender
}

/// A pod's end reaches us through the supervisor: sidecars are told to stop after the database's container has ended. A signal to
/// the agent alone is its upgrade; the server runs on, and the next agent takes the lease over.
fn watch_signals(shared: &Arc<Shared>, departure: Option<&Arc<Departure>>, engine: Option<&Arc<dyn DatabaseEngine>>) {
    use tokio::signal::unix::{SignalKind, signal};
    for kind in [SignalKind::terminate(), SignalKind::interrupt()] {
        let (shared, departure, engine) = (Arc::clone(shared), departure.cloned(), engine.cloned());
        tokio::spawn(async move {
            let Ok(mut signals) = signal(kind) else { return };
            while signals.recv().await.is_some() {
                if let Some(departure) = &departure {
                    departure.finish().await;
                    if let Some(engine) = &engine {
                        hand_on::at_end(&shared, engine.as_ref()).await;
                    }
                    tracing::info!("Asked to end: the server runs on, the next agent takes its lease over");
                    std::process::exit(0);
                }
                tracing::info!("Asked to stop: hands over first");
                shared.send(Event::Stop).await;
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::thread;

    use super::*;

    const SETTINGS: &str = r#"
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
    fn agents_that_start_at_once_on_an_empty_folder_share_one_development_ca() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("regent.yaml");
        std::fs::write(&path, SETTINGS).expect("written");
        let mut config = Config::load(&path).expect("good settings");
        // They do not meet each time.
        for round in 0..10 {
            config.tls = TlsFiles::Development { development: dir.path().join(format!("tls{round}")) };
            let together = Barrier::new(3);
            let start = |id: u64| {
                together.wait();
                load_tls(&config, Some(MemberId(id))).expect("a certificate").view().signed_by.clone()
            };
            let [first, second, third] = thread::scope(|scope| {
                let agents = [1, 2, 3].map(|id| scope.spawn(move || start(id)));
                agents.map(|agent| agent.join().expect("it starts"))
            });
            assert!(first == second && first == third, "{first}, {second}, {third}");
        }
    }
}
