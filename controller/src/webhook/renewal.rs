//! Checks the webhook certificate for renewal every 20 s, sooner after a failure. Polling is enough, because renewal starts hours
//! before the expiry.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use kube::Client;
use tokio_util::sync::CancellationToken;

use super::configuration::trust;
use super::serving::Serving;
use super::store::Store;
pub use crate::compat::webhook_renewal::*;
use crate::health::Heartbeat;

const REFRESH_INTERVAL: Duration = Duration::from_secs(20);
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// Where the certificate comes from.
pub enum Source {
    /// A self-signed CA that the controller keeps in a Secret.
    Own(Box<SelfSignedCa>),
    /// Files that cert-manager maintains. Its CA injector updates the bundle.
    Files(PathBuf),
}

/// The controller's self-signed CA: where it is stored, and where its bundle is published.
pub struct SelfSignedCa {
    pub store: Store,
    /// The webhook configuration whose CA bundle to update. `None` if it is managed externally.
    pub configuration: Option<String>,
    /// The client that patches the webhook configuration.
    pub client: Client,
}

/// Keeps the certificate in `serving` up to date until `stop` is cancelled.
pub async fn renew(source: Source, serving: Arc<Serving>, heartbeat: Arc<Heartbeat>, stop: CancellationToken) {
    let mut failed = false;
    loop {
        let wait = match refresh(&source, &serving).await {
            Ok(()) => {
                if std::mem::take(&mut failed) {
                    tracing::info!("webhook certificate refresh works again");
                }
                REFRESH_INTERVAL
            }
            Err(error) => {
                failed = true;
                tracing::warn!(error = format!("{error:#}"), "webhook certificate cannot be refreshed");
                RETRY_INTERVAL
            }
        };
        heartbeat.beat();
        tokio::select! {
            () = stop.cancelled() => return,
            () = tokio::time::sleep(wait) => {}
        }
    }
}

/// Reads the source, updates the CA bundle, then serves the certificate. If none can be loaded, the previous one stays in use.
pub async fn refresh(source: &Source, serving: &Serving) -> anyhow::Result<()> {
    match source {
        Source::Own(own) => {
            let SelfSignedCa { store, configuration, client } = &**own;
            let material = store.refresh(Timestamp::now()).await?;
            let bundle_result = match configuration {
                Some(name) => trust(client.clone(), name, &material.bundle).await.map(|_| ()),
                None => Ok(()),
            };
            // Serve the certificate even if the bundle update failed: the existing bundle may already contain its CA.
            if serving.set(&material.certificate, &material.key)? {
                tracing::info!(until = %material.end, "webhook certificate in use");
            }
            bundle_result?;
        }
        Source::Files(dir) => {
            if serving.load(dir)? {
                tracing::info!(until = ?serving.end(), "webhook certificate loaded");
            }
        }
    }
    Ok(())
}
