//! Gives a new, empty cluster the defaults that would break the applications of an existing one.

use regent_core::EngineKind;
use regent_core::configuration::Configuration;
use regent_core::server_settings::{TRUST_FUNCTION_CREATORS, variable_name};
use regent_core::state::OperationsUpdate;

use super::{peer, reconcile};
use crate::shared::Shared;

const ACTOR: &str = "Regent";

fn key() -> String {
    format!("parameters.{TRUST_FUNCTION_CREATORS}")
}

/// The key that [`record`] has set, unless somebody has changed it since. A file or a rollback must not remove it in passing.
pub(super) fn untouched(current: &Configuration) -> Option<String> {
    let last = current.history.iter().rfind(|revision| revision.changes.iter().any(|change| change.key == key()));
    last.is_none_or(|revision| revision.actor == ACTOR).then(key)
}

/// Call it before the first data directory is created. A MariaDB replica's applier calls a view's functions with all privileges,
/// so ordinary accounts must not create any. `regentctl doctor` warns if this has failed.
pub(crate) async fn record(shared: &Shared) {
    let config = shared.operations.config();
    let is_chosen = config.parameters().keys().any(|name| variable_name(name) == TRUST_FUNCTION_CREATORS);
    let current = Configuration::clone(&shared.operations.adopted());
    if config.engine != EngineKind::Mariadb || is_chosen || shared.state().operations.configuration.version > current.version {
        return;
    }
    let changes = current.diff([(key(), Some("OFF".to_owned()))].into());
    let next = current.with_changes(changes, ACTOR, regent_node::clock::wall_ms());
    let version = next.version;
    match peer::presence(shared).await.propose(shared, OperationsUpdate::Configuration(next)).await {
        Ok(()) => reconcile::await_version(shared, version).await,
        Err(error) => tracing::warn!(?error, "Cannot turn {TRUST_FUNCTION_CREATORS} off"),
    }
}
