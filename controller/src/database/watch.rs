//! Reconciles each database periodically and whenever it or its StatefulSet changes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::StreamExt;
use futures_util::future::join_all;
use k8s_openapi::api::apps::v1::StatefulSet;
use kube::api::Api;
use kube::runtime::controller::{Action, Config, Controller};
use kube::runtime::reflector::ObjectRef;
use kube::runtime::watcher;
use kube::{Client, ResourceExt};

use super::apply::{LookError, see_to};
use super::backup::{Backup, snapshot_disposal};
use super::defaults::Defaults;
use super::kind::Database;
use super::metrics::Figures;
use super::template::MAKER;
use crate::client::{Clients, find};
use crate::health::Pulse;
use crate::names;

/// Databases that are looked at at the same time.
const AT_ONCE: u16 = 8;
/// Pause after a look that failed.
const AGAIN: Duration = Duration::from_secs(10);

/// What every look needs.
struct ReconcileContext {
    client: Client,
    agent_port: u16,
    defaults: Defaults,
    figures: Arc<Figures>,
    pulse: Arc<Pulse>,
}

/// Sees to the databases of these namespaces, or of all; does not end by itself.
pub async fn run(
    clients: Clients,
    namespaces: &[String],
    agent_port: u16,
    defaults: Defaults,
    figures: Arc<Figures>,
    pulse: Arc<Pulse>,
) {
    let eyes = Arc::new(ReconcileContext { client: clients.acting, agent_port, defaults, figures, pulse });
    let scopes: Vec<Option<&String>> = if namespaces.is_empty() { vec![None] } else { namespaces.iter().map(Some).collect() };
    join_all(scopes.into_iter().map(|namespace| within(clients.watching.clone(), namespace, Arc::clone(&eyes)))).await;
}

async fn within(watching: Client, namespace: Option<&String>, eyes: Arc<ReconcileContext>) {
    let (databases, sets, backups): (Api<Database>, Api<StatefulSet>, Api<Backup>) = match namespace {
        Some(namespace) => (
            Api::namespaced(watching.clone(), namespace),
            Api::namespaced(watching.clone(), namespace),
            Api::namespaced(watching, namespace),
        ),
        None => (Api::all(watching.clone()), Api::all(watching.clone()), Api::all(watching)),
    };
    let of = |backup: Backup| Some(ObjectRef::new(&backup.spec.database).within(&backup.namespace()?));
    let ours = watcher::Config::default().labels(&format!("{}={MAKER}", names::MANAGED_BY));
    let controller = Controller::new(databases, watcher::Config::default())
        .with_config(Config::default().concurrency(AT_ONCE))
        .owns(sets, ours)
        .watches(backups, watcher::Config::default(), of);
    let disposals = Box::pin(snapshot_disposal::run(eyes.client.clone(), namespace));
    let looks = controller.run(look, failed, eyes);
    tokio::select! {
        () = looks.for_each(|_| std::future::ready(())) => {}
        () = disposals => {}
    }
}

async fn look(database: Arc<Database>, eyes: Arc<ReconcileContext>) -> Result<Action, LookError> {
    eyes.pulse.beat();
    eyes.figures.note(&database);
    // The cache may lack the last status that was written, and a plan from it would erase the ID of a restore.
    let current = find::<Database>(&eyes.client, &database.namespace().unwrap_or_default(), &database.name_any()).await?;
    // Its objects go with it.
    let Some(database) = current.filter(|database| database.metadata.deletion_timestamp.is_none()) else {
        return Ok(Action::await_change());
    };
    see_to(&eyes.client, &eyes.defaults.complete(&database), eyes.agent_port).await.map(Action::requeue)
}

fn failed(database: Arc<Database>, error: &LookError, _: Arc<ReconcileContext>) -> Action {
    tracing::warn!(%error, database = database.name_any(), namespace = database.namespace(), "a look failed");
    Action::requeue(AGAIN)
}
