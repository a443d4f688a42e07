//! `regent-controller databases`: health endpoints, leader election, and the `Database` reconciler on the leader.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use regent_controller::client::Clients;
use regent_controller::database::defaults::Defaults;
use regent_controller::database::kind::Backup;
use regent_controller::database::metrics::DatabaseMetrics;
use regent_controller::database::watch;
use regent_controller::election::Election;
use regent_controller::health::Heartbeat;
use regent_controller::http::{Port, Reply, Service, reply};
use regent_controller::names;
use tokio_util::sync::CancellationToken;

use super::args::DatabasesArgs;
use super::signals::shutdown_signal;

/// `/healthz` fails if the election loop stalls this long. The loop runs every few seconds, even while the API server is down.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);

struct Health {
    election: Arc<Heartbeat>,
    metrics: Arc<DatabaseMetrics>,
}

pub(crate) async fn run(args: DatabasesArgs) -> anyhow::Result<()> {
    let clients = Clients::from_environment().await.context("find the API server")?;
    let http = Port::open(args.http_port).await.with_context(|| format!("open the HTTP port {}", args.http_port))?;
    let (election, reconciles, stop) = (Arc::new(Heartbeat::new()), Arc::new(Heartbeat::new()), CancellationToken::new());
    let metrics = Arc::new(DatabaseMetrics::default());
    let health = Health { election: Arc::clone(&election), metrics: Arc::clone(&metrics) };
    tokio::spawn(http.serve(None, Arc::new(health), stop.clone()));
    let (leader_sender, mut is_leader) = tokio::sync::watch::channel(false);
    let candidate = Election::new(clients.acting.clone(), &args.namespace, &args.lease, &args.name);
    tokio::spawn(candidate.run(leader_sender, election, stop.clone()));
    let namespaces: Vec<String> = args.watch_namespaces.into_iter().filter(|name| !name.is_empty()).collect();
    let non_empty = |name: Option<String>| name.filter(|name| !name.is_empty());
    let (secret, key_secret) = (non_empty(args.backup_secret), non_empty(args.backup_key_secret));
    let backup = Backup { store: args.backup_store, secret, key_secret, ..Backup::default() };
    let defaults = Defaults { backup, image: args.image };
    let work = async {
        while is_leader.wait_for(|leading| *leading).await.is_ok() {
            tracing::info!("reconciling databases");
            let mut lost = is_leader.clone();
            tokio::select! {
                () = watch::run(clients.clone(), &namespaces, names::API_PORT, defaults.clone(), Arc::clone(&metrics), Arc::clone(&reconciles)) => {}
                _ = lost.wait_for(|leading| !leading) => tracing::warn!("another replica reconciles databases now"),
            }
        }
    };
    let shutdown = shutdown_signal()?;
    tokio::select! {
        () = work => {}
        () = shutdown => {}
    }
    tracing::info!("shutting down");
    stop.cancel();
    Ok(())
}

impl Service for Health {
    fn handle_request(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply> {
        let stalled = self.election.age().is_some_and(|age| age > STALL_TIMEOUT);
        let response = match request.uri().path() {
            "/healthz" if stalled => {
                reply(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "the leader election loop is stalled\n")
            }
            "/healthz" => reply(StatusCode::OK, "text/plain", "ok\n"),
            "/metrics" => match self.metrics.encode() {
                Ok(text) => reply(StatusCode::OK, prometheus::TEXT_FORMAT, text),
                Err(error) => reply(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", format!("encode the metrics: {error}\n")),
            },
            _ => reply(StatusCode::NOT_FOUND, "text/plain", "see /healthz and /metrics\n"),
        };
        Box::pin(std::future::ready(response))
    }
}
