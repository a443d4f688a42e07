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
use regent_controller::database::metrics::Figures;
use regent_controller::database::watch;
use regent_controller::election::Election;
use regent_controller::health::Pulse;
use regent_controller::http::{Port, Reply, Service, reply};
use regent_controller::names;
use tokio_util::sync::CancellationToken;

use super::args::DatabasesArgs;
use super::signals::told_to_stop;

/// The election's loop turns every few seconds, also while the API server is away.
const STUCK: Duration = Duration::from_secs(180);

struct Health {
    election: Arc<Pulse>,
    figures: Arc<Figures>,
}

pub(crate) async fn run(args: DatabasesArgs) -> anyhow::Result<()> {
    let clients = Clients::from_environment().await.context("find the API server")?;
    let http = Port::open(args.http_port).await.with_context(|| format!("open the HTTP port {}", args.http_port))?;
    let (election, looks, stop) = (Arc::new(Pulse::new()), Arc::new(Pulse::new()), CancellationToken::new());
    let figures = Arc::new(Figures::default());
    let health = Health { election: Arc::clone(&election), figures: Arc::clone(&figures) };
    tokio::spawn(http.serve(None, Arc::new(health), stop.clone()));
    let (leads, mut led) = tokio::sync::watch::channel(false);
    let candidate = Election::new(clients.acting.clone(), &args.namespace, &args.lease, &args.name);
    tokio::spawn(candidate.run(leads, election, stop.clone()));
    let namespaces: Vec<String> = args.watch_namespaces.into_iter().filter(|name| !name.is_empty()).collect();
    let given = |name: Option<String>| name.filter(|name| !name.is_empty());
    let (secret, key_secret) = (given(args.backup_secret), given(args.backup_key_secret));
    let backup = Backup { store: args.backup_store, secret, key_secret, ..Backup::default() };
    let defaults = Defaults { backup, image: args.image };
    let work = async {
        while led.wait_for(|leads| *leads).await.is_ok() {
            tracing::info!("reconciling databases");
            let mut lost = led.clone();
            tokio::select! {
                () = watch::run(clients.clone(), &namespaces, names::API_PORT, defaults.clone(), Arc::clone(&figures), Arc::clone(&looks)) => {}
                _ = lost.wait_for(|leads| !leads) => tracing::warn!("another replica reconciles databases now"),
            }
        }
    };
    let told = told_to_stop()?;
    tokio::select! {
        () = work => {}
        () = told => {}
    }
    tracing::info!("stops");
    stop.cancel();
    Ok(())
}

// === impl Health ===

impl Service for Health {
    fn answer(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply> {
        let stuck = self.election.age().is_some_and(|age| age > STUCK);
        let answer = match request.uri().path() {
            "/healthz" if stuck => reply(StatusCode::SERVICE_UNAVAILABLE, "text/plain", "the leader election loop is stalled\n"),
            "/healthz" => reply(StatusCode::OK, "text/plain", "ok\n"),
            "/metrics" => match self.figures.encode() {
                Ok(text) => reply(StatusCode::OK, prometheus::TEXT_FORMAT, text),
                Err(error) => reply(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", format!("encode the metrics: {error}\n")),
            },
            _ => reply(StatusCode::NOT_FOUND, "text/plain", "see /healthz and /metrics\n"),
        };
        Box::pin(std::future::ready(answer))
    }
}
