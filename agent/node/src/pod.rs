//! Support for running the agent in a pod. It reads its configuration from the environment that the injection webhook sets, and
//! publishes the primary to the API server. It keeps running and can fail over while the API server is down.

mod authority;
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
pub use init::{keep, restart};
use regent_core::Reason;
use regent_kube::access::Source;
use regent_kube::{Access, Pod, Repoint};
use regent_sys::file::write_private;
use regent_sys::fs;
pub use sidecar::{
    adopted_held, await_inherited, claims, founds_anew, hand_over, is_first_pod, is_founded, is_member, old_arguments, settings,
    share_inherited, state_dir, tell_people,
};
use tokio::time::sleep;

use crate::config::Config;
use crate::ports;
use crate::state::exchange;

/// The most that reading or writing the Service's objects may take: a dead connection is given up soon.
const SERVICE_TIME: Duration = Duration::from_secs(2);
/// The most that an Event or the founding record may take.
const OTHER_TIME: Duration = Duration::from_secs(10);
/// Between two questions that nobody answered.
const ASK_AGAIN: Duration = Duration::from_millis(500);

/// In the agent's directory: the namespace that it was made in.
const HOME: &str = "namespace";

/// What a pod's agent knows beside its settings.
pub struct InPod {
    pub pod: Pod,
    pub cluster: String,
    pub repoint: Repoint,
    /// The port that clients are led to.
    pub port: u16,
    /// For the primary Service alone.
    pub service: Arc<Access>,
    /// For everything that may wait.
    pub other: Arc<Access>,
}

/// Whether a pod is to be there.
pub struct Tenure {
    pod: Pod,
    access: Arc<Access>,
}

/// Settings of the pod, and its access to the API server. Founds or joins: waits for the API server only where this member
/// might be the founder.
pub async fn start() -> anyhow::Result<(Config, InPod)> {
    init::close();
    let environment = Environment::read(&|name| std::env::var(name).ok())?;
    // Before the first connection to the API server.
    if !environment.witness {
        ports::keep([environment.port, environment.admin_port]);
    }
    let access = |time| Access::open(Source::InCluster, time).map(Arc::new);
    let in_pod = InPod {
        pod: environment.pod.clone(),
        cluster: environment.cluster.clone(),
        repoint: environment.repoint,
        port: environment.slice_port,
        service: access(SERVICE_TIME)?,
        other: access(OTHER_TIME)?,
    };
    fs::create_dir_all(&environment.state_dir)
        .map_err(|error| anyhow::anyhow!("cannot create the agent's directory {}: {error}", environment.state_dir.display()))?;
    if ownership::is_of_its_own() {
        ownership::close(&environment.state_dir).context("cannot restrict access to the agent's directory")?;
    }
    keep_home(&environment.state_dir, &environment.pod.namespace)?;
    let config = if environment.witness { environment.witness_config() } else { member_config(environment, &in_pod).await? };
    config
        .check()
        .map_err(|message| anyhow::anyhow!(Reason::ConfigInvalid.tag(format!("the pod's configuration: {message}"))))?;
    authority::keep(&config.tls, (in_pod.pod.namespace.clone(), in_pod.cluster.clone()), Arc::clone(&in_pod.other));
    let cluster = (in_pod.pod.namespace.clone(), in_pod.cluster.clone());
    tokio::spawn(database_ca::publish(config.directory.clone(), cluster, Arc::clone(&in_pod.other)));
    Ok((config, in_pod))
}

/// Decides whether this database member bootstraps the cluster or joins it.
async fn member_config(environment: Environment, in_pod: &InPod) -> anyhow::Result<Config> {
    let founds = bootstrap::is_founder(&environment, &in_pod.other).await?;
    bootstrap::keep_claimed(&environment, &in_pod.other)?;
    let passwords = environment.password_files()?;
    if !founds && !bootstrap::is_member(&environment.state_dir)? {
        inherited::fetch(&environment, &in_pod.other).await?;
    }
    let move_in = environment.move_in(founds)?;
    let mut config = environment.config(founds, passwords);
    config.move_in = move_in;
    inherited::take(&mut config)?;
    if config.exchange.as_ref().is_some_and(|folder| folder.is_dir()) {
        inherited::show(&config);
        exchange::lead_older(&config.directory);
    }
    Ok(config)
}

/// A copy of a namespace has the certificates and the log of the original, and its members would take part in that cluster.
fn keep_home(state_dir: &Path, namespace: &str) -> anyhow::Result<()> {
    let path = state_dir.join(HOME);
    match fs::read_to_string(&path) {
        Ok(home) if home == namespace => Ok(()),
        Ok(home) => anyhow::bail!(
            "this volume is a copy of one in namespace '{home}', and its member would take part in the cluster there: delete the volumes, and Secret and ConfigMap '…-regent', then load a dump (docs/kubernetes/statefulsets.md, 'Backup and restore')"
        ),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => {
            write_private(&path, namespace).with_context(|| format!("cannot write {}", path.display()))
        }
        Err(error) => Err(error).with_context(|| format!("cannot read {}", path.display())),
    }
}

// === impl InPod ===

impl InPod {
    /// Name of the StatefulSet; its pods are called after it, with their number.
    pub fn stateful_set(&self) -> String {
        self.pod.name.rsplit_once('-').map_or(&*self.pod.name, |(set, _)| set).to_owned()
    }

    pub fn tenure(&self) -> Tenure {
        Tenure { pod: self.pod.clone(), access: Arc::clone(&self.other) }
    }
}

// === impl Tenure ===

impl Tenure {
    /// Whether the StatefulSet has become too small for this pod. Asks again while nobody answers: the caller sets the limit.
    pub async fn is_over(&self) -> bool {
        loop {
            match regent_kube::is_superfluous(&self.access, &self.pod).await {
                Ok(over) => return over,
                Err(error) => {
                    tracing::warn!(%error, "Cannot determine whether this pod will be recreated");
                    if error.lasts() {
                        return false;
                    }
                }
            }
            sleep(ASK_AGAIN).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_in_another_namespace_takes_no_part() {
        let dir = tempfile::tempdir().unwrap();
        keep_home(dir.path(), "prod").unwrap();
        keep_home(dir.path(), "prod").unwrap();
        let refused = keep_home(dir.path(), "staging").unwrap_err().to_string();
        assert!(refused.contains("'prod'"), "{refused}");
    }
}
