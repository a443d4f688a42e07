//! Publishes the agents' CA for the controller whenever it changes.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use regent_kube::{Access, publish_authority};
use regent_sys::fs;
use tokio::time::sleep;

use crate::config::TlsFiles;

/// Between two looks at the file, which the kubelet changes with the Secret; and after a failure.
const LOOK: Duration = Duration::from_secs(30);
/// What is written is looked at again so many looks later: somebody may have made the record anew.
const AGAIN: u32 = 20;

/// Keeps the founding record of `cluster` up to date, in the background.
pub(super) fn keep(tls: &TlsFiles, (namespace, cluster): (String, String), access: Arc<Access>) {
    let TlsFiles::Authority { ca, .. } = tls else { return };
    tokio::spawn(publish(ca.clone(), namespace, cluster, access));
}

async fn publish(ca: PathBuf, namespace: String, cluster: String, access: Arc<Access>) {
    let (mut told, mut looks) = (None, 0);
    loop {
        // A Secret in memory: it does not block. One that cannot be read now is there at the next look.
        let certificates = fs::read_to_string(&ca).ok().filter(|text| !text.trim().is_empty());
        looks += 1;
        if let Some(certificates) = certificates.filter(|now| told.as_ref() != Some(now) || looks % AGAIN == 0) {
            match publish_authority(&access, (&namespace, &cluster), &certificates, super::OTHER_TIME).await {
                Ok(written) => {
                    if written {
                        tracing::info!("Published the agents' CA in ConfigMap {cluster}-regent");
                    }
                    told = Some(certificates);
                }
                Err(error) => tracing::debug!(%error, "Cannot publish the CA to the controller yet"),
            }
        }
        sleep(LOOK).await;
    }
}
