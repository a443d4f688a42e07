//! Renews the certificate. Runs every 20 s, sooner after a failure. It needs no other trigger, since hours are left when it acts.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kube::Client;
use tokio_util::sync::CancellationToken;

use super::configuration::trust;
use super::serving::Serving;
use super::store::Store;
use crate::health::Pulse;

const PERIOD: Duration = Duration::from_secs(20);
const RETRY: Duration = Duration::from_secs(2);

/// Where the certificate comes from.
pub enum Source {
    /// Our own CA, in a Secret.
    Own(Box<Own>),
    /// Files that cert-manager keeps, and its injector sees to the trust.
    Files(PathBuf),
}

/// Our own CA.
pub struct Own {
    /// The Secret.
    pub store: Store,
    /// The configuration that must trust it; `None` where somebody else sees to that.
    pub configuration: Option<String>,
    /// For the configuration.
    pub client: Client,
}

/// Keeps `serving` good until `stop`.
pub async fn keep(source: Source, serving: Arc<Serving>, pulse: Arc<Pulse>, stop: CancellationToken) {
    let mut failed = false;
    loop {
        let wait = match refresh(&source, &serving).await {
            Ok(()) => {
                if std::mem::take(&mut failed) {
                    tracing::info!("webhook certificate refresh works again");
                }
                PERIOD
            }
            Err(error) => {
                failed = true;
                tracing::warn!(error = format!("{error:#}"), "webhook certificate cannot be refreshed");
                RETRY
            }
        };
        pulse.beat();
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// One round: look at the source, trust first, serve then.
///
/// # Errors
/// When a step fails; what was served before is served still.
pub async fn refresh(source: &Source, serving: &Serving) -> anyhow::Result<()> {
    match source {
        Source::Own(own) => {
            let Own { store, configuration, client } = &**own;
            let material = store.refresh(Timestamp::now()).await?;
            let trusted = match configuration {
                Some(name) => trust(client.clone(), name, &material.bundle).await.map(|_| ()),
                None => Ok(()),
            };
            // Also if it is not trusted yet: the bundle that is there may well hold its CA.
            if serving.set(&material.certificate, &material.key)? {
                tracing::info!(until = %material.end, "webhook certificate in use");
            }
            trusted?;
        }
        Source::Files(dir) => {
            if serving.load(dir)? {
                tracing::info!(until = ?serving.end(), "webhook certificate loaded");
            }
        }
    }
    Ok(())
}
