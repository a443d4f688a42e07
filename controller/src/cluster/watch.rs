//! Reconcile triggers: watches, and a periodic sweep that lists all StatefulSets independently of the watches.
//!
//! Watches only reduce latency. A hung watch delays a reconcile by at most one sweep period. A metric reports the age of the last
//! complete sweep.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures_util::{StreamExt, TryStreamExt};
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::apps::v1::StatefulSet;
use k8s_openapi::api::core::v1::{Pod, Service};
use k8s_openapi::api::discovery::v1::EndpointSlice;
use kube::api::{Api, ListParams, ObjectMeta};
use kube::core::PartialObjectMeta;
use kube::runtime::watcher::Event;
use kube::runtime::{WatchStreamExt, watcher};
use kube::{Client, Resource};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

use super::advice::inject_label;
use super::queue::{DEBOUNCE, Depth, Key, Queue};
use super::reconciler::{ReconcileError, Reconciler, Requeue};
use crate::client::{ApiError, Clients, call};
pub use crate::compat::cluster_watch::*;
use crate::health::Heartbeat;
use crate::names;

/// Period of the sweep over all StatefulSets.
pub const SWEEP_PERIOD: Duration = Duration::from_secs(60);
/// Attempts per sweep period to list a namespace.
const LIST_ATTEMPTS: u32 = 10;
/// The watches block while this many reconcile requests are pending.
const CHANNEL_CAPACITY: usize = 1024;
const MAX_CONCURRENT_RECONCILES: usize = 4;

type Triggers = mpsc::Sender<(Key, Depth)>;

/// The namespaces that the controller watches. Empty means all.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    pub namespaces: Vec<String>,
}

/// Reconciles until `stop` is cancelled. Signals `heartbeat` after each complete sweep.
pub async fn run(
    reconciler: Arc<Reconciler>,
    clients: Clients,
    scope: Scope,
    heartbeat: Arc<Heartbeat>,
    stop: CancellationToken,
) {
    let (triggers, mut receiver) = mpsc::channel(CHANNEL_CAPACITY);
    // Dropping the `JoinSet` on return aborts the watches and the sweep.
    let mut sources = JoinSet::new();
    for namespace in scope.all() {
        let (client, pods) = (&clients.watching, watcher::Config::default().labels(names::CLUSTER));
        sources.spawn(watch_sets(api_in(client, namespace.as_deref()), triggers.clone()));
        sources.spawn(watch_owned::<Pod>(api_in(client, namespace.as_deref()), pods, Depth::Janitor, triggers.clone()));
        let managed = watcher::Config::default().labels(&format!("{}={}", names::MANAGED_BY, names::REGENT));
        sources.spawn(watch_owned::<Service>(
            api_in(client, namespace.as_deref()),
            managed.clone(),
            Depth::Objects,
            triggers.clone(),
        ));
        sources.spawn(watch_owned::<EndpointSlice>(
            api_in(client, namespace.as_deref()),
            managed,
            Depth::Janitor,
            triggers.clone(),
        ));
    }
    sources.spawn(watch_health(Arc::clone(&reconciler), triggers.clone()));
    sources.spawn(sweep(clients.acting.clone(), scope, triggers, heartbeat));
    let mut queue = Queue::default();
    let mut tasks: JoinSet<(Key, Depth, Result<Requeue, ReconcileError>)> = JoinSet::new();
    loop {
        while tasks.len() < MAX_CONCURRENT_RECONCILES {
            let Some((key, depth)) = queue.next(Instant::now()) else { break };
            let reconciler = Arc::clone(&reconciler);
            tasks.spawn(async move {
                let outcome = reconciler.reconcile_once(&key, depth).await;
                (key, depth, outcome)
            });
        }
        let wake = queue.next_due().filter(|_| tasks.len() < MAX_CONCURRENT_RECONCILES);
        let sleep = tokio::time::sleep_until(wake.unwrap_or_else(|| Instant::now() + SWEEP_PERIOD).into());
        tokio::select! {
            () = stop.cancelled() => return,
            Some((key, depth)) = receiver.recv() => queue.add(key, Instant::now() + DEBOUNCE, depth),
            Some(joined) = tasks.join_next(), if !tasks.is_empty() => match joined {
                Ok((key, depth, outcome)) => finish_reconcile(&reconciler, &mut queue, &key, depth, outcome),
                Err(error) => {
                    tracing::error!(%error, "a StatefulSet reconcile task died: restarting the reconciler");
                    return;
                }
            },
            () = sleep => {}
        }
    }
}

fn finish_reconcile(
    reconciler: &Reconciler,
    queue: &mut Queue,
    key: &Key,
    depth: Depth,
    outcome: Result<Requeue, ReconcileError>,
) {
    let outcome = outcome.map_err(|error| {
        reconciler.metrics.reconcile_errors.with_label_values(&[error.object()]).inc();
        tracing::warn!(namespace = key.0, set = key.1, error = error_chain(&error), "reconcile failed");
    });
    queue.done(key, depth, Instant::now(), outcome.map(|_| None));
    if let Ok(Some((delay, depth))) = outcome {
        queue.add(key.clone(), Instant::now() + delay, depth);
    }
}

/// Formats an error with its causes.
fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut next = error.source();
    while let Some(cause) = next {
        let cause_text = cause.to_string();
        if !text.contains(&cause_text) {
            text = format!("{text}: {cause_text}");
        }
        next = cause.source();
    }
    text
}

/// Queues a full reconcile of every StatefulSet with the injection label, every 60 s. Only namespaces that could not be listed
/// are retried sooner.
async fn sweep(client: Client, scope: Scope, triggers: Triggers, heartbeat: Arc<Heartbeat>) {
    loop {
        let mut pending = scope.all();
        for _ in 0..LIST_ATTEMPTS {
            if !pending.is_empty() {
                let mut failed = Vec::new();
                for namespace in pending {
                    match enqueue_all(&client, namespace.as_deref(), &triggers).await {
                        Ok(true) => {}
                        Ok(false) => return,
                        Err(error) => {
                            tracing::warn!(error = error_chain(&error), namespace, "sweep failed");
                            failed.push(namespace);
                        }
                    }
                }
                pending = failed;
                if pending.is_empty() {
                    heartbeat.beat();
                }
            }
            tokio::time::sleep(SWEEP_PERIOD / LIST_ATTEMPTS).await;
        }
    }
}

/// Queues the StatefulSets of one namespace. Returns `false` if the receiver is gone.
async fn enqueue_all(client: &Client, namespace: Option<&str>, triggers: &Triggers) -> Result<bool, ApiError> {
    let api: Api<StatefulSet> = api_in(client, namespace);
    let sets = call("list StatefulSets", api.list(&ListParams::default())).await?;
    for key in
        sets.items.iter().filter(|set| has_inject_label(set)).filter_map(|set| key(&set.metadata, set.metadata.name.clone()))
    {
        if triggers.send((key, Depth::Objects)).await.is_err() {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn watch_health(reconciler: Arc<Reconciler>, triggers: Triggers) {
    let mut changes = Arc::clone(&reconciler.poller).changes().boxed();
    while let Some(key) = changes.next().await {
        if triggers.send((key, Depth::Janitor)).await.is_err() {
            return;
        }
    }
}

async fn watch_sets(api: Api<StatefulSet>, triggers: Triggers) {
    let mut events = watcher(api, watcher::Config::default()).default_backoff().boxed();
    while let Some(event) = events.next().await {
        let set = match event {
            Ok(Event::Apply(set) | Event::InitApply(set) | Event::Delete(set)) => set,
            Ok(Event::Init | Event::InitDone) => continue,
            Err(error) => {
                tracing::warn!(error = error_chain(&error), "StatefulSet watch failed; retrying");
                continue;
            }
        };
        if !has_inject_label(&set) {
            continue;
        }
        let Some(key) = key(&set.metadata, set.metadata.name.clone()) else { continue };
        if triggers.send((key, Depth::Objects)).await.is_err() {
            return;
        }
    }
}

/// Watches objects of one kind, and queues the StatefulSets that own them. A deletion triggers a full reconcile.
async fn watch_owned<K>(api: Api<PartialObjectMeta<K>>, config: watcher::Config, depth: Depth, triggers: Triggers)
where
    K: Resource<DynamicType = ()> + Clone + Debug + Send + Sync + serde::de::DeserializeOwned + 'static,
{
    let mut events = watcher(api, config).default_backoff().map_err(|error| error_chain(&error)).boxed();
    while let Some(event) = events.next().await {
        let (metadata, depth) = match event {
            Ok(Event::Apply(object) | Event::InitApply(object)) => (object.metadata, depth),
            Ok(Event::Delete(object)) => (object.metadata, Depth::Objects),
            Ok(Event::Init | Event::InitDone) => continue,
            Err(error) => {
                tracing::warn!(error, kind = std::any::type_name::<K>(), "watch failed; retrying");
                continue;
            }
        };
        let owner =
            metadata.owner_references.iter().flatten().find(|owner| owner.kind == "StatefulSet").map(|owner| owner.name.clone());
        // For a witness's pod, queue the StatefulSet of the database members instead of its own.
        let suffix = if metadata.labels.as_ref().is_some_and(names::is_witness) { names::WITNESS_SUFFIX } else { "" };
        let owner = owner.and_then(|owner| owner.strip_suffix(suffix).map(str::to_owned));
        let Some(key) = key(&metadata, owner) else { continue };
        if triggers.send((key, depth)).await.is_err() {
            return;
        }
    }
}

/// Whether the pod template has the injection label. Any value counts, so that a wrong one gets a warning.
fn has_inject_label(set: &StatefulSet) -> bool {
    inject_label(set).is_some()
}

fn key(metadata: &ObjectMeta, name: Option<String>) -> Option<Key> {
    Some((metadata.namespace.clone()?, name?))
}

fn api_in<K>(client: &Client, namespace: Option<&str>) -> Api<K>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
{
    match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    }
}

impl Scope {
    /// The namespaces to watch one by one. A single `None` stands for all namespaces.
    fn all(&self) -> Vec<Option<String>> {
        match self.namespaces.as_slice() {
            [] => vec![None],
            names => names.iter().cloned().map(Some).collect(),
        }
    }
}
