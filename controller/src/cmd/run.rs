//! `regent-controller run`: webhook and health endpoints on every replica, and the reconciler on the leader.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use futures_util::future::BoxFuture;
use hyper::body::Incoming;
use hyper::{Request, StatusCode};
use regent_controller::client::Clients;
use regent_controller::cluster::reconciler::Reconciler;
use regent_controller::cluster::secrets::Tokens;
use regent_controller::cluster::watch::{self, Scope};
use regent_controller::election::Election;
use regent_controller::events::Events;
use regent_controller::health::Heartbeat;
use regent_controller::http::{Port, Reply, Service, reply};
use regent_controller::metrics::Metrics;
use regent_controller::webhook::Webhook;
use regent_controller::webhook::certificates::Lifetimes;
use regent_controller::webhook::renewal::{self, SelfSignedCa, Source};
use regent_controller::webhook::serving::Serving;
use regent_controller::webhook::store::Store;
use regent_controller::{names, policy};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::args::RunArgs;
use super::signals::shutdown_signal;

/// A loop without progress for this long makes the process unhealthy.
const STALL_TIMEOUT: Duration = Duration::from_secs(180);
/// Delay before the reconciler restarts.
const RESTART_DELAY: Duration = Duration::from_secs(2);
/// How long a shutdown waits for running tasks.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);

/// The state behind `/healthz`, `/readyz` and `/metrics`.
struct Health {
    metrics: Arc<Metrics>,
    serving_cert: Arc<Serving>,
    renewal_heartbeat: Arc<Heartbeat>,
    election_heartbeat: Arc<Heartbeat>,
    sweep_heartbeat: Arc<Heartbeat>,
}

pub(crate) async fn run(args: RunArgs) -> anyhow::Result<()> {
    let options = args.pods.options()?;
    let clients = Clients::from_environment().await.context("find the API server")?;
    let serving = Arc::new(Serving::default());
    let metrics = Arc::new(Metrics::new(Arc::clone(&serving))?);
    let events = Events::start(clients.acting.clone(), Some(args.name.clone()));
    let heartbeats = [(); 3].map(|()| Arc::new(Heartbeat::new()));
    let [certificate, election, sweep] = heartbeats.clone();
    let (stop, tasks) = (CancellationToken::new(), TaskTracker::new());

    let webhook =
        Port::open(args.webhook_port).await.with_context(|| format!("open the webhook's port {}", args.webhook_port))?;
    let http = Port::open(args.http_port).await.with_context(|| format!("open the HTTP port {}", args.http_port))?;
    let health = Health {
        metrics: Arc::clone(&metrics),
        serving_cert: Arc::clone(&serving),
        renewal_heartbeat: Arc::clone(&certificate),
        election_heartbeat: Arc::clone(&election),
        sweep_heartbeat: sweep,
    };
    tasks.spawn(http.serve(None, Arc::new(health), stop.clone()));
    tasks.spawn(renewal::renew(cert_source(&args, &clients), Arc::clone(&serving), certificate, stop.clone()));
    let service = Webhook { options, client: clients.acting.clone(), events: events.clone(), metrics: Arc::clone(&metrics) };
    tasks.spawn(webhook.serve(Some(serving.config()?), Arc::new(service), stop.clone()));
    let rest_hosts = args.rest_hosts.iter().filter(|host| !host.is_empty()).cloned().collect();
    // The REST API and the gateway cannot write Secrets, so the controller renews their certificates, which they read as files.
    for (secret, hosts) in [(&args.rest_secret, rest_hosts), (&args.gateway_secret, vec!["gateway".to_owned()])] {
        let Some(secret) = secret.as_ref().filter(|secret| !secret.is_empty()) else { continue };
        let store = Store::new(clients.acting.clone(), &args.namespace, secret, hosts, Lifetimes::default());
        let issuer = SelfSignedCa { store, configuration: None, client: clients.acting.clone() };
        let unused = (Arc::new(Serving::default()), Arc::new(Heartbeat::new()));
        tasks.spawn(renewal::renew(Source::Own(Box::new(issuer)), unused.0, unused.1, stop.clone()));
    }
    if args.watch_policies {
        tasks.spawn(policy::watch(clients.acting.clone(), Arc::clone(&metrics), stop.clone()));
    }
    let (leader_sender, is_leader) = tokio::sync::watch::channel(false);
    let candidate = Election::new(clients.acting.clone(), &args.namespace, &args.lease, &args.name);
    tasks.spawn(candidate.run(leader_sender, election, stop.clone()));
    tasks.spawn(reconcile(args, clients, events, metrics, is_leader, Arc::clone(&heartbeats[2]), stop.clone()));

    shutdown_signal()?.await;
    tracing::info!("shutting down");
    stop.cancel();
    tasks.close();
    let _timed_out = tokio::time::timeout(SHUTDOWN_TIMEOUT, tasks.wait()).await;
    Ok(())
}

/// The controller's Secret, with its certificates and token key.
fn secret_store(args: &RunArgs, clients: &Clients) -> Store {
    let mut hosts = vec![format!("{}.{}.svc", args.webhook_service, args.namespace)];
    hosts.extend(args.webhook_hosts.iter().filter(|host| !host.is_empty()).cloned());
    Store::new(clients.acting.clone(), &args.namespace, &args.webhook_secret, hosts, Lifetimes::default())
}

fn cert_source(args: &RunArgs, clients: &Clients) -> Source {
    match args.webhook_cert_dir.clone().filter(|dir| !dir.as_os_str().is_empty()) {
        Some(dir) => Source::Files(dir),
        None => Source::Own(Box::new(SelfSignedCa {
            store: secret_store(args, clients),
            configuration: args.webhook_configuration.clone().filter(|name| !name.is_empty()),
            client: clients.acting.clone(),
        })),
    }
}

/// Reconciles while this replica is the leader. Restarts the reconciler if it exits.
async fn reconcile(
    args: RunArgs,
    clients: Clients,
    events: Events,
    metrics: Arc<Metrics>,
    mut is_leader: tokio::sync::watch::Receiver<bool>,
    sweep_heartbeat: Arc<Heartbeat>,
    stop: CancellationToken,
) {
    let store = secret_store(&args, &clients);
    let scope = Scope { namespaces: args.watch_namespaces.into_iter().filter(|name| !name.is_empty()).collect() };
    loop {
        tokio::select! {
            () = stop.cancelled() => return,
            result = is_leader.wait_for(|leading| *leading) => if result.is_err() { return },
        }
        let tokens = match store.token_key().await {
            Ok(key) => Tokens::new(&key),
            Err(error) => {
                tracing::warn!(%error, "cannot load the key for the clusters' API tokens");
                tokio::time::sleep(RESTART_DELAY).await;
                continue;
            }
        };
        metrics.leader.set(1);
        sweep_heartbeat.beat();
        let reconciler = Reconciler::new(clients.acting.clone(), events.clone(), Arc::clone(&metrics), tokens, names::API_PORT);
        let term_stop = stop.child_token();
        let mut lost = is_leader.clone();
        tokio::select! {
            () = watch::run(Arc::new(reconciler), clients.clone(), scope.clone(), Arc::clone(&sweep_heartbeat), term_stop) => {}
            _ = lost.wait_for(|leading| !leading) => tracing::warn!("another replica reconciles now"),
        }
        metrics.leader.set(0);
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(RESTART_DELAY) => {}
        }
    }
}

impl Service for Health {
    fn handle_request(&self, request: Request<Incoming>) -> BoxFuture<'_, Reply> {
        Box::pin(std::future::ready(self.route(request.uri().path())))
    }
}

impl Health {
    fn route(&self, path: &str) -> Reply {
        match path {
            "/healthz" => self.respond(self.stalled_loop()),
            "/readyz" => self.respond(self.serving_cert.end().is_none().then(|| "the webhook has no certificate yet".to_owned())),
            "/metrics" => {
                if let Some(age) = self.sweep_heartbeat.age() {
                    self.metrics.sweep_age.set(age.as_secs_f64());
                }
                match self.metrics.encode() {
                    Ok(text) => reply(StatusCode::OK, prometheus::TEXT_FORMAT, text),
                    Err(error) => reply(StatusCode::INTERNAL_SERVER_ERROR, "text/plain", error.to_string()),
                }
            }
            _ => reply(StatusCode::NOT_FOUND, "text/plain", "see /healthz, /readyz, /metrics"),
        }
    }

    fn respond(&self, fault: Option<String>) -> Reply {
        match fault {
            None => reply(StatusCode::OK, "text/plain", "ok\n"),
            Some(fault) => reply(StatusCode::SERVICE_UNAVAILABLE, "text/plain", format!("{fault}\n")),
        }
    }

    /// Names the stalled loop, if any. Loops that never ran are ignored, so an unreachable API server at startup causes no restart.
    fn stalled_loop(&self) -> Option<String> {
        let is_stalled = |heartbeat: &Heartbeat| heartbeat.age().is_some_and(|age| age > STALL_TIMEOUT);
        // Election and renewal keep sending heartbeats while the API server is unreachable, so an outage is not a stall.
        if is_stalled(&self.election_heartbeat) {
            return Some("the leader election loop is stalled".to_owned());
        }
        is_stalled(&self.renewal_heartbeat).then(|| "the certificate renewal loop is stalled".to_owned())
    }
}
