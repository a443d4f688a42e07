//! Changes the cluster settings as versions of the cluster configuration.
//!
//! Older agents read the two from separate Raft entries. The version is committed first: if the settings then stay as they were,
//! rolling that version back changes nothing, whereas a missing version would make a rollback undo an earlier one.

use std::time::Duration;

use regent_api::ActError;
use regent_core::configuration::{Change, Configuration, Patch, SETTINGS, section};
use regent_core::state::{Command, OperationsUpdate};
use regent_core::{EngineKind, Settings};
use serde_json::Value;
use tokio::time::timeout;

use super::{peer, reconcile};
use crate::frontend::backend::propose;
use crate::shared::Shared;

/// A change of `durability` may be what lets writes continue, so it does not wait longer for its version.
const VERSION_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) fn is_setting(key: &str) -> bool {
    section(key) == SETTINGS
}

/// `configuration` with the settings among its values, as a request sees it.
pub(super) fn with_settings(configuration: &Configuration, settings: &Settings, engine: EngineKind) -> Configuration {
    let mut whole = configuration.clone();
    whole.values.retain(|key, _| !is_setting(key));
    whole.values.extend(settings.to_values(engine));
    whole
}

/// The settings after `changes`, or `None` if those have none.
pub(super) fn changed(current: &Settings, changes: &[Change], engine: EngineKind) -> Result<Option<Settings>, String> {
    let mut values = current.to_values(engine);
    for change in changes.iter().filter(|change| is_setting(&change.key)) {
        values.remove(&change.key);
        values.extend(change.new.clone().map(|new| (change.key.clone(), new)));
    }
    let next = Settings::from_values(&values, engine)?;
    if next == *current { Ok(None) } else { next.check_new().map(|()| Some(next)) }
}

/// The newest version that changes settings, if they are not in force: an agent died between its two Raft entries, or the history
/// lacks a later change.
pub(super) fn version_not_in_force(configuration: &Configuration, current: &Settings, engine: EngineKind) -> Option<u64> {
    let with_settings =
        configuration.history.iter().filter(|revision| revision.changes.iter().any(|change| is_setting(&change.key)));
    let newest = with_settings.max_by_key(|revision| revision.version)?;
    changed(current, &newest.changes, engine).ok()?.map(|_| newest.version)
}

pub(super) fn changes(current: &Settings, next: &Settings, engine: EngineKind) -> Vec<Change> {
    let before = with_settings(&Configuration::default(), current, engine);
    let mut patch: Patch = before.values.keys().map(|key| (key.clone(), None)).collect();
    patch.extend(next.to_values(engine).into_iter().map(|(key, value)| (key, Some(value))));
    before.diff(patch)
}

/// Handles `PATCH /config` and `PUT /config`.
pub(crate) async fn set(shared: &Shared, settings: Settings, actor: &str) -> Result<Value, ActError> {
    let changes = changes(&shared.state().settings, &settings, shared.operations.host_files.engine);
    if changes.is_empty() {
        return propose(shared, Command::SetSettings { settings }).await;
    }
    let record = async {
        let presence = peer::presence(shared).await;
        loop {
            presence.require_current_majority(shared)?;
            let current = reconcile::catch_up(shared, &presence).await?;
            let next = current.with_changes(changes.clone(), actor, regent_node::clock::wall_ms());
            match presence.propose(shared, OperationsUpdate::Configuration(next)).await {
                // Another change came first.
                Err(ActError::Conflict(_)) => tokio::time::sleep(Duration::from_millis(50)).await,
                result => return result,
            }
        }
    };
    match timeout(VERSION_TIMEOUT, record).await {
        Ok(Ok(())) => apply_recorded(shared, settings).await,
        unrecorded => {
            tracing::warn!(cause = ?unrecorded, "This change of the settings is missing from the configuration history");
            propose(shared, Command::SetSettings { settings }).await
        }
    }
}

/// Applies the settings of a version that is committed already.
pub(super) async fn apply_recorded(shared: &Shared, settings: Settings) -> Result<Value, ActError> {
    propose(shared, Command::SetSettings { settings }).await.map_err(|error| {
        ActError::Unknown(format!("the version is saved, but its settings may not be in force: {error}: repeat the command"))
    })
}

#[cfg(test)]
mod tests {
    use regent_core::settings::Durability;

    use super::*;

    #[test]
    fn version_without_its_settings_is_found() {
        let (engine, old) = (EngineKind::Postgres, Settings::default());
        let new = Settings { durability: Durability::Strict, ..old.clone() };
        let recorded = Configuration::default().with_changes(changes(&old, &new, engine), "test", 0);
        assert_eq!([&old, &new].map(|current| version_not_in_force(&recorded, current, engine)), [Some(1), None]);
    }
}
