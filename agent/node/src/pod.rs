//! Support for running the agent in a pod. The agent reads its configuration from the environment that the injection webhook
//! sets, and publishes the primary to the API server. The agent keeps running and can fail over while the API server is down.

mod agent_ca;
pub mod bootstrap;
mod database_ca;
mod environment;
pub mod existing_data;
mod inherited;
mod init;
pub mod install;
pub mod old_binaries;
pub mod ownership;
pub(crate) mod sidecar;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use environment::Environment;
pub use init::{restart, supervise_agent};
use regent_core::pod_env::SERVER_TLS_DIR;
use regent_core::{EngineKind, Reason};
use regent_kube::client::Source;
use regent_kube::{KubeClient, Pod, Repoint};
use regent_sys::file::write_private;
use regent_sys::fs;
pub use sidecar::{
    adopted_position, await_inherited, claim_bootstrap, is_bootstrapped, is_first_pod, is_member, needs_bootstrap, old_arguments,
    record_event, settings, share_inherited, share_state_dir, state_dir,
};
use tokio::time::sleep;

pub use crate::compat::pod::*;
use crate::config::Config;
use crate::ports;
use crate::state::exchange;

/// The timeout of requests about the primary Service. It is short, so that a dead connection is abandoned quickly.
const SERVICE_TIMEOUT: Duration = Duration::from_secs(2);
/// The timeout of requests for Events and for the bootstrap record, a ConfigMap that shows whether the cluster was bootstrapped.
const API_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The file in the agent's directory that records the namespace in which that directory was created.
const NAMESPACE_FILE: &str = "namespace";

/// The pod's identity and its API server clients.
pub struct PodContext {
    pub pod: Pod,
    pub cluster: String,
    /// How the primary Service is pointed at a new primary.
    pub repoint: Repoint,
    /// The primary Service's target port.
    pub port: u16,
    /// The client reserved for the primary Service.
    pub service: Arc<KubeClient>,
    /// The client for all less urgent requests.
    pub other: Arc<KubeClient>,
}

/// Checks whether a scale-down is removing this pod.
pub struct ScaleDownCheck {
    pod: Pod,
    client: Arc<KubeClient>,
}

/// Builds the pod's configuration and API server clients. Waits for the API server only if this member might bootstrap.
pub async fn start() -> anyhow::Result<(Config, PodContext)> {
    init::set_undumpable();
    let environment = Environment::read(&|name| std::env::var(name).ok())?;
    // Reserve the server's ports first, so that no connection to the API server gets one as its ephemeral port.
    if !environment.witness {
        ports::reserve([environment.port, environment.admin_port]);
    }
    let open_client = |timeout| KubeClient::open(Source::InCluster, timeout).map(Arc::new);
    let context = PodContext {
        pod: environment.pod.clone(),
        cluster: environment.cluster.clone(),
        repoint: environment.repoint,
        port: environment.slice_port,
        service: open_client(SERVICE_TIMEOUT)?,
        other: open_client(API_TIMEOUT)?,
    };
    fs::create_dir_all(&environment.state_dir)
        .map_err(|error| anyhow::anyhow!("cannot create the agent's directory {}: {error}", environment.state_dir.display()))?;
    if ownership::has_dedicated_user() {
        ownership::make_private(&environment.state_dir).context("cannot restrict access to the agent's directory")?;
    }
    check_namespace(&environment.state_dir, &environment.pod.namespace)?;
    let config = if environment.witness { environment.witness_config() } else { member_config(environment, &context).await? };
    config
        .check()
        .map_err(|message| anyhow::anyhow!(Reason::ConfigInvalid.tag(format!("the pod's configuration: {message}"))))?;
    agent_ca::spawn_publisher(&config.tls, (context.pod.namespace.clone(), context.cluster.clone()), Arc::clone(&context.other));
    let cluster = (context.pod.namespace.clone(), context.cluster.clone());
    tokio::spawn(database_ca::publish(config.directory.clone(), cluster, Arc::clone(&context.other)));
    Ok((config, context))
}

/// Builds the configuration of a database member, after deciding whether it bootstraps the cluster or joins it.
async fn member_config(environment: Environment, context: &PodContext) -> anyhow::Result<Config> {
    let bootstraps = bootstrap::should_bootstrap(&environment, &context.other).await?;
    bootstrap::reclaim_record_in_background(&environment, &context.other)?;
    let passwords = environment.password_files()?;
    if !bootstraps && !bootstrap::is_member(&environment.state_dir)? {
        inherited::fetch(&environment, &context.other).await?;
    }
    let move_in = environment.migration_source(bootstraps)?;
    let mut config = environment.config(bootstraps, passwords);
    config.move_in = move_in;
    inherited::apply(&mut config)?;
    if config.exchange.as_ref().is_some_and(|dir| dir.is_dir()) {
        inherited::share_with_archiver(&config);
        exchange::link_legacy_status(&config.directory);
    }
    use_mounted_certificate(&mut config);
    Ok(config)
}

/// Only the live server gets these parameters. The containers that run temporary servers do not mount the key.
fn use_mounted_certificate(config: &mut Config) {
    let Some(database) = config.database.as_mut().filter(|_| Path::new(SERVER_TLS_DIR).is_dir()) else { return };
    let (certificate, key) = (format!("{SERVER_TLS_DIR}/tls.crt"), format!("{SERVER_TLS_DIR}/tls.key"));
    let parameters = match config.engine {
        EngineKind::Postgres => vec![("ssl", "on".to_owned()), ("ssl_cert_file", certificate), ("ssl_key_file", key)],
        EngineKind::Mysql | EngineKind::Mariadb => vec![("ssl_cert", certificate), ("ssl_key", key)],
    };
    database.server_settings.extend(parameters.into_iter().map(|(name, value)| (name.to_owned(), value)));
}

/// Rejects a volume copied from another namespace. With its certificates and Raft log, it would join the original cluster.
fn check_namespace(state_dir: &Path, namespace: &str) -> anyhow::Result<()> {
    let path = state_dir.join(NAMESPACE_FILE);
    match fs::read_to_string(&path) {
        Ok(original) if original == namespace => Ok(()),
        Ok(original) => anyhow::bail!(
            "this volume is a copy of one in namespace '{original}', and its member would take part in the cluster there: delete the volumes, and Secret and ConfigMap '…-regent', then load a dump (docs/kubernetes/statefulsets.md, 'Backup and restore')"
        ),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            write_private(&path, namespace).with_context(|| format!("cannot write {}", path.display()))
        }
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

impl PodContext {
    /// The StatefulSet's name: the pod's name without its ordinal.
    pub fn stateful_set(&self) -> String {
        self.pod.name.rsplit_once('-').map_or(&*self.pod.name, |(set, _)| set).to_owned()
    }

    pub fn scale_down_check(&self) -> ScaleDownCheck {
        ScaleDownCheck { pod: self.pod.clone(), client: Arc::clone(&self.other) }
    }
}

impl ScaleDownCheck {
    /// Whether the StatefulSet was scaled below this pod's ordinal. Retries transient errors, so the caller sets the timeout.
    pub async fn is_scaled_away(&self) -> bool {
        loop {
            match regent_kube::is_scaled_down(&self.client, &self.pod).await {
                Ok(is_surplus) => return is_surplus,
                Err(error) => {
                    tracing::warn!(%error, "Cannot determine whether this pod will be recreated");
                    if error.is_permanent() {
                        return false;
                    }
                }
            }
            sleep(RETRY_INTERVAL).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_copied_to_another_namespace_is_rejected() {
        let dir = tempfile::tempdir().unwrap();
        check_namespace(dir.path(), "prod").unwrap();
        check_namespace(dir.path(), "prod").unwrap();
        let refused = check_namespace(dir.path(), "staging").unwrap_err().to_string();
        assert!(refused.contains("'prod'"), "{refused}");
    }
}
