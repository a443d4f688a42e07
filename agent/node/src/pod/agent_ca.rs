//! Publishes the agents' CA for the controller whenever it changes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use regent_kube::{KubeClient, publish_cluster_ca};
use regent_sys::fs;
use tokio::time::sleep;

use crate::config::TlsFiles;

/// How often to read the CA file, which the kubelet updates from the Secret. Also the retry interval.
const POLL_INTERVAL: Duration = Duration::from_secs(30);
/// An unchanged CA is published again after this many polls, because the ConfigMap may have been recreated.
const REPUBLISH_POLLS: u32 = 20;

/// Keeps the CA in the ConfigMap of `cluster` up to date, in the background.
pub(super) fn spawn_publisher(tls: &TlsFiles, (namespace, cluster): (String, String), client: Arc<KubeClient>) {
    let TlsFiles::Authority { ca, .. } = tls else { return };
    tokio::spawn(publish(ca.clone(), namespace, cluster, client));
}

async fn publish(ca: PathBuf, namespace: String, cluster: String, client: Arc<KubeClient>) {
    let (mut published, mut polls) = (None, 0);
    loop {
        // A mounted Secret is in memory, so this does not block. A failed read is retried at the next poll.
        let certificates = fs::read_to_string(&ca).ok().filter(|text| !text.trim().is_empty());
        polls += 1;
        if let Some(certificates) = certificates.filter(|pem| published.as_ref() != Some(pem) || polls % REPUBLISH_POLLS == 0) {
            match publish_cluster_ca(&client, (&namespace, &cluster), &certificates, super::API_TIMEOUT).await {
                Ok(written) => {
                    if written {
                        tracing::info!("Published the agents' CA in ConfigMap {cluster}-regent");
                    }
                    published = Some(certificates);
                }
                Err(error) => tracing::debug!(%error, "Cannot publish the CA to the controller yet"),
            }
        }
        sleep(POLL_INTERVAL).await;
    }
}
