//! Reconcile triggers: watches, and a periodic sweep that does not depend on them.
//!
//! Watches only reduce latency. A hung watch delays a reconcile by one sweep period, and shows in the age of the last sweep.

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

use super::advice::label;
use super::queue::{Depth, GATHER, Key, Queue};
use super::reconciler::{LookError, Reconciler};
use crate::client::{ApiError, Clients, call};
use crate::health::Pulse;
use crate::names;

/// Period of the sweep over all StatefulSets.
pub const SWEEP: Duration = Duration::from_secs(60);
/// So often within that period a namespace is tried that could not be listed.
const STEPS: u32 = 10;
/// Wishes that wait; the watches wait when it is full.
const WAITING: usize = 1024;
/// Looks at a time.
const LOOKS: usize = 4;

type Wishes = mpsc::Sender<(Key, Depth)>;

/// Where the controller looks: these namespaces, or all if there are none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Scope {
    /// The namespaces.
    pub namespaces: Vec<String>,
}

/// Reconciles until `stop`. `pulse` beats after each complete sweep.
pub async fn run(reconciler: Arc<Reconciler>, clients: Clients, scope: Scope, pulse: Arc<Pulse>, stop: CancellationToken) {
    let (wishes, mut wanted) = mpsc::channel(WAITING);
    // Dropped at the end, and everything in it ends.
    let mut sources = JoinSet::new();
    for namespace in scope.all() {
        let (client, pods) = (&clients.watching, watcher::Config::default().labels(names::CLUSTER));
        sources.spawn(sets(within(client, namespace.as_deref()), wishes.clone()));
        sources.spawn(owned::<Pod>(within(client, namespace.as_deref()), pods, Depth::Janitor, wishes.clone()));
        let ours = watcher::Config::default().labels(&format!("{}={}", names::MANAGED_BY, names::REGENT));
        sources.spawn(owned::<Service>(within(client, namespace.as_deref()), ours.clone(), Depth::Objects, wishes.clone()));
        sources.spawn(owned::<EndpointSlice>(within(client, namespace.as_deref()), ours, Depth::Janitor, wishes.clone()));
    }
    sources.spawn(sweep(clients.acting.clone(), scope, wishes, pulse));
    let mut queue = Queue::default();
    let mut looks: JoinSet<(Key, Depth, Result<Option<Duration>, LookError>)> = JoinSet::new();
    loop {
        while looks.len() < LOOKS {
            let Some((key, depth)) = queue.next(Instant::now()) else { break };
            let reconciler = Arc::clone(&reconciler);
            looks.spawn(async move {
                let outcome = reconciler.look(&key, depth).await;
                (key, depth, outcome)
            });
        }
        let wake = queue.wake().filter(|_| looks.len() < LOOKS);
        let sleep = tokio::time::sleep_until(wake.unwrap_or_else(|| Instant::now() + SWEEP).into());
        tokio::select! {
            () = stop.cancelled() => return,
            Some((key, depth)) = wanted.recv() => queue.add(key, Instant::now() + GATHER, depth),
            Some(ended) = looks.join_next(), if !looks.is_empty() => match ended {
                Ok((key, depth, outcome)) => finish(&reconciler, &mut queue, &key, depth, outcome),
                Err(error) => {
                    tracing::error!(%error, "a StatefulSet reconcile task died: restarting the reconciler");
                    return;
                }
            },
            () = sleep => {}
        }
    }
}

fn finish(reconciler: &Reconciler, queue: &mut Queue, key: &Key, depth: Depth, outcome: Result<Option<Duration>, LookError>) {
    let outcome = outcome.map_err(|error| {
        reconciler.metrics.reconcile_errors.with_label_values(&[error.object()]).inc();
        tracing::warn!(namespace = key.0, set = key.1, error = chain(&error), "look failed");
    });
    queue.done(key, depth, Instant::now(), outcome);
}

/// An error with its causes.
fn chain(error: &dyn std::error::Error) -> String {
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

/// All StatefulSets with a label about injection, every 60 s; every look is a deep one. Where they could not be listed it is tried
/// again sooner, and only there.
async fn sweep(client: Client, scope: Scope, wishes: Wishes, pulse: Arc<Pulse>) {
    loop {
        let mut missing = scope.all();
        for _ in 0..STEPS {
            if !missing.is_empty() {
                let mut failed = Vec::new();
                for namespace in missing {
                    match list(&client, namespace.as_deref(), &wishes).await {
                        Ok(true) => {}
                        Ok(false) => return,
                        Err(error) => {
                            tracing::warn!(error = chain(&error), namespace, "sweep failed");
                            failed.push(namespace);
                        }
                    }
                }
                missing = failed;
                if missing.is_empty() {
                    pulse.beat();
                }
            }
            tokio::time::sleep(SWEEP / STEPS).await;
        }
    }
}

/// Wishes for looks at all of one namespace. `false`: nobody wants them any more.
async fn list(client: &Client, namespace: Option<&str>, wishes: &Wishes) -> Result<bool, ApiError> {
    let api: Api<StatefulSet> = within(client, namespace);
    let sets = call("list StatefulSets", api.list(&ListParams::default())).await?;
    for key in sets.items.iter().filter(|set| speaks(set)).filter_map(|set| key(&set.metadata, set.metadata.name.clone())) {
        if wishes.send((key, Depth::Objects)).await.is_err() {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn sets(api: Api<StatefulSet>, wishes: Wishes) {
    let mut events = watcher(api, watcher::Config::default()).default_backoff().boxed();
    while let Some(event) = events.next().await {
        let set = match event {
            Ok(Event::Apply(set) | Event::InitApply(set) | Event::Delete(set)) => set,
            Ok(Event::Init | Event::InitDone) => continue,
            Err(error) => {
                tracing::warn!(error = chain(&error), "StatefulSet watch failed; retrying");
                continue;
            }
        };
        if !speaks(&set) {
            continue;
        }
        let Some(key) = key(&set.metadata, set.metadata.name.clone()) else { continue };
        if wishes.send((key, Depth::Objects)).await.is_err() {
            return;
        }
    }
}

/// Watches objects of one kind, and looks at the StatefulSets that own them; deep when one is deleted.
async fn owned<K>(api: Api<PartialObjectMeta<K>>, config: watcher::Config, depth: Depth, wishes: Wishes)
where
    K: Resource<DynamicType = ()> + Clone + Debug + Send + Sync + serde::de::DeserializeOwned + 'static,
{
    let mut events = watcher(api, config).default_backoff().map_err(|error| chain(&error)).boxed();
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
        // A witness's pod matters to the StatefulSet of the database members.
        let suffix = if metadata.labels.as_ref().is_some_and(names::is_witness) { names::WITNESS_SUFFIX } else { "" };
        let owner = owner.and_then(|owner| owner.strip_suffix(suffix).map(str::to_owned));
        let Some(key) = key(&metadata, owner) else { continue };
        if wishes.send((key, depth)).await.is_err() {
            return;
        }
    }
}

/// Whether it says anything about injection: one that says it wrongly is told so.
fn speaks(set: &StatefulSet) -> bool {
    label(set).is_some()
}

fn key(metadata: &ObjectMeta, name: Option<String>) -> Option<Key> {
    Some((metadata.namespace.clone()?, name?))
}

fn within<K>(client: &Client, namespace: Option<&str>) -> Api<K>
where
    K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
{
    match namespace {
        Some(namespace) => Api::namespaced(client.clone(), namespace),
        None => Api::all(client.clone()),
    }
}

// === impl Scope ===

impl Scope {
    fn all(&self) -> Vec<Option<String>> {
        match self.namespaces.as_slice() {
            [] => vec![None],
            some => some.iter().cloned().map(Some).collect(),
        }
    }
}
