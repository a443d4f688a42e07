//! Tries a configuration on this member, each part in the process and as the user that would use it.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, anyhow, bail, ensure};
use regent_core::MemberId;
use regent_core::configuration::{Values, section};
use regent_engine::client_rules::ClientRules;
use regent_engine::traits::Parameters;
use regent_node::config::{Config, policy};
use regent_node::state::configuration::{CHECK_REPLY_FILE, CHECK_REQUEST_FILE, read_json, share_with_archiver, write_json};
use regent_supervisor::protocol::Rpc;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::parameters::changed_names;
use super::secrets::Secrets;
use super::{blocking, secrets};
use crate::shared::Shared;

const CANCEL_TIMEOUT: Duration = Duration::from_secs(2);
/// Longer than the archiver's own limit for the repository.
const ARCHIVER_TIMEOUT: Duration = Duration::from_secs(15);
const ARCHIVER_POLL: Duration = Duration::from_millis(100);

pub(super) type ServerInput = (Parameters, Option<ClientRules>);

/// What a server says about a configuration that it does not refuse.
#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Verdict {
    /// Why the server could not check it.
    pub(super) unchecked: Option<String>,
    pub(super) needs_restart: BTreeSet<String>,
    /// See [`regent_engine::traits::ParameterCheck::unlisted`].
    pub(super) unlisted: BTreeSet<String>,
}

/// Validates the sections of `values` that differ from those in use.
pub(super) async fn proposal(shared: &Arc<Shared>, from: MemberId, values: Values, secrets: Secrets) -> anyhow::Result<Verdict> {
    ensure!(secrets::has_database(shared, from), "only database members change the configuration");
    // An older agent would roll a setting back as if it were a value, without any effect.
    ensure!(
        !values.keys().any(|key| super::settings::is_setting(key)),
        "this also changes settings: upgrade the agent that was asked"
    );
    secrets::store(shared, secrets).await?;
    let config = overlay(shared, &values).await?;
    let changed = changed_names(&shared.operations.adopted().values, &values);
    let changes = |name: &str| changed.iter().any(|key| section(key) == name);
    let encrypts = |config: &Config| config.backup.as_ref().and_then(|_| policy::binlog_encryption(&config.parameters()));
    if let (Some(name), None) = (encrypts(&config), encrypts(&shared.operations.config())) {
        bail!("{name}: an encrypted binlog cannot be archived, so backups need it off. backup.key encrypts the archive");
    }
    if changes("notifications") && !config.witness {
        let (config, dir) = (Arc::clone(&config), shared.agent_dir.clone());
        blocking(move || check_notifications(&config, &dir)).await?;
    }
    if changes("backup") && config.backup.is_some() && (!config.witness || config.is_backup_host()) {
        check_repository(shared, values).await?;
    }
    if changes("parameters") || changes("client_rules") || changes("client_maps") {
        return with_server(shared, &config, &changed_names(&shared.operations.config().parameters(), &config.parameters()))
            .await;
    }
    Ok(Verdict::default())
}

/// This member's configuration under `values`.
pub(super) async fn overlay(shared: &Arc<Shared>, values: &Values) -> anyhow::Result<Arc<Config>> {
    secrets::fetch_missing(shared, values).await?;
    let (host_files, values, dir) = (Config::clone(&shared.operations.host_files), values.clone(), shared.agent_dir.clone());
    blocking(move || host_files.with_cluster_values(&values, &dir).map(Arc::new).map_err(anyhow::Error::msg)).await
}

/// Rules in a host's file are left out, because they are validated whenever that file changes.
pub(super) fn server_input(config: &Config) -> anyhow::Result<ServerInput> {
    let database = config.database.as_ref();
    let maps = database.and_then(|database| database.client_maps.clone()).unwrap_or_default();
    let rules = database.and_then(|database| database.client_rules.clone()).map(|rules| ClientRules { rules, maps });
    rules.iter().try_for_each(ClientRules::check).map_err(|error| anyhow!("client_rules: {error}"))?;
    Ok((config.parameters(), rules))
}

/// Fails if the server refuses the configuration.
pub(super) async fn with_server(shared: &Shared, config: &Config, changed: &BTreeSet<String>) -> anyhow::Result<Verdict> {
    let Some(administration) = shared.operations.administration() else { return Ok(Verdict::default()) };
    let (input, mut validated) = (server_input(config)?, shared.operations.validated.lock().await);
    let trial_server = shared.operations.trial_server.lock().await;
    let check = administration.check(shared.host(), &input.0, changed, input.1.as_ref()).await;
    drop(trial_server);
    let check = match check {
        Ok(check) => check,
        Err(error) => return Ok(Verdict { unchecked: Some(error.detail), ..Verdict::default() }),
    };
    ensure!(check.errors.is_empty(), secrets::redact(config, &check.errors.join("; ")));
    *validated = Some(input);
    // A server that is down will start with the new values.
    let is_up = shared.server_up.load(std::sync::atomic::Ordering::Relaxed);
    let needs_restart = changed.difference(&check.reloadable).filter(|_| is_up).cloned().collect();
    Ok(Verdict { unchecked: None, needs_restart, unlisted: check.unlisted })
}

/// Cancels a running validation, because the supervisor would refuse to start or repair the server meanwhile.
pub(crate) async fn make_way(shared: &Shared) {
    let cancel = async {
        while shared.operations.trial_server.try_lock().is_err() {
            let _repeated = shared.host().call_supervisor(Rpc::CancelJob, CANCEL_TIMEOUT).await;
            sleep(CANCEL_TIMEOUT / 100).await;
        }
    };
    let _refused_then = tokio::time::timeout(CANCEL_TIMEOUT, cancel).await;
}

/// Like [`with_server`], unless the server has just accepted the same.
pub(super) async fn once_with_server(shared: &Shared, config: &Config, changed: &BTreeSet<String>) -> anyhow::Result<()> {
    if *shared.operations.validated.lock().await != Some(server_input(config)?) {
        with_server(shared, config, changed).await?;
    }
    Ok(())
}

fn check_notifications(config: &Config, secrets_dir: &std::path::Path) -> anyhow::Result<()> {
    for target in config.notifications.iter().filter(|target| target.url_file.starts_with(secrets_dir)) {
        let key = format!("notifications.{}", target.name);
        ensure!(target.url().is_ok(), "{key}.url must be one http:// or https:// URL");
        ensure!(target.key().is_ok(), "{key}.secret must be a key in base64: create one with `openssl rand -base64 32`");
        ensure!(regent_archive::system_trust(target.ca_file.as_deref()).is_ok(), "{key}.ca must hold certificates in PEM format");
    }
    Ok(())
}

/// Has the archiver write to the repository, because its user and sandbox differ from the agent's.
async fn check_repository(shared: &Shared, values: Values) -> anyhow::Result<()> {
    let process =
        shared.operations.process.clone().context("on Kubernetes, set backups in the Database or the pod's annotations")?;
    let _one_at_a_time = shared.operations.validated.lock().await;
    let (id, agent_dir, exchange) = (regent_node::random::number(), shared.agent_dir.clone(), shared.exchange_dir.clone());
    blocking(move || {
        process.ensure_archiver();
        Ok(write_json(&exchange.join(CHECK_REQUEST_FILE), &(id, share_with_archiver(&values, &agent_dir, &exchange)?))?)
    })
    .await?;
    let deadline = Instant::now() + ARCHIVER_TIMEOUT;
    while Instant::now() < deadline {
        sleep(ARCHIVER_POLL).await;
        let path = shared.exchange_dir.join(CHECK_REPLY_FILE);
        if let Ok(Some((answered, error))) = blocking(move || Ok(read_json::<(u64, Option<String>)>(&path)?)).await
            && answered == id
        {
            return error.map_or(Ok(()), |error| Err(anyhow!(error)));
        }
    }
    bail!(
        "the archiver does not answer: on that host, run `systemctl enable regent-archive` and `systemctl restart regent-archive`"
    )
}
