//! Passes the secrets of the cluster configuration between database members. They never enter Raft or reach a witness.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use anyhow::{bail, ensure};
use regent_core::MemberId;
use regent_core::configuration::{Values, is_secret_parameter, secret_id, secret_reference};
use regent_node::config::Config;
use regent_node::state::configuration::{reveal, secret_path, write};
use serde::{Deserialize, Serialize};

use super::blocking;
use super::peer::{self, Request};
use crate::shared::Shared;

const FETCH_TIMEOUT: Duration = Duration::from_secs(2);

/// Secrets by their ID.
pub(super) type Secrets = BTreeMap<String, SecretValue>;

/// Has no `Display`, and its `Debug` shows nothing. It is serialized only for other database members.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub(crate) struct SecretValue(String);

impl SecretValue {
    pub(super) fn new(text: &str) -> Self {
        Self(text.to_owned())
    }
}

impl std::fmt::Debug for SecretValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(regent_core::configuration::MASK)
    }
}

fn is_valid(id: &str) -> bool {
    secret_id(&secret_reference(id)).is_some()
}

pub(super) fn has_database(shared: &Shared, member: MemberId) -> bool {
    shared.state().databases().any(|(id, _)| id == member)
}

/// Those of `ids` that this member has.
pub(super) async fn read(shared: &Shared, ids: BTreeSet<String>) -> anyhow::Result<Secrets> {
    let dir = shared.agent_dir.clone();
    let read = move |id: String| reveal(&dir, &secret_reference(&id)).ok().map(|secret| (id, SecretValue(secret)));
    blocking(move || Ok(ids.into_iter().filter(|id| is_valid(id)).filter_map(read).collect())).await
}

pub(super) async fn serve(shared: &Shared, to: MemberId, ids: BTreeSet<String>) -> anyhow::Result<Secrets> {
    ensure!(has_database(shared, to), "only database members get secrets");
    read(shared, ids).await
}

/// Saves new secrets. An existing one never changes.
pub(super) async fn store(shared: &Shared, secrets: Secrets) -> anyhow::Result<()> {
    let dir = shared.agent_dir.clone();
    blocking(move || {
        let mut new = secrets.iter().filter(|(id, _)| is_valid(id) && !secret_path(&dir, id).exists());
        Ok(new.try_for_each(|(id, secret)| write(&secret_path(&dir, id), secret.0.as_bytes()))?)
    })
    .await
}

/// Gets the secrets of `values` that this member missed, because it was down or has joined since.
pub(super) async fn fetch_missing(shared: &Arc<Shared>, values: &Values) -> anyhow::Result<()> {
    let mut missing: BTreeSet<String> = values.values().filter_map(|value| secret_id(value)).map(str::to_owned).collect();
    if shared.operations.host_files.witness || missing.is_empty() {
        return Ok(());
    }
    let own = read(shared, missing.clone()).await?;
    missing.retain(|id| !own.contains_key(id));
    let others: Vec<MemberId> = shared.state().databases().map(|(id, _)| id).filter(|id| *id != shared.me).collect();
    for member in others {
        if !missing.is_empty() {
            let found: Secrets =
                peer::call(shared, member, Request::Secrets(missing.clone()), FETCH_TIMEOUT).await.unwrap_or_default();
            missing.retain(|id| !found.contains_key(id));
            store(shared, found).await?;
        }
    }
    match values.iter().find(|(_, value)| secret_id(value).is_some_and(|id| missing.contains(id))) {
        Some((key, _)) => bail!("{key}: no running member has this secret: start the other members, or set it again"),
        None => Ok(()),
    }
}

/// Removes secret parameter values from a server's message.
pub(crate) fn redact(config: &Config, message: &str) -> String {
    let secrets = config.parameters().into_iter().filter(|(name, value)| is_secret_parameter(name, value));
    regent_core::server_log::redact(message, &secrets.map(|(_, secret)| secret).collect::<Vec<_>>())
}
