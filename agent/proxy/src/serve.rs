//! Starts the proxy, accepts clients, and drains at shutdown.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use bytes::BytesMut;
use regent_access::AllowList;
use regent_connlimit::{Eviction, Limiter, Limits, Slot};
use regent_core::EngineKind;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use socket2::SockRef;
use tokio::net::{TcpListener, TcpStream};
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{sleep, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::args::Args;
use crate::attachment::Wanted;
use crate::error::Cause;
use crate::mysql::Mysql;
use crate::peer::{Peer, Side};
use crate::postgres::Postgres;
use crate::protocol::Protocol;
use crate::shared::Shared;
use crate::{agent_watch, session, status, tls};

const THREADS_MAX: usize = 4;
/// File descriptors reserved for connections to the agents, the status port and files.
const RESERVED_DESCRIPTORS: u64 = 128;
const BACKLOG: i32 = 4096;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// After the drain timeout, sessions have this long to send their error.
const SHUTDOWN_GRACE: Duration = Duration::from_millis(200);

/// Runs the proxy until SIGTERM or SIGINT.
pub fn run(args: Args) -> anyhow::Result<()> {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let threads = args.threads.map_or_else(|| (cpus / 2).clamp(1, THREADS_MAX), usize::from);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build()?;
    let result = runtime.block_on(serve(Arc::new(Shared::new(args)?)));
    // A DNS lookup must not delay the exit.
    runtime.shutdown_background();
    result
}

async fn serve(shared: Arc<Shared>) -> anyhow::Result<()> {
    let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
    let (listener, started) = (listen(shared.args.listen).await?, CancellationToken::new());
    let read_only = match shared.args.read_only_listen {
        Some(address) => Some(listen(address).await?),
        None => None,
    };
    if let Some(address) = shared.args.status_listen {
        tokio::spawn(status::serve(Arc::clone(&shared), listen(address).await?, started.clone()));
    }
    agent_watch::start(&shared);
    tokio::spawn(tls::renew(Arc::clone(&shared)));
    tokio::spawn(announce_start(Arc::clone(&shared), started));
    let sessions = TaskTracker::new();
    tokio::select! {
        () = accept_clients(&shared, listener, read_only, &sessions) => {}
        _ = terminate.recv() => {}
        _ = interrupt.recv() => {}
    }
    tracing::info!(sessions = shared.metrics.sessions.get(), "Shutting down: waiting for open transactions");
    shared.stop.cancel();
    sessions.close();
    tokio::select! {
        _ = timeout(shared.args.drain_timeout + SHUTDOWN_GRACE, sessions.wait()) => {}
        _ = interrupt.recv() => {}
    }
    Ok(())
}

async fn announce_start(shared: Arc<Shared>, started: CancellationToken) {
    if !shared.wait_for_route(|route| route.has_server().then_some(route.server_lacks_tls)).await {
        shared.tls_identity().await;
    }
    tracing::info!(address = %shared.args.listen, "Ready for clients");
    started.cancel();
}

async fn listen(address: SocketAddr) -> anyhow::Result<TcpListener> {
    let listener = TcpListener::bind(address).await.with_context(|| format!("cannot listen on {address}"))?;
    SockRef::from(&listener).listen(BACKLOG)?;
    Ok(listener)
}

pub(crate) async fn accept(listener: &TcpListener) -> (TcpStream, SocketAddr) {
    loop {
        match listener.accept().await {
            Ok(accepted) => return accepted,
            Err(error) => tracing::warn!(%error, "Cannot accept a connection"),
        }
        sleep(ACCEPT_PAUSE).await;
    }
}

async fn accept_clients(shared: &Arc<Shared>, listener: TcpListener, read_only: Option<TcpListener>, sessions: &TaskTracker) {
    let limit = connection_limit(shared.args.max_connections);
    // Only connections that have not logged in can be evicted.
    let limiter = Limiter::new(Limits { all: limit, each: limit, yields: Eviction::Oldest });
    let allowed = AllowList::new(shared.args.allow.clone());
    loop {
        let ((stream, from), wanted) = tokio::select! {
            client = accept(&listener) => (client, Wanted::Primary { since: None }),
            Some(client) = async { Some(accept(read_only.as_ref()?).await) } => (client, Wanted::Replica),
        };
        if !allowed.admits(from.ip()) {
            shared.metrics.denied_connections.inc();
            regent_net::socket::reset(stream);
            continue;
        }
        match limiter.acquire(from.ip()) {
            Some(slot) => {
                drop(sessions.spawn(serve_client(Arc::clone(shared), Peer::new(Side::Client, stream), from, slot, wanted)))
            }
            None => refuse(shared, &stream),
        }
    }
}

fn refuse(shared: &Shared, stream: &TcpStream) {
    const MESSAGE: &str = "regent proxy has reached --max-connections";
    shared.metrics.refused_connections.inc();
    let mut error = BytesMut::new();
    match shared.route.borrow().engine {
        Some(EngineKind::Postgres) => Postgres::write_refusal(MESSAGE, &mut error),
        Some(_) => Mysql::write_refusal(MESSAGE, &mut error),
        None => {}
    }
    let _closes_anyway = SockRef::from(stream).send(&error);
}

async fn serve_client(shared: Arc<Shared>, client: Peer, from: SocketAddr, slot: Slot, wanted: Wanted) {
    let engine = tokio::select! {
        engine = timeout(shared.args.hold_timeout, shared.wait_for_route(|route| route.engine)) => engine,
        () = slot.evicted() => return shared.metrics.refused_connections.inc(),
        () = shared.stop.cancelled() => return,
    };
    match engine {
        Ok(EngineKind::Postgres) => session::serve::<Postgres>(&shared, client, from, slot, wanted).await,
        Ok(_) => session::serve::<Mysql>(&shared, client, from, slot, wanted).await,
        Err(_) => shared.metrics.count_closed(Cause::NoPrimary),
    }
}

/// Raises the open file limit, and returns how many of the `wanted` sessions fit. Each needs two descriptors.
fn connection_limit(wanted: u32) -> usize {
    let maximum = getrlimit(Resource::Nofile).maximum;
    let _checked_below = setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum });
    let possible = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX).saturating_sub(RESERVED_DESCRIPTORS) / 2;
    if possible < u64::from(wanted) {
        tracing::warn!(possible, "--max-connections needs more open files: raise LimitNOFILE or `ulimit -Hn`");
    }
    possible.clamp(1, wanted.into()) as usize
}
