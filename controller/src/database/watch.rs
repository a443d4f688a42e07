//! Reconciles each database periodically and whenever it or its StatefulSet changes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::{join, join_all};
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::api::Api;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Client, ResourceExt};

use super::aliases;
use super::apply::{ReconcileError, reconcile_stored};
use super::backup::{Backup, snapshot_disposal};
use super::defaults::Defaults;
use super::kind::Database;
use super::metrics::DatabaseMetrics;
use super::stored::Stored;
use super::template::MANAGER;
use crate::client::Clients;
use crate::cluster::poller::Poller;
use crate::health::Heartbeat;
use crate::names;

const CONCURRENCY: u16 = 8;
const RETRY_DELAY: Duration = Duration::from_secs(10);

#[derive(Clone)]
struct ReconcileContext {
    client: Client,
    agent_port: u16,
    defaults: Defaults,
    metrics: Arc<DatabaseMetrics>,
    heartbeat: Arc<Heartbeat>,
    poller: Arc<Poller>,
}

/// Reconciles the databases of `namespaces`, or of all namespaces if it is empty. Never returns.
pub async fn run(
    clients: Clients,
    namespaces: &[String],
    agent_port: u16,
    defaults: Defaults,
    metrics: Arc<DatabaseMetrics>,
    heartbeat: Arc<Heartbeat>,
) {
    let shared = ReconcileContext { client: clients.acting, agent_port, defaults, metrics, heartbeat, poller: Arc::default() };
    let context = || Arc::new(ReconcileContext { poller: Arc::default(), ..shared.clone() });
    let scopes: Vec<Option<&String>> = if namespaces.is_empty() { vec![None] } else { namespaces.iter().map(Some).collect() };
    join_all(scopes.into_iter().map(|namespace| run_in_namespace(clients.watching.clone(), namespace, context()))).await;
}

async fn run_in_namespace(client: Client, namespace: Option<&String>, context: Arc<ReconcileContext>) {
    let (databases, sets, backups): (Api<Database>, Api<StatefulSet>, Api<Backup>) = match namespace {
        Some(namespace) => (
            Api::namespaced(client.clone(), namespace),
            Api::namespaced(client.clone(), namespace),
            Api::namespaced(client, namespace),
        ),
        None => (Api::all(client.clone()), Api::all(client.clone()), Api::all(client)),
    };
    let database_of = |backup: Backup| Some(ObjectRef::new(&backup.spec.database).within(&backup.namespace()?));
    let managed = watcher::Config::default().labels(&format!("{}={MANAGER}", names::MANAGED_BY));
    let controller = Controller::new(databases, watcher::Config::default())
        .with_config(Config::default().concurrency(CONCURRENCY))
        .owns(sets, managed)
        .watches(backups, watcher::Config::default(), database_of)
        .reconcile_on(Arc::clone(&context.poller).changes().map(|(namespace, name)| ObjectRef::new(&name).within(&namespace)));
    let disposals = Box::pin(snapshot_disposal::run(context.client.clone(), namespace));
    let backfill = Box::pin(aliases::backfill(context.client.clone(), namespace));
    let results = controller.run(on_change, on_error, context);
    tokio::select! {
        () = results.for_each(|_| std::future::ready(())) => {}
        _ = join(disposals, backfill) => {}
    }
}

async fn on_change(database: Arc<Database>, context: Arc<ReconcileContext>) -> Result<Action, ReconcileError> {
    context.heartbeat.beat();
    context.metrics.record(&database);
    // Read the Database again: the cache may lack the last written status, and planning from it would erase a restore's ID.
    let current = Stored::read(&context.client, &database).await?;
    // Nothing to do for a deleted Database: Kubernetes garbage-collects its objects.
    let Some(mut stored) = current.filter(|stored| stored.database.metadata.deletion_timestamp.is_none()) else {
        return Ok(Action::await_change());
    };
    stored.database = context.defaults.complete(&stored.database);
    Box::pin(reconcile_stored(&context.client, stored, context.agent_port, &context.poller)).await.map(Action::requeue)
}

fn on_error(database: Arc<Database>, error: &ReconcileError, _: Arc<ReconcileContext>) -> Action {
    tracing::warn!(%error, database = database.name_any(), namespace = database.namespace(), "reconcile failed");
    Action::requeue(RETRY_DELAY)
}
